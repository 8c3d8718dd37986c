//! Valid inputs, made by the real encoders. The targets build their seeds from them.

use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::directory::{
    CommandKind, Death, Directory, DirectoryCommand, GroupChange, GroupCommand, Lease, Member, MemberUpdate,
    TopicCommand,
};
use quorate_node_core::partition::{AppliedEntry, Partition};
use quorate_proto::access::{PasswordVerifiers, PolicyChange, ScramVerifier};
use quorate_proto::batch::{BatchBuilder, BatchIdentity, BatchOptions, Codec, Record};
use quorate_proto::control::{ChangePhase, Hello, LeadershipEnd, LockProof, Permit, PermitKind, Retention};
use quorate_proto::entry::{BatchMeta, EntryBuilder, EntryView, KeyToResolve, FIRST_LEVEL};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::*;
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::internal::{GroupDirective, OffsetsEntry, OffsetsOperation};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// The consumer group in the samples.
pub const GROUP: &str = "billing";
/// The producer in the samples.
pub const PRODUCER: ProducerId = ProducerId(7);
/// The time of the samples.
pub const NOW: LogTime = LogTime(1_700_000_000_000_000);

const TOPIC: TopicId = TopicId(5);
/// The group of the topic's first partition.
const PARTITION: RaftGroupId = RaftGroupId(2);

/// A batch of two records. The first has the idempotency key `key`.
pub fn batch(codec: Codec, sequence: u64, key: &'static str) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions { codec, ..BatchOptions::default() });
    let keyed = Record {
        key: Some("account".into()),
        idempotency_key: Some(key.into()),
        key_created_at: NOW,
        headers: vec![v1::Header { name: "type".into(), value: "payment".into(), is_null: false }],
        value: "compressible ".repeat(5).into(),
        ..Record::default()
    };
    for record in [keyed, Record::default()] {
        builder.push(&record).expect("the record is valid");
    }
    builder.finish(BatchIdentity { producer: PRODUCER, epoch: ProducerEpoch(1), base_sequence: Sequence(sequence) })
}

/// A consumer group's operations on the first records of a partition.
pub fn offsets() -> OffsetsEntry {
    let group = || GROUP.to_owned();
    let grant = Some(v1::Grant { epoch: 2, ..v1::Grant::default() });
    let commit = v1::CommitRequest {
        group: group(),
        epoch: 2,
        sequence: 1,
        metadata: Some("metadata".into()),
        delivered: vec![v1::DeliveredRange { start: 0, end: 5, attempt: 1 }],
        nacks: vec![v1::Nack { offset: 1, attempt: 1, delay_ms: 10, reason: "failed".into(), dead_letter_id: 1 }],
        acks: vec![v1::OffsetRange { start: 0, end: 1 }, v1::OffsetRange { start: 2, end: 4 }],
        ..v1::CommitRequest::default()
    };
    let reset = GroupDirective { group: group(), reset_epoch: 1, offset: Some(0), ..GroupDirective::default() };
    let kinds = [
        Kind::HistoryBytes(1 << 16),
        Kind::Directive(reset),
        Kind::Claim(v1::ClaimRequest { group: group(), grant, member: "member".into(), ..Default::default() }),
        Kind::Commit(commit),
        Kind::Requeue(v1::RequeueRequest { group: group(), ..Default::default() }),
    ];
    OffsetsEntry { operations: kinds.map(|kind| OffsetsOperation { kind: Some(kind), principal: "app".into() }).into() }
}

/// A partition's log with every kind of entry. One record is a duplicate.
pub fn entries() -> Vec<Bytes> {
    let meta = BatchMeta { principal: "app".into(), client_id: "client".into(), ..BatchMeta::default() };
    let of_batches = |batches: &[Bytes]| {
        let mut builder = EntryBuilder::new();
        batches.iter().for_each(|batch| builder.push(meta.clone(), batch.clone()));
        builder.finish(NOW)
    };
    vec![
        of_batches(&[batch(Codec::None, 0, "a")]),
        of_batches(&[batch(Codec::Lz4, 2, "b"), batch(Codec::Zstd, 4, "a")]),
        EntryBuilder::offsets(&offsets(), NOW),
        EntryBuilder::resolve(&[(meta.clone(), KeyToResolve { key: key_hash(b"c"), created_at: NOW })], NOW),
        EntryBuilder::config(2, Some(2), NOW),
        EntryBuilder::trim(Offset(1), NOW),
    ]
}

/// A partition that has applied no entry.
pub fn empty_partition() -> Partition {
    Partition::new("topic/0", (LogIndex::ZERO, Term::ZERO))
}

/// The partition after [`entries`], and what it gave to the storage.
pub fn partition() -> (Partition, Vec<AppliedEntry>) {
    let mut partition = empty_partition();
    let apply = |(entry, index)| {
        let entry = EntryView::parse(entry).expect("the entry is valid");
        partition.apply(LogIndex(index), Term(1), &entry).expect("the entry is the next one").entry
    };
    let applied = entries().into_iter().zip(1..).map(apply).collect();
    (partition, applied)
}

/// A permit for the first replica of the first partition.
pub fn permit(epoch: u64, kind: PermitKind) -> Permit {
    Permit {
        group: PARTITION,
        epoch: PermitEpoch(epoch),
        candidate: ReplicaId(1),
        candidate_incarnation: Incarnation(1),
        config_version: ConfigVersion(1),
        evidence: vec![LeadershipEnd::Released { replica: ReplicaId(2), term: Term(1) }],
        predecessors_ended: true,
        open_holders: Vec::new(),
        flushed: Vec::new(),
        kind,
        handoff: None,
    }
}

fn register(node: u64) -> CommandKind {
    CommandKind::Register(Box::new(Hello {
        kafka_address: String::new(),
        cluster: ClusterId(7),
        node: NodeId(node),
        name: format!("n{node}"),
        incarnation: Incarnation(1),
        disk: DiskId(node.into()),
        address: format!("n{node}:7301"),
        peer_address: format!("n{node}:7401"),
        fault_domain: format!("zone{node}"),
        lock: LockProof { boot_id: "boot".into(), dev: 1, ino: node },
        supervisor_hash: String::new(),
        version: String::new(),
        pid: 1,
        fresh: false,
        cached_directory_version: DirectoryVersion::ZERO,
        cached_directory_created_at: LogTime::ZERO,
        feature_level: FIRST_LEVEL,
    }))
}

fn command(kind: CommandKind) -> DirectoryCommand {
    DirectoryCommand { at: NOW, operation: OperationId::NONE, call: None, kind }
}

fn change_group(change: GroupChange) -> CommandKind {
    CommandKind::ConsumerGroup(GroupCommand { group: GROUP.parse().expect("a name"), change })
}

/// An observers' log that sets up four nodes, a topic with a leader, a consumer group, users and a replica move.
pub fn setup_commands() -> Vec<DirectoryCommand> {
    let lease = Lease { replica: ReplicaId(1), term: Term(2), epoch: PermitEpoch(1), incarnation: Incarnation(1) };
    let (name, principal, revoke_timeout) = ("member".into(), "app".into(), Duration::from_secs(30));
    let join = vec![(
        MemberId(1),
        Member { name, principal, topic: TOPIC, joined_at: NOW, revoke_timeout, kafka_coordinator: None },
    )];
    let verifier = |length| {
        let key = Bytes::from(vec![1; length]);
        ScramVerifier { iterations: 4_096, salt: key.slice(..16), stored_key: key.clone(), server_key: key }
    };
    let verifiers = PasswordVerifiers { sha256: verifier(32), sha512: verifier(64) };
    let kinds = [
        CommandKind::Bootstrap(ClusterId(7)),
        register(1),
        register(2),
        register(3),
        register(4),
        CommandKind::CreateTopic {
            partitioner: Default::default(),
            recovery: None,
            name: "default/topic".into(),
            topic: TOPIC,
            partitions: vec![[NodeId(1), NodeId(2), NodeId(3)]; 2],
            retention: Retention::default(),
        },
        CommandKind::IssuePermits { death: None, permits: vec![permit(1, PermitKind::Normal)] },
        CommandKind::GrantLease { group: PARTITION, lease },
        change_group(GroupChange::Members(MemberUpdate { join, ..MemberUpdate::default() })),
        CommandKind::Access(PolicyChange::InitialAdmin("admin".parse().expect("a principal"))),
        CommandKind::Access(PolicyChange::CreateUser { user: "app".parse().expect("a name"), verifiers }),
        CommandKind::BeginChange { group: PARTITION, remove: ReplicaId(3), node: NodeId(4), reason: "move".into() },
        CommandKind::Failover(Box::default()),
        CommandKind::Audit(vec![v1::AuditRecord { principal: "admin".into(), ..v1::AuditRecord::default() }]),
    ];
    kinds.map(command).into()
}

/// Commands of the other kinds, to follow [`setup_commands`].
pub fn later_commands() -> Vec<DirectoryCommand> {
    let (group, task, topic, day) = (PARTITION, TaskId(1), TOPIC, Duration::from_secs(86_400));
    let partitions = (0..2).map(|partition| v1::PartitionReset { partition, after: Some(1), ..Default::default() });
    let reset = v1::GroupReset { partitions: partitions.collect(), ..v1::GroupReset::default() };
    let leave = MemberUpdate { remove: vec![MemberId(1)], ..MemberUpdate::default() };
    let kinds = [
        CommandKind::AdvanceChange {
            group,
            task,
            phase: ChangePhase::from_number(2).expect("a phase"),
            reason: "".into(),
        },
        CommandKind::FinishChange { group, task },
        CommandKind::Release { group, replica: ReplicaId(1), term: Term(2), fenced: false },
        CommandKind::Death(Death { node: NodeId(2), incarnation: Incarnation(1), cause: "exit".into() }),
        CommandKind::BreakGlass { permit: permit(2, PermitKind::BreakGlass) },
        CommandKind::SetDraining { node: NodeId(1), draining: true },
        CommandKind::SetPin { group, node: Some(NodeId(1)) },
        CommandKind::Finalize(FIRST_LEVEL),
        CommandKind::AcceptTime { forward: true },
        change_group(GroupChange::Members(leave)),
        change_group(GroupChange::Reset { topic, planned_at: GroupEpoch(2), reset }),
        change_group(GroupChange::Delete),
        CommandKind::Topic(TopicCommand::Alter { topic, change: Default::default(), grace_period: day }),
        CommandKind::Topic(TopicCommand::Delete { topic, grace_period: day }),
        CommandKind::Topic(TopicCommand::AdvanceGracePeriod { topic, started: NOW, elapsed: day / 2 }),
        CommandKind::Topic(TopicCommand::Restore { topic }),
    ];
    kinds.map(command).into()
}

/// The directory after `commands`.
pub fn directory(commands: impl IntoIterator<Item = DirectoryCommand>) -> Directory {
    let mut directory = Directory::default();
    for (command, index) in commands.into_iter().zip(1..) {
        let _ = directory.apply(LogIndex(index), Term(1), command);
    }
    directory
}
