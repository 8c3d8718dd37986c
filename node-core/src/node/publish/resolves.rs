//! Requests to decide the outcome of an idempotency key, from arrival to answer (protocol I8).
//!
//! ```text
//!   resolve ─► outcome already known? ─► answered at once
//!      └─────► queued ──(end of the iteration, no entry in flight)──► one entry ──(applied)──► answered
//! ```

use quorate_proto::entry::{EntryBuilder, KeyToResolve};
use quorate_proto::ids::{NodeId, Term, Ticket};
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;

use crate::node::apply::queue::EntryResult;
use crate::node::context::Context;
use crate::node::effect::{KeyReport, NodeEffect};
use crate::node::event::Resolve;
use crate::node::local::LocalReplica;
use crate::node::publish::proposals::Proposals;
use crate::node::refuse;
use crate::partition::{KeyIndexResults, KeyStatus};

/// The maximum number of keys in one entry.
const ENTRY_KEYS: usize = 1_024;
/// The maximum number of queued requests.
const QUEUED_MAX: usize = 4 * ENTRY_KEYS;

/// The resolve requests of one partition. Each one is answered exactly once.
#[derive(Debug, Default)]
pub(crate) struct Resolver {
    queued: Vec<Resolve>,
    /// At most one entry.
    proposed: Proposals<Vec<Ticket>>,
}

impl Resolver {
    pub(crate) fn has_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.proposed.is_empty()
    }

    /// Queues a request, or answers it now. A key whose record may have been lost must not be voided (I9), so it is
    /// returned to be looked up instead.
    pub(crate) fn resolve(
        &mut self,
        mut request: Resolve,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) -> Option<KeyToResolve> {
        let now = local.next_entry_time(ctx).log_time;
        request.key = without_future_date(request.key, now);
        if local.may_have_lost(request.key.created_at) {
            return Some(request.key);
        }
        match self.admit(&request, local, ctx) {
            Ok(KeyStatus::Unseen) => {
                request.meta.received = now;
                request.meta.leader = ctx.config.hello.node;
                self.queued.push(request);
            }
            Ok(known) => answer(request.ticket, known, local, ctx),
            Err(refusal) => refuse_all([request.ticket], &refusal, ctx),
        }
        None
    }

    /// Returns the outcome if it is in memory, so that a prompt retry costs no entry. An outcome that is only in the
    /// key index is found when the entry is applied.
    fn admit(&self, request: &Resolve, local: &LocalReplica, ctx: &Context<'_>) -> Result<KeyStatus, Refusal> {
        local.check_serving(ctx)?;
        if request.deadline <= ctx.now {
            return Err(refuse::deadline_exceeded(local.assignment()));
        }
        let known =
            local.state_machine().key_outcome(&request.key, &KeyIndexResults::new()).unwrap_or(KeyStatus::Unseen);
        if known != KeyStatus::Unseen {
            return Ok(known);
        }
        local.check_disk_space(ctx)?;
        if self.queued.len() >= QUEUED_MAX {
            return Err(refuse::busy_count(
                local.assignment(),
                "pending resolve requests",
                QUEUED_MAX,
                refuse::DEFAULT_RETRY,
            ));
        }
        Ok(known)
    }

    /// Proposes the queued requests, unless an entry is in flight or the leader is fenced or handing off.
    pub(crate) fn propose(&mut self, handing_off: bool, local: &mut LocalReplica, ctx: &Context<'_>) {
        if self.queued.is_empty() || self.has_proposed() || handing_off || local.serving_term(ctx.now).is_none() {
            return;
        }
        let keys: Vec<_> =
            self.queued.iter().take(ENTRY_KEYS).map(|request| (request.meta.clone(), request.key)).collect();
        if let Some(position) = local.propose(EntryBuilder::resolve(&keys, local.next_entry_time(ctx)), ctx.now) {
            self.proposed.push(position, self.queued.drain(..keys.len()).map(|request| request.ticket).collect());
        }
    }

    /// Answers the requests of applied entries. A fenced leader may do this too (F2): the outcomes are committed.
    pub(crate) fn on_applied(&mut self, results: &[EntryResult], local: &LocalReplica, ctx: &mut Context<'_>) {
        for result in results {
            let tickets = self.proposed.take_applied((result.term, result.index)).unwrap_or_default();
            for (ticket, outcome) in tickets.into_iter().zip(&result.key_outcomes) {
                answer(ticket, *outcome, local, ctx);
            }
        }
    }

    /// The leadership of `term` ended. Clients ask the next leader, whose answer is final in either case.
    pub(crate) fn on_step_down(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        for tickets in self.proposed.abandon() {
            refuse_all(tickets, &refuse::outcome_unknown(local.assignment(), leader, term), ctx);
        }
        self.refuse_queued(&local.stepped_down_refusal(leader, ctx), ctx);
    }

    pub(crate) fn on_shutdown(&mut self, local: &LocalReplica, ctx: &mut Context<'_>) {
        self.refuse_queued(&refuse::shutting_down(local.assignment(), ctx.node()), ctx);
    }

    fn refuse_queued(&mut self, refusal: &Refusal, ctx: &mut Context<'_>) {
        refuse_all(self.queued.drain(..).map(|request| request.ticket), refusal, ctx);
    }
}

/// Treats a creation time in the future as unknown, because the client's clock or time zone is wrong. Otherwise a key
/// that was committed and later forgotten would be declared void.
pub(crate) fn without_future_date(key: KeyToResolve, now: LogTime) -> KeyToResolve {
    let is_future = key.created_at > now.after(CLOCK_JUMP_THRESHOLD);
    KeyToResolve { created_at: if is_future { LogTime::ZERO } else { key.created_at }, ..key }
}

fn answer(ticket: Ticket, outcome: KeyStatus, local: &LocalReplica, ctx: &mut Context<'_>) {
    let report = KeyReport {
        outcome,
        term: local.raft().term(),
        as_of: local.state_machine().log_time(),
        retained_since: local.state_machine().keys_evicted_through(),
        lost_through: local.assignment().lost_through,
    };
    ctx.out.push(NodeEffect::KeyAnswer { ticket, result: Ok(report) });
}

fn refuse_all(tickets: impl IntoIterator<Item = Ticket>, refusal: &Refusal, ctx: &mut Context<'_>) {
    let answer = |ticket| NodeEffect::KeyAnswer { ticket, result: Err(refusal.clone()) };
    ctx.out.extend(tickets.into_iter().map(answer));
}
