//! The input of [`explain`](super::explain): what is known about a partition at one instant. It is plain data with
//! names instead of IDs, so that a test can construct every state.

use std::time::Duration;

use quorate_proto::control::{ChangePhase, DiskSpace, LogIntegrity, OverloadLevel, StallCause};
use quorate_proto::ids::{TaskId, Term};

use crate::arbiter::Cause;

/// Everything that an explanation rests on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// `topic/number`.
    pub partition: String,
    /// The observers, as the one that was asked sees them.
    pub observers: ObserverFacts,
    /// What the arbiter makes of the partition.
    pub health: HealthFacts,
    /// The leader of the greatest term that says so itself.
    pub leader: Option<LeaderFacts>,
    /// So many of the replicas elect: one, after an operator gave the others up (B2).
    pub majority: usize,
    /// All replicas, in the directory's order.
    pub replicas: Vec<ReplicaFacts>,
    /// The newest permit, while it can still elect.
    pub permit: Option<PermitFacts>,
    /// A planned handoff under way.
    pub handoff: Option<HandoffFacts>,
    /// A change of members under way.
    pub change: Option<ChangeFacts>,
    /// B2: too few logs may vote, but all are reported, so that the longest may be elected.
    pub all_replicas_report: bool,
    /// B2: for how long too few logs may vote and not all are there; known to the observer leader.
    pub stuck_for: Option<Duration>,
    /// Its leader is to leave its node, and this is why no other one takes it, a sentence for each.
    pub handoff_blockers: Vec<String>,
    /// Where an operator placed the leader, if it is not there.
    pub pinned_elsewhere: Option<String>,
    /// When the partition was last known to be served, how long ago.
    pub last_served: Option<Duration>,
    /// The protocol's bounds that words name.
    pub timeouts: Timeouts,
}

/// Durations that appear in explanations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// F + D: voters wait until the old leader was silent for so long (V1b).
    pub silence: Duration,
    /// A lease.
    pub lease: Duration,
    /// Data node → observers: how old a healthy node's last word may be.
    pub heartbeat: Duration,
    /// B2: the rest of the replicas has so long to come back before a person is needed.
    pub needs_operator_after: Duration,
}

/// The observers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObserverFacts {
    /// The one that was asked.
    pub responder: String,
    /// It leads and has applied everything: what it says is the decision itself, not hearsay.
    pub is_leader: bool,
    /// The one that leads, if known.
    pub leader: Option<String>,
    /// How many there are.
    pub total: usize,
    /// Those that the asked one does not hear.
    pub unreachable: Vec<String>,
    /// Those that do not vote, because they may have forgotten what they flushed (B2), and why.
    pub untrusted_logs: Vec<(String, LogIntegrity)>,
    /// What the asked one waits for, if it is one of them.
    pub waits_for: Option<String>,
    /// Those whose log is damaged, and grows (B6).
    pub damaged_logs: Vec<String>,
    /// Nodes that keep a newer directory than the observers have: it must be rebuilt (M5).
    pub nodes_ahead: Vec<String>,
    /// The observers' own directory is empty, not merely older.
    pub directory_empty: bool,
}

impl ObserverFacts {
    /// Their directory is gone, and data nodes keep it: until it is rebuilt nothing is served (M5). One that does not lead says so only if
    /// nobody is heard who may remember it.
    #[must_use]
    pub fn lost_directory(&self) -> bool {
        let remember = self.total > self.untrusted_logs.len() + self.unreachable.len();
        self.directory_empty && !self.nodes_ahead.is_empty() && (self.is_leader || !remember)
    }

    /// A majority of them elects, permits and grants leases.
    #[must_use]
    pub fn have_majority(&self) -> bool {
        self.is_leader || self.leader.is_some()
    }

    /// So many forgot that the others are no majority: waiting may not help.
    #[must_use]
    pub fn lacks_trusted_majority(&self) -> bool {
        (self.total - self.untrusted_logs.len().min(self.total)) * 2 <= self.total
    }
}

/// The arbiter's view of a partition (`arbiter::LeaderHealth`, with names).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthFacts {
    /// A leader is in order, or has just been elected.
    Healthy,
    /// The holder of the lease was not heard here, and nothing says that it is gone.
    Unknown {
        /// It.
        holder: String,
    },
    /// Never had a leader.
    New,
    /// Needs a leader.
    Leaderless {
        /// Why.
        cause: Cause,
        /// Who led, if known.
        old_leader: Option<String>,
        /// Last sign that the old leader was in order, how long ago.
        since: Duration,
    },
}

/// A leader by its own report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderFacts {
    /// Its node.
    pub node: String,
    /// Its term.
    pub term: Term,
    /// F1 holds by its last report.
    pub serving: bool,
    /// Rest of the lease that it counts itself.
    pub lease_remaining: Duration,
    /// It serves although it has no lease: the topic goes on without observers (`observer_loss = "read_index"`).
    pub without_lease: bool,
    /// The directory's newest lease is its own.
    pub holds_newest_lease: bool,
    /// Idempotency keys younger than promised are forgotten.
    pub key_window_shortened: bool,
    /// What it refuses because its log is behind.
    pub overload: OverloadLevel,
    /// It refused a publish for overload within the last 3 s.
    pub shedding: bool,
    /// Its current stall, or else its last one.
    pub stall: Option<StallFacts>,
    /// Cluster time leapt: nothing of it ages (W5).
    pub expiry_paused: bool,
    /// How long it leads; `at least` if the observer does not know the beginning.
    pub since: Option<(Duration, Precision)>,
}

/// A period in which publishes waited and the leader acknowledged none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StallFacts {
    /// Why.
    pub cause: StallCause,
    /// How long it has lasted.
    pub duration: Duration,
    /// How long ago it ended; `None` while it lasts.
    pub ended: Option<Duration>,
}

/// A partition counts as slow for this long after a stall, so that repeated stalls do not hide between two samples.
const RECENT_STALL: Duration = Duration::from_secs(3);

impl LeaderFacts {
    /// The stall that lasts now.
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

/// A duration whose beginning is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// It is the beginning.
    Exact,
    /// It may be longer.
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
    /// Room on the node's disks (B5).
    pub disk_space: DiskSpace,
    /// Its peers report that the node's network links are slow (S4).
    pub slow_links: bool,
    /// Its node came up with an empty disk: nothing is hosted under its id any more (M1).
    pub lost: bool,
    /// An operator drains the node.
    pub draining: bool,
    /// The node is closing by itself, or by a signal.
    pub shutting_down: bool,
    /// Its report, if it is fresh enough to decide on.
    pub report: Option<ReportFacts>,
}

/// What a replica says of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportFacts {
    /// It calls itself leader.
    pub is_leader: bool,
    /// It campaigns.
    pub is_candidate: bool,
    /// Set aside (M3).
    pub quarantined: bool,
    /// Its log may have lost flushed entries (B2).
    pub suspect_log: bool,
    /// It hears a majority of the replicas' nodes.
    pub has_quorum_contact: bool,
    /// It has not heard its leader for more than F.
    pub leader_silent: bool,
    /// Entries behind the leader, as the leader counts them.
    pub lag: Option<u64>,
}

/// A node's process as the observers know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessState {
    /// Heard, with a session.
    Up,
    /// A majority of the observers missed three heartbeats, or its session is broken.
    Silent {
        /// For how long.
        duration: Duration,
    },
    /// It runs with an empty disk, and is not taken in: the one that it had may be needed.
    EmptyDisk,
    /// It has no session with this observer.
    Disconnected,
    /// Known to be dead (S2).
    Dead {
        /// How the directory learned it: `exit notice, status 74`.
        cause: String,
    },
}

/// A node's disk by its last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// Takes writes.
    Healthy,
    /// Its log is damaged (B6); or an append or flush failed (B3), and the process ends in a moment.
    Failed,
    /// The oldest flush in flight is too old (B4).
    Stalled(Duration),
}

/// Exit status of a node whose disk cannot be trusted (B3).
const WAL_FAILED_STATUS: &str = "status 74";

/// Ends of a process after which its supervisor does not start it again: by order, B3, refused for good, wrong configuration.
const NO_RESTART_STATUSES: [&str; 4] = ["status 0", WAL_FAILED_STATUS, "status 77", "status 78"];

impl ReplicaFacts {
    /// What keeps it from being a full member, the gravest first.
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
            // Its beats wait for the flush, too.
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

    /// Its process ended, and its supervisor starts it again.
    #[must_use]
    pub fn will_restart(&self) -> bool {
        // How it ended may be known to no observer any more: then nothing is promised.
        matches!(&self.process, ProcessState::Dead { cause: how } if !how.is_empty() && !NO_RESTART_STATUSES.iter().any(|end| how.ends_with(end)))
    }

    /// It can take part in an election as a voter whose word counts (V1d).
    #[must_use]
    pub fn can_vote(&self) -> bool {
        matches!(
            self.problem(),
            None | Some(ReplicaProblem::Lagging(_) | ReplicaProblem::LowDiskSpace(_) | ReplicaProblem::SlowLinks)
        )
    }
}

/// A follower of a busy partition is some entries behind in any report; beyond this it lags.
pub const MAX_HEALTHY_LAG: u64 = 5_000;

/// What is wrong with a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaProblem {
    /// Its disk was replaced by an empty one.
    Lost,
    /// Its disk is empty: perhaps the one that it had is only not mounted.
    EmptyDisk,
    /// The process is dead.
    Dead(String),
    /// The process ended because its disk cannot be trusted (B3).
    WalFailed,
    /// The observers do not hear the node.
    Silent(Duration),
    /// This observer has no session with it.
    Disconnected,
    /// Its node's log is damaged, or a write to it failed a moment ago.
    DiskFailed,
    /// Flushes hang.
    DiskStalled(Duration),
    /// The node is heard, this replica is not reported.
    NoReport,
    /// Set aside.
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

/// A permit that may still elect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PermitFacts {
    /// Node of its candidate.
    pub candidate: String,
    /// Issued so long ago.
    pub age: Duration,
    /// The log shows every earlier leader released or dead: voters need not wait for silence (V1c).
    pub old_leaders_ended: bool,
}

/// A planned handoff (H1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoffFacts {
    /// From this node …
    pub from: String,
    /// … to this one.
    pub to: String,
    /// Begun so long ago.
    pub age: Duration,
    /// The old leader has released its term.
    pub released: bool,
}

/// A change of members (M1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeFacts {
    /// Its task.
    pub task: TaskId,
    /// Node of the replica that goes.
    pub from: String,
    /// Node of the new one.
    pub to: String,
    /// How far it is.
    pub phase: ChangePhase,
    /// What its next step waits for, if the observer knows.
    pub waits_for: Option<String>,
}
