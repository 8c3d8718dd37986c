//! [`Admin`] calls that list, describe and delete consumer groups.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use quorate_proto::groups::{GroupName, OffsetSet};
use quorate_proto::ids::{GroupEpoch, Offset, PartitionNo, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::groups_client::GroupsClient;

use super::group_description::{GroupDescription, GroupSummary, Retry};
use super::handle::Admin;
use crate::core::routes::TopicRoutes;
use crate::net::context::full_name;
use crate::net::leader_client::{CallError, LeaderClient};
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{from_wire, FromWire};

use crate::net::transport::channels::offsets;

/// Maximum number of concurrent requests of one call.
const CONCURRENCY: usize = 128;
/// A description waits this long for a partition, which is longer than a failover takes.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(3);

/// A consumer group's members and progress.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's state, members and topics, according to the observers.
    pub description: GroupDescription,
    /// All partitions of the group's topics, ordered by topic and partition.
    pub partitions: Vec<GroupPartition>,
}

impl GroupStatus {
    /// Returns the number of unacknowledged records in all partitions that can still be read.
    ///
    /// # Errors
    /// The failure of the first partition that did not respond; `NO_OFFSET` if the lag in a partition is unknown.
    pub fn lag(&self) -> Result<u64, Refusal> {
        let lag = |GroupPartition { topic, partition, progress }: &GroupPartition| {
            progress.as_ref().map_err(Refusal::clone)?.lag.ok_or_else(|| {
                let what = "the lag is unknown, because the group has no offset";
                let subject = format!("group {}, {topic}/{}", self.description.name, partition.get());
                Refusal::new(Reason::NoOffset, what, subject, "wait for a commit, or run `quorate group reset`")
            })
        };
        self.partitions.iter().map(lag).sum()
    }
}

/// One partition that a group consumes.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct GroupPartition {
    /// The topic, as `namespace/name`.
    pub topic: String,
    /// The partition.
    pub partition: PartitionNo,
    /// The group's progress, or why the partition's leader did not report it.
    pub progress: Result<PartitionProgress, Refusal>,
}

/// What a group has done in one partition (protocol G2).
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct PartitionProgress {
    /// The committed offset: all earlier records are acknowledged. `None` if the group has no offset here.
    pub offset: Option<Offset>,
    /// The application's own string, stored with the offset.
    pub metadata: String,
    /// The first offset that retention has not deleted.
    pub low_watermark: Offset,
    /// The offset up to which a member can read now.
    pub readable_end: Offset,
    /// The end of the committed log: the offset that the next record gets.
    pub high_watermark: Offset,
    /// The offsets that the partition has skipped. They have no records.
    pub gaps: OffsetSet,
    /// The number of unacknowledged records that can still be read. `None` if it is unknown, because the partition has
    /// records and the group has no offset.
    pub lag: Option<u64>,
    /// The number of unacknowledged records that retention has deleted.
    pub deleted_unread: u64,
    /// The age of the oldest unacknowledged record that is retained. `None` if there is none, or it could not be read.
    pub lag_age: Option<Duration>,
    /// The name of the member whose claim is active.
    pub owner: Option<String>,
    /// The fencing epoch of the latest claim (protocol G1).
    pub epoch: GroupEpoch,
    /// Acknowledged records above `offset`.
    pub acked: OffsetSet,
    /// Unacknowledged records that have failed, in order.
    pub retries: Vec<Retry>,
    /// Records that were dead-lettered and wait to be delivered again, in order.
    pub requeued: Vec<Offset>,
    /// Cluster time of the response.
    pub as_of: LogTime,
}

impl PartitionProgress {
    /// Whether retention has deleted records at or after the committed offset.
    #[must_use]
    pub fn is_trimmed(&self) -> bool {
        self.offset.is_some_and(|offset| offset < self.low_watermark)
    }

    /// Returns the retained records that the group has not acknowledged.
    #[must_use]
    pub fn unacked(&self) -> OffsetSet {
        let mut unacked = OffsetSet::default();
        let start = self.offset.unwrap_or_default();
        self.acked.missing_in(start..self.high_watermark).into_iter().for_each(|range| unacked.insert_range(range));
        self.gaps.ranges().for_each(|gap| unacked.remove_range(gap));
        self.requeued.iter().for_each(|offset| unacked.insert(*offset));
        unacked.remove_range(Offset::ZERO..self.low_watermark);
        unacked
    }
}

impl FromWire<v1::DescribeOffsetsResponse> for PartitionProgress {
    fn from_wire(response: v1::DescribeOffsetsResponse) -> Self {
        let progress = response.progress.unwrap_or_default();
        let as_of = LogTime(response.as_of_us);
        let gaps = OffsetSet::from_wire(&response.gaps);
        let mut acked = OffsetSet::from_wire(&progress.acked);
        gaps.ranges().for_each(|gap| acked.remove_range(gap));
        Self {
            offset: progress.offset.map(Offset),
            metadata: progress.metadata,
            low_watermark: Offset(response.low_watermark),
            readable_end: Offset(response.readable_end),
            high_watermark: Offset(response.high_watermark),
            gaps,
            lag: response.lag,
            deleted_unread: response.deleted_unread,
            lag_age: (response.oldest_unacked_us != 0).then(|| as_of.since(LogTime(response.oldest_unacked_us))),
            owner: Some(response.member).filter(|member| !member.is_empty()),
            epoch: GroupEpoch(response.epoch),
            acked,
            retries: from_wire(progress.retries),
            requeued: progress.requeued.into_iter().map(Offset).collect(),
            as_of,
        }
    }
}

impl Admin {
    /// Lists all consumer groups, ordered by name.
    pub async fn list_groups(&self) -> Result<Vec<GroupSummary>, Refusal> {
        let response = self.observers().call(v1::ListGroupsRequest {}, rpc!(GroupsClient::list_groups)).await?;
        Ok(from_wire(response.groups))
    }

    /// Describes a group's members, and its progress in every partition. A partition that does not respond within 3 s
    /// does not fail the call: see [`GroupPartition::progress`]. The progress reflects the latest reset (protocol G3).
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn describe_group(&self, group: &str) -> Result<GroupStatus, Refusal> {
        let description = self.group_description(&group.parse()?).await?;
        Ok(self.with_progress(vec![description]).await?.remove(0))
    }

    /// Like [`Self::describe_group`], for all groups, ordered by name.
    pub async fn describe_groups(&self) -> Result<Vec<GroupStatus>, Refusal> {
        let describe = |summary: GroupSummary| async move { self.find_group(&summary.name.parse()?).await };
        let found = concurrently(self.list_groups().await?.into_iter().map(describe).collect()).await;
        self.with_progress(found.into_iter().filter_map(Result::transpose).collect::<Result<_, _>>()?).await
    }

    /// Returns the number of records that a group has not acknowledged, in all its topics.
    ///
    /// # Errors
    /// As [`Self::describe_group`] and [`GroupStatus::lag`].
    pub async fn group_lag(&self, group: &str) -> Result<u64, Refusal> {
        self.describe_group(group).await?.lag()
    }

    /// Deletes a group and its offsets, atomically (protocol G3). Its dead-letter topic is kept. Returns the group as
    /// it was just before.
    ///
    /// # Errors
    /// As [`Self::describe_group`]; `GROUP_ACTIVE` while the group has members.
    pub async fn delete_group(&self, group: &str) -> Result<GroupStatus, Refusal> {
        let before = self.describe_group(group).await?;
        self.send_deletion(group, String::new()).await.map(|()| before)
    }

    /// Removes a group and its offsets from one topic, and leaves its other topics alone. Returns the group as it was
    /// in that topic just before.
    ///
    /// # Errors
    /// As [`Self::describe_group`]; `UNKNOWN_TOPIC`; `INVALID_ARGUMENT` if the group does not use the topic;
    /// `GROUP_ACTIVE` while members consume it.
    pub async fn delete_group_topic(&self, group: &str, topic: &str) -> Result<GroupStatus, Refusal> {
        let topic = full_name(topic)?;
        let mut description = self.group_description(&group.parse()?).await?;
        description.topics.retain(|used| used.topic == topic);
        let before = self.with_progress(vec![description]).await?.remove(0);
        self.send_deletion(group, topic).await.map(|()| before)
    }

    async fn send_deletion(&self, group: &str, topic: String) -> Result<(), Refusal> {
        let operation_id = new_operation_id();
        let request = v1::DeleteGroupRequest { group: group.to_owned(), operation_id, topic, partitions: Vec::new() };
        self.observers().call(request, rpc!(GroupsClient::delete_group)).await.map(drop)
    }

    pub(super) async fn group_description(&self, group: &GroupName) -> Result<v1::GroupDescription, Refusal> {
        let request = v1::DescribeGroupRequest { group: group.to_string() };
        self.observers().call(request, rpc!(GroupsClient::describe_group)).await
    }

    /// Like [`Self::group_description`], but a missing group is not an error.
    pub(super) async fn find_group(&self, group: &GroupName) -> Result<Option<v1::GroupDescription>, Refusal> {
        match self.group_description(group).await {
            Err(refusal) if refusal.reason == Reason::UnknownGroup => Ok(None),
            result => result.map(Some),
        }
    }

    /// Adds the progress in all partitions to each description.
    pub(super) async fn with_progress(&self, groups: Vec<v1::GroupDescription>) -> Result<Vec<GroupStatus>, Refusal> {
        let mut topics = BTreeMap::<(&str, TopicId), Vec<Subscription<'_>>>::new();
        for (index, group) in groups.iter().enumerate() {
            for topic in &group.topics {
                let id = TopicId::from_slice(&topic.topic_id).unwrap_or_default();
                let subscription = Subscription { index, group: &group.name, topic };
                topics.entry((&topic.topic, id)).or_default().push(subscription);
            }
        }
        let mut reads = Vec::new();
        for ((name, id), subscriptions) in &topics {
            let routes = match self.topic_routes(name, *id).await {
                // The topic was deleted after the groups were described.
                Err(refusal) if matches!(refusal.reason, Reason::UnknownTopic | Reason::StaleIncarnation) => continue,
                result => result?,
            };
            for partition in routes.partitions.keys() {
                reads.push(self.read_partition(name, self.leader_client(&routes, *partition)?, subscriptions));
            }
        }
        let mut partitions = vec![Vec::new(); groups.len()];
        for (index, partition) in concurrently(reads).await.into_iter().flatten() {
            partitions[index].push(partition);
        }
        let status = |(description, partitions)| GroupStatus { description: from_wire(description), partitions };
        Ok(groups.into_iter().zip(partitions).map(status).collect())
    }

    /// Reads the progress of several groups from one partition. An outage costs one timeout, not one for each group.
    async fn read_partition(
        &self,
        topic: &str,
        mut leader: LeaderClient,
        subscriptions: &[Subscription<'_>],
    ) -> Vec<(usize, GroupPartition)> {
        let timeout = self.call_timeout().min(PARTITION_TIMEOUT);
        let mut outage: Option<Refusal> = None;
        let mut read = Vec::new();
        for Subscription { index, group, topic: used } in subscriptions {
            let reset_epoch = used.reset_epoch(leader.partition.get());
            let progress = match &outage {
                Some(refusal) => Err(refusal.clone()),
                None => read_progress(&mut leader, group, reset_epoch, timeout).await,
            };
            // BUSY can concern one group alone, whose reset is not applied yet.
            outage = progress.as_ref().err().filter(|refusal| refusal.reason != Reason::Busy).cloned();
            read.push((*index, GroupPartition { topic: topic.to_owned(), partition: leader.partition, progress }));
        }
        read
    }

    /// Returns the routes of one incarnation of a topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if it was deleted, or `STALE_INCARNATION` if it was also re-created.
    pub(super) async fn topic_routes(&self, name: &str, id: TopicId) -> Result<Arc<TopicRoutes>, Refusal> {
        if let Some(routes) = self.context.table().topics.get(&id) {
            return Ok(Arc::clone(routes));
        }
        if self.describe_topic(name).await?.id != id {
            let action = "see `quorate topic list --deleted`; the new topic does not contain the old records";
            return Err(Refusal::new(Reason::StaleIncarnation, "the topic was deleted and re-created", name, action));
        }
        let mut routes = self.context.routes.clone();
        let pushed = async {
            routes.wait_for(|state| state.table.topics.contains_key(&id)).await.ok()?.table.topics.get(&id).cloned()
        };
        let found = tokio::time::timeout(self.call_timeout(), pushed).await.ok().flatten();
        found.ok_or_else(|| Refusal::new(Reason::Deadline, "the topic's routes did not arrive", name, "try again"))
    }

    pub(super) fn leader_client(
        &self,
        routes: &Arc<TopicRoutes>,
        partition: PartitionNo,
    ) -> Result<LeaderClient, Refusal> {
        LeaderClient::new(Arc::clone(&self.context), routes, partition)
    }
}

/// A group that consumes a topic.
struct Subscription<'a> {
    /// The group's position among those that are described.
    index: usize,
    group: &'a str,
    topic: &'a v1::GroupTopic,
}

/// Reads a group's progress, once the partition has applied the reset with this epoch.
pub(super) async fn read_progress(
    leader: &mut LeaderClient,
    group: &str,
    reset_epoch: u64,
    timeout: Duration,
) -> Result<PartitionProgress, Refusal> {
    describe_offsets(leader, group, reset_epoch, timeout).await.map(from_wire)
}

pub(super) async fn describe_offsets(
    leader: &mut LeaderClient,
    group: &str,
    reset_epoch: u64,
    timeout: Duration,
) -> Result<v1::DescribeOffsetsResponse, Refusal> {
    let cluster_id = leader.cluster_id();
    let response = leader.call_on(timeout, |channel, partition| {
        let request = v1::DescribeOffsetsRequest {
            partition: Some(partition),
            group: group.to_owned(),
            reset_epoch,
            cluster_id: cluster_id.clone(),
        };
        async move { offsets(channel).describe_offsets(request).await }
    });
    response.await.map_err(CallError::refusal)
}

/// Runs at most [`CONCURRENCY`] calls at a time, and returns their results in order. A slow call holds only its own slot.
pub(super) async fn concurrently<F: Future>(calls: Vec<F>) -> Vec<F::Output> {
    let numbered: Vec<_> =
        calls.into_iter().enumerate().map(|(index, call)| async move { (index, call.await) }).collect();
    let results: BTreeMap<_, _> = stream::iter(numbered).buffer_unordered(CONCURRENCY).collect().await;
    results.into_values().collect()
}
