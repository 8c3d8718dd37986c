//! Read-only views of the node's core, for metrics and for operators.

use std::time::Duration;

use quorate_proto::control::{Assignment, ReplicaReport, Role, Room};
use quorate_proto::ids::{GroupId, LogIndex};
use quorate_proto::time::BootTime;

/// One replica as metrics see it.
#[derive(Clone, Debug)]
pub struct PartitionStatus {
    /// What the node hosts.
    pub assignment: Assignment,
    /// As reported to the observers.
    pub report: ReplicaReport,
    /// F1 holds before this; `ZERO` = the replica does not serve.
    pub serve_until: BootTime,
    /// Age of the contact with a majority, on a leader (C2).
    pub contact_age: Option<Duration>,
    /// Bytes of publishes admitted and undecided.
    pub pending_bytes: u64,
    /// Requests admitted and undecided.
    pub pending_requests: usize,
    /// Bytes applied since the last checkpoint.
    pub unchecked_bytes: u64,
    /// Index of the last checkpoint.
    pub checkpoint: LogIndex,
    /// Idempotency keys remembered …
    pub keys: usize,
    /// … and those of them that are in memory, with some that were forgotten.
    pub keys_in_memory: usize,
    /// So far back all of them are, in log time; `None`: none was ever forgotten.
    pub key_age: Option<Duration>,
}

impl PartitionStatus {
    /// Of a replica that is set aside (M3).
    pub(crate) fn quarantined(assignment: &Assignment, report: ReplicaReport) -> Self {
        debug_assert_eq!(report.role, Role::Quarantined);
        Self {
            keys: 0,
            keys_in_memory: 0,
            key_age: None,
            assignment: assignment.clone(),
            report,
            serve_until: BootTime::ZERO,
            contact_age: None,
            pending_bytes: 0,
            pending_requests: 0,
            unchecked_bytes: 0,
            checkpoint: LogIndex::ZERO,
        }
    }
}

/// Counters of the whole node since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeCounters {
    /// Publishes admitted.
    pub admitted: u64,
    /// Publishes answered with a receipt.
    pub committed: u64,
    /// Publishes refused.
    pub refused: u64,
    /// Entries proposed.
    pub proposed: u64,
    /// Entries applied.
    pub applied: u64,
    /// Answers that waited for nothing: the batch was known (I3).
    pub duplicates: u64,
    /// Elections won.
    pub elected: u64,
    /// Times that a leader released its term.
    pub released: u64,
    /// Peer messages for groups, replicas or incarnations that are not here (M3).
    pub strangers: u64,
    /// Times that it asked for a key window to be cut.
    pub key_cuts: u64,
    /// Messages of this node that a peer answered with `STALE_INCARNATION` (M3).
    pub stale_answers: u64,
}

/// State of the whole node.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    /// Replicas hosted.
    pub replicas: usize,
    /// Those that lead.
    pub leaders: usize,
    /// It is draining, and the observer leader knows no other node that could take its leaders.
    pub nobody_else: bool,
    /// Age of the oldest flush in flight, as the last token saw it (B4).
    pub wal_age: Duration,
    /// The WAL failed (B3) or stalls (B4).
    pub disk_ok: bool,
    /// Room on the disks (B5).
    pub room: Room,
    /// Publishes admitted and undecided, bytes.
    pub pending_bytes: u64,
    /// Groups set aside (M3).
    pub quarantined: Vec<GroupId>,
    /// Since the start.
    pub counters: NodeCounters,
}
