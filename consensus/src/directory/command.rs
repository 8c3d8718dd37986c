//! [`DirectoryCommand`], an entry of the observers' log, and its versioned protobuf encoding.

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::access::PolicyChange;
use quorate_proto::control::{ChangePhase, Hello, Permit, Retention};
use quorate_proto::convert::ConvertError;
use quorate_proto::ids::{
    ClusterId, DirectoryVersion, FeatureLevel, Incarnation, NodeId, OperationId, PermitEpoch, RaftGroupId, ReplicaId,
    TaskId, Term, TopicId,
};
use quorate_proto::internal as wire;
use quorate_proto::slot::Partitioner;
use quorate_proto::tiering::Recovery;
use quorate_proto::time::LogTime;
use quorate_proto::v1::{AuditRecord, Failover};

use super::model::{Lease, Placement, REPLICATION_FACTOR};
use super::schema::{is_supported, required_field, CommandError, SCHEMA};
use super::topic_command::TopicCommand;
use super::{Directory, GroupCommand, ScalingCommand};

/// One change to the directory.
#[derive(Clone, Debug, PartialEq)]
pub struct DirectoryCommand {
    /// Cluster time of the proposal.
    pub at: LogTime,
    /// Identifies an administrative call, so that retries are idempotent. `NONE` for the observers' own commands.
    pub operation: OperationId,
    /// The administrative call that this command executes. It is added to the audit log if the command succeeds.
    pub call: Option<Box<AuditRecord>>,
    /// The change.
    pub kind: CommandKind,
}

/// The confirmed exit of a node's process (protocol S2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Death {
    /// The node.
    pub node: NodeId,
    /// The dead incarnation. All older ones are dead too.
    pub incarnation: Incarnation,
    /// A human-readable description of the proof.
    pub cause: String,
}

/// The kinds of directory commands.
#[derive(Clone, Debug, PartialEq)]
pub enum CommandKind {
    /// Sets the cluster ID. It is the first command of a cluster.
    Bootstrap(ClusterId),
    /// Registers a node's process. This may prove its previous incarnation dead (protocol S2).
    Register(Box<Hello>),
    /// Creates a topic with one partition per placement.
    CreateTopic {
        /// `namespace/name`.
        name: String,
        /// The topic's ID.
        topic: TopicId,
        /// The nodes of each partition, chosen by the proposer and checked at apply.
        partitions: Vec<Placement>,
        /// The topic's retention.
        retention: Retention,
        /// How it maps keys to partitions.
        partitioner: Partitioner,
        /// Set if the topic is recovered from the bucket (protocol T5).
        recovery: Option<Recovery>,
    },
    /// Alters, deletes, restores or purges a topic.
    Topic(TopicCommand),
    /// Changes, resets or deletes a consumer group.
    ConsumerGroup(GroupCommand),
    /// Permits elections (protocol P1). The death of a node and the permits for all its partitions are one command. The
    /// basis of each permit is computed at apply, from the directory alone. A permit without the next epoch is skipped.
    IssuePermits {
        /// The death that caused the elections, if any.
        death: Option<Death>,
        /// The proposed permits.
        permits: Vec<Permit>,
    },
    /// Lets the winner of an election serve (protocol L1).
    GrantLease {
        /// The partition.
        group: RaftGroupId,
        /// The lease and its holder.
        lease: Lease,
    },
    /// Records that a leader released its term and all older ones (protocol H1, F3).
    Release {
        /// The partition.
        group: RaftGroupId,
        /// The former leader.
        replica: ReplicaId,
        /// The released term.
        term: Term,
        /// Whether the leader resigned because it lost quorum contact.
        fenced: bool,
    },
    /// Records the death of a node's process (protocol S2).
    Death(Death),
    /// Records a finished failover or stall.
    Failover(Box<Failover>),
    /// Starts or ends the drain of a node (protocol H2).
    SetDraining {
        /// The node.
        node: NodeId,
        /// `true` starts the drain.
        draining: bool,
    },
    /// Pins a partition's leader to a node, or removes the pin.
    SetPin {
        /// The partition.
        group: RaftGroupId,
        /// The leader's node. `None` removes the pin.
        node: Option<NodeId>,
    },
    /// Permits a replica to campaign although too few logs may vote (protocol B2).
    BreakGlass {
        /// The permit.
        permit: Permit,
    },
    /// Replaces the directory by one rebuilt from the data nodes (protocol M5).
    Rebuild {
        /// The rebuilt directory, as an encoded `DirectoryState`.
        snapshot: Bytes,
    },
    /// Begins the replacement of a replica (protocol M1).
    BeginChange {
        /// The partition.
        group: RaftGroupId,
        /// The replica to replace.
        remove: ReplicaId,
        /// The node of the new replica.
        node: NodeId,
        /// A human-readable reason for the change.
        reason: String,
    },
    /// Promotes the new replica of a membership change, or cancels the change.
    AdvanceChange {
        /// The partition.
        group: RaftGroupId,
        /// The change's task.
        task: TaskId,
        /// The next phase.
        phase: ChangePhase,
        /// The reason for a cancellation; otherwise empty.
        reason: String,
    },
    /// A step of a rebalance or of a removal of nodes (protocol M6).
    Scaling(ScalingCommand),
    /// Changes a cluster setting.
    SetConfig {
        /// One of [`quorate_proto::settings::keys`].
        key: String,
        /// The checked value. `None` removes the setting.
        value: Option<String>,
    },
    /// Changes the access policy (protocol A1).
    Access(PolicyChange),
    /// Adds records that accompany no change to the audit log.
    Audit(Vec<AuditRecord>),
    /// Raises the feature level. Versions that do not support it can no longer join the cluster.
    Finalize(FeatureLevel),
    /// Accepts cluster time after a clock jump (protocol W5).
    AcceptTime {
        /// Whether the clock jumped forward.
        forward: bool,
    },
    /// Ends a membership change, once the partition leader reports the intended membership.
    FinishChange {
        /// The partition.
        group: RaftGroupId,
        /// The change's task.
        task: TaskId,
    },
}

/// The cause of a death that was a clean exit.
const CLEAN_EXIT: &str = "exit notice, status 0";

impl Death {
    /// A death that the node's supervisor reported, with the process's exit status.
    #[must_use]
    pub fn from_exit_notice(node: NodeId, incarnation: Incarnation, status: i32) -> Self {
        Self { node, incarnation, cause: format!("exit notice, status {status}") }
    }

    /// Whether the process exited cleanly. That does not count as a fault of its node (protocol H1).
    #[must_use]
    pub fn is_clean_exit(&self) -> bool {
        self.cause == CLEAN_EXIT
    }

    fn to_wire(&self) -> wire::RecordDeath {
        wire::RecordDeath { node: self.node.get(), incarnation: self.incarnation.get(), cause: self.cause.clone() }
    }

    fn from_wire(raw: wire::RecordDeath) -> Result<Self, CommandError> {
        Ok(Self {
            node: required_field(NodeId(raw.node).non_zero(), "RecordDeath", "node")?,
            incarnation: Incarnation(raw.incarnation),
            cause: raw.cause,
        })
    }
}

impl DirectoryCommand {
    /// Encodes the command as the payload of a log entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        use wire::directory_command::Kind;
        let kind = match &self.kind {
            CommandKind::Bootstrap(cluster) => Kind::Bootstrap(wire::Bootstrap { cluster_id: cluster.to_string() }),
            CommandKind::Register(hello) => Kind::Register(registration_to_wire(hello)),
            CommandKind::CreateTopic { name, topic, partitions, retention, partitioner, recovery } => {
                Kind::CreateTopic(wire::CreateTopicCommand {
                    settings: Some((*retention).into()),
                    partitioner: (*partitioner).into(),
                    recovery: recovery.as_ref().map(|recovery| recovery.to_wire(*topic)),
                    name: name.clone(),
                    topic_id: Bytes::copy_from_slice(&topic.to_bytes()),
                    partitions: u32::try_from(partitions.len()).unwrap_or(u32::MAX),
                    nodes: partitions.iter().flatten().map(|node| node.get()).collect(),
                })
            }
            CommandKind::Topic(command) => command.to_wire(),
            CommandKind::ConsumerGroup(command) => Kind::ConsumerGroup(command.to_wire()),
            CommandKind::IssuePermits { death, permits } => Kind::Permits(wire::IssuePermits {
                death: death.as_ref().map(Death::to_wire),
                permits: permits.iter().cloned().map(Into::into).collect(),
            }),
            CommandKind::GrantLease { group, lease } => Kind::Grant(wire::GrantLease {
                raft_group_id: group.get(),
                replica: lease.replica.get(),
                term: lease.term.get(),
                permit_epoch: lease.epoch.get(),
                incarnation: lease.incarnation.get(),
            }),
            CommandKind::Release { group, replica, term, fenced: for_fence } => Kind::Release(wire::RecordRelease {
                raft_group_id: group.get(),
                replica: replica.get(),
                term: term.get(),
                for_fence: *for_fence,
            }),
            CommandKind::Death(death) => Kind::Death(death.to_wire()),
            CommandKind::Failover(failover) => {
                Kind::Failover(wire::RecordFailover { failover: failover.encode_to_vec().into() })
            }
            CommandKind::SetDraining { node, draining } => {
                Kind::Draining(wire::SetDraining { node: node.get(), draining: *draining })
            }
            CommandKind::SetPin { group, node } => {
                Kind::Pin(wire::SetPin { raft_group_id: group.get(), node: node.map_or(0, NodeId::get) })
            }
            CommandKind::BreakGlass { permit } => {
                Kind::BreakGlass(wire::BreakGlass { permit: Some(permit.clone().into()) })
            }
            CommandKind::Rebuild { snapshot: state } => Kind::Rebuild(wire::RebuildDirectory { state: state.clone() }),
            CommandKind::Scaling(command) => Kind::Scaling(command.to_wire()),
            CommandKind::SetConfig { key, value } => {
                Kind::SetConfig(wire::SetConfig { key: key.clone(), value: value.clone() })
            }
            CommandKind::Access(change) => Kind::Access(change.into()),
            CommandKind::Audit(records) => Kind::Audit(wire::RecordAudit { records: records.clone() }),
            CommandKind::Finalize(level) => Kind::Finalize(wire::FinalizeLevel { feature_level: level.get() }),
            CommandKind::AcceptTime { forward } => Kind::AcceptTime(wire::AcceptTime { forward: *forward }),
            CommandKind::BeginChange { group, remove, node, reason } => Kind::BeginChange(wire::BeginChange {
                raft_group_id: group.get(),
                remove: remove.get(),
                node: node.get(),
                reason: reason.clone(),
            }),
            CommandKind::AdvanceChange { group, task, phase, reason: why } => {
                Kind::AdvanceChange(wire::AdvanceChange {
                    raft_group_id: group.get(),
                    task: task.get(),
                    phase: phase.number(),
                    reason: why.clone(),
                })
            }
            CommandKind::FinishChange { group, task } => {
                Kind::FinishChange(wire::FinishChange { raft_group_id: group.get(), task: task.get() })
            }
        };
        let operation_id = if self.operation == OperationId::NONE {
            Bytes::new()
        } else {
            Bytes::copy_from_slice(&self.operation.to_bytes())
        };
        let call = self.call.as_deref().cloned();
        wire::DirectoryCommand { schema: SCHEMA, at_us: self.at.0, operation_id, call, kind: Some(kind) }
            .encode_to_vec()
            .into()
    }

    /// Decodes the payload of a log entry.
    ///
    /// # Errors
    /// [`CommandError`]. The observer must then stop.
    pub fn decode(bytes: Bytes) -> Result<Self, CommandError> {
        let raw = wire::DirectoryCommand::decode(bytes).map_err(|e| CommandError::Malformed(e.to_string()))?;
        if raw.schema != SCHEMA {
            return Err(CommandError::Schema(raw.schema));
        }
        let operation = if raw.operation_id.is_empty() {
            OperationId::NONE
        } else {
            required_field(OperationId::from_slice(&raw.operation_id), "DirectoryCommand", "operation_id")?
        };
        let kind = decode_kind(raw.kind.ok_or(CommandError::UnknownKind)?)?;
        Ok(Self { at: LogTime(raw.at_us), operation, call: raw.call.map(Box::new), kind })
    }
}

fn decode_kind(raw: wire::directory_command::Kind) -> Result<CommandKind, CommandError> {
    use wire::directory_command::Kind;
    Ok(match raw {
        Kind::Bootstrap(b) => {
            CommandKind::Bootstrap(required_field(ClusterId::from_hex(&b.cluster_id), "Bootstrap", "cluster_id")?)
        }
        Kind::Register(raw) => CommandKind::Register(Box::new(registration_from_wire(raw)?)),
        Kind::CreateTopic(raw) => {
            let nodes: Vec<NodeId> = raw.nodes.iter().map(|n| NodeId(*n)).collect();
            let (placements, remainder) = nodes.as_chunks::<REPLICATION_FACTOR>();
            if !remainder.is_empty() || u32::try_from(placements.len()) != Ok(raw.partitions) {
                return Err(ConvertError::new("CreateTopicCommand", "nodes", "not three per partition").into());
            }
            let recovery = raw
                .recovery
                .as_ref()
                .map(|raw| required_field(Recovery::from_wire(raw), "CreateTopicCommand", "recovery"));
            CommandKind::CreateTopic {
                partitioner: raw.partitioner(),
                recovery: recovery.transpose()?,
                name: raw.name,
                topic: required_field(TopicId::from_slice(&raw.topic_id), "CreateTopicCommand", "topic_id")?,
                partitions: placements.to_vec(),
                retention: Retention::from(raw.settings),
            }
        }
        Kind::AlterTopic(_)
        | Kind::DeleteTopic(_)
        | Kind::RestoreTopic(_)
        | Kind::PurgeTopic(_)
        | Kind::AdvanceGracePeriod(_) => CommandKind::Topic(TopicCommand::from_wire(raw)?),
        Kind::ConsumerGroup(raw) => CommandKind::ConsumerGroup(GroupCommand::from_wire(raw)?),
        Kind::Permits(raw) => CommandKind::IssuePermits {
            death: raw.death.map(Death::from_wire).transpose()?,
            permits: raw.permits.into_iter().map(Permit::try_from).collect::<Result<_, _>>()?,
        },
        Kind::Grant(raw) => CommandKind::GrantLease {
            group: RaftGroupId(raw.raft_group_id),
            lease: Lease {
                replica: ReplicaId(raw.replica),
                term: Term(raw.term),
                epoch: PermitEpoch(raw.permit_epoch),
                incarnation: Incarnation(raw.incarnation),
            },
        },
        Kind::Release(raw) => CommandKind::Release {
            group: RaftGroupId(raw.raft_group_id),
            replica: ReplicaId(raw.replica),
            term: Term(raw.term),
            fenced: raw.for_fence,
        },
        Kind::Death(raw) => CommandKind::Death(Death::from_wire(raw)?),
        Kind::Failover(raw) => CommandKind::Failover(Box::new(
            Failover::decode(raw.failover).map_err(|e| CommandError::Malformed(e.to_string()))?,
        )),
        Kind::Draining(raw) => CommandKind::SetDraining {
            node: required_field(NodeId(raw.node).non_zero(), "SetDraining", "node")?,
            draining: raw.draining,
        },
        Kind::Pin(raw) => CommandKind::SetPin {
            group: required_field(RaftGroupId(raw.raft_group_id).non_zero(), "SetPin", "raft_group_id")?,
            node: NodeId(raw.node).non_zero(),
        },
        Kind::BreakGlass(raw) => {
            CommandKind::BreakGlass { permit: Permit::try_from(required_field(raw.permit, "BreakGlass", "permit")?)? }
        }
        Kind::Rebuild(raw) => {
            // Fail now if this version cannot read the snapshot. At apply, this observer would refuse the command while
            // newer ones accept it, and their directories would diverge.
            Directory::decode(&raw.state).map_err(|e| CommandError::State(e.to_string()))?;
            CommandKind::Rebuild { snapshot: raw.state }
        }
        Kind::Scaling(raw) => CommandKind::Scaling(ScalingCommand::from_wire(raw)?),
        Kind::SetConfig(raw) => CommandKind::SetConfig { key: raw.key, value: raw.value },
        Kind::Access(raw) => CommandKind::Access(raw.try_into()?),
        Kind::Audit(raw) => CommandKind::Audit(raw.records),
        Kind::Finalize(raw) => CommandKind::Finalize(known_level(raw.feature_level)?),
        Kind::AcceptTime(raw) => CommandKind::AcceptTime { forward: raw.forward },
        Kind::BeginChange(raw) => CommandKind::BeginChange {
            group: required_field(RaftGroupId(raw.raft_group_id).non_zero(), "BeginChange", "raft_group_id")?,
            remove: required_field(ReplicaId(raw.remove).non_zero(), "BeginChange", "remove")?,
            node: required_field(NodeId(raw.node).non_zero(), "BeginChange", "node")?,
            reason: raw.reason,
        },
        Kind::AdvanceChange(raw) => CommandKind::AdvanceChange {
            group: required_field(RaftGroupId(raw.raft_group_id).non_zero(), "AdvanceChange", "raft_group_id")?,
            task: required_field(TaskId(raw.task).non_zero(), "AdvanceChange", "task")?,
            phase: required_field(ChangePhase::from_number(raw.phase), "AdvanceChange", "phase")?,
            reason: raw.reason,
        },
        Kind::FinishChange(raw) => CommandKind::FinishChange {
            group: required_field(RaftGroupId(raw.raft_group_id).non_zero(), "FinishChange", "raft_group_id")?,
            task: required_field(TaskId(raw.task).non_zero(), "FinishChange", "task")?,
        },
    })
}

/// Decodes a feature level that this version supports.
fn known_level(number: u32) -> Result<FeatureLevel, CommandError> {
    let level = FeatureLevel(number);
    required_field(is_supported(level).then_some(level), "FinalizeLevel", "feature_level")
}

/// Encodes a node's registration. The cluster ID is omitted, because it equals the directory's.
pub(super) fn registration_to_wire(hello: &Hello) -> wire::RegisterNode {
    wire::RegisterNode {
        node: hello.node.get(),
        name: hello.name.clone(),
        incarnation: hello.incarnation.get(),
        disk_id: hello.disk.to_string(),
        address: hello.address.clone(),
        peer_address: hello.peer_address.clone(),
        kafka_address: hello.kafka_address.clone(),
        fault_domain: hello.fault_domain.clone(),
        boot_id: hello.lock.boot_id.clone(),
        lock_dev: hello.lock.dev,
        lock_ino: hello.lock.ino,
        supervisor_hash: hello.supervisor_hash.clone(),
        version: hello.version.clone(),
        pid: hello.pid,
        fresh: hello.fresh,
        feature_level: hello.feature_level.get(),
    }
}

/// Decodes a node's registration. Its cluster ID is `NONE`.
pub(super) fn registration_from_wire(raw: wire::RegisterNode) -> Result<Hello, CommandError> {
    use quorate_proto::control::LockProof;
    use quorate_proto::ids::DiskId;
    Ok(Hello {
        cluster: ClusterId::NONE,
        node: required_field(NodeId(raw.node).non_zero(), "RegisterNode", "node")?,
        name: raw.name,
        incarnation: required_field(Incarnation(raw.incarnation).non_zero(), "RegisterNode", "incarnation")?,
        disk: required_field(DiskId::from_hex(&raw.disk_id), "RegisterNode", "disk_id")?,
        address: raw.address,
        peer_address: raw.peer_address,
        kafka_address: raw.kafka_address,
        fault_domain: raw.fault_domain,
        lock: LockProof { boot_id: raw.boot_id, dev: raw.lock_dev, ino: raw.lock_ino },
        supervisor_hash: raw.supervisor_hash,
        version: raw.version,
        pid: raw.pid,
        fresh: raw.fresh,
        cached_directory_version: DirectoryVersion::ZERO,
        cached_directory_created_at: quorate_proto::time::LogTime::ZERO,
        feature_level: FeatureLevel(raw.feature_level),
    })
}
