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

use super::shared::Shared;
use crate::core::effect::{Effect, Tag, Transmit};
use crate::core::leader_tracker::Target;
use crate::core::record::Record;
use crate::core::routes::PartitionRoute;

/// Start a new epoch after this much idle time, because the partition may soon evict the producer's state (I5).
const IDLE: Duration = Duration::from_secs(8 * 60);

/// The producer skips every other epoch. A fence in the skipped epoch can then settle the records of the previous one
/// without fencing the producer itself.
pub(super) const EPOCHS: u32 = 2;

/// A buffered record.
#[derive(Debug)]
pub(super) struct Queued<T> {
    pub(super) record: Record,
    /// `None` once the outcome has been delivered, because the record timed out while its batch was in flight.
    pub(super) token: Option<T>,
    pub(super) size: u32,
    pub(super) deadline: BootTime,
}

/// Records that were sent together. Kept until all of them have an outcome.
#[derive(Debug)]
pub(super) struct Batch<T> {
    pub(super) serial: u64,
    pub(super) attempt: u8,
    pub(super) first: Sequence,
    pub(super) records: Vec<Queued<T>>,
    /// Number of leading records that already have an outcome.
    pub(super) resolved: usize,
    pub(super) encoded: Bytes,
    /// The node from which a response is expected.
    pub(super) sent_to: Option<NodeId>,
    /// Time of the latest attempt.
    pub(super) sent_at: BootTime,
    /// The latest attempt was refused, and was sent after the old leader's release in a handoff.
    pub(super) late: bool,
    /// The batch was first in the window when last sent, so `OUT_OF_SEQUENCE` cannot be caused by an earlier batch.
    pub(super) sent_as_head: bool,
    /// An attempt ended with an unknown outcome, so the batch may be in the log.
    pub(super) unknown: bool,
    pub(super) retries: u32,
    /// Deadline of its newest record. The batch is retried until then.
    pub(super) deadline: BootTime,
}

impl<T> Batch<T> {
    /// Returns true if the batch may be in the log or may still reach it.
    pub(super) fn may_be_applied(&self) -> bool {
        self.unknown || self.sent_to.is_some()
    }

    /// Returns the deadline of the oldest record without an outcome.
    pub(super) fn next_expiry(&self) -> Option<BootTime> {
        self.records.get(self.resolved).map(|record| record.deadline)
    }
}

#[derive(Debug)]
pub(super) struct Lane<T> {
    pub(super) partition: PartitionNo,
    pub(super) target: Target,
    pub(super) queue: VecDeque<Queued<T>>,
    pub(super) window: VecDeque<Batch<T>>,
    pub(super) epoch: ProducerEpoch,
    pub(super) next: Sequence,
    /// The first batch of the epoch was acknowledged. Until then, only one batch may be in flight (I5).
    pub(super) established: bool,
    /// Time of the latest receipt.
    pub(super) last_use: BootTime,
    /// Lower bound for the offsets of unacknowledged records. `None` before the first receipt.
    pub(super) decided_to: Option<Offset>,
    /// Bump the epoch by this amount as soon as nothing is in flight.
    pub(super) raise_by: Option<u32>,
    /// Epoch increment for the next `PRODUCER_FENCED`. It doubles each time, so 31 refusals pass any epoch.
    pub(super) fenced_step: u32,
    /// The latest failure.
    pub(super) trouble: Option<Arc<Refusal>>,
    /// This partition's entry in the producer's timer set.
    pub(super) timer: Option<BootTime>,
}

impl<T> Lane<T> {
    pub(super) fn new(partition: PartitionNo, route: PartitionRoute, epoch: ProducerEpoch) -> Self {
        Self {
            partition,
            target: Target::new(route),
            queue: VecDeque::new(),
            window: VecDeque::new(),
            epoch,
            next: Sequence::ZERO,
            established: false,
            last_use: BootTime::ZERO,
            decided_to: None,
            raise_by: None,
            fenced_step: EPOCHS,
            trouble: None,
            timer: None,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.window.is_empty()
    }

    fn in_flight(&self) -> bool {
        self.window.iter().any(|batch| batch.sent_to.is_some())
    }

    /// Expires overdue records and transmits every batch that can be sent now.
    pub(super) fn pump(&mut self, now: BootTime, shared: &mut Shared, out: &mut Vec<Effect<T>>) {
        self.expire(now, shared, out);
        if self.raise_by.is_some() && !self.in_flight() {
            self.raise_epoch(shared, out);
        }
        if self.is_idle() {
            shared.links.forget(self.partition);
            shared.well(now, self.partition, out);
            return;
        }
        if self.raise_by.is_some() {
            return;
        }
        let Some(node) = self.target.choose(now) else { return };
        // To keep the order after a handoff, wait for the old leader's responses before sending to the new one.
        if self.window.iter().any(|batch| batch.sent_to.is_some_and(|at| at != node)) {
            return;
        }
        let again = self.window.iter().any(|batch| batch.sent_to.is_none());
        // To keep the order, retry only when nothing is in flight, and then resend the whole window.
        if again && self.in_flight() {
            return;
        }
        if !again && !self.may_form(shared) {
            return;
        }
        if !shared.links.want(now, node, self.partition, out) {
            return;
        }
        if again {
            for index in 0..self.window.len() {
                self.transmit(now, index, node, shared, out);
            }
        }
        while self.may_form(shared) {
            self.form(now, shared);
            self.transmit(now, self.window.len() - 1, node, shared, out);
        }
    }

    /// Returns true if records are queued and the window has space for another batch.
    fn may_form(&self, shared: &Shared) -> bool {
        let slots = if self.established { usize::from(shared.config.slots) } else { 1 };
        !self.queue.is_empty() && self.window.len() < slots
    }

    fn form(&mut self, now: BootTime, shared: &mut Shared) {
        let begun = self.established || self.next != Sequence::ZERO;
        if self.window.is_empty() && begun && now.since(self.last_use) >= IDLE {
            self.begin_epoch(1);
        }
        let records = self.take_for_batch(shared);
        let priority = records.first().map(|first| first.record.priority).unwrap_or_default();
        let mut builder = BatchBuilder::new(BatchOptions { priority, ..shared.options });
        for queued in &records {
            builder.push(&queued.record.content).expect("records were validated in `send`, and batches are small");
        }
        let identity = BatchIdentity { producer: shared.identity.id, epoch: self.epoch, base_sequence: self.next };
        let count = records.len() as u64;
        let batch = Batch {
            serial: shared.next_serial,
            attempt: 0,
            first: self.next,
            resolved: 0,
            encoded: builder.finish(identity),
            sent_to: None,
            sent_at: now,
            late: false,
            sent_as_head: false,
            unknown: false,
            retries: 0,
            deadline: records.iter().map(|record| record.deadline).max().unwrap_or(now),
            records,
        };
        shared.next_serial += 1;
        shared.serials.insert(batch.serial, self.partition);
        self.next = Sequence(self.next.0 + count);
        self.window.push_back(batch);
    }

    /// Takes the records for the next batch: at least one, all of the same priority, up to the batch size.
    fn take_for_batch(&mut self, shared: &Shared) -> Vec<Queued<T>> {
        let Some(priority) = self.queue.front().map(|first| first.record.priority) else { return Vec::new() };
        let mut bytes = 0;
        let fits = |queued: &&Queued<T>| {
            bytes += queued.size as usize;
            queued.record.priority == priority && bytes <= shared.config.batch_bytes as usize
        };
        let count = self.queue.iter().take(BATCH_RECORDS_MAX).take_while(fits).count().max(1);
        self.queue.drain(..count).collect()
    }

    fn transmit(&mut self, now: BootTime, index: usize, node: NodeId, shared: &Shared, out: &mut Vec<Effect<T>>) {
        let batch = &mut self.window[index];
        let again = batch.attempt > 0;
        batch.attempt = batch.attempt.wrapping_add(1).max(1);
        batch.sent_to = Some(node);
        batch.sent_at = now;
        let late = std::mem::take(&mut batch.late);
        let (serial, attempt, own) = (batch.serial, batch.attempt, batch.deadline);
        // Later batches depend on this one's outcome, so a retry uses the latest deadline among it and them.
        let behind = self.window.iter().skip(index).map(|batch| batch.deadline).max();
        let deadline = if again { behind.unwrap_or(own) } else { own };
        let batch = &mut self.window[index];
        batch.sent_as_head = index == 0;
        out.push(Effect::Transmit(Transmit {
            node,
            tag: Tag::new(serial, attempt),
            topic: Arc::clone(&shared.topic),
            partition: self.partition,
            group: self.target.route().group,
            batch: batch.encoded.clone(),
            records: u32::try_from(batch.records.len()).expect("at most BATCH_RECORDS_MAX"),
            deadline: deadline.since(now).max(Duration::from_millis(1)),
            again,
            late,
        }));
    }

    pub(super) fn begin_epoch(&mut self, by: u32) {
        let next = self.epoch.0.checked_add(by.max(EPOCHS));
        self.epoch = ProducerEpoch(next.expect("the epoch does not overflow"));
        self.next = Sequence::ZERO;
        self.established = false;
    }

    /// Returns when this partition next needs a timer wake-up.
    pub(super) fn deadline(&self, now: BootTime) -> Option<BootTime> {
        if self.is_idle() {
            return None;
        }
        let queue = self.queue.front().map(|queued| queued.deadline);
        let window = self.window.iter().filter_map(Batch::next_expiry).min();
        let given_up = self.window.iter().filter(|batch| batch.may_be_applied()).map(|batch| batch.deadline).max();
        [queue, window, given_up, self.target.deadline(now)].into_iter().flatten().min()
    }
}
