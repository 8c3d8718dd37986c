//! What becomes of a topic after its creation.
//!
//! ```text
//!  live ── Delete ─► deleted: no name, no routes, no client ── 72 h of Age ─► purged: replicas retired, nothing is left
//!    ▲                     │
//!    └────── Restore ──────┘
//! ```
//! A deleted topic's partitions go on: they have leaders, and lost replicas are repaired. So a restored topic is served at
//! once, and is as safe as it was.

use std::collections::BTreeSet;

use quorate_proto::control::Retention;
use quorate_proto::ids::{GroupId, NodeId, OperationId, ReplicaId, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::AuditRecord;

use super::apply::ApplyResult;
use super::{Applied, Deletion, Directory, Topic, TopicCommand, MAX_PURGED_REPLICAS};

impl Directory {
    /// Topics that are deleted and can be restored.
    pub fn deleted_topics(&self) -> impl Iterator<Item = &Topic> {
        self.topics.values().filter(|topic| topic.deleted.is_some())
    }

    /// The partition's topic is deleted: no client misses its leader.
    #[must_use]
    pub fn is_deleted(&self, group: GroupId) -> bool {
        let topic = self.partitions.get(&group).and_then(|partition| self.topics.get(&partition.topic));
        topic.is_some_and(|topic| topic.deleted.is_some())
    }

    /// The one deleted topic that is meant by its name, and by its id where several had that name.
    ///
    /// # Errors
    /// There is none, or more than one.
    pub fn deleted_topic_by_name(&self, name: &str, id: Option<TopicId>) -> Result<&Topic, Refusal> {
        let mut found = self.deleted_topics().filter(|t| t.name == name && id.is_none_or(|id| t.id == id));
        let refuse = |reason, what: String, action: &str| Refusal::new(reason, what, format!("topic {name}"), action);
        let first = found.next().ok_or_else(|| {
            let action = "see `quorate topic list --deleted`; data are kept for 72 h after a deletion";
            refuse(Reason::UnknownTopic, "no deleted topic of this name can be restored".to_owned(), action)
        })?;
        let others: Vec<String> = found.map(|topic| topic.id.to_string()).collect();
        if others.is_empty() {
            return Ok(first);
        }
        let what = format!("{} deleted topics had this name: {}, {}", others.len() + 1, first.id, others.join(", "));
        Err(refuse(
            Reason::InvalidArgument,
            what,
            "name one by `--id`; `quorate topic list --deleted` tells them apart",
        ))
    }

    /// Replicas of the node whose topics are gone for good.
    pub(super) fn purged_on(&self, node: NodeId) -> impl Iterator<Item = (GroupId, ReplicaId)> + '_ {
        self.purged.iter().filter(move |(.., on)| *on == node).map(|(group, replica, _)| (*group, *replica))
    }

    pub(super) fn topic_command(&mut self, at: LogTime, operation: OperationId, command: TopicCommand) -> ApplyResult {
        if self.has_applied_operation(operation) {
            return Ok(Applied::Unchanged);
        }
        let id = command.topic();
        let Some(topic) = self.topics.get_mut(&id) else {
            let action = "see `quorate topic list`, also with `--deleted`";
            return Err(Refusal::new(Reason::UnknownTopic, "there is no such topic any more", id.to_string(), action));
        };
        let name = topic.name.clone();
        let record = |principal, verb: &str, arguments, effect| AuditRecord {
            at_us: at.0,
            principal,
            operation: verb.to_owned(),
            subject: name.clone(),
            arguments,
            effect,
            ..AuditRecord::default()
        };
        let record = match (command, topic.deleted) {
            (TopicCommand::Alter { change, principal, .. }, None) => {
                let before = topic.retention;
                topic.retention = change.apply_to(before);
                let keys = |kept: Retention| kept.key_window_limits().min;
                let effect = match keys(before) == keys(topic.retention) {
                    true => format!("records are kept {}; before: {before}", topic.retention),
                    false => {
                        let (now, before) = (keys(topic.retention), keys(before));
                        format!(
                            "records are kept {}, at least {now} keys a partition; before: {before}",
                            topic.retention
                        )
                    }
                };
                record(principal, "topic alter", String::new(), effect)
            }
            (TopicCommand::Delete { grace_period, principal, effect, .. }, None) if !grace_period.is_zero() => {
                topic.deleted = Some(Deletion { at, remaining: grace_period });
                self.topic_ids.remove(&name);
                record(principal, "topic delete", id.to_string(), effect)
            }
            (TopicCommand::Restore { principal, .. }, Some(_)) => {
                if let Some(other) = self.topic_ids.get(&name) {
                    let what = format!("another topic has its name now ({other})");
                    let action = "delete that one first, or leave this one deleted";
                    return Err(Refusal::new(Reason::AlreadyExists, what, format!("topic {name}"), action));
                }
                topic.deleted = None;
                self.topic_ids.insert(name.clone(), id);
                record(principal, "topic restore", id.to_string(), "it is served again".to_owned())
            }
            (TopicCommand::AdvanceGracePeriod { elapsed: by, .. }, Some(deleted)) => {
                let left = deleted.remaining.saturating_sub(by);
                topic.deleted = Some(Deletion { remaining: left, ..deleted });
                if left.is_zero() {
                    self.purge(at, id);
                }
                return Ok(Applied::TopicChanged);
            }
            // It was deleted, or restored, a moment ago.
            _ => return Ok(Applied::Unchanged),
        };
        self.record_audit(record);
        self.operations.insert(operation);
        self.bump_topology();
        Ok(Applied::TopicChanged)
    }

    /// The topic is gone for good; its nodes are told to delete the data.
    fn purge(&mut self, at: LogTime, id: TopicId) {
        let Some(topic) = self.topics.remove(&id) else { return };
        let groups: BTreeSet<GroupId> = topic.groups.into_iter().collect();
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
