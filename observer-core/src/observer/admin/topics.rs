//! Requests that create, alter, delete, restore and purge topics, and the timers of their grace periods.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::directory::{
    describe_change, place_partitions, replicas_per_node, CommandKind, Directory, GracePeriod, Partition, Topic,
    TopicCommand, MAX_PARTITIONS,
};
use quorate_proto::control::{KeyWindowLimits, Retention, RetentionChange};
use quorate_proto::ids::{NodeId, RaftGroupId, TopicId};
use quorate_proto::limits::{KEYS_MIN_FLOOR, NODE_KEYS_MAX};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::slot::Partitioner;
use quorate_proto::tiering::Recovery;
use quorate_proto::time::{BootTime, LogTime};

use super::{feature_level, object_store};
use crate::arbiter::{reserved_keys, reserves_keys, DecisionInputs};
use crate::observer::context::{AdminCall, Context, SharedState};
use crate::observer::event::Confirmation;
use crate::observer::health::DiskHealth;
use crate::observer::log::Pending;
use crate::observer::nodes::Sessions;
use crate::observer::plan_token;

/// The elapsed part of a grace period is logged at least this often.
const GRACE_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// A topic to be created.
pub struct NewTopic {
    pub name: String,
    pub id: TopicId,
    pub partitions: u32,
    pub retention: Retention,
    pub partitioner: Partitioner,
    pub recovery: Option<Recovery>,
}

/// The preview of a topic's deletion or purge, or of a change of its settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPlan {
    /// The token that executes the plan.
    pub token: String,
    /// A description of the effect, line by line.
    pub effect: Vec<String>,
    topic: TopicId,
    basis: String,
}

fn subject(name: &str) -> String {
    format!("topic {name}")
}

fn not_tiered(name: &str) -> Refusal {
    Refusal::new(
        Reason::InvalidArgument,
        "a local retention limit needs a tiered topic",
        subject(name),
        "add `--tiered`",
    )
}

pub fn create(
    ctx: &mut Context<'_>,
    call: AdminCall,
    disk: &DiskHealth,
    sessions: &Sessions,
    NewTopic { name, id, partitions, retention, partitioner, recovery }: NewTopic,
) -> Result<(), Refusal> {
    let subject = subject(&name);
    ctx.ensure_leading(&subject)?;
    disk.ensure_space(ctx, &subject)?;
    sessions.ensure_no_rebuild_needed(ctx, &subject)?;
    if partitions == 0 || partitions > MAX_PARTITIONS {
        let what = format!("the partition count is {partitions}, but must be from 1 to {MAX_PARTITIONS}");
        return Err(Refusal::new(Reason::InvalidArgument, what, subject, "choose a count in that range"));
    }
    // A recovered topic keeps its settings. They include unused local limits if tiering was turned off.
    if !retention.tiered && !retention.local().is_unlimited() && recovery.is_none() {
        return Err(not_tiered(&name));
    }
    // A retry or a name conflict is decided when the command is applied, and needs no live nodes.
    let placements = if ctx.directory().topic_by_name(&name).is_some() {
        Vec::new()
    } else {
        let live: BTreeSet<NodeId> = ctx.view.placement_candidates(ctx.directory(), &ctx.cfg.timing, ctx.now).collect();
        let placements = place_partitions(ctx.directory(), &live, partitions)?;
        if retention.tiered || recovery.is_some() {
            object_store::ensure_shared(ctx, &subject)?;
        }
        if reserves_keys(&name, retention) {
            let holders = placements.iter().flatten().copied();
            check_key_capacity(&ctx.inputs(), &name, holders, 0, retention.key_window_limits().min)?;
        }
        placements
    };
    feature_level::finalize_before_first_topic(ctx);
    let command =
        CommandKind::CreateTopic { name, topic: id, partitions: placements, retention, partitioner, recovery };
    ctx.propose_admin(call, command, &subject)
}

/// Checks a change of a topic's settings, and describes what enforcing it at once would do.
pub fn change_plan(
    state: &SharedState,
    now: BootTime,
    name: &str,
    change: RetentionChange,
) -> Result<TopicPlan, Refusal> {
    let topic = live_topic(state, name)?;
    let sets_local_limit = change.local_age.flatten().is_some() || change.local_bytes.flatten().is_some();
    if sets_local_limit && !change.apply_to(topic.retention).tiered {
        return Err(not_tiered(name));
    }
    if change.tiered == Some(true) && !topic.retention.tiered {
        object_store::ensure_shared(state, &subject(name))?;
    }
    let old_keys = topic.retention.key_window_limits().min;
    // A reduction is always accepted, even if the nodes are over their capacity.
    if let Some(new_keys) = change.keys.filter(|keys| *keys > old_keys) {
        let partitions = topic.groups.iter().filter_map(|group| state.directory().partition(*group));
        let holders = partitions.flat_map(|partition| partition.replicas.iter().map(|(_, node)| *node));
        check_key_capacity(&state.inputs_at(now), name, holders, old_keys, new_keys)?;
    }
    let before = topic.retention;
    let after = change.apply_to(before);
    let mut effect = vec![describe_change(before, after)];
    if after.keeps_less_than(before) {
        effect.push("Whatever exceeds the new settings is permanently deleted within seconds.".to_owned());
    }
    let basis = format!("alter {} {} {before:?} {after:?}", state.cfg.cluster, topic.id);
    Ok(TopicPlan { token: plan_token::issue(&basis, state.clock.read(now)), effect, topic: topic.id, basis })
}

pub fn alter(
    ctx: &mut Context<'_>,
    call: AdminCall,
    name: &str,
    change: RetentionChange,
    confirmation: &Confirmation,
) -> Result<(), Refusal> {
    let plan = change_plan(ctx, ctx.now, name, change)?;
    let subject = subject(name);
    let grace_period = match confirmation {
        Confirmation::Plan(token) => {
            let hint = "it is for another change, the settings have changed, or the plan expired";
            plan_token::verify(token, &plan.basis, ctx.cluster_time(), &subject, hint)?;
            Duration::ZERO
        }
        Confirmation::UnusedTopic => Duration::ZERO,
        Confirmation::None => ctx.cfg.timing.deleted_topic_retention,
    };
    ctx.propose_admin(
        call,
        CommandKind::Topic(TopicCommand::Alter { topic: plan.topic, change, grace_period }),
        &subject,
    )
}

/// Whether the change would have a grace period although the topic seems never to have stored a record. Reports that
/// arrived before `since` prove nothing; without it, the latest ones count.
pub fn tightens_unused_topic(
    state: &SharedState,
    name: &str,
    change: RetentionChange,
    since: Option<BootTime>,
) -> bool {
    let Ok(topic) = live_topic(state, name) else { return false };
    let is_unused = |group: &RaftGroupId| {
        let leader = state.directory().leader_of(*group);
        let latest = leader.and_then(|(node, lease)| state.view.report(state.directory(), *group, lease.replica, node));
        let Some(since) = since else { return latest.is_none_or(|latest| latest.report.high_watermark.get() == 0) };
        latest.is_some_and(|latest| {
            latest.received_at >= since && latest.report.serving && latest.report.high_watermark.get() == 0
        })
    };
    change.apply_to(topic.retention).keeps_less_than(topic.retention)
        && topic.recovered_from.is_none()
        && topic.groups.iter().all(is_unused)
}

pub fn deletion_plan(state: &SharedState, now: BootTime, name: &str) -> Result<TopicPlan, Refusal> {
    let topic = live_topic(state, name)?;
    let hours = state.cfg.timing.deleted_topic_retention.as_secs().div_ceil(3600);
    let records: u64 = topic.groups.iter().filter_map(|group| reported_records(state, *group)).sum();
    let short = name.strip_prefix("default/").unwrap_or(name);
    let bucket = if topic.retention.tiered { " and the object store" } else { "" };
    let effect = vec![
        format!("{} partitions with {records} records, as last reported", topic.groups.len()),
        "Reads and writes fail immediately with UNKNOWN_TOPIC.".to_owned(),
        "The name becomes free. A new topic with that name starts empty.".to_owned(),
        format!("The data is retained for {hours} h: `quorate topic restore {short}`."),
        format!("Then it is permanently deleted from {}{bucket}.", host_names(state.directory(), topic).join(", ")),
    ];
    let basis = format!("delete {} {} {}", state.cfg.cluster, topic.id, topic.groups.len());
    Ok(TopicPlan { token: plan_token::issue(&basis, state.clock.read(now)), effect, topic: topic.id, basis })
}

pub fn delete(ctx: &mut Context<'_>, call: AdminCall, name: &str, token: &str) -> Result<(), Refusal> {
    let (plan, subject) = (deletion_plan(ctx, ctx.now, name)?, subject(name));
    let hint = "the topic was re-created, or the plan expired";
    plan_token::verify(token, &plan.basis, ctx.cluster_time(), &subject, hint)?;
    ctx.describe_effect(call, plan.effect.join(" "));
    let keep = ctx.cfg.timing.deleted_topic_retention;
    let command = TopicCommand::Delete { topic: plan.topic, grace_period: keep };
    ctx.propose_admin(call, CommandKind::Topic(command), &subject)
}

pub fn purge_plan(state: &SharedState, now: BootTime, name: &str, id: Option<TopicId>) -> Result<TopicPlan, Refusal> {
    state.ensure_leading(&subject(name))?;
    let topic = state.directory().deleted_topic_by_name(name, id)?;
    let records: u64 = topic.groups.iter().filter_map(|group| reported_records(state, *group)).sum();
    let hosts = host_names(state.directory(), topic).join(", ");
    let effect = vec![
        format!(
            "The deleted topic {} has {} partitions with {records} records, as last reported.",
            topic.id,
            topic.groups.len()
        ),
        format!("They are permanently deleted from {hosts}, and from the object store if they were uploaded."),
        "The topic can no longer be restored.".to_owned(),
    ];
    let basis = format!("purge {} {} {:?}", state.cfg.cluster, topic.id, topic.deleted.map(|deleted| deleted.at));
    Ok(TopicPlan { token: plan_token::issue(&basis, state.clock.read(now)), effect, topic: topic.id, basis })
}

pub fn purge(
    ctx: &mut Context<'_>,
    call: AdminCall,
    name: &str,
    id: Option<TopicId>,
    token: &str,
) -> Result<(), Refusal> {
    let plan = purge_plan(ctx, ctx.now, name, id)?;
    let subject = subject(name);
    let hint = "it is for another deletion, or the plan expired";
    plan_token::verify(token, &plan.basis, ctx.cluster_time(), &subject, hint)?;
    ctx.describe_effect(call, plan.effect.join(" "));
    ctx.propose_admin(call, CommandKind::Topic(TopicCommand::Purge { topic: plan.topic }), &subject)
}

pub fn restore(ctx: &mut Context<'_>, call: AdminCall, name: &str, id: Option<TopicId>) -> Result<(), Refusal> {
    let subject = subject(name);
    ctx.ensure_leading(&subject)?;
    let topic = ctx.directory().deleted_topic_by_name(name, id)?.id;
    ctx.propose_admin(call, CommandKind::Topic(TopicCommand::Restore { topic }), &subject)
}

/// Looks up a topic that is not deleted. Leader only.
fn live_topic<'a>(state: &'a SharedState, name: &str) -> Result<&'a Topic, Refusal> {
    let subject = subject(name);
    state.ensure_leading(&subject)?;
    state.directory().topic_by_name(name).ok_or_else(|| {
        Refusal::new(Reason::UnknownTopic, "there is no such topic", subject, "check the name (`quorate topic list`)")
    })
}

/// The sorted names of the nodes that host replicas of the topic.
fn host_names<'a>(directory: &'a Directory, topic: &Topic) -> Vec<&'a str> {
    let partitions = topic.groups.iter().filter_map(|group| directory.partition(*group));
    let nodes = partitions.flat_map(|partition| partition.all_replicas()).filter_map(|(_, node)| directory.node(node));
    nodes.map(|node| node.registration.name.as_str()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The number of readable records in a partition, according to its leader's last report.
fn reported_records(state: &SharedState, group: RaftGroupId) -> Option<u64> {
    let (node, lease) = state.directory().leader_of(group)?;
    let report = &state.view.report(state.directory(), group, lease.replica, node)?.report;
    Some(report.records())
}

/// Checks that the nodes have the memory and disk space to raise each replica's idempotency window from `old_keys` to
/// `new_keys`. `holders` lists a node once per replica. A node that has not reported its free space passes that check.
///
/// The refusal names the number of keys that would fit.
fn check_key_capacity(
    inputs: &DecisionInputs<'_>,
    name: &str,
    holders: impl IntoIterator<Item = NodeId> + Clone,
    old_keys: u32,
    new_keys: u32,
) -> Result<(), Refusal> {
    let reported = |node| inputs.view.node(node).filter(|view| view.max_keys > 0);
    let max_keys = |node| reported(node).map_or(NODE_KEYS_MAX, |view| view.max_keys);
    let keys_of = |partition: &Partition| reserved_keys(inputs, partition);
    inputs.directory.check_key_capacity(name, holders.clone(), new_keys, max_keys, keys_of)?;
    // Keys that are promised but not stored yet will need disk space too.
    let promised = inputs.directory.reserved_keys(None, keys_of);
    let reserved = |node| {
        let keys =
            reported(node).zip(promised.get(&node)).map(|(view, all)| all.saturating_sub(view.reserved_keys_stored));
        KeyWindowLimits::disk_bytes(keys.unwrap_or_default())
    };
    let tightest = replicas_per_node(holders)
        .into_iter()
        .map(|(node, count)| (node, count, inputs.view.node(node).map_or(0, |view| view.free_bytes)))
        .filter(|(.., free)| *free > 0)
        .map(|(node, count, free)| (node, count, free.saturating_sub(reserved(node))))
        .min_by_key(|(_, count, free)| free / count);
    let Some((node, count, free)) = tightest else { return Ok(()) };
    let keys = new_keys.saturating_sub(old_keys);
    let needed = KeyWindowLimits::disk_bytes(count * u64::from(keys));
    if needed <= free {
        return Ok(());
    }
    let host = inputs.directory.node_name(node);
    let what = format!(
        "{keys} more idempotency keys in each of {count} partitions need {} MiB on {host}, which \
         has {} MiB free after reserving {} MiB for existing key windows",
        needed >> 20,
        free >> 20,
        reserved(node) >> 20,
    );
    let fits = free / count / KeyWindowLimits::disk_bytes(1) + u64::from(old_keys);
    let alternatives = format!("create fewer partitions, or add disk space on {host}");
    let action = match fits >= u64::from(KEYS_MIN_FLOOR) {
        true => format!("`--keys {fits}` fits; or {alternatives}"),
        false => alternatives,
    };
    Err(Refusal::new(Reason::InvalidArgument, what, subject(name), action))
}

/// Counts down the grace periods of deleted topics and of pending settings.
///
/// The observer leader measures it on its monotonic clock and logs it in steps. Time since the last step is lost with
/// the leader. Data may therefore stay longer than configured, but no wall clock can shorten the period (protocol W5).
#[derive(Debug, Default)]
pub struct GraceTimers {
    /// The start of the time that is not logged yet, by topic and start of the grace period.
    unlogged_since: BTreeMap<(TopicId, LogTime), BootTime>,
}

impl GraceTimers {
    pub fn reset(&mut self) {
        self.unlogged_since.clear();
    }

    /// Logs the steps that are due.
    pub fn on_round(&mut self, ctx: &mut Context<'_>) {
        let topics = ctx.directory().topics().chain(ctx.directory().deleted_topics());
        let running: Vec<_> = topics.filter_map(|topic| Some((topic.id, topic.grace_period()?))).collect();
        let previous = std::mem::take(&mut self.unlogged_since);
        for (topic, GracePeriod { at, remaining: left }) in running {
            let since = previous.get(&(topic, at)).copied().unwrap_or(ctx.now);
            // The command stores whole milliseconds.
            let by = Duration::from_millis(u64::try_from(ctx.now.since(since).as_millis()).unwrap_or(u64::MAX));
            let logged = by >= left.min(GRACE_LOG_INTERVAL)
                && ctx.propose(
                    CommandKind::Topic(TopicCommand::AdvanceGracePeriod { topic, started: at, elapsed: by }),
                    Pending::Detached,
                );
            self.unlogged_since.insert((topic, at), if logged { since + by } else { since });
        }
    }
}
