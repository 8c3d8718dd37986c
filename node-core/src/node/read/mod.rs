//! Linearizable reads (protocol R1): the end offset, the outcome of a key (I8), the state of a producer (I4), and
//! the state of a consumer group (G2).
//!
//! ```text
//!   read ─► read index confirmed ─► applied ─► still serving in the same term? (F2) ─► answered
//!                                                  ▲                     └ old key ─► key index ─┐
//!                                                  └─────────────────────────────────────────────┘
//! ```
//! `pending` holds the reads between these steps.

mod pending;

use quorate_consensus::rule::Rule;
use quorate_proto::ids::{LogIndex, Ticket};
use quorate_proto::refusal::Refusal;

use crate::node::apply::key_index::KeyIndexClient;
use crate::node::context::Context;
use crate::node::effect::{KeyLookupId, KeyReport, NodeEffect, ProducerReport};
use crate::node::local::LocalReplica;
use crate::node::offsets::OffsetsReport;
use crate::node::publish::resolves::without_future_date;
use crate::node::refuse;
use crate::partition::{KeyIndexResults, KeyStatus};
pub(crate) use pending::Query;
use pending::{PendingReads, Read};

/// The linearizable reads of one partition. Each one is answered exactly once.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    pending: PendingReads,
}

impl Reader {
    pub(crate) fn read(
        &mut self,
        ticket: Ticket,
        query: Query,
        key_index: &mut KeyIndexClient,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let limit = ctx.config.limits.partition_reads;
        let read = Read { ticket, term: local.raft().term(), query, as_of: local.next_entry_time(ctx).log_time };
        if let Err(refusal) = local.check_serving(ctx) {
            refuse_read(&read, refusal, ctx);
        } else if self.pending.len() >= limit {
            let what = "pending reads in this partition";
            refuse_read(&read, refuse::busy_count(local.assignment(), what, limit, refuse::DEFAULT_RETRY), ctx);
        } else if !Rule::ReadBarrier.is_enforced() {
            self.answer(read, KeyIndexResults::new(), key_index, local, ctx);
        } else if ctx.config.lease_reads {
            // The lease stands in for the majority's confirmation. The commit index must still be applied first.
            self.pending.insert(read);
            self.on_confirmed(ticket, local.raft().committed(), key_index, local, ctx);
        } else {
            self.pending.insert(read);
            local.step(|raft, out| raft.read_index(ctx.now, ticket, out));
        }
    }

    /// The read may be answered once `index` is applied.
    pub(crate) fn on_confirmed(
        &mut self,
        ticket: Ticket,
        index: LogIndex,
        key_index: &mut KeyIndexClient,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        self.pending.confirm(ticket, index);
        self.answer_ready(key_index, local, ctx);
    }

    /// Answers the reads whose index is applied.
    pub(crate) fn answer_ready(&mut self, key_index: &mut KeyIndexClient, local: &LocalReplica, ctx: &mut Context<'_>) {
        for read in self.pending.take_ready(local.state_machine().applied().0) {
            self.answer_if_serving(read, KeyIndexResults::new(), key_index, local, ctx);
        }
    }

    /// The key index answered `lookup`. Does nothing unless a read is waiting for it.
    pub(crate) fn on_keys_found(
        &mut self,
        lookup: KeyLookupId,
        found: KeyIndexResults,
        key_index: &mut KeyIndexClient,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let Some((read, mut known)) = self.pending.take_lookup(lookup) else { return };
        if found.is_empty() {
            // The key window has moved on, so the positions that were looked up are out of date.
            refuse_read(&read, refuse::key_window_moved(local.assignment()), ctx);
            return;
        }
        known.extend(found);
        self.answer_if_serving(read, known, key_index, local, ctx);
    }

    /// Raft cannot confirm this read any more.
    pub(crate) fn on_lost(&mut self, ticket: Ticket, local: &LocalReplica, ctx: &mut Context<'_>) {
        if let Some(read) = self.pending.remove(ticket) {
            refuse_read(&read, local.not_leader_refusal(), ctx);
        }
    }

    pub(crate) fn refuse_all(&mut self, refusal: &Refusal, ctx: &mut Context<'_>) {
        for read in self.pending.take_all() {
            refuse_read(&read, refusal.clone(), ctx);
        }
    }

    /// The replica must still serve, in the term in which the read arrived (F2).
    fn answer_if_serving(
        &mut self,
        read: Read,
        found: KeyIndexResults,
        key_index: &mut KeyIndexClient,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        if read.term == local.raft().term() && local.serving_term(ctx.now) == Some(read.term) {
            self.answer(read, found, key_index, local, ctx);
        } else if local.is_leader() {
            refuse_read(&read, local.fenced_refusal(ctx), ctx);
        } else {
            refuse_read(&read, local.not_leader_refusal(), ctx);
        }
    }

    /// Answers from the applied state, or starts a lookup in the key index if `found` is not enough.
    fn answer(
        &mut self,
        read: Read,
        found: KeyIndexResults,
        key_index: &mut KeyIndexClient,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let Read { ticket, term, as_of, .. } = read;
        let state = local.state_machine();
        let effect = match read.query {
            Query::EndOffset => NodeEffect::EndOffsetAnswer { ticket, result: Ok((state.high_watermark(), term)) },
            Query::Key(key) => match state.key_outcome(&without_future_date(key, as_of), &found) {
                Ok(outcome) => {
                    let may_be_lost = local.may_have_lost(without_future_date(key, as_of).created_at);
                    let report = KeyReport {
                        outcome: if outcome == KeyStatus::Unseen && may_be_lost {
                            KeyStatus::MayBeLost
                        } else {
                            outcome
                        },
                        term,
                        as_of,
                        retained_since: state.keys_evicted_through(),
                        lost_through: local.assignment().lost_through,
                    };
                    NodeEffect::KeyAnswer { ticket, result: Ok(report) }
                }
                Err(locations) => {
                    self.pending.await_lookup(key_index.look_up(local.group(), locations, ctx), read, found);
                    return;
                }
            },
            Query::Producer(id, ref principal) => {
                let (known, retained_since) = (state.producer(id), state.producers_evicted_through());
                let report = ProducerReport { state: known, term, as_of, retained_since };
                NodeEffect::ProducerAnswer { ticket, result: state.check_owner(id, principal).map(|()| report) }
            }
            Query::Offsets(query) => {
                let result = query.answer(as_of, local).map(|response| Box::new(OffsetsReport { term, response }));
                NodeEffect::OffsetsAnswer { ticket, result }
            }
        };
        ctx.out.push(effect);
    }
}

fn refuse_read(read: &Read, refusal: Refusal, ctx: &mut Context<'_>) {
    ctx.out.push(read.query.refused(read.ticket, refusal));
}
