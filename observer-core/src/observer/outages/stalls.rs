//! Turns the stalls that leaders report into outage records, so that `quorate slo` also counts outages in which no
//! leader changed.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::directory::Directory;
use quorate_proto::control::{Heartbeat, Stall};
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId, Term};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::{Failover, FailoverPhase, Phase};

/// A shorter stall is not recorded, unless a failover followed it.
const MIN_DURATION: Duration = Duration::from_secs(1);
/// A stall is not recorded if existing records cover all but this much of it.
const MIN_UNCOVERED: Duration = Duration::from_millis(500);
/// Time for the record of a failover to reach the log, before a stall is compared with it.
const FAILOVER_DELAY: Duration = Duration::from_millis(500);
/// A stall that ended longer ago than this is left to the observer that led at the time.
const MAX_AGE: Duration = Duration::from_secs(30);
/// Stalls that wait to be recorded. Further ones are dropped.
const MAX_PENDING: usize = 4_096;
/// Two clocks drift apart by at most one part in this many.
const MAX_DRIFT_DIVISOR: i64 = 1_000;

/// The stalls that have been reported to this observer.
#[derive(Clone, Debug, Default)]
pub struct Stalls {
    clocks: BTreeMap<NodeId, ClockOffset>,
    /// The newest stall of each replica as its node reported it, and its start on this observer's clock.
    newest: BTreeMap<(RaftGroupId, NodeId), (Stall, BootTime)>,
    pending: Vec<EndedStall>,
}

/// This observer's clock minus a node's, from the heartbeat that travelled fastest. The heartbeats that report a stall
/// are often late themselves.
#[derive(Clone, Copy, Debug)]
struct ClockOffset {
    incarnation: Incarnation,
    micros: i64,
    at: BootTime,
}

/// A stall that has ended. Times are on this observer's clock.
#[derive(Clone, Copy, Debug)]
struct EndedStall {
    group: RaftGroupId,
    node: NodeId,
    stall: Stall,
    since: BootTime,
    until: BootTime,
    due: BootTime,
}

impl Stalls {
    /// Collects the stalls in a node's heartbeat.
    pub fn on_heartbeat(&mut self, (node, incarnation): (NodeId, Incarnation), heartbeat: &Heartbeat, now: BootTime) {
        let known = self.clocks.get(&node).filter(|clock| clock.incarnation == incarnation);
        let bound =
            known.map_or(i64::MAX, |clock| clock.micros.saturating_add(now.micros_after(clock.at) / MAX_DRIFT_DIVISOR));
        let offset = now.micros_after(heartbeat.sent).min(bound);
        self.clocks.insert(node, ClockOffset { incarnation, micros: offset, at: now });
        self.pending.retain(|pending| now.since(pending.until) < MAX_AGE);
        for (group, stall) in heartbeat.reports.iter().filter_map(|report| Some((report.group, report.stall?))) {
            let since = stall.since.shifted_us(offset);
            let is_new = self.newest.insert((group, node), (stall, since)).is_none_or(|(known, _)| known != stall);
            let Some(until) = stall.until.filter(|_| is_new).map(|until| until.shifted_us(offset)) else { continue };
            let is_long = stall.interrupted || until.since(since) >= MIN_DURATION;
            if is_long && now.since(until) < MAX_AGE && self.pending.len() < MAX_PENDING {
                self.pending.push(EndedStall { group, node, stall, since, until, due: now });
            }
        }
    }

    /// The start of the stall in which the leader of `term` on `node` was when it stopped leading, if it was in one.
    pub fn stalled_since(&self, group: RaftGroupId, node: NodeId, term: Term) -> Option<BootTime> {
        let (stall, since) = self.newest.get(&(group, node))?;
        (stall.term == term && (stall.interrupted || stall.until.is_none())).then_some(*since)
    }

    /// Returns the records to propose. `time` is the cluster time at `now`. A stall waits while `failing_over` is true
    /// of its partition, because the failover's record may cover it.
    pub fn take_records(
        &mut self,
        directory: &Directory,
        failing_over: impl Fn(RaftGroupId) -> bool,
        (time, now): (LogTime, BootTime),
    ) -> Vec<Failover> {
        self.newest.retain(|(group, _), _| directory.partition(*group).is_some());
        for pending in self.pending.iter_mut().filter(|pending| failing_over(pending.group)) {
            pending.due = now + FAILOVER_DELAY;
        }
        let due = self.pending.extract_if(.., |pending| pending.due <= now);
        let records = due.filter_map(|pending| record(&pending, directory, (time, now)));
        records.filter(|record| uncovered(record, directory) >= MIN_UNCOVERED).collect()
    }
}

fn record(pending: &EndedStall, directory: &Directory, (time, now): (LogTime, BootTime)) -> Option<Failover> {
    let partition = directory.partition(pending.group)?;
    let (node, term) = (pending.node.get(), pending.stall.term.get());
    let at_us = time.0.saturating_sub(now.micros_after(pending.since));
    // A paused leader ends its stall only when it wakes up. The outage has ended when its successor began to serve.
    let replaced = directory.failovers().iter().filter(|r| r.raft_group_id == pending.group.get() && r.new_term > term);
    let own_end = at_us.saturating_add(pending.until.micros_after(pending.since));
    let duration_us = u64::try_from(replaced.map(end).fold(own_end, i64::min) - at_us).ok()?;
    Some(Failover {
        topic: directory.topic(partition.topic)?.name.clone(),
        partition: partition.number.get(),
        raft_group_id: pending.group.get(),
        old_leader_node: node,
        new_leader_node: node,
        old_term: term,
        new_term: term,
        cause: pending.stall.cause.recorded().into(),
        phases: vec![Phase { name: FailoverPhase::Stalled.into(), duration_us }],
        at_us,
        withdrawn: true,
        stall: true,
        ..Failover::default()
    })
}

/// The cluster time at which an outage ended, in microseconds.
fn end(record: &Failover) -> i64 {
    record.at_us.saturating_add_unsigned(record.phases.iter().map(|phase| phase.duration_us).sum())
}

/// The part of a stall that lies outside the existing record that overlaps it most.
fn uncovered(stall: &Failover, directory: &Directory) -> Duration {
    let others =
        directory.failovers().iter().filter(|r| r.raft_group_id == stall.raft_group_id && (r.stall || !r.withdrawn));
    let overlap = others.map(|other| end(other).min(end(stall)).saturating_sub(other.at_us.max(stall.at_us))).max();
    Duration::from_micros((end(stall) - stall.at_us - overlap.unwrap_or(0).max(0)).unsigned_abs())
}
