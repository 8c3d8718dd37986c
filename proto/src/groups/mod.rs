//! Types and limits of consumer groups that the observers, the data nodes and the clients share.
//!
//! In this crate and elsewhere, a [`RaftGroupId`](crate::ids::RaftGroupId) identifies a *Raft* group, and a [`GroupName`] a
//! *consumer* group.

mod directive;
mod grant;
mod name;
mod offset_set;

use std::time::Duration;

pub use directive::GroupDirective;
pub use grant::GrantKey;
pub(crate) use name::DEAD_LETTER_NAMESPACE;
pub use name::{check_member_name, BadName, GroupName};
pub use offset_set::OffsetSet;

/// Maximum length of a group name, and of a member's name, in bytes.
pub const GROUP_NAME_MAX: usize = 100;
/// Maximum number of groups in a cluster.
pub const GROUPS_MAX: usize = 1_000;
/// Maximum number of groups that consume one topic.
pub const TOPIC_GROUPS_MAX: usize = 128;
/// Maximum number of (group, partition) pairs in a cluster. It bounds the assignments that the data nodes receive.
pub const GROUP_PARTITIONS_MAX: usize = 20_000;
/// Maximum number of members of one group.
pub const GROUP_MEMBERS_MAX: usize = 1_024;
/// Maximum number of members of all groups together. It bounds the size of the directory.
pub const MEMBERS_MAX: usize = 20_000;

/// How often a member sends a heartbeat.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// A member is removed after this much silence.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a member may take to release a revoked partition, by default.
pub const REVOKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest revoke timeout that a member may ask for.
pub const REVOKE_TIMEOUT_MAX: Duration = Duration::from_secs(300);
/// Maximum number of slow deliveries that a member reports.
pub const SLOW_DELIVERIES_MAX: usize = 16;

/// Maximum number of acknowledged ranges above a committed offset. A member that keeps no more unacknowledged records
/// than this behind its read position never exceeds it.
pub const ACKED_RANGES_MAX: usize = 10_000;
/// Maximum number of ranges with delivery counts, per group and partition.
pub const DELIVERED_RANGES_MAX: usize = 2 * ACKED_RANGES_MAX;
/// Maximum number of failed records, and so of held-back keys, per group and partition.
pub const RETRIES_MAX: usize = 256;
/// Maximum number of requeued records per group and partition.
pub const REQUEUED_MAX: usize = 1_000;
/// The number of failures retained per record.
pub const FAILURES_MAX: usize = 8;
/// The reason of a failure is truncated to this many bytes.
pub const FAILURE_REASON_MAX: usize = 256;
/// Maximum length of the metadata of a committed offset, in bytes.
pub const METADATA_MAX: usize = 4_096;

/// The default size of a partition's delivery history, in bytes.
pub const TRACE_HISTORY_DEFAULT: u64 = 1 << 20;
/// Maximum size of a partition's delivery history, in bytes. The history is part of every checkpoint.
pub const TRACE_HISTORY_MAX: u64 = 8 << 20;
/// A trace has at most this many events per group: the latest ones.
pub const TRACE_EVENTS_MAX: usize = 200;

/// The longest prefix of `text` that has at most `max` bytes and ends between two characters.
#[must_use]
pub fn truncate(text: &str, max: usize) -> &str {
    let end = (0..=max.min(text.len())).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    &text[..end]
}
