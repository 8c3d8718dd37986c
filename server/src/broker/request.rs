//! What every request has in common: who sends it, and which partition it addresses.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_host::security::Access;
use quorate_proto::ids::{PartitionNo, RaftGroupId};
use quorate_proto::limits::NAME_MAX;

use crate::limits::Connection;

/// Applies to a write that sets no timeout.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// The sender of a request. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Who is calling, and what it may do. Quotas are kept per principal, and every stored batch records it.
    pub access: Access,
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
    pub group: Option<RaftGroupId>,
}

/// Truncates a name at a character boundary, to the length that a log entry can hold.
pub(super) fn entry_name(name: &str) -> Bytes {
    let mut end = name.len().min(NAME_MAX);
    while !name.is_char_boundary(end) {
        end -= 1;
    }
    Bytes::copy_from_slice(&name.as_bytes()[..end])
}
