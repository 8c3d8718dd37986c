//! Requests that create, alter, delete and restore topics, and the timers that purge deleted ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::directory::{
    place_partitions, replicas_per_node, CommandKind, Deletion, Directory, Topic, TopicCommand, MAX_PARTITIONS,
};
use quorate_proto::control::{KeyWindowLimits, Retention, RetentionChange};
use quorate_proto::ids::{NodeId, RaftGroupId, TopicId};
use quorate_proto::limits::{KEYS_MIN_FLOOR, NODE_KEYS_MAX};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::slot::Partitioner;
use quorate_proto::tiering::Recovery;
use quorate_proto::time::{BootTime, LogTime};

use super::feature_level;
use crate::arbiter::DecisionInputs;
use crate::observer::context::{AdminCall, Context, SharedState};
use crate::observer::health::DiskHealth;
use crate::observer::log::Pending;
use crate::observer::nodes::Sessions;
use crate::observer::plan_token;

/// The elapsed grace period of a deleted topic is logged at least this often.
const PURGE_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// A topic to be created.
pub struct NewTopic {
    pub name: String,
    pub id: TopicId,
    pub partitions: u32,
    pub retention: Retention,
    pub partitioner: Partitioner,
    pub recovery: Option<Recovery>,
}

/// The preview of a topic's deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionPlan {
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
        check_key_capacity(
            &ctx.inputs(),
            &name,
            placements.iter().flatten().copied(),
            0,
            retention.key_window_limits().min,
        )?;
        placements
    };
    feature_level::finalize_before_first_topic(ctx);
    let command =
        CommandKind::CreateTopic { name, topic: id, partitions: placements, retention, partitioner, recovery };
    ctx.propose_admin(call, command, &subject)
}

pub fn alter(ctx: &mut Context<'_>, call: AdminCall, name: &str, change: RetentionChange) -> Result<(), Refusal> {
    let topic = live_topic(ctx, name)?;
    let sets_local_limit = change.local_age.flatten().is_some() || change.local_bytes.flatten().is_some();
    if sets_local_limit && !change.apply_to(topic.retention).tiered {
        return Err(not_tiered(name));
    }
    let old_keys = topic.retention.key_window_limits().min;
    // A reduction is always accepted, even if the nodes are over their capacity.
    if let Some(new_keys) = change.keys.filter(|keys| *keys > old_keys) {
        let partitions = topic.groups.iter().filter_map(|group| ctx.directory().partition(*group));
        let holders = partitions.flat_map(|partition| partition.replicas.iter().map(|(_, node)| *node));
        check_key_capacity(&ctx.inputs(), name, holders, old_keys, new_keys)?;
    }
    let command = TopicCommand::Alter { topic: topic.id, change };
    ctx.propose_admin(call, CommandKind::Topic(command), &subject(name))
}

pub fn deletion_plan(state: &SharedState, now: BootTime, name: &str) -> Result<DeletionPlan, Refusal> {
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
    Ok(DeletionPlan { token: plan_token::issue(&basis, state.clock.read(now)), effect, topic: topic.id, basis })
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
    inputs.directory.check_key_capacity(name, holders.clone(), new_keys, max_keys)?;
    // Keys that are promised but not stored yet will need disk space too.
    let promised = inputs.directory.reserved_keys(None);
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

/// Counts down the grace period of deleted topics.
///
/// The observer leader measures it on its monotonic clock and logs it in steps. Time since the last step is lost with
/// the leader. Data may therefore stay longer than configured, but no wall clock can shorten the period (protocol W5).
#[derive(Debug, Default)]
pub struct PurgeTimers {
    /// The start of the time that is not logged yet, by topic and deletion time.
    unlogged_since: BTreeMap<(TopicId, LogTime), BootTime>,
}

impl PurgeTimers {
    pub fn reset(&mut self) {
        self.unlogged_since.clear();
    }

    /// Logs the steps that are due.
    pub fn on_round(&mut self, ctx: &mut Context<'_>) {
        let deleted: Vec<(TopicId, Deletion)> =
            ctx.directory().deleted_topics().filter_map(|topic| Some((topic.id, topic.deleted?))).collect();
        let previous = std::mem::take(&mut self.unlogged_since);
        for (topic, Deletion { at, remaining: left }) in deleted {
            let since = previous.get(&(topic, at)).copied().unwrap_or(ctx.now);
            // The command stores whole milliseconds.
            let by = Duration::from_millis(u64::try_from(ctx.now.since(since).as_millis()).unwrap_or(u64::MAX));
            let logged = by >= left.min(PURGE_LOG_INTERVAL)
                && ctx.propose(
                    CommandKind::Topic(TopicCommand::AdvanceGracePeriod { topic, elapsed: by }),
                    Pending::Detached,
                );
            self.unlogged_since.insert((topic, at), if logged { since + by } else { since });
        }
    }
}
