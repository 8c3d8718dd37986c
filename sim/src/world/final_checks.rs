//! The checks at the end of a run.

use std::time::Duration;

use quorate_proto::control::Role;
use quorate_proto::ids::{NodeId, PartitionNo, RaftGroupId};

use super::{World, OBSERVERS, PARTITIONS};
use crate::checker::delivery::{duplicates, linearizability, ordering};
use crate::checker::liveness::{availability, catch_up, false_failovers, slow_links};
use crate::checker::min_coverage;
use crate::plan::{Fault, Mode};
use crate::time::Instant;

/// Bound on recovery after a permanent fault: the objective of 2.0 s, plus 1 s for the coarseness of the workload.
const RECOVERY_BOUND: Duration = Duration::from_millis(3_000);
/// Bound on recovery after the leader loses the observers: 7.75 s for the lease to expire, plus the bound above.
const LEASE_RECOVERY_BOUND: Duration = Duration::from_millis(11_000);
/// Longest allowed gap in acknowledgements after a one-way cut. The objective is 2.0 s in 99 % of runs.
const MAX_ACK_GAP: Duration = Duration::from_millis(2_250);
/// Bound on recovery after all faults have healed.
const HEALED_RECOVERY_BOUND: Duration = Duration::from_secs(15);
/// A record sent at most this long before the end of sending must be acknowledged.
const SLACK: Duration = Duration::from_millis(500);
/// The same limit in an overloaded run, where the backlog from the faults is served first.
const OVERLOADED_SLACK: Duration = Duration::from_millis(4_000);

/// Time after the last outcome for the followers to apply all entries before the final checks.
const SETTLE_TIME: Duration = Duration::from_millis(1_000);

impl World {
    /// Returns true once every record has an outcome and the cluster has had time to settle.
    pub(crate) fn is_over(&mut self) -> bool {
        if self.now < self.plan.stop || self.checks_membership() || self.plan.tiering.is_some() {
            return false;
        }
        if self.client.buffered_records() > 0
            || !self.key_requests.all_resolved()
            || self.is_starting()
            || self.healed.is_none()
            || !self.groups_are_drained()
        {
            self.settled = None;
            return false;
        }
        let settled = *self.settled.get_or_insert(self.now);
        self.now >= settled + SETTLE_TIME
    }

    pub(crate) fn finish(&mut self) {
        self.coverage.add("acknowledged", self.client.acknowledged);
        self.coverage.add("unresolved", self.client.unresolved);
        self.coverage.add("replays acknowledged", self.client.duplicates);
        self.coverage.add("cut messages", self.net.dropped_by_cut);
        self.coverage.add("digests compared", self.checkers.digests.count() as u64);
        self.coverage.add("effective faults", u64::from(self.net.dropped_by_cut > 0));
        if self.violation.is_some() {
            return;
        }
        for (_, groups) in self.client.topics.clone() {
            groups.into_iter().for_each(|group| self.check_partition(group));
        }
        self.groups.clone().into_iter().for_each(|group| self.check_retained(group));
        self.groups.clone().into_iter().for_each(|group| self.check_bucket_caught_up(group));
        self.check_topic_isolation();
        self.check_expiry_resumed();
        self.check_source();
        self.check_liveness();
        self.check_slow_links();
        self.check_resolved();
        self.check_caught_up();
        self.check_members();
        self.check_scaling();
        self.check_consumers();
        self.check_access_converged();
        let result = match self.mode {
            Mode::Quiet => false_failovers::check(self.now, &self.coverage, PARTITIONS, OBSERVERS.len() as u64),
            _ => min_coverage::check(self.now, &self.coverage, PARTITIONS),
        };
        self.check(result);
    }

    fn check_partition(&mut self, group: RaftGroupId) {
        let (now, checkers) = (self.now, &self.checkers);
        // Applied entries are committed, so their union must contain every acknowledged record.
        let log = checkers.offsets.log(group);
        let client = &self.client;
        let append = |offset, value: &bytes::Bytes| {
            let began = client.first_sent_at.get(value).copied().unwrap_or_default();
            linearizability::Append { began, ended: checkers.acknowledged.first_acknowledged_at(group, offset) }
        };
        let results = [
            checkers.acknowledged.check(now, group, &log),
            duplicates::check(now, group, &log, &client.refused),
            checkers.key_outcomes.check(now, group, &log),
            checkers.halted_keys.check(now, group, &log, &client.raced),
            ordering::check(now, group, &log, &client.raced),
            checkers.read_history.check(now, group, self.first_offset(), &log, append),
        ];
        for result in results {
            self.check(result);
        }
    }

    /// Checks that all running, healthy members of each serving partition have caught up.
    fn check_caught_up(&mut self) {
        if self.healed.is_none() {
            return;
        }
        for no in 0..PARTITIONS {
            let Some(group) = self.group_of(PartitionNo(no)) else { continue };
            let Some(leader) = self.checkers.serving.holder(self.now, group) else { continue };
            let end = |id: NodeId| self.nodes[&id].process.as_ref()?.core.applied_range(group).map(|(.., high)| high);
            let Some(high) = end(leader) else { continue };
            let members = self.data_nodes().iter().copied().filter(|id| self.must_be_caught_up(*id, group));
            let members: Vec<_> = members.map(|id| (id, end(id).unwrap_or_default())).collect();
            self.coverage.add("members that caught up", members.len() as u64);
            let result = catch_up::check(self.now, group, high, members);
            self.check(result);
        }
    }

    /// Returns true if the member is running and no disk fault excuses it from having all records.
    fn must_be_caught_up(&self, id: NodeId, group: RaftGroupId) -> bool {
        let node = &self.nodes[&id];
        let status = node.process.as_ref().and_then(|process| process.core.partition(group, node.clock.read(self.now)));
        let Some(report) = status.map(|status| status.report) else { return false };
        // A rolled-back host may have lost entries that only its leader knew it had. It is quarantined and replaced
        // after 30 s (M1), which is after these runs end.
        let forgot = self.mode == Mode::DiskRollback && report.role == Role::Quarantined;
        let excused =
            self.checks_membership() && (report.role == Role::Quarantined || node.known_corruption(group).is_some());
        // A node that was down during its removal keeps its old replicas.
        let removed = self.newest_directory().is_some_and(|directory| directory.scaling().was_removed(node.disk_id()));
        !report.learner && !report.suspect_log && !excused && !forgot && !removed
    }

    fn check_slow_links(&mut self) {
        let Some(began) = self.fault_began.filter(|_| self.mode == Mode::SlowLinks) else { return };
        let Some(victim) = self.slow_leader else {
            self.coverage.count("slow leaders that stayed");
            return self.check(slow_links::stayed(self.now, &self.coverage));
        };
        for group in self.groups.clone() {
            let leader = self.checkers.serving.holder(self.now, group);
            let changed = self.leader_changed_at.get(&group).copied().unwrap_or_default();
            self.check(slow_links::moved(self.now, group, (victim, began), (leader, changed)));
        }
    }

    fn check_liveness(&mut self) {
        let bound = match (self.healed, self.fault_began, self.mode) {
            (Some(at), ..) => at + HEALED_RECOVERY_BOUND,
            (None, Some(at), Mode::OneWayCut) if self.leader_lost_observers() => at + LEASE_RECOVERY_BOUND,
            (None, Some(at), Mode::OneWayCut) => at + RECOVERY_BOUND,
            (None, Some(at), Mode::SlowLinks) if self.slow_leader.is_some() => at + slow_links::BOUND,
            // The leader must serve to the end, long after its last lease.
            (None, Some(_), Mode::ReadIndex) => self.plan.end,
            _ => return,
        };
        let slack = if self.plan.overloaded { OVERLOADED_SLACK } else { SLACK };
        let due = bound.min(Instant(self.plan.stop.0 - u64::try_from(slack.as_nanos()).expect("small")));
        let mut all_serve = true;
        for no in 0..PARTITIONS {
            let partition = PartitionNo(no);
            // Only modes that lose or corrupt disks may leave a partition unable to elect a leader.
            if self.healed.is_some() && self.checks_membership() && !self.could_serve(partition) {
                self.coverage.count("left without a majority");
                self.check_explanation(partition);
                all_serve = false;
                continue;
            }
            let served = self.client.last_ack_sent.get(&partition).copied().unwrap_or_default();
            let result = availability::check(self.now, partition, served, due);
            if self.mode == Mode::ReadIndex && self.healed.is_none() && result.is_ok() {
                self.coverage.count("served without a lease");
            }
            self.check(result);
            if self.mode == Mode::OneWayCut {
                let pause = self.client.pauses.get(&partition).copied().unwrap_or_default();
                self.check(availability::check_pause(self.now, partition, pause, MAX_ACK_GAP));
            }
        }
        if self.healed.is_some() && all_serve && !self.plan.overloaded {
            let result = availability::check_completed(self.now, self.client.buffered_records(), || {
                self.client.describe_buffered()
            });
            self.check(result);
        }
    }

    /// Checks the observer leader's explanation for a partition that cannot elect a leader.
    fn check_explanation(&mut self, partition: PartitionNo) {
        let Some(group) = self.group_of(partition).filter(|group| self.is_between_memberships(*group)) else { return };
        let says = self.observers.values().find_map(|observer| {
            let core = observer.process.as_ref().map(|process| &process.core).filter(|core| core.is_leading())?;
            core.explain(group, observer.clock.read(self.now))
        });
        if let Some(explanation) = says {
            self.check(availability::check_explanation(self.now, partition, explanation.state));
        }
    }

    /// Returns true if an election is possible: with two running replicas that are not suspect, or with all three (B2).
    fn could_serve(&self, partition: PartitionNo) -> bool {
        let Some(group) = self.group_of(partition) else { return true };
        let count = |trusted: bool| {
            let counts = |id: &&NodeId| {
                let node = &self.nodes[*id];
                let clock = node.clock.read(self.now);
                let status = node.process.as_ref().and_then(|process| process.core.partition(group, clock));
                status.is_some_and(|s| s.report.role != Role::Quarantined && (!trusted || !s.report.suspect_log))
            };
            self.data_nodes().iter().filter(counts).count()
        };
        (count(true) >= 2 || count(false) >= 3) && !self.is_between_memberships(group)
    }

    /// Removes the suspect-log marker once the core trusts its log again (B2). This holds for all later starts.
    pub(crate) fn clear_suspect_marker(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let clock = node.clock.read(self.now);
        if node.suspect && node.process.as_ref().is_some_and(|process| process.core.all_logs_trusted(clock)) {
            self.node_mut(id).suspect = false;
            self.coverage.count("suspect logs cleared");
        }
    }

    fn leader_lost_observers(&self) -> bool {
        self.plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::CutObservers { .. }))
    }
}
