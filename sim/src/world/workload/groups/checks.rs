//! Passes the replicas' and the observers' state to the checkers of consumer groups.

use quorate_proto::ids::{NodeId, Offset};

use crate::checker::groups::{delivery, Cursor};
use crate::checker::min_coverage;
use crate::hosts::CONSUMER_GROUPS;
use crate::world::{World, TOPIC};

impl World {
    /// Checks the replicas on a node whose applied index has changed.
    pub(crate) fn check_offset_stores(&mut self, id: NodeId) {
        let Some((plan, process)) = self.plan.consumers.as_ref().zip(self.nodes[&id].process.as_ref()) else { return };
        let result = self.groups.iter().try_for_each(|partition| {
            let Some(state) = process.core.state_machine(*partition) else { return Ok(()) };
            let index = state.applied().0;
            if self.consumers.checked.insert((id, *partition), index) == Some(index) {
                return Ok(());
            }
            if self.now <= self.plan.stop {
                let due = self.consumers.due.entry(*partition).or_default();
                *due = state.high_watermark().max(*due);
            }
            self.checkers.groups.on_state(self.now, (*partition, id), state, plan.until_consumed)
        });
        self.check(result);
    }

    /// Checks the groups in an observer's directory.
    pub(crate) fn check_group_directory(&mut self, id: NodeId) {
        let Some(process) = self.observers[&id].process.as_ref().filter(|_| self.plan.consumers.is_some()) else {
            return;
        };
        let directory = process.core.directory();
        let Some(topic) = directory.topic_by_name(TOPIC) else { return };
        let holds = |id, partition, epoch| {
            let members = self.consumers.hosts.values().filter_map(|host| host.process.as_ref());
            let mut owned = members.filter(|member| member.id == id).flat_map(|member| member.core.status());
            owned.any(|status| (status.partition, status.epoch) == (partition, epoch))
        };
        let result = self.checkers.groups.on_directory(self.now, directory, topic, holds);
        self.check(result);
    }

    /// The groups that must have consumed a partition by the end of the run, and up to which offset.
    fn due_cursors(&self) -> Vec<(Cursor, Offset)> {
        let serving =
            self.groups.iter().filter(|partition| self.checkers.serving.holder(self.now, **partition).is_some());
        let due = serving.filter(|_| self.healed.is_some()).filter_map(|id| Some((*id, *self.consumers.due.get(id)?)));
        let cursor = |partition, group: &str| Cursor { partition, group: group.parse().expect("a valid name") };
        due.flat_map(|(partition, end)| CONSUMER_GROUPS.map(|group| (cursor(partition, group), end))).collect()
    }

    pub(crate) fn groups_are_drained(&self) -> bool {
        self.plan.consumers.is_none()
            || self
                .due_cursors()
                .iter()
                .all(|(cursor, end)| delivery::is_drained(self.checkers.groups.newest(cursor), *end))
    }

    /// The checks at the end of a run.
    pub(crate) fn check_consumers(&mut self) {
        let Some(plan) = &self.plan.consumers else { return };
        self.coverage.add("trims of consumed records", u64::from(plan.until_consumed) * self.coverage.get("trims"));
        let [resets, undos, deletions] = self.checkers.groups.resets.counts();
        self.coverage.add("group resets", resets);
        self.coverage.add("group undos", undos);
        self.coverage.add("group deletions", deletions);
        for (cursor, end) in self.due_cursors() {
            let (checkers, state) = (&self.checkers.groups, self.checkers.groups.newest(&cursor));
            let applied = checkers.resets.check_applied(self.now, &cursor, state);
            self.check(applied.and_then(|()| delivery::check_drained(self.now, &cursor, state, end)));
            self.coverage.count("groups drained");
        }
        self.check(min_coverage::check_consumers(self.now, &self.coverage));
    }
}
