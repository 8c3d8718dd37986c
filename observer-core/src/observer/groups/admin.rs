//! Resets, undos and deletions of consumer groups (protocol G3).
//!
//! The observers do not know the groups' offsets. The caller reads them from the partitions, once for the preview and
//! again for the execution. A target such as `latest` moves in between, so the leader keeps each preview in memory and
//! executes exactly that one.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_consensus::directory::groups::{check_partitions, refusal};
use quorate_consensus::directory::{CommandKind, Directory, GroupChange, GroupCommand, Topic};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{GroupEpoch, PartitionNo, TopicId};
use quorate_proto::internal::MovedOffsets;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1::{self, PartitionReset, ResetGroupRequest};

use super::request::{self, ensure_serving, invalid};
use super::SUBJECT;
use crate::observer::context::{AdminCall, Context, SharedState};
use crate::observer::nodes::Sessions;
use crate::observer::plan_token;

/// The number of plans retained. The oldest is evicted first.
const MAX_PLANS: usize = 256;
/// How long a plan can be executed.
const PLAN_LIFETIME: Duration = Duration::from_secs(600);
/// Maximum length of the description of a reset's target, in bytes.
const TARGET_MAX: usize = 100;

/// The preview of a reset.
#[derive(Debug)]
struct Plan {
    token: String,
    issued: BootTime,
    group: GroupName,
    epoch: GroupEpoch,
    topic: TopicId,
    target: String,
    undo: bool,
    partitions: Vec<PartitionReset>,
}

/// The recent previews of this observer leader, oldest first.
#[derive(Debug, Default)]
pub struct ResetPlans(VecDeque<Plan>);

impl ResetPlans {
    /// Validates a reset, and stores it as a plan.
    pub fn preview(
        &mut self,
        state: &SharedState,
        now: BootTime,
        nodes: &Sessions,
        request: &ResetGroupRequest,
    ) -> Result<v1::ResetGroupResponse, Refusal> {
        ensure_serving(state, nodes)?;
        let (group, topic) = validate(state.directory(), request)?;
        let groups = state.directory().consumer_groups();
        let reversed = groups.check_reset(&group, topic, request.undo)?;
        check_new_offsets(&group, &request.partitions, reversed)?;
        let epoch = groups.epoch_of(&group, topic.id);
        let topic = topic.id;
        let target = request.target.clone();
        let undo = request.undo;
        let partitions = request.partitions.clone();
        let basis = format!("reset {group} {epoch} {topic} {target} {undo} {partitions:?}");
        let token = plan_token::issue(&basis, state.clock.read(now));
        self.0.retain(|plan| plan.token != token && now.since(plan.issued) < PLAN_LIFETIME);
        if self.0.len() >= MAX_PLANS {
            self.0.pop_front();
        }
        let response = v1::ResetGroupResponse { plan: token.clone(), executed: false, partitions: partitions.clone() };
        self.0.push_back(Plan { token, issued: now, group, epoch, topic, target, undo, partitions });
        Ok(response)
    }

    /// Proposes the reset that the request's token names.
    pub fn execute(
        &self,
        ctx: &mut Context<'_>,
        call: AdminCall,
        nodes: &Sessions,
        request: &ResetGroupRequest,
    ) -> Result<(), Refusal> {
        ensure_serving(ctx, nodes)?;
        let (group, topic) = validate(ctx.directory(), request)?;
        let groups = ctx.directory().consumer_groups();
        groups.check_reset(&group, topic, request.undo)?;
        let stale = |what: String| {
            refusal(Reason::PlanStale, what, &group, "call again without a plan, and review the new preview")
        };
        let plan = self.find(request).filter(|plan| ctx.now.since(plan.issued) < PLAN_LIFETIME).ok_or_else(|| {
            stale("the group has no such plan; plans expire after 10 minutes, or with the observer leader".to_owned())
        })?;
        if let Some(why) = plan.outdated_by(request, topic.id, groups.epoch_of(&group, topic.id)) {
            return Err(stale(format!("plan {} no longer matches what would happen: {why}", plan.token)));
        }
        let reset = v1::GroupReset {
            target: plan.target.clone(),
            undo: plan.undo,
            partitions: plan.partitions.clone(),
            principal: ctx.principal_of(call),
            at_us: ctx.cluster_time().0,
        };
        let change = GroupChange::Reset { topic: plan.topic, planned_at: plan.epoch, reset };
        ctx.propose_admin(call, CommandKind::ConsumerGroup(GroupCommand { group, change }), SUBJECT)
    }

    /// The offsets that an executed request has set. After a change of the leader, the plan is unknown, and the result
    /// is that of the group's latest reset on the topic.
    pub fn executed(&self, directory: &Directory, request: &ResetGroupRequest) -> Vec<PartitionReset> {
        let latest = || {
            let group = directory.consumer_groups().get(&request.group.parse().ok()?)?;
            Some(&group.topics.get(&TopicId::from_slice(&request.topic_id)?)?.last_reset.as_ref()?.partitions)
        };
        self.find(request).map(|plan| &plan.partitions).or_else(latest).cloned().unwrap_or_default()
    }

    fn find(&self, request: &ResetGroupRequest) -> Option<&Plan> {
        let token = request.plan.trim();
        self.0.iter().find(|plan| plan.token.eq_ignore_ascii_case(token) && plan.group.as_str() == request.group)
    }
}

impl Plan {
    /// What has changed since the preview, if anything that matters.
    fn outdated_by(&self, request: &ResetGroupRequest, topic: TopicId, epoch: GroupEpoch) -> Option<String> {
        let named = |reset: &PartitionReset| (reset.partition, reset.skip);
        let has_same_partitions = self.partitions.iter().map(named).eq(request.partitions.iter().map(named));
        if !has_same_partitions || (self.topic, &self.target, self.undo) != (topic, &request.target, request.undo) {
            return Some("it is for another topic, partition or target".to_owned());
        }
        if self.epoch != epoch {
            return Some("the group has changed".to_owned());
        }
        self.partitions.iter().zip(&request.partitions).find_map(|(planned, now)| {
            if planned.before != now.before {
                return Some(format!("the committed offset of partition {} has changed", now.partition));
            }
            out_of_range(planned.after, now)
        })
    }
}

/// Checks what the preview and the execution have in common.
fn validate<'a>(directory: &'a Directory, request: &ResetGroupRequest) -> Result<(GroupName, &'a Topic), Refusal> {
    let group: GroupName = request.group.parse()?;
    let topic = request::topic(directory, &group, &request.topic, &request.topic_id)?;
    if request.topic_id.is_empty() {
        return Err(invalid(&group, "topic_id is empty", "send the ID of the topic whose offsets were read"));
    }
    if request.target.len() > TARGET_MAX || request.target.chars().any(char::is_control) {
        let action = format!("use at most {TARGET_MAX} bytes without control characters");
        return Err(invalid(&group, "the description of the target is not valid", &action));
    }
    if request.partitions.is_empty() {
        return Err(invalid(&group, "the reset names no partition", "list the partitions to change"));
    }
    check_partitions(&group, topic, request.partitions.iter().map(|reset| PartitionNo(reset.partition)))?;
    Ok((group, topic))
}

/// Checks the new offsets of a preview. `reversed` is the reset that an undo reverses.
fn check_new_offsets(
    group: &GroupName,
    partitions: &[PartitionReset],
    reversed: Option<&v1::GroupReset>,
) -> Result<(), Refusal> {
    let restored = |reversed: &v1::GroupReset| {
        let wanted = partitions.iter().map(|reset| (reset.partition, reset.after, reset.skip));
        wanted.eq(reversed.partitions.iter().map(|reset| (reset.partition, reset.before, None)))
    };
    if !reversed.is_none_or(restored) {
        let what = "the partitions would not return to their offsets before the latest reset";
        return Err(invalid(group, what, "describe the group again, and repeat the call"));
    }
    for reset in partitions {
        let index = reset.partition;
        if reversed.is_none() && reset.after.is_none() && reset.before.is_some() {
            return Err(invalid(group, format!("partition {index} has no new offset"), "set `after`"));
        }
        if reset.skip.is_some() && (reset.before.is_none() || reset.after != reset.before) {
            let what = format!("a skip in partition {index} needs the committed offset as `before` and `after`");
            return Err(invalid(group, what, "without an offset, set one with `quorate group reset`"));
        }
        if let Some(what) = out_of_range(reset.after, reset) {
            let action = "reset the group to an offset within that range, or to `earliest` or `latest`";
            return Err(refusal(Reason::OffsetOutOfRange, what, group, action));
        }
    }
    Ok(())
}

/// Describes `offset` if it is outside the watermarks of `partition`. An offset that stays as it is always passes.
fn out_of_range(offset: Option<u64>, partition: &PartitionReset) -> Option<String> {
    let PartitionReset { partition, before, low_watermark: low, high_watermark: high, .. } = *partition;
    let offset = offset.filter(|offset| Some(*offset) != before && !(low..=high).contains(offset))?;
    Some(format!("offset {offset} is outside the range of partition {partition}, which is {low} to {high}"))
}

/// Proposes the deletion of a group, or of its offsets in one topic.
pub fn delete(
    ctx: &mut Context<'_>,
    call: AdminCall,
    nodes: &Sessions,
    request: &v1::DeleteGroupRequest,
) -> Result<(), Refusal> {
    ensure_serving(ctx, nodes)?;
    let group: GroupName = request.group.parse()?;
    let partitions: Vec<_> = request.partitions.iter().copied().map(PartitionNo).collect();
    let topic = match request.topic.as_str() {
        "" if partitions.is_empty() => None,
        "" => return Err(invalid(&group, "partitions are listed without a topic", "name the topic")),
        name => Some(request::topic(ctx.directory(), &group, name, &[])?),
    };
    ctx.directory().consumer_groups().check_deletion(&group, topic)?;
    topic.map_or(Ok(()), |topic| check_partitions(&group, topic, partitions.iter().copied()))?;
    let change = topic.map_or(GroupChange::Delete, |topic| GroupChange::DeleteOffsets { topic: topic.id, partitions });
    ctx.propose_admin(call, CommandKind::ConsumerGroup(GroupCommand { group, change }), SUBJECT)
}

/// The command that makes a Kafka client's move of offsets the group's latest reset. `None` if it is malformed.
pub fn note_move(ctx: &Context<'_>, call: AdminCall, group: &str, moved: MovedOffsets) -> Option<CommandKind> {
    let reset = v1::GroupReset {
        target: "the offsets of a Kafka commit".to_owned(),
        undo: false,
        partitions: moved.partitions,
        principal: ctx.principal_of(call),
        at_us: ctx.cluster_time().0,
    };
    let topic = TopicId::from_slice(&moved.topic_id)?;
    let change = GroupChange::Moved { topic, granted_at: GroupEpoch(moved.epoch), reset };
    Some(CommandKind::ConsumerGroup(GroupCommand { group: group.parse().ok()?, change }))
}
