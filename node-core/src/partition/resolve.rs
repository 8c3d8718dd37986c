//! The outcome of an idempotency key (protocol I8): looking it up, and deciding it with a `resolve` entry.

use quorate_consensus::rule::Rule;
use quorate_proto::entry::KeyToResolve;
use quorate_proto::hash::PayloadHash;
use quorate_proto::ids::Offset;
use quorate_proto::key_run::{KeyItem, VOID};
use quorate_proto::time::LogTime;

use super::key_window::{KeyIndexResults, KeyLocation, SpilledKeys, WindowKey};
use super::{Partition, Voids};

/// The outcome of a key, as of the last applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    /// The record is committed at this offset, with this payload. Final.
    Committed(Offset, PayloadHash),
    /// The record is not in the log, and retries are refused with `KEY_VOID`. Final while the key is in the window.
    /// After that, it stays final only for records with a key creation time, which are refused with `KEY_TOO_OLD`.
    Void,
    /// The key was never applied, but a record with it may still arrive.
    Unseen,
    /// Keys of this age have left the window, so the record may or may not be in the log.
    Evicted,
    /// The key is not in the log, but its record may have been acknowledged and lost (I9). Only a leader answers this.
    MayBeLost,
}

impl Partition {
    /// The outcome of a key, given the key index's results so far.
    ///
    /// # Errors
    /// The locations that must be read from the key index first.
    pub fn key_outcome(&self, query: &KeyToResolve, found: &KeyIndexResults) -> Result<KeyStatus, Vec<KeyLocation>> {
        let (mut old, mut lookups) = (SpilledKeys::default(), Vec::new());
        self.keys.lookup_indexed(query.key, found, &mut old, &mut lookups);
        if lookups.is_empty() {
            Ok(self.key_outcome_with(query, &old))
        } else {
            Err(lookups)
        }
    }

    fn key_outcome_with(&self, query: &KeyToResolve, old: &SpilledKeys) -> KeyStatus {
        match self.keys.get(query.key, old) {
            Some(WindowKey::Committed { offset, payload }) => KeyStatus::Committed(offset, payload),
            Some(WindowKey::Void) => KeyStatus::Void,
            // A key without a creation time may be of any age.
            None if self.has_evicted_keys() && self.keys.may_have_evicted(query.created_at) => KeyStatus::Evicted,
            None => KeyStatus::Unseen,
        }
    }

    /// All keys applied after this time are in the window. Zero if none was ever evicted.
    #[must_use]
    pub fn keys_evicted_through(&self) -> LogTime {
        self.keys.evicted_through()
    }

    fn has_evicted_keys(&self) -> bool {
        self.keys_evicted_through() > LogTime::ZERO
    }

    /// Returns the outcome of a key, and voids it if it was never applied.
    pub(super) fn resolve(
        &mut self,
        query: &KeyToResolve,
        old: &SpilledKeys,
        new_keys: &mut Vec<KeyItem>,
    ) -> KeyStatus {
        let outcome = self.key_outcome_with(query, old);
        if outcome != KeyStatus::Unseen {
            return outcome;
        }
        if Rule::VoidsRemembered.is_enforced() {
            let item = KeyItem { key: query.key, payload: PayloadHash(0), offset: VOID };
            self.insert_key(item, new_keys);
        }
        KeyStatus::Void
    }

    /// Adds a key that is not in the window, and that no batch of this entry brings.
    pub(super) fn insert_key(&mut self, item: KeyItem, new_keys: &mut Vec<KeyItem>) {
        self.keys.insert(&item);
        new_keys.push(item);
        if item.offset == VOID {
            self.voids.push(item.key, self.log_time);
        }
    }

    /// The void keys of the window.
    #[must_use]
    pub fn voids(&self) -> &Voids {
        &self.voids
    }
}
