//! The commit pipeline (protocol G2). One commit is in flight, and what happens meanwhile goes into the next.

use std::ops::Range;
use std::time::Duration;

use quorate_proto::groups::{OffsetSet, ACKED_RANGES_MAX, RETRIES_MAX};
use quorate_proto::ids::{Offset, PartitionNo, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use crate::core::group::context::Context;
use crate::core::group::effect::{Request, RequestId};

/// Deliveries wait this long for an acknowledgement with which to share a commit.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// An idle owner commits this often, to learn of requeued records and of a newer claim.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Acknowledgements that exceeded a limit are sent again after this time, together with the later ones.
const REFUSED_DELAY: Duration = Duration::from_millis(100);
/// The most deliveries that one commit reports.
const DELIVERIES_MAX: usize = ACKED_RANGES_MAX;
/// The most records that may wait for a retry. One more entry of `Progress.retries` is kept for dead letters, because
/// all the others may be held back behind the record that needs it.
pub(super) const FAILED_MAX: usize = RETRIES_MAX - 1;

/// The content of one commit.
#[derive(Debug, Default)]
pub(super) struct Batch {
    pub seek: Option<Offset>,
    pub metadata: Option<String>,
    pub nacks: Vec<v1::Nack>,
    pub requeued_acks: Vec<u64>,
    pub release: bool,
    /// It reports a delivery that is handed out only afterwards.
    pub counts_first: Option<Offset>,
    delivered: Vec<v1::DeliveredRange>,
    deliveries: usize,
    acks: OffsetSet,
    /// The entries of `Progress.retries` that `nacks` add, and the number that the acknowledgements remove.
    new_retries: Vec<Offset>,
    freed_retries: usize,
    /// Nacks have their own ticket, because they can be refused alone.
    tickets: Vec<Ticket>,
    nack_ticket: Option<Ticket>,
    /// When to send it; `None` if it is empty.
    due: Option<BootTime>,
}

impl Batch {
    fn due_by(&mut self, at: BootTime) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn ticket(&mut self, cx: &mut Context) -> Ticket {
        self.due_by(cx.now);
        if self.tickets.is_empty() {
            self.tickets.push(Ticket(cx.next_number()));
        }
        self.tickets[0]
    }

    /// Returns false if no operation waited for the batch.
    pub fn settle(&mut self, cx: &mut Context, outcome: &Result<(), Refusal>) -> bool {
        let was_awaited = !self.tickets.is_empty() || self.nack_ticket.is_some();
        cx.settle(self.tickets.drain(..).chain(self.nack_ticket.take()), outcome);
        was_awaited
    }
}

#[derive(Debug)]
pub(super) struct Commits {
    partition: PartitionNo,
    epoch: u64,
    sequence: u64,
    open: Batch,
    in_flight: Option<(RequestId, Batch)>,
    /// When the last commit, or else the claim, was first sent.
    sent_at: BootTime,
    not_before: BootTime,
    /// The size of `Progress.retries`, counting uncommitted nacks but no uncommitted acknowledgements.
    retries: usize,
}

impl Commits {
    pub fn new(grant: &v1::Grant, now: BootTime) -> Self {
        Self {
            partition: PartitionNo(grant.partition),
            epoch: grant.epoch,
            sequence: 0,
            open: Batch::default(),
            in_flight: None,
            sent_at: now,
            not_before: BootTime::ZERO,
            retries: 0,
        }
    }

    pub fn on_claim(&mut self, progress: &v1::Progress) {
        self.retries = progress.retries.len();
    }

    pub fn sent_at(&self) -> BootTime {
        self.sent_at
    }

    pub fn is_full(&self) -> bool {
        self.open.deliveries >= DELIVERIES_MAX
    }

    pub fn is_waiting_for(&self, id: RequestId) -> bool {
        self.in_flight.as_ref().is_some_and(|(request, _)| *request == id)
    }

    pub fn is_releasing(&self) -> bool {
        self.in_flight.as_ref().is_some_and(|(_, batch)| batch.release)
    }

    pub fn is_counting_first(&self) -> bool {
        self.open.counts_first.is_some() || self.in_flight.as_ref().is_some_and(|(_, b)| b.counts_first.is_some())
    }

    pub fn report_delivery(&mut self, now: BootTime, offset: Offset, attempt: u32) {
        match self.open.delivered.last_mut() {
            Some(last) if last.end == offset.get() && last.attempt == attempt => last.end += 1,
            _ => self.open.delivered.push(v1::DeliveredRange { start: offset.get(), end: offset.get() + 1, attempt }),
        }
        self.open.deliveries += 1;
        self.open.due_by(if self.is_full() { now } else { now + REPORT_DELAY });
    }

    pub fn count_first(&mut self, now: BootTime, offset: Offset, attempt: u32) {
        self.report_delivery(now, offset, attempt);
        self.open.counts_first = Some(offset);
        self.open.due_by(now);
    }

    pub fn ack(&mut self, cx: &mut Context, offset: Offset, is_requeued: bool, has_retry: bool) -> Ticket {
        if is_requeued {
            self.open.requeued_acks.push(offset.get());
        } else {
            self.open.acks.insert(offset);
        }
        self.open.freed_retries += usize::from(has_retry);
        self.open.ticket(cx)
    }

    /// Acknowledges offsets that have no records. No operation waits for that.
    pub fn ack_gap(&mut self, now: BootTime, gap: Range<Offset>, retries: usize) {
        self.open.acks.insert_range(gap);
        self.open.freed_retries += retries;
        self.open.due_by(now);
    }

    /// Returns `None` if the record needs an entry in `Progress.retries` and none is free.
    pub fn nack(&mut self, cx: &mut Context, nack: v1::Nack, has_retry: bool) -> Option<Ticket> {
        if !has_retry {
            if self.retries >= if nack.dead_letter_id == 0 { FAILED_MAX } else { RETRIES_MAX } {
                return None;
            }
            self.retries += 1;
            self.open.new_retries.push(Offset(nack.offset));
        }
        self.open.nacks.push(nack);
        self.open.due_by(cx.now);
        Some(*self.open.nack_ticket.get_or_insert_with(|| Ticket(cx.next_number())))
    }

    pub fn set_metadata(&mut self, cx: &mut Context, metadata: String) -> Ticket {
        self.open.metadata = Some(metadata);
        self.open.ticket(cx)
    }

    pub fn deadline(&self) -> BootTime {
        match self.in_flight {
            Some(_) => BootTime::MAX,
            None => self.open.due.unwrap_or(self.sent_at + IDLE_INTERVAL).max(self.not_before),
        }
    }

    pub fn send_if_due(&mut self, cx: &mut Context) {
        if self.deadline() <= cx.now {
            let batch = std::mem::take(&mut self.open);
            self.send(cx, batch);
        }
    }

    /// Hurries what has accumulated. Returns true once everything is committed.
    pub fn flush(&mut self, now: BootTime) -> bool {
        self.open.due = self.open.due.map(|due| due.min(now));
        self.in_flight.is_none() && self.open.due.is_none()
    }

    /// Sends a seek. [`Self::flush`] must have returned true.
    pub fn seek(&mut self, cx: &mut Context, offset: Offset) {
        self.send(cx, Batch { seek: Some(offset), due: Some(cx.now), ..Batch::default() });
    }

    /// Sends the release. [`Self::flush`] must have returned true.
    pub fn release(&mut self, cx: &mut Context) {
        self.send(cx, Batch { release: true, due: Some(cx.now), ..Batch::default() });
    }

    fn send(&mut self, cx: &mut Context, batch: Batch) {
        // Even a refused commit uses up its number, because a delayed copy of it could still be applied.
        self.sequence += u64::from(batch.due.is_some());
        let request = v1::CommitRequest {
            partition: cx.wire_partition(self.partition),
            group: cx.group.to_string(),
            epoch: self.epoch,
            sequence: batch.due.map_or(0, |_| self.sequence),
            seek: batch.seek.map(Offset::get),
            metadata: batch.metadata.clone(),
            delivered: batch.delivered.clone(),
            nacks: batch.nacks.clone(),
            acks: batch.acks.to_wire(),
            requeued_acks: batch.requeued_acks.clone(),
            release: batch.release,
            cluster_id: cx.cluster.to_string(),
            ..v1::CommitRequest::default()
        };
        self.sent_at = cx.now;
        self.in_flight = Some((cx.request(self.partition, Request::Commit(request)), batch));
    }

    /// Takes the commit that has been answered.
    pub fn take_in_flight(&mut self) -> Batch {
        self.in_flight.take().map(|(_, batch)| batch).unwrap_or_default()
    }

    pub fn on_committed(&mut self, cx: &mut Context, batch: &mut Batch) {
        self.retries = self.retries.saturating_sub(batch.freed_retries);
        batch.settle(cx, &Ok(()));
        if batch.seek.is_some() {
            // What the application did while the seek was in flight concerns deliveries from before it.
            self.retries = 0;
            let mut obsolete = std::mem::take(&mut self.open);
            if obsolete.metadata.is_some() {
                self.open.metadata = obsolete.metadata.take();
                self.open.tickets = std::mem::take(&mut obsolete.tickets);
                self.open.due_by(cx.now);
            }
            obsolete.settle(cx, &Ok(()));
        }
    }

    /// Handles `LIMIT_EXCEEDED`: fails the nacks, drops the delivery counts if there were no nacks, and sends the rest
    /// again. Returns the records that did not get their entry in `Progress.retries`.
    pub fn on_limit(&mut self, cx: &mut Context, batch: &mut Batch, refusal: Refusal) -> Vec<Offset> {
        cx.settle(batch.nack_ticket.take(), &Err(refusal));
        self.retries = self.retries.saturating_sub(batch.new_retries.len());
        if batch.nacks.is_empty() {
            self.not_before = cx.now + REFUSED_DELAY;
        } else {
            self.open.delivered.splice(..0, batch.delivered.drain(..));
            self.open.deliveries += batch.deliveries;
            self.open.counts_first = self.open.counts_first.or(batch.counts_first.take());
        }
        batch.acks.ranges().for_each(|range| self.open.acks.insert_range(range));
        self.open.requeued_acks.append(&mut batch.requeued_acks);
        self.open.metadata = self.open.metadata.take().or(batch.metadata.take());
        self.open.freed_retries += batch.freed_retries;
        self.open.tickets.append(&mut batch.tickets);
        if !self.open.tickets.is_empty() || !self.open.delivered.is_empty() || !self.open.acks.is_empty() {
            self.open.due_by(cx.now);
        }
        std::mem::take(&mut batch.new_retries)
    }

    /// Fails everything that is not committed. Returns the error if an operation waited.
    pub fn fail(mut self, cx: &mut Context, cause: &Refusal) -> Option<Refusal> {
        let unknown = Err(cause.clone().with_unknown_outcome());
        let was_sent = self.take_in_flight().settle(cx, &unknown);
        let was_open = self.open.settle(cx, &Err(cause.clone()));
        unknown.err().filter(|_| was_sent).or_else(|| was_open.then(|| cause.clone()))
    }

    /// Puts back a commit whose refusal ends the claim, so that [`Self::fail`] reports it. An earlier copy of it may
    /// have been applied.
    pub fn restore(&mut self, id: RequestId, batch: Batch) {
        self.in_flight = Some((id, batch));
    }
}
