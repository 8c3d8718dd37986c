//! What the node tells the observers: who it is, beats, reports, leases, releases.

pub(crate) mod cached_directory;
pub(crate) mod reported;

use std::time::Duration;

use quorate_proto::control::{
    Heartbeat, Hello, LeaseAnswer, LeaseItem, LeaseRequest, ReplicaReport, SessionDown, SessionUp,
};
use quorate_proto::ids::{GroupId, NodeId};
use quorate_proto::time::BootTime;

use crate::node::core::NodeCore;
use crate::node::effect::{NodeEffect, Observers};
use crate::node::hosting::Hosted;
use crate::node::partition_replica::quiescence::Rest;
use crate::policy::Policy;

/// A release goes with every beat for so long: the observer leader that heard it may have died of the same fault.
/// Longer than the observers' own election takes; the observers take a release once, however often they hear it.
const RELEASE_REPEATED: Duration = Duration::from_secs(3);

fn tell(to: Observers, message: SessionUp) -> NodeEffect {
    NodeEffect::Session { to, message: Box::new(message) }
}

impl<P: Policy> NodeCore<P> {
    /// A session opened: who I am, what I released (the notice may have been lost), and a beat without delay.
    pub(crate) fn session_up(&mut self, observer: NodeId, now: BootTime, out: &mut Vec<NodeEffect>) {
        self.told.opened(observer);
        let to = Observers::One(observer);
        let hello = Hello { knows: self.known.version(), knows_born: self.known.born(), ..self.config.hello.clone() };
        out.push(tell(to, SessionUp::Hello(hello)));
        let live = self.partitions.values().filter_map(Hosted::live);
        out.extend(live.filter_map(|partition| partition.release_notice(now)).map(|notice| tell(to, notice)));
        self.disk.beat_soon(now);
    }

    /// A message from an observer.
    pub(crate) fn session_down(
        &mut self,
        from: NodeId,
        message: SessionDown,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        match message {
            // Its time says nothing of when it was asked for: the first beat's acknowledgement follows.
            SessionDown::Welcome { .. } => {}
            SessionDown::Refused { reason, fatal, raise_above } => {
                if let Some(above) = raise_above {
                    out.push(NodeEffect::RaiseIncarnation(above));
                } else if fatal {
                    out.push(NodeEffect::Fatal(reason));
                }
            }
            SessionDown::Permits(permits) => {
                for permit in permits {
                    self.visit(permit.group, now, out, |partition, turn| partition.permit(permit, turn));
                }
            }
            SessionDown::Lease(answer) => self.lease_answered(&answer, now, out),
            SessionDown::Assignments(assignments) => self.assigned(assignments, now, out),
            SessionDown::Directory(snapshot) => self.directory(from, snapshot, out),
            SessionDown::HeartbeatAck {
                seq,
                sent,
                cluster_time,
                nobody_else,
                time_accepted,
                leap_accepted,
                remembers,
                ..
            } => {
                self.told.taken(from, seq, remembers);
                self.cluster.learn(cluster_time, sent, now);
                self.cluster.accept(time_accepted, now);
                self.cluster.remember_leap(leap_accepted, now);
                self.nobody_else |= nobody_else;
            }
        }
    }

    fn lease_answered(&mut self, answer: &LeaseAnswer, now: BootTime, out: &mut Vec<NodeEffect>) {
        self.cluster.learn(answer.cluster_time, answer.sent, now);
        self.cluster.remember_leap(answer.leap_accepted, now);
        self.cluster.compare(answer.steady_time, answer.sent, now);
        for (group, term, verdict) in &answer.results {
            self.visit(*group, now, out, |partition, turn| {
                partition.lease_answered(*term, *verdict, answer.sent, turn);
            });
        }
    }

    /// The beat: its token came back through the WAL queue (B4).
    pub(crate) fn beat(&mut self, seq: u64, now: BootTime, out: &mut Vec<NodeEffect>) {
        let live = self.partitions.values().filter_map(Hosted::live);
        let fresh = live.filter(|p| p.released.is_some_and(|release| now.since(release.at) < RELEASE_REPEATED));
        out.extend(
            fresh.filter_map(|partition| partition.release_notice(now)).map(|notice| tell(Observers::All, notice)),
        );
        let everything = self.told.says_everything(seq, now, |group| self.partitions.contains_key(&group));
        let reports = self.beat_reports(everything, now);
        let beat = Heartbeat { rest_as_before: !everything, ..self.heartbeat(seq, reports, now) };
        out.push(tell(Observers::All, SessionUp::Heartbeat(beat)));
    }

    /// The reports of a beat: all, or those that are new.
    fn beat_reports(&mut self, everything: bool, now: BootTime) -> Vec<ReplicaReport> {
        let heard = self.heard.iter().filter(|(_, at)| now.since(**at) < self.config.timing.fence);
        let spares = self.told.hears_the_same(heard.map(|(node, _)| *node).collect()) && !everything;
        let mut reports = Vec::new();
        for hosted in self.partitions.values_mut() {
            if let Some(partition) = hosted.live_mut() {
                partition.hear(&self.heard);
                if spares && partition.is_as_reported(now) {
                    debug_assert!(!self.told.is_new(&mut partition.report(now), now), "a report changed at rest");
                    continue;
                }
            }
            let mut report = hosted.report(now);
            if let Some(partition) = hosted.live_mut() {
                partition.was_reported(&report);
            }
            if self.told.is_new(&mut report, now) || everything {
                reports.push(report);
            }
        }
        reports
    }

    /// What changed, at once (P2).
    pub(crate) fn report_changes(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        if self.agenda.reports.is_empty() {
            return;
        }
        let mut groups = std::mem::take(&mut self.agenda.reports);
        groups.sort_unstable();
        groups.dedup();
        for group in &groups {
            if let Some(partition) = self.partitions.get_mut(group).and_then(Hosted::live_mut) {
                partition.hear(&self.heard);
                partition.rest = Rest::default();
            }
        }
        let reports = groups.iter().filter_map(|group| self.partitions.get(group)).map(|hosted| hosted.report(now));
        let mut reports: Vec<ReplicaReport> = reports.collect();
        for report in &mut reports {
            self.told.is_new(report, now);
        }
        let seq = self.disk.next_seq();
        let beat = Heartbeat { partial: true, ..self.heartbeat(seq, reports, now) };
        out.push(tell(Observers::All, SessionUp::Heartbeat(beat)));
        groups.clear();
        self.agenda.reports = groups;
    }

    /// These snapshots come in, and so many bytes of each are there: the observers are told with the next beat.
    pub fn receives(&mut self, snapshots: Vec<(GroupId, u64)>) {
        self.receiving = snapshots;
    }

    fn heartbeat(&self, seq: u64, reports: Vec<ReplicaReport>, now: BootTime) -> Heartbeat {
        Heartbeat {
            seq,
            sent: now,
            wal_age: self.disk.age(now, self.oldest_write),
            disk_ok: self.disk.ok(),
            draining: self.draining || self.closing.is_some(),
            reports,
            room: self.space.room(),
            free_bytes: self.free_bytes,
            keys_max: self.config.limits.node_keys_max,
            promised_keys_held: self.totals.promised,
            receiving: self.receiving.clone(),
            degraded_peers: self.links.degraded(),
            ..Heartbeat::default()
        }
    }

    /// Asks for the leases that are due among `groups`, in one message (L3). Without proof of a recent flush a
    /// canary goes first (L4): its return asks again.
    pub(crate) fn ask_leases(&mut self, groups: &[GroupId], now: BootTime, out: &mut Vec<NodeEffect>) {
        if !self.disk.ok() {
            return;
        }
        let mut items: Vec<LeaseItem> = groups
            .iter()
            .filter_map(|group| self.partitions.get(group).and_then(Hosted::live)?.lease_due(now))
            .collect();
        if items.is_empty() {
            return;
        }
        if !self.disk.write_proof(now, &self.config.timing) {
            self.agenda.unproven.extend(items.iter().map(|item| item.group));
            if self.disk.want_canary(now) {
                out.push(NodeEffect::Canary);
            }
            return;
        }
        self.add_renewals_due_soon(&mut items, now);
        for item in &items {
            self.visit(item.group, now, out, |partition, turn| partition.replica.lease_asked(turn.now));
        }
        let request = LeaseRequest { sent: now, write_proof: true, items };
        out.push(tell(Observers::All, SessionUp::Lease(request)));
    }

    /// L3: leases whose renewal is due soon go with those that are due now. A node with hundreds of leaders so comes to
    /// renew them all in one request, which costs the observers one read-index.
    fn add_renewals_due_soon(&mut self, items: &mut Vec<LeaseItem>, now: BootTime) {
        let ahead = self.config.timing.lease_retry * 2;
        if now.since(self.renewed) < ahead {
            return;
        }
        self.renewed = now;
        let live = self.partitions.values().filter_map(Hosted::live);
        let soon = live.filter_map(|partition| partition.replica.renewal_due(now + ahead));
        let soon: Vec<LeaseItem> = soon.filter(|item| items.iter().all(|known| known.group != item.group)).collect();
        items.extend(soon);
    }
}
