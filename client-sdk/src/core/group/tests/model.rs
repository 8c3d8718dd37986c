//! A model of a partition's log and of one group's progress in it, as offsets.proto specifies them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::batch::{
    BatchBuilder, BatchIdentity, BatchOptions, Origin, Record, StoredBatchView, StoredPrefix, Suppressed,
};
use quorate_proto::groups::{OffsetSet, ACKED_RANGES_MAX, RETRIES_MAX};
use quorate_proto::ids::Term;
use quorate_proto::time::LogTime;

use super::*;

#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub offset: Option<u64>,
    pub metadata: String,
    pub acked: OffsetSet,
    pub attempts: BTreeMap<u64, u32>,
    pub retries: BTreeMap<u64, v1::Retry>,
    pub requeued: BTreeSet<u64>,
}

impl Progress {
    pub fn needs_delivery(&self, offset: u64) -> bool {
        self.requeued.contains(&offset) || (Some(offset) >= self.offset && !self.acked.contains(Offset(offset)))
    }

    fn apply(&mut self, commit: &v1::CommitRequest, now: BootTime) {
        if let Some(offset) = commit.seek {
            *self = Self { offset: Some(offset), ..Self::default() };
        }
        self.metadata = commit.metadata.clone().unwrap_or(self.metadata.clone());
        for range in &commit.delivered {
            for offset in range.start..range.end {
                let count = self.attempts.entry(offset).or_default();
                *count = range.attempt.max(*count);
            }
        }
        for nack in &commit.nacks {
            let retry = self.retries.entry(nack.offset).or_default();
            assert_eq!(retry.dead_letter_id, 0, "a record was nacked after its dead letter was decided");
            (retry.offset, retry.dead_letter_id) = (nack.offset, nack.dead_letter_id);
            retry.not_before_us = log_time(now) + i64::from(nack.delay_ms) * 1_000;
            retry.failures.push(v1::Failure {
                attempt: nack.attempt,
                reason: nack.reason.clone(),
                ..Default::default()
            });
        }
        commit.acks.iter().for_each(|range| self.acked.insert_range(Offset(range.start)..Offset(range.end)));
        self.requeued.retain(|offset| !commit.requeued_acks.contains(offset));
        self.offset = self.offset.map(|offset| self.acked.first_missing_from(Offset(offset)).get());
        self.acked.remove_range(Offset(0)..Offset(self.offset.unwrap_or_default()));
        // Only `requeued_acks` settles a requeued record.
        let acks = OffsetSet::from_wire(&commit.acks);
        let is_settled = |offset: &u64| {
            commit.requeued_acks.contains(offset) || (acks.contains(Offset(*offset)) && !self.requeued.contains(offset))
        };
        self.attempts.retain(|offset, _| !is_settled(offset));
        self.retries.retain(|offset, _| !is_settled(offset));
    }
}

fn log_time(now: BootTime) -> i64 {
    now.micros_after(BootTime::ZERO) + 1_000_000_000
}

#[derive(Debug, Default)]
pub struct Partition {
    batches: Vec<StoredBatchView>,
    /// The key of each record that was ever appended.
    pub keys: BTreeMap<u64, Option<Bytes>>,
    /// The records that were removed from the middle of the log.
    pub removed: BTreeSet<u64>,
    pub low: u64,
    high: u64,
    fetches: u64,
    pub progress: Progress,
    pub epoch: u64,
    pub is_owned: bool,
    sequence: u64,
    unclean_takeovers: u32,
    /// Refuse this many commits with `LIMIT_EXCEEDED`.
    pub refusals: u32,
    /// The commits that were applied.
    pub commits: Vec<v1::CommitRequest>,
}

impl Partition {
    pub fn high(&self) -> u64 {
        self.high
    }

    /// Leaves a gap at the end of the log.
    pub fn skip(&mut self, offsets: u64) {
        self.high += offsets;
    }

    /// Turns the batch with this record into a gap.
    pub fn remove(&mut self, offset: u64) {
        let offsets = |batch: &StoredBatchView| batch.base_offset().get()..batch.end_offset().get();
        for batch in self.batches.extract_if(.., |batch| offsets(batch).contains(&offset)) {
            self.removed.extend(offsets(&batch));
        }
    }

    /// Returns one batch. At a gap, it takes turns among the responses that a server may give.
    fn fetch(&mut self, offset: Offset) -> Response {
        self.fetches += 1;
        let high_watermark = Offset(self.high);
        let later = &self.batches[self.batches.partition_point(|batch| batch.end_offset() <= offset)..];
        let start_of = |index: usize| later.get(index).map_or(high_watermark, StoredBatchView::base_offset);
        let (count, next_offset) = match (later, self.fetches % 4) {
            ([], _) => (0, high_watermark),
            (_, 0) if start_of(0) > offset => (0, start_of(0)),
            (_, 1) => (1, start_of(1)),
            ([first, second, ..], 2) if first.end_offset() < second.base_offset() => (2, second.end_offset()),
            ([first, ..], _) => (1, first.end_offset()),
        };
        Response::Fetch { batches: later[..count].to_vec(), next_offset, high_watermark }
    }

    /// Appends one batch. An empty key means none.
    pub fn append(&mut self, keys: impl IntoIterator<Item = impl ToString>, value_bytes: usize) {
        let (base_offset, mut builder) = (Offset(self.high()), BatchBuilder::new(BatchOptions::default()));
        for key in keys {
            let key = Some(Bytes::from(key.to_string())).filter(|key| !key.is_empty());
            builder
                .push(&Record { key: key.clone(), value: vec![0; value_bytes].into(), ..Record::default() })
                .unwrap();
            self.keys.insert(self.high, key);
            self.high += 1;
        }
        let (batch, count) = (builder.finish(BatchIdentity::default()), (self.high() - base_offset.get()) as u32);
        let body_len = batch.len() as u32;
        let prefix =
            StoredPrefix { base_offset, epoch: Term(1), log_time: LogTime(1), count, visible: count, body_len };
        let stored = [prefix.encode(&Suppressed::default(), &Origin::default()), batch].concat();
        self.batches.push(StoredBatchView::parse(&stored.into()).unwrap().0);
    }

    /// Returns `None` for a fetch that waits for records.
    pub fn handle(&mut self, request: &Request, now: BootTime) -> Option<Result<Response, Refusal>> {
        let result = match request {
            Request::Claim(claim) => self.claim(claim.grant.unwrap().epoch, now).map(Response::Claim),
            Request::Commit(commit) => self.commit(commit, now).map(Response::Commit),
            Request::Fetch { offset, .. } if offset.get() == self.high() => return None,
            Request::Fetch { offset, .. } if offset.get() < self.low => Err(Reason::OffsetOutOfRange),
            Request::Fetch { offset, .. } => Ok(self.fetch(*offset)),
            Request::ListOffset(StartAt::Earliest) => Ok(Response::ListOffset(Offset(self.low))),
            Request::ListOffset(_) => Ok(Response::ListOffset(Offset(self.high()))),
            Request::RequeuedCopy(_) => Ok(Response::RequeuedCopy(None)),
            Request::DeadLetter { .. } => Ok(Response::DeadLetter),
        };
        Some(result.map_err(refusal))
    }

    fn claim(&mut self, epoch: u64, now: BootTime) -> Result<v1::ClaimResponse, Reason> {
        if epoch > self.epoch {
            self.unclean_takeovers = if self.is_owned { self.unclean_takeovers + 1 } else { 0 };
            (self.epoch, self.sequence, self.is_owned) = (epoch, 0, true);
        } else if epoch < self.epoch || !self.is_owned {
            return Err(Reason::StaleMember);
        }
        let Progress { offset, metadata, acked, attempts, retries, requeued } = self.progress.clone();
        let delivered =
            attempts.into_iter().map(|(start, attempt)| v1::DeliveredRange { start, end: start + 1, attempt });
        let progress = v1::Progress {
            offset,
            metadata,
            acked: acked.to_wire(),
            delivered: delivered.collect(),
            retries: retries.into_values().collect(),
            requeued: requeued.into_iter().collect(),
            copies: Vec::new(),
        };
        Ok(v1::ClaimResponse {
            progress: Some(progress),
            low_watermark: self.low,
            high_watermark: self.high(),
            log_time_us: log_time(now),
            unclean_takeovers: self.unclean_takeovers,
        })
    }

    fn commit(&mut self, commit: &v1::CommitRequest, now: BootTime) -> Result<v1::CommitResponse, Reason> {
        let is_duplicate = (1..=self.sequence).contains(&commit.sequence);
        if commit.epoch != self.epoch || !(self.is_owned || is_duplicate) {
            return Err(Reason::StaleMember);
        }
        if commit.sequence > self.sequence {
            if commit.seek.is_some_and(|offset| !(self.low..=self.high()).contains(&offset)) {
                return Err(Reason::OffsetOutOfRange);
            }
            if self.refusals > 0 && commit.seek.is_none() && !commit.release {
                self.refusals -= 1;
                return Err(Reason::LimitExceeded);
            }
            let before = self.progress.offset;
            self.progress.apply(commit, now);
            assert!(
                self.progress.retries.len() <= RETRIES_MAX && self.progress.acked.range_count() <= ACKED_RANGES_MAX
            );
            if self.progress.offset != before {
                self.unclean_takeovers = 0;
            }
            (self.sequence, self.is_owned) = (commit.sequence, !commit.release);
            self.commits.push(commit.clone());
        }
        Ok(v1::CommitResponse {
            offset: self.progress.offset,
            requeued: self.progress.requeued.iter().copied().collect(),
            low_watermark: self.low,
            high_watermark: self.high(),
            ..Default::default()
        })
    }
}
