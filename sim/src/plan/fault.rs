//! Fault types and their targets.

use std::time::Duration;

use crate::model::corruption::CorruptionSite;
use crate::model::network::{Host, Impairment};
use crate::model::object_store::StoreFault;

/// The target of a fault. Roles are resolved when the fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// This host.
    Host(Host),
    /// The serving leader of partition 0.
    Leader,
    /// One of its followers.
    FirstFollower,
    /// Its other follower.
    SecondFollower,
    /// A data node that leads no partition.
    Idle,
    /// The observer leader.
    ObserverLeader,
}

/// How a leader is kept from leaving joint consensus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JointFailure {
    /// The leader crashes.
    Crash,
    /// It is cut off from all other data nodes.
    Cut,
    /// It is cut off from the old configuration and reaches only the new member.
    CutFromOldConfig,
}

/// A fault to inject. A `duration` of `None` lasts until the faults heal or the run ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The process crashes and restarts after `down`.
    Crash {
        /// The affected host.
        target: Target,
        /// Downtime.
        down: Duration,
        /// The supervisor survives and sends an exit notice.
        notice: bool,
    },
    /// All data nodes lose power at the same instant.
    PowerCut {
        /// Maximum downtime.
        down: Duration,
    },
    /// SIGTERM: the core shuts down, then the process exits and restarts.
    Terminate {
        /// The affected host.
        target: Target,
        /// Downtime.
        down: Duration,
    },
    /// SIGSTOP, followed by SIGCONT.
    Pause {
        /// The affected host.
        target: Target,
        /// Duration.
        duration: Duration,
        /// Pause between two events of the next iteration (data nodes only), instead of between iterations.
        mid_iteration: bool,
    },
    /// The next candidate is paused right after it sends its vote requests.
    PauseCandidate {
        /// Duration.
        duration: Duration,
    },
    /// One direction is cut.
    Cut {
        /// Sender.
        from: Target,
        /// Receiver.
        to: Target,
        /// Duration.
        duration: Option<Duration>,
    },
    /// Both directions between a host and the observers are cut.
    CutObservers {
        /// The affected host.
        target: Target,
        /// Duration.
        duration: Option<Duration>,
    },
    /// Both directions between a host and all other hosts are cut.
    Isolate {
        /// The affected host.
        target: Target,
        /// Duration.
        duration: Duration,
    },
    /// All inbound or all outbound traffic of the target is dropped for the rest of the run.
    OneWay {
        /// The affected host.
        target: Target,
        /// Drop inbound instead of outbound traffic.
        inbound: bool,
        /// Affect only traffic with other data nodes, not with observers and applications.
        peers_only: bool,
    },
    /// The links between a data node and all other nodes are impaired for the rest of the run (S4).
    SlowLinks {
        /// The affected node; `None` for the links between all data nodes.
        target: Option<Target>,
        /// The kind of impairment.
        impairment: Impairment,
    },
    /// The next flush fails (B3).
    FlushError {
        /// The affected host.
        target: Target,
    },
    /// Flushes take longer for a while.
    SlowDisk {
        /// The affected host.
        target: Target,
        /// How much longer each flush takes.
        extra: Duration,
        /// Duration.
        duration: Duration,
    },
    /// The next flush hangs (B4).
    Stall {
        /// The affected host.
        target: Target,
        /// Duration.
        duration: Duration,
    },
    /// An observer crashes and restarts with data loss (B2): on an empty disk, or without the tail of its log.
    ObserverDataLoss {
        /// The affected host.
        target: Target,
        /// Downtime. Long enough for all messages in flight to arrive.
        down: Duration,
        /// Maximum number of entries lost, along with all votes. `None` wipes the disk.
        entries: Option<u64>,
    },
    /// The host's disk temporarily fills up to its soft or hard limit (B5).
    FillDisk {
        /// The affected host.
        target: Target,
        /// Fill it to the hard limit.
        full: bool,
        /// Duration.
        duration: Duration,
    },
    /// The process crashes and the disk loses its newest writes, flushed or not, which leaves a suspect log (B2).
    LoseTail {
        /// The affected host.
        target: Target,
        /// Downtime.
        down: Duration,
        /// Maximum number of entries lost per partition.
        entries: u64,
    },
    /// Takes a snapshot of the host's disk, for a later rollback.
    SnapshotDisk {
        /// The affected host.
        target: Target,
    },
    /// The host with a disk snapshot crashes and is rolled back to it. Nothing on the host reveals the rollback (B2).
    RollBackDisk {
        /// Downtime.
        down: Duration,
    },
    /// An observer's wall clock is stepped.
    WallStep {
        /// The affected host.
        target: Target,
        /// Size of the step, in seconds.
        seconds: i64,
    },
    /// All observers' wall clocks are set.
    SetClocks {
        /// New offset from the initial time base, in seconds.
        seconds: i64,
        /// The new time is correct, and the application's clock shows it too.
        correct: bool,
    },
    /// An operator accepts the cluster time once it is correct.
    AcceptTime,
    /// All hosts are suspended.
    Suspend {
        /// Duration.
        duration: Duration,
    },
    /// A forged exit notice claims that a running process is dead.
    ForgedNotice {
        /// The node that is claimed to be dead.
        target: Target,
    },
    /// An operator moves the leader of partition 0 (H1).
    Handoff {
        /// ID of the target node.
        to: u64,
    },
    /// An operator starts or stops draining a node (H2).
    Drain {
        /// The affected host.
        target: Target,
        /// Start instead of stop.
        drain: bool,
    },
    /// The host is replaced by one with an empty disk (M1).
    Wipe {
        /// The affected host.
        target: Target,
        /// Downtime.
        down: Duration,
    },
    /// An operator replaces the node's replica of partition 0 with a new one on the same node.
    Replace {
        /// The affected node.
        target: Target,
    },
    /// An operator moves a replica of partition 0 to another node.
    Move {
        /// Source node.
        from: Target,
        /// Destination node.
        to: Target,
    },
    /// An operator scales the cluster (M6).
    Scale(ScalingOperation),
    /// The host is permanently lost, with its disk and its supervisor (M2).
    LoseHost {
        /// The affected host.
        target: Target,
    },
    /// Data on the host's disk is corrupted (B6). A scrub detects it, unless a start or a snapshot transfer does first.
    Corrupt {
        /// The affected host.
        target: Target,
        /// The part of the disk to corrupt.
        site: CorruptionSite,
        /// Delay until the scrub. For a lost log tail, the node's downtime.
        detect_after: Duration,
    },
    /// All observers lose their disks at once (M5). An operator rebuilds the directory.
    LoseObservers {
        /// Maximum downtime.
        down: Duration,
    },
    /// The observers are cut off from all data nodes except the target.
    ObserversReachOnly {
        /// The affected host.
        target: Target,
        /// Duration.
        duration: Duration,
    },
    /// The host is permanently lost and the other two get flush errors, so an operator must intervene (B2).
    LoseMajority {
        /// The affected host.
        target: Target,
    },
    /// All data nodes but one fail at once, as soon as the survivor holds all acknowledged records. An operator
    /// recovers from the survivor (B2).
    LoseAllButOne {
        /// Downtime.
        down: Duration,
        /// They return with empty disks. Otherwise they return with their data, after they have been abandoned.
        empty: bool,
    },
    /// The next leader that enters joint consensus crashes or is cut off before it can leave it.
    FailInJointConsensus {
        /// Duration.
        duration: Duration,
        /// The kind of failure.
        by: JointFailure,
    },
    /// The publishing application is killed and restarts.
    KillApplication {
        /// Downtime.
        down: Duration,
    },
    /// The application sends a burst of records.
    Burst {
        /// Number of records.
        records: u32,
    },
    /// The object store misbehaves.
    ObjectStore {
        /// The kind of failure.
        fault: StoreFault,
        /// Duration.
        duration: Duration,
    },
    /// An operator deletes the topic and re-creates it with the same name.
    DeleteTopic,
    /// A clone of the node's disk starts on another host and registers with the next incarnation.
    CloneDisk {
        /// The affected host.
        target: Target,
    },
}

/// What the operator does in [`Fault::Scale`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScalingOperation {
    /// Lowers `leader_balance_delay_s`, so that leaders are evened out within the run.
    BalanceLeadersSoon,
    /// Starts a rebalance.
    Rebalance,
    /// Starts the removal of a node.
    Remove(Target),
    /// Cancels the running task.
    Cancel,
}
