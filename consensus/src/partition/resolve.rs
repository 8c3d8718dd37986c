//! The outcome of an idempotency key (protocol I8): looking it up, and deciding it with a `resolve` entry.

use quorate_proto::entry::KeyToResolve;
use quorate_proto::hash::PayloadHash;
use quorate_proto::ids::Offset;
use quorate_proto::key_run::{KeyItem, VOID};
use quorate_proto::time::LogTime;

use super::key_window::{KeyPlace, KeysFound, KnownKey, OldKeys};
use super::Partition;
use crate::policy::{Policy, Rule};

/// The outcome of a key, as of the last applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFate {
    /// The record is committed at this offset, with this payload. Final.
    Committed(Offset, PayloadHash),
    /// The record is not in the log, and retries are refused with `KEY_VOID`. Final while the key is in the window.
    /// After that, it stays final only for records with a key creation time, which are refused with `KEY_TOO_OLD`.
    Void,
    /// The key was never applied, but a record with it may still arrive.
    Unseen,
    /// Keys of this age have left the window, so the record may or may not be in the log.
    Forgotten,
}

impl Partition {
    /// The outcome of a key, given the key index's results so far.
    ///
    /// # Errors
    /// The locations that must be read from the key index first.
    pub fn fate(&self, asked: &KeyToResolve, found: &KeysFound) -> Result<KeyFate, Vec<KeyPlace>> {
        let (mut old, mut asks) = (OldKeys::default(), Vec::new());
        self.keys.recall(asked.key, found, &mut old, &mut asks);
        if asks.is_empty() {
            Ok(self.fate_by(asked, &old))
        } else {
            Err(asks)
        }
    }

    fn fate_by(&self, asked: &KeyToResolve, old: &OldKeys) -> KeyFate {
        match self.keys.get(asked.key, old) {
            Some(KnownKey::Committed { offset, payload }) => KeyFate::Committed(offset, payload),
            Some(KnownKey::Void) => KeyFate::Void,
            // A key without a creation time may be of any age.
            None if self.forgets() && self.keys.may_have_forgotten(asked.created_at) => KeyFate::Forgotten,
            None => KeyFate::Unseen,
        }
    }

    /// All keys applied after this time are in the window. Zero if none was ever evicted.
    #[must_use]
    pub fn remembers_since(&self) -> LogTime {
        self.keys.evicted_through()
    }

    fn forgets(&self) -> bool {
        self.remembers_since() > LogTime::ZERO
    }

    /// Returns the outcome of a key, and voids it if it was never applied.
    pub(super) fn resolve<P: Policy>(
        &mut self,
        asked: &KeyToResolve,
        old: &OldKeys,
        new_keys: &mut Vec<KeyItem>,
    ) -> KeyFate {
        let known = self.fate_by(asked, old);
        if known != KeyFate::Unseen {
            return known;
        }
        if P::keeps(Rule::VoidsRemembered) {
            let item = KeyItem { key: asked.key, payload: PayloadHash(0), offset: VOID };
            self.keys.insert(&item);
            new_keys.push(item);
        }
        KeyFate::Void
    }
}
