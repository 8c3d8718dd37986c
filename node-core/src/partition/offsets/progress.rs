//! What one group has done with the records of one partition (protocol G2).
//!
//! ```text
//!            requeued          offset                                 high watermark
//!   ████████████░████████████████│░░░████░██████░░░░░░░░░░░░░░░░░░░░░░│
//!                                    acked ranges          █ acknowledged   ░ needs delivery
//! ```
//! Delivery counts and failures are kept only for records that need delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_consensus::rule::Rule;
use quorate_proto::groups::{
    OffsetSet, ACKED_RANGES_MAX, DELIVERED_RANGES_MAX, FAILURES_MAX, REQUEUED_MAX, RETRIES_MAX,
};
use quorate_proto::ids::Offset;
use quorate_proto::internal::CommittedOffset;
use quorate_proto::v1::{self, RecordState, TraceEventKind};
use rangemap::RangeMap;

use super::history::Event;
use super::{Lag, LogBounds, OffsetsError};

/// Estimated memory of one range, offset or failure without its text, in bytes.
const ITEM_BYTES: usize = 32;
/// The delivered ranges of one commit may touch this many stored ranges. Overlapping ones could take quadratic time.
const DELIVERY_STEPS_MAX: usize = 8 * DELIVERED_RANGES_MAX;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Progress {
    /// The committed offset.
    offset: Option<Offset>,
    metadata: String,
    /// Acknowledged records above `offset`.
    acked: OffsetSet,
    requeued: BTreeSet<Offset>,
    /// For requeued records, the offsets of their dead letters.
    copies: BTreeMap<Offset, Offset>,
    attempts: RangeMap<Offset, u32>,
    retries: BTreeMap<Offset, v1::Retry>,
}

impl Progress {
    pub(super) fn at(offset: Option<Offset>) -> Self {
        Self { offset, ..Self::default() }
    }

    /// Applies a commit by `member`, and returns its events for the history. After an error, `self` must be discarded.
    pub(super) fn commit(
        &mut self,
        commit: &v1::CommitRequest,
        member: &str,
        log: LogBounds,
    ) -> Result<Vec<Event>, OffsetsError> {
        let mut events = Vec::new();
        if let Some(kafka) = &commit.kafka {
            events = self.commit_kafka(kafka, log)?;
        }
        if let Some(to) = commit.seek.map(Offset) {
            events.push(self.seek(to, log)?);
        }
        let has_records = !(commit.delivered.is_empty() && commit.nacks.is_empty() && commit.acks.is_empty());
        if self.offset.is_none() && (has_records || commit.metadata.is_some()) {
            return Err(OffsetsError::NoOffset);
        }
        if let Some(metadata) = &commit.metadata {
            self.metadata.clone_from(metadata);
        }
        let mut steps = 0;
        for delivered in &commit.delivered {
            steps += self.deliver(existing(delivered.start, delivered.end, log)?, delivered.attempt, &mut events);
            if steps > DELIVERY_STEPS_MAX {
                return Err(OffsetsError::Limit("overlapping delivered ranges", DELIVERY_STEPS_MAX));
            }
        }
        for nack in &commit.nacks {
            self.nack(nack, member, log, &mut events)?;
        }
        for ack in &commit.acks {
            existing(ack.start, ack.end, log)?;
        }
        for range in OffsetSet::from_wire(&commit.acks).ranges() {
            self.ack(range, &mut events);
        }
        for offset in commit.requeued_acks.iter().copied().map(Offset) {
            if self.remove_requeued(offset) {
                self.settle(offset..offset.next(), &mut events);
            }
        }
        self.check_limits()?;
        Ok(events)
    }

    fn seek(&mut self, to: Offset, log: LogBounds) -> Result<Event, OffsetsError> {
        if !(log.low..=log.high).contains(&to) {
            return Err(OffsetsError::OutOfRange(to, log));
        }
        let replaced = std::mem::replace(self, Self::at(Some(to)));
        self.inherit_requeued(&replaced);
        Ok(replaced.move_event(TraceEventKind::Seek, self))
    }

    /// Moves to the offset that a Kafka client has committed (protocol G7).
    ///
    /// Kafka's commit does not say which records the client has read. A member is taken to have read from the committed
    /// offset. It cannot have done so if there is none, or if retention has deleted that record.
    fn commit_kafka(&mut self, commit: &v1::KafkaCommit, log: LogBounds) -> Result<Vec<Event>, OffsetsError> {
        let to = Offset(commit.offset);
        let Some(from) = self.offset else {
            return Ok(vec![Event::of(TraceEventKind::Committed, self.seek(to, log)?.offsets)]);
        };
        if commit.seen_offset.map(Offset).is_some_and(|seen| seen <= to && !(seen..=to).contains(&from)) {
            return Err(OffsetsError::MovedMeanwhile(from));
        }
        if to < from {
            return Ok(vec![self.seek(to, log)?]);
        }
        let mut events = Vec::new();
        if to > from {
            self.ack(existing(from.get(), to.get(), log)?, &mut events);
        }
        if commit.is_outside || from < log.low {
            let acked = events.iter_mut().filter(|event| event.kind == TraceEventKind::Acked);
            acked.for_each(|event| event.kind = TraceEventKind::Committed);
        }
        Ok(events)
    }

    /// Acknowledges the records below `offset`, for a reset. Requeued records remain.
    pub(super) fn skip_to(&mut self, offset: Option<Offset>) {
        if let Some((from, to)) = self.offset.zip(offset).filter(|(from, to)| from < to) {
            self.ack(from..to, &mut Vec::new());
        }
    }

    /// Acknowledges one record, for a reset.
    pub(super) fn skip_record(&mut self, offset: Offset) {
        if self.offset.is_some() {
            let record = offset..Offset(offset.get().saturating_add(1));
            if self.remove_requeued(offset) {
                self.settle(record.clone(), &mut Vec::new());
            }
            self.ack(record, &mut Vec::new());
        }
    }

    fn remove_requeued(&mut self, offset: Offset) -> bool {
        self.copies.remove(&offset);
        self.requeued.remove(&offset)
    }

    /// Raises the delivery counts in `range` to `attempt`. Returns the number of stored ranges that it visited.
    fn deliver(&mut self, range: Range<Offset>, attempt: u32, events: &mut Vec<Event>) -> usize {
        let mut pieces = self.unacked_in(range.clone());
        pieces.extend(self.requeued.range(range).map(|offset| *offset..offset.next()));
        let (mut raised, mut steps) = (OffsetSet::default(), pieces.len());
        for piece in pieces {
            raised.insert_range(piece.clone());
            for (counted, count) in self.attempts.overlapping(&piece) {
                steps += 1;
                if *count >= attempt {
                    raised.remove_range(counted.clone());
                }
            }
        }
        raised.ranges().for_each(|piece| self.attempts.insert(piece, attempt));
        events.push(Event { attempt, ..Event::of(TraceEventKind::Delivered, raised) });
        steps
    }

    fn nack(
        &mut self,
        nack: &v1::Nack,
        member: &str,
        log: LogBounds,
        events: &mut Vec<Event>,
    ) -> Result<(), OffsetsError> {
        let range = existing(nack.offset, nack.offset.saturating_add(1), log)?;
        if !self.needs_delivery(range.start) {
            return Ok(());
        }
        // A failure implies its delivery.
        self.deliver(range.clone(), nack.attempt, events);
        let retry = self.retries.entry(range.start).or_default();
        retry.offset = nack.offset;
        retry.not_before_us = log.time.0.saturating_add(i64::from(nack.delay_ms) * 1_000);
        // The dead letter may already be published under the first ID (G4).
        if retry.dead_letter_id == 0 {
            retry.dead_letter_id = nack.dead_letter_id;
        }
        if retry.failures.last().is_some_and(|last| last.attempt == nack.attempt && last.reason == nack.reason) {
            return Ok(());
        }
        if retry.failures.len() == FAILURES_MAX {
            retry.failures.remove(0);
        }
        let (attempt, reason) = (nack.attempt, nack.reason.clone());
        events.push(Event { attempt, reason: reason.clone(), ..Event::new(TraceEventKind::Nacked, range) });
        retry.failures.push(v1::Failure { attempt, member: member.to_owned(), reason, at_us: log.time.0 });
        Ok(())
    }

    fn ack(&mut self, range: Range<Offset>, events: &mut Vec<Event>) {
        for piece in self.unacked_in(range.clone()) {
            self.acked.insert_range(piece.clone());
            self.settle(piece, events);
        }
        self.advance_to(if Rule::OffsetsAckGaps.is_enforced() { Offset::ZERO } else { range.end });
    }

    /// Forgets the deliveries and failures of records that have just been acknowledged.
    fn settle(&mut self, range: Range<Offset>, events: &mut Vec<Event>) {
        self.attempts.remove(range.clone());
        let mut acked = Event::new(TraceEventKind::Acked, range.clone());
        for offset in self.retries.range(range).map(|(offset, _)| *offset).collect::<Vec<_>>() {
            if self.retries.remove(&offset).is_some_and(|retry| retry.dead_letter_id != 0) {
                acked.offsets.remove_range(offset..offset.next());
                events.push(Event::new(TraceEventKind::DeadLettered, offset..offset.next()));
            }
        }
        events.push(acked);
    }

    /// Advances the committed offset to at least `minimum`, and then over all contiguous acknowledged records.
    fn advance_to(&mut self, minimum: Offset) {
        let offset = self.acked.first_missing_from(self.offset.unwrap_or_default().max(minimum));
        self.acked.remove_range(Offset::ZERO..offset);
        self.offset = Some(offset);
    }

    /// Treats the records that retention has deleted as acknowledged. Only the dead-letter cursor moves like this.
    pub(super) fn skip_deleted(&mut self, low_watermark: Offset) {
        self.advance_to(low_watermark);
    }

    /// Makes an acknowledged record need delivery again. Returns false if it needs delivery already.
    pub(super) fn requeue(&mut self, offset: Offset) -> Result<bool, OffsetsError> {
        if self.offset.is_none() {
            Err(OffsetsError::NoOffset)
        } else if self.retries.get(&offset).is_some_and(|retry| retry.dead_letter_id != 0) {
            Err(OffsetsError::DeadLetterPending)
        } else if self.needs_delivery(offset) {
            Ok(false)
        } else if self.requeued.len() >= REQUEUED_MAX {
            Err(OffsetsError::Limit("requeued records", REQUEUED_MAX))
        } else {
            Ok(self.requeued.insert(offset))
        }
    }

    /// Like [`Self::requeue`]. `copy` is the record's dead letter, which replaces it once it is below `low`.
    pub(super) fn requeue_with_copy(
        &mut self,
        offset: Offset,
        copy: Option<Offset>,
        low: Offset,
    ) -> Result<bool, OffsetsError> {
        let is_new = self.requeue(offset)?;
        if self.requeued.contains(&offset) {
            self.copies.extend(copy.map(|copy| (offset, copy)));
        } else if offset < low {
            return Err(OffsetsError::Invalid("the group has yet to pass this deleted record; reset the group first"));
        }
        Ok(is_new)
    }

    /// Carries the requeued records over a move. Their dead letters are settled, so nothing else remembers them.
    pub(super) fn inherit_requeued(&mut self, replaced: &Self) {
        for offset in &replaced.requeued {
            // An error means that the group has no offset, or that the record is pending anyway or over the limit.
            let _ = self.requeue_with_copy(*offset, replaced.copies.get(offset).copied(), Offset::ZERO);
        }
    }

    fn check_limits(&self) -> Result<(), OffsetsError> {
        let counts = [
            ("failed records with held-back keys", self.retries.len(), RETRIES_MAX),
            ("gaps between acknowledged records", self.acked.range_count(), ACKED_RANGES_MAX),
            ("ranges of delivered records", self.attempts.len(), DELIVERED_RANGES_MAX),
        ];
        let exceeded = counts.into_iter().find(|(_, count, limit)| count > limit);
        exceeded.map_or(Ok(()), |(what, _, limit)| Err(OffsetsError::Limit(what, limit)))
    }

    /// The parts of `range` that were never acknowledged. Requeued records are not among them.
    fn unacked_in(&self, range: Range<Offset>) -> Vec<Range<Offset>> {
        self.acked.missing_in(range.start.max(self.offset.unwrap_or_default())..range.end)
    }

    fn needs_delivery(&self, offset: Offset) -> bool {
        self.requeued.contains(&offset) || (Some(offset) >= self.offset && !self.acked.contains(offset))
    }

    /// The records that need no delivery.
    fn done(&self) -> OffsetSet {
        let mut done = self.acked.clone();
        done.insert_range(Offset::ZERO..self.offset.unwrap_or_default());
        self.requeued.iter().for_each(|offset| done.remove_range(*offset..offset.next()));
        done
    }

    /// The history event for replacing this progress with `new`. It covers the records that need delivery in only one
    /// of the two.
    pub(super) fn move_event(&self, kind: TraceEventKind, new: &Self) -> Event {
        let before = self.done();
        let after = new.done();
        let mut offsets = OffsetSet::default();
        for (one, other) in [(&before, &after), (&after, &before)] {
            one.ranges().flat_map(|range| other.missing_in(range)).for_each(|range| offsets.insert_range(range));
        }
        Event { moved: (self.offset, new.offset), ..Event::of(kind, offsets) }
    }

    pub(super) fn offset(&self) -> Option<Offset> {
        self.offset
    }

    /// The lowest offset that needs delivery, now or once it is published. `None` if the group has no offset.
    pub(super) fn first_unacked(&self) -> Option<Offset> {
        self.offset.map(|offset| self.requeued.first().map_or(offset, |requeued| offset.min(*requeued)))
    }

    pub(super) fn lag(&self, log: LogBounds, gaps: &OffsetSet) -> Lag {
        let mut done = self.acked.clone();
        gaps.ranges().for_each(|gap| done.insert_range(gap));
        let Some(offset) = self.offset else {
            let is_empty = done.count_missing_in(log.low..log.high) == 0;
            return Lag { records: is_empty.then_some(0), oldest: None, deleted_unread: 0 };
        };
        let start = offset.max(log.low);
        let next = Some(done.first_missing_from(start)).filter(|next| *next < log.high);
        let lost = self.requeued.range(..log.low).filter(|offset| !self.copies.contains_key(offset)).count();
        Lag {
            records: Some(done.count_missing_in(start..log.high) + (self.requeued.len() - lost) as u64),
            oldest: self.requeued.range(log.low..).next().copied().into_iter().chain(next).min(),
            deleted_unread: done.count_missing_in(offset..log.low) + lost as u64,
        }
    }

    pub(super) fn state_of(&self, offset: Offset) -> RecordState {
        if self.offset.is_none() {
            RecordState::NoOffset
        } else if !self.needs_delivery(offset) {
            RecordState::Done
        } else if self.retries.contains_key(&offset) {
            RecordState::Retrying
        } else if self.attempts.contains_key(&offset) {
            RecordState::InFlight
        } else {
            RecordState::Waiting
        }
    }

    pub(super) fn estimated_bytes(&self) -> usize {
        let failures = self.retries.values().flat_map(|retry| &retry.failures);
        let text: usize = failures.map(|failure| ITEM_BYTES + failure.member.len() + failure.reason.len()).sum();
        let items = self.acked.range_count() + self.attempts.len() + self.requeued.len() + self.copies.len();
        text + items * ITEM_BYTES + self.metadata.len()
    }

    pub(super) fn commit_response(&self, log: LogBounds) -> v1::CommitResponse {
        v1::CommitResponse {
            offset: self.offset.map(Offset::get),
            requeued: self.requeued.iter().map(|offset| offset.get()).collect(),
            low_watermark: log.low.get(),
            high_watermark: log.high.get(),
            previous_offset: self.offset.map(Offset::get),
            skipped_deleted: 0,
        }
    }

    /// The part that a manifest holds (T6). It has no delivery counts and no failures.
    pub(super) fn to_committed(&self, group: String) -> Option<CommittedOffset> {
        let acked = self.acked.to_wire();
        let requeued = self.requeued.iter().map(|offset| offset.get()).collect();
        Some(CommittedOffset { group, offset: self.offset?.get(), acked, requeued, dead_lettered: Vec::new() })
    }

    /// The progress in a recovered log. It may reach into the gap, but not to the offsets that new records will get.
    pub(super) fn from_committed(committed: &CommittedOffset, log: LogBounds) -> Self {
        let mut acked = OffsetSet::from_wire(&committed.acked);
        acked.remove_range(log.high..Offset(u64::MAX));
        let mut progress = Self { acked, ..Self::default() };
        progress.advance_to(Offset(committed.offset).min(log.high));
        for offset in
            committed.requeued.iter().copied().map(Offset).filter(|offset| (log.low..log.high).contains(offset))
        {
            // The old cluster had the same limit.
            let _ = progress.requeue(offset);
        }
        progress
    }

    /// Makes these records need delivery again, however many they are. Requeuing is cheaper for the member, which
    /// otherwise reads the log from the lowest of them on.
    pub(super) fn redeliver(&mut self, mut offsets: OffsetSet) {
        // These need delivery already.
        self.unacked_in(Offset::ZERO..Offset(u64::MAX)).into_iter().for_each(|range| offsets.remove_range(range));
        let each = |range: Range<Offset>| (range.start.get()..range.end.get()).map(Offset);
        let is_refused = |offset: &Offset| self.requeue(*offset).is_err();
        let refused = offsets.ranges().flat_map(each).find(is_refused);
        let (Some(first), Some(committed)) = (refused, self.offset) else { return };
        offsets.remove_range(Offset::ZERO..first);
        self.acked.insert_range(first..committed);
        self.offset = Some(first.min(committed));
        offsets.ranges().for_each(|range| self.acked.remove_range(range));
        if self.acked.range_count() > ACKED_RANGES_MAX {
            // Commits need spare ranges, so the later records are all delivered again.
            let cut = self.acked.ranges().nth(ACKED_RANGES_MAX / 2).map_or(first, |range| range.start);
            self.acked.remove_range(cut..Offset(u64::MAX));
        }
    }

    pub(super) fn to_wire(&self) -> v1::Progress {
        let delivered = |(range, attempt): (&Range<Offset>, &u32)| v1::DeliveredRange {
            start: range.start.get(),
            end: range.end.get(),
            attempt: *attempt,
        };
        let copy =
            |(offset, copy): (&Offset, &Offset)| v1::RequeuedCopy { offset: offset.get(), dead_letter: copy.get() };
        v1::Progress {
            copies: self.copies.iter().map(copy).collect(),
            offset: self.offset.map(Offset::get),
            metadata: self.metadata.clone(),
            acked: self.acked.to_wire(),
            delivered: self.attempts.iter().map(delivered).collect(),
            retries: self.retries.values().cloned().collect(),
            requeued: self.requeued.iter().map(|offset| offset.get()).collect(),
        }
    }

    /// `None` if a range is empty.
    pub(super) fn from_wire(progress: v1::Progress) -> Option<Self> {
        let attempts = progress.delivered.iter().map(|delivered| {
            let range = Offset(delivered.start)..Offset(delivered.end);
            (!range.is_empty()).then_some((range, delivered.attempt))
        });
        Some(Self {
            attempts: attempts.collect::<Option<_>>()?,
            offset: progress.offset.map(Offset),
            metadata: progress.metadata,
            acked: OffsetSet::from_wire(&progress.acked),
            requeued: progress.requeued.into_iter().map(Offset).collect(),
            copies: progress.copies.iter().map(|copy| (Offset(copy.offset), Offset(copy.dead_letter))).collect(),
            retries: progress.retries.into_iter().map(|retry| (Offset(retry.offset), retry)).collect(),
        })
    }
}

/// Checks that a range names records that have been published. Retention may have deleted them since.
fn existing(start: u64, end: u64, log: LogBounds) -> Result<Range<Offset>, OffsetsError> {
    if end > log.high.get() {
        Err(OffsetsError::OutOfRange(Offset(end - 1), log))
    } else if start >= end {
        Err(OffsetsError::Invalid("a range of offsets is empty"))
    } else {
        Ok(Offset(start)..Offset(end))
    }
}
