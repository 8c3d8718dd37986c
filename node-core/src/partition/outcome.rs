//! Outcomes of records and batches: their compact stored form, and the receipts and refusals for clients.

use std::time::Duration;

use quorate_proto::batch::{BatchHeader, BatchIdentity};
use quorate_proto::ids::{Offset, ProducerEpoch, Sequence, Term};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{record_exception, Receipt, RecordException};

/// Only this many refused records per receipt get a full message, so that the receipt stays below the size limit.
const FULL_MESSAGES_MAX: usize = 16;

/// Why a record got no offset of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SuppressReason {
    /// Same key and payload as the record at this offset.
    Duplicate(Offset),
    /// Same key as the record at this offset, but another payload.
    Conflict(Offset),
    /// Like `Conflict`, but the first record is in the same all-or-nothing batch and is not stored either.
    ConflictWithin,
    /// The key is older than the window's horizon.
    TooOld {
        /// Keys of this age have been evicted, so an earlier copy may be in the log.
        evicted: bool,
    },
    /// The key is void (I8).
    Void,
    /// The record's `not_after` has passed.
    Expired,
    /// The batch halts keys, and an earlier record in it with the same record key was refused.
    Halted,
}

impl SuppressReason {
    /// False for a duplicate.
    pub(super) fn is_refusal(self) -> bool {
        !matches!(self, Self::Duplicate(_))
    }

    fn offset(self) -> Option<Offset> {
        match self {
            Self::Duplicate(offset) | Self::Conflict(offset) => Some(offset),
            _ => None,
        }
    }

    /// The outcome of the record `by` positions later in a range.
    fn advanced_by(self, by: u32) -> Self {
        let later = |offset: Offset| Offset(offset.0.saturating_add(u64::from(by)));
        match self {
            Self::Duplicate(offset) => Self::Duplicate(later(offset)),
            Self::Conflict(offset) => Self::Conflict(later(offset)),
            other => other,
        }
    }

    fn reason(self) -> Reason {
        match self {
            Self::Duplicate(_) => Reason::Unknown,
            Self::Conflict(_) | Self::ConflictWithin => Reason::KeyConflict,
            Self::TooOld { .. } => Reason::KeyTooOld,
            Self::Void => Reason::KeyVoid,
            Self::Expired => Reason::Expired,
            Self::Halted => Reason::RefusedUnsafe,
        }
    }

    const fn code(self) -> u32 {
        match self {
            Self::Duplicate(_) => 1,
            Self::Conflict(_) => 2,
            Self::TooOld { evicted: false } => 3,
            Self::Void => 4,
            Self::Expired => 5,
            Self::ConflictWithin => 6,
            Self::TooOld { evicted: true } => 7,
            Self::Halted => 8,
        }
    }

    fn from_code(number: u32, offset: Offset) -> Option<Self> {
        match number {
            1 => Some(Self::Duplicate(offset)),
            2 => Some(Self::Conflict(offset)),
            3 => Some(Self::TooOld { evicted: false }),
            4 => Some(Self::Void),
            5 => Some(Self::Expired),
            6 => Some(Self::ConflictWithin),
            7 => Some(Self::TooOld { evicted: true }),
            8 => Some(Self::Halted),
            _ => None,
        }
    }
}

/// The records `index..index + count` of a batch have the same outcome. Its offset, if any, rises by one per record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OutcomeRange {
    pub(super) index: u32,
    pub(super) count: u32,
    pub(super) outcome: SuppressReason,
    /// The record was refused only because another record of its all-or-nothing batch was.
    pub(super) with_batch: bool,
}

const WITH_BATCH: u32 = 16;

impl OutcomeRange {
    /// The outcome's code in `PartitionState`.
    pub(super) fn kind(&self) -> u32 {
        self.outcome.code() + if self.with_batch { WITH_BATCH } else { 0 }
    }

    /// The index and outcome of each record.
    pub(super) fn records(&self) -> impl Iterator<Item = (u32, SuppressReason)> + '_ {
        (0..self.count).map(|i| (self.index + i, self.outcome.advanced_by(i)))
    }

    pub(super) fn offset(&self) -> Offset {
        self.outcome.offset().unwrap_or_default()
    }

    pub(super) fn from_parts(index: u32, count: u32, kind: u32, offset: Offset) -> Option<Self> {
        let outcome = SuppressReason::from_code(kind & !WITH_BATCH, offset)?;
        (count > 0).then_some(Self { index, count, outcome, with_batch: kind & WITH_BATCH != 0 })
    }
}

/// Adds a record's outcome, extending the last range if possible.
pub(super) fn push_outcome(ranges: &mut Vec<OutcomeRange>, index: u32, outcome: SuppressReason, with_batch: bool) {
    if let Some(last) = ranges.last_mut() {
        let continues = last.index + last.count == index && last.with_batch == with_batch;
        if continues && last.outcome.advanced_by(last.count) == outcome {
            last.count += 1;
            return;
        }
    }
    ranges.push(OutcomeRange { index, count: 1, outcome, with_batch });
}

/// The remembered result of one batch (I2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BatchResult {
    pub(super) base: Sequence,
    pub(super) count: u32,
    pub(super) base_offset: Offset,
    pub(super) epoch: Term,
    pub(super) log_time: LogTime,
    pub(super) outcomes: Box<[OutcomeRange]>,
}

impl BatchResult {
    /// The last record of the batch that got an offset; `id` is the batch's identity.
    pub(super) fn newest_record(&self, id: &BatchIdentity) -> Option<ProducedRecord> {
        let suppressed: u32 = self.outcomes.iter().map(|range| range.count).sum();
        let end = self.outcomes.iter().rev().fold(self.count, |end, range| match range.index + range.count == end {
            true => range.index,
            false => end,
        });
        (end > 0).then(|| ProducedRecord {
            offset: Offset(self.base_offset.0 + u64::from(self.count - suppressed) - 1),
            epoch: self.epoch,
            log_time: self.log_time,
            producer: id.producer,
            producer_epoch: id.epoch,
            sequence: Sequence(self.base.0 + u64::from(end) - 1),
        })
    }

    pub(super) fn receipt(&self, duplicate_batch: bool) -> Receipt {
        Receipt {
            base_offset: self.base_offset.0,
            count: self.count,
            epoch: self.epoch.0,
            log_time_us: self.log_time.0,
            duplicate_batch,
            offsets_known: true,
            durable_on: Vec::new(),
            exceptions: exceptions(&self.outcomes),
        }
    }
}

/// The receipt for a duplicate batch. `result` is `None` if its offsets are no longer known.
pub(super) fn duplicate_receipt(header: &BatchHeader, result: Option<&BatchResult>) -> Receipt {
    match result {
        Some(result) => result.receipt(true),
        None => Receipt { count: header.count, duplicate_batch: true, ..Receipt::default() },
    }
}

fn exceptions(outcomes: &[OutcomeRange]) -> Vec<RecordException> {
    let mut messages_left = FULL_MESSAGES_MAX;
    let total: usize = outcomes.iter().map(|range| range.count as usize).sum();
    let mut out = Vec::with_capacity(total);
    for range in outcomes {
        for (index, outcome) in range.records() {
            let kind = match outcome {
                SuppressReason::Duplicate(offset) => record_exception::Kind::DuplicateOf(offset.0),
                outcome => {
                    let full = messages_left > 0;
                    messages_left = messages_left.saturating_sub(1);
                    record_exception::Kind::Refused(record_refusal(index, outcome, range.with_batch, full).into())
                }
            };
            out.push(RecordException { index, kind: Some(kind) });
        }
    }
    out
}

fn record_refusal(index: u32, outcome: SuppressReason, with_batch: bool, full: bool) -> Refusal {
    let (what, action) = match outcome {
        _ if !full => (String::new(), ""),
        _ if with_batch => (
            "another record of this all-or-nothing batch was refused".to_owned(),
            "correct the refused record and send all records again as a new batch",
        ),
        SuppressReason::Conflict(offset) => (
            format!("the idempotency key was used at {offset} with a different record key or payload"),
            "use a new idempotency key for each new message; the original record is at that offset",
        ),
        SuppressReason::ConflictWithin => (
            "another record of the same batch has this idempotency key with a different record key or payload"
                .to_owned(),
            "use a separate idempotency key for each message",
        ),
        SuppressReason::TooOld { evicted: true } => (
            "the idempotency key is older than the key window: the record may already have been applied".to_owned(),
            "check whether the message was processed before you resend it with a new idempotency key",
        ),
        SuppressReason::TooOld { evicted: false } => (
            "the idempotency key is older than the key window".to_owned(),
            "if `quorate outcome` rules out an earlier copy, resend the message with a new idempotency key",
        ),
        SuppressReason::Void => (
            "the idempotency key was declared void".to_owned(),
            "resend the message with a new idempotency key if it is still needed",
        ),
        SuppressReason::Halted => (
            "an earlier record of the batch has the same record key and was refused".to_owned(),
            "correct or drop the refused record, then send this one again",
        ),
        SuppressReason::Expired | SuppressReason::Duplicate(_) => (
            "the record expired: log time is past its `not_after`".to_owned(),
            "resend the message with a later `not_after` if it is still needed",
        ),
    };
    let subject = if full { format!("record {index} of the batch") } else { String::new() };
    let refusal = Refusal::new(outcome.reason(), what, subject, action);
    if outcome == (SuppressReason::TooOld { evicted: true }) && !with_batch {
        refusal.with_unknown_outcome()
    } else {
        refusal
    }
}

/// Why a whole batch is refused: nothing of it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchRefusal {
    /// Its sequence is not the next one (I3, I5).
    OutOfSequence { expected: Sequence },
    /// A newer epoch of the producer is known (I4).
    Fenced { newest: ProducerEpoch },
    /// A later session of the producer is known (I4).
    SessionFenced,
    /// Another principal has batches in flight under the same producer ID (A3).
    Contested,
    /// Too many producers, none of them idle (I5).
    Quota { producers: usize },
}

/// The refusal for the client.
pub(super) fn refuse_batch(label: &str, header: &BatchHeader, cause: BatchRefusal) -> Refusal {
    let id = &header.identity;
    let subject = format!("{label}, producer {}, {}, {}", id.producer, id.epoch, id.base_sequence);
    match cause {
        BatchRefusal::OutOfSequence { expected } => {
            let mut refusal = Refusal::new(
                Reason::OutOfSequence,
                format!("the producer's next batch must begin at {expected}"),
                subject,
                "send the missing batches first, or raise the producer's epoch and start at sequence 0",
            );
            refusal.expected_sequence = Some(expected);
            // An earlier sequence was decided before, but in a differently split batch. Only the producer knows its
            // outcome.
            refusal.maybe_applied = id.base_sequence < expected;
            refusal
        }
        BatchRefusal::Fenced { newest } => Refusal::new(
            Reason::ProducerFenced,
            format!("the producer is fenced by {newest}; an earlier attempt may have been applied"),
            subject,
            "stop this producer, or raise its epoch above that one to fence the other producer",
        )
        .with_unknown_outcome(),
        BatchRefusal::SessionFenced => Refusal::new(
            Reason::ProducerFenced,
            "another process has taken over this named producer; an earlier attempt may have been applied",
            subject,
            "stop this process, or stop the other one and restart this one",
        )
        .with_unknown_outcome(),
        BatchRefusal::Contested => Refusal::new(
            Reason::Busy,
            "another principal has batches in flight under this producer ID",
            subject,
            "retry; the producer belongs to the principal whose batch is applied first",
        )
        .retry_after(Duration::from_millis(50)),
        BatchRefusal::Quota { producers } => Refusal::new(
            Reason::Quota,
            format!("the partition tracks {producers} producers, and all were active in the last 10 minutes"),
            subject,
            "use fewer producers (one client object can serve a whole process) and retry later",
        )
        .retry_after(Duration::from_secs(10)),
    }
}
