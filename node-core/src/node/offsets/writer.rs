//! Proposes the `offsets` entries of one partition, and answers the requests in them.

use std::collections::VecDeque;

use prost::Message;
use quorate_consensus::rule::Rule;
use quorate_proto::entry::EntryBuilder;
use quorate_proto::groups::{truncate, GroupName, GROUP_NAME_MAX};
use quorate_proto::ids::{GroupEpoch, NodeId, Term, Ticket};
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::internal::{GroupDirective, OffsetsEntry, OffsetsOperation};
use quorate_proto::limits::ENTRY_TARGET_BYTES;
use quorate_proto::refusal::Refusal;

use super::query::OffsetsQuery;
use super::{refusal, validate, OffsetsCall, OffsetsReport, OffsetsRequest, OffsetsResponse};
use crate::node::apply::queue::EntryResult;
use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::local::LocalReplica;
use crate::node::publish::proposals::Proposals;
use crate::node::refuse;
use crate::partition::{OffsetsError, OffsetsOutcome};

/// The maximum number of queued requests. A member has one in flight per partition.
const QUEUED_MAX: usize = 1_024;
/// No request is queued while the queue holds this many bytes.
const QUEUED_BYTES_MAX: usize = 4 << 20;

/// A request that waits for its answer.
#[derive(Debug)]
struct Waiter {
    ticket: Ticket,
    /// The consumer group, for refusals.
    group: String,
}

/// The writes to one partition's offset store. Each request is answered exactly once.
#[derive(Debug, Default)]
pub(crate) struct OffsetsWriter {
    queued: VecDeque<(Waiter, OffsetsOperation)>,
    queued_bytes: usize,
    /// At most one entry, so that requests batch up behind it. Its last operations belong to these requests.
    proposed: Proposals<Vec<Waiter>>,
    /// The latest proposed entry has a seek or a requeue.
    proposed_rewind: bool,
}

impl OffsetsWriter {
    pub(crate) fn has_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// Whether the entry in flight may make a group need records that the applied state shows as acknowledged.
    pub(crate) fn is_rewinding(&self) -> bool {
        self.has_proposed() && self.proposed_rewind
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.proposed.is_empty()
    }

    /// Queues a request, or answers it now. Returns the query if it needs a linearizable read instead.
    pub(crate) fn on_request(
        &mut self,
        request: OffsetsRequest,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) -> Option<OffsetsQuery> {
        let ticket = request.ticket;
        // Commits are accepted although the disk is nearly full: they let retention free space.
        if let Err(refusal) = local.check_serving(ctx) {
            refuse_all([ticket], &refusal, ctx);
            return None;
        }
        let group = truncate(request.call.consumer_group(), GROUP_NAME_MAX).to_owned();
        self.admit(request, &group, local, ctx).unwrap_or_else(|error| {
            answer(&Waiter { ticket, group }, Err(error), local, ctx);
            None
        })
    }

    fn admit(
        &mut self,
        OffsetsRequest { ticket, principal, call, .. }: OffsetsRequest,
        group: &str,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) -> Result<Option<OffsetsQuery>, OffsetsError> {
        let (waiter, is_read) = (Waiter { ticket, group: group.to_owned() }, call.is_read());
        let kind = match call {
            OffsetsCall::Trace(offset) => return Ok(Some(OffsetsQuery::Trace(offset))),
            OffsetsCall::Describe(describe) => {
                let name = GroupName::parse_or_cursor(&describe.group)?;
                return Ok(Some(OffsetsQuery::Describe(name, GroupEpoch(describe.reset_epoch))));
            }
            OffsetsCall::Commit(poll) if is_read => {
                let state = local.state_machine();
                let response = state.offsets().poll(&poll.group.parse()?, GroupEpoch(poll.epoch), state.bounds())?;
                answer(&waiter, Ok(OffsetsOutcome::Committed(response)), local, ctx);
                return Ok(None);
            }
            OffsetsCall::Commit(commit) => validate::commit(commit)?,
            OffsetsCall::Claim(claim) => validate::claim(claim, local.assignment())?,
            OffsetsCall::Discard(discard) => validate::discard(discard)?,
            OffsetsCall::Requeue(requeue) => validate::requeue(requeue)?,
        };
        if self.queued.len() >= QUEUED_MAX || self.queued_bytes >= QUEUED_BYTES_MAX {
            let busy = refuse::busy_count(local.assignment(), "pending commits", QUEUED_MAX, refuse::DEFAULT_RETRY);
            refuse_all([ticket], &busy, ctx);
            return Ok(None);
        }
        let principal = truncate(&principal, GROUP_NAME_MAX).to_owned();
        let operation = OffsetsOperation { kind: Some(kind), principal };
        self.queued_bytes += operation.encoded_len();
        self.queued.push_back((waiter, operation));
        Ok(None)
    }

    /// Ends an event-loop iteration: proposes the queued requests.
    pub(crate) fn flush(&mut self, handing_off: bool, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        if !self.queued.is_empty() {
            self.propose(handing_off, local, ctx);
        }
    }

    /// Proposes what the assignment asks for and the log lacks, followed by the queued requests. Does nothing while an
    /// entry is in flight, or the leader is fenced or handing off.
    pub(crate) fn propose(&mut self, handing_off: bool, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        if self.has_proposed() || handing_off || local.serving_term(ctx.now).is_none() {
            return;
        }
        let mut operations = pending_directives(local);
        let (mut count, mut bytes) = (0, 0);
        while let Some((_, operation)) = self.queued.get(count).filter(|_| bytes < ENTRY_TARGET_BYTES) {
            operations.push(operation.clone());
            (count, bytes) = (count + 1, bytes + operation.encoded_len());
        }
        if operations.is_empty() {
            return;
        }
        let entry = OffsetsEntry { operations };
        let Some(position) = local.propose(EntryBuilder::offsets(&entry, local.next_entry_time(ctx)), ctx.now) else {
            return;
        };
        self.queued_bytes -= bytes;
        self.proposed_rewind = entry.operations.iter().any(|operation| match &operation.kind {
            Some(Kind::Commit(commit)) => commit.seek.is_some() || commit.kafka.is_some(),
            kind => matches!(kind, Some(Kind::Requeue(_))),
        });
        let mut waiters: Vec<_> = self.queued.drain(..count).map(|(waiter, _)| waiter).collect();
        if !Rule::OffsetsAfterCommit.is_enforced() {
            let (mut store, log) = (local.state_machine().offsets().clone(), local.state_machine().bounds());
            let outcomes = entry.operations.iter().map(|operation| store.apply(operation, log)).collect();
            answer_all(&std::mem::take(&mut waiters), outcomes, local, ctx);
        }
        self.proposed.push(position, waiters);
    }

    /// Answers the requests of applied entries. A fenced leader may do this too (F2): the outcomes are committed.
    pub(crate) fn on_applied(&mut self, results: &mut [EntryResult], local: &LocalReplica, ctx: &mut Context<'_>) {
        for result in results {
            if let Some(waiters) = self.proposed.take_applied((result.term, result.index)) {
                answer_all(&waiters, std::mem::take(&mut result.offsets_outcomes), local, ctx);
            }
        }
    }

    /// The leadership of `term` ended. Clients repeat their requests at the next leader, which detects duplicates.
    pub(crate) fn on_step_down(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        for waiters in self.proposed.abandon() {
            let mut unknown = refuse::outcome_unknown(local.assignment(), leader, term);
            unknown.action = "send the same request to the next leader".to_owned();
            refuse_all(waiters.iter().map(|waiter| waiter.ticket), &unknown, ctx);
        }
        self.refuse_queued(&local.stepped_down_refusal(leader, ctx), ctx);
    }

    pub(crate) fn on_shutdown(&mut self, local: &LocalReplica, ctx: &mut Context<'_>) {
        self.refuse_queued(&refuse::shutting_down(local.assignment(), ctx.node()), ctx);
    }

    fn refuse_queued(&mut self, refusal: &Refusal, ctx: &mut Context<'_>) {
        self.queued_bytes = 0;
        refuse_all(self.queued.drain(..).map(|(waiter, _)| waiter.ticket), refusal, ctx);
    }
}

/// The operations that bring the store up to date with the assignment. The state machine must not read that itself,
/// because it reaches the replicas at different times.
fn pending_directives(local: &LocalReplica) -> Vec<OffsetsOperation> {
    let (store, assignment) = (local.state_machine().offsets(), local.assignment());
    let history_bytes =
        Some(assignment.retention.trace_history_bytes()).filter(|bytes| *bytes != store.history_limit());
    let directives = assignment.consumer_groups.iter().filter(|directive| store.is_pending(directive));
    let directives = directives.map(|one| Kind::Directive(GroupDirective { grant_key: 0, ..one.into() }));
    let kinds = history_bytes.map(Kind::HistoryBytes).into_iter().chain(directives);
    kinds.map(|kind| OffsetsOperation { kind: Some(kind), principal: String::new() }).collect()
}

/// Answers the requests of an entry. They are its last operations.
fn answer_all(
    waiters: &[Waiter],
    mut outcomes: Vec<Result<OffsetsOutcome, OffsetsError>>,
    local: &LocalReplica,
    ctx: &mut Context<'_>,
) {
    let first = outcomes.len() - waiters.len();
    waiters.iter().zip(outcomes.drain(first..)).for_each(|(waiter, outcome)| answer(waiter, outcome, local, ctx));
}

fn answer(waiter: &Waiter, outcome: Result<OffsetsOutcome, OffsetsError>, local: &LocalReplica, ctx: &mut Context<'_>) {
    let response = outcome.map(|outcome| match outcome {
        OffsetsOutcome::Claimed(response) => OffsetsResponse::Claim(response),
        OffsetsOutcome::Committed(response) => OffsetsResponse::Commit(response),
        OffsetsOutcome::Done => OffsetsResponse::Requeue,
    });
    let result = response
        .map(|response| Box::new(OffsetsReport { term: local.raft().term(), response }))
        .map_err(|error| refusal(error, local.assignment(), &waiter.group));
    ctx.out.push(NodeEffect::OffsetsAnswer { ticket: waiter.ticket, result });
}

fn refuse_all(tickets: impl IntoIterator<Item = Ticket>, refusal: &Refusal, ctx: &mut Context<'_>) {
    let answer = |ticket| NodeEffect::OffsetsAnswer { ticket, result: Err(refusal.clone()) };
    ctx.out.extend(tickets.into_iter().map(answer));
}
