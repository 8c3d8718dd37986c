//! Fates of idempotency keys (I8): what the window knows of one, and what `resolve` decides.

use quorate_proto::entry::KeyToResolve;
use quorate_proto::hash::PayloadHash;
use quorate_proto::ids::Offset;
use quorate_proto::key_run::{KeyItem, VOID};
use quorate_proto::time::LogTime;

use super::key_window::{KeyPlace, KeysFound, KnownKey, OldKeys};
use super::Partition;
use crate::policy::{Policy, Rule};

/// What became of a key, by the log up to the applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFate {
    /// Its record stands there, with this payload. Final.
    Committed(Offset, PayloadHash),
    /// It is not in the log and never will be: copies are refused `KEY_VOID`. Final as long as the window reaches back;
    /// beyond that for records that say when their key was made: they are refused `KEY_TOO_OLD` then.
    Void,
    /// It was never applied; a copy may still come.
    Unseen,
    /// Keys of its age have left the window: a copy may stand in the log. Nothing is decided.
    Forgotten,
}

impl Partition {
    /// What became of a key, by what the key index answered so far.
    ///
    /// # Errors
    /// Places that it must be asked for first.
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
            // A key of which nobody says when it was made may be of any age.
            None if self.forgets() && self.keys.may_have_forgotten(asked.created_at) => KeyFate::Forgotten,
            None => KeyFate::Unseen,
        }
    }

    /// Keys applied later than this are all remembered; zero: all that ever were.
    #[must_use]
    pub fn remembers_since(&self) -> LogTime {
        self.keys.evicted_through()
    }

    fn forgets(&self) -> bool {
        self.remembers_since() > LogTime::ZERO
    }

    /// Decides a key that was never applied: it is void from here on.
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
