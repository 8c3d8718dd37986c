//! Checkers: one file each, always on. The first violation ends the run.

pub mod ageing;
pub mod answers;
pub mod calm;
pub mod caught_up;
pub mod completeness;
pub mod copies;
pub mod digests;
pub mod directory;
pub mod durable;
pub mod election;
pub mod fates;
pub mod fenced;
pub mod fit;
pub mod floor;
pub mod gapless;
pub mod held;
pub mod kept;
pub mod leases;
pub mod linear;
pub mod liveness;
pub mod log_matching;
pub mod log_time;
pub mod logs;
pub mod low_watermarks;
pub mod majority;
pub mod namesakes;
pub mod offsets;
pub mod once;
pub mod order;
pub mod permits;
pub mod rebuilt;
pub mod renewals;
pub mod rights;
pub mod serving;
pub mod slow_links;
pub mod sound;
pub mod stored;
pub mod whole;

use std::fmt;

use crate::time::Instant;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the checker.
    pub checker: &'static str,
    /// Virtual time of the violation.
    pub at: Instant,
    /// Description of the violation.
    pub what: String,
}

impl Violation {
    /// Creates a violation reported by `checker`.
    pub fn new(checker: &'static str, at: Instant, what: impl Into<String>) -> Self {
        Self { checker, at, what: what.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` at {} s: {}", self.checker, self.at, self.what)
    }
}

/// Checkers whose invariant assumes bounded clock drift. All others must hold under any clock (protocol W1).
pub const NEEDS_BOUNDED_CLOCKS: &[&str] = &[serving::NAME, fenced::NAME, answers::NAME, linear::NAME];

/// The checkers that keep state during a run.
#[derive(Debug, Default)]
pub struct Checkers {
    /// Serving intervals, including leases.
    pub serving: serving::Serving,
    /// Fence windows, ignoring leases.
    pub fenced: fenced::Fenced,
    /// Applied entries and their offsets.
    pub offsets: offsets::Offsets,
    /// Acknowledged records.
    pub durable: durable::Durable,
    /// Every replica's log as its core wrote it.
    pub logs: logs::Logs,
    /// Written entries by index and term.
    pub log_matching: log_matching::LogMatching,
    /// The leader of each term.
    pub election: election::Election,
    /// Permits and their winners.
    pub permits: permits::Permits,
    /// Lease holders.
    pub leases: leases::Leases,
    /// Lease renewals.
    pub renewals: renewals::Renewals,
    /// Actual quorum contact of each leader.
    pub answers: answers::Answers,
    /// State machine digests of the partitions.
    pub digests: digests::Digests,
    /// Directory hashes of the observers.
    pub directory: directory::Directories,
    /// Low watermarks.
    pub low_watermarks: low_watermarks::LowWatermarks,
    /// Log times.
    pub log_time: log_time::LogTimes,
    /// Replicas that are known to be corrupt.
    pub sound: sound::Sound,
    /// Reads of end offsets.
    pub linear: linear::History,
    /// Reported key outcomes.
    pub fates: fates::Fates,
}
