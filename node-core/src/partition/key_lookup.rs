//! Lookups in the on-disk key index, which must precede applying an entry, and spilling of keys into that index.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::batch::BatchView;
use quorate_proto::control::KeyHorizon;
use quorate_proto::entry::EntryView;
use quorate_proto::limits::KEY_WINDOW;
use quorate_proto::time::LogTime;

use super::key_window::{KeyBlock, KeyIndexResults, KeyLocation, KeyTable, SpilledKeys};
use super::Partition;

impl Partition {
    /// The entry's keys that are in the window but not in memory, given the key index's results so far. A disk read is
    /// rarely needed: one new key in a million is a false positive.
    ///
    /// # Errors
    /// The locations that must be read from the key index first, without duplicates.
    pub fn lookup_keys(&self, entry: &EntryView, found: &KeyIndexResults) -> Result<SpilledKeys, Vec<KeyLocation>> {
        let mut keys = Vec::new();
        for part in entry.batches() {
            // `apply` reports damaged batches.
            let Ok(batch) = BatchView::parse_verified(part.batch) else { continue };
            keys.reserve(batch.count() as usize);
            keys.extend(batch.descriptors().map(|record| record.key).filter(|key| !key.is_none()));
        }
        keys.extend(entry.resolves().map(|(_, query)| query.key));
        let recovered = self.recovered_keys(entry.tiering().unwrap_or_default().as_ref()).unwrap_or_default();
        keys.extend(recovered.iter().map(|item| item.key));
        self.keys.prefetch(&keys);
        let (mut old, mut lookups) = (SpilledKeys::default(), Vec::new());
        if self.keys.has_blocks() {
            keys.into_iter().for_each(|key| self.keys.lookup_indexed(key, found, &mut old, &mut lookups));
        }
        if lookups.is_empty() {
            return Ok(old);
        }
        lookups.sort_unstable();
        lookups.dedup();
        Err(lookups)
    }

    /// How far back the key window reaches at log time `now`, which advances even while nothing is published.
    #[must_use]
    pub fn key_horizon(&self, now: LogTime) -> KeyHorizon {
        let since = self.keys_evicted_through();
        KeyHorizon {
            since,
            shortened: self.keys.has_evicted_own_keys() && since.after(KEY_WINDOW) >= self.expiry_time(now),
        }
    }

    /// The same as a duration. `None` if no key was ever evicted.
    #[must_use]
    pub fn key_age(&self, now: LogTime) -> Option<Duration> {
        let since = Some(self.keys_evicted_through()).filter(|since| *since > LogTime::ZERO)?;
        Some(Duration::from_micros(self.log_time.max(now).0.saturating_sub(since.0).max(0).unsigned_abs()))
    }

    fn expiry_time(&self, now: LogTime) -> LogTime {
        if self.expiry_paused {
            self.expiry.now
        } else {
            self.expiry.now.max(now)
        }
    }

    /// The number of keys that are fully in memory.
    #[must_use]
    pub fn keys_in_memory(&self) -> usize {
        self.keys.in_memory_len()
    }

    /// The oldest keys in memory, if more keys than the limit are there. The owner writes them to the key index and
    /// then calls [`Self::on_keys_indexed`].
    pub fn keys_to_spill(&mut self, max_keys: usize) -> Option<Arc<KeyTable>> {
        self.keys.table_to_spill(max_keys)
    }

    /// The keys from [`Self::keys_to_spill`] are in the key index. Returns false if they have left the window
    /// meanwhile.
    pub fn on_keys_indexed(&mut self, block: Arc<KeyBlock>) -> bool {
        self.keys.on_indexed(block)
    }
}
