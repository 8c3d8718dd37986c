//! The outcome of every record of a load, and its comparison with what an independent reader finds in the log.
//!
//! The ledger has one slot per record, so nothing is sampled or estimated. [`Audit`] defines the terms of the reports.
//! A reader may also run during the load, and free the slots of the records that it has confirmed.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::payload::PayloadHeader;

/// What the client knows about one record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordState {
    /// Not sent yet, or in flight.
    #[default]
    Pending,
    /// Committed.
    Acknowledged {
        /// The partition in the receipt.
        partition: u32,
        /// The offset in the receipt, or [`UNKNOWN_OFFSET`].
        offset: u64,
    },
    /// Refused with the guarantee that it was not applied and never will be.
    Refused,
    /// Abandoned by the SDK. It may or may not be in the log.
    Unresolved,
}

/// Stands for the offset of a record whose receipt proves the commit but has no offset.
pub const UNKNOWN_OFFSET: u64 = u64::MAX;

/// The state of every record of one load, by record number.
#[derive(Clone, Debug)]
pub struct Ledger {
    run: u64,
    /// The states of the records from number `first` on.
    states: VecDeque<RecordState>,
    first: u64,
    /// The refused and unresolved records before `first`. All others before it were acknowledged and read.
    failed: BTreeMap<u64, RecordState>,
    /// The partition and offset of the records that were read before they had an outcome.
    read_early: BTreeMap<u64, (u32, u64)>,
    seen: Bitmap,
    keys: Vec<Option<u64>>,
    read_to: Vec<u64>,
    audit: Audit,
    findings: Vec<String>,
}

/// The result of an audit. All counts are records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// Handed to the SDK.
    pub sent: u64,
    /// Acknowledged as committed.
    pub acknowledged: u64,
    /// Refused with the guarantee that they were not applied.
    pub refused: u64,
    /// Abandoned by the client with an unknown outcome.
    pub unresolved: u64,
    /// Read back, including duplicates.
    pub read: u64,
    /// Acknowledged, never read back.
    pub lost: u64,
    /// Read back more than once, or found at another offset than the acknowledged one.
    pub duplicate: u64,
    /// Read back after a later record with the same key.
    pub reordered: u64,
    /// Refused, but in the log nevertheless.
    pub phantom: u64,
    /// Acknowledged at an offset that the reader did not reach. They are not known to be lost.
    pub unconfirmed: u64,
    /// Read back with a payload that no load wrote.
    pub corrupt: u64,
}

impl Audit {
    /// Whether every acknowledged record was read back, and none is a duplicate, reordered, corrupt or a phantom.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        [self.lost, self.duplicate, self.reordered, self.phantom, self.corrupt, self.unconfirmed] == [0; 6]
    }

    /// Adds the counts of another load.
    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.unresolved += other.unresolved;
        self.read += other.read;
        self.lost += other.lost;
        self.duplicate += other.duplicate;
        self.reordered += other.reordered;
        self.phantom += other.phantom;
        self.unconfirmed += other.unconfirmed;
        self.corrupt += other.corrupt;
    }
}

impl Ledger {
    /// An empty ledger for the load with this run ID.
    #[must_use]
    pub fn new(run: u64) -> Self {
        Self {
            run,
            states: VecDeque::new(),
            first: 0,
            failed: BTreeMap::new(),
            read_early: BTreeMap::new(),
            seen: Bitmap::default(),
            keys: Vec::new(),
            read_to: Vec::new(),
            audit: Audit::default(),
            findings: Vec::new(),
        }
    }

    /// The run ID of the load.
    #[must_use]
    pub fn run(&self) -> u64 {
        self.run
    }

    /// Record `index` was handed to the SDK.
    pub fn sent(&mut self, index: u64) {
        let at = self.slot(index).expect("a record is sent once");
        if self.states.len() <= at {
            self.states.resize(at + 1, RecordState::Pending);
        }
        self.audit.sent += 1;
    }

    /// Records the outcome of record `index`. Panics if the record was not sent, or already has an outcome.
    pub fn settle(&mut self, index: u64, state: RecordState) {
        let slot =
            self.slot(index).and_then(|at| self.states.get_mut(at)).expect("a record is sent before it has an outcome");
        assert_eq!(*slot, RecordState::Pending, "record {index} got a second outcome");
        *slot = state;
        match state {
            RecordState::Pending => {}
            RecordState::Acknowledged { .. } => self.audit.acknowledged += 1,
            RecordState::Refused => self.audit.refused += 1,
            RecordState::Unresolved => self.audit.unresolved += 1,
        }
        if let Some((partition, offset)) = self.read_early.remove(&index) {
            self.check_outcome(partition, offset, index);
        }
    }

    /// The position of record `index` in `states`, unless it has been forgotten.
    fn slot(&self, index: u64) -> Option<usize> {
        usize::try_from(index.checked_sub(self.first)?).ok()
    }

    /// Frees the slots up to the first record that has no outcome, or that is acknowledged and not read yet. One bit
    /// remains of each confirmed record, so the audit stays exact. [`Self::receipts`] no longer lists them.
    pub fn forget_confirmed(&mut self) {
        while let Some(&state) = self.states.front() {
            match state {
                RecordState::Acknowledged { .. } if self.seen.contains(self.first) => {}
                RecordState::Acknowledged { .. } | RecordState::Pending => return,
                RecordState::Refused | RecordState::Unresolved => {
                    self.failed.insert(self.first, state);
                }
            }
            self.states.pop_front();
            self.first += 1;
        }
    }

    /// Records acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.audit.acknowledged
    }

    /// The number, partition and offset of every acknowledged record.
    pub fn receipts(&self) -> impl Iterator<Item = (u64, u32, u64)> + '_ {
        (self.first..).zip(&self.states).filter_map(|(index, state)| match *state {
            RecordState::Acknowledged { partition, offset } => Some((index, partition, offset)),
            _ => None,
        })
    }

    /// Checks a record that was read from the log. Records of other loads are ignored.
    pub fn read(&mut self, partition: u32, offset: u64, value: &[u8]) {
        self.read_decoded(partition, offset, PayloadHeader::decode(value));
    }

    /// As [`Self::read`], with the result of [`PayloadHeader::decode`].
    pub fn read_decoded(&mut self, partition: u32, offset: u64, header: Option<PayloadHeader>) {
        let part = partition as usize;
        if self.read_to.len() <= part {
            self.read_to.resize(part + 1, 0);
        }
        self.read_to[part] = self.read_to[part].max(offset + 1);
        let Some(header) = header else {
            self.audit.corrupt += 1;
            self.add_finding(format!("{partition}/{offset}: the payload was not written by any load"));
            return;
        };
        if header.run != self.run {
            return;
        }
        self.audit.read += 1;
        if !self.seen.insert(header.index) {
            self.audit.duplicate += 1;
            self.add_finding(format!("{partition}/{offset}: record {} is a duplicate", header.index));
            return;
        }
        self.check_outcome(partition, offset, header.index);
        self.check_order(partition, offset, header);
    }

    /// Compares the place at which record `index` was read with its outcome, now or once it has one.
    fn check_outcome(&mut self, partition: u32, offset: u64, index: u64) {
        match self.slot(index).map_or_else(|| self.failed.get(&index), |at| self.states.get(at)).copied() {
            Some(RecordState::Pending) => {
                self.read_early.insert(index, (partition, offset));
            }
            Some(RecordState::Acknowledged { partition: p, offset: o })
                if p != partition || (o != offset && o != UNKNOWN_OFFSET) =>
            {
                self.audit.duplicate += 1;
                self.add_finding(format!("{partition}/{offset}: record {index} was acknowledged at {p}/{o}"));
            }
            Some(RecordState::Refused) | None => {
                self.audit.phantom += 1;
                self.add_finding(format!("{partition}/{offset}: record {index} was refused, but is in the log"));
            }
            _ => {}
        }
    }

    fn check_order(&mut self, partition: u32, offset: u64, header: PayloadHeader) {
        let key = header.key as usize;
        if self.keys.len() <= key {
            self.keys.resize(key + 1, None);
        }
        match self.keys[key] {
            Some(last) if header.key_sequence < last => {
                self.audit.reordered += 1;
                let (number, key) = (header.key_sequence, header.key);
                self.add_finding(format!("{partition}/{offset}: record {number} of key {key} comes after {last}"));
            }
            _ => self.keys[key] = Some(header.key_sequence),
        }
    }

    /// Returns the audit and the first findings. `read_to_end` says whether the reader reached the end of every
    /// partition.
    #[must_use]
    pub fn close(mut self, read_to_end: bool) -> (Audit, Vec<String>) {
        for (index, state) in (self.first..).zip(std::mem::take(&mut self.states)) {
            let RecordState::Acknowledged { partition, offset } = state else { continue };
            if self.seen.contains(index) {
                continue;
            }
            let passed = self.read_to.get(partition as usize).is_some_and(|&to| offset < to);
            if read_to_end || passed {
                self.audit.lost += 1;
                self.add_finding(format!("record {index}, acknowledged at {partition}/{offset}, is missing"));
            } else {
                self.audit.unconfirmed += 1;
            }
        }
        (self.audit, self.findings)
    }

    fn add_finding(&mut self, text: String) {
        // Limits only the messages. The counts are complete.
        const MAX_FINDINGS: usize = 20;
        if self.findings.len() < MAX_FINDINGS {
            self.findings.push(text);
        }
    }
}

/// A set of record numbers, one bit each.
#[derive(Clone, Debug, Default)]
struct Bitmap(Vec<u64>);

impl Bitmap {
    /// Returns false if the number was already present.
    fn insert(&mut self, index: u64) -> bool {
        let word = usize::try_from(index / 64).expect("record numbers fit in memory");
        if self.0.len() <= word {
            self.0.resize(word + 1, 0);
        }
        let bit = 1_u64 << (index % 64);
        let fresh = self.0[word] & bit == 0;
        self.0[word] |= bit;
        fresh
    }

    fn contains(&self, index: u64) -> bool {
        let word = usize::try_from(index / 64).unwrap_or(usize::MAX);
        self.0.get(word).is_some_and(|w| w & (1 << (index % 64)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(index: u64, key: u32, key_sequence: u64) -> bytes::Bytes {
        PayloadHeader { run: 1, index, key, producer: 0, key_sequence, due_ns: 0 }.encode(64)
    }

    fn ledger(acknowledged: u64) -> Ledger {
        let mut ledger = Ledger::new(1);
        for index in 0..acknowledged {
            ledger.sent(index);
            ledger.settle(index, RecordState::Acknowledged { partition: 0, offset: index });
        }
        ledger
    }

    #[test]
    fn a_complete_run_is_clean() {
        let mut ledger = ledger(3);
        (0..3).for_each(|i| ledger.read(0, i, &value(i, 0, i)));
        let (audit, findings) = ledger.close(true);
        assert!(audit.is_clean(), "{findings:?}");
        assert_eq!((audit.sent, audit.acknowledged, audit.read), (3, 3, 3));
    }

    #[test]
    fn a_skipped_acknowledged_record_is_lost() {
        let mut ledger = ledger(3);
        ledger.read(0, 0, &value(0, 0, 0));
        ledger.read(0, 2, &value(2, 0, 2));
        let (audit, _) = ledger.close(false);
        assert_eq!(audit.lost, 1);
        assert!(!audit.is_clean());
    }

    #[test]
    fn unread_records_are_lost_only_if_the_reader_reached_the_end() {
        let mut short = ledger(3);
        short.read(0, 0, &value(0, 0, 0));
        assert_eq!(short.close(false).0.unconfirmed, 2);
        let mut complete = ledger(3);
        complete.read(0, 0, &value(0, 0, 0));
        assert_eq!(complete.close(true).0.lost, 2);
    }

    #[test]
    fn a_second_copy_and_a_moved_record_are_duplicates() {
        let mut ledger = ledger(2);
        ledger.read(0, 0, &value(0, 0, 0));
        ledger.read(0, 1, &value(0, 0, 0));
        ledger.read(0, 5, &value(1, 0, 1));
        assert_eq!(ledger.close(true).0.duplicate, 2);
    }

    #[test]
    fn order_is_checked_per_key() {
        let mut ledger = ledger(4);
        ledger.read(0, 0, &value(0, 0, 0));
        ledger.read(0, 1, &value(1, 1, 0));
        ledger.read(0, 2, &value(2, 0, 2));
        ledger.read(0, 3, &value(3, 0, 1));
        assert_eq!(ledger.close(true).0.reordered, 1);
    }

    #[test]
    fn a_stored_record_is_a_phantom_if_refused_but_not_if_unresolved() {
        let mut ledger = Ledger::new(1);
        (0..2).for_each(|i| ledger.sent(i));
        ledger.settle(0, RecordState::Refused);
        ledger.settle(1, RecordState::Unresolved);
        ledger.read(0, 0, &value(0, 0, 0));
        ledger.read(0, 1, &value(1, 0, 1));
        let (audit, _) = ledger.close(true);
        assert_eq!((audit.phantom, audit.unresolved), (1, 1));
    }

    /// Reads as a consumer does during a load.
    fn deliver(ledger: &mut Ledger, offset: u64, index: u64) {
        ledger.read(0, offset, &value(index, 0, index));
        ledger.forget_confirmed();
    }

    #[test]
    fn a_reader_that_keeps_up_needs_no_memory_for_old_records() {
        let mut ledger = Ledger::new(1);
        for index in 0..1_000 {
            ledger.sent(index);
            // The delivery overtakes the receipt.
            deliver(&mut ledger, index, index);
            ledger.settle(index, RecordState::Acknowledged { partition: 0, offset: index });
        }
        assert_eq!((ledger.states.len(), ledger.read_early.len()), (1, 0));
        assert!(ledger.close(true).0.is_clean());
    }

    #[test]
    fn forgetting_hides_no_loss_duplicate_or_reordering() {
        let mut ledger = ledger(6);
        [0, 1, 0, 3, 2, 5].into_iter().for_each(|index| deliver(&mut ledger, index, index));
        let (audit, findings) = ledger.close(false);
        assert_eq!((audit.duplicate, audit.reordered, audit.lost), (1, 1, 1));
        assert_eq!(findings[2], "record 4, acknowledged at 0/4, is missing");
    }

    #[test]
    fn a_delivery_is_checked_against_an_outcome_that_comes_later_or_was_forgotten() {
        let mut ledger = Ledger::new(1);
        (0..4).for_each(|index| ledger.sent(index));
        ledger.settle(0, RecordState::Refused);
        ledger.settle(1, RecordState::Unresolved);
        ledger.forget_confirmed();
        (0..4).for_each(|index| deliver(&mut ledger, index, index));
        ledger.settle(2, RecordState::Refused);
        ledger.settle(3, RecordState::Acknowledged { partition: 0, offset: 9 });
        let (audit, _) = ledger.close(true);
        assert_eq!((audit.phantom, audit.duplicate), (2, 1));
    }

    #[test]
    fn other_runs_are_ignored_and_unknown_payloads_are_corrupt() {
        let mut ledger = Ledger::new(1);
        let other = PayloadHeader { run: 2, index: 0, key: 0, producer: 0, key_sequence: 0, due_ns: 0 };
        ledger.read(0, 0, &other.encode(64));
        ledger.read(0, 1, b"hello");
        let (audit, _) = ledger.close(true);
        assert_eq!((audit.read, audit.corrupt), (0, 1));
    }
}
