//! Producer state for one partition: queued records, in-flight batches, epoch and sequence (protocol I1–I5).
//!
//! ```text
//!  send ─► queue ──form batch──► window (≤ 4 batches, in sequence order) ──transmit──► leader
//!            ▲                     │  receipt: the batch leaves the window
//!            └─────bump epoch──────┘  refusal or lost link: wait until none is in flight, then retry all in order
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::batch::{BatchBuilder, BatchIdentity, BatchOptions};
use quorate_proto::ids::{NodeId, Offset, PartitionNo, ProducerEpoch, Sequence};
use quorate_proto::limits::BATCH_RECORDS_MAX;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;

use super::shared::ProducerState;
use crate::core::effect::{Effect, RequestTag, Transmit};
use crate::core::leader_tracker::LeaderTracker;
use crate::core::record::Record;
use crate::core::routes::PartitionRoute;

/// Start a new epoch after this much idle time, because the partition may soon evict the producer's state (I5).
const IDLE_EPOCH_TIMEOUT: Duration = Duration::from_secs(8 * 60);

/// After a failure, records without a key avoid the partition for this long, or until a receipt or a new leader.
const AVOID_PERIOD: Duration = Duration::from_secs(60);

/// The producer skips every other epoch. A fence in the skipped epoch can then settle the records of the previous one
/// without fencing the producer itself.
pub(super) const EPOCH_STEP: u32 = 2;

/// A buffered record.
#[derive(Debug)]
pub(super) struct QueuedRecord<T> {
    pub(super) record: Record,
    /// `None` once the outcome has been delivered, because the record timed out while its batch was in flight.
    pub(super) token: Option<T>,
    pub(super) size: u32,
    pub(super) deadline: BootTime,
}

/// Records that were sent together. Kept until all of them have an outcome.
#[derive(Debug)]
pub(super) struct InFlightBatch<T> {
    pub(super) serial: u64,
    pub(super) attempt: u8,
    pub(super) base_sequence: Sequence,
    pub(super) records: Vec<QueuedRecord<T>>,
    /// The partition may refuse a record of it that later batches must not pass, so none is formed before the receipt.
    pub(super) is_barrier: bool,
    /// Number of leading records that already have an outcome.
    pub(super) completed: usize,
    pub(super) encoded: Bytes,
    /// The node from which a response is expected.
    pub(super) sent_to: Option<NodeId>,
    /// Time of the latest attempt.
    pub(super) sent_at: BootTime,
    /// The latest attempt was refused, and was sent after the old leader's release in a handoff.
    pub(super) sent_after_release: bool,
    /// The batch was first in the window when last sent, so `OUT_OF_SEQUENCE` cannot be caused by an earlier batch.
    pub(super) sent_as_head: bool,
    /// An attempt ended with an unknown outcome, so the batch may be in the log.
    pub(super) outcome_unknown: bool,
    pub(super) retries: u32,
    /// Deadline of its newest record. The batch is retried until then.
    pub(super) deadline: BootTime,
}

impl<T> InFlightBatch<T> {
    /// Returns true if the batch may be in the log or may still reach it.
    pub(super) fn may_be_applied(&self) -> bool {
        self.outcome_unknown || self.sent_to.is_some()
    }

    /// Returns the deadline of the oldest record without an outcome.
    pub(super) fn next_expiry(&self) -> Option<BootTime> {
        self.records.get(self.completed).map(|record| record.deadline)
    }
}

#[derive(Debug)]
pub(super) struct PartitionQueue<T> {
    pub(super) partition: PartitionNo,
    pub(super) leader: LeaderTracker,
    pub(super) queue: VecDeque<QueuedRecord<T>>,
    pub(super) window: VecDeque<InFlightBatch<T>>,
    pub(super) epoch: ProducerEpoch,
    pub(super) next_sequence: Sequence,
    /// The first batch of the epoch was acknowledged. Until then, only one batch may be in flight (I5).
    pub(super) epoch_established: bool,
    /// Time of the latest receipt.
    pub(super) last_ack_at: BootTime,
    /// Lower bound for the offsets of unacknowledged records. `None` before the first receipt.
    pub(super) min_offset: Option<Offset>,
    /// Bump the epoch by this amount as soon as nothing is in flight.
    pub(super) pending_epoch_bump: Option<u32>,
    /// Epoch increment for the next `PRODUCER_FENCED`. It doubles each time, so 31 refusals pass any epoch.
    pub(super) fenced_epoch_step: u32,
    /// The latest failure.
    pub(super) last_error: Option<Arc<Refusal>>,
    /// Records without a key avoid this partition until then.
    pub(super) avoid_until: BootTime,
    /// This partition's entry in the producer's timer set.
    pub(super) timer: Option<BootTime>,
}

impl<T> PartitionQueue<T> {
    pub(super) const BEST_RANK: (bool, BootTime) = (true, BootTime::MAX);

    pub(super) fn new(partition: PartitionNo, route: PartitionRoute, epoch: ProducerEpoch) -> Self {
        Self {
            partition,
            leader: LeaderTracker::new(route),
            queue: VecDeque::new(),
            window: VecDeque::new(),
            epoch,
            next_sequence: Sequence::ZERO,
            epoch_established: false,
            last_ack_at: BootTime::ZERO,
            min_offset: None,
            pending_epoch_bump: None,
            fenced_epoch_step: EPOCH_STEP,
            last_error: None,
            avoid_until: BootTime::ZERO,
            timer: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.window.is_empty()
    }

    /// How suitable the partition is for records without a key: whether it seems to work, and the deadline of its oldest
    /// record. Higher is better, and [`Self::BEST_RANK`] is that of an idle one.
    pub(super) fn rank(&self, now: BootTime) -> (bool, BootTime) {
        let oldest = self.window.front().and_then(|batch| batch.records.first()).or(self.queue.front());
        (
            self.leader.node().is_some() && now >= self.avoid_until,
            oldest.map_or(BootTime::MAX, |queued| queued.deadline),
        )
    }

    /// Notes a timeout, a refusal or a lost link.
    pub(super) fn avoid(&mut self, now: BootTime) {
        self.avoid_until = now + AVOID_PERIOD;
    }

    fn in_flight(&self) -> bool {
        self.window.iter().any(|batch| batch.sent_to.is_some())
    }

    /// Expires overdue records and transmits every batch that can be sent now.
    pub(super) fn poll(&mut self, now: BootTime, shared: &mut ProducerState, out: &mut Vec<Effect<T>>) {
        self.expire(now, shared, out);
        if self.pending_epoch_bump.is_some() && !self.in_flight() {
            self.bump_epoch(shared, out);
        }
        if self.is_idle() {
            shared.links.remove_waiter(self.partition);
            shared.mark_recovered(now, self.partition, out);
            return;
        }
        if self.pending_epoch_bump.is_some() {
            return;
        }
        let Some(node) = self.leader.choose(now) else { return };
        // To keep the order after a handoff, wait for the old leader's responses before sending to the new one.
        if self.window.iter().any(|batch| batch.sent_to.is_some_and(|at| at != node)) {
            return;
        }
        let is_retry = self.window.iter().any(|batch| batch.sent_to.is_none());
        // To keep the order, retry only when nothing is in flight, and then resend the whole window.
        if is_retry && self.in_flight() {
            return;
        }
        if !is_retry && !self.can_form_batch(shared) {
            return;
        }
        if !shared.links.ensure_connected(now, node, self.partition, out) {
            return;
        }
        if is_retry {
            for index in 0..self.window.len() {
                self.transmit(now, index, node, shared, out);
            }
        }
        while self.can_form_batch(shared) {
            self.form_batch(now, shared);
            self.transmit(now, self.window.len() - 1, node, shared, out);
        }
    }

    /// Returns true if records are queued and the window has space for another batch.
    fn can_form_batch(&self, shared: &ProducerState) -> bool {
        let max_in_flight = if self.epoch_established { usize::from(shared.config.max_in_flight_batches) } else { 1 };
        let is_blocked = self.window.back().is_some_and(|batch| batch.is_barrier);
        !self.queue.is_empty() && self.window.len() < max_in_flight && !is_blocked
    }

    fn form_batch(&mut self, now: BootTime, shared: &mut ProducerState) {
        let begun = self.epoch_established || self.next_sequence != Sequence::ZERO;
        if self.window.is_empty() && begun && now.since(self.last_ack_at) >= IDLE_EPOCH_TIMEOUT {
            self.begin_epoch(1);
        }
        let records = self.take_for_batch(shared);
        let priority = records.first().map(|first| first.record.priority).unwrap_or_default();
        let halt_keys = shared.halts_on_refusal()
            && records.iter().any(|queued| queued.record.may_be_refused() && queued.record.record_key().is_some());
        let mut builder = BatchBuilder::new(BatchOptions { priority, halt_keys, ..shared.options });
        builder.reserve(records.len(), records.iter().map(|queued| queued.size as usize).sum());
        for queued in &records {
            builder.push(&queued.record.content).expect("records were validated in `send`, and batches are small");
        }
        let identity =
            BatchIdentity { producer: shared.identity.id, epoch: self.epoch, base_sequence: self.next_sequence };
        let count = records.len() as u64;
        let batch = InFlightBatch {
            serial: shared.next_serial,
            attempt: 0,
            base_sequence: self.next_sequence,
            is_barrier: halt_keys,
            completed: 0,
            encoded: builder.finish(identity),
            sent_to: None,
            sent_at: now,
            sent_after_release: false,
            sent_as_head: false,
            outcome_unknown: false,
            retries: 0,
            deadline: records.iter().map(|record| record.deadline).max().unwrap_or(now),
            records,
        };
        shared.next_serial += 1;
        shared.batch_partitions.insert(batch.serial, self.partition);
        self.next_sequence = Sequence(self.next_sequence.0 + count);
        self.window.push_back(batch);
    }

    /// Takes the records for the next batch: at least one, all of the same priority, up to the batch size.
    fn take_for_batch(&mut self, shared: &ProducerState) -> Vec<QueuedRecord<T>> {
        let Some(priority) = self.queue.front().map(|first| first.record.priority) else { return Vec::new() };
        let mut bytes = 0;
        let fits = |queued: &&QueuedRecord<T>| {
            bytes += queued.size as usize;
            queued.record.priority == priority && bytes <= shared.config.batch_bytes as usize
        };
        let count = self.queue.iter().take(BATCH_RECORDS_MAX).take_while(fits).count().max(1);
        self.queue.drain(..count).collect()
    }

    fn transmit(
        &mut self,
        now: BootTime,
        index: usize,
        node: NodeId,
        shared: &ProducerState,
        out: &mut Vec<Effect<T>>,
    ) {
        let batch = &mut self.window[index];
        let is_retry = batch.attempt > 0;
        batch.attempt = batch.attempt.wrapping_add(1).max(1);
        batch.sent_to = Some(node);
        batch.sent_at = now;
        let late = std::mem::take(&mut batch.sent_after_release);
        let (serial, attempt, own) = (batch.serial, batch.attempt, batch.deadline);
        // Later batches depend on this one's outcome, so a retry uses the latest deadline among it and them.
        let behind = self.window.iter().skip(index).map(|batch| batch.deadline).max();
        let deadline = if is_retry { behind.unwrap_or(own) } else { own };
        let batch = &mut self.window[index];
        batch.sent_as_head = index == 0;
        out.push(Effect::Transmit(Transmit {
            node,
            tag: RequestTag::new(serial, attempt),
            topic: Arc::clone(&shared.topic),
            partition: self.partition,
            group: self.leader.route().group,
            batch: batch.encoded.clone(),
            record_count: u32::try_from(batch.records.len()).expect("at most BATCH_RECORDS_MAX"),
            timeout: deadline.since(now).max(Duration::from_millis(1)),
            is_retry,
            sent_after_release: late,
        }));
    }

    pub(super) fn begin_epoch(&mut self, by: u32) {
        let next = self.epoch.0.checked_add(by.max(EPOCH_STEP));
        self.epoch = ProducerEpoch(next.expect("the epoch does not overflow"));
        self.next_sequence = Sequence::ZERO;
        self.epoch_established = false;
    }

    /// Returns when this partition next needs a timer wake-up.
    pub(super) fn deadline(&self, now: BootTime) -> Option<BootTime> {
        if self.is_idle() {
            return None;
        }
        let queue = self.queue.front().map(|queued| queued.deadline);
        let window = self.window.iter().filter_map(InFlightBatch::next_expiry).min();
        let abandon_at = self.window.iter().filter(|batch| batch.may_be_applied()).map(|batch| batch.deadline).max();
        [queue, window, abandon_at, self.leader.deadline(now)].into_iter().flatten().min()
    }
}
