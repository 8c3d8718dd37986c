//! What operators do with a topic after its creation: other settings, deletion by a plan, restoration (`directory/topics.rs`).
//!
//! For how long a deleted topic's data still stay is counted here, by the observer that leads, on its own monotonic clock, and
//! logged in steps. What passed since the last step is lost with it: data may stay longer, never shorter, whatever wall clocks
//! do (W5).

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::{KeysKept, RetentionChange};
use quorate_proto::ids::{NodeId, OperationId, Ticket, TopicId};
use quorate_proto::limits::{KEYS_FEWEST, NODE_KEYS_MAX};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};

use crate::observer::admin::break_glass::{minute, stands, token_at};
use crate::observer::core::{ObserverCore, Out};
use crate::observer::log::pending::Pending;
use crate::observer::ObserverEffect;
use crate::directory::{per_node, CommandKind, Deleted, Topic, TopicCommand};
use crate::policy::{Policy, Rule};

/// Logged at least this often while a topic is deleted.
const STEP: Duration = Duration::from_secs(600);

/// Since when the passing of time is not logged, by deleted topic and when it was deleted.
#[derive(Debug, Default)]
pub(in crate::observer) struct Ageing(BTreeMap<(TopicId, LogTime), BootTime>);

/// What the deletion of a topic would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletionPlan {
    /// Stands for it: give it back to execute.
    pub token: String,
    /// The effect, line by line.
    pub effect: Vec<String>,
    topic: TopicId,
    rests_on: String,
}

impl<P: Policy> ObserverCore<P> {
    /// What the deletion of a topic would do now.
    ///
    /// # Errors
    /// `NOT_LEADER`; `UNKNOWN_TOPIC`.
    pub fn deletion_plan(&self, now: BootTime, name: &str) -> Result<DeletionPlan, Refusal> {
        let topic = self.live_topic(name)?;
        let kept = self.cfg.timing.deleted_kept.as_secs().div_ceil(3600);
        let nodes: Vec<String> = self.hosts(topic);
        let short = name.strip_prefix("default/").unwrap_or(name);
        let effect = vec![
            format!("{} partitions with {} records, as last reported", topic.groups.len(), self.records(topic)),
            "No client can read or write them any more: UNKNOWN_TOPIC, at once.".to_owned(),
            "The name is free for a new topic, which knows nothing of this one.".to_owned(),
            format!("The data stay for {kept} h: `quorate topic restore {short}`."),
            format!("Then they are deleted for good, on {}.", nodes.join(", ")),
        ];
        let rests_on = format!("delete {} {} {}", self.cfg.cluster, topic.id, topic.groups.len());
        let token = token_at(&rests_on, minute(self.clock.read(now)));
        Ok(DeletionPlan { token, effect, topic: topic.id, rests_on })
    }

    fn live_topic(&self, name: &str) -> Result<&Topic, Refusal> {
        let subject = format!("topic {name}");
        if !self.leading {
            return Err(self.not_leading(subject));
        }
        self.directory.topic_named(name).ok_or_else(|| {
            let action = "check the name (`quorate topic list`)";
            Refusal::new(Reason::UnknownTopic, "there is no such topic", subject, action)
        })
    }

    /// Whether the nodes have memory and disk for `least` idempotency keys of each replica, which was promised `before` already.
    /// `holders` names a node once per replica; one that did not say what it has free is not asked.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, with the number that would fit.
    pub(in crate::observer) fn check_room(
        &self,
        name: &str,
        holders: impl IntoIterator<Item = NodeId> + Clone,
        (before, least): (u32, u32),
    ) -> Result<(), Refusal> {
        let told = |node| self.view.node(node).filter(|view| view.keys_max > 0);
        let most = |node| told(node).map_or(NODE_KEYS_MAX, |view| view.keys_max);
        self.directory.check_key_room(name, holders.clone(), least, most)?;
        let promised = self.directory.keys_promised(None);
        // Keys that were promised and have not come yet will want their room too.
        let owed = |node| {
            let keys =
                told(node).zip(promised.get(&node)).map(|(view, all)| all.saturating_sub(view.promised_keys_held));
            KeysKept::disk_bytes(keys.unwrap_or_default())
        };
        let keys = least.saturating_sub(before);
        let free = |node| self.view.node(node).map_or(0, |view| view.free_bytes);
        let known = per_node(holders).into_iter().map(|(node, count)| (node, count, free(node)));
        let left = known
            .filter(|(.., free)| *free > 0)
            .map(|(node, count, free)| (node, count, free.saturating_sub(owed(node))));
        let fewest = left.min_by_key(|(_, count, free)| free / count);
        let Some((node, count, free)) = fewest else { return Ok(()) };
        let needed = KeysKept::disk_bytes(count * u64::from(keys));
        if needed <= free {
            return Ok(());
        }
        let host = self.directory.node(node).map_or_else(|| node.to_string(), |known| known.registered.name.clone());
        let what = format!(
            "{keys} more idempotency keys in each of {count} partitions take {} MiB on {host}, which has {} MiB free \
             beside {} MiB for keys promised before",
            needed >> 20,
            free >> 20,
            owed(node) >> 20,
        );
        let fits = free / count / KeysKept::disk_bytes(1) + u64::from(before);
        let others = format!("make fewer partitions, or give {host} more room");
        let action = match fits >= u64::from(KEYS_FEWEST) {
            true => format!("`--keys {fits}` fits; or {others}"),
            false => others,
        };
        Err(Refusal::new(Reason::InvalidArgument, what, format!("topic {name}"), action))
    }

    fn hosts(&self, topic: &Topic) -> Vec<String> {
        let partitions = topic.groups.iter().filter_map(|group| self.directory.partition(*group));
        let nodes = partitions.flat_map(|p| p.all().map(|(_, node)| node).collect::<Vec<_>>());
        let named = nodes.filter_map(|node| self.directory.node(node));
        let mut names: Vec<String> = named.map(|node| node.registered.name.clone()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Records that can be read, by what the leaders said last.
    fn records(&self, topic: &Topic) -> u64 {
        let of = |group| {
            let (node, lease) = self.directory.leader_of(group)?;
            let seen = self.view.report(&self.directory, group, lease.replica, node)?;
            Some(seen.report.high_watermark.get().saturating_sub(seen.report.low_watermark.get()))
        };
        topic.groups.iter().filter_map(|group| of(*group)).sum()
    }

    /// Answers a repeated call whose first copy was applied.
    pub(in crate::observer) fn answered_before(&self, ticket: Ticket, operation: OperationId, out: &mut Out) -> bool {
        let known = self.leading && operation != OperationId::NONE && self.directory.knows_operation(operation);
        let known = known && P::keeps(Rule::CallsOnce);
        if known {
            out.push(ObserverEffect::AdminAnswer { ticket, result: Ok(self.directory.version()) });
        }
        known
    }

    pub(in crate::observer) fn alter_topic(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        (name, change): (&str, RetentionChange),
        (operation, principal): (OperationId, String),
        out: &mut Out,
    ) -> Result<(), Refusal> {
        if self.answered_before(ticket, operation, out) {
            return Ok(());
        }
        let topic = self.live_topic(name)?;
        if let Some(least) = change.keys {
            // Less always fits, also where more was promised than a node may by now.
            if least > topic.retention.keys_kept().least {
                let partitions = topic.groups.iter().filter_map(|group| self.directory.partition(*group));
                let holders = partitions.flat_map(|partition| partition.replicas.iter().map(|(_, node)| *node));
                self.check_room(name, holders, (topic.retention.keys_kept().least, least))?;
            }
        }
        let topic = topic.id;
        let command = CommandKind::Topic(TopicCommand::Alter { topic, change, principal });
        self.propose_admin(now, operation, command, ticket, format!("topic {name}"), out)
    }

    pub(in crate::observer) fn delete_topic(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        (name, token): (&str, &str),
        (operation, principal): (OperationId, String),
        out: &mut Out,
    ) -> Result<(), Refusal> {
        if self.answered_before(ticket, operation, out) {
            return Ok(());
        }
        let plan = self.deletion_plan(now, name)?;
        let subject = format!("topic {name}");
        let because = "the topic was made anew, or the plan is too old";
        stands(&plan.rests_on, token, minute(self.clock.read(now)), (&subject, because))?;
        let (keep, effect) = (self.cfg.timing.deleted_kept, plan.effect.join(" "));
        let command = TopicCommand::Delete { topic: plan.topic, keep, principal, effect };
        self.propose_admin(now, operation, CommandKind::Topic(command), ticket, subject, out)
    }

    pub(in crate::observer) fn restore_topic(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        (name, id): (&str, Option<TopicId>),
        (operation, principal): (OperationId, String),
        out: &mut Out,
    ) -> Result<(), Refusal> {
        if self.answered_before(ticket, operation, out) {
            return Ok(());
        }
        let subject = format!("topic {name}");
        if !self.leading {
            return Err(self.not_leading(subject));
        }
        let topic = self.directory.deleted_named(name, id)?.id;
        let command = CommandKind::Topic(TopicCommand::Restore { topic, principal });
        self.propose_admin(now, operation, command, ticket, subject, out)
    }

    /// Logs how much of the time passed for which data of deleted topics stay.
    pub(in crate::observer) fn age_deleted(&mut self, now: BootTime, out: &mut Out) {
        let mut steps = Vec::new();
        let mut since = BTreeMap::new();
        for topic in self.directory.deleted_topics() {
            let Some(Deleted { at, left }) = topic.deleted else { continue };
            let key = (topic.id, at);
            let from = self.ageing.0.get(&key).copied().unwrap_or(now);
            // Whole milliseconds, as they are logged.
            let by = Duration::from_millis(u64::try_from(now.since(from).as_millis()).unwrap_or(u64::MAX));
            if by >= left.min(STEP) {
                steps.push((key, from, by));
            }
            since.insert(key, from);
        }
        self.ageing = Ageing(since);
        for (key, from, by) in steps {
            let command = CommandKind::Topic(TopicCommand::Age { topic: key.0, by });
            if self.propose(now, command, Pending::Plain, out) {
                self.ageing.0.insert(key, from + by);
            }
        }
    }
}
