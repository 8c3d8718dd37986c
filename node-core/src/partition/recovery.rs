//! Starts an unused partition from a manifest, and then fills its key window (protocol T5, T6).

use quorate_consensus::rule::Rule;
use quorate_proto::ids::Offset;
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::Manifest;
use quorate_proto::key_run::{BadKeyRun, KeyItem, KeyRun};
use quorate_proto::time::LogTime;

use super::key_window::SpilledKeys;
use super::{Digest, Partition};

impl Partition {
    /// Adopts a manifest, and returns the new high watermark. Only an unused partition does so.
    pub(super) fn recover(&mut self, manifest: &Manifest) -> Option<Offset> {
        if self.remote.version() > 0 || self.next_offset > Offset::ZERO || !manifest.is_complete() {
            return None;
        }
        self.low_watermark = Offset(manifest.low_watermark);
        self.next_offset =
            if Rule::RecoverySkipsOffsets.is_enforced() { manifest.resume_offset() } else { Offset(manifest.end) };
        let last = manifest.extents.last();
        self.digest = last.and_then(|last| Digest::from_slice(&last.digest)).unwrap_or_default();
        self.log_time = self.log_time.max(LogTime(last.map_or(0, |last| last.last_time_us)));
        self.offsets.recover(manifest, self.bounds());
        // Neither a key nor a producer that is left out may be taken for one that was never seen.
        self.keys.mark_evicted_through(manifest.keys_complete_since());
        self.producers.evicted_through = self.log_time;
        Some(self.next_offset)
    }

    /// The keys that `change` adds to the window: none, unless it has the next key object of a recovery.
    pub(super) fn recovered_keys(&self, change: Option<&Change>) -> Result<Vec<KeyItem>, BadKeyRun> {
        match change {
            Some(Change::RecoverKeys(keys)) if self.remote.next_key_object() == Some(keys.number) => {
                Ok(KeyRun::parse(&keys.run)?.0.items().collect())
            }
            _ => Ok(Vec::new()),
        }
    }

    /// A key occurs twice if the source had evicted its first record. The first one is kept.
    pub(super) fn restore_keys(&mut self, items: Vec<KeyItem>, old: &SpilledKeys, new_keys: &mut Vec<KeyItem>) {
        for item in items {
            if self.keys.get(item.key, old).is_none() && Rule::RecoveryRestoresKeys.is_enforced() {
                self.insert_key(item, new_keys);
            }
        }
    }
}
