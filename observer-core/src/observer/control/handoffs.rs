//! Planned handoffs: leadership transfers for an operator, a drain, a pin or a repair (protocol H1, H2).
//!
//! ```text
//!  checked ─► permit applied and sent ─┬─► the target's lease is applied: done
//!                                      └─► timeout: the old leader continues, or any replica is elected
//! ```
//! Drains and pins are stored in the directory. A handoff in progress is not: it ends within its timeout, and the next
//! observer leader treats the result like any other state of the partition.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::directory::{CommandKind, Directory, Lease, Node, Partition};
use quorate_proto::control::Permit;
use quorate_proto::ids::{NodeId, OperationId, PermitEpoch, RaftGroupId, ReplicaId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::elections::Elections;
use crate::arbiter::{automatic_handoff, plan_handoff, Arbiter, Cause, DecisionInputs, Leader, Suspicion};
use crate::observer::context::{AdminCall, Context};
use crate::observer::outages::Failovers;

/// The old leader's own timeout (1 s) plus one election.
pub const HANDOFF_TIMEOUT: Duration = Duration::from_millis(1_300);
/// No automatic handoff begins while this many are in progress.
const MAX_CONCURRENT: usize = 16;
/// Backoff after a failed handoff. It doubles with every consecutive failure.
const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(8);

/// An operator's request for a handoff.
#[derive(Clone, Copy, Debug)]
pub struct HandoffRequest {
    pub call: AdminCall,
    /// Pin the leader to the target. Otherwise an existing pin is removed.
    pub pin: bool,
}

#[derive(Clone, Debug)]
struct Handoff {
    from: Leader,
    candidate: ReplicaId,
    to: NodeId,
    epoch: PermitEpoch,
    started: BootTime,
    request: Option<HandoffRequest>,
}

impl Handoff {
    /// Whether the old leader has released its term.
    fn is_released(&self, directory: &Directory, group: RaftGroupId) -> bool {
        directory.partition(group).is_some_and(|partition| partition.is_released(self.from.replica, self.from.term))
    }

    /// The refusal for the operator after the handoff has failed.
    fn failure(&self, directory: &Directory, group: RaftGroupId) -> Refusal {
        let target = directory.node(self.to);
        let to = target.map_or_else(String::new, |node| node.registration.name.clone());
        let (reason, what, action) = if self.is_released(directory, group) {
            let term = self.from.term;
            let what =
                format!("the target did not take over from the leader of {term}; another leader is being elected");
            (Reason::Handoff, what, "see `quorate partition describe`, then repeat the call")
        } else if !target.is_some_and(Node::is_live) {
            let what = "the target died before it could take over; the old leader continues".to_owned();
            (Reason::Handoff, what, "name another target, or wait until the node has been back for 30 s")
        } else {
            let what = "the target lagged, the leader could not reach it, or the last entries \
                 did not commit within 1 s; the old leader continues";
            (Reason::Lagging, what.to_owned(), "repeat the call when the load is lower or the target is faster")
        };
        Refusal::new(reason, what, format!("{}, to {to}", directory.label(group)), action)
    }
}

/// The handoffs in progress.
#[derive(Clone, Debug, Default)]
pub struct Handoffs {
    running: BTreeMap<RaftGroupId, Handoff>,
    /// The number of consecutive failures, and the time of the last one.
    failures: BTreeMap<RaftGroupId, (u32, BootTime)>,
    /// When a requested handoff succeeded. Until its pin is applied, an older pin must not move the leader back.
    pin_proposed: BTreeMap<RaftGroupId, BootTime>,
}

impl Handoffs {
    /// The handoff in progress: the old leader, the target node and the start time.
    pub fn running(&self, group: RaftGroupId) -> Option<(Leader, NodeId, BootTime)> {
        self.running.get(&group).map(|handoff| (handoff.from, handoff.to, handoff.started))
    }

    /// The handoffs that began at `time`: the partition, the target node and the operation that requested it.
    pub fn begun_at(&self, time: BootTime) -> impl Iterator<Item = (RaftGroupId, NodeId, OperationId)> + '_ {
        self.running.iter().filter(move |(_, handoff)| handoff.started == time).map(|(group, handoff)| {
            (*group, handoff.to, handoff.request.map_or(OperationId::NONE, |request| request.call.operation))
        })
    }

    /// The number of handoffs in progress.
    pub fn count(&self) -> usize {
        self.running.len()
    }

    /// Whether a handoff is in progress and can still succeed.
    pub fn is_on_track(&self, inputs: &DecisionInputs<'_>, group: RaftGroupId) -> bool {
        self.running.get(&group).is_some_and(|handoff| {
            let is_live = |node: NodeId| inputs.directory.node(node).is_some_and(Node::is_live);
            let target_ok = is_live(handoff.to) && !inputs.view.is_suspect(handoff.to, inputs.now);
            let source_ok = handoff.is_released(inputs.directory, group) || is_live(handoff.from.node);
            inputs.now.since(handoff.started) < HANDOFF_TIMEOUT && target_ok && source_ok
        })
    }

    /// Whether the node leads partitions, and none of them has or can get a handoff.
    pub fn cannot_drain(&self, inputs: &DecisionInputs<'_>, node: NodeId) -> bool {
        let leads = |p: &&Partition| inputs.directory.leader_of(p.group).is_some_and(|(leader, _)| leader == node);
        let mut led = inputs.directory.partitions().values().filter(leads).peekable();
        led.peek().is_some()
            && led.all(|p| !self.running.contains_key(&p.group) && automatic_handoff(inputs, p).is_none())
    }

    /// Whether the partition has no handoff in progress, no proposed permit and no backoff.
    fn may_begin(&self, arbiter: &Arbiter, group: RaftGroupId, now: BootTime) -> bool {
        let pin_in_flight = self.pin_proposed.get(&group).is_some_and(|at| now.since(*at) < MIN_BACKOFF);
        let backing_off = self.failures.get(&group).is_some_and(|(count, at)| {
            let backoff = MIN_BACKOFF * 2_u32.saturating_pow(count.saturating_sub(1).min(8));
            now.since(*at) < backoff.min(MAX_BACKOFF)
        });
        !self.running.contains_key(&group) && !arbiter.is_pending(group) && !pin_in_flight && !backing_off
    }

    /// Moves the leaders that are on a draining or unhealthy node, or pinned elsewhere. Leader only.
    pub fn begin_automatic(&mut self, ctx: &mut Context<'_>, elections: &mut Elections) {
        let free_slots = MAX_CONCURRENT.saturating_sub(self.running.len());
        let inputs = ctx.inputs();
        let partitions = inputs.directory.partitions().values();
        let permits: Vec<(Permit, NodeId)> = partitions
            .filter(|partition| self.may_begin(elections.arbiter(), partition.group, inputs.now))
            .filter_map(|partition| {
                let permit = automatic_handoff(&inputs, partition)?;
                let to = partition.node_of(permit.candidate)?;
                Some((permit, to))
            })
            .take(free_slots)
            .collect();
        if !permits.is_empty() {
            self.begin(ctx, elections, permits, None);
        }
    }

    /// Moves the partition's leader to the first of `nodes` that can take it.
    pub fn begin_to_any(
        &mut self,
        ctx: &mut Context<'_>,
        elections: &mut Elections,
        group: RaftGroupId,
        nodes: &[NodeId],
    ) {
        if !self.may_begin(elections.arbiter(), group, ctx.now) {
            return;
        }
        let inputs = ctx.inputs();
        let Some(partition) = inputs.directory.partition(group) else { return };
        if let Some(permit) = nodes.iter().find_map(|node| Some((plan_handoff(&inputs, partition, *node).ok()?, *node)))
        {
            self.begin(ctx, elections, vec![permit], None);
        }
    }

    /// Proposes planned permits, each with its target node, in one command.
    pub fn begin(
        &mut self,
        ctx: &mut Context<'_>,
        elections: &mut Elections,
        targets: Vec<(Permit, NodeId)>,
        request: Option<HandoffRequest>,
    ) {
        let mut permits = Vec::with_capacity(targets.len());
        for (permit, to) in targets {
            let Some(planned) = permit.handoff else { continue };
            let node = ctx.directory().partition(permit.group).and_then(|p| p.node_of(planned.from));
            let from = Leader { node: node.unwrap_or_default(), replica: planned.from, term: planned.term };
            let (candidate, epoch) = (permit.candidate, permit.epoch);
            self.running.insert(permit.group, Handoff { from, candidate, to, epoch, started: ctx.now, request });
            permits.push(permit);
        }
        elections.propose_permits(ctx, None, permits);
    }

    /// The start of a failover record, if `permit` belongs to a handoff and was applied at `now`.
    pub fn failover_of(&self, permit: &Permit, now: BootTime) -> Option<Suspicion> {
        let handoff = self.running.get(&permit.group).filter(|handoff| handoff.epoch == permit.epoch)?;
        let cause = if permit.handoff?.forced { Cause::SlowLinks } else { Cause::Handoff };
        Some(Suspicion { cause, old_leader: Some(handoff.from), last_healthy: now, detected_at: now })
    }

    /// Ends the partition's handoff when a new leader gets its lease.
    pub fn on_lease_granted(
        &mut self,
        ctx: &mut Context<'_>,
        elections: &mut Elections,
        failovers: &mut Failovers,
        group: RaftGroupId,
        lease: Lease,
    ) {
        let Some(handoff) = self.running.get(&group) else { return };
        if (lease.replica, lease.term) == (handoff.from.replica, handoff.from.term) {
            return; // The old leader's grant was repeated.
        }
        if lease.replica == handoff.candidate && lease.epoch == handoff.epoch {
            self.succeed(ctx, group);
        } else {
            self.fail(ctx, elections, failovers, group);
        }
    }

    /// Fails the handoffs that can no longer succeed.
    pub fn expire(&mut self, ctx: &mut Context<'_>, elections: &mut Elections, failovers: &mut Failovers) {
        let inputs = ctx.inputs();
        let expired: Vec<RaftGroupId> =
            self.running.keys().copied().filter(|group| !self.is_on_track(&inputs, *group)).collect();
        for group in expired {
            self.fail(ctx, elections, failovers, group);
        }
    }

    fn succeed(&mut self, ctx: &mut Context<'_>, group: RaftGroupId) {
        let Some(handoff) = self.running.remove(&group) else { return };
        self.failures.remove(&group);
        let Some(HandoffRequest { call, pin }) = handoff.request else { return };
        // A request without a pin removes an older pin, which would move the leader straight back.
        let command = CommandKind::SetPin { group, node: pin.then_some(handoff.to) };
        let subject = ctx.directory().label(group);
        self.pin_proposed.retain(|_, at| ctx.now.since(*at) < MIN_BACKOFF);
        self.pin_proposed.insert(group, ctx.now);
        if ctx.propose_admin(call, command, &subject).is_err() {
            ctx.answer_admin(call.ticket);
        }
    }

    fn fail(
        &mut self,
        ctx: &mut Context<'_>,
        elections: &mut Elections,
        failovers: &mut Failovers,
        group: RaftGroupId,
    ) {
        let Some(handoff) = self.running.remove(&group) else { return };
        let earlier_failures = self.failures.get(&group).map_or(0, |(count, _)| *count);
        self.failures.insert(group, (earlier_failures + 1, ctx.now));
        let leader_continues = ctx.directory().node(handoff.from.node).is_some_and(Node::is_live);
        if handoff.is_released(ctx.directory(), group) {
            elections.mark_urgent(group);
        } else if leader_continues && (earlier_failures == 0 || handoff.request.is_some()) {
            // Automatic retries of a drain or a pin are recorded only once.
            failovers.withdraw(group, ctx.now);
        } else {
            failovers.forget(group);
        }
        if let Some(request) = handoff.request {
            let refusal = handoff.failure(ctx.directory(), group);
            ctx.refuse_admin(request.call.ticket, refusal);
        }
    }

    /// Reports the outcome of the requested handoffs as unknown.
    pub fn on_leadership_lost(&mut self, ctx: &mut Context<'_>) {
        for (group, handoff) in std::mem::take(&mut self.running) {
            if let Some(request) = handoff.request {
                let refusal = ctx.not_leader(&ctx.directory().label(group)).with_unknown_outcome();
                ctx.refuse_admin(request.call.ticket, refusal);
            }
        }
    }
}
