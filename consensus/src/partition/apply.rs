//! Applying one committed entry.

use quorate_proto::batch::{BatchView, Descriptor, StoredPrefix, Suppressed};
use quorate_proto::entry::{EntryKind, EntryView};
use quorate_proto::ids::{LogIndex, Offset, ProducerId, Term};
use quorate_proto::key_run::{self, KeyItem};

use super::applied_entry::{AppliedEntry, StoredBatch};
use super::key_window::{KnownKey, OldKeys};
use super::outcome::{duplicate_receipt, push_fate, refuse_batch, BatchResult, Fate, FateRun};
use super::producers::Verdict;
use super::{Applied, ApplyError, BatchOutcome, Partition};
use crate::policy::{Policy, Production, Rule};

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
    /// If some keys are only in the key index. Use [`Self::recall`] and [`Self::apply_as`] then.
    pub fn apply(&mut self, index: LogIndex, term: Term, entry: &EntryView) -> Result<Applied, ApplyError> {
        assert!(!self.keys.has_blocks(), "keys in the index are looked up before an entry is applied");
        self.apply_as::<Production>(index, term, entry, &OldKeys::default())
    }

    /// Like [`Self::apply`], under a policy. `old` must come from [`Self::recall`] for this entry, called after the
    /// previous entry was applied.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_as<P: Policy>(
        &mut self,
        index: LogIndex,
        term: Term,
        entry: &EntryView,
        old: &OldKeys,
    ) -> Result<Applied, ApplyError> {
        self.expect_next(index)?;
        if !matches!(entry.kind(), EntryKind::Batches | EntryKind::Trim | EntryKind::Resolve | EntryKind::Config) {
            return Err(ApplyError::Unsupported { index, kind: entry.kind() });
        }
        self.applied = (index, term);
        self.feature_level = self.feature_level.max(entry.level());
        self.advance_time::<P>(entry);
        self.producers.expire(&self.ageing);
        if let Some(low) = entry.low_watermark() {
            self.low_watermark = self.low_watermark.max(low.min(self.next_offset));
        }
        if let Some(keys_min) = entry.keys_min() {
            self.keep_keys(keys_min);
        }
        let mut applied = Applied {
            outcomes: Vec::with_capacity(entry.batches().len()),
            fates: Vec::new(),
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
        for (position, part) in entry.batches().enumerate() {
            let batch =
                BatchView::parse(part.batch).map_err(|error| ApplyError::Damaged { index, batch: position, error })?;
            if self.next_offset.0.checked_add(u64::from(batch.count())).is_none_or(|end| end == u64::MAX) {
                return Err(ApplyError::OffsetsExhausted { index, next: self.next_offset });
            }
            let outcome = self.apply_batch::<P>(term, &batch, old, &mut new_keys, &mut applied.entry.batches);
            applied.outcomes.push(outcome);
        }
        applied.fates.extend(entry.resolves().map(|(_, asked)| self.resolve::<P>(&asked, old, &mut new_keys)));
        applied.entry.digest = self.digest;
        applied.entry.keys = key_run::encode(index, self.log_time, &new_keys);
        self.keys.push_run(index, self.log_time, new_keys.len());
        let mut limits = self.limits;
        if let Some(length) = entry.keys_cut() {
            limits.keys_max = limits.keys_max.min(limits.keys_min.max(length as usize));
        }
        self.keys.evict(&self.ageing, &limits);
        Ok(applied)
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
    fn advance_time<P: Policy>(&mut self, entry: &EntryView) {
        let time = entry.time();
        self.log_time = self.log_time.max(time.log_time);
        if time.leapt {
            self.ageing_stopped = true;
        }
        if time.accepted && std::mem::replace(&mut self.ageing_stopped, false) && P::keeps(Rule::AgesAnew) {
            self.ageing.accept(self.log_time);
            self.keys.accepted(&self.ageing);
        }
        if !self.ageing_stopped {
            self.ageing.now = self.log_time;
        }
    }

    fn apply_batch<P: Policy>(
        &mut self,
        term: Term,
        batch: &BatchView,
        old: &OldKeys,
        new_keys: &mut Vec<KeyItem>,
        stored: &mut Vec<StoredBatch>,
    ) -> BatchOutcome {
        let header = batch.header();
        let id = &header.identity;
        if id.producer != ProducerId::NONE {
            match self.producers.judge::<P>(id, header.count) {
                Verdict::Accept => {}
                Verdict::Duplicate(result) => return Ok(duplicate_receipt(header, result)),
                Verdict::Refuse(why) => return Err(refuse_batch(&self.label, header, why)),
            }
            self.producers
                .make_room(id.producer, &self.ageing, self.limits.producers_max)
                .map_err(|why| refuse_batch(&self.label, header, why))?;
        }
        let fates = self.settle_records(batch, old, new_keys);
        let suppressed: u32 = fates.iter().map(|run| run.count).sum();
        let base_offset = self.next_offset;
        if suppressed < header.count {
            stored.push(self.store(term, batch, &fates, suppressed));
        }
        let result = BatchResult {
            base: id.base_sequence,
            count: header.count,
            base_offset,
            epoch: term,
            log_time: self.log_time,
            fates: fates.into_boxed_slice(),
        };
        let receipt = result.receipt(false);
        if id.producer != ProducerId::NONE {
            self.producers.advance(id, result, self.log_time);
        }
        Ok(receipt)
    }

    /// Decides the outcome of each record (I7), and adds the keys of accepted records to the window.
    fn settle_records(&mut self, batch: &BatchView, old: &OldKeys, new_keys: &mut Vec<KeyItem>) -> Vec<FateRun> {
        let (mut fates, mut next, first_key) = (Vec::new(), self.next_offset, new_keys.len());
        for (index, descriptor) in (0u32..).zip(batch.descriptors()) {
            match self.settle(&descriptor, old) {
                Some(fate) => push_fate(&mut fates, index, fate, false),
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
        let refused = fates.iter().find(|run| run.fate.is_refusal()).map(|run| run.fate);
        match refused {
            Some(fate) if batch.header().all_or_nothing => {
                self.keys.take_back(new_keys.drain(first_key..).len());
                refuse_all(batch.count(), self.next_offset, &fates, fate)
            }
            _ => fates,
        }
    }

    /// Why a record gets no offset, or `None` if it gets the next one. A duplicate is reported as such even if it would
    /// be refused now.
    fn settle(&self, record: &Descriptor, old: &OldKeys) -> Option<Fate> {
        if !record.key.is_none() {
            match self.keys.get(record.key, old) {
                Some(KnownKey::Void) => return Some(Fate::Void),
                Some(KnownKey::Committed { offset, payload }) if payload == record.payload => {
                    return Some(Fate::Duplicate(offset));
                }
                Some(KnownKey::Committed { offset, .. }) => return Some(Fate::Conflict(offset)),
                None => {}
            }
            let made = record.key_created_at;
            if made.0 != 0 && self.keys.is_beyond(made, &self.ageing) {
                return Some(Fate::TooOld { forgotten: self.keys.may_have_forgotten(made) });
            }
        }
        (record.not_after.0 != 0 && self.log_time > record.not_after).then_some(Fate::Expired)
    }

    fn store(&mut self, term: Term, batch: &BatchView, fates: &[FateRun], suppressed: u32) -> StoredBatch {
        let mut bitmap = Suppressed::default();
        for run in fates {
            (run.index..run.index + run.count).for_each(|index| bitmap.mark(index));
        }
        let prefix = StoredPrefix {
            base_offset: self.next_offset,
            epoch: term,
            log_time: self.log_time,
            count: batch.count(),
            visible: batch.count() - suppressed,
            body_len: batch.header().length,
        };
        let bytes = prefix.encode(&bitmap);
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
fn refuse_all(count: u32, log_end: Offset, own: &[FateRun], first: Fate) -> Vec<FateRun> {
    let shared = if let Fate::Conflict(_) = first { Fate::ConflictWithin } else { first };
    let (mut fates, mut own) = (Vec::new(), own.iter().flat_map(FateRun::each).peekable());
    for index in 0..count {
        match own.next_if(|(own_index, _)| *own_index == index).map(|(_, fate)| fate) {
            Some(Fate::Conflict(offset)) if offset >= log_end => {
                push_fate(&mut fates, index, Fate::ConflictWithin, false);
            }
            Some(Fate::Duplicate(offset)) if offset >= log_end => push_fate(&mut fates, index, shared, true),
            Some(fate) => push_fate(&mut fates, index, fate, false),
            None => push_fate(&mut fates, index, shared, true),
        }
    }
    fates
}
