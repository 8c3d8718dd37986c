//! Where keys stand, by their hashes: one look into memory for each, whether it is there or not.
//!
//! ```text
//!   line   16 × u32:  hash, 12 bits │ position + 1, 20 bits        0 = free
//! ```
//! What does not fit into its line stands in the next ones. Nothing is ever removed but what was put in last, so a free slot ends a search.

/// Slots of a line: as many as the processor fetches at once.
const SLOTS: usize = 16;
/// Positions are below this one, which is also the mask of their bits.
pub(super) const POSITIONS: u32 = (1 << 20) - 1;

#[derive(Clone, Copy)]
#[repr(align(64))]
struct Line([u32; SLOTS]);

#[derive(Clone, Default)]
pub(super) struct Places {
    lines: Vec<Line>,
    len: usize,
}

fn tag(hash: u64) -> u32 {
    (hash as u32) & !POSITIONS
}

impl Places {
    /// Room for so many without growing.
    pub(super) fn for_keys(keys: usize) -> Self {
        let mut places = Self::default();
        if keys > 0 {
            places.lines = vec![Line([0; SLOTS]); (keys * 4 / 3).div_ceil(SLOTS)];
        }
        places
    }

    fn is_full(&self) -> bool {
        self.len * 4 >= self.lines.len() * SLOTS * 3
    }

    /// The line of a hash, by its high bits.
    fn home(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.lines.len() as u128) >> 64) as usize
    }

    fn put(&mut self, hash: u64, position: u32) {
        let mut at = self.home(hash);
        loop {
            // A line fills from its start. Counted, not searched: where a search ends no processor foresees.
            let line = &mut self.lines[at].0;
            let taken: u32 = line.iter().map(|slot| u32::from(*slot != 0)).sum();
            if let Some(free) = line.get_mut(taken as usize) {
                *free = tag(hash) | (position + 1);
                return;
            }
            at = (at + 1) % self.lines.len();
        }
    }

    /// Adds a key at the next position; `hash_at` gives the hashes of those that are there.
    pub(super) fn insert(&mut self, hash: u64, position: u32, hash_at: impl Fn(u32) -> u64) {
        assert!(position < POSITIONS, "a table has fewer keys");
        if self.is_full() {
            let lines = vec![Line([0; SLOTS]); (self.lines.len() * 2).max(1)];
            let before = std::mem::replace(&mut self.lines, lines);
            // In the order in which they came: see `take_back`.
            let mut positions: Vec<u32> = before.iter().flat_map(|line| line.0).filter(|slot| *slot != 0).collect();
            positions.iter_mut().for_each(|slot| *slot = (*slot & POSITIONS) - 1);
            positions.sort_unstable();
            positions.into_iter().for_each(|position| self.put(hash_at(position), position));
        }
        self.put(hash, position);
        self.len += 1;
    }

    /// The last position of a key that `is_it` recognises.
    pub(super) fn find(&self, hash: u64, is_it: impl Fn(u32) -> bool) -> Option<u32> {
        if self.lines.is_empty() {
            return None;
        }
        let (mut at, tag, mut found) = (self.home(hash), tag(hash), None);
        loop {
            let line = &self.lines[at].0;
            let mut like =
                line.iter().enumerate().fold(0_u32, |like, (n, slot)| like | u32::from(slot & !POSITIONS == tag) << n);
            let free = line.contains(&0);
            while like != 0 {
                let slot = line[like.trailing_zeros() as usize];
                like &= like - 1;
                if slot != 0 && is_it((slot & POSITIONS) - 1) {
                    found = Some((slot & POSITIONS) - 1);
                }
            }
            if free {
                return found;
            }
            at = (at + 1) % self.lines.len();
        }
    }

    /// Takes back what was put in last. Nothing stands where it does because of it.
    pub(super) fn take_back(&mut self, hash: u64, position: u32) {
        let (mut at, slot) = (self.home(hash), tag(hash) | (position + 1));
        loop {
            let line = &mut self.lines[at].0;
            if let Some(last) = line.iter_mut().find(|there| **there == slot) {
                *last = 0;
                self.len -= 1;
                return;
            }
            assert!(!line.contains(&0), "the last key is there");
            at = (at + 1) % self.lines.len();
        }
    }

    /// Reads the line of a hash: a search that follows has it at hand.
    pub(super) fn touch(&self, hash: u64) -> u64 {
        self.lines.get(self.home(hash)).map_or(0, |line| u64::from(line.0[0]))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn hash(number: u64) -> u64 {
        // Few bits that differ: keys meet often.
        (number % 97).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (number % 13) << 30
    }

    #[test]
    fn every_key_is_found_where_it_stood_last_also_after_some_were_taken_back() {
        let (mut places, mut keys) = (Places::for_keys(10), Vec::new());
        for step in 0..5_000_u64 {
            let hash_at = |at: u32| hash(keys[at as usize]);
            if step % 7 == 6 {
                let last = keys.len() - 1;
                places.take_back(hash_at(last as u32), last as u32);
                keys.pop();
                continue;
            }
            let number = step * step % 1_009;
            places.insert(hash(number), keys.len() as u32, hash_at);
            keys.push(number);
        }
        let last: BTreeMap<u64, u32> = keys.iter().zip(0..).map(|(key, at)| (*key, at)).collect();
        for number in 0..1_009 {
            let found = places.find(hash(number), |at| keys[at as usize] == number);
            assert_eq!(found, last.get(&number).copied(), "{number}");
        }
    }

    #[test]
    fn what_is_taken_back_leaves_nothing() {
        let mut places = Places::for_keys(1_000);
        (0..500).for_each(|at| places.insert(hash(at), at as u32, |_| unreachable!("it need not grow")));
        let before: Vec<u32> = places.lines.iter().flat_map(|line| line.0).collect();
        (500..700).for_each(|at| places.insert(hash(at), at as u32, |_| unreachable!("it need not grow")));
        (500..700).rev().for_each(|at| places.take_back(hash(at), at as u32));
        assert_eq!(places.lines.iter().flat_map(|line| line.0).collect::<Vec<u32>>(), before);
    }
}
