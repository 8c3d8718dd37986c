//! The phases of each failover, combined from the observer leader's observations and the new leader's timings.
//!
//! ```text
//! last served ─ suspected ─ death confirmed ─ permit ─ elected ─ no-op ─ lease ─ first acknowledgement ─ routes pushed
//! └─────────── observer leader's clock ───────────┘ └──── new leader's clock, from the permit on ─────┘ └ observer's ┘
//! ```
//! *Last served* is the time at which the new leader applied the old leader's last record. This holds if publishes were
//! waiting behind that record, or if it is not much older than the last contact with the old leader. Otherwise the
//! partition may have been idle, and the last contact is used.
//!
//! A point that precedes its predecessor gives a phase of zero, so the phases always add up to the total. For example,
//! routes are usually pushed before the first acknowledgement.
//!
//! If the old leader continues in its term after a permit, the failover was a false alarm. It is recorded as
//! *withdrawn* once its permits have expired. The same applies to an aborted handoff.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::directory::{Directory, Lease};
use quorate_proto::control::{FailoverTimings, Permit, PermitKind};
use quorate_proto::ids::{DirectoryVersion, Incarnation, NodeId, PermitEpoch, RaftGroupId};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::{Failover, FailoverCause, FailoverPhase, OldProcess, Phase};

use super::stalls::Stalls;
use crate::arbiter::{Cause, ClusterView, DecisionInputs, Leader, Suspicion};

/// If no publish is acknowledged, the failover is recorded after this time without the new leader's timings.
const RECORD_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of permits tracked per failover.
const MAX_PERMITS: usize = 8;

#[derive(Clone, Debug)]
struct FailoverProgress {
    suspicion: Suspicion,
    /// The old leader's process.
    old_process: Option<(NodeId, Incarnation)>,
    death: Option<BootTime>,
    permits: Vec<(PermitEpoch, BootTime)>,
    /// One of the permits is a break-glass permit (protocol B2).
    break_glass: bool,
    /// When the old leader was seen to continue.
    withdrawn: Option<BootTime>,
    winner: Option<Winner>,
    timings: Option<FailoverTimings>,
    routes_pushed: Option<BootTime>,
}

impl FailoverProgress {
    /// The timings that the winner measured.
    fn winner_timings(&self) -> Option<FailoverTimings> {
        self.timings.filter(|timings| self.winner.is_some_and(|winner| winner.lease.term == timings.term))
    }
}

#[derive(Clone, Copy, Debug)]
struct Winner {
    lease: Lease,
    node: NodeId,
    version: DirectoryVersion,
    at: BootTime,
}

/// Failovers in progress, on the observer leader.
#[derive(Clone, Debug, Default)]
pub struct Failovers {
    progress: BTreeMap<RaftGroupId, FailoverProgress>,
    /// Failovers that were not yet recorded when the next one of their partition began.
    superseded: Vec<(RaftGroupId, FailoverProgress)>,
}

impl Failovers {
    /// Notes that the old leader's death has been applied.
    pub fn on_death(&mut self, group: RaftGroupId, suspicion: Suspicion, directory: &Directory, now: BootTime) {
        self.entry(group, suspicion, directory).death.get_or_insert(now);
    }

    /// Notes that a permit has been applied and sent.
    pub fn on_permit(&mut self, permit: &Permit, suspicion: Suspicion, directory: &Directory, now: BootTime) {
        let progress = self.entry(permit.group, suspicion, directory);
        // A leader whose forced handoff runs out of time releases its term: the cause is still its links.
        if progress.suspicion.cause != Cause::SlowLinks {
            progress.suspicion.cause = suspicion.cause;
        }
        progress.withdrawn = None;
        if progress.permits.len() == MAX_PERMITS {
            // Keep the first permit, which marks the start, and the newest ones, one of which wins.
            progress.permits.remove(1);
        }
        progress.permits.push((permit.epoch, now));
        progress.break_glass |= matches!(permit.kind, PermitKind::BreakGlass | PermitKind::SoleSurvivor);
    }

    /// Drops the failover without a record, unless it involves a death or already has a winner.
    pub fn forget(&mut self, group: RaftGroupId) {
        self.progress.retain(|of, progress| *of != group || progress.winner.is_some() || progress.death.is_some());
    }

    /// Notes that the old leader continues. The record waits until the permits have expired.
    pub fn withdraw(&mut self, group: RaftGroupId, now: BootTime) {
        if let Some(progress) = self.progress.get_mut(&group).filter(|p| p.winner.is_none()) {
            progress.withdrawn.get_or_insert(now);
        }
    }

    fn entry(&mut self, group: RaftGroupId, suspicion: Suspicion, directory: &Directory) -> &mut FailoverProgress {
        let fresh = FailoverProgress {
            suspicion,
            old_process: old_leader_process(group, suspicion, directory),
            death: None,
            permits: Vec::new(),
            break_glass: false,
            withdrawn: None,
            winner: None,
            timings: None,
            routes_pushed: None,
        };
        let progress = self.progress.entry(group).or_insert_with(|| fresh.clone());
        // A forced handoff is repeated until it succeeds.
        let over =
            progress.winner.is_some() || (progress.withdrawn.is_some() && progress.suspicion.cause != Cause::SlowLinks);
        if over && progress.suspicion.detected_at != suspicion.detected_at {
            self.superseded.push((group, std::mem::replace(progress, fresh)));
        }
        progress
    }

    /// Notes that the new leader's first lease has been granted.
    pub fn on_lease(
        &mut self,
        group: RaftGroupId,
        node: NodeId,
        lease: Lease,
        version: DirectoryVersion,
        at: BootTime,
    ) {
        if let Some(progress) = self.progress.get_mut(&group) {
            progress.winner = Some(Winner { lease, node, version, at });
        }
    }

    /// Tracks a failover that this observer did not drive, because it is a follower or became leader in the middle of
    /// it. The log shows only the `previous` and the new lease, so the cause is inferred.
    pub fn infer_from_leases(
        &mut self,
        inputs: &DecisionInputs<'_>,
        group: RaftGroupId,
        previous: Lease,
        lease: Lease,
    ) {
        let DecisionInputs { directory, view, now, .. } = *inputs;
        let Some(partition) = directory.partition(group).filter(|_| previous.term < lease.term) else { return };
        let old_node = partition.node_of(previous.replica).unwrap_or_default();
        let planned = partition.newest_permit.as_ref().is_some_and(|p| p.epoch == lease.epoch && p.handoff.is_some());
        let cause = if planned {
            Cause::Handoff
        } else if directory.node(old_node).is_some_and(|node| node.dead_incarnation >= previous.incarnation) {
            Cause::ExitNotice
        } else if partition.is_released(previous.replica, previous.term) {
            Cause::Released
        } else {
            Cause::Silence
        };
        let was = Some(Leader { node: old_node, replica: previous.replica, term: previous.term });
        let since = view.last_served(group).unwrap_or(now);
        let winner = (partition.node_of(lease.replica).unwrap_or_default(), lease);
        self.track_completed(
            group,
            winner,
            Suspicion { cause, old_leader: was, last_healthy: since, detected_at: now },
            directory,
            now,
        );
    }

    /// Starts a failover that already has its winner. This observer records it if the current leader does not.
    fn track_completed(
        &mut self,
        group: RaftGroupId,
        (node, lease): (NodeId, Lease),
        suspicion: Suspicion,
        directory: &Directory,
        now: BootTime,
    ) {
        self.progress.remove(&group);
        self.entry(group, suspicion, directory).permits.push((lease.epoch, now));
        self.on_lease(group, node, lease, directory.version(), now);
    }

    /// Notes that the failover to the leader of `term` has been recorded.
    pub fn on_recorded(&mut self, group: RaftGroupId, term: u64) {
        if self.progress.get(&group).is_some_and(|p| p.winner.is_some_and(|winner| winner.lease.term.get() <= term)) {
            self.progress.remove(&group);
        }
    }

    /// Whether a failover of this partition is being tracked.
    pub fn is_tracking(&self, group: RaftGroupId) -> bool {
        self.progress.contains_key(&group)
    }

    /// Keeps only recent completed failovers. The previous leader had time to record the older ones.
    pub fn on_leadership_gained(&mut self, now: BootTime) {
        self.progress
            .retain(|_, progress| progress.winner.is_some_and(|winner| now.since(winner.at) < RECORD_TIMEOUT * 2));
    }

    /// Drops the unfinished failovers. The next leader tracks them.
    pub fn on_leadership_lost(&mut self) {
        self.progress.retain(|_, progress| progress.winner.is_some());
    }

    /// Stores the new leader's timings. They may arrive before its lease is logged, because the target of a handoff
    /// serves under the lease in its permit (protocol H1).
    pub fn on_election_timings(&mut self, timings: FailoverTimings) {
        let progress = self.progress.get_mut(&timings.group);
        if let Some(progress) = progress.filter(|p| p.permits.iter().any(|(epoch, _)| *epoch == timings.permit_epoch)) {
            let newer = progress.timings.is_none_or(|known| timings.term > known.term);
            progress.timings = if newer { Some(timings) } else { progress.timings };
        }
    }

    /// Notes that the routes of `version` have been sent.
    pub fn on_routes_pushed(&mut self, version: DirectoryVersion, now: BootTime) {
        for progress in self.progress.values_mut() {
            if progress.winner.is_some_and(|winner| winner.version <= version) {
                progress.routes_pushed.get_or_insert(now);
            }
        }
    }

    /// Removes the failovers that have ended, and returns their records.
    pub fn take_records(&mut self, builder: &RecordBuilder<'_>) -> Vec<Failover> {
        let now = builder.now;
        let over: Vec<RaftGroupId> = self
            .progress
            .iter()
            .filter(|(_, p)| {
                let complete = p.winner_timings().is_some() && p.routes_pushed.is_some();
                let continued = p.winner.is_none() && p.withdrawn.is_some_and(|at| now.since(at) >= RECORD_TIMEOUT);
                continued || p.winner.is_some_and(|winner| complete || now.since(winner.at) >= RECORD_TIMEOUT)
            })
            .map(|(group, _)| *group)
            .collect();
        let mut ended = std::mem::take(&mut self.superseded);
        ended.extend(over.into_iter().filter_map(|group| Some((group, self.progress.remove(&group)?))));
        let records = ended.into_iter().filter_map(|(group, progress)| match progress.winner {
            Some(winner) => builder.failover(group, &progress, winner),
            None => builder.withdrawn(group, &progress),
        });
        records.collect()
    }
}

/// The old leader's process: the lease holder, or else the registered incarnation.
fn old_leader_process(
    group: RaftGroupId,
    suspicion: Suspicion,
    directory: &Directory,
) -> Option<(NodeId, Incarnation)> {
    let was = suspicion.old_leader?;
    let lease = directory.partition(group).and_then(|p| p.lease);
    let holder = lease.filter(|lease| (lease.replica, lease.term) == (was.replica, was.term));
    let registered = || directory.node(was.node).map(quorate_consensus::directory::Node::incarnation);
    Some((was.node, holder.map(|lease| lease.incarnation).or_else(registered)?))
}

/// Builds failover records.
pub struct RecordBuilder<'a> {
    pub directory: &'a Directory,
    pub view: &'a ClusterView,
    pub stalls: &'a Stalls,
    pub time: LogTime,
    pub now: BootTime,
}

impl RecordBuilder<'_> {
    /// The state of the old leader's process.
    fn old_process(&self, progress: &FailoverProgress) -> OldProcess {
        let Some((id, incarnation)) = progress.old_process else { return OldProcess::Unknown };
        let Some(node) = self.directory.node(id) else { return OldProcess::Unknown };
        if node.dead_incarnation >= incarnation || node.incarnation() > incarnation {
            return OldProcess::Dead;
        }
        let view = self.view.node(id).filter(|view| view.incarnation == incarnation);
        let responded = view.is_some_and(|view| view.last_contact >= progress.suspicion.detected_at);
        if responded && !self.view.is_suspect(id, self.now) {
            OldProcess::Alive
        } else {
            OldProcess::Silent
        }
    }

    /// A record without the fields that depend on the outcome.
    fn base_record(
        &self,
        group: RaftGroupId,
        progress: &FailoverProgress,
        since: BootTime,
        points: &[(FailoverPhase, BootTime)],
    ) -> Option<Failover> {
        let partition = self.directory.partition(group)?;
        let suspicion = progress.suspicion;
        let mut last = since;
        let phases = points.iter().map(|(name, at)| {
            let duration = at.since(last);
            last = last.max(*at);
            let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
            Phase { name: (*name).into(), duration_us }
        });
        let phases = phases.collect();
        let ago = i64::try_from(self.now.since(since).as_micros()).unwrap_or(i64::MAX);
        Some(Failover {
            topic: self.directory.topic(partition.topic).map(|t| t.name.clone()).unwrap_or_default(),
            partition: partition.number.get(),
            raft_group_id: group.get(),
            old_leader_node: suspicion.old_leader.map_or(0, |l| l.node.get()),
            old_term: suspicion.old_leader.map_or(0, |l| l.term.get()),
            cause: FailoverCause::from(suspicion.cause).into(),
            phases,
            at_us: self.time.0.saturating_sub(ago),
            old_process: self.old_process(progress).into(),
            by_operator: progress.break_glass,
            ..Failover::default()
        })
    }

    fn withdrawn(&self, group: RaftGroupId, progress: &FailoverProgress) -> Option<Failover> {
        let (suspicion, permit) = (progress.suspicion, progress.permits.first()?.1);
        let continued = progress.withdrawn?;
        let points = [
            (FailoverPhase::Suspected, suspicion.detected_at),
            (FailoverPhase::Permit, permit),
            (FailoverPhase::Withdrawn, continued),
        ];
        let draft = self.base_record(group, progress, suspicion.last_healthy, &points)?;
        let (node, term) = (draft.old_leader_node, draft.old_term);
        Some(Failover { new_leader_node: node, new_term: term, withdrawn: true, ..draft })
    }

    fn failover(&self, group: RaftGroupId, progress: &FailoverProgress, winner: Winner) -> Option<Failover> {
        let (since, points) = phase_boundaries(progress, winner);
        let stalled =
            progress.suspicion.old_leader.and_then(|was| self.stalls.stalled_since(group, was.node, was.term));
        let draft = self.base_record(group, progress, stalled.unwrap_or(since).min(since), &points)?;
        Some(Failover { new_leader_node: winner.node.get(), new_term: winner.lease.term.get(), ..draft })
    }
}

/// How long a leader may have been stalled before the last contact with it. A record within that time was its last one.
/// An older record means only that the partition was idle.
///
/// `None` means that the last record proves nothing: an entry that the leader could not flush still commits on the
/// followers, and is not acknowledged (protocol B4).
fn max_undetected_stall(cause: Cause) -> Option<Duration> {
    match cause {
        Cause::Disk => None,
        // The leader stepped down after a hung flush, a closed fence (F3) or an expired lease.
        Cause::Released | Cause::FenceLost | Cause::LeaseLapsed => Some(Duration::from_secs(2)),
        // The session breaks when the kernel has torn the process down, which takes tens of milliseconds.
        Cause::ExitNotice => Some(Duration::from_millis(250)),
        // A node that receives nothing keeps sending until TCP misses its acknowledgements.
        Cause::Unheard | Cause::Silence => Some(Duration::from_millis(500)),
        Cause::Handoff | Cause::SlowLinks | Cause::NoLeader => Some(Duration::ZERO),
    }
}

/// When the old leader last served, and the ends of the phases since.
fn phase_boundaries(progress: &FailoverProgress, winner: Winner) -> (BootTime, [(FailoverPhase, BootTime); 8]) {
    let suspicion = progress.suspicion;
    let permit =
        progress.permits.iter().find(|(epoch, _)| *epoch == winner.lease.epoch).map_or(suspicion.detected_at, |p| p.1);
    let timings = progress.winner_timings().unwrap_or(FailoverTimings {
        // Without timings, only the time of the lease is known.
        lease: winner.at.since(permit),
        first_ack: winner.at.since(permit),
        ..FailoverTimings::default()
    });
    let served = timings.last_served.map(|served| (permit.shifted_us(served.last_us), served.waited));
    let last_record = max_undetected_stall(suspicion.cause).and_then(|stall| {
        served.filter(|(at, waited)| *waited || *at + stall > suspicion.last_healthy).map(|(at, _)| at)
    });
    let since = last_record.unwrap_or(suspicion.last_healthy);
    let points = [
        (FailoverPhase::Suspected, suspicion.detected_at),
        (FailoverPhase::DeathConfirmed, progress.death.unwrap_or(suspicion.detected_at)),
        (FailoverPhase::Permit, permit),
        (FailoverPhase::Elected, permit + timings.elected),
        (FailoverPhase::NoopCommitted, permit + timings.noop_committed),
        (FailoverPhase::Lease, permit + timings.lease),
        (FailoverPhase::FirstAcknowledgement, permit + timings.first_ack),
        // Usually pushed before the first acknowledgement: a phase of zero.
        (FailoverPhase::RoutesPushed, progress.routes_pushed.unwrap_or(suspicion.last_healthy)),
    ];
    (since, points)
}

#[cfg(test)]
mod tests;
