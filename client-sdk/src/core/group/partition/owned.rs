//! [`Partition`]: routes the events of one owned partition to its parts.

use std::ops::Range;
use std::time::Duration;

use quorate_proto::groups::{truncate, ACKED_RANGES_MAX, FAILURES_MAX, FAILURE_REASON_MAX, METADATA_MAX};
use quorate_proto::ids::{GroupEpoch, Offset, PartitionNo, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1;

use super::commits::{Commits, FAILED_MAX};
use super::dead_letters::DeadLetters;
use super::prefetch::Fetched;
use super::reader::{Read, Reader};
use super::seeks::Seeks;
use super::stall::Stall;
use super::window::{Wait, Window};
use crate::core::group::config::RETRY_DELAY_MAX;
use crate::core::group::context::Context;
use crate::core::group::delivery::{Delivery, Unacked};
use crate::core::group::effect::{Commit, Request, RequestId, Response};
use crate::core::group::event::{GroupEvent, PartitionStatus, StallReason};
use crate::core::leader_tracker::denies_access;
use crate::core::start_at::StartAt;

/// After repeated crashes, a record is delivered alone from this attempt on.
const SUSPECT_ATTEMPT: u32 = 3;
/// From this many unclean takeovers on, a record may be crashing its consumers.
const SUSPICIOUS_TAKEOVERS: u32 = 2;
/// A record that cannot be dead-lettered for lack of an entry in `Progress.retries` tries again after this time.
const DEAD_LETTER_DELAY: Duration = Duration::from_millis(100);

/// What the application did with a delivery.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::group) enum Outcome<'a> {
    Ack,
    Nack { delay: Option<Duration>, reason: &'a str },
    DeadLetter { reason: &'a str },
    Dropped,
}

/// The time limits for releasing a partition.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::group) struct Departure {
    /// Wait until then for outstanding deliveries.
    pub deliveries_until: BootTime,
    /// Wait until then for dead letters to be published.
    pub dead_letters_until: BootTime,
    /// Abandon the partition if it is not released by then.
    pub deadline: BootTime,
}

/// How a claim has ended.
#[derive(Debug)]
pub(in crate::core::group) enum End {
    Released,
    Lost(Refusal),
    /// The whole member cannot continue.
    Fatal(Refusal),
}

#[derive(Debug, PartialEq)]
enum Position {
    Claiming,
    Valid,
    /// The next record cannot be read for this reason. A policy may provide another position.
    Invalid(Refusal),
    /// Only a seek helps. It has the error until the application has seen it.
    Stopped(Option<Refusal>),
}

#[derive(Debug)]
pub(in crate::core::group) struct Partition {
    grant: v1::Grant,
    position: Position,
    /// `Assigned` has been emitted.
    is_announced: bool,
    is_paused: bool,
    departure: Option<Departure>,
    end: Option<End>,
    /// The send time of the last claim or commit that succeeded.
    confirmed_at: BootTime,
    /// The log time of the claim, and when its response arrived.
    claimed_at: (LogTime, BootTime),
    committed: Option<Offset>,
    metadata: String,
    high_watermark: Offset,
    /// A delivery below this offset is committed before it is handed out, so that it counts if the process crashes.
    count_first_below: Offset,
    /// The number of seeks that have been committed.
    seek_count: u64,
    reader: Reader,
    window: Window,
    commits: Commits,
    seeks: Seeks,
    dead_letters: DeadLetters,
    stall: Stall,
}

impl Partition {
    pub fn claim(cx: &mut Context, grant: v1::Grant, is_paused: bool) -> Self {
        let number = PartitionNo(grant.partition);
        let request = v1::ClaimRequest {
            partition: cx.wire_partition(number),
            group: cx.group.to_string(),
            grant: Some(grant),
            member: cx.config.member_name.clone(),
            cluster_id: cx.cluster.to_string(),
        };
        cx.request(number, Request::Claim(request));
        Self {
            grant,
            position: Position::Claiming,
            is_announced: false,
            is_paused,
            departure: None,
            end: None,
            confirmed_at: BootTime::ZERO,
            claimed_at: (LogTime::ZERO, cx.now),
            committed: None,
            metadata: String::new(),
            high_watermark: Offset::ZERO,
            count_first_below: Offset::ZERO,
            seek_count: 0,
            reader: Reader::default(),
            window: Window::default(),
            commits: Commits::new(&grant, cx.now),
            seeks: Seeks::default(),
            dead_letters: DeadLetters::default(),
            stall: Stall::default(),
        }
    }

    pub fn number(&self) -> PartitionNo {
        PartitionNo(self.grant.partition)
    }

    pub fn grant(&self) -> &v1::Grant {
        &self.grant
    }

    pub fn confirmed_at(&self) -> BootTime {
        self.confirmed_at
    }

    pub fn is_counting_first(&self) -> bool {
        self.commits.is_counting_first()
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
    }

    pub fn status(&self) -> Option<PartitionStatus> {
        self.is_announced.then(|| PartitionStatus {
            partition: self.number(),
            epoch: GroupEpoch(self.grant.epoch),
            committed: self.committed,
            metadata: self.metadata.clone(),
            high_watermark: self.high_watermark,
            has_unread: self.reader.has_unread(self.high_watermark),
            outstanding: self.window.outstanding().len(),
            held: self.window.held_count(),
        })
    }

    /// The deliveries that have exceeded `max_processing`.
    pub fn slow<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = v1::SlowDelivery> + 'a {
        let elapsed = self.window.outstanding().map(|(offset, since)| (offset.get(), cx.now.since(*since)));
        elapsed.filter(|(_, elapsed)| *elapsed > cx.config.max_processing).map(|(offset, elapsed)| {
            let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            v1::SlowDelivery { partition: self.grant.partition, offset, elapsed_ms }
        })
    }

    // Time and progress

    /// When [`Self::send_commit`] and [`Self::advance`] have something to do. Call it after the latter.
    pub fn deadline(&self, now: BootTime) -> BootTime {
        let departure = self.departure.iter().flat_map(|d| [d.deliveries_until, d.dead_letters_until, d.deadline]);
        let commit = if self.position == Position::Claiming { BootTime::MAX } else { self.commits.deadline() };
        let parts = [self.window.deadline(), self.dead_letters.deadline(), self.stall.deadline()];
        departure.filter(|at| *at > now).chain(parts).fold(commit, BootTime::min)
    }

    /// Sends what has accumulated. This is separate from [`Self::advance`], so that a burst of acknowledgements shares
    /// one commit.
    pub fn send_commit(&mut self, cx: &mut Context) {
        if self.position != Position::Claiming {
            self.commits.send_if_due(cx);
        }
    }

    /// Does everything that has become possible. If the claim has ended, call [`Self::discard`].
    pub fn advance(&mut self, cx: &mut Context) -> Option<End> {
        let number = self.number();
        if self.end.is_none() && self.departure.is_some_and(|departure| departure.deadline <= cx.now) {
            let (what, action) =
                ("the partition's leader did not confirm the last commit in time", "see `quorate why`");
            self.lose(cx.refusal(number, Reason::Deadline, what, action));
        }
        if self.end.is_some() || self.position == Position::Claiming {
            return self.end.take();
        }
        self.window.on_time(cx.now);
        self.dead_letters.publish(cx);
        self.advance_position(cx);
        if self.is_drained(cx.now) && self.commits.flush(cx.now) {
            self.commits.release(cx);
        }
        let limit = self.limit(cx).filter(|_| self.is_delivering());
        self.stall.update(cx, number, limit);
        if self.is_delivering() && !self.stall.is_reported() {
            self.reader.fetch(cx, number);
        } else if !cx.memory.can_fetch() {
            self.reader.evict(cx);
        }
        None
    }

    fn advance_position(&mut self, cx: &mut Context) {
        if let (Position::Invalid(cause), true) = (&self.position, self.seeks.is_empty()) {
            let policy = match cause.reason {
                Reason::NoOffset => cx.config.start_at,
                Reason::OffsetOutOfRange => cx.config.on_out_of_range,
                _ => None,
            };
            match policy {
                Some(at) => self.seeks.push(at, None),
                None => self.position = Position::Stopped(Some(cause.clone())),
            }
        }
        if let Some(offset) = self.seeks.target(cx, self.number()) {
            if self.commits.flush(cx.now) {
                self.commits.seek(cx, offset);
            }
        }
        if !self.is_announced && self.departure.is_none() && !matches!(self.position, Position::Invalid(_)) {
            self.is_announced = true;
            let epoch = GroupEpoch(self.grant.epoch);
            cx.emit(GroupEvent::Assigned { partition: self.number(), epoch, offset: self.committed });
        }
    }

    fn is_delivering(&self) -> bool {
        self.position == Position::Valid && !self.is_paused && self.departure.is_none() && self.seeks.is_empty()
    }

    /// The limit that keeps new records from being read.
    fn limit(&self, cx: &Context) -> Option<StallReason> {
        let outstanding = self.window.outstanding().len();
        let limits = [
            (outstanding >= cx.config.max_unacked, StallReason::MaxUnacked),
            (self.commits.is_full(), StallReason::Uncommitted),
            (self.window.failed_count() >= FAILED_MAX, StallReason::FailedRecords),
            (outstanding + self.window.held_count() >= ACKED_RANGES_MAX, StallReason::HeldRecords),
            (self.window.is_out_of_memory(cx), StallReason::HeldBytes),
        ];
        limits.into_iter().find_map(|(is_reached, reason)| is_reached.then_some(reason))
    }

    // Delivering

    /// Hands out the next record, or an error.
    pub fn next(&mut self, cx: &mut Context, may_count_first: bool) -> Option<Result<Delivery, Refusal>> {
        if let (Position::Stopped(error), true) = (&mut self.position, self.seeks.is_empty()) {
            return error.take().map(Err);
        }
        while self.is_delivering() && !self.is_counting_first() {
            let limit = self.limit(cx);
            if matches!(limit, Some(StallReason::MaxUnacked | StallReason::Uncommitted)) {
                return None;
            }
            // The other limits do not apply to held records, because only delivering those lifts them.
            let mut unacked = match self.window.take_ready(cx) {
                Some(unacked) => unacked,
                None if limit.is_some() => return None,
                None => match self.reader.next(cx)? {
                    Read::Record(unacked, None) if self.window.permits(&unacked.record) => unacked,
                    Read::Record(unacked, retry) => {
                        self.hold(cx, unacked, retry);
                        continue;
                    }
                    Read::Gap { offsets, retries } => {
                        self.cross_gap(cx, offsets, retries);
                        continue;
                    }
                    Read::Deleted { offset, has_retry } => {
                        self.commits.ack(cx, offset, true, has_retry);
                        let what = format!("the requeued record at {offset} is no longer in the log");
                        let action = "publish it again from its dead letter; the other records are not affected";
                        return Some(Err(cx.refusal(self.number(), Reason::OffsetOutOfRange, what, action)));
                    }
                    Read::Failed(cause) => {
                        self.reader.evict(cx);
                        self.position = Position::Invalid(cause);
                        self.advance_position(cx);
                        return self.next(cx, may_count_first);
                    }
                },
            };
            // Nothing that may crash the process is delivered beside a suspect, so that only the guilty record uses up
            // its attempts. It may have fewer than its neighbours, because its first ones were not counted.
            if cx.suspect.is_some() && unacked.record.offset < self.count_first_below {
                self.window.hold(cx, unacked, Wait::Nothing);
                return None;
            }
            if std::mem::take(&mut unacked.is_counted) {
                if unacked.attempts >= cx.config.max_deliveries.min(SUSPECT_ATTEMPT) {
                    cx.suspect = Some((self.number(), unacked.record.offset));
                }
            } else {
                if unacked.attempts >= cx.config.max_deliveries {
                    let reason = format!("delivered {} times without an acknowledgement", unacked.attempts);
                    self.fail(cx, unacked, DEAD_LETTER_DELAY, &reason, true);
                    continue;
                }
                if unacked.record.offset < self.count_first_below {
                    self.count_first(cx, unacked, may_count_first);
                    return None;
                }
                unacked.attempts += 1;
                self.commits.report_delivery(cx.now, unacked.record.offset, unacked.attempts);
            }
            self.window.hand_out(cx, &unacked);
            return Some(Ok(Delivery { unacked, epoch: GroupEpoch(self.grant.epoch), seeks: self.seek_count }));
        }
        None
    }

    /// Acknowledges a gap, because the committed offset would otherwise stop there (protocol G2).
    fn cross_gap(&mut self, cx: &Context, gap: Range<Offset>, retries: usize) {
        if gap.start < self.count_first_below {
            // That bound stands for a number of records, and the one that crashes its consumers may follow the gap.
            let extended = self.count_first_below.get().saturating_add(gap.end.get() - gap.start.get());
            self.count_first_below = Offset(extended).min(self.high_watermark);
        }
        self.commits.ack_gap(cx.now, gap, retries);
    }

    /// Holds a record that has just been read. `retry` is what an earlier owner stored about it.
    fn hold(&mut self, cx: &mut Context, mut unacked: Unacked, retry: Option<v1::Retry>) {
        let Some(retry) = retry else { return self.window.hold(cx, unacked, Wait::Nothing) };
        unacked.attempts = retry.failures.iter().map(|failure| failure.attempt).fold(unacked.attempts, u32::max);
        unacked.failures = retry.failures;
        (unacked.has_failed, unacked.has_retry) = (true, true);
        self.window.hold(cx, unacked, Wait::Request);
        let retry_at = self.claimed_at.1 + LogTime(retry.not_before_us).since(self.claimed_at.0);
        self.on_failure_stored(cx, Offset(retry.offset), retry_at, retry.dead_letter_id);
        self.window.on_time(cx.now);
    }

    fn count_first(&mut self, cx: &mut Context, mut unacked: Unacked, may_start: bool) {
        if may_start {
            unacked.attempts += 1;
            unacked.is_counted = true;
            self.commits.count_first(cx.now, unacked.record.offset, unacked.attempts);
        }
        self.window.hold(cx, unacked, Wait::Nothing);
    }

    // Operations of the application

    pub fn finish(&mut self, cx: &mut Context, delivery: Delivery, outcome: Outcome<'_>) -> Commit {
        if delivery.epoch.get() != self.grant.epoch || self.commits.is_releasing() {
            return Commit::Done(Err(cx.not_owner(self.number())));
        }
        if delivery.seeks != self.seek_count {
            return Commit::Done(Ok(()));
        }
        let mut unacked = delivery.unacked;
        cx.suspect.take_if(|suspect| *suspect == (self.number(), unacked.record.offset));
        let backoff = cx.config.retry_delay(unacked.attempts);
        let ticket = match outcome {
            Outcome::Ack => Some(self.ack(cx, &unacked)),
            Outcome::Nack { delay, reason } => {
                let is_last = unacked.attempts >= cx.config.max_deliveries;
                self.fail(cx, unacked, delay.unwrap_or(backoff).min(RETRY_DELAY_MAX), reason, is_last)
            }
            Outcome::DeadLetter { reason } => self.fail(cx, unacked, backoff, reason, true),
            Outcome::Dropped => {
                // No nack is committed, so that a member which shuts down does not delay the next owner.
                unacked.has_failed = true;
                self.window.hold(cx, unacked, Wait::Until(cx.now + backoff));
                return Commit::Done(Ok(()));
            }
        };
        ticket.map(Commit::Pending).unwrap_or_else(|| {
            let what = format!("{FAILED_MAX} records have already failed, so this failure is not stored");
            let action = "fix the cause of the failures; the record is still retried in the order of its key";
            Commit::Done(Err(cx.refusal(self.number(), Reason::LimitExceeded, what, action)))
        })
    }

    fn ack(&mut self, cx: &mut Context, unacked: &Unacked) -> Ticket {
        self.window.forget(&unacked.record);
        self.commits.ack(cx, unacked.record.offset, unacked.is_requeued, unacked.has_retry)
    }

    /// Holds a failed record, and commits a nack unless too many records have failed.
    fn fail(
        &mut self,
        cx: &mut Context,
        mut unacked: Unacked,
        delay: Duration,
        reason: &str,
        is_final: bool,
    ) -> Option<Ticket> {
        let (attempt, reason) = (unacked.attempts, truncate(reason, FAILURE_REASON_MAX).to_owned());
        if unacked.failures.last().is_none_or(|last| last.attempt < attempt) {
            let at_us = self.claimed_at.0.after(cx.now.since(self.claimed_at.1)).0;
            let member = cx.config.member_name.clone();
            unacked.failures.push(v1::Failure { attempt, member, reason: reason.clone(), at_us });
            unacked.failures.drain(..unacked.failures.len().saturating_sub(FAILURES_MAX));
        }
        let nack = v1::Nack {
            offset: unacked.record.offset.get(),
            attempt,
            delay_ms: if is_final { 0 } else { u32::try_from(delay.as_millis()).unwrap_or(u32::MAX) },
            reason,
            dead_letter_id: if is_final { cx.jitter.next_u64().max(1) } else { 0 },
        };
        let ticket = self.commits.nack(cx, nack, unacked.has_retry);
        (unacked.has_failed, unacked.has_retry) = (true, ticket.is_some());
        self.window.hold(cx, unacked, ticket.map_or(Wait::Until(cx.now + delay), |_| Wait::Request));
        ticket
    }

    pub fn extend(&mut self, cx: &Context, delivery: &Delivery) {
        if (delivery.epoch.get(), delivery.seeks) == (self.grant.epoch, self.seek_count) {
            self.window.extend(cx.now, delivery.record().offset);
        }
    }

    pub fn seek(&mut self, cx: &mut Context, at: StartAt) -> Commit {
        if self.departure.is_some() {
            return Commit::Done(Err(cx.not_owner(self.number())));
        }
        if self.seeks.is_full() {
            let action = "wait for the earlier seeks";
            return Commit::Done(Err(cx.refusal(self.number(), Reason::Busy, "too many seeks are waiting", action)));
        }
        let ticket = Ticket(cx.next_number());
        self.seeks.push(at, Some(ticket));
        Commit::Pending(ticket)
    }

    pub fn set_metadata(&mut self, cx: &mut Context, metadata: String) -> Commit {
        if self.commits.is_releasing() {
            return Commit::Done(Err(cx.not_owner(self.number())));
        }
        if metadata.len() > METADATA_MAX {
            let what = format!("the metadata has {} bytes, and the limit is {METADATA_MAX}", metadata.len());
            return Commit::Done(Err(cx.refusal(self.number(), Reason::TooLarge, what, "use a shorter string")));
        }
        Commit::Pending(self.commits.set_metadata(cx, metadata))
    }

    // Responses

    pub fn on_response(&mut self, cx: &mut Context, id: RequestId, response: Result<Response, Refusal>) {
        match response {
            Ok(Response::Claim(claim)) => self.on_claim(cx, claim),
            Ok(Response::Commit(commit)) => self.on_commit(cx, &commit),
            Ok(Response::ListOffset(offset)) => self.seeks.on_lookup(offset),
            Ok(Response::Fetch { batches, next_offset, high_watermark }) => {
                self.high_watermark = self.high_watermark.max(high_watermark);
                self.reader.on_response(cx, id, Ok(Fetched { batches, next_offset, high_watermark }));
            }
            Ok(Response::RequeuedCopy(record)) => self.reader.on_copy(id, record.map(|record| *record)),
            Ok(Response::DeadLetter) => self.on_dead_letter(cx, id, None),
            Err(cause) if self.dead_letters.is_waiting_for(id) => self.on_dead_letter(cx, id, Some(cause)),
            Err(cause) if cause.reason == Reason::StaleMember => self.lose(cause),
            Err(cause) if matches!(cause.reason, Reason::UnknownTopic | Reason::StaleIncarnation) => {
                self.end = Some(End::Fatal(cause));
            }
            Err(cause) if denies_access(&cause) || cause.reason == Reason::UnsupportedVersion => {
                self.end = Some(End::Fatal(cause))
            }
            Err(cause) if self.reader.is_waiting_for(id) => self.reader.on_response(cx, id, Err(cause)),
            Err(cause) if self.seeks.is_waiting_for(id) => self.on_seek_refused(cx, cause),
            Err(cause) if self.commits.is_waiting_for(id) => self.on_commit_refused(cx, id, cause),
            Err(cause) => self.end = Some(End::Fatal(cause)),
        }
    }

    fn on_claim(&mut self, cx: &Context, claim: v1::ClaimResponse) {
        let mut progress = claim.progress.unwrap_or_default();
        self.confirmed_at = self.commits.sent_at();
        self.claimed_at = (LogTime(claim.log_time_us), cx.now);
        self.committed = progress.offset.map(Offset);
        self.metadata = std::mem::take(&mut progress.metadata);
        self.high_watermark = Offset(claim.high_watermark);
        self.position = match progress.offset {
            None => {
                let action = "choose a start position, or set one with `quorate group reset`";
                Position::Invalid(cx.refusal(self.number(), Reason::NoOffset, "the group has no offset", action))
            }
            Some(offset) if offset < claim.low_watermark => {
                let first = claim.low_watermark;
                let what = format!("the committed offset is {offset}, but retention has deleted all before {first}");
                let action = "choose a policy for deleted records, or skip them with `quorate group reset`";
                Position::Invalid(cx.refusal(self.number(), Reason::OffsetOutOfRange, what, action))
            }
            Some(offset) => {
                if claim.unclean_takeovers >= SUSPICIOUS_TAKEOVERS {
                    let end = offset.saturating_add(cx.config.max_unacked as u64);
                    self.count_first_below = Offset(end.min(claim.high_watermark));
                }
                Position::Valid
            }
        };
        self.commits.on_claim(&progress);
        self.reader = Reader::new(progress);
    }

    fn on_commit(&mut self, cx: &mut Context, response: &v1::CommitResponse) {
        let mut batch = self.commits.take_in_flight();
        self.commits.on_committed(cx, &mut batch);
        self.confirmed_at = self.commits.sent_at();
        if let Some(offset) = batch.seek {
            self.on_seek(cx, offset);
        }
        self.committed = response.offset.map(Offset);
        self.high_watermark = self.high_watermark.max(Offset(response.high_watermark));
        self.reader.on_commit(&batch.requeued_acks, &response.requeued);
        if let Some(metadata) = batch.metadata {
            self.metadata = metadata;
        }
        for nack in batch.nacks {
            let retry_at = cx.now + Duration::from_millis(nack.delay_ms.into());
            self.on_failure_stored(cx, Offset(nack.offset), retry_at, nack.dead_letter_id);
        }
        if batch.release {
            self.end = Some(End::Released);
        }
    }

    fn on_failure_stored(&mut self, cx: &Context, offset: Offset, retry_at: BootTime, dead_letter_id: u64) {
        if dead_letter_id == 0 {
            self.window.set_wait(offset, Wait::Until(retry_at));
        } else if let Some(unacked) = self.window.get_mut(offset) {
            self.dead_letters.push(cx, unacked, dead_letter_id);
        }
    }

    fn on_commit_refused(&mut self, cx: &mut Context, id: RequestId, cause: Refusal) {
        let mut batch = self.commits.take_in_flight();
        match cause.reason {
            Reason::OffsetOutOfRange if batch.seek.is_some() && self.seeks.look_up_again() => {}
            _ if batch.seek.is_some() => self.on_seek_refused(cx, cause),
            _ if batch.release => self.end = Some(End::Released),
            Reason::NoOffset if self.committed.is_none() => {
                batch.settle(cx, &Err(cause));
            }
            Reason::LimitExceeded => {
                for offset in self.commits.on_limit(cx, &mut batch, cause) {
                    self.window.get_mut(offset).into_iter().for_each(|unacked| unacked.has_retry = false);
                }
                for nack in batch.nacks {
                    let delay = Duration::from_millis(nack.delay_ms.into()).max(DEAD_LETTER_DELAY);
                    self.window.set_wait(Offset(nack.offset), Wait::Until(cx.now + delay));
                }
            }
            _ => {
                self.commits.restore(id, batch);
                self.end = Some(End::Fatal(cause));
            }
        }
    }

    fn on_seek(&mut self, cx: &mut Context, to: Offset) {
        let partition = self.number();
        if self.seeks.finish(cx, &Ok(())) {
            cx.emit(match self.committed {
                Some(from) => GroupEvent::Skipped { partition, from, to },
                None => GroupEvent::Started { partition, offset: to },
            });
        }
        self.metadata.clear();
        self.free(cx);
        self.reader = Reader::new(v1::Progress { offset: Some(to.get()), ..Default::default() });
        self.position = Position::Valid;
        self.count_first_below = Offset::ZERO;
        self.seek_count += 1;
    }

    fn on_seek_refused(&mut self, cx: &mut Context, cause: Refusal) {
        if self.seeks.finish(cx, &Err(cause.clone())) {
            self.position = Position::Stopped(Some(cause));
        }
    }

    fn on_dead_letter(&mut self, cx: &mut Context, id: RequestId, error: Option<Refusal>) {
        let stored = self.dead_letters.on_response(cx, id, error).filter(|_| !self.commits.is_releasing());
        if let Some(unacked) = stored.and_then(|offset| self.window.take(cx, offset)) {
            self.ack(cx, &unacked);
        }
    }

    // The end of the claim

    /// Stops delivering, and releases the partition within the limits. An earlier limit remains in force.
    pub fn leave(&mut self, cx: &mut Context, limits: Departure) {
        if self.departure.is_none() && self.is_announced {
            cx.emit(GroupEvent::Revoking { partition: self.number() });
        }
        let earlier = self.departure.unwrap_or(limits);
        self.departure = Some(Departure {
            deliveries_until: earlier.deliveries_until.min(limits.deliveries_until),
            dead_letters_until: earlier.dead_letters_until.min(limits.dead_letters_until),
            deadline: earlier.deadline.min(limits.deadline),
        });
        self.reader.evict(cx);
    }

    /// Whether the partition is being released, and waits for nothing but commits.
    fn is_drained(&self, now: BootTime) -> bool {
        self.departure.is_some_and(|departure| {
            (self.window.outstanding().len() == 0 || departure.deliveries_until <= now)
                && (self.dead_letters.is_empty() || departure.dead_letters_until <= now)
                && self.seeks.is_empty()
        })
    }

    pub fn lose(&mut self, cause: Refusal) {
        self.end = Some(End::Lost(cause));
    }

    fn free(&mut self, cx: &mut Context) {
        cx.suspect.take_if(|(partition, _)| *partition == self.number());
        self.reader.evict(cx);
        self.window.clear(cx);
        self.dead_letters.clear(cx);
    }

    /// Cancels all requests and fails all operations. Returns the error if acknowledgements or nacks were lost.
    pub fn discard(mut self, cx: &mut Context, end: &End) -> Option<Refusal> {
        let partition = self.number();
        self.free(cx);
        cx.cancel_all(partition);
        let (event, cause) = match end {
            End::Released => (GroupEvent::Revoked { partition }, cx.not_owner(partition)),
            End::Lost(cause) | End::Fatal(cause) => (GroupEvent::Lost { partition }, cause.clone()),
        };
        if self.is_announced {
            cx.emit(event);
        }
        self.seeks.fail(cx, &cause);
        self.commits.fail(cx, &cause)
    }
}
