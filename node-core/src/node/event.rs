//! The events that a shell feeds to a data node's core.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::envelope::Envelope;
use quorate_consensus::space::DiskSample;
use quorate_proto::control::SessionDown;
use quorate_proto::entry::{BatchMeta, KeyToResolve};
use quorate_proto::ids::{LogIndex, NodeId, OperationId, PersistId, ProducerId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::tiering::JobId;
use quorate_proto::time::BootTime;
use raft::eraftpb::{ConfState, Entry};

use crate::node::config::StateMachineImage;
use crate::node::effect::KeyLookupId;
use crate::node::offsets::OffsetsRequest;
use crate::node::retention::segments::SegmentSurvey;
use crate::node::shards::ShardSummary;
use crate::node::tiering::{Finding, JobResult};
use crate::partition::{KeyBlock, KeyIndexResults};

/// A request to append a verified record batch. It gets exactly one answer, which carries `ticket`.
#[derive(Clone, Debug)]
pub struct Publish {
    /// Identifies the answer; unique within the process.
    pub ticket: Ticket,
    /// The partition.
    pub group: RaftGroupId,
    /// The record batch as received. The shell has checked its header and CRC with `proto::batch`.
    pub batch: Bytes,
    /// The sender's principal, e.g. `anonymous@127.0.0.1`.
    pub principal: Bytes,
    /// The client ID that the application chose.
    pub client_id: Bytes,
    /// The connection on which it arrived.
    pub connection: u64,
    /// The request's ID, which stays the same across transport retries.
    pub operation: OperationId,
    /// The request is refused if it reaches the partition at or after this time.
    pub deadline: BootTime,
}

/// A request to decide the outcome of an idempotency key (protocol I8). It gets exactly one answer, which carries
/// `ticket`.
#[derive(Clone, Debug)]
pub struct Resolve {
    /// Identifies the answer; unique within the process.
    pub ticket: Ticket,
    /// The partition.
    pub group: RaftGroupId,
    /// The idempotency key.
    pub key: KeyToResolve,
    /// The sender's identity. The core sets `received`.
    pub meta: BatchMeta,
    /// The request is refused if it reaches the partition at or after this time.
    pub deadline: BootTime,
}

/// An input from outside, or the completion of an earlier [`super::NodeEffect`].
#[derive(Debug)]
pub enum NodeEvent {
    /// Time has passed. Send it at `NodeCore::next_deadline`, and at least every `Timing::tick` / 2.
    Tick,
    /// A Raft message from a peer.
    Peer {
        /// The sender's node. A message for an unknown replica is answered there (M3).
        from: NodeId,
        /// The message.
        envelope: Box<Envelope>,
    },
    /// The connection to a peer broke. This may start a suspicion, but proves nothing (S2).
    PeerLost(NodeId),
    /// A write is flushed.
    Persisted {
        /// The group.
        group: RaftGroupId,
        /// The write's ID.
        id: PersistId,
        /// When its flush ended.
        at: BootTime,
    },
    /// The heartbeat token has passed through the WAL's queue (B4).
    WalTokenReturned {
        /// The token's sequence number.
        seq: u64,
        /// The age of the oldest flush in flight at that time.
        age: Duration,
    },
    /// The canary write is flushed (L4).
    CanaryFlushed {
        /// When its flush ended.
        at: BootTime,
    },
    /// A WAL append or flush failed (B3). All replicas stop serving and release their leases. The shell then exits with
    /// status 74.
    WalPoisoned,
    /// Reading the WAL back found damage (B6). The node stops leading, and the next start treats the log as suspect.
    WalDamaged,
    /// A publish.
    Publish(Publish),
    /// A linearizable read of the end offset (R1).
    ReadEndOffset {
        /// Identifies the answer.
        ticket: Ticket,
        /// The partition.
        group: RaftGroupId,
    },
    /// A linearizable read of an idempotency key's outcome (I8, R1). Unlike `Resolve`, it changes nothing.
    ReadKeyOutcome {
        /// Identifies the answer.
        ticket: Ticket,
        /// The partition.
        group: RaftGroupId,
        /// The idempotency key.
        key: KeyToResolve,
    },
    /// A linearizable read of a producer's state (I4, R1).
    DescribeProducer {
        /// Identifies the answer.
        ticket: Ticket,
        /// The partition.
        group: RaftGroupId,
        /// The producer, in any of its sessions.
        producer: ProducerId,
        /// The caller. Only a producer's owner may read its state (A3).
        principal: Bytes,
    },
    /// A request to decide the outcome of an idempotency key (I8).
    Resolve(Resolve),
    /// A request about consumer groups (G1, G2).
    Offsets(Box<OffsetsRequest>),
    /// A session with an observer has opened. The core answers with the `Hello` to send first.
    SessionOpened(NodeId),
    /// The session with an observer has ended.
    SessionLost(NodeId),
    /// A message from an observer.
    Session {
        /// The sender.
        observer: NodeId,
        /// The message.
        message: Box<SessionDown>,
    },
    /// The result of a `FetchEntries`.
    EntriesFetched {
        /// The group.
        group: RaftGroupId,
        /// The first index that was requested.
        from: LogIndex,
        /// The entries; `None` if they are compacted, in which case the follower gets a snapshot.
        entries: Option<Vec<Entry>>,
    },
    /// A `Checkpoint` is durable, and so are the segments up to its index. The log may be compacted up to there.
    Checkpointed {
        /// The group.
        group: RaftGroupId,
        /// Applied index of the checkpoint.
        index: LogIndex,
        /// Key–value pairs to put in the same write as the compaction.
        puts: Vec<(&'static str, Bytes)>,
    },
    /// Old entries of these groups keep WAL files from being purged. The groups drop the checkpointed entries that they
    /// retain for followers.
    CompactionRequested(Vec<RaftGroupId>),
    /// The result of a `BuildSnapshot`: the snapshot is ready in storage.
    SnapshotBuilt {
        /// The group.
        group: RaftGroupId,
        /// The follower that needs it.
        to: ReplicaId,
        /// The snapshot's index.
        index: LogIndex,
        /// Its term.
        term: Term,
        /// Membership at `index`.
        conf_state: ConfState,
        /// The encoded state machine, which the receiver gets in `InstallSnapshot`.
        data: Bytes,
    },
    /// Sending a snapshot has ended.
    SnapshotSent {
        /// The group.
        group: RaftGroupId,
        /// The follower.
        to: ReplicaId,
        /// The follower received and accepted all of it.
        ok: bool,
    },
    /// The result of an `InstallSnapshot`: the snapshot's files are in place and flushed.
    SnapshotInstalled {
        /// The group.
        group: RaftGroupId,
        /// The snapshot's index.
        index: LogIndex,
        /// The state machine in the snapshot, including its key runs.
        image: StateMachineImage,
        /// Storage's checkpoint, to put in the same write that restarts the log at the snapshot.
        puts: Vec<(&'static str, Bytes)>,
    },
    /// The size of a group's storage queue, for backpressure.
    StorageBacklog {
        /// The group.
        group: RaftGroupId,
        /// Bytes that are not written yet.
        bytes: u64,
    },
    /// The result of an `IndexKeys`: `FindKeys` can now find those keys.
    KeysIndexed {
        /// The group.
        group: RaftGroupId,
        /// The position of each key.
        block: Arc<KeyBlock>,
    },
    /// The result of a `FindKeys`.
    KeysFound {
        /// The group.
        group: RaftGroupId,
        /// The lookup's ID.
        lookup: KeyLookupId,
        /// The key at each requested position.
        found: KeyIndexResults,
    },
    /// The result of a `SurveySegments`.
    SegmentsSurveyed {
        /// The group.
        group: RaftGroupId,
        /// Its segments on disk.
        survey: SegmentSurvey,
    },
    /// The result of a `TieringJob`.
    TieringJobFinished {
        /// The group.
        group: RaftGroupId,
        /// The job's ID.
        id: JobId,
        /// Its outcome.
        result: Box<JobResult>,
    },
    /// A read or a verification has examined a group's objects (T8).
    ObjectsExamined {
        /// The group.
        group: RaftGroupId,
        /// The result.
        finding: Finding,
    },
    /// A group's stored records are damaged (B6). Its replica is quarantined.
    StorageDamaged {
        /// The group.
        group: RaftGroupId,
        /// What was found.
        reason: String,
    },
    /// The free space on the node's disks (B5). Send it before any other event, and then once a second.
    DiskSpaceMeasured(Vec<DiskSample>),
    /// Another shard of this node has emitted a `ShardSummary`.
    ShardSummary(Box<ShardSummary>),
    /// Asks the observers to move this node's leaders elsewhere (H2). The node keeps serving meanwhile.
    Drain,
    /// The node stops accepting publishes, and its remaining leaders resign.
    Shutdown,
}
