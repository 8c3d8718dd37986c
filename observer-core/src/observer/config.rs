//! The configuration of an observer's core, and the errors of its start.

use std::fmt;
use std::time::Duration;

use quorate_consensus::space::DiskThresholds;
use quorate_consensus::timing::Timing;
use quorate_proto::access::Principal;
use quorate_proto::control::{LogIntegrity, ObserverInfo};
use quorate_proto::ids::{ClusterId, DiskId, Incarnation, NodeId, ReplicaId};
use quorate_proto::settings::{ClusterSettings, LEADER_BALANCE_DELAY_S, MAX_CONCURRENT_MOVES};
use quorate_proto::time::{BootTime, LogTime};

/// The configuration of an observer's core.
#[derive(Clone, Debug)]
pub struct ObserverConfig {
    /// The cluster's ID. Sessions from another cluster are rejected.
    pub cluster: ClusterId,
    /// The identity of this observer. Its incarnation is already durable (protocol B1).
    pub me: ObserverInfo,
    /// All observers, including this one. They are the members of the directory's Raft group.
    pub members: Vec<NodeId>,
    /// Durations of the protocol.
    pub timing: Timing,
    /// A secret random number. It seeds the jitter of the election timeout, and the key of the groups' grants.
    pub seed: u64,
    /// The number of applied entries between two snapshots.
    pub snapshot_entries: u64,
    /// Thresholds of free disk space (protocol B5).
    pub space_thresholds: DiskThresholds,
    /// The ID of the observer's disk. It changes when the disk is replaced (protocol M1).
    pub disk: DiskId,
    /// Whether the log can be trusted (protocol B2). If not, the observer votes only after all others have acknowledged
    /// it.
    pub log_integrity: LogIntegrity,
    /// The last [`SaveSteadyTime`](super::ObserverEffect::SaveSteadyTime) value, unless the host has rebooted since.
    pub steady_time: Option<(LogTime, BootTime)>,
    /// The principal that gets `admin` in a directory that has never had an admin (protocol A1).
    pub initial_admin: Option<Principal>,
    /// How replicas and leaders are moved, unless cluster settings say otherwise.
    pub balancing: Balancing,
}

/// The limits of rebalancing (protocol M6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Balancing {
    /// Leaders are evened out once they have been uneven for this long on the same nodes. Zero turns that off.
    pub leader_delay: Duration,
    /// The number of replicas that a rebalance or a removal copies at once.
    pub max_concurrent_moves: u64,
}

impl Default for Balancing {
    fn default() -> Self {
        Self { leader_delay: Duration::from_secs(30), max_concurrent_moves: 4 }
    }
}

impl Balancing {
    /// These limits, overridden by the cluster settings.
    #[must_use]
    pub fn with(self, settings: &ClusterSettings) -> Self {
        Self {
            leader_delay: settings.number(LEADER_BALANCE_DELAY_S).map_or(self.leader_delay, Duration::from_secs),
            max_concurrent_moves: settings.number(MAX_CONCURRENT_MOVES).unwrap_or(self.max_concurrent_moves),
        }
    }
}

/// Default of [`ObserverConfig::snapshot_entries`]: a restart replays in milliseconds, the log stays below a few MiB.
pub const SNAPSHOT_ENTRIES: u64 = 2_000;

impl ObserverConfig {
    /// A configuration with default durations and limits.
    #[must_use]
    pub fn new(cluster: ClusterId, me: ObserverInfo, members: Vec<NodeId>, seed: u64) -> Self {
        let (timing, space_thresholds) = (Timing::default(), DiskThresholds::default());
        let (disk, log_integrity) = (DiskId::NONE, LogIntegrity::Intact);
        let snapshot_entries = SNAPSHOT_ENTRIES;
        Self {
            cluster,
            me,
            members,
            timing,
            seed,
            snapshot_entries,
            space_thresholds,
            disk,
            log_integrity,
            steady_time: None,
            initial_admin: None,
            balancing: Balancing::default(),
        }
    }

    /// This observer's node ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.me.node
    }

    /// This observer's incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.me.incarnation
    }
}

/// The ID of an observer's replica of the directory. It equals the node ID, because the membership is static.
#[must_use]
pub fn replica_of(observer: NodeId) -> ReplicaId {
    ReplicaId(observer.get())
}

/// The observer that hosts a replica of the directory's group.
#[must_use]
pub fn observer_of(replica: ReplicaId) -> NodeId {
    NodeId(replica.get())
}

/// Why an observer cannot start from its disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartError {
    /// The snapshot file does not decode.
    BadSnapshot(String),
    /// A newer version wrote the snapshot. The file is not damaged.
    NewerVersion(String),
    /// The log names other observers than the configuration.
    MembershipMismatch(String),
    /// The log begins after the newest snapshot: entries between them are missing.
    LogGap(String),
    /// raft-rs rejects the log.
    Quarantined(String),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BadSnapshot(why) => write!(f, "cannot read the directory snapshot: {why}"),
            Self::NewerVersion(why) => {
                write!(f, "the directory was written by a newer version: {why}; start the observer with that version")
            }
            Self::MembershipMismatch(why) => {
                write!(f, "{why}; the set of observer IDs cannot change, even if an observer moves to another host")
            }
            Self::LogGap(why) => write!(f, "there is a gap between the directory's log and its snapshot: {why}"),
            Self::Quarantined(why) => write!(f, "cannot use the directory's log: {why}"),
        }
    }
}

impl std::error::Error for StartError {}
