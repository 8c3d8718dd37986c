//! Encodes and decodes a snapshot of the directory: the versioned protobuf message `DirectoryState`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_proto::control::{ChangePhase, Permit, Retention};
use quorate_proto::entry::{FEATURE_LEVEL, FIRST_LEVEL};
use quorate_proto::ids::{
    ClusterId, ConfigVersion, DirectoryVersion, FeatureLevel, Incarnation, LogIndex, NodeId, OperationId, PartitionNo,
    PermitEpoch, RaftGroupId, ReplicaId, TaskId, Term, TopicId,
};
use quorate_proto::internal as wire;
use quorate_proto::time::LogTime;
use quorate_proto::v1::Failover;

use super::command::{registration_from_wire, registration_to_wire};
use super::model::Lease;
use super::schema::{is_supported, SCHEMA};
use super::topic_command::millis;
use super::{AuditLog, ConsumerGroups, Directory, GracePeriod, Node, Partition, PendingSettings, Scaling, Task, Topic};

/// Why a snapshot cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotDecodeError {
    /// The bytes are not valid protobuf.
    #[error("snapshot is not valid protobuf: {0}")]
    Malformed(String),
    /// The snapshot has an unsupported schema version.
    #[error("snapshot has schema {0}, but this version supports only {SCHEMA}")]
    Schema(u32),
    /// The cluster was finalized by a newer version.
    #[error("the cluster uses feature level {0}, but this version supports only {FEATURE_LEVEL}")]
    Level(u64),
    /// A record is invalid.
    #[error("invalid snapshot record: {0}")]
    Record(String),
}

fn invalid_record(what: impl ToString) -> SnapshotDecodeError {
    SnapshotDecodeError::Record(what.to_string())
}

impl Directory {
    /// Encodes the whole directory.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let node = |n: &Node| wire::NodeRecord {
            registered: Some(registration_to_wire(&n.registration)),
            dead_incarnation: n.dead_incarnation.get(),
            draining: n.draining,
        };
        let topic = |t: &Topic| wire::TopicRecord {
            topic_id: Bytes::copy_from_slice(&t.id.to_bytes()),
            name: t.name.clone(),
            groups: t.groups.iter().map(|g| g.get()).collect(),
            created_at_us: t.created.0,
            settings: Some(t.retention.into()),
            partitioner: t.partitioner.into(),
            recovered_from: t.recovered_from.map(|id| id.to_bytes().to_vec().into()).unwrap_or_default(),
            deleted_at_us: t.deleted.map_or(0, |deleted| deleted.at.0),
            deleted_left_ms: t.deleted.map_or(0, |deleted| millis(deleted.remaining)),
            pending_settings: t.pending.map(|pending| pending.settings.into()),
            pending_since_us: t.pending.map_or(0, |pending| pending.grace_period.at.0),
            pending_left_ms: t.pending.map_or(0, |pending| millis(pending.grace_period.remaining)),
        };
        let setting = |(key, value): (&str, &str)| wire::SetConfig { key: key.into(), value: Some(value.into()) };
        let state = wire::DirectoryState {
            schema: SCHEMA,
            applied_index: self.applied.0.get(),
            applied_term: self.applied.1.get(),
            version: self.version.get(),
            topology_version: self.topology_version.get(),
            cluster_id: if self.cluster == ClusterId::NONE { String::new() } else { self.cluster.to_string() },
            created_at_us: self.created_at.0,
            time_accepted_us: self.time_accepted.0,
            forward_jump_accepted_us: self.clock_jump_accepted.0,
            next_group: self.next_group.get(),
            next_replica: self.next_replica.get(),
            nodes: self.nodes.values().map(node).collect(),
            topics: self.topics.values().map(topic).collect(),
            partitions: self.partitions.values().map(partition_to_wire).collect(),
            failovers: self.failovers.iter().map(|f| f.encode_to_vec().into()).collect(),
            feature_level: self.feature_level.get().into(),
            consumer_groups: Some(self.consumer_groups.to_wire()),
            scaling: Some(self.scaling.to_wire()),
            settings: self.settings.iter().map(setting).collect(),
            next_task: self.next_task.get(),
            access: self.access.version().non_zero().map(|_| self.access.as_ref().into()),
            tasks: self.tasks.iter().map(task_to_wire).collect(),
            audit: self.audit.records().cloned().collect(),
            operations: self.operations.iter().map(|o| Bytes::copy_from_slice(&o.to_bytes())).collect(),
            purged_topics: self.purged_topics.iter().map(|id| Bytes::copy_from_slice(&id.to_bytes())).collect(),
            purged_names: self.purged_names.iter().cloned().collect(),
            purged: self
                .purged
                .iter()
                .map(|(g, r, n)| wire::PurgedRecord { raft_group_id: g.get(), replica: r.get(), node: n.get() })
                .collect(),
        };
        state.encode_to_vec().into()
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// [`SnapshotDecodeError`]: the snapshot is not used.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotDecodeError> {
        let raw = wire::DirectoryState::decode(bytes).map_err(|e| SnapshotDecodeError::Malformed(e.to_string()))?;
        if raw.schema != SCHEMA {
            return Err(SnapshotDecodeError::Schema(raw.schema));
        }
        let mut state = Self {
            applied: (LogIndex(raw.applied_index), Term(raw.applied_term)),
            version: DirectoryVersion(raw.version),
            topology_version: DirectoryVersion(raw.topology_version),
            cluster: if raw.cluster_id.is_empty() {
                ClusterId::NONE
            } else {
                ClusterId::from_hex(&raw.cluster_id).ok_or_else(|| invalid_record("cluster id"))?
            },
            created_at: LogTime(raw.created_at_us),
            time_accepted: LogTime(raw.time_accepted_us),
            clock_jump_accepted: LogTime(raw.forward_jump_accepted_us),
            next_group: RaftGroupId(raw.next_group),
            next_replica: ReplicaId(raw.next_replica),
            // Task IDs start at 1.
            next_task: TaskId(raw.next_task.max(1)),
            feature_level: known_level(raw.feature_level)?,
            consumer_groups: ConsumerGroups::from_wire(raw.consumer_groups.unwrap_or_default())
                .map_err(invalid_record)?,
            scaling: Scaling::from_wire(raw.scaling.unwrap_or_default()).map_err(invalid_record)?,
            access: Arc::new(raw.access.unwrap_or_default().try_into().map_err(invalid_record)?),
            ..Self::default()
        };
        for record in raw.nodes {
            let registered = record.registered.ok_or_else(|| invalid_record("node without registration"))?;
            let registered = registration_from_wire(registered).map_err(invalid_record)?;
            let dead = Incarnation(record.dead_incarnation);
            let draining = record.draining;
            state.nodes.insert(registered.node, Node { registration: registered, dead_incarnation: dead, draining });
        }
        for record in raw.settings {
            state.settings.set(record.key, record.value);
        }
        for record in raw.topics {
            let topic = topic_from_wire(record)?;
            if topic.deleted.is_none() {
                state.topic_ids.insert(topic.name.clone(), topic.id);
            }
            state.topics.insert(topic.id, topic);
        }
        for record in raw.partitions {
            let partition = partition_from_wire(record)?;
            state.partitions.insert(partition.group, partition);
        }
        for record in raw.failovers {
            state.failovers.push_back(Failover::decode(record).map_err(invalid_record)?);
        }
        state.audit = AuditLog::restore(raw.audit);
        for record in raw.tasks {
            state.tasks.push_back(task_from_wire(record)?);
        }
        let purged = |r: wire::PurgedRecord| (RaftGroupId(r.raft_group_id), ReplicaId(r.replica), NodeId(r.node));
        state.purged = raw.purged.into_iter().map(purged).collect();
        state.purged_names = raw.purged_names.into();
        for id in raw.purged_topics {
            state.purged_topics.push_back(TopicId::from_slice(&id).ok_or_else(|| invalid_record("purged topic"))?);
        }
        for record in raw.operations {
            state.operations.insert(OperationId::from_slice(&record).ok_or_else(|| invalid_record("operation id"))?);
        }
        Ok(state)
    }
}

fn topic_from_wire(raw: wire::TopicRecord) -> Result<Topic, SnapshotDecodeError> {
    let grace_period = |at, left| GracePeriod { at: LogTime(at), remaining: Duration::from_millis(left) };
    let deleted = grace_period(raw.deleted_at_us, raw.deleted_left_ms);
    let pending = raw.pending_settings.map(|settings| PendingSettings {
        settings: Some(settings).into(),
        grace_period: grace_period(raw.pending_since_us, raw.pending_left_ms),
    });
    Ok(Topic {
        pending,
        partitioner: raw.partitioner(),
        recovered_from: TopicId::from_slice(&raw.recovered_from),
        id: TopicId::from_slice(&raw.topic_id).ok_or_else(|| invalid_record("topic id"))?,
        name: raw.name,
        groups: raw.groups.into_iter().map(RaftGroupId).collect(),
        created: LogTime(raw.created_at_us),
        retention: Retention::from(raw.settings),
        // A deleted topic is purged before its remaining time is stored as zero.
        deleted: (raw.deleted_left_ms > 0).then_some(deleted),
    })
}

fn known_level(number: u64) -> Result<FeatureLevel, SnapshotDecodeError> {
    let level = u32::try_from(number).map(FeatureLevel).ok().filter(|level| is_supported(*level));
    level.map(|level| level.max(FIRST_LEVEL)).ok_or(SnapshotDecodeError::Level(number))
}

fn partition_to_wire(p: &Partition) -> wire::PartitionRecord {
    let lease = p.lease.unwrap_or(Lease {
        replica: ReplicaId::ZERO,
        term: Term::ZERO,
        epoch: PermitEpoch::ZERO,
        incarnation: Incarnation::ZERO,
    });
    wire::PartitionRecord {
        raft_group_id: p.group.get(),
        topic_id: Bytes::copy_from_slice(&p.topic.to_bytes()),
        partition: p.number.get(),
        replicas: p.replicas.iter().map(|(r, n)| wire::ReplicaRecord { replica: r.get(), node: n.get() }).collect(),
        config_version: p.config_version.get(),
        permit_epoch: p.permit_epoch.get(),
        open_permits: p.open_permits.iter().cloned().map(Into::into).collect(),
        newest: p.newest_permit.clone().map(Into::into),
        lease_replica: lease.replica.get(),
        lease_term: lease.term.get(),
        lease_epoch: lease.epoch.get(),
        lease_incarnation: lease.incarnation.get(),
        released: p.released.iter().map(|(r, t)| wire::Released { replica: r.get(), term: t.get() }).collect(),
        pin: p.pinned_node.map_or(0, NodeId::get),
        change: p.change.map(Into::into),
        lost: p.lost.iter().map(|r| r.get()).collect(),
        retired: p.retired.iter().map(|(r, n)| wire::ReplicaRecord { replica: r.get(), node: n.get() }).collect(),
        sole_survivor: p.sole_survivor.map_or(0, ReplicaId::get),
        lost_through_us: p.lost_through.0,
    }
}

fn task_to_wire(task: &Task) -> wire::TaskRecord {
    wire::TaskRecord {
        task: task.id.get(),
        raft_group_id: task.group.get(),
        add: task.add.0.get(),
        node: task.add.1.get(),
        remove: task.remove.0.get(),
        from_node: task.remove.1.get(),
        phase: task.phase.number(),
        reason: task.reason.clone(),
        started_at_us: task.started_at.0,
        ended_at_us: task.ended_at.map_or(0, |at| at.0),
        cancel_reason: task.cancel_reason.clone(),
        parent: task.parent.map_or(0, TaskId::get),
    }
}

fn task_from_wire(raw: wire::TaskRecord) -> Result<Task, SnapshotDecodeError> {
    Ok(Task {
        id: TaskId(raw.task),
        group: RaftGroupId(raw.raft_group_id),
        add: (ReplicaId(raw.add), NodeId(raw.node)),
        remove: (ReplicaId(raw.remove), NodeId(raw.from_node)),
        phase: ChangePhase::from_number(raw.phase).ok_or_else(|| invalid_record("phase of a task"))?,
        reason: raw.reason,
        started_at: LogTime(raw.started_at_us),
        ended_at: (raw.ended_at_us != 0).then_some(LogTime(raw.ended_at_us)),
        cancel_reason: raw.cancel_reason,
        parent: TaskId(raw.parent).non_zero(),
    })
}

fn partition_from_wire(raw: wire::PartitionRecord) -> Result<Partition, SnapshotDecodeError> {
    let lease = ReplicaId(raw.lease_replica).non_zero().map(|replica| Lease {
        replica,
        term: Term(raw.lease_term),
        epoch: PermitEpoch(raw.lease_epoch),
        incarnation: Incarnation(raw.lease_incarnation),
    });
    let permits = |raw: Vec<wire::Permit>| raw.into_iter().map(Permit::try_from).collect::<Result<Vec<_>, _>>();
    Ok(Partition {
        group: RaftGroupId(raw.raft_group_id).non_zero().ok_or_else(|| invalid_record("partition without group"))?,
        topic: TopicId::from_slice(&raw.topic_id).ok_or_else(|| invalid_record("topic id of a partition"))?,
        number: PartitionNo(raw.partition),
        replicas: raw.replicas.into_iter().map(|r| (ReplicaId(r.replica), NodeId(r.node))).collect(),
        config_version: ConfigVersion(raw.config_version),
        permit_epoch: PermitEpoch(raw.permit_epoch),
        open_permits: permits(raw.open_permits).map_err(invalid_record)?,
        newest_permit: raw.newest.map(Permit::try_from).transpose().map_err(invalid_record)?,
        lease,
        released: raw.released.into_iter().map(|r| (ReplicaId(r.replica), Term(r.term))).collect(),
        pinned_node: NodeId(raw.pin).non_zero(),
        change: raw.change.map(TryInto::try_into).transpose().map_err(invalid_record)?,
        lost: raw.lost.into_iter().map(ReplicaId).collect(),
        retired: raw.retired.into_iter().map(|r| (ReplicaId(r.replica), NodeId(r.node))).collect(),
        sole_survivor: ReplicaId(raw.sole_survivor).non_zero(),
        lost_through: LogTime(raw.lost_through_us),
    })
}
