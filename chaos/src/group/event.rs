//! What a member process reports: one line of JSON for each event.

use std::fmt;
use std::time::Duration;

use rustix::time::{clock_gettime, ClockId};
use serde::{Deserialize, Serialize};

/// The host's monotonic clock. Unlike an `Instant`, its readings can be compared between processes.
#[must_use]
pub fn now() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Identifies a member process of one [`GroupLoad`](super::GroupLoad), from 1. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberNo(pub u32);

/// The member's name in the group.
impl fmt::Display for MemberNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "consumer-{}", self.0)
    }
}

/// One record, handed to the application under one grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handout {
    /// The record's partition.
    pub partition: u32,
    /// The record's offset.
    pub offset: u64,
    /// The fencing epoch of the grant (protocol G1).
    pub epoch: u64,
    /// The record's number in the load.
    pub index: u64,
    /// The record's key number in the load.
    pub key: u32,
}

/// Something that happened in a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The member.
    pub member: MemberNo,
    /// A reading of [`now`].
    pub at: Duration,
    /// What happened.
    pub kind: EventKind,
}

/// The kinds of [`Event`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// The SDK delivered a record.
    Delivered(Handout),
    /// The member has processed the record and is about to call `ack`. No ack takes effect without this event.
    Processed(Handout),
    /// The ack is durable.
    Acked(Handout),
    /// The ack was refused with `STALE_MEMBER`.
    Fenced(Handout),
    /// The member claimed this partition.
    Assigned(u32),
    /// The member released this partition.
    Revoked(u32),
    /// The member lost this partition without releasing it.
    Lost(u32),
    /// An error that the member should never see, or its standard error.
    Failed(String),
}

impl Event {
    /// The record, if this is a delivery.
    #[must_use]
    pub fn delivery(&self) -> Option<&Handout> {
        match &self.kind {
            EventKind::Delivered(handout) => Some(handout),
            _ => None,
        }
    }
}

#[cfg(test)]
impl Event {
    /// An event about the record with this partition and offset. Its index is its offset, and its key is 0.
    pub(super) fn example(
        member: u32,
        at_ms: u64,
        kind: fn(Handout) -> EventKind,
        (partition, offset): (u32, u64),
        epoch: u64,
    ) -> Self {
        let kind = kind(Handout { partition, offset, epoch, index: offset, key: 0 });
        Self { member: MemberNo(member), at: Duration::from_millis(at_ms), kind }
    }
}
