//! Handles receipts, refusals, lost links and route updates for one partition's batches.

use std::sync::Arc;

use quorate_proto::ids::{NodeId, Offset, PartitionNo, Sequence, Term};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1;

use super::partition_queue::{PartitionQueue, EPOCH_STEP};
use super::shared::ProducerState;
use crate::core::effect::{Effect, RequestTag};
use crate::core::error::SendError;
use crate::core::leader_tracker::RetryClass;
use crate::core::receipt::Receipt;
use crate::core::routes::PartitionRoute;

/// Maximum number of retries after attempts with an unknown outcome.
const MAX_RETRIES: u32 = 5;

impl<T> PartitionQueue<T> {
    /// Completes a batch. A receipt for any attempt counts.
    pub(super) fn on_receipt(
        &mut self,
        now: BootTime,
        tag: RequestTag,
        receipt: v1::Receipt,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        let Some(index) = self.window.iter().position(|batch| batch.serial == tag.serial()) else { return };
        let Some(batch) = self.window.remove(index) else { return };
        shared.batch_partitions.remove(&batch.serial);
        self.epoch_established = true;
        self.fenced_epoch_step = EPOCH_STEP;
        self.last_ack_at = now;
        self.avoid_until = BootTime::ZERO;
        self.last_error = None;
        self.leader.on_success();
        shared.mark_recovered(now, self.partition, out);
        let answer = BatchReceipt::from_wire(receipt, &shared.topic, self.partition);
        if index == 0 {
            // A later batch can be acknowledged first if an old leader forwarded some batches (H1).
            self.min_offset = answer.base_offset.or(self.min_offset);
        }
        let mut next = answer.base_offset;
        let mut exceptions = answer.exceptions.into_iter().peekable();
        let mut has_halted = false;
        for (at, queued) in batch.records.into_iter().enumerate() {
            let exception = exceptions.next_if(|(index, _)| *index == at).map(|(_, kind)| kind);
            let outcome = match exception {
                // The partition no longer has the per-record results, so this record may have been refused.
                None if answer.results_evicted && (queued.record.may_be_refused() || batch.is_barrier) => {
                    let sequence = Sequence(batch.base_sequence.0 + at as u64);
                    let what = "the batch was applied, but the partition no longer knows which records it refused";
                    let refusal = Refusal::new(Reason::Deadline, what, self.subject(shared), "");
                    Err(self.unresolved_error(&queued, sequence, refusal, shared))
                }
                // This copy was not applied, but an earlier one that has left the key window may have been.
                Some(RecordException::Refused(refusal)) if refusal.maybe_applied => {
                    let sequence = Sequence(batch.base_sequence.0 + at as u64);
                    Err(self.unresolved_error(&queued, sequence, refusal, shared))
                }
                Some(RecordException::Refused(refusal)) => Err(SendError::refused(refusal)),
                Some(RecordException::DuplicateOf(offset)) => Ok((Some(offset), Some(offset))),
                None => {
                    let offset = next;
                    next = next.map(Offset::next);
                    Ok((offset, None))
                }
            };
            let outcome = outcome.map(|(offset, duplicate)| Receipt {
                partition: self.partition,
                offset,
                leader_epoch: answer.epoch,
                log_time: answer.log_time,
                durable_on: Arc::clone(&answer.durable_on),
                duplicate_of: duplicate,
            });
            if let Some(token) = queued.token {
                if let Some(key) = queued.record.record_key().filter(|_| batch.is_barrier && outcome.is_err()) {
                    shared.halted.insert(key);
                    has_halted = true;
                }
                shared.complete(token, queued.size, outcome, out);
            }
        }
        if has_halted {
            self.fail_halted(shared, out);
        }
    }

    /// Handles a refusal. It is ignored unless it belongs to the batch's current attempt.
    pub(super) fn on_refusal(
        &mut self,
        now: BootTime,
        tag: RequestTag,
        refusal: Refusal,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        let found = |batch: &super::partition_queue::InFlightBatch<T>| {
            batch.serial == tag.serial() && batch.attempt == tag.attempt()
        };
        let Some(index) = self.window.iter().position(found) else { return };
        let batch = &mut self.window[index];
        let Some(node) = batch.sent_to.take() else { return };
        // The client can learn of a new leader slightly before that leader learns of its lease.
        let by_successor = self.leader.is_routed_leader(node) && self.leader.route().handed_over;
        // The refusal is younger than the attempt. If the release is older than both, it preceded the attempt.
        batch.sent_after_release =
            by_successor || refusal.released_ago.is_some_and(|ago| now.since(batch.sent_at) < ago);
        // `PRODUCER_FENCED` proves that this attempt was not applied. It says nothing about earlier attempts.
        batch.outcome_unknown |= refusal.maybe_applied && refusal.reason != Reason::ProducerFenced;
        let (head, retries) = (batch.sent_as_head, batch.retries);
        let refusal = Arc::new(refusal);
        match refusal.reason {
            // A batch that follows a refused one is simply retried after it. For the first batch of the window, the
            // partition expects a different sequence, so a new epoch is needed (I4).
            Reason::OutOfSequence => {
                if head {
                    self.pending_epoch_bump.get_or_insert(1);
                }
                return;
            }
            // Another process has taken over the name. A leader that knows the newer session refuses later batches too.
            Reason::ProducerFenced if shared.identity.named => {
                self.window.iter_mut().skip(index).for_each(|later| later.sent_to = None);
                shared.taken_over = true;
            }
            Reason::ProducerFenced => {
                // Every batch of the epoch is refused, but the epoch is bumped only once.
                if self.pending_epoch_bump.is_none_or(|by| by < EPOCH_STEP) {
                    self.pending_epoch_bump = Some(self.fenced_epoch_step);
                    self.fenced_epoch_step = self.fenced_epoch_step.saturating_mul(2);
                }
            }
            _ => match RetryClass::of(&refusal) {
                RetryClass::Redirect | RetryClass::Backoff => {
                    self.leader.on_refusal(now, node, &refusal, &mut shared.jitter)
                }
                RetryClass::Interrupted => {
                    self.leader.back_off_until(now + shared.jitter.delay(retries));
                    if refusal.maybe_applied {
                        self.charge_retry(index, node, &refusal, shared, out);
                    }
                }
                RetryClass::Permanent => self.fail_batch(index, &refusal, shared, out),
            },
        }
        self.last_error = Some(Arc::clone(&refusal));
        self.avoid(now);
        shared.mark_stalled(now, self.partition, &refusal, out);
    }

    /// Fails a permanently refused batch. Later sequences of this epoch cannot be accepted, so a new epoch begins.
    fn fail_batch(
        &mut self,
        index: usize,
        refusal: &Arc<Refusal>,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        self.pending_epoch_bump.get_or_insert(1);
        if self.window[index].outcome_unknown {
            return; // It is abandoned as unresolved when the epoch is bumped.
        }
        let Some(batch) = self.window.remove(index) else { return };
        shared.batch_partitions.remove(&batch.serial);
        for queued in batch.records {
            if let Some(token) = queued.token {
                shared.record_gap(queued.record.record_key());
                shared.complete(token, queued.size, Err(SendError::Refused(Arc::clone(refusal))), out);
            }
        }
        self.fail_halted(shared, out);
    }

    /// Handles a link to `node` that was lost or could not be opened.
    pub(super) fn on_link_lost(
        &mut self,
        now: BootTime,
        node: NodeId,
        cause: &str,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        let is_leader = self.leader.node() == Some(node);
        if is_leader {
            // Without a majority no other leader is elected, so the routes keep naming the dead one.
            self.avoid(now);
        }
        let mut affected = is_leader && !self.is_idle();
        for batch in self.window.iter_mut().filter(|batch| batch.sent_to == Some(node)) {
            batch.sent_to = None;
            batch.outcome_unknown = true;
            affected = true;
        }
        if !affected {
            return;
        }
        let refusal = Refusal::new(
            Reason::Unreachable,
            format!("this client has no connection to {node}: {cause}"),
            self.subject(shared),
            "no action needed; the client retries and follows the leader",
        );
        let refusal = Arc::new(refusal);
        self.last_error = Some(Arc::clone(&refusal));
        shared.mark_stalled(now, self.partition, &refusal, out);
        if let Some(index) = self.window.iter().position(|batch| batch.outcome_unknown) {
            self.charge_retry(index, node, &refusal, shared, out);
        }
    }

    /// Charges a retry to the batches of an attempt with an unknown outcome, and abandons them when one has none left.
    /// A retry is charged only while the routes name `node` as leader. Otherwise a failover is in progress.
    fn charge_retry(
        &mut self,
        from: usize,
        node: NodeId,
        cause: &Arc<Refusal>,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        if !shared.routes_live || !self.leader.is_routed_leader(node) {
            return;
        }
        let whole_link = cause.reason == Reason::Unreachable;
        let mut exhausted = false;
        for (index, batch) in self.window.iter_mut().enumerate().skip(from) {
            if batch.outcome_unknown && (whole_link || index == from) {
                batch.retries += 1;
                exhausted |= batch.retries > MAX_RETRIES;
            }
        }
        if exhausted {
            let cause = Arc::new(self.abandoned_refusal(shared));
            self.abandon_window(&cause, shared, out);
        }
    }

    /// Applies a pushed route. All unacknowledged batches are resent to a new leader immediately, in order.
    pub(super) fn on_route(&mut self, route: PartitionRoute, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        let old = *self.leader.route();
        let followed_hint = self.leader.node() == route.leader && old.leader != route.leader;
        if !self.leader.on_route(route) {
            return;
        }
        if route.group != old.group {
            // A new incarnation of the partition has no state for this producer.
            self.min_offset = None;
            let cause = Arc::new(self.abandoned_refusal(shared));
            self.abandon_window(&cause, shared, out);
            return;
        }
        let Some(leader) = route.leader else { return };
        if route.epoch > old.epoch {
            // Failures of earlier leaders, or of an earlier process on this node, do not count against the new leader.
            shared.links.reset_backoff(leader);
            self.avoid_until = BootTime::ZERO;
            self.window.iter_mut().for_each(|batch| batch.retries = 0);
        }
        for batch in &mut self.window {
            // After a planned handoff, the old leader still responds to the batches it received (H1).
            let moved = !route.handed_over && batch.sent_to.is_some_and(|node| node != leader);
            let superseded = batch.sent_to == Some(leader) && route.epoch > old.epoch && !followed_hint;
            if moved || superseded {
                batch.sent_to = None;
                batch.outcome_unknown = true;
            }
        }
    }
}

enum RecordException {
    DuplicateOf(Offset),
    Refused(Refusal),
}

/// A decoded batch receipt.
struct BatchReceipt {
    base_offset: Option<Offset>,
    /// The batch is a duplicate, and the partition no longer has its per-record results.
    results_evicted: bool,
    epoch: Term,
    log_time: LogTime,
    durable_on: Arc<[NodeId]>,
    exceptions: Vec<(usize, RecordException)>,
}

impl BatchReceipt {
    fn from_wire(receipt: v1::Receipt, topic: &str, partition: PartitionNo) -> Self {
        let known = !receipt.duplicate_batch || receipt.offsets_known;
        let read = |e: v1::RecordException| {
            let kind = match e.kind {
                Some(v1::record_exception::Kind::DuplicateOf(offset)) => RecordException::DuplicateOf(Offset(offset)),
                // A newer server may report other kinds. All that is known is that it was not a plain append.
                None => {
                    let subject = format!("{topic}/{}, record {} of the batch", partition.get(), e.index);
                    let what = "the server returned a record outcome that this client does not know";
                    let action = "call `resolve` to get the record's outcome, and upgrade the client";
                    RecordException::Refused(
                        Refusal::new(Reason::UnsupportedVersion, what, subject, action).with_unknown_outcome(),
                    )
                }
                Some(v1::record_exception::Kind::Refused(error)) => {
                    let mut refusal = Refusal::from(error);
                    let record = match refusal.subject.is_empty() {
                        true => format!("record {} of the batch", e.index),
                        false => refusal.subject,
                    };
                    // The server omits the partition, without which an offset is ambiguous.
                    refusal.subject = format!("{topic}/{}, {record}", partition.get());
                    if refusal.message.is_empty() {
                        refusal.message =
                            "refused for the same reason as an earlier record of the batch; see that error".to_owned();
                    }
                    RecordException::Refused(refusal)
                }
            };
            (e.index as usize, kind)
        };
        let mut exceptions: Vec<_> = receipt.exceptions.into_iter().map(read).collect();
        exceptions.sort_by_key(|(index, _)| *index);
        Self {
            base_offset: known.then_some(Offset(receipt.base_offset)),
            results_evicted: !known,
            epoch: Term(receipt.epoch),
            log_time: LogTime(receipt.log_time_us),
            durable_on: receipt.durable_on.into_iter().map(NodeId).collect(),
            exceptions,
        }
    }
}
