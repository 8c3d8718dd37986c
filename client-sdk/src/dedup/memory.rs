//! Marks in memory.

use std::collections::{HashSet, VecDeque};
use std::io;

use parking_lot::Mutex;

use super::{DedupKey, DedupStore};

/// Keeps the newest marks in memory. They end with the process, so a restart forgets them. Its calls never fail.
#[derive(Debug)]
pub struct MemoryStore {
    capacity: usize,
    marks: Mutex<Marks>,
}

#[derive(Debug, Default)]
struct Marks {
    keys: HashSet<DedupKey>,
    oldest_first: VecDeque<DedupKey>,
}

impl MemoryStore {
    /// A store of at most `capacity` marks. A capacity of 0 counts as 1.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { capacity: capacity.max(1), marks: Mutex::default() }
    }
}

impl DedupStore for MemoryStore {
    async fn contains(&self, key: DedupKey) -> io::Result<bool> {
        Ok(self.marks.lock().keys.contains(&key))
    }

    async fn insert(&self, key: DedupKey) -> io::Result<()> {
        let mut marks = self.marks.lock();
        if marks.keys.insert(key) {
            if marks.oldest_first.len() == self.capacity {
                let oldest = marks.oldest_first.pop_front().expect("the capacity is not 0");
                marks.keys.remove(&oldest);
            }
            marks.oldest_first.push_back(key);
        }
        Ok(())
    }
}
