//! The new leader's side of a handoff: forwarded publishes wait here until the replica serves.

use std::collections::VecDeque;

use quorate_consensus::envelope::{Forwarded, ForwardedPublish, TrafficClass};
use quorate_proto::batch::BatchView;
use quorate_proto::ids::ReplicaId;
use quorate_proto::time::BootTime;

use crate::node::context::Context;
use crate::node::event::Publish;
use crate::node::handoff::DEADLINE;
use crate::node::local::LocalReplica;
use crate::node::publish::forwarded::ForwardedAnswers;
use crate::node::refuse;

/// The publishes that were forwarded to this replica and are not admitted yet.
#[derive(Debug, Default)]
pub(crate) struct IncomingHandoff {
    /// Each with its sender and its time of arrival.
    queue: VecDeque<(ReplicaId, ForwardedPublish, BootTime)>,
    bytes: u64,
}

impl IncomingHandoff {
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues the publishes that `from` forwarded, or refuses them through `answers`.
    pub(crate) fn receive(
        &mut self,
        from: ReplicaId,
        publishes: Vec<ForwardedPublish>,
        answers: &mut ForwardedAnswers,
        local: &LocalReplica,
        ctx: &Context<'_>,
    ) {
        let limit = ctx.config.limits.partition_pending_bytes;
        for publish in publishes {
            let size = publish.batch.len() as u64;
            // The batch has crossed a connection since it was verified. A corrupt entry would quarantine every replica.
            if BatchView::parse(publish.batch.clone()).is_err() {
                answers.push(from, publish.ticket, Err(local.not_leader_refusal()));
            } else if self.bytes > 0 && self.bytes + size > limit {
                let what = "the new leader's queue of forwarded publishes is full";
                let refusal = refuse::busy(local.assignment(), what, self.bytes, limit, refuse::DEFAULT_RETRY);
                answers.push(from, publish.ticket, Err(refusal));
            } else {
                self.bytes += size;
                self.queue.push_back((from, publish, ctx.now));
            }
        }
    }

    /// Takes the next publish if the replica serves. Otherwise refuses those that have waited too long, or all of them
    /// if another replica leads.
    pub(crate) fn next_publish(
        &mut self,
        answers: &mut ForwardedAnswers,
        local: &LocalReplica,
        now: BootTime,
    ) -> Option<Publish> {
        loop {
            let (_, _, arrived) = self.queue.front()?;
            let is_serving = local.serving_term(now).is_some();
            let other_leads = local.raft().leader().is_some_and(|leader| leader != local.id());
            if !is_serving && !other_leads && now.since(*arrived) < DEADLINE {
                return None;
            }
            let (from, publish, _) = self.queue.pop_front()?;
            let ForwardedPublish { ticket, batch, principal, client_id, connection, operation, deadline } = publish;
            self.bytes -= batch.len() as u64;
            if is_serving {
                let (ticket, group) = (answers.register(from, ticket), local.group());
                let deadline = deadline.map_or(BootTime::ZERO, |remaining| now + remaining);
                return Some(Publish { ticket, group, batch, principal, client_id, connection, operation, deadline });
            }
            answers.push(from, ticket, Err(local.not_leader_refusal()));
        }
    }
}

/// Sends the answers to forwarded publishes back to the replicas that forwarded them.
pub(crate) fn send_answers(answers: &mut ForwardedAnswers, local: &LocalReplica, ctx: &mut Context<'_>) {
    for (to, answers) in answers.take_unsent() {
        let forwarded = Box::new(Forwarded { publishes: Vec::new(), responses: answers });
        local.send_payload(to, TrafficClass::Bulk, ctx, |envelope| envelope.forwarded = Some(forwarded));
    }
}
