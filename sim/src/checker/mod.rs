//! Invariant checkers, one per file and grouped by subject. They are always on, and the first violation ends the run.
//!
//! [`min_coverage`] checks the simulation itself: a run must exercise enough to prove something.

pub mod delivery;
pub mod durability;
pub mod groups;
pub mod leadership;
pub mod liveness;
pub mod min_coverage;
pub mod observers;
pub mod replication;

use std::fmt;

use self::delivery::{key_outcomes, linearizability};
use self::durability::{acknowledged, corrupt_replicas, tiered_records};
use self::leadership::{election_safety, fence_window, fenced_reads, lease_renewals, leases, permits, single_leader};
use self::observers::{access_policy, directory_agreement};
use self::replication::{digests, log_matching, log_time, low_watermarks, offsets, replica_logs};
use crate::time::Instant;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the checker.
    pub checker: &'static str,
    /// Virtual time of the violation.
    pub at: Instant,
    /// Description of the violation.
    pub message: String,
}

impl Violation {
    /// Creates a violation reported by `checker`.
    pub fn new(checker: &'static str, at: Instant, what: impl Into<String>) -> Self {
        Self { checker, at, message: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` at {} s: {}", self.checker, self.at, self.message)
    }
}

/// Checkers whose invariant assumes bounded clock drift. All others must hold under any clock (protocol W1).
pub const NEEDS_BOUNDED_CLOCKS: &[&str] =
    &[single_leader::NAME, fence_window::NAME, fenced_reads::NAME, linearizability::NAME];

/// The checkers that keep state during a run.
#[derive(Debug, Default)]
pub struct Checkers {
    /// Serving intervals, including leases.
    pub serving: single_leader::ServingIntervals,
    /// Fence windows, ignoring leases.
    pub fence_windows: fence_window::FenceWindows,
    /// Applied entries and their offsets.
    pub offsets: offsets::Offsets,
    /// Acknowledged records.
    pub acknowledged: acknowledged::AcknowledgedRecords,
    /// Every replica's log as its core wrote it.
    pub logs: replica_logs::Logs,
    /// Written entries by index and term.
    pub log_matching: log_matching::LogMatching,
    /// The leader of each term.
    pub election: election_safety::Election,
    /// Permits and their winners.
    pub permits: permits::Permits,
    /// Lease holders.
    pub leases: leases::Leases,
    /// Lease renewals.
    pub renewals: lease_renewals::Renewals,
    /// Actual quorum contact of each leader.
    pub quorum_contact: fenced_reads::QuorumContact,
    /// State machine digests of the partitions.
    pub digests: digests::Digests,
    /// Directory hashes of the observers.
    pub directory: directory_agreement::Directories,
    /// Admin calls and their answers.
    pub admin_calls: observers::admin_calls::Calls,
    /// The audit log's chains.
    pub audit: observers::audit_log::AuditChains,
    /// Access policies of the observers and of the nodes.
    pub access: access_policy::Policies,
    /// Low watermarks.
    pub low_watermarks: low_watermarks::LowWatermarks,
    /// Log times.
    pub log_time: log_time::LogTimes,
    /// Replicas that are known to be corrupt.
    pub corrupt_replicas: corrupt_replicas::CorruptReplicas,
    /// Reads of end offsets.
    pub read_history: linearizability::History,
    /// Records that were sent behind a refused one.
    pub halted_keys: delivery::halted_keys::HaltedKeys,
    /// Reported key outcomes.
    pub key_outcomes: key_outcomes::KeyOutcomes,
    /// The objects of a tiered topic.
    pub tiered: tiered_records::TieredRecords,
    /// Consumer groups.
    pub groups: groups::GroupCheckers,
}
