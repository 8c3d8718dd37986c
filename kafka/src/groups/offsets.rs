//! OffsetCommit, OffsetFetch and OffsetDelete, on the same committed offsets as native groups (protocol G2).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    OffsetFetchResponse, TopicName,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::groups::{truncate, GroupName, GROUP_NAME_MAX, METADATA_MAX};
use quorate_proto::internal::MovedOffsets;
use quorate_proto::refusal::Reason;
use quorate_proto::v1::{self, groups_client::GroupsClient, offsets_client::OffsetsClient};
use quorate_server::audit::AuditedCall;
use quorate_server::broker::describe_skipped;
use tokio::sync::OnceCell;
use uuid::Uuid;

use super::lease::{describe_group, Move};
use super::membership::Sender;
use crate::call::{partition_of, Call, FoundTopic};
use crate::cluster::{operation_id, response, Topic};
use crate::error::{code_of, KafkaError};
use crate::{concurrently, in_order};

/// The first version of OffsetFetch that lists groups.
const MANY_GROUPS_VERSION: i16 = 8;
/// The first version of OffsetFetch with an error code for the whole group.
const GROUP_ERROR_VERSION: i16 = 2;

/// An audit record lists the moves in this many partitions.
const AUDITED_PARTITIONS_MAX: usize = 64;

/// A commit that is more than a consumer's progress, and so is audited.
struct Notable {
    partition: u32,
    moved: Move,
    is_undoable: bool,
}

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
        let results = concurrently(wanted.partitions, |wanted| async move {
            (wanted.partition_index, self.partition(topic, wanted).await)
        });
        let mut answers = Vec::new();
        let mut notable = BTreeMap::new();
        for (index, result) in results.await {
            let answer = OffsetCommitResponsePartition::default().with_partition_index(index);
            answers.push(answer.with_error_code(code_of(&result)));
            notable.extend(result.ok().flatten().map(|commit| (index, commit)));
        }
        if let (Ok(group), Ok(topic), false) = (&self.group, topic, notable.is_empty()) {
            let call = self.audited(group, topic, &notable.into_values().collect::<Vec<_>>());
            self.call.broker().auditor().record(self.call.access(), call).await;
        }
        OffsetCommitResponseTopic::default().with_partitions(answers).with_name(wanted.name)
    }

    fn client_id(&self) -> String {
        truncate(&self.call.client_id, GROUP_NAME_MAX).replace(char::is_control, "?")
    }

    async fn partition(
        &self,
        topic: &FoundTopic,
        wanted: OffsetCommitRequestPartition,
    ) -> Result<Option<Notable>, KafkaError> {
        let (coordinator, group) = (&self.call.listener.coordinator, self.group.clone()?);
        let partition = partition_of(topic, wanted.partition_index)?.partition.get();
        let topic = topic.clone()?;
        let offset = u64::try_from(wanted.committed_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
        let metadata = wanted.committed_metadata.unwrap_or_default().to_string();
        if metadata.len() > METADATA_MAX {
            return Err(ResponseError::OffsetMetadataTooLarge.into());
        }
        let check =
            || coordinator.update(&group, |members, now| members.check_commit(self.sender, self.generation, now));
        // The first check keeps a stale member from making this node request a lease.
        check()?;
        let is_outside = self.generation < 0;
        let key = (group.clone(), topic.id, partition);
        let (seen_offset, is_undoable) =
            if is_outside { self.call.positions.lock().before_commit(&key, offset) } else { (None, false) };
        let client = format!("{} (Kafka client {})", self.call.access().principal(), self.client_id());
        let commit = v1::KafkaCommit { offset, client, is_outside, seen_offset, is_undoable };
        let committed = coordinator.lease(&group, &topic)?.commit(partition as usize, commit, metadata, check).await;
        let moved = committed.map_err(|error| match error.kind {
            // The group has native members. Kafka has this error for a commit from outside an active group.
            ResponseError::InconsistentGroupProtocol => ResponseError::UnknownMemberId.into(),
            _ => error,
        })?;
        if is_outside {
            self.call.positions.lock().on_committed(key, moved.before, moved.after);
        }
        let is_notable = is_undoable || moved.after < moved.before || moved.skipped_deleted > 0;
        Ok(is_notable.then_some(Notable { partition, moved, is_undoable }))
    }

    /// The audit record of the commits in one topic, which are in partition order.
    fn audited(&self, group: &GroupName, topic: &Topic, commits: &[Notable]) -> AuditedCall {
        let offset = |offset: Option<u64>| offset.map_or_else(|| "none".to_owned(), |offset| offset.to_string());
        let describe = |Notable { partition, moved, .. }: &Notable| {
            format!("{partition}: {} -> {}", offset(moved.before), offset(moved.after))
        };
        let mut moves: Vec<String> = commits.iter().take(AUDITED_PARTITIONS_MAX).map(describe).collect();
        moves.extend((commits.len() > moves.len()).then(|| format!("and {} more", commits.len() - moves.len())));
        let skipped = describe_skipped(commits.iter().map(|commit| commit.moved.skipped_deleted).sum());
        let undoable = commits.iter().filter(|commit| commit.is_undoable && commit.moved.before != commit.moved.after);
        let reset = |Notable { partition, moved, .. }: &Notable| v1::PartitionReset {
            partition: *partition,
            before: moved.before,
            after: moved.after,
            ..Default::default()
        };
        AuditedCall {
            operation: match self.generation {
                0.. => "group seek",
                _ if commits.iter().any(|commit| commit.moved.after < commit.moved.before) => "group reset",
                _ => "group commit",
            },
            subject: group.to_string(),
            arguments: format!("--topic {}, by OffsetCommit of Kafka client {}", topic.full_name, self.client_id()),
            effect: format!("offsets by partition: {}{skipped}", moves.join(", ")),
            moved: undoable.clone().next().map(|first| MovedOffsets {
                topic_id: topic.id.as_bytes().to_vec().into(),
                epoch: first.moved.epoch,
                partitions: undoable.map(reset).collect(),
            }),
        }
    }
}

pub(crate) async fn offset_delete(call: &Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let exists = async {
        let group = call.group(Right::Manage, &request.group_id)?;
        describe_group(call.cluster(), group.as_str()).await.map_err(KafkaError::of_group)
    };
    let group = &match exists.await {
        Ok(group) => group.name,
        Err(error) => return OffsetDeleteResponse::default().with_error_code(error.code()),
    };
    let topics = in_order(request.topics, |OffsetDeleteRequestTopic { name, partitions, .. }| async move {
        let topic = call.topic(Right::Describe, &name);
        let indexes: Vec<i32> = partitions.iter().map(|partition| partition.partition_index).collect();
        let existing = indexes.iter().filter_map(|index| partition_of(&topic, *index).ok());
        let existing: BTreeSet<u32> = existing.map(|found| found.partition.get()).collect();
        let deleted = delete_offsets(call, group, &topic, existing).await;
        let answer = |index| {
            let code = code_of(&partition_of(&topic, index).and_then(|_| deleted.clone()));
            OffsetDeleteResponsePartition::default().with_partition_index(index).with_error_code(code)
        };
        OffsetDeleteResponseTopic::default().with_partitions(indexes.into_iter().map(answer).collect()).with_name(name)
    });
    OffsetDeleteResponse::default().with_topics(topics.await)
}

/// Deletes the group's offsets in these partitions. With its last offset, the group leaves the topic.
async fn delete_offsets(call: &Call, group: &str, found: &FoundTopic, named: BTreeSet<u32>) -> Result<(), KafkaError> {
    let topic = found.clone()?;
    let lookup = &Lookup::new(call, group);
    if named.is_empty() || !lookup.topics().await?.contains_key(&topic.id) {
        return Ok(());
    }
    let others: Vec<u32> = (0..topic.partitions.len() as u32).filter(|number| !named.contains(number)).collect();
    let others = concurrently(others, |number| lookup.offset(found, number.cast_signed())).await;
    let others = others.into_iter().collect::<Result<Vec<_>, _>>()?;
    let request = &v1::DeleteGroupRequest {
        group: group.to_owned(),
        operation_id: operation_id(),
        topic: topic.full_name.clone(),
        partitions: if others.iter().all(|(offset, _)| *offset < 0) { Vec::new() } else { named.into_iter().collect() },
    };
    let deleted = call.cluster().call_observers(|channel| async move {
        response(GroupsClient::new(channel).delete_group(call.forward(request.clone())).await)
    });
    deleted.await.map(drop).map_err(|refusal| match refusal.reason {
        Reason::GroupActive => ResponseError::GroupSubscribedToTopic.into(),
        _ => KafkaError::of_group(refusal),
    })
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
    let lookup = &Lookup::new(call, group);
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
        // A consumer names its partitions, whereas a tool usually asks for all.
        if let (Ok(group), Ok(topic), false) = (&lookup.group, topic, lists_all) {
            let read = partitions.iter().filter_map(|(index, result)| Some((*index, result.as_ref().ok()?.0)));
            for (index, offset) in read.filter(|(index, _)| topic.partition(*index).is_some()) {
                let key = (group.clone(), topic.id, index.cast_unsigned());
                call.positions.lock().on_offset_read(key, offset.try_into().ok());
            }
        }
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
    topics: OnceCell<Result<BTreeMap<Uuid, v1::GroupTopic>, KafkaError>>,
}

impl<'a> Lookup<'a> {
    fn new(call: &'a Call, group: &str) -> Self {
        Self { call, group: call.group(Right::Describe, group), topics: OnceCell::new() }
    }

    async fn topics(&self) -> Result<&BTreeMap<Uuid, v1::GroupTopic>, KafkaError> {
        let by_id = |topic: v1::GroupTopic| Some((Uuid::from_slice(&topic.topic_id).ok()?, topic));
        let ask = || async {
            match describe_group(self.call.cluster(), self.group.clone()?.as_str()).await {
                Ok(group) => Ok(group.topics.into_iter().filter_map(by_id).collect()),
                Err(refusal) if refusal.reason == Reason::UnknownGroup => Ok(BTreeMap::new()),
                Err(refusal) => Err(KafkaError::of_group(refusal)),
            }
        };
        self.topics.get_or_init(ask).await.as_ref().map_err(Clone::clone)
    }

    async fn all_partitions(&self) -> Result<Wanted, KafkaError> {
        let routes = self.call.cluster().routes();
        let topics = self.topics().await?.keys().filter_map(|id| routes.topic_by_id(*id));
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
            None => match self.topics().await?.get(&topic.id) {
                Some(used) => used.reset_epoch(partition),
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
