//! Applying one committed entry.

use std::collections::BTreeSet;

use quorate_consensus::rule::Rule;
use quorate_proto::batch::{BatchView, Descriptor, Origin, StoredPrefix, Suppressed};
use quorate_proto::entry::{BadEntry, EntryView};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{LogIndex, Offset, ProducerId, Term};
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::OffsetsOperation;
use quorate_proto::key_run::{self, KeyItem};

use super::applied_entry::{AppliedEntry, StoredBatch};
use super::key_window::{SpilledKeys, WindowKey};
use super::outcome::{duplicate_receipt, push_outcome, refuse_batch, BatchResult, OutcomeRange, SuppressReason};
use super::producers::SequenceCheck;
use super::{Applied, ApplyError, BatchOutcome, OffsetsError, OffsetsOutcome, Partition};

impl Partition {
    /// Applies an empty entry or a Raft configuration entry. Only the applied position changes.
    ///
    /// # Errors
    /// The entry is not the next one.
    pub fn apply_empty(&mut self, index: LogIndex, term: Term) -> Result<(), ApplyError> {
        self.expect_next(index)?;
        self.applied = (index, term);
        Ok(())
    }

    /// Applies the next committed entry. Every decision depends only on the log (W3, I3–I7).
    ///
    /// # Errors
    /// The entry is damaged or not supported by this version. It may be partly applied, so the replica must stop and
    /// discard this state machine.
    ///
    /// # Panics
    /// If some keys are only in the key index. Use [`Self::lookup_keys`] and [`Self::apply_with_keys`] then.
    pub fn apply(&mut self, index: LogIndex, term: Term, entry: &EntryView) -> Result<Applied, ApplyError> {
        assert!(!self.keys.has_blocks(), "keys in the key index must be looked up before an entry is applied");
        self.apply_with_keys(index, term, entry, &SpilledKeys::default())
    }

    /// Like [`Self::apply`], with keys from the key index. `old` must come from [`Self::lookup_keys`] for this entry, called after
    /// the previous entry was applied.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_with_keys(
        &mut self,
        index: LogIndex,
        term: Term,
        entry: &EntryView,
        old: &SpilledKeys,
    ) -> Result<Applied, ApplyError> {
        self.expect_next(index)?;
        let offsets = entry.offsets().map_err(|error| ApplyError::Malformed { index, error })?;
        let tiering = entry.tiering().map_err(|error| ApplyError::Malformed { index, error })?;
        let bad_keys = |_| ApplyError::Malformed { index, error: BadEntry::Malformed("invalid recovered keys") };
        let recovered_keys = self.recovered_keys(tiering.as_ref()).map_err(bad_keys)?;
        self.applied = (index, term);
        self.feature_level = self.feature_level.max(entry.level());
        self.advance_time(entry);
        self.producers.expire(&self.expiry);
        if let Some(low) = entry.low_watermark() {
            self.low_watermark = self.low_watermark.max(low.min(self.next_offset));
            self.remote.trim(self.low_watermark);
        }
        if let Some(keys_min) = entry.keys_min() {
            self.resize_key_window(keys_min);
        }
        let recovered_to = tiering.and_then(|change| self.apply_tiering(change));
        let mut applied = Applied {
            offsets_outcomes: offsets.operations.iter().map(|operation| self.apply_offsets(operation)).collect(),
            outcomes: Vec::with_capacity(entry.batches().len()),
            key_outcomes: Vec::new(),
            recovered_to,
            entry: AppliedEntry {
                index,
                term,
                log_time: self.log_time,
                batches: Vec::with_capacity(entry.batches().len()),
                keys: bytes::Bytes::new(),
                digest: self.digest,
            },
        };
        let mut new_keys = Vec::new();
        self.restore_keys(recovered_keys, old, &mut new_keys);
        for (position, part) in entry.batches().enumerate() {
            let batch =
                BatchView::parse(part.batch).map_err(|error| ApplyError::Damaged { index, batch: position, error })?;
            if self.next_offset.0.checked_add(u64::from(batch.count())).is_none_or(|end| end == u64::MAX) {
                return Err(ApplyError::OffsetsExhausted { index, next: self.next_offset });
            }
            let origin = part.meta.origin();
            let outcome = self.apply_batch(term, &batch, &origin, old, &mut new_keys, &mut applied.entry.batches);
            applied.outcomes.push(outcome);
        }
        applied.key_outcomes.extend(entry.resolves().map(|(_, query)| self.resolve(&query, old, &mut new_keys)));
        applied.entry.digest = self.digest;
        applied.entry.keys = key_run::encode(index, self.log_time, &new_keys);
        self.keys.push_run(index, self.log_time, new_keys.len());
        let mut limits = self.limits;
        if let Some(length) = entry.shrink_to() {
            limits.keys_max = limits.keys_max.min(limits.keys_min.max(length as usize));
        }
        self.keys.evict(&self.expiry, &limits);
        self.voids.evict_through(self.keys.evicted_through());
        Ok(applied)
    }

    pub(super) fn apply_offsets(&mut self, operation: &OffsetsOperation) -> Result<OffsetsOutcome, OffsetsError> {
        match &operation.kind {
            Some(Kind::Requeue(requeue)) if self.remote.is_gap(Offset(requeue.offset)) => {
                Err(OffsetsError::InGap(Offset(requeue.offset)))
            }
            Some(Kind::Commit(commit)) if commit.seek.is_some() || commit.kafka.is_some() => {
                let group = GroupName::parse_or_cursor(&commit.group)?;
                let log = self.bounds();
                let gaps = self.remote.gaps();
                let before = self.offsets.lag(&group, log, &gaps).deleted_unread;
                let mut outcome = self.offsets.apply(operation, log)?;
                if let OffsetsOutcome::Committed(response) = &mut outcome {
                    response.skipped_deleted =
                        before.saturating_sub(self.offsets.lag(&group, log, &gaps).deleted_unread);
                }
                Ok(outcome)
            }
            _ => self.offsets.apply(operation, self.bounds()),
        }
    }

    /// Returns the new high watermark if the change is a recovery (T5).
    fn apply_tiering(&mut self, change: Change) -> Option<Offset> {
        let recovered_to = match &change {
            Change::Recover(manifest) => Some(self.recover(manifest)?),
            _ => None,
        };
        self.remote.apply(change, self.bounds());
        recovered_to
    }

    fn expect_next(&self, index: LogIndex) -> Result<(), ApplyError> {
        let expected = self.applied.0.next();
        if index == expected {
            Ok(())
        } else {
            Err(ApplyError::Gap { expected, found: index })
        }
    }

    /// Log time never decreases. After a clock jump, expiry pauses until the jump is accepted, and then restarts (W5).
    fn advance_time(&mut self, entry: &EntryView) {
        let time = entry.time();
        self.log_time = self.log_time.max(time.log_time);
        if time.clock_jumped {
            self.expiry_paused = true;
        }
        if time.jump_accepted && std::mem::replace(&mut self.expiry_paused, false) && Rule::ExpiryRestarts.is_enforced()
        {
            self.expiry.accept_jump(self.log_time);
            self.keys.on_jump_accepted(&self.expiry);
        }
        if !self.expiry_paused {
            self.expiry.now = self.log_time;
        }
    }

    fn apply_batch(
        &mut self,
        term: Term,
        batch: &BatchView,
        origin: &Origin<'_>,
        old: &SpilledKeys,
        new_keys: &mut Vec<KeyItem>,
        stored: &mut Vec<StoredBatch>,
    ) -> BatchOutcome {
        let header = batch.header();
        let id = &header.identity;
        if id.producer != ProducerId::NONE {
            self.check_owner(id.producer, origin.principal)?;
            match self.producers.check_sequence(id, header.count) {
                SequenceCheck::Accept => {}
                SequenceCheck::Duplicate(result) => return Ok(duplicate_receipt(header, result)),
                SequenceCheck::Refuse(reason) => return Err(refuse_batch(&self.label, header, reason)),
            }
            self.producers
                .ensure_capacity(id.producer, &self.expiry, self.limits.producers_max)
                .map_err(|reason| refuse_batch(&self.label, header, reason))?;
        }
        let ranges = self.decide_records(batch, old, new_keys);
        let suppressed: u32 = ranges.iter().map(|run| run.count).sum();
        let base_offset = self.next_offset;
        if suppressed < header.count {
            stored.push(self.store(term, batch, origin, &ranges));
        }
        let result = BatchResult {
            base: id.base_sequence,
            count: header.count,
            base_offset,
            epoch: term,
            log_time: self.log_time,
            outcomes: ranges.into_boxed_slice(),
        };
        let receipt = result.receipt(false);
        if id.producer != ProducerId::NONE {
            self.producers.advance(id, origin.principal, result, self.log_time);
        }
        Ok(receipt)
    }

    /// Decides the outcome of each record (I7), and adds the keys of accepted records to the window.
    fn decide_records(
        &mut self,
        batch: &BatchView,
        old: &SpilledKeys,
        new_keys: &mut Vec<KeyItem>,
    ) -> Vec<OutcomeRange> {
        let (mut ranges, mut next, first_key) = (Vec::new(), self.next_offset, new_keys.len());
        let halts_keys = batch.header().halt_keys && Rule::RefusalHaltsKey.is_enforced();
        let mut halted = BTreeSet::new();
        for (index, descriptor) in (0u32..).zip(batch.descriptors()) {
            let is_halted = halted.contains(&descriptor.record_key);
            let decision = if is_halted { Some(SuppressReason::Halted) } else { self.decide_record(&descriptor, old) };
            if halts_keys && decision.is_some_and(SuppressReason::is_refusal) && !descriptor.record_key.is_none() {
                halted.insert(descriptor.record_key);
            }
            match decision {
                Some(record_outcome) => push_outcome(&mut ranges, index, record_outcome, false),
                None => {
                    if !descriptor.key.is_none() {
                        let item = KeyItem { key: descriptor.key, payload: descriptor.payload, offset: next };
                        self.keys.insert(&item);
                        new_keys.reserve((batch.count() - index) as usize);
                        new_keys.push(item);
                    }
                    next = next.next();
                }
            }
        }
        let refused = ranges.iter().find(|run| run.outcome.is_refusal()).map(|run| run.outcome);
        match refused {
            Some(record_outcome) if batch.header().all_or_nothing => {
                self.keys.roll_back(new_keys.drain(first_key..).len());
                refuse_all(batch.count(), self.next_offset, &ranges, record_outcome)
            }
            _ => ranges,
        }
    }

    /// Why a record gets no offset, or `None` if it gets the next one. A duplicate is reported as such even if it would
    /// be refused now.
    fn decide_record(&self, record: &Descriptor, old: &SpilledKeys) -> Option<SuppressReason> {
        if !record.key.is_none() {
            match self.keys.get(record.key, old) {
                Some(WindowKey::Void) => return Some(SuppressReason::Void),
                Some(WindowKey::Committed { offset, payload }) if payload == record.payload => {
                    return Some(SuppressReason::Duplicate(offset));
                }
                Some(WindowKey::Committed { offset, .. }) => return Some(SuppressReason::Conflict(offset)),
                None => {}
            }
            let created_at = record.key_created_at;
            if created_at.0 != 0 && self.keys.is_too_old(created_at, &self.expiry) {
                return Some(SuppressReason::TooOld { evicted: self.keys.may_have_evicted(created_at) });
            }
        }
        (record.not_after.0 != 0 && self.log_time > record.not_after).then_some(SuppressReason::Expired)
    }

    fn store(&mut self, term: Term, batch: &BatchView, origin: &Origin<'_>, ranges: &[OutcomeRange]) -> StoredBatch {
        let mut bitmap = Suppressed::default();
        for run in ranges {
            (run.index..run.index + run.count).for_each(|index| bitmap.mark(index));
        }
        let prefix = StoredPrefix {
            base_offset: self.next_offset,
            epoch: term,
            log_time: self.log_time,
            count: batch.count(),
            visible: batch.count() - bitmap.count(),
            body_len: batch.header().length,
        };
        let bytes = prefix.encode(&bitmap, origin);
        self.digest = self.digest.chain(&bytes, batch.bytes());
        self.next_offset = prefix.end_offset();
        StoredBatch {
            base_offset: prefix.base_offset,
            end_offset: prefix.end_offset(),
            prefix: bytes,
            body: batch.bytes().clone(),
        }
    }
}

/// Refuses an all-or-nothing batch. Valid records, and duplicates within the batch, share the first refusal. Duplicates
/// of earlier records stay duplicates.
fn refuse_all(count: u32, log_end: Offset, own: &[OutcomeRange], first: SuppressReason) -> Vec<OutcomeRange> {
    let shared = if let SuppressReason::Conflict(_) = first { SuppressReason::ConflictWithin } else { first };
    let (mut ranges, mut own) = (Vec::new(), own.iter().flat_map(OutcomeRange::records).peekable());
    for index in 0..count {
        match own.next_if(|(own_index, _)| *own_index == index).map(|(_, record_outcome)| record_outcome) {
            Some(SuppressReason::Conflict(offset)) if offset >= log_end => {
                push_outcome(&mut ranges, index, SuppressReason::ConflictWithin, false);
            }
            Some(SuppressReason::Duplicate(offset)) if offset >= log_end => {
                push_outcome(&mut ranges, index, shared, true)
            }
            Some(record_outcome) => push_outcome(&mut ranges, index, record_outcome, false),
            None => push_outcome(&mut ranges, index, shared, true),
        }
    }
    ranges
}
