//! The inputs of an observer's core.

use bytes::Bytes;
use quorate_consensus::envelope::Envelope;
use quorate_consensus::space::DiskSample;
use quorate_proto::access::PolicyChange;
use quorate_proto::control::{ExitNotice, LastHeard, Retention, RetentionChange, SessionUp};
use quorate_proto::ids::{
    LogIndex, NodeId, OperationId, PartitionNo, PersistId, RaftGroupId, TaskId, Term, Ticket, TopicId,
};
use quorate_proto::internal::MovedOffsets;
use quorate_proto::slot::Partitioner;
use quorate_proto::tiering::Recovery;
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// Who makes an administrative request, for the audit log.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    /// The authenticated principal.
    pub principal: String,
    /// The IP address and port.
    pub address: String,
}

/// Whether a change of a topic's settings may delete data without a grace period (protocol W7).
#[derive(Clone, Debug)]
pub enum Confirmation {
    /// It may not.
    None,
    /// It may, if this is the token of its plan.
    Plan(String),
    /// It may, because the topic had never stored a record when the call arrived.
    UnusedTopic,
}

/// An administrative request. It is answered when its command is applied.
#[derive(Clone, Debug)]
pub enum AdminRequest {
    /// Executes `request` at most once, even if the call is retried or a duplicate arrives late.
    Idempotent {
        /// Identifies the call across retries.
        operation: OperationId,
        /// A request without an operation ID of its own.
        request: Box<AdminRequest>,
    },
    /// Creates a topic.
    CreateTopic {
        /// `namespace/name`, already validated.
        name: String,
        /// The number of partitions.
        partitions: u32,
        /// Identifies the call across retries.
        operation: OperationId,
        /// A random ID, used if the topic is new.
        topic_id: TopicId,
        /// The retention, already validated.
        retention: Retention,
        /// How it maps keys to partitions.
        partitioner: Partitioner,
        /// Set if the topic is recovered from the bucket (protocol T5).
        recovery: Option<Recovery>,
    },
    /// Changes a topic's retention.
    AlterTopic {
        /// `namespace/name`.
        name: String,
        /// The settings to change.
        change: RetentionChange,
        /// Whether it skips the grace period.
        confirmation: Confirmation,
        /// Identifies the call across retries.
        operation: OperationId,
    },
    /// Deletes a topic according to a plan. Its data is retained for a grace period.
    DeleteTopic {
        /// `namespace/name`.
        name: String,
        /// The plan's token.
        plan: String,
        /// Identifies the call across retries.
        operation: OperationId,
    },
    /// Permanently removes a deleted topic according to a plan.
    PurgeTopic {
        /// `namespace/name`.
        name: String,
        /// Selects the topic if several deleted ones have this name.
        id: Option<TopicId>,
        /// The plan's token.
        plan: String,
    },
    /// Restores a deleted topic.
    RestoreTopic {
        /// `namespace/name`.
        name: String,
        /// Selects the topic if several deleted ones have this name.
        id: Option<TopicId>,
        /// Identifies the call across retries.
        operation: OperationId,
    },
    /// Resets a consumer group's offsets according to a plan (protocol G3).
    ///
    /// The request has the token from [`plan_group_reset`](super::ObserverCore::plan_group_reset). Its `operation_id`
    /// is ignored.
    ResetGroup(Box<v1::ResetGroupRequest>),
    /// Deletes a consumer group, or its offsets in one topic (protocol G3). The request's `operation_id` is ignored.
    DeleteGroup(Box<v1::DeleteGroupRequest>),
    /// Adds a call that a data node has executed to the audit log.
    Record {
        /// The node, the operation, the subject, the arguments and the effect.
        record: Box<v1::AuditRecord>,
        /// Set if the call has moved the offsets of the group that is its subject, and can be undone.
        moved: Option<MovedOffsets>,
    },
    /// Transfers a partition's leadership (protocol H1). Answered when the handoff has succeeded or failed.
    Handoff {
        /// `namespace/name`.
        topic: String,
        /// The partition number.
        partition: PartitionNo,
        /// Name or number of the node.
        to: String,
        /// Pins the leader to that node.
        pin: bool,
    },
    /// Starts or ends the drain of a node (protocol H2). Answered before the leaders have moved.
    Drain {
        /// Name or number of the node.
        node: String,
        /// `true` starts the drain.
        draining: bool,
    },
    /// Replaces a replica, on the same node or on another one (protocol M1). Answered when the task is logged.
    ReplaceReplica {
        /// `namespace/name`.
        topic: String,
        /// The partition number.
        partition: PartitionNo,
        /// Name or number of the old replica's node.
        from: String,
        /// Name or number of the new replica's node. It may be the same.
        to: String,
    },
    /// Permits the replica on `node` to campaign although too few logs may vote (protocol B2).
    BreakGlass {
        /// `namespace/name`.
        topic: String,
        /// The partition number.
        partition: PartitionNo,
        /// Name or number of the node.
        node: String,
        /// The plan's token.
        plan: String,
    },
    /// Rebuilds the directory from the data nodes' cached copies (protocol M5).
    Rebuild {
        /// The plan's token.
        plan: String,
    },
    /// Changes the access policy (protocol A1). The shell has checked the caller's right to do so.
    Access(PolicyChange),
    /// Raises the feature level to the highest one that all nodes support.
    Finalize,
    /// Accepts cluster time after a clock jump (protocol W5).
    AcceptTime {
        /// The plan's token.
        plan: String,
    },
    /// Starts a rebalance or a removal of nodes (protocol M6). Answered when the task is logged.
    Scale {
        /// Names or numbers of the nodes to remove. Empty for a rebalance.
        remove: Vec<String>,
        /// The number of moves that the preview expects.
        planned_moves: u32,
    },
    /// Changes a cluster setting. The shell has checked the syntax of a text value.
    SetConfig {
        /// The key.
        key: String,
        /// `None` removes the setting.
        value: Option<String>,
    },
    /// Cancels a rebalance, a removal, or a membership change whose new replica is still a learner.
    CancelTask(TaskId),
    /// Removes the pin of a partition's leader.
    Unpin {
        /// `namespace/name`.
        topic: String,
        /// The partition number.
        partition: PartitionNo,
    },
}

/// An event of an observer.
#[derive(Debug)]
pub enum ObserverEvent {
    /// A timer tick. It must arrive no later than `next_deadline`.
    Tick {
        /// This observer's wall clock. It is used only for cluster time (protocol W5).
        wall: LogTime,
    },
    /// An old file of the write-ahead log is unreadable (protocol B6). The state is still intact in memory, in the
    /// snapshots and on the other observers.
    LogDamaged,
    /// A Raft message from another observer.
    Peer(Box<Envelope>),
    /// Gossip from another observer.
    Gossip(LastHeard),
    /// The write `id` is flushed.
    Persisted {
        /// Always [`RaftGroupId::DIRECTORY`].
        group: RaftGroupId,
        /// The write.
        id: PersistId,
    },
    /// A data node's session opened. `session` is unique within the process.
    SessionOpened {
        /// Identifies the session.
        session: Ticket,
    },
    /// A message from a data node. The first one is `Hello`.
    Session {
        /// The session.
        session: Ticket,
        /// The message.
        message: Box<SessionUp>,
    },
    /// A session's connection broke. The node may become suspect sooner, but this does not prove its death (protocol
    /// S2).
    SessionClosed {
        /// The session.
        session: Ticket,
    },
    /// A member of a consumer group opened a stream (protocol G5).
    MemberStreamOpened {
        /// Identifies the stream. It is unique within the process.
        stream: Ticket,
        /// The caller.
        principal: String,
    },
    /// A message on a member's stream. It is ignored if the stream has ended.
    MemberHeartbeat {
        /// The stream.
        stream: Ticket,
        /// The message.
        heartbeat: Box<v1::MemberHeartbeat>,
    },
    /// A member's stream ended. The core still sends its last response, after the removal if the member has left.
    MemberStreamClosed {
        /// The stream.
        stream: Ticket,
        /// The connection fell silent or its credentials expired, so the member has until its session timeout to
        /// return. Otherwise the member is removed at once.
        timed_out: bool,
    },
    /// A supervisor reports a process exit. Answered when it is logged or refused.
    ExitNotice {
        /// Addresses the answer.
        ticket: Ticket,
        /// The notice.
        notice: ExitNotice,
    },
    /// An administrator's request.
    Admin {
        /// Addresses the answer.
        ticket: Ticket,
        /// The caller, whose rights the shell has checked.
        caller: Caller,
        /// The request.
        request: AdminRequest,
    },
    /// This observer has refused a call for its credentials or rights. The record is for the audit log.
    Denial(Box<v1::AuditRecord>),
    /// The requested snapshot file is durable.
    SnapshotSaved {
        /// Index of its last entry.
        index: LogIndex,
        /// Term of its last entry.
        term: Term,
        /// Same bytes as in the effect.
        data: Bytes,
    },
    /// The routes of this version were sent to the connected clients. Used for failover records.
    RoutesPushed {
        /// Directory version.
        version: quorate_proto::ids::DirectoryVersion,
    },
    /// The free disk space, once per second (protocol B5). The first measurement precedes all other events.
    DiskSpaceMeasured(Vec<DiskSample>),
    /// A connection to another observer broke.
    PeerLost(NodeId),
}
