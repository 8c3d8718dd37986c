//! Lookups in the on-disk key index, which must precede applying an entry, and spilling of keys into that index.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::batch::BatchView;
use quorate_proto::control::KeyHorizon;
use quorate_proto::entry::EntryView;
use quorate_proto::limits::KEY_WINDOW;
use quorate_proto::time::LogTime;

use super::key_window::{KeyBlock, KeyPlace, KeyTable, KeysFound, OldKeys};
use super::Partition;

impl Partition {
    /// The entry's keys that are in the window but not in memory, given the key index's results so far. A disk read is
    /// rarely needed: one new key in a million is a false positive.
    ///
    /// # Errors
    /// The locations that must be read from the key index first, without duplicates.
    pub fn recall(&self, entry: &EntryView, found: &KeysFound) -> Result<OldKeys, Vec<KeyPlace>> {
        let mut keys = Vec::new();
        for part in entry.batches() {
            // `apply` reports damaged batches.
            let Ok(batch) = BatchView::parse_verified(part.batch) else { continue };
            keys.reserve(batch.count() as usize);
            keys.extend(batch.descriptors().map(|record| record.key).filter(|key| !key.is_none()));
        }
        keys.extend(entry.resolves().map(|(_, asked)| asked.key));
        self.keys.touch(&keys);
        let (mut old, mut asks) = (OldKeys::default(), Vec::new());
        if self.keys.has_blocks() {
            keys.into_iter().for_each(|key| self.keys.recall(key, found, &mut old, &mut asks));
        }
        if asks.is_empty() {
            return Ok(old);
        }
        asks.sort_unstable();
        asks.dedup();
        Err(asks)
    }

    /// How far back the key window reaches at log time `now`, which advances even while nothing is published.
    #[must_use]
    pub fn key_horizon(&self, now: LogTime) -> KeyHorizon {
        let since = self.remembers_since();
        KeyHorizon { since, short: since > LogTime::ZERO && since.after(KEY_WINDOW) >= self.aged_to(now) }
    }

    /// The same as a duration. `None` if no key was ever evicted.
    #[must_use]
    pub fn key_age(&self, now: LogTime) -> Option<Duration> {
        let since = Some(self.remembers_since()).filter(|since| *since > LogTime::ZERO)?;
        Some(Duration::from_micros((self.log_time.max(now).0 - since.0).max(0).unsigned_abs()))
    }

    fn aged_to(&self, now: LogTime) -> LogTime {
        if self.ageing_stopped {
            self.ageing.now
        } else {
            self.ageing.now.max(now)
        }
    }

    /// The number of keys that are fully in memory.
    #[must_use]
    pub fn keys_in_memory(&self) -> usize {
        self.keys.held()
    }

    /// The oldest keys in memory, if more keys than the limit are there. The owner writes them to the key index and
    /// then calls [`Self::indexed`].
    pub fn surplus_keys(&mut self, most: usize) -> Option<Arc<KeyTable>> {
        self.keys.surplus(most)
    }

    /// The keys from [`Self::surplus_keys`] are in the key index. Returns false if they have left the window meanwhile.
    pub fn indexed(&mut self, block: Arc<KeyBlock>) -> bool {
        self.keys.indexed(block)
    }
}
