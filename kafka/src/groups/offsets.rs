//! OffsetCommit and OffsetFetch, on the same committed offsets as native groups (protocol G2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse, TopicName,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::groups::{GroupName, METADATA_MAX};
use quorate_proto::refusal::Reason;
use quorate_proto::v1::{self, offsets_client::OffsetsClient};
use tokio::sync::OnceCell;
use uuid::Uuid;

use super::lease::describe_group;
use super::membership::Sender;
use crate::call::{partition_of, Call, FoundTopic};
use crate::cluster::{response, Topic};
use crate::error::{code_of, KafkaError};
use crate::{concurrently, in_order};

/// The first version of OffsetFetch that lists groups.
const MANY_GROUPS_VERSION: i16 = 8;
/// The first version of OffsetFetch with an error code for the whole group.
const GROUP_ERROR_VERSION: i16 = 2;

/// One OffsetCommit request.
struct Commit<'a> {
    call: &'a Call,
    group: Result<GroupName, KafkaError>,
    sender: Sender<'a>,
    generation: i32,
}

pub(crate) async fn offset_commit(call: &Call, mut request: OffsetCommitRequest) -> OffsetCommitResponse {
    let topics = std::mem::take(&mut request.topics);
    let commit = Commit {
        call,
        group: call.group(Right::Consume, &request.group_id),
        sender: Sender { member_id: &request.member_id, instance_id: request.group_instance_id.as_deref() },
        generation: request.generation_id_or_member_epoch,
    };
    let topics = concurrently(topics, |wanted| commit.topic(wanted)).await;
    if let Ok(group) = &commit.group {
        call.listener.coordinator.release_unused(group).await;
    }
    OffsetCommitResponse::default().with_topics(topics)
}

impl Commit<'_> {
    async fn topic(&self, wanted: OffsetCommitRequestTopic) -> OffsetCommitResponseTopic {
        let topic = &self.call.topic(Right::Consume, &wanted.name);
        let partitions = concurrently(wanted.partitions, |wanted| async move {
            let answer = OffsetCommitResponsePartition::default().with_partition_index(wanted.partition_index);
            answer.with_error_code(code_of(&self.partition(topic, wanted).await))
        });
        OffsetCommitResponseTopic::default().with_partitions(partitions.await).with_name(wanted.name)
    }

    async fn partition(&self, topic: &FoundTopic, wanted: OffsetCommitRequestPartition) -> Result<(), KafkaError> {
        let (coordinator, group) = (&self.call.listener.coordinator, self.group.clone()?);
        let partition = partition_of(topic, wanted.partition_index)?.partition.get() as usize;
        let offset = u64::try_from(wanted.committed_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
        let metadata = wanted.committed_metadata.unwrap_or_default().to_string();
        if metadata.len() > METADATA_MAX {
            return Err(ResponseError::OffsetMetadataTooLarge.into());
        }
        let check =
            || coordinator.update(&group, |members, now| members.check_commit(self.sender, self.generation, now));
        // The first check keeps a stale member from making this node request a lease.
        check()?;
        let committed = coordinator.lease(&group, &topic.clone()?)?.commit(partition, (offset, metadata), check).await;
        committed.map_err(|error| match error.kind {
            // The group has native members. Kafka has this error for a commit from outside an active group.
            ResponseError::InconsistentGroupProtocol => ResponseError::UnknownMemberId.into(),
            _ => error,
        })
    }
}

/// The partitions that a request names. A repeated one is answered once.
type Wanted = BTreeMap<TopicName, BTreeSet<i32>>;
/// For each topic and partition, the offset and its metadata. The offset is -1 if there is none.
type Offsets = Vec<(TopicName, Vec<(i32, Result<(i64, String), KafkaError>)>)>;

pub(crate) async fn offset_fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    // The two layouts have the same fields in different types.
    macro_rules! wanted {
        ($topics:expr) => {
            $topics.map(|topics| {
                let mut wanted = Wanted::new();
                topics
                    .into_iter()
                    .for_each(|topic| wanted.entry(topic.name).or_default().extend(topic.partition_indexes));
                wanted
            })
        };
    }
    macro_rules! topics {
        ($offsets:expr, $topic:ident, $partition:ident) => {{
            let partition = |(index, result): (i32, Result<(i64, String), KafkaError>)| {
                let answer = $partition::default().with_partition_index(index).with_error_code(code_of(&result));
                let (offset, metadata) = result.unwrap_or((-1, String::new()));
                answer.with_committed_offset(offset).with_metadata(Some(metadata.into()))
            };
            let topic = |(name, partitions): (TopicName, Vec<_>)| {
                $topic::default().with_name(name).with_partitions(partitions.into_iter().map(partition).collect())
            };
            $offsets.into_iter().map(topic).collect()
        }};
    }
    if call.version < MANY_GROUPS_VERSION {
        let (offsets, error) = group_offsets(call, &request.group_id, wanted!(request.topics)).await;
        return OffsetFetchResponse::default()
            .with_error_code(if call.version >= GROUP_ERROR_VERSION { error } else { 0 })
            .with_topics(topics!(offsets, OffsetFetchResponseTopic, OffsetFetchResponsePartition));
    }
    let groups: BTreeMap<_, _> = request.groups.into_iter().map(|group| (group.group_id, group.topics)).collect();
    let groups = in_order(groups, |(group, topics)| async move {
        let (offsets, error) = group_offsets(call, &group, wanted!(topics)).await;
        OffsetFetchResponseGroup::default().with_group_id(group).with_error_code(error).with_topics(topics!(
            offsets,
            OffsetFetchResponseTopics,
            OffsetFetchResponsePartitions
        ))
    });
    OffsetFetchResponse::default().with_groups(groups.await)
}

/// Returns the offsets, and the error code for the whole group. Without `wanted`, it returns all that exist.
async fn group_offsets(call: &Call, group: &str, wanted: Option<Wanted>) -> (Offsets, i16) {
    let lookup = &Lookup { call, group: call.group(Right::Describe, group), reset_epochs: OnceCell::new() };
    let lists_all = wanted.is_none();
    let wanted = match wanted {
        Some(wanted) => wanted,
        None => match lookup.all_partitions().await {
            Ok(all) => all,
            Err(error) => return (Vec::new(), error.code()),
        },
    };
    let offsets = in_order(wanted, |(name, partitions)| async move {
        let topic = &call.topic(Right::Describe, &name);
        let read = |index| async move { (index, lookup.offset(topic, index).await) };
        let mut partitions = concurrently(partitions, read).await;
        partitions.retain(|(_, result)| !(lists_all && matches!(result, Ok((-1, _)))));
        (name, partitions)
    });
    let mut offsets: Offsets = offsets.await;
    offsets.retain(|(_, partitions)| !partitions.is_empty());
    // Clients retry only after an error for the whole group.
    let errors = offsets.iter().flat_map(|(_, partitions)| partitions).filter_map(|(_, result)| result.as_ref().err());
    let mut errors = lookup.group.as_ref().err().into_iter().chain(errors);
    let error = errors.find(|error| error.kind != ResponseError::TopicAuthorizationFailed).map_or(0, KafkaError::code);
    (offsets, error)
}

/// Reads the offsets of one group.
struct Lookup<'a> {
    call: &'a Call,
    group: Result<GroupName, KafkaError>,
    /// For each topic that the group has used. The observers are asked only if this node has no lease.
    reset_epochs: OnceCell<Result<BTreeMap<Uuid, u64>, KafkaError>>,
}

impl Lookup<'_> {
    async fn reset_epochs(&self) -> Result<&BTreeMap<Uuid, u64>, KafkaError> {
        let epoch = |topic: v1::GroupTopic| Some((Uuid::from_slice(&topic.topic_id).ok()?, topic.reset_epoch));
        let ask = || async {
            match describe_group(self.call.cluster(), self.group.clone()?.as_str()).await {
                Ok(group) => Ok(group.topics.into_iter().filter_map(epoch).collect()),
                Err(refusal) if refusal.reason == Reason::UnknownGroup => Ok(BTreeMap::new()),
                Err(refusal) => Err(KafkaError::of_group(refusal)),
            }
        };
        self.reset_epochs.get_or_init(ask).await.as_ref().map_err(Clone::clone)
    }

    async fn all_partitions(&self) -> Result<Wanted, KafkaError> {
        let routes = self.call.cluster().routes();
        let topics = self.reset_epochs().await?.keys().filter_map(|id| routes.topic_by_id(*id));
        let visible =
            topics.filter(|topic| self.call.access().allows(Right::Describe, Resource::Topic(&topic.full_name)));
        Ok(visible.map(|topic| (topic.name.clone(), (0..topic.partitions.len() as i32).collect())).collect())
    }

    async fn offset(&self, topic: &FoundTopic, index: i32) -> Result<(i64, String), KafkaError> {
        let group = self.group.clone()?;
        let progress = match partition_of(topic, index) {
            Ok(partition) => self.progress(&group, &topic.clone()?, partition.partition.get()).await?,
            Err(error) if error.kind == ResponseError::TopicAuthorizationFailed => return Err(error),
            Err(_) => None,
        };
        let progress = progress.unwrap_or_default();
        Ok((progress.offset.map_or(-1, u64::cast_signed), progress.metadata))
    }

    async fn progress(
        &self,
        group: &GroupName,
        topic: &Arc<Topic>,
        partition: u32,
    ) -> Result<Option<v1::Progress>, KafkaError> {
        let Self { call, .. } = self;
        let reset_epoch = match call.listener.coordinator.existing_lease(group, topic) {
            // A member is about to read from this offset, so an earlier coordinator must not be able to change it.
            Some(lease) => lease.fence(partition as usize).await?.reset_epoch,
            None => match self.reset_epochs().await?.get(&topic.id) {
                Some(epoch) => *epoch,
                None => return Ok(None),
            },
        };
        let described = call.cluster().call_leader(topic, partition, |channel, partition| async move {
            let (partition, group) = (Some(partition), group.to_string());
            let request = v1::DescribeOffsetsRequest { partition, group, reset_epoch, ..Default::default() };
            response(OffsetsClient::new(channel).describe_offsets(call.forward(request)).await)
        });
        Ok(described.await.map_err(KafkaError::of_group)?.progress)
    }
}
