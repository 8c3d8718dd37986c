//! The gossip between observers: when each last heard from the data nodes, and the state of its log (protocol S1, B2).

use std::time::Duration;

use super::DiskSpace;
use crate::ids::{DiskId, FeatureLevel, Incarnation, LogIndex, NodeId, Term};
use crate::time::LogTime;

/// An observer's status. It is gossiped, so that every observer can list all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObserverInfo {
    /// The observer's ID.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// The `host:port` for clients and data nodes.
    pub address: String,
    /// Increases with every start.
    pub incarnation: Incarnation,
    /// Process id, for operators on the same host.
    pub pid: u32,
    /// Software version.
    pub version: String,
    /// Free disk space (B5).
    pub disk_space: DiskSpace,
    /// Its flushes are stalled (B4).
    pub stalled: bool,
    /// An old log file is corrupt, so the log can no longer be purged (B6).
    pub log_damaged: bool,
    /// The integrity of its log (B2).
    pub log_integrity: LogIntegrity,
    /// The highest feature level that it supports; zero means the first.
    pub feature_level: FeatureLevel,
}

/// The integrity of an observer's log (B2, M1). Only an observer with an intact log may vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogIntegrity {
    /// Every flushed entry is present.
    #[default]
    Intact,
    /// Flushed entries may be missing, because the log was damaged, truncated or rolled back.
    Suspect,
    /// The log is missing or unreadable.
    Lost,
    /// This disk never had a log.
    Empty,
}

impl LogIntegrity {
    /// All values, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Intact, Self::Suspect, Self::Lost, Self::Empty];

    /// Its number on the wire.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::Intact => 0,
            Self::Suspect => 1,
            Self::Lost => 2,
            Self::Empty => 3,
        }
    }

    /// The inverse of [`Self::number`]. An unknown number maps to `Lost`.
    #[must_use]
    pub fn from_number(number: u32) -> Self {
        Self::ALL.into_iter().find(|integrity| integrity.number() == number).unwrap_or(Self::Lost)
    }

    /// The name used in files and messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Intact => "intact",
            Self::Suspect => "suspect",
            Self::Lost => "lost",
            Self::Empty => "empty",
        }
    }
}

/// One incarnation of an observer on one disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ObserverIncarnation {
    /// The observer's ID.
    pub node: NodeId,
    /// Increases with every start on this disk.
    pub incarnation: Incarnation,
    /// The ID of its data directory.
    pub disk: DiskId,
}

/// An observer's state for the rejoin barrier (B2, M1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RejoinInfo {
    /// The ID of its data directory.
    pub disk: DiskId,
    /// Its Raft term in the directory's group.
    pub term: Term,
    /// Term and index of its last flushed entry.
    pub last: (Term, LogIndex),
    /// The latest incarnation of each other observer that it has heard from.
    pub heard: Vec<ObserverIncarnation>,
}

/// When an observer last heard from each data node (S1), and its wall clock (W5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastHeard {
    /// The sender.
    pub observer: ObserverInfo,
    /// Its wall clock; the median over the observers is cluster time.
    pub wall: LogTime,
    /// Cluster time without the clock jumps that no operator has accepted; zero = unknown.
    pub steady_time: LogTime,
    /// For each data node: its ID, its incarnation, and the time since it was last heard.
    pub nodes: Vec<(NodeId, Incarnation, Duration)>,
    /// The sender's state for the rejoin barrier.
    pub rejoin: RejoinInfo,
    /// Denials that the sender has not seen in the audit log yet.
    pub denials: Vec<crate::v1::AuditRecord>,
}
