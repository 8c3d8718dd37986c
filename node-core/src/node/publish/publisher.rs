//! [`Publisher`]: takes a partition's publishes from arrival to answer. Each one is answered exactly once.

use std::time::Duration;

use quorate_proto::batch::BatchHeader;
use quorate_proto::control::{OverloadLevel, SessionUp};
use quorate_proto::entry::BatchMeta;
use quorate_proto::ids::{LogIndex, NodeId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::Receipt;

use crate::node::apply::queue::EntryResult;
use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::event::Publish;
use crate::node::limits::wal_window::Allowance;
use crate::node::local::LocalReplica;
use crate::node::publish::admission::{Accepted, AdmissionControl};
use crate::node::publish::forwarded::ForwardedAnswers;
use crate::node::publish::overload::LoadShedder;
use crate::node::publish::pipeline::{Pipeline, Request};
use crate::node::publish::stalls::StallTracker;
use crate::node::refuse;

/// The publishes of one partition.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    admission: AdmissionControl,
    shedder: LoadShedder,
    pipeline: Pipeline,
    forwarded: ForwardedAnswers,
    stalls: StallTracker,
    /// Since when the partition has been queued for the node's WAL window.
    window_wait: Option<BootTime>,
}

impl Publisher {
    /// Admits a publish to the pipeline, or answers it now.
    pub(crate) fn publish(&mut self, publish: Publish, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        self.update_overload(local, ctx);
        match self.admission.admit(&publish, &self.pipeline, &self.shedder, local, ctx) {
            Ok(Accepted::New(header)) => {
                ctx.counters.admitted += 1;
                local.election_timings().on_publish_admitted(ctx.now);
                date_outage(&header, local, ctx);
                self.stalls.on_admitted(local.raft().term(), ctx.now);
                let received = local.next_entry_time(ctx).log_time;
                self.pipeline.push(to_request(publish, header, received, ctx.config.hello.node));
            }
            Ok(Accepted::Duplicate(header, receipt)) => {
                date_outage(&header, local, ctx);
                ctx.counters.duplicates += 1;
                self.answer(publish.ticket, Ok(receipt), local, ctx);
            }
            Err(refusal) => {
                if let Some(term) = local.leader_term() {
                    self.stalls.on_refused(term, &refusal, ctx.now);
                }
                self.answer(publish.ticket, Err(refusal), local, ctx);
            }
        }
    }

    /// Proposes queued publishes within `allowance`. Returns true if the partition must now join the queue for the WAL
    /// window.
    ///
    /// Nothing is proposed during a handoff, nor while the leader is fenced: if it then resigns, the queued publishes
    /// can still be refused as definitely not applied.
    pub(crate) fn propose(
        &mut self,
        allowance: Allowance,
        handing_off: bool,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) -> bool {
        let pipeline = &mut self.pipeline;
        let max = allowance.max_unflushed(pipeline.bytes(), pipeline.unflushed_bytes());
        while !handing_off
            && pipeline.has_queued()
            && pipeline.unflushed_bytes() < max
            && local.serving_term(ctx.now).is_some()
        {
            let Some(entry) = pipeline.next_entry(local.next_entry_time(ctx), &ctx.config.limits) else { break };
            let Some(position) = local.propose(entry.data.clone(), ctx.now) else { break };
            ctx.counters.proposed += 1;
            pipeline.on_proposed(&entry, position, ctx.now);
        }
        let must_queue = pipeline.has_queued() && pipeline.unflushed_bytes() >= max && self.window_wait.is_none();
        if must_queue {
            self.window_wait = Some(ctx.now);
        }
        must_queue
    }

    /// The partition has left the queue for the WAL window.
    pub(crate) fn on_dequeued(&mut self) {
        self.window_wait = None;
    }

    /// The log is flushed locally up to `index`.
    pub(crate) fn on_flushed(&mut self, index: LogIndex) {
        self.pipeline.on_flushed(index);
    }

    /// Answers the publishes of applied entries, taking their outcomes out of `results`. A fenced leader may do this
    /// (F2), because a publish is answered only by an entry of the term in which it was admitted.
    pub(crate) fn on_applied(&mut self, results: &mut [EntryResult], local: &mut LocalReplica, ctx: &mut Context<'_>) {
        let mut answers = Vec::new();
        for result in results {
            let (index, publishes) = (result.index, self.pipeline.on_applied(result.term, result.index, ctx.now));
            let outcomes = publishes.into_iter().zip(result.batch_outcomes.drain(..));
            answers.extend(outcomes.map(|(pending, outcome)| (pending.ticket, index, outcome)));
        }
        if answers.is_empty() {
            return;
        }
        self.stalls.on_committed(!self.pipeline.is_empty(), ctx.now);
        let matched = local.raft().report(ctx.now).matched;
        let mut durable: (LogIndex, Vec<u64>) = (LogIndex::ZERO, Vec::new());
        for (ticket, index, outcome) in answers {
            if durable.0 != index {
                durable = (index, durable_on(index, &matched, local));
            }
            let result = outcome.map(|receipt| Receipt { durable_on: durable.1.clone(), ..receipt });
            self.answer(ticket, result, local, ctx);
        }
    }

    /// Every answer to a publish passes through here.
    pub(crate) fn answer(
        &mut self,
        ticket: Ticket,
        result: Result<Receipt, Refusal>,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let committed = result.is_ok();
        match self.forwarded.take_origin(ticket) {
            Some((replica, ticket)) => self.forwarded.push(replica, ticket, result),
            None => ctx.out.push(NodeEffect::PublishAnswer { ticket, result }),
        }
        if !committed {
            ctx.counters.refused += 1;
            return;
        }
        ctx.counters.committed += 1;
        let group = local.group();
        if let Some(timings) = local.election_timings().on_acknowledged(group, ctx.now) {
            ctx.send_to_observers(SessionUp::FailoverTimings(timings));
        }
    }

    /// The leadership of `term` ended: refuses all publishes (W4). The SDK retries them with the same identity.
    pub(crate) fn on_step_down(
        &mut self,
        term: Term,
        leader: Option<NodeId>,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        self.stalls.on_step_down(ctx.now);
        let (proposed, queued) = self.pipeline.on_step_down();
        for pending in proposed {
            self.answer(pending.ticket, Err(refuse::outcome_unknown(local.assignment(), leader, term)), local, ctx);
        }
        for pending in queued {
            self.answer(pending.ticket, Err(local.stepped_down_refusal(leader, ctx)), local, ctx);
        }
    }

    /// The node is shutting down: refuses the publishes that are not proposed yet.
    pub(crate) fn on_shutdown(&mut self, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        for request in self.pipeline.take_queued() {
            self.answer(request.ticket, Err(refuse::shutting_down(local.assignment(), ctx.node())), local, ctx);
        }
    }

    /// Removes the publishes that are not proposed yet, to forward them to the next leader (H1).
    pub(crate) fn take_queued(&mut self, group: RaftGroupId) -> impl Iterator<Item = Publish> {
        self.pipeline.take_queued().into_iter().map(move |request| to_publish(request, group))
    }

    pub(crate) fn on_tick(&mut self, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        self.update_overload(local, ctx);
        self.stalls.on_tick(!self.pipeline.is_empty(), ctx.now);
    }

    fn update_overload(&mut self, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        let waiting = [self.pipeline.oldest_proposed(), local.oldest_write(), self.window_wait];
        let oldest = waiting.into_iter().flatten().min().filter(|_| local.is_leader());
        self.shedder.update(oldest.map_or(Duration::ZERO, |at| ctx.now.since(at)), local, ctx);
    }

    /// Whether no publish is queued or proposed.
    pub(crate) fn is_empty(&self) -> bool {
        self.pipeline.is_empty()
    }

    pub(crate) fn has_queued(&self) -> bool {
        self.pipeline.has_queued()
    }

    /// When the oldest entry that is not applied yet was proposed.
    pub(crate) fn oldest_proposed(&self) -> Option<BootTime> {
        self.pipeline.oldest_proposed()
    }

    /// Whether an overload, a stall or a wait for the WAL window is in progress.
    pub(crate) fn needs_ticks(&self) -> bool {
        self.shedder.level() != OverloadLevel::None || self.window_wait.is_some() || !self.stalls.is_idle()
    }

    pub(crate) fn pending_bytes(&self) -> u64 {
        self.pipeline.bytes()
    }

    pub(crate) fn pending_requests(&self) -> usize {
        self.pipeline.requests()
    }

    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.pipeline.unflushed_bytes()
    }

    /// Bytes applied since the replica was opened.
    pub(crate) fn completed_bytes(&self) -> u64 {
        self.pipeline.completed_bytes()
    }

    pub(crate) fn overload_level(&self) -> OverloadLevel {
        self.shedder.level()
    }

    pub(crate) fn stalls(&self) -> &StallTracker {
        &self.stalls
    }

    /// Whether [`Self::stalls`] has something new to report since the last call.
    pub(crate) fn take_stalls_changed(&mut self) -> bool {
        self.stalls.take_changed()
    }

    pub(crate) fn forwarded_answers(&mut self) -> &mut ForwardedAnswers {
        &mut self.forwarded
    }

    pub(crate) fn has_forwarded_answers(&self) -> bool {
        self.forwarded.has_unsent()
    }
}

/// The age of the first publishes after an election shows since when clients have been waiting.
fn date_outage(header: &BatchHeader, local: &mut LocalReplica, ctx: &Context<'_>) {
    if local.is_newly_elected() {
        let time = local.next_entry_time(ctx).log_time;
        let to_boot_time = |then: LogTime| ctx.now - time.since(then);
        let last_entry = to_boot_time(local.state_machine().log_time());
        local.election_timings().date_outage(to_boot_time(LogTime(header.base_time.0.max(0))), last_entry);
    }
}

/// The nodes that are known to have flushed `index`.
fn durable_on(index: LogIndex, matched: &[(ReplicaId, LogIndex)], local: &LocalReplica) -> Vec<u64> {
    let mut nodes: Vec<u64> = matched
        .iter()
        .filter(|(replica, at)| *replica != local.id() && *at >= index)
        .map(|(replica, _)| *replica)
        .chain((local.raft().persisted_index() >= index).then_some(local.id()))
        .filter_map(|replica| local.node_of(replica).map(NodeId::get))
        .collect();
    nodes.sort_unstable();
    nodes
}

fn to_request(publish: Publish, header: BatchHeader, received: LogTime, leader: NodeId) -> Request {
    let Publish { ticket, batch, principal, client_id, connection, operation, .. } = publish;
    let meta = BatchMeta { principal, client_id, connection, priority: header.priority, operation, received, leader };
    Request { ticket, header, meta, batch }
}

fn to_publish(request: Request, group: RaftGroupId) -> Publish {
    let Request { ticket, batch, meta: BatchMeta { principal, client_id, connection, operation, .. }, .. } = request;
    // It was admitted in time, so it has no deadline any more.
    Publish { ticket, group, batch, principal, client_id, connection, operation, deadline: BootTime::ZERO }
}
