//! The effects that a data node's core returns to its shell.

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::effect::{Note, PersistWrite};
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_consensus::space::BallastAction;
use quorate_proto::access::AccessPolicy;
use quorate_proto::control::{Assignment, DiskSpace, PeerInfo, Role, SessionUp};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, Offset, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::settings::ClusterSettings;
use quorate_proto::tiering::JobId;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::{DescribeProducerResponse, Receipt};

use crate::node::offsets::OffsetsReport;
use crate::node::shards::ShardSummary;
use crate::node::tiering::TieringJob;
use crate::partition::{Digest, KeyLocation, KeyStatus, KeyTable, ProducerInfo, RemoteLog};

pub use crate::partition::{AppliedEntry, StoredBatch};

/// The receivers of a session message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObserverTarget {
    /// Every observer with an open session.
    All,
    /// One of them.
    One(NodeId),
}

/// The state of a partition that readers on other threads need. It is replaced atomically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Offset after the last applied record.
    pub high_watermark: Offset,
    /// First offset that may still be read.
    pub low_watermark: Offset,
    /// The Raft term.
    pub term: Term,
    /// This replica's role.
    pub role: Role,
    /// The leader's node, if known.
    pub leader: Option<NodeId>,
    /// The topic is deleted and hidden from clients. It can still be restored.
    pub deleted: bool,
    /// The partition has not loaded its recovered history yet, and serves no clients (T5).
    pub recovering: bool,
}

/// The leader's answer about an idempotency key (protocol I8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyReport {
    /// The key's outcome.
    pub outcome: KeyStatus,
    /// The term of the leader that answered.
    pub term: Term,
    /// The answer reflects everything committed before this time.
    pub as_of: LogTime,
    /// All keys applied after this time are remembered. Zero if no key was ever forgotten.
    pub retained_since: LogTime,
    /// Records that were acknowledged before this time may have been lost (I9). Zero if none.
    pub lost_through: LogTime,
}

/// The leader's answer about a producer (protocol I4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerReport {
    /// The producer's state; `None` if the producer is unknown.
    pub state: Option<ProducerInfo>,
    /// The term of the leader that answered.
    pub term: Term,
    /// The answer reflects everything committed before this time.
    pub as_of: LogTime,
    /// All producers used after this time are remembered. Zero if no producer was ever forgotten.
    pub retained_since: LogTime,
}

impl From<&ProducerReport> for DescribeProducerResponse {
    fn from(report: &ProducerReport) -> Self {
        let (as_of_us, retained_since_us) = (report.as_of.0, report.retained_since.0);
        let Some(ProducerInfo { id: producer, epoch, next, newest }) = report.state else {
            return Self { as_of_us, retained_since_us, ..Self::default() };
        };
        let (producer_id, producer_epoch) = (Bytes::copy_from_slice(&producer.to_bytes()), epoch.0);
        let newest = newest.map(Into::into);
        Self { producer_id, producer_epoch, next_sequence: next.0, newest, as_of_us, retained_since_us }
    }
}

/// Identifies a key index lookup within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyLookupId(pub u64);

/// A command to the shell. Effects must be executed in order.
#[derive(Debug)]
pub enum NodeEffect {
    /// Write and flush this, then send `NodeEvent::Persisted`.
    Persist(PersistWrite),
    /// Pass a token through the WAL's queue without writing, then send `NodeEvent::WalTokenReturned` (B4).
    WalToken {
        /// The token's sequence number.
        seq: u64,
    },
    /// Write and flush a small record to prove that the WAL works, then send `CanaryFlushed` (L4).
    Canary,
    /// Send a message to a peer. It may be lost, but not reordered within its traffic class.
    Send {
        /// The receiver.
        node: NodeId,
        /// The traffic class, which selects the connection.
        class: TrafficClass,
        /// The message.
        envelope: Box<Envelope>,
    },
    /// Send a message to observers.
    Session {
        /// The receivers.
        to: ObserverTarget,
        /// The message.
        message: Box<SessionUp>,
    },
    /// Pass this to the node's other shards.
    ShardSummary(Box<ShardSummary>),
    /// The peers' addresses have changed.
    Peers(Vec<PeerInfo>),
    /// The answer to a `Publish`. `Ok` means committed, and applied on this replica.
    PublishAnswer {
        /// The request's ticket.
        ticket: Ticket,
        /// Its outcome.
        result: Result<Receipt, Refusal>,
    },
    /// The answer to a `ReadEndOffset`.
    EndOffsetAnswer {
        /// The request's ticket.
        ticket: Ticket,
        /// The high watermark and the leader's term.
        result: Result<(Offset, Term), Refusal>,
    },
    /// The answer to a `ReadKeyOutcome` or a `Resolve`.
    KeyAnswer {
        /// The request's ticket.
        ticket: Ticket,
        /// The key's outcome.
        result: Result<KeyReport, Refusal>,
    },
    /// The answer to a `DescribeProducer`.
    ProducerAnswer {
        /// The request's ticket.
        ticket: Ticket,
        /// The producer's state.
        result: Result<ProducerReport, Refusal>,
    },
    /// The answer to an `Offsets` request. For a write, `Ok` means committed.
    OffsetsAnswer {
        /// The request's ticket.
        ticket: Ticket,
        /// Its outcome.
        result: Result<Box<OffsetsReport>, Refusal>,
    },
    /// Create the files and views of a newly hosted replica. This precedes all its other effects. The data of an
    /// earlier replica of the group must be kept apart until that one is retired.
    Open(Assignment),
    /// Append these applied entries, in order, to the active segment and the tail cache.
    Append {
        /// The group.
        group: RaftGroupId,
        /// The entries.
        entries: Vec<AppliedEntry>,
    },
    /// Give readers a new view. It follows the `Append` that it covers.
    View {
        /// The group.
        group: RaftGroupId,
        /// The view.
        view: View,
    },
    /// Store the serving deadline that readers check (F1). This precedes any effect that ends the leadership.
    ServeUntil {
        /// The group.
        group: RaftGroupId,
        /// Readers may be served before this time; `ZERO` means not at all.
        until: BootTime,
    },
    /// Read entries from the WAL, then send `EntriesFetched`.
    FetchEntries {
        /// The group.
        group: RaftGroupId,
        /// First index.
        from: LogIndex,
        /// One past the last.
        to: LogIndex,
        /// The maximum number of bytes to read.
        max_bytes: u64,
    },
    /// Write a checkpoint, then send `Checkpointed`.
    Checkpoint {
        /// The group.
        group: RaftGroupId,
        /// Applied index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The encoded `PartitionState` at `index`. It has no idempotency keys; those are in the key runs.
        state: Bytes,
    },
    /// Put these keys into the key index, sorted by `KeyBlock::from_table`, then send `KeysIndexed`.
    IndexKeys {
        /// The group.
        group: RaftGroupId,
        /// The keys.
        table: Arc<KeyTable>,
    },
    /// Look up keys in the key index, then send `KeysFound`. An entry or a read is waiting for it.
    FindKeys {
        /// The group.
        group: RaftGroupId,
        /// Identifies the answer.
        lookup: KeyLookupId,
        /// The positions of the keys.
        locations: Vec<KeyLocation>,
    },
    /// List the group's segments, then send `SegmentsSurveyed` (W6).
    SurveySegments {
        /// The group.
        group: RaftGroupId,
        /// First offset that may still be read.
        low_watermark: Offset,
        /// First retained offset that is not in the object store.
        upload_start: Offset,
    },
    /// Start a new segment, so that the active one can be deleted in time (W6).
    RollSegment(RaftGroupId),
    /// Run a job on the object store, then send `TieringJobFinished`, even if it failed or timed out.
    TieringJob {
        /// The group.
        group: RaftGroupId,
        /// Identifies the job, and names the object that it writes.
        id: JobId,
        /// The job.
        job: TieringJob,
    },
    /// Give readers the new remote log. It precedes the `Checkpoint` that lets storage delete segments (T3).
    RemoteLog {
        /// The group.
        group: RaftGroupId,
        /// The uploaded objects.
        log: RemoteLog,
    },
    /// The group has no segments, and its first one will continue a recovered history (T5).
    StartSegmentsAt {
        /// The group.
        group: RaftGroupId,
        /// The offset of the next record.
        offset: Offset,
        /// The digest at that offset.
        digest: Digest,
    },
    /// Build a snapshot from the newest checkpoint, then send `SnapshotBuilt`.
    BuildSnapshot {
        /// The group.
        group: RaftGroupId,
        /// The follower that needs it.
        to: ReplicaId,
    },
    /// Replace the group's files with a received snapshot, then send `SnapshotInstalled`.
    InstallSnapshot {
        /// The group.
        group: RaftGroupId,
        /// The snapshot's index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// The encoded `PartitionState` at `index`. It has no idempotency keys; those are in the key runs.
        data: Bytes,
    },
    /// Delete the files of a received snapshot that will not be installed, e.g. because its sender's term is old.
    DiscardSnapshot {
        /// The group.
        group: RaftGroupId,
        /// The snapshot's index.
        index: LogIndex,
    },
    /// Delete a replica's data, whether or not it is still hosted (M1). This effect may be repeated.
    Retire {
        /// The group.
        group: RaftGroupId,
        /// The replica; another one of the group may be hosted now.
        replica: ReplicaId,
    },
    /// Hand over all leaders and restart the process, so that it opens this replica's retained data. The replica is
    /// needed again because its replacement on this node was abandoned. This effect may be repeated.
    Reopen {
        /// The group.
        group: RaftGroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// Store an incarnation greater than this and restart the process. The node's disk was replaced (M1).
    RaiseIncarnation(Incarnation),
    /// Store this copy of the directory in place of the previous one, for observers that lose theirs (M5).
    StoreDirectory(Bytes),
    /// Enforce this policy from now on, also on open calls. Each is newer than the previous one. After a start there is
    /// none until an observer has sent it (A2).
    AccessPolicy(Arc<AccessPolicy>),
    /// The cluster settings of a newer directory. They may be the same as before.
    Settings(ClusterSettings),
    /// A replica is quarantined (M3). Keep its files and report it.
    Quarantined {
        /// The group.
        group: RaftGroupId,
        /// The reason.
        reason: String,
    },
    /// The level of free disk space has changed (B5).
    DiskSpaceChanged(DiskSpace),
    /// Delete or recreate the ballast files (B5).
    Ballast(BallastAction),
    /// The observers reject this node's identity permanently. Stop the process; the supervisor must not restart it.
    Fatal(String),
    /// An event for logs, metrics and the simulator's coverage.
    Note {
        /// The group.
        group: RaftGroupId,
        /// The event.
        note: Note,
    },
}

impl NodeEffect {
    pub(crate) fn session(to: ObserverTarget, message: SessionUp) -> Self {
        Self::Session { to, message: Box::new(message) }
    }
}
