//! What must hold at the end of a run.

use std::time::Duration;

use quorate_consensus::policy::Policy;
use quorate_proto::control::Role;
use quorate_proto::ids::{GroupId, NodeId, PartitionNo};

use super::{World, OBSERVERS, PARTITIONS};
use crate::checker::{calm, caught_up, copies, floor, linear, liveness, order, slow_links};
use crate::plan::{Fault, Mode};
use crate::time::Instant;

/// After a fault that stays, the others serve again within this (silent host and one-way cuts 2.0 s, Timelines), with a
/// second of the run's own coarseness.
const SERVE_AGAIN: Duration = Duration::from_millis(3_000);
/// Without observers the lease ends first: 7.75 s, then 2.0 s, and the same coarseness.
const SERVE_AGAIN_BY_LEASE: Duration = Duration::from_millis(11_000);
/// One-way cuts: nothing is acknowledged for 2.0 s at most in 99 of 100 runs (Timelines), and never for longer than this.
const PAUSE: Duration = Duration::from_millis(2_250);
/// After everything healed.
const SERVE_HEALED: Duration = Duration::from_secs(15);
/// Of the records sent last, one this old at most must be acknowledged …
const SLACK: Duration = Duration::from_millis(500);
/// … or this old where the leader refuses `BUSY`: what waited during the faults goes first.
const TIGHT_SLACK: Duration = Duration::from_millis(4_000);

/// After the last outcome: followers apply what it was about, and everything is compared.
const AFTERMATH: Duration = Duration::from_millis(1_000);

impl<P: Policy> World<P> {
    /// Everything that was sent has its outcome, and nothing else is awaited.
    pub(crate) fn is_over(&mut self) -> bool {
        if self.now < self.plan.stop || self.awaits_members() {
            return false;
        }
        if self.client.waiting() > 0 || !self.questions.all_decided() || self.is_starting() || self.healed.is_none() {
            self.settled = None;
            return false;
        }
        let settled = *self.settled.get_or_insert(self.now);
        self.now >= settled + AFTERMATH
    }

    pub(crate) fn finish(&mut self) {
        self.coverage.add("acknowledged", self.client.acknowledged);
        self.coverage.add("unresolved", self.client.unresolved);
        self.coverage.add("copies answered", self.client.duplicates);
        self.coverage.add("cut messages", self.net.dropped_by_cut);
        self.coverage.add("digests compared", self.checkers.digests.count() as u64);
        self.coverage.add("faults that bit", u64::from(self.net.dropped_by_cut > 0));
        if self.violation.is_some() {
            return;
        }
        for (_, groups) in self.client.topics.clone() {
            groups.into_iter().for_each(|group| self.check_partition(group));
        }
        self.groups.clone().into_iter().for_each(|group| self.check_kept(group));
        self.check_namesakes();
        self.check_ageing();
        self.check_source();
        self.check_liveness();
        self.check_slow_links();
        self.check_decided();
        self.check_caught_up();
        self.check_members();
        let result = match self.mode {
            Mode::Quiet => calm::check(self.now, &self.coverage, PARTITIONS, OBSERVERS.len() as u64),
            _ => floor::check(self.now, &self.coverage, PARTITIONS),
        };
        self.check(result);
    }

    fn check_partition(&mut self, group: GroupId) {
        let (now, checkers) = (self.now, &self.checkers);
        // Applied entries are committed, so all of them together hold every promise.
        let log = checkers.offsets.log(group);
        let client = &self.client;
        let append = |offset, value: &bytes::Bytes| {
            let began = client.began.get(value).copied().unwrap_or_default();
            linear::Append { began, ended: checkers.durable.first(group, offset) }
        };
        let results = [
            checkers.durable.check(now, group, &log),
            copies::check(now, group, &log, &client.refused),
            checkers.fates.check(now, group, &log),
            order::check(now, group, &log, &client.raced),
            checkers.linear.check(now, group, &log, append),
        ];
        for result in results {
            self.check(result);
        }
    }

    /// Of every partition that is served: all members that run and are sound.
    fn check_caught_up(&mut self) {
        if self.healed.is_none() {
            return;
        }
        for no in 0..PARTITIONS {
            let Some(group) = self.group_of(PartitionNo(no)) else { continue };
            let Some(leader) = self.checkers.serving.holder(self.now, group) else { continue };
            let end = |id: NodeId| self.nodes[&id].process.as_ref()?.core.range(group).map(|(.., high)| high);
            let Some(high) = end(leader) else { continue };
            let members = self.data_nodes().iter().copied().filter(|id| self.ought_to_have_all(*id, group));
            let members: Vec<_> = members.map(|id| (id, end(id).unwrap_or_default())).collect();
            self.coverage.add("members that caught up", members.len() as u64);
            let result = caught_up::check(self.now, group, high, members);
            self.check(result);
        }
    }

    /// A member that runs, and nothing that was done to its disk excuses it.
    fn ought_to_have_all(&self, id: NodeId, group: GroupId) -> bool {
        let node = &self.nodes[&id];
        let status = node.process.as_ref().and_then(|process| process.core.partition(group, node.clock.read(self.now)));
        let Some(report) = status.map(|status| status.report) else { return false };
        // A host put back may have forgotten what it had told nobody but its leader: it is set aside, and made anew after 30 s (M1).
        // These runs end before.
        let forgot = self.mode == Mode::PutBack && report.role == Role::Quarantined;
        let excused = self.awaits_members() && (report.role == Role::Quarantined || node.known_damage(group).is_some());
        !report.learner && !report.suspect_log && !excused && !forgot
    }

    fn check_slow_links(&mut self) {
        let Some(began) = self.fault_began.filter(|_| self.mode == Mode::SlowLinks) else { return };
        let Some(victim) = self.slow_leader else {
            self.coverage.count("slow leaders that stayed");
            return self.check(slow_links::stayed(self.now, &self.coverage));
        };
        for group in self.groups.clone() {
            let leader = self.checkers.serving.holder(self.now, group);
            let changed = self.changed_at.get(&group).copied().unwrap_or_default();
            self.check(slow_links::moved(self.now, group, (victim, began), (leader, changed)));
        }
    }

    fn check_liveness(&mut self) {
        let bound = match (self.healed, self.fault_began, self.mode) {
            (Some(at), ..) => at + SERVE_HEALED,
            (None, Some(at), Mode::Deaf) if self.leader_lost_observers() => at + SERVE_AGAIN_BY_LEASE,
            (None, Some(at), Mode::Deaf) => at + SERVE_AGAIN,
            (None, Some(at), Mode::SlowLinks) if self.slow_leader.is_some() => at + slow_links::BOUND,
            // It serves to the very end, long after the last lease.
            (None, Some(_), Mode::ReadIndex) => self.plan.end,
            _ => return,
        };
        let slack = if self.plan.tight { TIGHT_SLACK } else { SLACK };
        let due = bound.min(Instant(self.plan.stop.0 - u64::try_from(slack.as_nanos()).expect("small")));
        let mut all_serve = true;
        for no in 0..PARTITIONS {
            let partition = PartitionNo(no);
            // Only where disks are lost or damaged may nobody be left who can be elected.
            if self.healed.is_some() && self.awaits_members() && !self.could_serve(partition) {
                self.coverage.count("left without a majority");
                self.check_told(partition);
                all_serve = false;
                continue;
            }
            let served = self.client.last_ack_sent.get(&partition).copied().unwrap_or_default();
            let result = liveness::check(self.now, partition, served, due);
            if self.mode == Mode::ReadIndex && self.healed.is_none() && result.is_ok() {
                self.coverage.count("served without a lease");
            }
            self.check(result);
            if self.mode == Mode::Deaf {
                let pause = self.client.pauses.get(&partition).copied().unwrap_or_default();
                self.check(liveness::paused(self.now, partition, pause, PAUSE));
            }
        }
        if self.healed.is_some() && all_serve && !self.plan.tight {
            let result = liveness::settled(self.now, self.client.waiting(), || self.client.waits_for());
            self.check(result);
        }
    }

    /// What the leading observer says of a partition in which nobody can be elected.
    fn check_told(&mut self, partition: PartitionNo) {
        let Some(group) = self.group_of(partition).filter(|group| self.is_between_memberships(*group)) else { return };
        let says = self.observers.values().find_map(|observer| {
            let core = observer.process.as_ref().map(|process| &process.core).filter(|core| core.is_leading())?;
            core.why(group, observer.clock.read(self.now))
        });
        if let Some(explanation) = says {
            self.check(liveness::told(self.now, partition, explanation.state));
        }
    }

    /// Two live, unsuspected replicas, whose memberships let them elect; or all three, whatever their logs lost (B2).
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

    /// The shell takes the marker of a suspect log away (B2): for every later start, whatever happens until then.
    pub(crate) fn trust_log_again(&mut self, id: NodeId) {
        let node = &self.nodes[&id];
        let clock = node.clock.read(self.now);
        if node.suspect && node.process.as_ref().is_some_and(|process| process.core.trusts_its_log(clock)) {
            self.node_mut(id).suspect = false;
            self.coverage.count("suspicions cleared");
        }
    }

    fn leader_lost_observers(&self) -> bool {
        self.plan.faults.iter().any(|(_, fault)| matches!(fault, Fault::CutObservers { .. }))
    }
}
