//! The effects that a [`crate::replica::Replica`] asks its owner to execute.

use bytes::Bytes;
use quorate_proto::control::{OverloadLevel, Role};
use quorate_proto::ids::{LogIndex, NodeId, PermitEpoch, PersistId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::time::BootTime;
use raft::eraftpb::{ConfState, Entry, HardState};

use crate::envelope::{Envelope, TrafficClass};

/// One atomic, durable write of one group. The WAL executes a group's writes in order, and flushes the writes of many
/// groups together. It reports a write as persisted only after that flush has succeeded (protocol W1).
///
/// Order of the parts within one atomic write: `clear`, `entries`, `compact_through`, `hard_state`, `puts`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PersistWrite {
    /// The group.
    pub group: RaftGroupId,
    /// Reported on completion. It increases by one with each write of the group.
    pub id: PersistId,
    /// Delete the group's whole log first, because a snapshot replaces it. Key-value pairs are kept.
    pub clear: bool,
    /// Entries to append. An overlap replaces the old suffix.
    pub entries: Vec<Entry>,
    /// Entries up to and including this one may be dropped.
    pub compact_through: Option<LogIndex>,
    /// Raft's term, vote and commit index. The commit index is never before the start of the log.
    pub hard_state: Option<HardState>,
    /// Key–value pairs of the group (configuration, checkpoint, snapshot position …).
    pub puts: Vec<(&'static str, Bytes)>,
}

impl PersistWrite {
    /// True if there is nothing to write, so that no flush is needed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.clear
            && self.entries.is_empty()
            && self.compact_through.is_none()
            && self.hard_state.is_none()
            && self.puts.is_empty()
    }
}

/// A group's state as recovered from the WAL at startup.
#[derive(Clone, Debug, Default)]
pub struct RecoveredLog {
    /// Term, vote, commit.
    pub hard_state: HardState,
    /// Membership as of `applied`.
    pub conf_state: ConfState,
    /// The log starts after this position. The state machine's checkpoint covers everything up to it.
    pub compacted: (LogIndex, Term),
    /// Entries after `compacted.0`, contiguous, complete.
    pub entries: Vec<Entry>,
    /// The applied index of the checkpoint. The replica emits the committed entries after it again.
    pub applied: LogIndex,
}

/// Identifies a linearizable read within its replica.
pub type ReadId = Ticket;

/// An action for the replica's owner. Effects must be executed in order. The replica itself holds back those that must
/// wait for a flush.
#[derive(Clone, Debug)]
pub enum ReplicaEffect {
    /// Write and flush; then call `persisted(id)`.
    Persist(PersistWrite),
    /// Send a message to a peer.
    Send {
        /// The traffic class.
        class: TrafficClass,
        /// The message. The destination node follows from `envelope.to`.
        envelope: Box<Envelope>,
    },
    /// Committed entries in order and without gaps, including empty and configuration entries. Apply them and call
    /// `applied(last index)`, in the same iteration of the event loop unless a disk read is needed.
    Apply(Vec<Entry>),
    /// Replace the state machine by this snapshot, then call `restored(index)`.
    Restore {
        /// Position of the snapshot.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The state machine's data.
        data: Bytes,
    },
    /// A follower needs entries that are not cached. Read them from the WAL and call `on_entries_fetched`.
    Fetch {
        /// The first index.
        from: LogIndex,
        /// One past the last.
        to: LogIndex,
        /// The size limit. At least one entry must be returned.
        max_bytes: u64,
    },
    /// A follower needs a snapshot. Build one at the applied index and call `on_snapshot_built`.
    BuildSnapshot {
        /// The follower.
        to: ReplicaId,
    },
    /// A linearizable read may be answered once applied ≥ `index` (R1).
    ReadReady {
        /// Which read.
        read: ReadId,
        /// Applied index to wait for.
        index: LogIndex,
    },
    /// This replica can no longer answer the read.
    ReadFailed {
        /// Which read.
        read: ReadId,
    },
    /// The role, leader or term changed. The outcome of pending requests from an older term is unknown (W4).
    RoleChanged {
        /// New role.
        role: Role,
        /// Term.
        term: Term,
        /// Leader, if known.
        leader: Option<ReplicaId>,
    },
    /// The new serving deadline, for readers on other threads (F1). It precedes any effect that gives the leadership
    /// away.
    ServeUntil(BootTime),
    /// This replica released `term` (F3, H1). Tell the observers immediately.
    Released {
        /// The released term.
        term: Term,
        /// The leader stepped down for lack of quorum contact.
        for_fence: bool,
    },
    /// Ask the observers for a permit (V4).
    RequestPermit,
    /// Send a report to the observers immediately (P2).
    ReportNow,
    /// The replica's data cannot be trusted, and it has stopped (M3). Log the reason and report it for repair.
    Quarantine(String),
    /// An event for logs, metrics and the simulator's coverage counters.
    Note(Note),
}

/// An event that is logged or counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The vote gate refused a vote.
    Vetoed {
        /// The rule: "permit", "spent", "unreleased", "silence", "boot", "suspect" or "serving".
        rule: &'static str,
        /// Candidate refused.
        candidate: ReplicaId,
    },
    /// A planned handoff did not complete (H2).
    HandoffFailed(&'static str),
    /// The log lacks this entry, which the replica once reported as flushed: its disk was rolled back (B2).
    RolledBack(LogIndex),
    /// A permit was received and recorded.
    PermitSeen(PermitEpoch),
    /// This replica won an election.
    Elected(Term),
    /// The leader stepped down (F3).
    SteppedDown(&'static str),
    /// The fence closed (`true`) or reopened (`false`).
    Fenced(bool),
    /// A message was dropped without being stepped (M3).
    Dropped(&'static str),
    /// A message was dropped because it is implausible, or its claim is not confirmed yet (M3).
    Implausible {
        /// The sender that it names.
        from: ReplicaId,
        /// The field that is wrong.
        field: &'static str,
    },
    /// The leader proposed a step of a membership change (M1).
    MembershipStep,
    /// The leader's overload level changed, because its log is falling behind or has recovered.
    OverloadChanged(OverloadLevel),
    /// A peer answered `STALE_INCARNATION`: it hosts another group, replica or incarnation (M3).
    RejectedAsStale {
        /// The peer's node.
        by: NodeId,
    },
}
