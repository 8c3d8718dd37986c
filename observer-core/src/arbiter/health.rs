//! Assesses the health of a partition's leader from the directory and the cluster view (protocol S1).

use std::time::Duration;

use quorate_consensus::directory::{Directory, Partition};
use quorate_consensus::rule::Rule;
use quorate_consensus::timing::Timing;
use quorate_proto::control::Role;
use quorate_proto::enums::FailoverCause;
use quorate_proto::ids::{NodeId, ReplicaId, Term};
use quorate_proto::time::BootTime;

use super::view::ClusterView;
use crate::lease::LeaseTable;

/// What started a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The leader's process has exited, as proven by its supervisor or its next incarnation (protocol S2).
    ExitNotice,
    /// Its node was silent: a majority of the observers missed three heartbeats.
    Silence,
    /// A majority of the replicas has not heard from the leader for longer than the fence window.
    Unheard,
    /// The leader reports that it is fenced for lack of quorum contact.
    FenceLost,
    /// Its lease expired at the observers.
    LeaseLapsed,
    /// Its disk fails or stalls.
    Disk,
    /// It stepped down in a planned handoff (H1).
    Handoff,
    /// Its commits were slow because of its own network links (S4).
    SlowLinks,
    /// It released its term.
    Released,
    /// No replica reports itself as leader.
    NoLeader,
}

impl From<Cause> for FailoverCause {
    fn from(value: Cause) -> Self {
        match value {
            Cause::ExitNotice => Self::ExitNotice,
            Cause::Silence => Self::Silence,
            Cause::Unheard => Self::Unheard,
            Cause::FenceLost => Self::FenceLost,
            Cause::LeaseLapsed => Self::LeaseLapsed,
            Cause::Disk => Self::Disk,
            Cause::Handoff => Self::Handoff,
            Cause::SlowLinks => Self::SlowLinks,
            Cause::Released => Self::Released,
            Cause::NoLeader => Self::NoLeader,
        }
    }
}

/// A leader as its node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its node.
    pub node: NodeId,
    /// Its replica.
    pub replica: ReplicaId,
    /// Its term.
    pub term: Term,
}

/// State of a partition as the arbiter sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderHealth {
    /// A leader serves, or has just been elected and asks for its lease: no permit is issued.
    Healthy(Leader),
    /// This observer has no report from the lease holder, and no evidence that it has failed. The arbiter waits.
    Unknown,
    /// Never had a leader.
    New,
    /// Needs a leader.
    Leaderless {
        /// The cause of the failover.
        cause: Cause,
        /// The old leader, if known.
        old_leader: Option<Leader>,
        /// The start of the failover: when the old leader was last known to be healthy.
        since: BootTime,
    },
}

/// The inputs of the arbiter's decisions.
#[derive(Clone, Copy)]
pub struct DecisionInputs<'a> {
    /// The directory as applied.
    pub directory: &'a Directory,
    /// The latest reports and gossip.
    pub view: &'a ClusterView,
    /// The leases, on this observer's clock.
    pub leases: &'a LeaseTable,
    /// The protocol's timing constants.
    pub timing: &'a Timing,
    /// The current time.
    pub now: BootTime,
    /// P2: a candidate that failed, resigned or has no quorum contact ranks last. False only in a mutant.
    pub demote_failed_candidates: bool,
    /// H1: the target of a handoff must be healthy. False only in a mutant.
    pub require_healthy_target: bool,
    /// S4: a leader is moved away from a node whose links are slow. False only in a mutant.
    pub move_slow_leaders: bool,
}

impl<'a> DecisionInputs<'a> {
    /// Builds the inputs with the rules that are enforced.
    #[must_use]
    pub fn new(
        directory: &'a Directory,
        view: &'a ClusterView,
        leases: &'a LeaseTable,
        timing: &'a Timing,
        now: BootTime,
    ) -> Self {
        let (demote_failed_candidates, require_healthy_target) =
            (Rule::FailedCandidateLast.is_enforced(), Rule::HealthyHandoffTarget.is_enforced());
        Self {
            directory,
            view,
            leases,
            timing,
            now,
            demote_failed_candidates,
            require_healthy_target,
            move_slow_leaders: Rule::SlowLeaderMoves.is_enforced(),
        }
    }
}

/// How long an elected leader may go without its first lease before it is suspected. It resigns by itself after
/// `lease_resign` (F3).
fn first_lease_timeout(timing: &Timing) -> Duration {
    timing.lease_resign + timing.node_heartbeat
}

/// The reported leader with the highest term, among live processes. A released term does not count, even if an older
/// report still shows its leader.
#[must_use]
pub fn reported_leader(inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Leader> {
    let reports = partition.all_replicas().filter_map(|(replica, node)| {
        let latest = inputs.view.report(inputs.directory, partition.group, replica, node)?;
        let leads = latest.report.role == Role::Leader && !partition.is_released(replica, latest.report.term);
        leads.then_some(Leader { node, replica, term: latest.report.term })
    });
    reports.max_by_key(|leader| leader.term)
}

/// Assesses a partition's leader (protocol S1). `elected_at` returns when a leader was first seen in its term.
#[must_use]
pub fn assess(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    elected_at: impl Fn(Leader) -> BootTime,
) -> LeaderHealth {
    let holder = partition.lease.and_then(|lease| {
        let node = partition.node_of(lease.replica)?;
        Some(Leader { node, replica: lease.replica, term: lease.term })
    });
    // A leader reported in an older term than that of the lease was voted out.
    let reported = reported_leader(inputs, partition).filter(|l| holder.is_none_or(|h| l.term >= h.term));
    match reported {
        Some(leader) => match leader_fault(inputs, partition, leader, elected_at(leader)) {
            Some((cause, since)) => LeaderHealth::Leaderless { cause, old_leader: Some(leader), since },
            None => LeaderHealth::Healthy(leader),
        },
        None if partition.permit_epoch.non_zero().is_none() => LeaderHealth::New,
        None => assess_unreported(inputs, partition, holder),
    }
}

fn assess_unreported(inputs: &DecisionInputs<'_>, partition: &Partition, holder: Option<Leader>) -> LeaderHealth {
    let served = inputs.view.last_served(partition.group).unwrap_or(inputs.now);
    let Some(leader) = holder else {
        return LeaderHealth::Leaderless { cause: Cause::NoLeader, old_leader: None, since: served };
    };
    let lost = |cause, since| LeaderHealth::Leaderless { cause, old_leader: Some(leader), since };
    // B4: the leader stepped down because a flush hung, and has acknowledged nothing since the stall began.
    let hung = inputs.view.flush_stalled_since(partition.group, leader.term).map(|since| lost(Cause::Disk, since));
    let last_contact = inputs.view.failure_time(leader.node, inputs.now);
    if inputs.directory.leader_of(partition.group).is_none() {
        if partition.is_released(leader.replica, leader.term) {
            return hung.unwrap_or(lost(Cause::Released, served));
        }
        return lost(Cause::ExitNotice, last_contact);
    }
    if inputs.view.report(inputs.directory, partition.group, leader.replica, leader.node).is_some() {
        // The holder reports that it no longer leads. Its release may not be logged yet.
        return hung.unwrap_or(lost(Cause::NoLeader, served));
    }
    if inputs.view.is_suspect(leader.node, inputs.now) {
        return lost(Cause::Silence, last_contact);
    }
    if inputs.leases.is_expired(partition.group, inputs.now) {
        return lost(Cause::LeaseLapsed, inputs.now);
    }
    LeaderHealth::Unknown
}

/// What is wrong with a reported leader, and since when.
fn leader_fault(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    leader: Leader,
    elected_at: BootTime,
) -> Option<(Cause, BootTime)> {
    let DecisionInputs { directory, view, leases, timing, now, .. } = *inputs;
    let node = view.node(leader.node)?;
    let latest = node.reports.get(&partition.group)?;
    if view.is_suspect(leader.node, now) {
        return Some((Cause::Silence, view.failure_time(leader.node, now)));
    }
    if !node.disk_healthy(timing) {
        return Some((Cause::Disk, now - node.wal_age));
    }
    if latest.report.fence_lost {
        return Some((Cause::FenceLost, now - timing.fence));
    }
    let members = partition.replicas.iter().filter(|(replica, _)| !partition.lost.contains(replica));
    // A restarted replica knows no leader until it hears from one. Right after an election that is normal.
    let settled = now.since(elected_at) > timing.fence;
    let silent = members.filter(|(replica, node)| {
        view.report(directory, partition.group, *replica, *node)
            .is_some_and(|s| s.report.leader_silent && s.report.leader.map_or(settled, |known| known == leader.replica))
    });
    if silent.count() >= partition.majority() {
        return Some((Cause::Unheard, now - timing.fence));
    }
    let leased = partition.lease.is_some_and(|l| l.replica == leader.replica && l.term == leader.term);
    if leased && leases.is_expired(partition.group, now) {
        return Some((Cause::LeaseLapsed, now));
    }
    if !leased && now.since(elected_at) > first_lease_timeout(timing) {
        return Some((Cause::LeaseLapsed, elected_at));
    }
    // A draining leader stays healthy until it has handed off (H2).
    None
}
