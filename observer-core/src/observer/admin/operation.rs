//! Binds a caller's operation ID to its principal and to its request.
//!
//! A retry then has the same ID in the directory. Another principal's ID never collides with it, and the directory
//! refuses the same ID with another request.

use quorate_consensus::directory::operation_id;
use quorate_consensus::rule::Rule;
use quorate_proto::access::PolicyChange;
use quorate_proto::ids::OperationId;

use crate::observer::event::{AdminRequest, Confirmation};

/// The ID under which the directory records the request. `NONE` if the caller gave none.
pub fn bind(principal: &str, request: &AdminRequest) -> OperationId {
    let given = given_id(request);
    if given == OperationId::NONE {
        return OperationId::NONE;
    }
    let call = u128::from_le_bytes(hash(&format!("{given:?} {principal}")));
    let content = if Rule::OperationNamesOneRequest.is_enforced() { content(request) } else { String::new() };
    operation_id(call, u32::from_le_bytes(hash(&content)))
}

/// A request's own operation ID takes precedence over that of an enclosing `Idempotent`.
fn given_id(request: &AdminRequest) -> OperationId {
    match request {
        AdminRequest::Idempotent { operation, request } => {
            Some(given_id(request)).filter(|own| *own != OperationId::NONE).unwrap_or(*operation)
        }
        AdminRequest::CreateTopic { operation, .. }
        | AdminRequest::AlterTopic { operation, .. }
        | AdminRequest::DeleteTopic { operation, .. }
        | AdminRequest::RestoreTopic { operation, .. } => *operation,
        _ => OperationId::NONE,
    }
}

/// What the caller asked for. It omits what the observer adds, because that differs between retries.
fn content(request: &AdminRequest) -> String {
    match request {
        AdminRequest::Idempotent { request, .. } => content(request),
        AdminRequest::CreateTopic { name, partitions, retention, partitioner, recovery, topic_id, .. } => {
            let recovery = recovery.as_ref().map(|recovery| (recovery, topic_id));
            format!("create {name} {partitions} {retention:?} {partitioner:?} {recovery:?}")
        }
        AdminRequest::AlterTopic {
            name, change, confirmation: Confirmation::None | Confirmation::UnusedTopic, ..
        } => {
            format!("alter {name} {change:?}")
        }
        AdminRequest::Scale { remove, .. } => format!("scale {remove:?}"),
        // The salt depends on the operation ID, so a retry has the same verifiers. They are no easier to attack through
        // this hash than directly.
        AdminRequest::Access(
            change @ (PolicyChange::CreateUser { user, verifiers } | PolicyChange::SetPassword { user, verifiers, .. }),
        ) => format!("{} {user} {:?}", change.operation(), verifiers.sha256.stored_key),
        other => format!("{other:?}"),
    }
}

fn hash<const N: usize>(text: &str) -> [u8; N] {
    let mut bytes = [0; N];
    blake3::Hasher::new().update(text.as_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
