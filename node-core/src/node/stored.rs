//! Encodes and decodes what the node stores for a group in addition to its Raft log.

use bytes::Bytes;
use prost::Message as _;
use quorate_consensus::replica::Quarantine;
use quorate_proto::control::{Assignment, Retention};
use quorate_proto::groups::BadName;
use quorate_proto::ids::{ConfigVersion, NodeId, PartitionNo, RaftGroupId, ReplicaId, TopicId};
use quorate_proto::internal;
use quorate_proto::time::LogTime;

use crate::node::config::StateMachineImage;
use crate::partition::{KeysOnDisk, Partition, PartitionLimits};

/// The key of the group's [`Assignment`] in the WAL. It is written when the replica is created and whenever the
/// assignment changes, so that a node finds its replicas at start without the observers.
pub const ASSIGNMENT: &str = "assignment";

/// A stored assignment that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the stored assignment: {0}")]
pub struct BadAssignment(String);

/// Encodes the value for [`ASSIGNMENT`].
#[must_use]
pub fn encode_assignment(assignment: &Assignment) -> Bytes {
    internal::Assignment {
        raft_group_id: assignment.group.get(),
        replica: assignment.replica.get(),
        topic: assignment.topic.clone(),
        topic_id: Bytes::copy_from_slice(&assignment.topic_id.to_bytes()),
        partition: assignment.partition.get(),
        partition_count: assignment.partition_count,
        partitioner: assignment.partitioner.into(),
        recovered_from: assignment.recovered_from.map(|id| id.to_bytes().to_vec().into()).unwrap_or_default(),
        lost_through_us: assignment.lost_through.0,
        members: assignment
            .members
            .iter()
            .map(|(replica, node)| internal::Member { replica: replica.get(), node: node.get() })
            .collect(),
        config_version: assignment.config_version.get(),
        change: assignment.change.map(Into::into),
        settings: Some(assignment.retention.into()),
        deleted: assignment.deleted,
        consumer_groups: assignment.consumer_groups.iter().map(Into::into).collect(),
    }
    .encode_to_vec()
    .into()
}

/// Reads what [`encode_assignment`] wrote.
///
/// # Errors
/// The bytes are not valid protobuf, or a field is invalid.
pub fn decode_assignment(bytes: Bytes) -> Result<Assignment, BadAssignment> {
    let stored = internal::Assignment::decode(bytes).map_err(|error| BadAssignment(error.to_string()))?;
    let topic_id = TopicId::from_slice(&stored.topic_id).ok_or_else(|| BadAssignment("invalid topic ID".into()))?;
    Ok(Assignment {
        partitioner: stored.partitioner(),
        recovered_from: TopicId::from_slice(&stored.recovered_from),
        lost_through: LogTime(stored.lost_through_us),
        group: RaftGroupId(stored.raft_group_id),
        replica: ReplicaId(stored.replica),
        topic: stored.topic,
        topic_id,
        partition: PartitionNo(stored.partition),
        partition_count: stored.partition_count,
        members: stored.members.iter().map(|member| (ReplicaId(member.replica), NodeId(member.node))).collect(),
        config_version: ConfigVersion(stored.config_version),
        change: stored
            .change
            .map(TryInto::try_into)
            .transpose()
            .map_err(|error: quorate_proto::convert::ConvertError| BadAssignment(error.to_string()))?,
        retention: Retention::from(stored.settings),
        deleted: stored.deleted,
        consumer_groups: (stored.consumer_groups.into_iter().map(TryInto::try_into).collect::<Result<_, BadName>>())
            .map_err(|bad| BadAssignment(bad.to_string()))?,
    })
}

/// Restores the state machine in `image`. For `seed`, see [`Partition::with_seed`].
pub(crate) fn restore_state_machine(
    assignment: &Assignment,
    image: StateMachineImage,
    seed: u64,
) -> Result<Partition, Quarantine> {
    let keys = KeysOnDisk { blocks: image.key_blocks, runs: image.key_runs, seed };
    let label = crate::node::refuse::subject(assignment);
    Partition::restore_with_limits(label, &image.state, keys, PartitionLimits::default())
        .map_err(|error| Quarantine { reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use quorate_proto::control::{ChangePhase, MembershipChange};
    use quorate_proto::groups::GroupDirective;
    use quorate_proto::ids::TaskId;

    use super::*;

    #[test]
    fn an_assignment_survives_being_stored() {
        let assignment = Assignment {
            partition_count: 1,
            partitioner: quorate_proto::slot::Partitioner::Murmur2,
            recovered_from: Some(TopicId(77)),
            lost_through: LogTime(78),
            group: RaftGroupId(7),
            replica: ReplicaId(12),
            topic: "default/orders".into(),
            topic_id: TopicId(99),
            partition: PartitionNo(2),
            members: vec![(ReplicaId(11), NodeId(1)), (ReplicaId(12), NodeId(2))],
            config_version: ConfigVersion(4),
            change: Some(MembershipChange {
                task: TaskId(5),
                add: ReplicaId(13),
                node: NodeId(3),
                remove: ReplicaId(12),
                phase: ChangePhase::Promote,
            }),
            retention: Retention { bytes: Some(1 << 30), until_consumed: true, ..Retention::default() },
            deleted: true,
            consumer_groups: vec![GroupDirective::new("settlement".parse().unwrap())],
        };
        assert_eq!(decode_assignment(encode_assignment(&assignment)), Ok(assignment));
        assert!(decode_assignment(Bytes::from_static(b"\xff\xff")).is_err());
    }
}
