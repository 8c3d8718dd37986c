//! A replica's configuration and errors.

use std::fmt;

use quorate_proto::ids::{Incarnation, PersistId, RaftGroupId, ReplicaId};
use quorate_proto::time::BootTime;

use crate::timing::Timing;

/// How the group elects its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A partition: elections need a permit (P1, V1–V4), and serving needs a lease and an open fence (F1–F3, L2).
    Governed,
    /// The observers' own group: plain Raft with pre-vote and check-quorum.
    SelfElecting,
}

/// What a leader does when it cannot renew its lease (L6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ObserverLoss {
    /// It stops serving when its lease ends.
    #[default]
    Stop,
    /// It keeps serving while it has contact with a quorum of replicas.
    ReadIndex,
}

/// The default size of the entry cache, in bytes. Unapplied entries are kept even beyond it.
pub const CACHE_BYTES: usize = 16 * 1024 * 1024;

/// The configuration of a [`super::Replica`].
#[derive(Clone, Debug)]
pub struct ReplicaConfig {
    /// The Raft group. Messages of other groups are never stepped (M3).
    pub group: RaftGroupId,
    /// This replica.
    pub me: ReplicaId,
    /// Incarnation of this replica's node (B1).
    pub incarnation: Incarnation,
    /// The protocol's timeouts and intervals.
    pub timing: Timing,
    /// How the group elects its leader.
    pub mode: Mode,
    /// The first election timeout in ticks, drawn by the owner within the bounds of `timing`. It seeds the later
    /// timeouts.
    pub election_ticks: usize,
    /// When this process started (V1c).
    pub started: BootTime,
    /// The log may have lost flushed entries (B2), so the replica must not vote until it has recovered.
    pub suspect_log: bool,
    /// What to do when the lease cannot be renewed (L6).
    pub observer_loss: ObserverLoss,
    /// The ID of the first write. It must exceed all write IDs of earlier replicas of this group in this process, so
    /// that their late completions are not mistaken for this replica's.
    pub first_write: PersistId,
    /// The size of the entry cache, in bytes. See [`CACHE_BYTES`].
    pub cache_bytes: usize,
}

/// The replica's data cannot be trusted. It stays inactive until it is repaired, and the node keeps running (M3, B2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quarantine {
    /// What was found.
    pub reason: String,
}

impl Quarantine {
    pub(super) fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

impl fmt::Display for Quarantine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica quarantined: {}", self.reason)
    }
}

impl std::error::Error for Quarantine {}

/// Why a proposal was not appended. Nothing of it was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// This replica does not lead.
    NotLeader {
        /// The leader, if known.
        leader: Option<ReplicaId>,
    },
    /// Too many bytes are uncommitted. Retry after the next `Apply`.
    Full,
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => write!(f, "not the leader; the leader is {leader}"),
            Self::NotLeader { leader: None } => f.write_str("not the leader; no leader is known"),
            Self::Full => f.write_str("too many uncommitted bytes"),
        }
    }
}

impl std::error::Error for ProposeError {}
