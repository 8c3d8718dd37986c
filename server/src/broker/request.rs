//! What every request has in common: who sends it, and which partition it addresses.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{GroupId, PartitionNo};
use quorate_proto::limits::NAME_MAX;

use crate::limits::Connection;

/// Applies to a write that sets no timeout.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// A client's identity. Quotas are kept per principal, and every log entry records the principal that wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal(Arc<str>);

impl Principal {
    /// A client whose name the adapter has established.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self(name.into())
    }

    /// A client that has not authenticated. It is identified by its IP address.
    #[must_use]
    pub fn anonymous(address: Option<IpAddr>) -> Self {
        Self(address.map_or_else(|| "anonymous".into(), |address| format!("anonymous@{address}").into()))
    }

    /// The principal's name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The sender of a request. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Who is calling. The broker trusts the adapter on this.
    pub principal: Principal,
    /// The connection that the request arrived on.
    pub connection: Arc<Connection>,
}

/// Names a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRef {
    /// `[namespace/]name`.
    pub topic: String,
    /// The partition's number within the topic.
    pub partition: PartitionNo,
    /// If set, the request is refused unless the partition still has this Raft group. A re-created topic has new ones.
    pub group: Option<GroupId>,
}

/// Truncates a name at a character boundary, to the length that a log entry can hold.
pub(super) fn entry_name(name: &str) -> Bytes {
    let mut end = name.len().min(NAME_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    Bytes::copy_from_slice(&name.as_bytes()[..end])
}
