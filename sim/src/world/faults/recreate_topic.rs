//! Deletes the topic and re-creates it with the same name.

use std::time::Duration;

use quorate_client::core::routes::TopicRoutes;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::ids::{OperationId, RaftGroupId};

use crate::checker::delivery::topic_isolation;
use crate::plan::Fault;
use crate::world::{Event, World, TOPIC};

/// Retry delay while no observer can produce a deletion plan.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl World {
    /// Adopts the topic's groups from an observer's directory if they are newer. Group IDs increase with creation time.
    pub(crate) fn learn_groups(&mut self, groups: &[RaftGroupId]) {
        if groups.first() <= self.groups.first() {
            return;
        }
        if !self.groups.is_empty() {
            self.coverage.count("topics re-created");
            self.coverage.count("effective faults");
        }
        self.log(format_args!("the topic's partitions are {groups:?}"));
        self.groups = groups.to_vec();
        self.next_topic_id += 1;
    }

    /// The operator gets a deletion plan and applies it.
    pub(crate) fn delete_topic(&mut self) {
        let plan = self.observers.values().find_map(|observer| {
            let core = &observer.process.as_ref()?.core;
            core.deletion_plan(observer.clock.read(self.now), TOPIC).ok()
        });
        let Some(plan) = plan else {
            if self.healed.is_none() {
                self.after(RETRY_DELAY, Event::Fault(Fault::DeleteTopic));
            }
            return;
        };
        let operation = OperationId(u128::from(self.fresh_id()) << 64);
        let (name, plan) = (TOPIC.to_owned(), plan.token);
        self.send_admin_request(&AdminRequest::DeleteTopic { name, plan, operation });
    }

    /// Aborts the client's producer if the routes show a new topic with the same name.
    pub(crate) fn abort_if_recreated(&mut self, routes: &TopicRoutes) {
        if self.client.topics.last().is_none_or(|(id, _)| *id == routes.id) {
            return;
        }
        self.orphan_streams();
        let mut out = Vec::new();
        self.client.abort_producer(&mut out);
        self.client_effects([out, Vec::new()]);
    }

    /// Checks at the end of a run that each topic has only its own records.
    pub(crate) fn check_topic_isolation(&mut self) {
        for (number, (topic, groups)) in self.client.topics.clone().into_iter().enumerate() {
            for group in groups {
                let log = self.checkers.offsets.log(group);
                if number + 1 < self.client.topics.len() {
                    self.coverage.add("records of deleted topics", log.len() as u64);
                }
                let result = topic_isolation::check(self.now, topic, group, &log, &self.client.sent_to);
                self.check(result);
            }
        }
    }
}
