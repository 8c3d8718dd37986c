//! Fails records that get no receipt: timeouts, abandoned batches, and the epoch bump that settles them (protocol I4).

use std::sync::Arc;

use quorate_proto::hash::payload_hash;
use quorate_proto::ids::Sequence;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::partition_queue::{InFlightBatch, PartitionQueue, QueuedRecord};
use super::shared::ProducerState;
use crate::core::effect::Effect;
use crate::core::error::{SendError, Unresolved};

impl<T> PartitionQueue<T> {
    /// Fails the records whose deadline has passed.
    ///
    /// A record in a batch that may be applied becomes unresolved at its own deadline. The batch is still retried with
    /// the same identity while any record in the window has time left, because only a retry reveals their outcomes.
    /// After that, the epoch is bumped.
    ///
    /// The epoch is bumped immediately if the expired record halts a later one in the window. The application may void
    /// the expired record now, and a retry would commit the later record past that gap.
    pub(super) fn expire(&mut self, now: BootTime, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        let due = |batch: &InFlightBatch<T>| batch.next_expiry().is_some_and(|at| at <= now);
        // A fully expired batch is kept only for later batches, which may have completed since.
        let over = |batch: &InFlightBatch<T>| batch.may_be_applied() && batch.deadline <= now;
        if self.window.iter().any(|batch| due(batch) || over(batch)) {
            self.avoid(now);
            if self.window.iter().any(InFlightBatch::may_be_applied) {
                self.expire_window(now, shared, out);
            } else {
                // Every attempt was refused, so nothing was stored. Requeue the records with new sequences.
                self.bump_epoch(shared, out);
            }
        }
        let mut expired = false;
        while self.queue.front().is_some_and(|queued| queued.deadline <= now) {
            let Some(queued) = self.queue.pop_front() else { break };
            let refusal = self.timeout_refusal(shared, "it was never sent");
            shared.record_gap(queued.record.record_key());
            expired = true;
            if let Some(token) = queued.token {
                shared.complete(token, queued.size, Err(SendError::refused(refusal)), out);
            }
        }
        if expired {
            self.avoid(now);
            self.fail_halted(shared, out);
        }
    }

    fn expire_window(&mut self, now: BootTime, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        let refusal = self.timeout_refusal(shared, "it was sent, but no response arrived");
        let mut refusal = refusal;
        refusal.action.clear();
        let refusal = Arc::new(refusal);
        for index in 0..self.window.len() {
            while self.window[index].next_expiry().is_some_and(|at| at <= now) {
                let at = self.window[index].completed;
                self.abandon_record(index, at, &refusal, shared, out);
                self.window[index].completed += 1;
            }
        }
        let has_time_left = |batch: &&InFlightBatch<T>| batch.may_be_applied() && batch.deadline > now;
        let halted =
            |queued: &QueuedRecord<T>| queued.token.is_some() && shared.halted.contains(queued.record.record_key());
        let overtakes = self.window.iter().flat_map(|batch| &batch.records).any(halted);
        if overtakes || self.window.iter().find(has_time_left).is_none() {
            self.abandon_window(&refusal, shared, out);
        } else {
            self.fail_halted(shared, out);
        }
    }

    /// Abandons every batch that may be applied, and bumps the epoch to settle their outcomes.
    pub(super) fn abandon_window(
        &mut self,
        cause: &Arc<Refusal>,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        for index in 0..self.window.len() {
            if self.window[index].may_be_applied() {
                for at in 0..self.window[index].records.len() {
                    self.abandon_record(index, at, cause, shared, out);
                }
            }
        }
        for batch in self.window.iter().filter(|batch| batch.may_be_applied()) {
            shared.batch_partitions.remove(&batch.serial);
        }
        self.window.retain(|batch| !batch.may_be_applied());
        self.bump_epoch(shared, out);
        self.fail_halted(shared, out);
    }

    /// Starts a new epoch. Batches that may be applied are abandoned. The others return to the front of the queue, in
    /// order.
    pub(super) fn bump_epoch(&mut self, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        if self.window.iter().any(InFlightBatch::may_be_applied) {
            let cause = Arc::new(self.abandoned_refusal(shared));
            self.abandon_window(&cause, shared, out);
            return;
        }
        let by = self.pending_epoch_bump.take().unwrap_or(1);
        while let Some(batch) = self.window.pop_back() {
            shared.batch_partitions.remove(&batch.serial);
            for queued in batch.records.into_iter().rev().filter(|queued| queued.token.is_some()) {
                self.queue.push_front(queued);
            }
        }
        self.begin_epoch(by);
        self.fail_halted(shared, out);
    }

    /// Fails the queued records that are halted by a gap.
    pub(super) fn fail_halted(&mut self, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        if shared.halted.is_empty() {
            return;
        }
        let refusal = Arc::new(shared.halted_refusal());
        let mut kept = std::collections::VecDeque::with_capacity(self.queue.len());
        for queued in std::mem::take(&mut self.queue) {
            let QueuedRecord { record, token, size, deadline } = queued;
            match token {
                Some(token) if shared.halted.contains(record.record_key()) => {
                    shared.complete(token, size, Err(SendError::Refused(Arc::clone(&refusal))), out);
                }
                token => kept.push_back(QueuedRecord { record, token, size, deadline }),
            }
        }
        self.queue = kept;
    }

    /// Fails all records, because the producer is closing or the topic was deleted.
    pub(super) fn abort(&mut self, cause: &Arc<Refusal>, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        if self.window.iter().any(InFlightBatch::may_be_applied) {
            self.abandon_window(cause, shared, out);
        } else if !self.window.is_empty() {
            self.bump_epoch(shared, out);
        }
        for queued in std::mem::take(&mut self.queue) {
            if let Some(token) = queued.token {
                shared.complete(token, queued.size, Err(SendError::Refused(Arc::clone(cause))), out);
            }
        }
    }

    /// Completes record `at` of batch `index` as unresolved. The gap is recorded only once, so that a later release of
    /// the key stays in effect.
    fn abandon_record(
        &mut self,
        index: usize,
        at: usize,
        cause: &Arc<Refusal>,
        shared: &mut ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        let batch = &mut self.window[index];
        let sequence = Sequence(batch.base_sequence.0 + at as u64);
        let queued = &mut batch.records[at];
        let Some(token) = queued.token.take() else { return };
        let size = queued.size;
        shared.record_gap(queued.record.record_key());
        let error = self.unresolved_error(&self.window[index].records[at], sequence, Refusal::clone(cause), shared);
        shared.complete(token, size, Err(error), out);
    }

    /// Builds the error for a record of this epoch that may be in the log. Adds advice if the refusal has none.
    pub(super) fn unresolved_error(
        &self,
        queued: &QueuedRecord<T>,
        sequence: Sequence,
        mut cause: Refusal,
        shared: &ProducerState,
    ) -> SendError {
        if cause.action.is_empty() {
            cause.action = retry_advice(queued, shared).to_owned();
        }
        SendError::Unresolved(Arc::new(Unresolved {
            refusal: cause.with_unknown_outcome(),
            partition: self.partition,
            producer: shared.identity.id,
            epoch: self.epoch,
            sequence,
            idempotency_key: queued.record.content.idempotency_key.clone(),
            payload_hash: payload_hash(queued.record.content.key.as_deref(), &queued.record.content.value),
            key_created_at: queued.record.content.key_created_at,
            enqueued_at: queued.deadline - shared.config.delivery_timeout,
            min_offset: self.min_offset,
            named: shared.identity.named,
        }))
    }

    /// Describes the partition and its leader, for error messages.
    pub(super) fn subject(&self, shared: &ProducerState) -> String {
        let route = self.leader.route();
        let leader = match route.leader {
            Some(node) => format!("the leader is {node} in {}", route.epoch),
            None => format!("no leader is known after {}", route.epoch),
        };
        format!("{}/{}; {leader}", shared.topic, self.partition.get())
    }

    fn last_error_text(&self) -> String {
        self.last_error.as_ref().map_or_else(String::new, |t| format!("; last: {} ({})", t.message, t.reason.as_str()))
    }

    fn timeout_refusal(&self, shared: &ProducerState, progress: &str) -> Refusal {
        // Report `UNREACHABLE` if a leader exists but this client cannot reach it.
        let unreachable = self.last_error.as_ref().filter(|t| t.reason == Reason::Unreachable);
        let reason = match (unreachable, self.leader.route().leader) {
            (Some(_), Some(_)) => Reason::Unreachable,
            _ => Reason::Deadline,
        };
        Refusal::new(
            reason,
            format!(
                "the delivery timeout of {:?} expired: {progress}{}",
                shared.config.delivery_timeout,
                self.last_error_text()
            ),
            self.subject(shared),
            "send it again",
        )
    }

    pub(super) fn abandoned_refusal(&self, shared: &ProducerState) -> Refusal {
        let reason = self.last_error.as_ref().map_or(Reason::Unreachable, |trouble| trouble.reason);
        Refusal::new(
            reason,
            format!("the record was abandoned after it had been sent{}", self.last_error_text()),
            self.subject(shared),
            "",
        )
    }
}

/// Returns advice for a record that may be in the log.
fn retry_advice<T>(queued: &QueuedRecord<T>, shared: &ProducerState) -> &'static str {
    if queued.record.content.idempotency_key.is_some() {
        "retry with the same idempotency key, or call `resolve` to get the outcome"
    } else if shared.identity.named {
        "restart the producer with the same name; `resume` then reports whether the record was committed"
    } else {
        "call `resolve` before retrying; without an idempotency key, a retry may create a duplicate"
    }
}
