//! The old leader's side of a handoff: it holds publishes, releases its term, and forwards them to the winner.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_consensus::effect::Note;
use quorate_consensus::envelope::{Forwarded, ForwardedPublish, ForwardedResponse, TrafficClass};
use quorate_consensus::rule::Rule;
use quorate_proto::control::Permit;
use quorate_proto::ids::{NodeId, ReplicaId, Term, Ticket};
use quorate_proto::time::BootTime;

use crate::node::context::Context;
use crate::node::event::Publish;
use crate::node::handoff::DEADLINE;
use crate::node::limits::fair_share::partition_limit;
use crate::node::local::LocalReplica;
use crate::node::publish::publisher::Publisher;
use crate::node::refuse;

/// A publish that was sent before the release can arrive after the winner is known. It is still forwarded for this long
/// after the start of the handoff, which leaves half of the deadline for its answer.
const FORWARDING_PERIOD: Duration = Duration::from_millis(500);
/// In a forced handoff the leader waits this long for the target, and then steps down (S4).
const FORCED_DEADLINE: Duration = Duration::from_millis(500);
/// A message of forwarded publishes is closed once it holds this many bytes.
const MESSAGE_BYTES: usize = 1 << 20;

const TARGET_GONE: &str = "the target is unreachable; the leader resumes";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The replica still leads. Proposed entries commit, and new publishes queue up in the pipeline.
    Committing,
    /// The replica has released its term, and no leader is known.
    Released,
    /// The held publishes go to this winner.
    Forwarding(ReplicaId),
}

#[derive(Debug)]
struct Transfer {
    permit: Permit,
    term: Term,
    started: BootTime,
    stage: Stage,
    held: VecDeque<Publish>,
    held_bytes: u64,
    /// Forwarded and not yet answered.
    in_flight: BTreeSet<Ticket>,
}

impl Transfer {
    /// Whether the replica still leads, and must stop even if the handoff fails (S4).
    fn is_forced(&self) -> bool {
        self.stage == Stage::Committing && self.permit.handoff.is_some_and(|planned| planned.forced)
    }

    fn in_forwarding_period(&self, now: BootTime) -> bool {
        now.since(self.started) < FORWARDING_PERIOD
    }

    /// Whether a publish that arrives now is for the next leader.
    fn holds_new_publishes(&self, now: BootTime) -> bool {
        match self.stage {
            Stage::Committing => false,
            Stage::Released => true,
            Stage::Forwarding(_) => self.in_forwarding_period(now),
        }
    }

    fn send_held(&mut self, winner: ReplicaId, local: &LocalReplica, ctx: &mut Context<'_>) {
        self.held_bytes = 0;
        while !self.held.is_empty() {
            let (mut publishes, mut bytes) = (Vec::new(), 0);
            while bytes < MESSAGE_BYTES {
                let Some(publish) = self.held.pop_front() else { break };
                self.in_flight.insert(publish.ticket);
                bytes += publish.batch.len();
                publishes.push(to_forwarded(publish, ctx.now));
            }
            let forwarded = Box::new(Forwarded { publishes, responses: Vec::new() });
            local.send_payload(winner, TrafficClass::Bulk, ctx, |envelope| envelope.forwarded = Some(forwarded));
        }
    }
}

/// The handoff of this replica's leadership, if one is in progress.
#[derive(Debug, Default)]
pub(crate) struct OutgoingHandoff(Option<Transfer>);

impl OutgoingHandoff {
    /// While this is true, nothing may be proposed.
    pub(crate) fn is_active(&self) -> bool {
        self.0.is_some()
    }

    /// Bytes of the publishes that are held for the next leader.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |transfer| transfer.held_bytes)
    }

    pub(crate) fn elapsed(&self, now: BootTime) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |transfer| now.since(transfer.started))
    }

    /// Starts a handoff if `permit` plans one from this replica's current term.
    pub(crate) fn on_permit(&mut self, permit: &Permit, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        let Some(planned) = permit.handoff else { return };
        let is_source = planned.from == local.id() && local.serving_term(ctx.now) == Some(planned.term);
        if !is_source || self.is_active() || local.node_of(permit.candidate).is_none() {
            return;
        }
        if local.raft().is_disconnected(permit.candidate) {
            // The target died while its permit was in transit.
            report_failure(TARGET_GONE, planned.forced, local, ctx);
            return;
        }
        self.0 = Some(Transfer {
            permit: permit.clone(),
            term: planned.term,
            started: ctx.now,
            stage: Stage::Committing,
            held: VecDeque::new(),
            held_bytes: 0,
            in_flight: BTreeSet::new(),
        });
    }

    /// Holds a publish for the next leader, or refuses it if too much is held. Returns it if it is for this replica.
    pub(crate) fn intercept(
        &mut self,
        publish: Publish,
        publisher: &mut Publisher,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) -> Option<Publish> {
        let Some(transfer) = self.0.as_mut().filter(|transfer| transfer.holds_new_publishes(ctx.now)) else {
            return Some(publish);
        };
        let (size, limits) = (publish.batch.len() as u64, &ctx.config.limits);
        let node_limit = partition_limit(limits.node_pending_bytes, transfer.held_bytes + size, ctx.partitions);
        let queues = [
            ("the queue for the next leader is full", transfer.held_bytes, limits.partition_pending_bytes),
            ("the node's publish queue is full", ctx.node_usage.pending_bytes, node_limit),
        ];
        let full = queues.into_iter().find(|(_, used, limit)| transfer.held_bytes > 0 && used + size > *limit);
        if let Some((what, used, limit)) = full {
            let refusal = refuse::busy(local.assignment(), what, used, limit, refuse::DEFAULT_RETRY);
            publisher.answer(publish.ticket, Err(refusal), local, ctx);
        } else {
            transfer.held_bytes += size;
            transfer.held.push_back(publish);
        }
        None
    }

    /// Releases the term once the target has flushed the whole log and no request is `in_flight`. True if it did.
    pub(crate) fn release_if_ready(
        &mut self,
        in_flight: bool,
        publisher: &mut Publisher,
        local: &mut LocalReplica,
        now: BootTime,
    ) -> bool {
        let Some(transfer) = self.0.as_mut().filter(|t| t.stage == Stage::Committing) else { return false };
        if local.leader_term() != Some(transfer.term) {
            // Leadership ended for another reason, and all requests were answered then.
            self.0 = None;
            return false;
        }
        let caught_up = local.raft().match_index(transfer.permit.candidate) >= Some(local.raft().last_index());
        if !caught_up || in_flight {
            return false;
        }
        transfer.stage = Stage::Released;
        transfer.held = publisher.take_queued(local.group()).collect();
        transfer.held_bytes = transfer.held.iter().map(|publish| publish.batch.len() as u64).sum();
        local.step(|raft, out| raft.hand_over(now, &transfer.permit, out));
        true
    }

    /// After the release: passes the held publishes to the current leader, if one is known.
    pub(crate) fn forward(&mut self, publisher: &mut Publisher, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        let Some(transfer) = self.0.as_mut().filter(|t| t.stage != Stage::Committing) else { return };
        if local.is_leader() {
            // The target did not take over and this replica was elected again. It admits the publishes once it serves.
            if local.raft().is_serving(ctx.now) {
                let held = std::mem::take(&mut transfer.held);
                // They must not count against their own admission.
                ctx.node_usage.pending_bytes = ctx.node_usage.pending_bytes.saturating_sub(transfer.held_bytes);
                self.end(publisher, local, ctx);
                for publish in held {
                    publisher.publish(publish, local, ctx);
                }
            }
            return;
        }
        let is_newer_term = local.raft().term() > transfer.term;
        let Some(winner) = local.raft().leader().filter(|leader| *leader != local.id() && is_newer_term) else {
            return;
        };
        if transfer.stage != Stage::Forwarding(winner) {
            transfer.stage = Stage::Forwarding(winner);
            refuse_lost(std::mem::take(&mut transfer.in_flight), publisher, local, ctx);
        }
        transfer.send_held(winner, local, ctx);
        if transfer.in_flight.is_empty() && !transfer.in_forwarding_period(ctx.now) {
            self.0 = None;
        }
    }

    /// Relays the new leader's answers to the clients.
    pub(crate) fn on_answers(
        &mut self,
        answers: Vec<ForwardedResponse>,
        publisher: &mut Publisher,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let Some(transfer) = &mut self.0 else { return };
        for answer in answers {
            if transfer.in_flight.remove(&answer.ticket) {
                publisher.answer(answer.ticket, answer.result, local, ctx);
            }
        }
    }

    /// Enforces the deadline (H2). Before the release the leader resumes. After it the clients are refused, and the
    /// observers choose another leader.
    pub(crate) fn on_tick(&mut self, publisher: &mut Publisher, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        let Some(transfer) = &self.0 else { return };
        let deadline = if transfer.is_forced() { FORCED_DEADLINE } else { DEADLINE };
        if ctx.now.since(transfer.started) < deadline || !Rule::HandoffDeadline.is_enforced() {
            return;
        }
        let why = match transfer.stage {
            Stage::Forwarding(_) if transfer.in_flight.is_empty() && transfer.held.is_empty() => {
                self.0 = None;
                return;
            }
            Stage::Committing => "the target lags or the last entries did not commit; the leader resumes",
            Stage::Released => "the target did not take over",
            Stage::Forwarding(_) => "the new leader did not answer the forwarded publishes",
        };
        report_failure(why, transfer.is_forced(), local, ctx);
        self.end(publisher, local, ctx);
    }

    /// The connection to `node` broke. Publishes forwarded there have an unknown outcome. If the target is there and
    /// the term is not released yet, the leader resumes.
    pub(crate) fn on_peer_lost(
        &mut self,
        node: NodeId,
        publisher: &mut Publisher,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let Some(transfer) = &self.0 else { return };
        match transfer.stage {
            Stage::Forwarding(winner) if local.node_of(winner) == Some(node) => {}
            Stage::Committing if local.node_of(transfer.permit.candidate) == Some(node) => {
                report_failure(TARGET_GONE, transfer.is_forced(), local, ctx);
            }
            _ => return,
        }
        self.end(publisher, local, ctx);
    }

    /// Ends the handoff and refuses its publishes: the forwarded ones with an unknown outcome, the held ones as not
    /// applied.
    pub(crate) fn end(&mut self, publisher: &mut Publisher, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        let Some(transfer) = self.0.take() else { return };
        refuse_lost(transfer.in_flight, publisher, local, ctx);
        for publish in transfer.held {
            let refusal = refuse::handoff_failed(local.assignment(), local.leader_node());
            publisher.answer(publish.ticket, Err(refusal), local, ctx);
        }
    }
}

/// Reports a failed handoff. If it was `forced`, the leader steps down anyway (S4).
fn report_failure(why: &'static str, forced: bool, local: &mut LocalReplica, ctx: &mut Context<'_>) {
    if forced {
        local.release_leadership("slow links", ctx.now);
    } else {
        ctx.note(local.group(), Note::HandoffFailed(why));
    }
    local.request_report();
}

/// Refuses forwarded publishes whose answers will not arrive.
fn refuse_lost(tickets: BTreeSet<Ticket>, publisher: &mut Publisher, local: &mut LocalReplica, ctx: &mut Context<'_>) {
    for ticket in tickets {
        let refusal = refuse::handoff_failed(local.assignment(), local.leader_node()).with_unknown_outcome();
        publisher.answer(ticket, Err(refusal), local, ctx);
    }
}

fn to_forwarded(publish: Publish, now: BootTime) -> ForwardedPublish {
    let Publish { ticket, batch, principal, client_id, connection, operation, deadline, .. } = publish;
    let deadline = (deadline != BootTime::ZERO).then(|| deadline.since(now));
    ForwardedPublish { ticket, batch, principal, client_id, connection, operation, deadline }
}
