//! What a data node's core asks its shell to do, in order.

use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::control::{Assignment, PeerInfo, Role, Room, SessionUp};
use quorate_proto::ids::{GroupId, Incarnation, LogIndex, NodeId, Offset, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::{DescribeProducerResponse, Receipt};

use crate::effect::{Note, PersistWrite};
use crate::envelope::{Envelope, Lane};
use crate::partition::{KeyFate, KeyPlace, KeyTable, KnownProducer};
use crate::space::Ballast;

pub use crate::partition::{AppliedEntry, StoredBatch};

/// To whom a session message goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Observers {
    /// Every observer with an open session.
    All,
    /// One of them.
    One(NodeId),
}

/// What readers on other threads need of a partition, published as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Offset after the last applied record.
    pub high_watermark: Offset,
    /// First offset that may still be read.
    pub low_watermark: Offset,
    /// Term.
    pub term: Term,
    /// What this replica is.
    pub role: Role,
    /// Node that leads, if known.
    pub leader: Option<NodeId>,
    /// Its topic is deleted: no client finds it. It may be restored.
    pub deleted: bool,
}

/// What a partition's leader says of an idempotency key (I8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyReport {
    /// What became of it.
    pub fate: KeyFate,
    /// Leader epoch in which it was asked.
    pub term: Term,
    /// Everything committed before this is taken into account.
    pub as_of: LogTime,
    /// Keys applied later than this are all remembered; zero: all that ever were.
    pub remembers_since: LogTime,
}

/// What a partition's leader says of a producer (I4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerReport {
    /// What is known; `None`: nothing.
    pub known: Option<KnownProducer>,
    /// Leader epoch in which it was asked.
    pub term: Term,
    /// Everything committed before this is taken into account.
    pub as_of: LogTime,
    /// Producers that were used later than this are all known; zero: all that ever were.
    pub remembers_since: LogTime,
}

impl From<&ProducerReport> for DescribeProducerResponse {
    fn from(report: &ProducerReport) -> Self {
        let (as_of_us, remembers_since_us) = (report.as_of.0, report.remembers_since.0);
        let Some(KnownProducer { id: producer, epoch, next, newest }) = report.known else {
            return Self { as_of_us, remembers_since_us, ..Self::default() };
        };
        let (producer_id, producer_epoch) = (Bytes::copy_from_slice(&producer.to_bytes()), epoch.0);
        let newest = newest.map(Into::into);
        Self { producer_id, producer_epoch, next_sequence: next.0, newest, as_of_us, remembers_since_us }
    }
}
/// Names a question to the key index within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyQuestion(pub u64);

/// An order to the shell. Effects are executed in the order given.
#[derive(Debug)]
pub enum NodeEffect {
    /// Write and flush; then `NodeEvent::Persisted`.
    Persist(PersistWrite),
    /// Pass through the WAL queue without writing; then `NodeEvent::TokenBack` (B4).
    WalToken {
        /// Which.
        seq: u64,
    },
    /// Write and flush something small, because nothing else was flushed for a while; then `CanaryFlushed` (L4).
    Canary,
    /// To a peer's replica. Lost messages are allowed; order within a lane is kept.
    Send {
        /// Which node.
        node: NodeId,
        /// Which connection.
        lane: Lane,
        /// What.
        envelope: Box<Envelope>,
    },
    /// To observers.
    Session {
        /// To whom.
        to: Observers,
        /// What.
        message: Box<SessionUp>,
    },
    /// Addresses of the peers, when they change.
    Peers(Vec<PeerInfo>),
    /// The answer to a `Publish`. `Ok`: committed, and in this replica's machine.
    Answer {
        /// Which request.
        ticket: Ticket,
        /// Its fate.
        result: Result<Receipt, Refusal>,
    },
    /// The answer to a `ReadLatest`: the high watermark, linearizable.
    ReadAnswer {
        /// Which request.
        ticket: Ticket,
        /// Offset and leader epoch.
        result: Result<(Offset, Term), Refusal>,
    },
    /// The answer to an `Outcome` or a `Resolve`.
    KeyAnswer {
        /// Which request.
        ticket: Ticket,
        /// What became of the key.
        result: Result<KeyReport, Refusal>,
    },
    /// The answer to a `DescribeProducer`.
    ProducerAnswer {
        /// Which request.
        ticket: Ticket,
        /// What is known of it.
        result: Result<ProducerReport, Refusal>,
    },
    /// A replica is hosted now: make its files and views. Emitted before any other effect of the group. If another
    /// replica of the group was hosted before, its data stay until it is retired, and are not mixed with these.
    Open(Assignment),
    /// Applied entries, in order: append to the segment, put into the tail cache.
    Append {
        /// The group.
        group: GroupId,
        /// The entries.
        entries: Vec<AppliedEntry>,
    },
    /// New view for readers. Emitted after the `Append` that it covers.
    View {
        /// The group.
        group: GroupId,
        /// The view.
        view: View,
    },
    /// Store in the readers' atomic word (F1). Emitted before any effect that gives leadership up.
    ServeUntil {
        /// The group.
        group: GroupId,
        /// Serve before this; `ZERO` = do not.
        until: BootTime,
    },
    /// Read entries from the WAL; then `EntriesFetched`.
    Fetch {
        /// The group.
        group: GroupId,
        /// First index.
        from: LogIndex,
        /// One past the last.
        to: LogIndex,
        /// Bytes at most.
        max_bytes: u64,
    },
    /// The applied tail grew past its bound: write a checkpoint. `state` is the machine at `index`
    /// (`PartitionState` without keys: they are in the key runs). Then `Checkpointed`.
    Checkpoint {
        /// The group.
        group: GroupId,
        /// Applied index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The machine's state.
        state: Bytes,
    },
    /// Put these keys into the key index, sorted by `KeyBlock::of`; then `KeysIndexed`.
    IndexKeys {
        /// The group.
        group: GroupId,
        /// The keys.
        table: Arc<KeyTable>,
    },
    /// Tell which keys lie there in the key index; then `KeysFound`. Entries wait for it.
    FindKeys {
        /// The group.
        group: GroupId,
        /// Names the answer.
        question: KeyQuestion,
        /// Where to look.
        places: Vec<KeyPlace>,
    },
    /// Tell what lies on the disk of the group; then `Surveyed` (W6).
    Survey {
        /// The group.
        group: GroupId,
        /// First offset that may still be read.
        low: Offset,
    },
    /// Append to a new segment from here on, so that the one in use can be deleted in time (W6).
    Roll(GroupId),
    /// Make a snapshot of the storage at its newest checkpoint for a follower; then `SnapshotBuilt`.
    BuildSnapshot {
        /// The group.
        group: GroupId,
        /// For whom.
        to: ReplicaId,
    },
    /// Put a received snapshot in place of the group's files; then `SnapshotInstalled`.
    InstallSnapshot {
        /// The group.
        group: GroupId,
        /// Its position.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The machine's state.
        data: Bytes,
    },
    /// A snapshot of the group at this position came, and is not installed: a leader of an older term sent it, say. Its files may go.
    DiscardSnapshot {
        /// The group.
        group: GroupId,
        /// Its position.
        index: LogIndex,
    },
    /// The directory has no more use for this replica's data (M1): delete them, also if it was not hosted any more.
    /// May come again and again.
    Retire {
        /// The group.
        group: GroupId,
        /// The replica; another one of the group may be hosted now.
        replica: ReplicaId,
    },
    /// This replica is wanted again, because the one that was to take its place on this node was given up, and its data lie
    /// on this disk: hand the leaders over, end the process, start again; the start opens it. May come again and again.
    Reopen {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The node's incarnation must be greater than this (M1, a replaced disk): store it, end the process, start again.
    RaiseIncarnation(Incarnation),
    /// Keep the directory, for observers that lose theirs (M5); it replaces what was kept before.
    KeepDirectory(Bytes),
    /// The replica is set aside (M3): keep its files, report it.
    Quarantined {
        /// The group.
        group: GroupId,
        /// Why.
        reason: String,
    },
    /// The room on the disks changed (B5).
    Room(Room),
    /// Remove the ballast, or make it again (B5).
    Ballast(Ballast),
    /// The observers refuse this identity for good: stop the process, the supervisor must not restart it.
    Fatal(String),
    /// For operators, metrics and coverage.
    Note {
        /// The group.
        group: GroupId,
        /// What.
        note: Note,
    },
}

impl NodeEffect {
    pub(crate) fn session(to: Observers, message: SessionUp) -> Self {
        Self::Session { to, message: Box::new(message) }
    }
}
