//! [`Admin`] calls that reset a consumer group's offsets, and undo a reset (protocol G3).

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::groups::{truncate, GroupName};
use quorate_proto::ids::{Offset, PartitionNo, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::groups_client::GroupsClient;

use super::groups::{concurrently, read_progress, PartitionProgress};
use super::handle::Admin;
use super::topics::require_token;
use crate::core::routes::TopicRoutes;
use crate::core::start_at::StartAt;
use crate::net::context::full_name;
use crate::net::leader_client::LeaderClient;
use crate::net::observer_client::{new_operation_id, rpc};

/// Maximum length of a target's description, in bytes.
const LABEL_MAX: usize = 100;

/// Where [`Admin::reset_group`] moves a group's offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResetTarget {
    position: StartAt,
    /// Only this record is skipped, and `position` is unused.
    record: Option<Offset>,
    /// Empty means all partitions.
    partitions: BTreeSet<PartitionNo>,
    label: String,
}

impl ResetTarget {
    /// Moves all partitions to `position`.
    #[must_use]
    pub fn new(position: StartAt) -> Self {
        let label = match position {
            StartAt::Earliest => "earliest".to_owned(),
            StartAt::Latest => "latest".to_owned(),
            StartAt::Offset(offset) => offset.get().to_string(),
            StartAt::Time(time) => format!("log time {time}"),
            StartAt::LastBytes(bytes) => format!("the last {bytes} bytes"),
        };
        Self { position, record: None, partitions: BTreeSet::new(), label }
    }

    /// Acknowledges one record, and changes nothing else.
    #[must_use]
    pub fn skip(partition: PartitionNo, offset: Offset) -> Self {
        let target = Self::new(StartAt::Offset(offset)).partitions([partition]);
        Self { record: Some(offset), ..target.label(format!("skip record {}", offset.get())) }
    }

    /// Moves only these partitions, unless there are none. The others are not touched.
    #[must_use]
    pub fn partitions(mut self, partitions: impl IntoIterator<Item = PartitionNo>) -> Self {
        self.partitions = partitions.into_iter().collect();
        self
    }

    /// Sets the text that describes the position in the audit log.
    #[must_use]
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.label = label.into();
        self
    }

    fn description(&self) -> String {
        let numbers: Vec<String> = self.partitions.iter().map(|partition| partition.get().to_string()).collect();
        let text = match numbers.len() {
            0 => self.label.clone(),
            1 => format!("{} in partition {}", self.label, numbers[0]),
            _ => format!("{} in partitions {}", self.label, numbers.join(",")),
        };
        truncate(&text, LABEL_MAX).to_owned()
    }
}

/// What a reset or an undo would do, or has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupResetReport {
    /// The topic, as `namespace/name`.
    pub topic: String,
    /// The description of the new position. For an undo, that of the reset that it reverses.
    pub target: String,
    /// The token that executes this dry run, for 10 minutes. `None` if the reset has been executed.
    pub plan: Option<String>,
    /// The group did not exist, so the reset creates it.
    pub creates_group: bool,
    /// The partitions that it changes, in order.
    pub partitions: Vec<OffsetChange>,
    /// Partitions that have not confirmed the executed reset. Each applies it before it serves the group again.
    pub pending: Vec<PartitionNo>,
}

/// The effect of a reset on one partition.
///
/// An undo also restores the acknowledgements above the offset, which are not known beforehand. It can therefore
/// redeliver fewer records, and skip more, than stated here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OffsetChange {
    /// The partition.
    pub partition: PartitionNo,
    /// The committed offset before the reset.
    pub before: Option<Offset>,
    /// The offset that the reset sets. Without one, the next consumer's start policy applies. After a move forwards,
    /// the committed offset also advances over the records that are already acknowledged.
    pub after: Option<Offset>,
    /// The number of acknowledged records that are delivered again. It includes those above `before`.
    pub redelivered: u64,
    /// The number of retained, unacknowledged records that are never delivered.
    pub skipped: u64,
}

impl OffsetChange {
    fn new(partition: PartitionNo, progress: &PartitionProgress, after: Option<Offset>) -> Self {
        let mut change = Self { partition, before: progress.offset, after, redelivered: 0, skipped: 0 };
        if let Some(after) = after {
            let mut unacked = progress.unacked();
            // A reset keeps the requeued records below the new offset.
            let kept = progress.requeued.iter().filter(|offset| **offset < after);
            kept.for_each(|offset| unacked.remove_range(*offset..offset.next()));
            let lag = unacked.count();
            unacked.remove_range(Offset::ZERO..after);
            change.skipped = lag - unacked.count();
            if progress.offset.is_none_or(|before| after <= before) {
                let replayed = after.max(progress.low_watermark)..progress.high_watermark;
                change.redelivered = progress.gaps.count_missing_in(replayed).saturating_sub(unacked.count());
            }
        }
        change
    }

    fn of_skip(partition: PartitionNo, progress: &PartitionProgress, record: Offset) -> Self {
        let mut acked = progress.acked.clone();
        acked.insert(record);
        let after = progress.offset.map(|offset| acked.first_missing_from(offset));
        Self { partition, before: progress.offset, after, redelivered: 0, skipped: 1 }
    }
}

/// The new offsets of a request.
#[derive(Clone, Copy)]
enum Destination<'a> {
    Target(&'a ResetTarget),
    /// The offsets before this reset.
    Before(&'a v1::GroupReset),
}

impl Destination<'_> {
    fn changes(self, partition: PartitionNo) -> bool {
        match self {
            Self::Target(target) => target.partitions.is_empty() || target.partitions.contains(&partition),
            Self::Before(reset) => reset.partitions.iter().any(|old| old.partition == partition.get()),
        }
    }
}

impl Admin {
    /// Returns what [`Self::reset_group`] would do, and the token that executes it. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::reset_group`].
    pub async fn plan_group_reset(
        &self,
        group: &str,
        topic: &str,
        target: &ResetTarget,
    ) -> Result<GroupResetReport, Refusal> {
        self.reset(group, topic, target, None).await
    }

    /// Sets a group's offsets in the target's partitions, atomically, and creates the group if necessary. It sets
    /// exactly the offsets of the [plan](Self::plan_group_reset) that returned `token`, and waits up to 3 s for each
    /// partition to apply them. The reset is audited.
    ///
    /// A move forwards keeps the acknowledgements above the new offset. Any other has all records from there on
    /// delivered again.
    ///
    /// # Errors
    /// `GROUP_ACTIVE` while members consume the topic; `OFFSET_OUT_OF_RANGE` if a new offset is outside its partition;
    /// `PLAN_STALE` if the group has changed since the plan; `UNKNOWN_TOPIC`; or the failure of a partition that does
    /// not respond. No offset moves unless [`Refusal::maybe_applied`] is set.
    pub async fn reset_group(
        &self,
        group: &str,
        topic: &str,
        target: &ResetTarget,
        token: &str,
    ) -> Result<GroupResetReport, Refusal> {
        self.reset(group, topic, target, Some(require_token(token, group)?)).await
    }

    /// Returns what [`Self::undo_group_reset`] would do, and the token that executes it. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::undo_group_reset`].
    pub async fn plan_group_reset_undo(&self, group: &str, topic: Option<&str>) -> Result<GroupResetReport, Refusal> {
        self.undo(group, topic, None).await
    }

    /// Reverses a group's latest reset in `topic`, or in the topic that was reset last. It restores the offsets, the
    /// acknowledgements above them and the attempt counts. `token` comes from [`Self::plan_group_reset_undo`].
    ///
    /// # Errors
    /// As [`Self::reset_group`]; `UNKNOWN_GROUP`; `INVALID_ARGUMENT` if there is no reset to reverse.
    pub async fn undo_group_reset(
        &self,
        group: &str,
        topic: Option<&str>,
        token: &str,
    ) -> Result<GroupResetReport, Refusal> {
        self.undo(group, topic, Some(require_token(token, group)?)).await
    }

    async fn reset(
        &self,
        group: &str,
        topic: &str,
        target: &ResetTarget,
        plan: Option<&str>,
    ) -> Result<GroupResetReport, Refusal> {
        let group: GroupName = group.parse()?;
        let routes = self.context.topic_with_timeout(topic, self.call_timeout()).await?;
        for partition in &target.partitions {
            self.leader_client(&routes, *partition)?;
        }
        let description = self.find_group(&group).await?;
        let id = routes.id.to_bytes();
        let known = description.iter().flat_map(|group| &group.topics).find(|topic| topic.topic_id == id[..]);
        let report = self.move_offsets(&group, &routes, known, Destination::Target(target), plan).await?;
        Ok(GroupResetReport { creates_group: description.is_none(), ..report })
    }

    async fn undo(&self, group: &str, topic: Option<&str>, plan: Option<&str>) -> Result<GroupResetReport, Refusal> {
        let group: GroupName = group.parse()?;
        let name = topic.map(full_name).transpose()?;
        let description = self.group_description(&group).await?;
        let Some((topic, reset)) = latest_reset(&description, name.as_deref()) else {
            let subject = name.map_or_else(|| format!("group {group}"), |name| format!("group {group}, topic {name}"));
            let action = "see `quorate audit show`, or set the offsets with `quorate group reset`";
            return Err(Refusal::new(Reason::InvalidArgument, "there is no reset to undo", subject, action));
        };
        let id = TopicId::from_slice(&topic.topic_id).unwrap_or_default();
        let routes = self.topic_routes(&topic.topic, id).await?;
        self.move_offsets(&group, &routes, Some(topic), Destination::Before(reset), plan).await
    }

    /// Reads the partitions, and sends the dry run or the execution. `used` is `None` if the topic is new to the group.
    async fn move_offsets(
        &self,
        group: &GroupName,
        routes: &Arc<TopicRoutes>,
        used: Option<&v1::GroupTopic>,
        destination: Destination<'_>,
        plan: Option<&str>,
    ) -> Result<GroupResetReport, Refusal> {
        let mut reads = Vec::new();
        for partition in routes.partitions.keys().filter(|partition| destination.changes(**partition)) {
            let reset_epoch = used.map(|used| used.reset_epoch(partition.get()));
            reads.push(self.read_move(self.leader_client(routes, *partition)?, group, reset_epoch, destination));
        }
        let read: Vec<_> = concurrently(reads).await.into_iter().collect::<Result<_, _>>()?;
        let (target, undo) = match destination {
            Destination::Target(target) => (target.description(), false),
            Destination::Before(reset) => (reset.target.clone(), true),
        };
        let request = v1::ResetGroupRequest {
            group: group.to_string(),
            topic: routes.name.to_string(),
            topic_id: Bytes::copy_from_slice(&routes.id.to_bytes()),
            target: target.clone(),
            undo,
            partitions: read.iter().map(|(reset, _)| *reset).collect(),
            plan: plan.unwrap_or_default().to_owned(),
            operation_id: new_operation_id(),
        };
        let response = self.observers().call(request, rpc!(GroupsClient::reset_group)).await?;
        // The observers return the offsets of the dry run, which are the ones that count.
        let change = |(reset, (_, progress)): (&v1::PartitionReset, &(_, PartitionProgress))| match reset.skip {
            Some(record) => OffsetChange::of_skip(PartitionNo(reset.partition), progress, Offset(record)),
            None => OffsetChange::new(PartitionNo(reset.partition), progress, reset.after.map(Offset)),
        };
        let mut pending = if response.executed { self.unconfirmed(group, routes).await } else { Vec::new() };
        pending.retain(|partition| destination.changes(*partition));
        Ok(GroupResetReport {
            topic: routes.name.to_string(),
            target,
            creates_group: false,
            partitions: response.partitions.iter().zip(&read).map(change).collect(),
            pending,
            plan: (!response.executed).then_some(response.plan),
        })
    }

    /// Reads one partition's progress, and finds its new offset.
    async fn read_move(
        &self,
        mut leader: LeaderClient,
        group: &GroupName,
        reset_epoch: Option<u64>,
        destination: Destination<'_>,
    ) -> Result<(v1::PartitionReset, PartitionProgress), Refusal> {
        let partition = leader.partition;
        let timeout = self.call_timeout();
        let (position, skip) = match destination {
            Destination::Target(target) => (Some(target.position).filter(|_| target.record.is_none()), target.record),
            Destination::Before(_) => (None, None),
        };
        // Look the position up first, so that it is not above the high watermark that is read next.
        let found = match position {
            Some(at @ (StartAt::Time(_) | StartAt::LastBytes(_))) => {
                Some(leader.list_offset(at, timeout).await.map_err(needs_all_partitions)?)
            }
            _ => None,
        };
        let read = read_progress(&mut leader, group.as_str(), reset_epoch.unwrap_or_default(), timeout).await;
        let mut progress = read.map_err(needs_all_partitions)?;
        let PartitionProgress { low_watermark, high_watermark, .. } = progress;
        if reset_epoch.is_none() {
            // The partition may not have applied the deletion of an earlier group with this name yet.
            progress = PartitionProgress {
                low_watermark,
                high_watermark,
                gaps: progress.gaps,
                ..PartitionProgress::default()
            };
        }
        if let Some(record) = skip.filter(|record| progress.offset.is_some() && !progress.unacked().contains(*record)) {
            let what = format!("the group does not wait for a record at {record}");
            let subject = format!("group {group}, {partition}");
            return Err(Refusal::new(Reason::InvalidArgument, what, subject, "see `quorate trace`"));
        }
        let after = match (destination, position) {
            (Destination::Before(reset), _) => reset
                .partitions
                .iter()
                .find(|old| old.partition == partition.get())
                .and_then(|old| old.before)
                .map(Offset),
            (_, None) => progress.offset,
            (_, Some(StartAt::Earliest)) => Some(low_watermark),
            (_, Some(StartAt::Latest)) => Some(high_watermark),
            (_, Some(StartAt::Offset(offset))) => Some(offset),
            (_, Some(StartAt::Time(_) | StartAt::LastBytes(_))) => found.map(|offset| offset.max(low_watermark)),
        };
        let reset = v1::PartitionReset {
            partition: partition.get(),
            before: progress.offset.map(Offset::get),
            after: after.map(Offset::get),
            low_watermark: low_watermark.get(),
            high_watermark: high_watermark.get(),
            skip: skip.map(Offset::get),
        };
        Ok((reset, progress))
    }

    /// Waits for the partitions to apply the group's latest reset. Returns those that did not confirm it.
    async fn unconfirmed(&self, group: &GroupName, routes: &TopicRoutes) -> Vec<PartitionNo> {
        let mut pending: BTreeSet<PartitionNo> = routes.partitions.keys().copied().collect();
        if let Ok(mut description) = self.group_description(group).await {
            description.topics.retain(|topic| topic.topic_id == routes.id.to_bytes()[..]);
            let described = self.with_progress(vec![description]).await.unwrap_or_default();
            for confirmed in described.iter().flat_map(|group| &group.partitions).filter(|read| read.progress.is_ok()) {
                pending.remove(&confirmed.partition);
            }
        }
        pending.into_iter().collect()
    }
}

/// The group's latest reset in the topic with this full name, or in any topic.
fn latest_reset<'a>(
    group: &'a v1::GroupDescription,
    name: Option<&str>,
) -> Option<(&'a v1::GroupTopic, &'a v1::GroupReset)> {
    let topics = group.topics.iter().filter(|topic| name.is_none_or(|name| name == topic.topic));
    topics.filter_map(|topic| Some((topic, topic.last_reset.as_ref()?))).max_by_key(|(_, reset)| reset.at_us)
}

/// Explains a failed read, which has changed nothing.
fn needs_all_partitions(mut refusal: Refusal) -> Refusal {
    let message = format!("a reset needs every partition to respond: {}", refusal.message);
    refusal.message = message;
    refusal.maybe_applied = false;
    refusal
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The partition holds 10..100, and the group has acknowledged 60..70 and everything below `offset`.
    fn progress(offset: u64) -> PartitionProgress {
        let mut progress = PartitionProgress {
            offset: Some(Offset(offset)),
            low_watermark: Offset(10),
            high_watermark: Offset(100),
            ..PartitionProgress::default()
        };
        progress.acked.insert_range(Offset(60)..Offset(70));
        progress
    }

    fn redelivered_and_skipped(progress: &PartitionProgress, after: u64) -> (u64, u64) {
        let change = OffsetChange::new(PartitionNo(0), progress, Some(Offset(after)));
        (change.redelivered, change.skipped)
    }

    #[test]
    fn only_a_move_forwards_keeps_the_acknowledgements_above_the_offset() {
        let effects = [10, 50, 65, 100].map(|after| redelivered_and_skipped(&progress(50), after));
        assert_eq!(effects, [(50, 0), (10, 0), (0, 10), (0, 40)]);
    }

    #[test]
    fn the_effect_counts_neither_requeued_nor_deleted_records_as_skipped() {
        let requeued = PartitionProgress { requeued: vec![Offset(3), Offset(20), Offset(61)], ..progress(50) };
        assert_eq!(redelivered_and_skipped(&requeued, 50), (9, 0));
        assert_eq!(redelivered_and_skipped(&progress(2), 15), (0, 5));
    }

    #[test]
    fn a_group_without_an_offset_skips_the_records_below_its_first_one() {
        let fresh = PartitionProgress { offset: None, acked: Default::default(), ..progress(0) };
        assert_eq!([10, 40].map(|after| redelivered_and_skipped(&fresh, after)), [(0, 0), (0, 30)]);
    }

    #[test]
    fn an_undo_defaults_to_the_topic_that_was_reset_last() {
        let topic = |name: &str, at_us, was_reset: bool| v1::GroupTopic {
            topic: name.to_owned(),
            last_reset: was_reset.then(|| v1::GroupReset { at_us, ..Default::default() }),
            ..Default::default()
        };
        let topics = vec![topic("a", 3, true), topic("b", 7, true), topic("c", 5, true), topic("d", 9, false)];
        let group = v1::GroupDescription { topics, ..Default::default() };
        let chosen = |name| latest_reset(&group, name).map(|(topic, _)| topic.topic.as_str());
        assert_eq!([None, Some("a"), Some("d")].map(chosen), [Some("b"), Some("a"), None]);
    }

    #[test]
    fn a_target_names_its_partitions_within_the_length_limit() {
        let target = |count| ResetTarget::new(StartAt::Latest).partitions((0..count).map(PartitionNo)).description();
        assert_eq!([0, 1, 2].map(target), ["latest", "latest in partition 0", "latest in partitions 0,1"]);
        assert_eq!(target(1_000).len(), LABEL_MAX);
    }
}
