//! The window gives the same answers whether its keys are in memory or in the key index.

use std::collections::BTreeMap;

use proptest::prelude::*;
use prost::Message as _;
use quorate_proto::entry::KeyToResolve;
use quorate_proto::hash::key_hash;
use quorate_proto::internal::PartitionState;
use quorate_proto::key_run::KeyRun;

use super::history::{any_step, entries, same};
use super::*;

/// A state machine that keeps few keys in memory, and the key index that holds the others.
struct SpillingPartition {
    state_machine: Partition,
    index: KeyIndexResults,
    /// The maximum number of keys in memory.
    max_in_memory: usize,
    /// The number of lookups that entries waited for.
    waits: usize,
}

impl SpillingPartition {
    fn new(limits: PartitionLimits, max_in_memory: usize) -> Self {
        let state_machine = Partition::with_limits("t/0", START, limits).with_seed(0x5eed);
        Self { state_machine, index: BTreeMap::new(), max_in_memory, waits: 0 }
    }

    fn put(&mut self, block: KeyBlock, keys: &SortedKeys) -> std::sync::Arc<KeyBlock> {
        let id = block.name().id;
        self.index.extend(keys.iter().map(|(at, key)| (KeyLocation { block: id, slot: at }, key)));
        std::sync::Arc::new(block)
    }

    fn spill(&mut self) {
        while let Some(table) = self.state_machine.keys_to_spill(self.max_in_memory) {
            let (block, keys) = KeyBlock::from_table(&table);
            let block = self.put(block, &keys);
            assert!(self.state_machine.on_keys_indexed(block));
        }
    }

    fn apply(&mut self, time: EntryTime, batches: &[Bytes]) -> Applied {
        let (index, entry) = (self.state_machine.applied().0.next(), entry(time, batches));
        let mut found = KeyIndexResults::new();
        let old = loop {
            match self.state_machine.lookup_keys(&entry, &found) {
                Ok(old) => break old,
                Err(places) => {
                    self.waits += 1;
                    found.extend(places.iter().map(|place| (*place, self.index[place])));
                }
            }
        };
        self.state_machine.apply_with_keys(index, Term(3), &entry, &old).unwrap()
    }

    /// Restarts, and rebuilds the blocks from the key runs. If `damaged`, the index is cleared first.
    fn restart(&mut self, runs: &[Bytes], limits: PartitionLimits, damaged: bool) {
        let state = self.state_machine.state_bytes();
        let mut blocks = Vec::new();
        if damaged {
            self.index.clear();
        }
        for name in key_blocks(&state) {
            let parsed = runs.iter().filter(|run| !run.is_empty()).map(|run| KeyRun::parse(run).unwrap().0);
            let (block, keys) = KeyBlock::rebuild(&name, parsed, 0x5eed).expect("the runs hold its keys");
            let stored = KeyBlock::from_bytes(block.to_bytes()).expect("as written");
            assert_eq!(stored.to_bytes(), block.to_bytes());
            blocks.push(self.put(stored, &keys));
        }
        let keys = KeysOnDisk { blocks, runs: runs.to_vec(), seed: 0x5eed };
        self.state_machine = Partition::restore_with_limits("t/0", &state, keys, limits).unwrap();
        let (before, mut now) = (PartitionState::decode(state).unwrap(), self.state_machine.state());
        // For a table that is not sealed yet, only the runs within the window are needed.
        assert!(now.key_runs_from >= before.key_runs_from);
        now.key_runs_from = before.key_runs_from;
        assert_eq!(now, before);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn spilling_keys_to_the_index_changes_no_outcome(
        steps in prop::collection::vec(any_step(), 1..80),
        restarts in prop::collection::vec(prop::bool::weighted(0.1), 80),
        bounds in (1usize..9, 1usize..9, 1usize..5),
        most in 0usize..6,
        damaged in any::<bool>(),
    ) {
        let limits = PartitionLimits { keys_min: bounds.0, keys_max: bounds.0 + bounds.1, producers_max: bounds.2 };
        let mut whole = Partition::with_limits("t/0", START, limits);
        let mut spilling = SpillingPartition::new(limits, most);
        let mut runs: Vec<(LogIndex, Bytes)> = Vec::new();
        for ((time, batches), restart) in entries(&steps).into_iter().zip(restarts) {
            let expected = apply_at(&mut whole, time, &batches);
            let applied = spilling.apply(time, &batches);
            prop_assert!(same(&expected, &applied), "{:?}\n{:?}", expected, applied);
            runs.push((applied.entry.index, applied.entry.keys));
            prop_assert_eq!(spilling.state_machine.key_count(), whole.key_count());
            prop_assert_eq!(spilling.state_machine.keys_evicted_through(), whole.keys_evicted_through());
            spilling.spill();
            prop_assert!(spilling.state_machine.keys_in_memory() <= most);
            // Storage keeps only the runs that the state machine needs.
            let needed = spilling.state_machine.key_runs_from().unwrap_or(LogIndex(u64::MAX));
            prop_assert!(needed <= whole.key_runs_from().unwrap_or(LogIndex(u64::MAX)));
            runs.retain(|(index, _)| *index >= needed);
            if restart {
                let kept: Vec<Bytes> = runs.iter().map(|(_, run)| run.clone()).collect();
                spilling.restart(&kept, limits, damaged);
            }
        }
    }
}

fn publish_keys(spilling: &mut SpillingPartition, keys: std::ops::Range<u32>) -> Receipt {
    let records: Vec<Record> = keys.map(|n| keyed(&format!("k{n}"), "v")).collect();
    let time = LogTime(spilling.state_machine.log_time().0.max(T0) + SECOND);
    spilling.apply(time.into(), &[batch((0, 0, 0), &records)]).outcomes.remove(0).unwrap()
}

#[test]
fn new_keys_need_no_disk_read_and_spilled_keys_are_found() {
    let mut spilling = SpillingPartition::new(PartitionLimits::default(), 8_000);
    for n in 0..20 {
        assert!(publish_keys(&mut spilling, n * 1_000..(n + 1) * 1_000).exceptions.is_empty());
        spilling.spill();
    }
    assert!(spilling.state_machine.keys_in_memory() >= 4_000, "the newest keys stay in memory");
    assert_eq!((spilling.state_machine.key_count(), spilling.waits), (20_000, 0));
    let receipt = publish_keys(&mut spilling, 3_000..3_100);
    assert_eq!(receipt.exceptions.len(), 100);
    assert_eq!(exceptions(&receipt)[7], (7, Ok(3_007)));
    assert_eq!(spilling.waits, 1, "one lookup for the whole entry");
}

#[test]
fn the_outcome_of_a_spilled_key_needs_an_index_lookup() {
    let mut spilling = SpillingPartition::new(PartitionLimits::default(), 0);
    publish_keys(&mut spilling, 0..3);
    spilling.spill();
    let asked = |key: &str| KeyToResolve { key: key_hash(key.as_bytes()), created_at: LogTime::ZERO };
    let places = spilling.state_machine.key_outcome(&asked("k1"), &KeyIndexResults::new()).unwrap_err();
    let found = places.iter().map(|place| (*place, spilling.index[place])).collect();
    assert!(matches!(spilling.state_machine.key_outcome(&asked("k1"), &found), Ok(KeyStatus::Committed(Offset(1), _))));
    assert_eq!(spilling.state_machine.key_outcome(&asked("k9"), &KeyIndexResults::new()), Ok(KeyStatus::Unseen));
}

#[test]
fn a_damaged_block_is_rejected() {
    let mut spilling = SpillingPartition::new(PartitionLimits::default(), 0);
    publish_keys(&mut spilling, 0..40);
    let (block, _) = KeyBlock::from_table(&spilling.state_machine.keys_to_spill(0).unwrap());
    let bytes = block.to_bytes();
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        assert!(KeyBlock::from_bytes(damaged).is_none(), "byte {at}");
    }
    assert!(KeyBlock::from_bytes(bytes[..bytes.len() - 1].to_vec()).is_none());
    assert!(KeyBlock::from_bytes(Vec::new()).is_none());
}
