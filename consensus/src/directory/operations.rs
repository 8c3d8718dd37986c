//! The IDs of recently applied administrative operations. They make retries idempotent.
//!
//! The low 96 bits of an ID identify the call, and the high 32 bits its request. So the directory can tell a retry from
//! a call that reuses its ID for another request.

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::ids::OperationId;
use quorate_proto::refusal::{Reason, Refusal};

/// The number of operation IDs that the directory retains.
pub const MAX_RECENT_OPERATIONS: usize = 10_000;

const CALL_BITS: u32 = 96;
const CALL_MASK: u128 = (1 << CALL_BITS) - 1;

/// The ID under which the directory records an operation, from the hashes of its call and of its request.
#[must_use]
pub fn operation_id(call: u128, request: u32) -> OperationId {
    OperationId((u128::from(request) << CALL_BITS) | (call & CALL_MASK))
}

fn call_of(operation: OperationId) -> u128 {
    operation.0 & CALL_MASK
}

/// A bounded set of operation IDs that evicts the oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RecentOperations {
    order: VecDeque<OperationId>,
    by_call: BTreeMap<u128, OperationId>,
}

impl RecentOperations {
    /// Adds an ID. `NONE` is never stored.
    pub(super) fn insert(&mut self, operation: OperationId) {
        if operation == OperationId::NONE || self.by_call.contains_key(&call_of(operation)) {
            return;
        }
        self.by_call.insert(call_of(operation), operation);
        self.order.push_back(operation);
        let surplus = self.order.len().saturating_sub(MAX_RECENT_OPERATIONS);
        for oldest in self.order.drain(..surplus) {
            self.by_call.remove(&call_of(oldest));
        }
    }

    pub(super) fn contains(&self, operation: OperationId) -> bool {
        self.by_call.get(&call_of(operation)) == Some(&operation)
    }

    /// Refuses an operation whose call was applied with another request.
    pub(super) fn check(&self, operation: OperationId) -> Result<(), Refusal> {
        if self.by_call.get(&call_of(operation)).is_none_or(|applied| *applied == operation) {
            return Ok(());
        }
        let what = "this operation_id was already used for another request";
        let action = "send 16 new random bytes with each request, and reuse them only for its retries";
        Err(Refusal::new(Reason::InvalidArgument, what, "operation_id", action))
    }

    /// The IDs, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &OperationId> {
        self.order.iter()
    }
}
