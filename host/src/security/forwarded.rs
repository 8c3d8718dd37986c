//! Calls that a data node makes for its Kafka listener (protocol A4).
//!
//! Kafka clients talk only to data nodes. The node authenticates a client, and makes the client's topic and group calls
//! with its own certificate and a header that names the client. The receiver checks the client's rights and audits the
//! call under its name. Kafka's controller trusts its brokers in the same way (KIP-590).

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_proto::refusal::{Reason, Refusal};
use tonic::codegen::http::HeaderValue;

use super::login::{certificate_holder, not_ready, Login};
use super::{Access, Security};
use crate::net::accept::ConnectionInfo;

/// Its value is [`DATA_NODE`], or the client's address and principal with a space between them.
pub(super) const HEADER: &str = "quorate-forwarded-for";
const DATA_NODE: &str = "self";

/// What a data node may call for a client. Users, ACLs and the cluster's administration are deliberately absent.
const FOR_CLIENTS: [&str; 10] = [
    "/quorate.v1.Admin/CreateTopic",
    "/quorate.v1.Admin/AlterTopic",
    "/quorate.v1.Admin/PlanTopicChange",
    "/quorate.v1.Admin/DeleteTopic",
    "/quorate.v1.Directory/DescribeTopic",
    "/quorate.v1.Groups/ListGroups",
    "/quorate.v1.Groups/DescribeGroup",
    "/quorate.v1.Groups/DeleteGroup",
    "/quorate.v1.Offsets/DescribeOffsets",
    "/quorate.v1.Offsets/Commit",
];
/// What it may call for itself, to follow the routes and to coordinate groups.
const FOR_ITSELF: [&str; 5] = [
    "/quorate.v1.Directory/WatchRoutes",
    "/quorate.v1.Groups/Join",
    "/quorate.v1.Groups/DescribeGroup",
    "/quorate.v1.Offsets/Claim",
    "/quorate.v1.Offsets/Commit",
];

/// For whom a data node makes a call.
#[derive(Clone, Copy, Debug)]
pub enum Forwarded<'a> {
    /// For itself.
    DataNode,
    /// For a client that it has authenticated.
    Client(&'a Access),
}

impl Forwarded<'_> {
    /// Wraps a message in a request that says so.
    #[must_use]
    pub fn request<T>(self, message: T) -> tonic::Request<T> {
        let value = match self {
            Self::DataNode => DATA_NODE.to_owned(),
            Self::Client(access) => format!("{} {}", access.address(), access.principal()),
        };
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert(HEADER, value.parse().expect("addresses and principals are visible ASCII"));
        request
    }
}

/// The caller of a forwarded call. The connection must be known to come from a data node.
pub(super) fn access(
    security: &Security,
    header: &HeaderValue,
    connection: &ConnectionInfo,
    path: &str,
) -> Result<Access, Refusal> {
    let forbidden = || {
        let action = "make this call with a user's own credentials";
        Refusal::new(Reason::Forbidden, "a data node may not forward this call, or for this caller", path, action)
    };
    if header == DATA_NODE && FOR_ITSELF.contains(&path) {
        return Ok(Access::data_node(connection.address()));
    }
    let client = header.to_str().ok().and_then(|text| text.split_once(' ')).filter(|_| FOR_CLIENTS.contains(&path));
    let (address, principal) = client.ok_or_else(forbidden)?;
    let address: SocketAddr = address.parse().map_err(|_| forbidden())?;
    let Some(enforcer) = &security.0 else { return Ok(Access::anonymous(address)) };
    if enforcer.policy.borrow().is_none() {
        return Err(not_ready());
    }
    // Reserved names do not parse, so a node cannot act with the powers of a recovery certificate.
    let via = format!("{} at {}", certificate_holder(connection), connection.address());
    let login = Login::forwarded(principal.parse().map_err(|_| forbidden())?, via);
    Ok(Access::new(Arc::clone(enforcer), login, address, path))
}
