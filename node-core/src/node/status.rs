//! Read-only views of the node's core, for metrics and for operators.

use std::time::Duration;

use quorate_proto::control::{Assignment, DiskSpace, ReplicaReport, Role};
use quorate_proto::ids::{LogIndex, RaftGroupId};
use quorate_proto::time::{BootTime, LogTime};

/// The state of one replica.
#[derive(Clone, Debug)]
pub struct PartitionStatus {
    /// The replica's assignment.
    pub assignment: Assignment,
    /// As reported to the observers.
    pub report: ReplicaReport,
    /// The replica may serve before this time (F1); `ZERO` if it does not serve.
    pub serve_until: BootTime,
    /// On a leader: the time since its last contact with a majority (C2).
    pub contact_age: Option<Duration>,
    /// Bytes of publishes that are admitted and not yet answered.
    pub pending_bytes: u64,
    /// The number of those publishes.
    pub pending_requests: usize,
    /// Bytes applied since the last checkpoint.
    pub uncheckpointed_bytes: u64,
    /// Index of the last checkpoint.
    pub checkpoint: LogIndex,
    /// The number of idempotency keys in the key window.
    pub keys: usize,
    /// The number of keys in memory, including some that have left the window.
    pub keys_in_memory: usize,
    /// How far back the key window reaches, in log time; `None` if no key was ever forgotten.
    pub key_age: Option<Duration>,
    /// The log's time now; zero if unknown.
    pub log_time: LogTime,
}

impl PartitionStatus {
    /// The status of a quarantined replica (M3).
    pub(crate) fn quarantined(assignment: &Assignment, report: ReplicaReport) -> Self {
        debug_assert_eq!(report.role, Role::Quarantined);
        Self {
            keys: 0,
            keys_in_memory: 0,
            key_age: None,
            log_time: LogTime::ZERO,
            assignment: assignment.clone(),
            report,
            serve_until: BootTime::ZERO,
            contact_age: None,
            pending_bytes: 0,
            pending_requests: 0,
            uncheckpointed_bytes: 0,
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
    /// Duplicate batches that were answered at admission (I3).
    pub duplicates: u64,
    /// Elections won.
    pub elected: u64,
    /// Terms that leaders released.
    pub released: u64,
    /// Peer messages for groups, replicas or incarnations that are not here (M3).
    pub misdirected: u64,
    /// Requests to shrink a key window.
    pub key_window_shrinks: u64,
    /// Messages of this node that a peer answered with `STALE_INCARNATION` (M3).
    pub stale_answers: u64,
}

/// State of the whole node.
#[derive(Clone, Debug, Default)]
pub struct NodeStatus {
    /// Replicas hosted.
    pub replicas: usize,
    /// Replicas that lead.
    pub leaders: usize,
    /// The node is draining, and the observer leader knows no other node that can take its leaders.
    pub no_drain_target: bool,
    /// The age of the oldest item in the WAL's queue (B4).
    pub wal_age: Duration,
    /// False if the WAL has failed (B3) or is stalled (B4).
    pub disk_ok: bool,
    /// The level of free disk space (B5).
    pub disk_space: DiskSpace,
    /// Bytes of publishes that are admitted and not yet answered.
    pub pending_bytes: u64,
    /// The quarantined groups (M3).
    pub quarantined: Vec<RaftGroupId>,
    /// Counters since the start.
    pub counters: NodeCounters,
}

impl NodeStatus {
    /// Adds the state of another shard of the same node.
    #[must_use]
    pub fn merge(mut self, other: &Self) -> Self {
        self.replicas += other.replicas;
        self.leaders += other.leaders;
        self.no_drain_target |= other.no_drain_target;
        self.wal_age = self.wal_age.max(other.wal_age);
        self.disk_ok &= other.disk_ok;
        self.disk_space = self.disk_space.max(other.disk_space);
        self.pending_bytes += other.pending_bytes;
        self.quarantined.extend(&other.quarantined);
        let (sum, more) = (&mut self.counters, &other.counters);
        sum.admitted += more.admitted;
        sum.committed += more.committed;
        sum.refused += more.refused;
        sum.proposed += more.proposed;
        sum.applied += more.applied;
        sum.duplicates += more.duplicates;
        sum.elected += more.elected;
        sum.released += more.released;
        sum.misdirected += more.misdirected;
        sum.key_window_shrinks += more.key_window_shrinks;
        sum.stale_answers += more.stale_answers;
        self
    }
}
