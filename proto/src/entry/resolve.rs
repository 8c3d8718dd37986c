//! `resolve`: keys whose fate is to be decided (I8). Small, and covered by the entry's own checksum: each key stands in
//! the metadata, behind who asked.

use bytes::Bytes;

use super::{header, meta_len, put_meta, seal, BadEntry, BatchMeta, EntryBuilder, EntryKind, EntryTime, EntryView};
use super::{ENTRY_HEADER_LEN, ENTRY_MAX};
use crate::hash::KeyHash;
use crate::le::{i64_at, u128_at, u32_at};
use crate::limits::ENTRY_BATCHES_MAX;
use crate::time::LogTime;

/// Bytes of a key behind its metadata.
const KEY_LEN: usize = 24;

/// A key whose fate is to be decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyToResolve {
    /// The idempotency key.
    pub key: KeyHash,
    /// When it was made; [`LogTime::ZERO`] = not said.
    pub created_at: LogTime,
}

impl EntryBuilder {
    /// An entry that decides the fate of these keys, in this order.
    ///
    /// # Panics
    /// If there are none, or more than [`ENTRY_BATCHES_MAX`].
    #[must_use]
    pub fn resolve(keys: &[(BatchMeta, KeyToResolve)], time: impl Into<EntryTime>) -> Bytes {
        assert!(!keys.is_empty() && keys.len() <= ENTRY_BATCHES_MAX, "the caller counts");
        let meta: usize = keys.iter().map(|(meta, _)| meta_len(meta) + KEY_LEN).sum();
        let (kind, length) = (EntryKind::Resolve, ENTRY_HEADER_LEN + meta);
        debug_assert!(length <= ENTRY_MAX, "names are bounded, so the longest fits");
        let mut out = header(kind, time.into(), keys.len(), meta, length);
        for (meta, asked) in keys {
            put_meta(&mut out, meta, 0);
            out.extend_from_slice(&asked.key.0.to_le_bytes());
            out.extend_from_slice(&asked.created_at.0.to_le_bytes());
        }
        seal(&mut out);
        Bytes::from(out)
    }
}

impl EntryView {
    pub(super) fn check_resolves(&self) -> Result<(), BadEntry> {
        if self.count == 0 || self.count as usize > ENTRY_BATCHES_MAX {
            return Err(BadEntry::Malformed("number of keys"));
        }
        let mut at = ENTRY_HEADER_LEN;
        for _ in 0..self.count {
            let key = self.check_meta(at)?;
            if u32_at(&self.bytes, at) != 0 || key + KEY_LEN > self.meta_end {
                return Err(BadEntry::Malformed("a key to resolve"));
            }
            at = key + KEY_LEN;
        }
        if at != self.meta_end || at != self.bytes.len() {
            return Err(BadEntry::Malformed("length of a resolve entry"));
        }
        Ok(())
    }

    /// `Resolve`: who asked, and for which key, in order. Empty for other kinds.
    pub fn resolves(&self) -> impl Iterator<Item = (BatchMeta, KeyToResolve)> + '_ {
        let left = if self.kind == EntryKind::Resolve { self.count } else { 0 };
        let mut at = ENTRY_HEADER_LEN;
        (0..left).map(move |_| {
            let (meta, key) = self.meta_at(at);
            at = key + KEY_LEN;
            let asked = KeyToResolve {
                key: KeyHash(u128_at(&self.bytes, key)),
                created_at: LogTime(i64_at(&self.bytes, key + 16)),
            };
            (meta, asked)
        })
    }
}
