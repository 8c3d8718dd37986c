//! Applies the commands that alter, delete, restore and purge a topic.
//!
//! ```text
//!  live ── Delete ─► deleted: hidden from clients ── grace period (72 h) ─► purged: replicas are deleted
//!    ▲                     │
//!    └────── Restore ──────┘
//! ```
//! The partitions of a deleted topic still have leaders, and their lost replicas are repaired. A restored topic is
//! therefore served immediately and is fully replicated.
//!
//! A setting that keeps less has a grace period too, unless its caller has confirmed a plan (protocol W7).

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::control::{Retention, RetentionChange};
use quorate_proto::ids::{NodeId, OperationId, RaftGroupId, ReplicaId, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::outcome::ApplyResult;
use super::{Applied, Directory, GracePeriod, PendingSettings, Topic, TopicCommand, MAX_PURGED_REPLICAS};
use crate::rule::Rule;

/// The number of purged topics retained. If one is evicted during an outage of the object store, its objects stay.
const MAX_PURGED_TOPICS: usize = 4_096;

impl Directory {
    /// Topics that are deleted and can be restored.
    pub fn deleted_topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| topic.deleted.is_some())
    }

    /// Whether the partition's topic is deleted. No client then depends on its leader.
    #[must_use]
    pub fn is_deleted(&self, group: RaftGroupId) -> bool {
        let topic = self.partitions.get(&group).and_then(|partition| self.topics.get(&partition.topic));
        topic.is_some_and(|topic| topic.deleted.is_some())
    }

    /// Finds a deleted topic by name. `id` selects one if several had that name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if none matches; `INVALID_ARGUMENT` if several do.
    pub fn deleted_topic_by_name(&self, name: &str, id: Option<TopicId>) -> Result<&Topic, Refusal> {
        let mut found = self.deleted_topics().filter(|t| t.name == name && id.is_none_or(|id| t.id == id));
        let refuse = |reason, what: String, action: &str| Refusal::new(reason, what, format!("topic {name}"), action);
        let first = found.next().ok_or_else(|| {
            let action = "see `quorate topic list --deleted`; data is retained for 72 h after a deletion";
            refuse(Reason::UnknownTopic, "no deleted topic with this name can be restored".to_owned(), action)
        })?;
        let others: Vec<String> = found.map(|topic| topic.id.to_string()).collect();
        if others.is_empty() {
            return Ok(first);
        }
        let what = format!("{} deleted topics had this name: {}, {}", others.len() + 1, first.id, others.join(", "));
        Err(refuse(Reason::InvalidArgument, what, "select one with `--id`; see `quorate topic list --deleted`"))
    }

    /// The purged topics, oldest first. The data nodes delete their objects (protocol T4).
    pub fn purged_topics(&self) -> impl Iterator<Item = TopicId> + '_ {
        self.purged_topics.iter().copied()
    }

    /// The node's replicas of purged topics.
    pub(super) fn purged_on(&self, node: NodeId) -> impl Iterator<Item = (RaftGroupId, ReplicaId)> + '_ {
        self.purged.iter().filter(move |(.., on)| *on == node).map(|(group, replica, _)| (*group, *replica))
    }

    /// Adds to `effect` what only the state can tell, for the audit log.
    pub(super) fn topic_command(
        &mut self,
        at: LogTime,
        operation: OperationId,
        command: TopicCommand,
        effect: &mut String,
    ) -> ApplyResult {
        if self.has_applied_operation(operation) {
            return Ok(Applied::Unchanged);
        }
        let id = command.topic();
        let Some(topic) = self.topics.get_mut(&id) else {
            let action = "see `quorate topic list`, also with `--deleted`";
            return Err(Refusal::new(Reason::UnknownTopic, "the topic no longer exists", id.to_string(), action));
        };
        let name = topic.name.clone();
        match (command, topic.deleted) {
            (TopicCommand::Alter { change, grace_period, .. }, None) => {
                let before = topic.requested_settings();
                alter(topic, change, GracePeriod { at, remaining: grace_period });
                *effect = describe_change(before, topic.requested_settings());
                if let Some(pending) = topic.pending {
                    let hours = pending.grace_period.remaining.as_secs().div_ceil(3600);
                    *effect += &format!("; the stricter settings are enforced in {hours} h, unless they are undone");
                }
            }
            (TopicCommand::Alter { .. }, Some(_)) => {
                let action = "see `quorate topic list --deleted`";
                return Err(Refusal::new(
                    Reason::UnknownTopic,
                    "the topic was deleted",
                    format!("topic {name}"),
                    action,
                ));
            }
            (TopicCommand::Purge { .. }, Some(_)) => self.purge(at, id),
            (TopicCommand::Purge { .. }, None) => {
                let action = "delete it first";
                return Err(Refusal::new(Reason::PlanStale, "the topic was restored", format!("topic {name}"), action));
            }
            (TopicCommand::Delete { grace_period, .. }, None) if !grace_period.is_zero() => {
                topic.deleted = Some(GracePeriod { at, remaining: grace_period });
                self.topic_ids.remove(&name);
                self.consumer_groups.on_topic_deleted(id);
                *effect += &format!(" Its ID is {id}.");
            }
            (TopicCommand::Restore { .. }, Some(_)) => {
                if let Some(other) = self.topic_ids.get(&name) {
                    let what = format!("another topic now has this name ({other})");
                    let action = "delete the other topic first, or leave this one deleted";
                    return Err(Refusal::new(Reason::AlreadyExists, what, format!("topic {name}"), action));
                }
                topic.deleted = None;
                self.topic_ids.insert(name.clone(), id);
                *effect = format!("the topic with ID {id} is served again");
            }
            (TopicCommand::AdvanceGracePeriod { started, elapsed, .. }, _) => {
                return Ok(self.advance_grace_period(at, id, started, elapsed));
            }
            // A concurrent command has already deleted or restored the topic.
            _ => return Ok(Applied::Unchanged),
        }
        self.operations.insert(operation);
        self.bump_topology();
        Ok(Applied::TopicChanged)
    }

    fn advance_grace_period(&mut self, at: LogTime, id: TopicId, started: LogTime, elapsed: Duration) -> Applied {
        let Some(topic) = self.topics.get_mut(&id) else { return Applied::Unchanged };
        let period = topic.deleted.as_mut().or(topic.pending.as_mut().map(|pending| &mut pending.grace_period));
        let Some(period) = period.filter(|period| period.at == started) else { return Applied::Unchanged };
        period.remaining = period.remaining.saturating_sub(elapsed);
        if !period.remaining.is_zero() {
            return Applied::TopicChanged;
        }
        if topic.deleted.is_some() {
            self.purge(at, id);
        } else if let Some(pending) = topic.pending.take() {
            topic.retention = pending.settings;
            self.bump_topology();
        }
        Applied::TopicChanged
    }

    /// Removes the topic permanently. The next assignments tell its nodes to delete the data.
    fn purge(&mut self, at: LogTime, id: TopicId) {
        let Some(topic) = self.topics.remove(&id) else { return };
        self.consumer_groups.on_topic_purged(id);
        if self.purged_topics.len() == MAX_PURGED_TOPICS {
            self.purged_topics.pop_front();
        }
        self.purged_names.retain(|name| *name != topic.name);
        if self.purged_names.len() == MAX_PURGED_TOPICS {
            self.purged_names.pop_front();
        }
        self.purged_names.push_back(topic.name);
        self.purged_topics.push_back(id);
        let groups: BTreeSet<RaftGroupId> = topic.groups.into_iter().collect();
        for partition in groups.iter().filter_map(|group| self.partitions.remove(group)) {
            let replicas = partition.all_replicas().chain(partition.retired.iter().copied());
            self.purged.extend(replicas.map(|(replica, node)| (partition.group, replica, node)));
        }
        let surplus = self.purged.len().saturating_sub(MAX_PURGED_REPLICAS);
        self.purged.drain(..surplus);
        for task in self.tasks.iter_mut().filter(|task| task.ended_at.is_none() && groups.contains(&task.group)) {
            task.ended_at = Some(at);
            task.cancel_reason = "the topic was deleted".to_owned();
        }
        self.bump_topology();
    }
}

/// Enforces at once whatever keeps more, and the rest after the grace period. Without a grace period, only the settings
/// that the change names are enforced at once, so it never confirms an earlier change of other settings.
fn alter(topic: &mut Topic, change: RetentionChange, new_period: GracePeriod) {
    let before = topic.requested_settings();
    let settings = change.apply_to(before);
    let is_confirmed = new_period.remaining.is_zero() || !Rule::RetentionGracePeriod.is_enforced();
    let protected = if is_confirmed { change.apply_to(topic.retention) } else { topic.retention };
    let restarts = !is_confirmed && settings.keeps_less_than(before);
    let grace_period = topic.pending.filter(|_| !restarts).map_or(new_period, |pending| pending.grace_period);
    topic.retention = settings.keeping_all_of(protected);
    topic.pending = (topic.retention != settings).then_some(PendingSettings { settings, grace_period });
}

/// The effect of `topic alter`, for its plan and its audit record: the limits for records, and each other setting that
/// changes.
#[must_use]
pub fn describe_change(before: Retention, after: Retention) -> String {
    let others = |kept: Retention| {
        [
            ("retain until consumed", kept.until_consumed.to_string()),
            ("minimum keys per partition", kept.key_window_limits().min.to_string()),
            ("trace history", kept.describe_trace_history()),
            ("tiered storage", kept.describe_tiering()),
        ]
    };
    let mut effect = format!("records are kept {after}; before: {before}");
    for ((name, old), (_, new)) in others(before).into_iter().zip(others(after)) {
        if old != new {
            effect += &format!("; {name}: {new} (before: {old})");
        }
    }
    effect
}
