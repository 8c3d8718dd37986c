//! Compares the window with a plain map, using enough keys to rehash, rotate, add and drop filters.

use quorate_proto::ids::Term;
use quorate_proto::key_run::encode;

use super::*;
use crate::partition::Partition;

pub(super) fn item(name: u64) -> KeyItem {
    let key = KeyHash(u128::from(table::spread(KeyHash(u128::from(name)), 1)) << 64 | u128::from(name));
    KeyItem { key, payload: PayloadHash(1), offset: Offset(name) }
}

/// A window in which the offset of each key is its number.
pub(super) struct Filling {
    pub window: KeyWindow,
    ageing: Ageing,
    index: KeysFound,
    runs: Vec<KeyRun>,
}

impl Filling {
    pub fn starting(first: u64) -> Self {
        let ageing = Partition::new("t/0", (LogIndex(5), Term(1))).ageing;
        Self { window: KeyWindow::starting(7, first, LogTime::ZERO), ageing, index: KeysFound::new(), runs: Vec::new() }
    }

    /// Applies one entry and keeps `length` keys. A key without a name is named by its number.
    pub fn apply(&mut self, names: impl Iterator<Item = Option<u64>>, length: usize) {
        let before = self.window.next();
        let new =
            |(name, number): (Option<u64>, u64)| KeyItem { offset: Offset(number), ..item(name.unwrap_or(number)) };
        let items: Vec<KeyItem> = names.zip(before..).map(new).collect();
        // Its last batch is refused.
        items.iter().chain(&[item(!0), item(!1)]).for_each(|item| self.window.insert(item));
        self.window.take_back(2);
        self.runs.extend(KeyRun::parse(&encode(LogIndex(before + 1), LogTime(1), &items)).map(|(run, _)| run));
        self.window.push_run(LogIndex(before + 1), LogTime(1), (self.window.next() - before) as usize);
        let limits = PartitionLimits { keys_min: length, keys_max: length, ..PartitionLimits::default() };
        self.window.evict(&self.ageing, &limits);
    }

    pub fn restart(&mut self) {
        let window = &self.window;
        let kept = Kept { count: window.len() as u64, applied: window.next(), evicted_through: LogTime::ZERO };
        let blocks = window.blocks().map(|(_, block)| Arc::clone(block)).collect();
        self.runs.retain(|run| window.oldest_run().is_some_and(|needed| run.index >= needed));
        self.window = KeyWindow::restore(7, &kept, blocks, &self.runs).expect("all keys are there");
    }

    fn spill(&mut self, most: usize) {
        while let Some(table) = self.window.surplus(most) {
            let (block, keys) = KeyBlock::of(&table);
            self.index.extend(keys.iter().map(|(at, key)| (KeyPlace { block: block.name().id, at }, key)));
            assert!(self.window.indexed(Arc::new(block)));
        }
    }

    fn number_of(&self, name: u64) -> Option<u64> {
        let (key, mut old) = (item(name).key, OldKeys::default());
        self.window.recall(key, &self.index, &mut old, &mut Vec::new());
        match self.window.get(key, &old)? {
            KnownKey::Committed { offset, .. } => Some(offset.0),
            KnownKey::Void => unreachable!("none is void"),
        }
    }
}

#[test]
fn every_key_is_found_while_it_is_in_the_window_and_no_longer() {
    // Links have 32 bits.
    for (start, in_memory) in [(0, usize::MAX), (0, 3_000), ((1 << 32) - 70_000, 30_000), (u64::from(u32::MAX), 9_000)]
    {
        let (mut filling, mut numbers) = (Filling::starting(start), BTreeMap::new());
        let mut draws = (0..).map(|n| table::spread(KeyHash(n), 3));
        for length in [40_000, 2_100, 9_000, 0, 11_000, 300, 20_000].into_iter().flat_map(|length| [length; 200]) {
            let count = draws.next().expect("endless") % 500;
            let names: std::collections::BTreeSet<u64> =
                draws.by_ref().take(count as usize).map(|draw| draw % 100_000).collect();
            let mut new = Vec::new();
            for name in names {
                let expected = numbers.get(&name).copied().filter(|number| *number >= filling.window.first);
                assert_eq!(filling.number_of(name), expected, "from {start}, {length} long: {:?}", filling.window);
                new.extend(expected.is_none().then_some(name));
            }
            if count.is_multiple_of(7) {
                new.iter().for_each(|name| filling.window.insert(&item(*name)));
                filling.window.take_back(new.len());
                continue;
            }
            numbers.extend(new.iter().copied().zip(filling.window.next()..));
            filling.apply(new.into_iter().map(Some), length);
            filling.spill(in_memory);
            if count < 4 {
                filling.restart();
            }
        }
    }
}
