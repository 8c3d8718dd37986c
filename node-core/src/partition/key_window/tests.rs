//! Compares the window with a plain map, using enough keys to rehash, rotate, add and drop filters.

use quorate_proto::ids::Term;
use quorate_proto::key_run::encode;

use super::*;
use crate::partition::Partition;

pub(super) fn item(name: u64) -> KeyItem {
    let key = KeyHash(u128::from(table::seeded_hash(KeyHash(u128::from(name)), 1)) << 64 | u128::from(name));
    KeyItem { key, payload: PayloadHash(1), offset: Offset(name) }
}

/// A window in which the offset of each key is its number.
pub(super) struct TestWindow {
    pub window: KeyWindow,
    expiry: ExpiryClock,
    index: KeyIndexResults,
    runs: Vec<KeyRun>,
}

impl TestWindow {
    pub fn starting(first: u64) -> Self {
        let expiry = Partition::new("t/0", (LogIndex(5), Term(1))).expiry;
        Self {
            window: KeyWindow::starting_at(7, first, LogTime::ZERO),
            expiry,
            index: KeyIndexResults::new(),
            runs: Vec::new(),
        }
    }

    /// Applies one entry and keeps `length` keys. A key without a name is named by its number.
    pub fn apply(&mut self, names: impl Iterator<Item = Option<u64>>, length: usize) {
        let before = self.window.next();
        let new =
            |(name, number): (Option<u64>, u64)| KeyItem { offset: Offset(number), ..item(name.unwrap_or(number)) };
        let items: Vec<KeyItem> = names.zip(before..).map(new).collect();
        // The entry's last batch is refused and rolled back.
        items.iter().chain(&[item(!0), item(!1)]).for_each(|item| self.window.insert(item));
        self.window.roll_back(2);
        self.runs.extend(KeyRun::parse(&encode(LogIndex(before + 1), LogTime(1), &items)).map(|(run, _)| run));
        self.window.push_run(LogIndex(before + 1), LogTime(1), (self.window.next() - before) as usize);
        let limits = PartitionLimits { keys_min: length, keys_max: length, ..PartitionLimits::default() };
        self.window.evict(&self.expiry, &limits);
    }

    pub fn restart(&mut self) {
        let window = &self.window;
        let saved = SavedWindow { count: window.len() as u64, applied: window.next(), evicted_through: LogTime::ZERO };
        let blocks = window.blocks().map(|(_, block)| Arc::clone(block)).collect();
        self.runs.retain(|run| window.oldest_run().is_some_and(|needed| run.index >= needed));
        self.window = KeyWindow::restore(7, &saved, blocks, &self.runs).expect("all keys are there");
    }

    fn spill(&mut self, max_keys: usize) {
        while let Some(table) = self.window.table_to_spill(max_keys) {
            let (block, keys) = KeyBlock::from_table(&table);
            self.index.extend(keys.iter().map(|(at, key)| (KeyLocation { block: block.name().id, slot: at }, key)));
            assert!(self.window.on_indexed(Arc::new(block)));
        }
    }

    fn number_of(&self, name: u64) -> Option<u64> {
        let (key, mut old) = (item(name).key, SpilledKeys::default());
        self.window.lookup_indexed(key, &self.index, &mut old, &mut Vec::new());
        match self.window.get(key, &old)? {
            WindowKey::Committed { offset, .. } => Some(offset.0),
            WindowKey::Void => unreachable!("none is void"),
        }
    }
}

#[test]
fn a_key_is_found_exactly_while_it_is_in_the_window() {
    // Some cases cross the point where the 32-bit links wrap.
    for (start, in_memory) in [(0, usize::MAX), (0, 3_000), ((1 << 32) - 70_000, 30_000), (u64::from(u32::MAX), 9_000)]
    {
        let (mut model, mut numbers) = (TestWindow::starting(start), BTreeMap::new());
        let mut draws = (0..).map(|n| table::seeded_hash(KeyHash(n), 3));
        for length in [40_000, 2_100, 9_000, 0, 11_000, 300, 20_000].into_iter().flat_map(|length| [length; 200]) {
            let count = draws.next().expect("endless") % 500;
            let names: std::collections::BTreeSet<u64> =
                draws.by_ref().take(count as usize).map(|draw| draw % 100_000).collect();
            let mut new = Vec::new();
            for name in names {
                let expected = numbers.get(&name).copied().filter(|number| *number >= model.window.first);
                assert_eq!(model.number_of(name), expected, "from {start}, {length} long: {:?}", model.window);
                new.extend(expected.is_none().then_some(name));
            }
            if count.is_multiple_of(7) {
                new.iter().for_each(|name| model.window.insert(&item(*name)));
                model.window.roll_back(new.len());
                continue;
            }
            numbers.extend(new.iter().copied().zip(model.window.next()..));
            model.apply(new.into_iter().map(Some), length);
            model.spill(in_memory);
            if count < 4 {
                model.restart();
            }
        }
    }
}
