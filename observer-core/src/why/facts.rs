//! The input of [`explain`](super::explain): what is known about a partition at one instant. It is plain data with
//! names instead of IDs, so that a test can construct every state.

use std::time::Duration;

use quorate_consensus::runbook::Runbook;
use quorate_proto::control::{ChangePhase, DiskSpace, LogIntegrity, OverloadLevel, StallCause};
use quorate_proto::ids::{TaskId, Term};

use crate::arbiter::Cause;

/// All inputs of an explanation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// `topic/number`.
    pub partition: String,
    /// The observers, as seen by the responding one.
    pub observers: ObserverFacts,
    /// The arbiter's assessment of the partition.
    pub health: HealthFacts,
    /// The replica with the highest term that reports itself as leader.
    pub leader: Option<LeaderFacts>,
    /// The number of votes that elect a leader. It is 1 for a sole survivor (protocol B2).
    pub majority: usize,
    /// All replicas, in the directory's order.
    pub replicas: Vec<ReplicaFacts>,
    /// The newest permit, while it is usable.
    pub permit: Option<PermitFacts>,
    /// The planned handoff in progress.
    pub handoff: Option<HandoffFacts>,
    /// The membership change in progress.
    pub change: Option<ChangeFacts>,
    /// Too few logs are trusted, but all are reported, so all-replica recovery is possible (B2).
    pub all_replicas_report: bool,
    /// How long no election has been possible (B2). Only the observer leader knows this.
    pub stuck_for: Option<Duration>,
    /// If the leader must leave its node and cannot, the reason why each other node cannot take over.
    pub handoff_blockers: Vec<String>,
    /// The node to which the leader is pinned, if the leader is not there.
    pub pinned_elsewhere: Option<String>,
    /// Time since the partition was last known to be served.
    pub last_served: Option<Duration>,
    /// The protocol's timeouts.
    pub timeouts: Timeouts,
}

/// Durations that appear in explanations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// F + D: how long the old leader must be silent before voters vote (V1b).
    pub silence: Duration,
    /// The duration of a lease.
    pub lease: Duration,
    /// The interval between node heartbeats.
    pub heartbeat: Duration,
    /// How long the missing replicas have to return before the partition needs an operator (B2).
    pub needs_operator_after: Duration,
}

/// The observers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObserverFacts {
    /// The name of the responding observer.
    pub responder: String,
    /// The responder leads and has applied its whole log, so its answer is authoritative.
    pub is_leader: bool,
    /// The observer leader, if known.
    pub leader: Option<String>,
    /// The number of observers.
    pub total: usize,
    /// The observers that the responder has no contact with.
    pub unreachable: Vec<String>,
    /// The observers that do not vote because they may have lost flushed entries (B2), with the reason.
    pub untrusted_logs: Vec<(String, LogIntegrity)>,
    /// What the responder waits for, if its own log is untrusted.
    pub waits_for: Option<String>,
    /// The observers whose WAL is damaged and can no longer be compacted (B6).
    pub damaged_logs: Vec<String>,
    /// The data nodes that store a newer directory than the observers have (M5).
    pub nodes_ahead: Vec<String>,
    /// The observers' own directory is empty, not merely older.
    pub directory_empty: bool,
}

impl ObserverFacts {
    /// Whether the directory is lost and must be rebuilt from the data nodes (protocol M5). A follower reports this
    /// only if no reachable observer may still have the directory.
    #[must_use]
    pub fn lost_directory(&self) -> bool {
        let remember = self.total > self.untrusted_logs.len() + self.unreachable.len();
        self.directory_empty && !self.nodes_ahead.is_empty() && (self.is_leader || !remember)
    }

    /// Whether the observers have a leader, and so can issue permits and leases.
    #[must_use]
    pub fn have_majority(&self) -> bool {
        self.is_leader || self.leader.is_some()
    }

    /// Whether the observers with a trusted log are too few for a majority. Waiting may not help then.
    #[must_use]
    pub fn lacks_trusted_majority(&self) -> bool {
        (self.total - self.untrusted_logs.len().min(self.total)) * 2 <= self.total
    }
}

/// The arbiter's view of a partition (`arbiter::LeaderHealth`, with names).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthFacts {
    /// The leader is healthy, or has just been elected.
    Healthy,
    /// This observer has no report from the lease holder, and no evidence that it has failed.
    Unknown {
        /// The lease holder's node.
        holder: String,
    },
    /// Never had a leader.
    New,
    /// Needs a leader.
    Leaderless {
        /// The cause of the failover.
        cause: Cause,
        /// The old leader's node, if known.
        old_leader: Option<String>,
        /// Time since the old leader was last known to be healthy.
        since: Duration,
    },
}

/// A leader, as described by its own report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderFacts {
    /// Its node.
    pub node: String,
    /// Its term.
    pub term: Term,
    /// It may serve (protocol F1), according to its last report.
    pub serving: bool,
    /// The time left on its lease, by its own clock.
    pub lease_remaining: Duration,
    /// It serves without a lease, which `observer_loss = "read_index"` allows.
    pub without_lease: bool,
    /// The directory's newest lease is its own.
    pub holds_newest_lease: bool,
    /// Its key window is shorter than promised.
    pub key_window_shortened: bool,
    /// The priorities that it refuses because its log is behind.
    pub overload: OverloadLevel,
    /// It refused a publish for overload within the last 3 s.
    pub shedding: bool,
    /// Its current stall, or else its last one.
    pub stall: Option<StallFacts>,
    /// Expiry is paused after a clock jump (W5).
    pub expiry_paused: bool,
    /// It is loading a recovered history, and refuses clients (T5).
    pub recovering: bool,
    /// Why its work on the object store fails, and the runbook for that.
    pub tiering_error: Option<(String, Runbook)>,
    /// How long it has been the leader.
    pub since: Option<(Duration, Precision)>,
}

/// A period in which publishes waited and the leader acknowledged none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StallFacts {
    /// The cause of the stall.
    pub cause: StallCause,
    /// How long it has lasted.
    pub duration: Duration,
    /// How long ago it ended; `None` while it lasts.
    pub ended: Option<Duration>,
}

/// A partition counts as slow for this long after a stall, so that repeated stalls do not hide between two samples.
const RECENT_STALL: Duration = Duration::from_secs(3);

impl LeaderFacts {
    /// The stall in progress.
    pub(super) fn current_stall(&self) -> Option<StallFacts> {
        self.stall.filter(|stall| stall.ended.is_none())
    }

    /// The stall that has just ended.
    pub(super) fn recent_stall(&self) -> Option<StallFacts> {
        self.stall.filter(|stall| stall.ended.is_some_and(|ago| ago < RECENT_STALL))
    }

    /// Whether some publishes are refused for overload.
    pub(super) fn is_overloaded(&self) -> bool {
        self.shedding || self.overload > OverloadLevel::None
    }
}

/// How precisely a duration is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// The start is known.
    Exact,
    /// The duration may be longer.
    LowerBound,
}

/// One replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFacts {
    /// Its node.
    pub node: String,
    /// The node's process.
    pub process: ProcessState,
    /// The node's disk.
    pub disk: DiskState,
    /// Free space on the node's disks (protocol B5).
    pub disk_space: DiskSpace,
    /// Its peers report that the node's network links are slow (S4).
    pub slow_links: bool,
    /// The replica is lost, because its node started with an empty disk (M1).
    pub lost: bool,
    /// An operator has drained the node.
    pub draining: bool,
    /// The node is shutting down.
    pub shutting_down: bool,
    /// Its report, if it is fresh enough to decide on.
    pub report: Option<ReportFacts>,
}

/// A replica's own report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportFacts {
    /// It reports itself as leader.
    pub is_leader: bool,
    /// It campaigns.
    pub is_candidate: bool,
    /// It is quarantined (protocol M3).
    pub quarantined: bool,
    /// Its log may have lost flushed entries (B2).
    pub suspect_log: bool,
    /// It has contact with a majority of the replicas' nodes.
    pub has_quorum_contact: bool,
    /// It has not heard from its leader for longer than the fence window.
    pub leader_silent: bool,
    /// Entries behind the leader, as the leader counts them.
    pub lag: Option<u64>,
}

/// A node's process as the observers know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// The node has a session and sends heartbeats.
    Up,
    /// A majority of the observers missed three heartbeats, or its session is broken.
    Silent {
        /// Time since the last contact.
        duration: Duration,
    },
    /// The node has an empty disk and is refused registration, because its old disk may still be needed.
    EmptyDisk,
    /// It has no session with this observer.
    Disconnected,
    /// Known to be dead (S2).
    Dead {
        /// The proof of the death, such as `exit notice, status 74`.
        cause: String,
    },
}

/// A node's disk, according to its last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// Writes succeed.
    Healthy,
    /// The WAL is damaged (protocol B6), or a write failed and the process is about to exit (B3).
    Failed,
    /// The oldest flush in flight is too old (B4).
    Stalled(Duration),
}

/// Exit status of a node whose disk cannot be trusted (B3).
const WAL_FAILED_STATUS: &str = "status 74";

/// Exits after which the supervisor does not restart the node: a clean stop, a disk error (B3), a permanent refusal by
/// the observers, and an invalid configuration.
const NO_RESTART_STATUSES: [&str; 4] = ["status 0", WAL_FAILED_STATUS, "status 77", "status 78"];

impl ReplicaFacts {
    /// The replica's most serious problem, if it has any.
    #[must_use]
    pub fn problem(&self) -> Option<ReplicaProblem> {
        if self.lost {
            return Some(ReplicaProblem::Lost);
        }
        match &self.process {
            ProcessState::Dead { cause: how } if how.ends_with(WAL_FAILED_STATUS) => {
                return Some(ReplicaProblem::WalFailed)
            }
            ProcessState::Dead { cause: how } => return Some(ReplicaProblem::Dead(how.clone())),
            // Heartbeats wait for the flush too, so the stall explains the silence.
            ProcessState::Silent { .. } if matches!(self.disk, DiskState::Stalled(_)) => {}
            ProcessState::Silent { duration } => return Some(ReplicaProblem::Silent(*duration)),
            ProcessState::EmptyDisk => return Some(ReplicaProblem::EmptyDisk),
            ProcessState::Disconnected => return Some(ReplicaProblem::Disconnected),
            ProcessState::Up => {}
        }
        match self.disk {
            DiskState::Failed => return Some(ReplicaProblem::DiskFailed),
            DiskState::Stalled(age) => return Some(ReplicaProblem::DiskStalled(age)),
            DiskState::Healthy => {}
        }
        let Some(report) = &self.report else { return Some(ReplicaProblem::NoReport) };
        if report.quarantined {
            return Some(ReplicaProblem::Quarantined);
        }
        if report.suspect_log {
            return Some(ReplicaProblem::SuspectLog);
        }
        let lag = report.lag.filter(|lag| *lag > MAX_HEALTHY_LAG).map(ReplicaProblem::Lagging);
        lag.or((self.disk_space != DiskSpace::Sufficient).then_some(ReplicaProblem::LowDiskSpace(self.disk_space)))
            .or(self.slow_links.then_some(ReplicaProblem::SlowLinks))
    }

    /// Whether the process has exited and its supervisor will restart it.
    #[must_use]
    pub fn will_restart(&self) -> bool {
        // Promise no restart if the exit status is unknown.
        matches!(&self.process, ProcessState::Dead { cause: how }
            if !how.is_empty() && !NO_RESTART_STATUSES.iter().any(|end| how.ends_with(end)))
    }

    /// Whether the replica can vote in an election (protocol V1d).
    #[must_use]
    pub fn can_vote(&self) -> bool {
        matches!(
            self.problem(),
            None | Some(ReplicaProblem::Lagging(_) | ReplicaProblem::LowDiskSpace(_) | ReplicaProblem::SlowLinks)
        )
    }
}

/// A follower that is more entries behind than this is lagging. Under load, every report shows some lag.
pub const MAX_HEALTHY_LAG: u64 = 5_000;

/// What is wrong with a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaProblem {
    /// Its disk was replaced by an empty one.
    Lost,
    /// Its node has an empty disk. The original disk may just be unmounted.
    EmptyDisk,
    /// The process is dead.
    Dead(String),
    /// The process ended because its disk cannot be trusted (B3).
    WalFailed,
    /// The observers receive no heartbeats from the node.
    Silent(Duration),
    /// This observer has no session with it.
    Disconnected,
    /// Its node's log is damaged, or a write to it failed a moment ago.
    DiskFailed,
    /// Flushes hang.
    DiskStalled(Duration),
    /// The node is up but does not report this replica.
    NoReport,
    /// The replica is quarantined.
    Quarantined,
    /// Its log may have lost flushed entries.
    SuspectLog,
    /// Far behind the leader.
    Lagging(u64),
    /// Its node's disk is nearly full (B5).
    LowDiskSpace(DiskSpace),
    /// Its node's network links are slow (S4).
    SlowLinks,
}

/// A permit that is still usable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermitFacts {
    /// Node of its candidate.
    pub candidate: String,
    /// Time since it was issued.
    pub age: Duration,
    /// The log shows every earlier leader released or dead: voters need not wait for silence (V1c).
    pub old_leaders_ended: bool,
}

/// A planned handoff (H1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoffFacts {
    /// The old leader's node.
    pub from: String,
    /// The target node.
    pub to: String,
    /// Time since the handoff started.
    pub age: Duration,
    /// The old leader has released its term.
    pub released: bool,
}

/// A membership change (protocol M1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeFacts {
    /// Its task.
    pub task: TaskId,
    /// The node of the replica that is removed.
    pub from: String,
    /// The node of the new replica.
    pub to: String,
    /// The current phase.
    pub phase: ChangePhase,
    /// What its next step waits for, if the observer knows.
    pub waits_for: Option<String>,
}
