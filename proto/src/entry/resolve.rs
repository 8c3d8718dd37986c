//! `Resolve` entries, which make the outcome of idempotency keys final (protocol I8). Each key follows its requester's
//! metadata, so the entry's checksum covers it.

use bytes::Bytes;

use super::{header, meta_len, put_meta, seal, BadEntry, BatchMeta, EntryBuilder, EntryKind, EntryTime, EntryView};
use super::{ENTRY_HEADER_LEN, ENTRY_MAX};
use crate::hash::KeyHash;
use crate::le::{i64_at, u128_at, u32_at};
use crate::limits::ENTRY_BATCHES_MAX;
use crate::time::LogTime;

/// Length of a key hash and its creation time, in bytes.
const KEY_LEN: usize = 24;

/// An idempotency key to resolve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyToResolve {
    /// The hash of the idempotency key.
    pub key: KeyHash,
    /// When the key was created; [`LogTime::ZERO`] = not given.
    pub created_at: LogTime,
}

impl EntryBuilder {
    /// An entry that resolves `keys` in order.
    ///
    /// # Panics
    /// If there are no keys, or more than [`ENTRY_BATCHES_MAX`].
    #[must_use]
    pub fn resolve(keys: &[(BatchMeta, KeyToResolve)], time: impl Into<EntryTime>) -> Bytes {
        assert!(!keys.is_empty() && keys.len() <= ENTRY_BATCHES_MAX, "the caller bounds the number of keys");
        let meta: usize = keys.iter().map(|(meta, _)| meta_len(meta) + KEY_LEN).sum();
        let (kind, length) = (EntryKind::Resolve, ENTRY_HEADER_LEN + meta);
        debug_assert!(length <= ENTRY_MAX, "names are bounded, so the longest fits");
        let mut out = header(kind, time.into(), keys.len(), meta, length);
        for (meta, request) in keys {
            put_meta(&mut out, meta, 0);
            out.extend_from_slice(&request.key.0.to_le_bytes());
            out.extend_from_slice(&request.created_at.0.to_le_bytes());
        }
        seal(&mut out);
        Bytes::from(out)
    }
}

impl EntryView {
    pub(super) fn check_resolves(&self) -> Result<(), BadEntry> {
        if self.count == 0 || self.count as usize > ENTRY_BATCHES_MAX {
            return Err(BadEntry::Malformed("invalid number of keys"));
        }
        let mut at = ENTRY_HEADER_LEN;
        for _ in 0..self.count {
            let key = self.check_meta(at)?;
            if u32_at(&self.bytes, at) != 0 || key + KEY_LEN > self.meta_end {
                return Err(BadEntry::Malformed("invalid key to resolve"));
            }
            at = key + KEY_LEN;
        }
        if at != self.meta_end || at != self.bytes.len() {
            return Err(BadEntry::Malformed("wrong length of a resolve entry"));
        }
        Ok(())
    }

    /// For a `Resolve` entry: each key with its requester, in order. Empty for other kinds.
    pub fn resolves(&self) -> impl Iterator<Item = (BatchMeta, KeyToResolve)> + '_ {
        let left = if self.kind == EntryKind::Resolve { self.count } else { 0 };
        let mut at = ENTRY_HEADER_LEN;
        (0..left).map(move |_| {
            let (meta, key) = self.meta_at(at);
            at = key + KEY_LEN;
            let request = KeyToResolve {
                key: KeyHash(u128_at(&self.bytes, key)),
                created_at: LogTime(i64_at(&self.bytes, key + 16)),
            };
            (meta, request)
        })
    }
}
