//! `Tiering` entries, which change a partition's remote log (protocol T1). The protobuf body takes the place of the
//! metadata, so the entry's checksum covers it.

use bytes::Bytes;
use prost::Message;

use super::{header, seal, BadEntry, EntryBuilder, EntryKind, EntryTime, EntryView, ENTRY_HEADER_LEN, ENTRY_MAX};
use crate::internal::tiering_entry::Change;
use crate::internal::TieringEntry;

impl EntryBuilder {
    /// An entry that applies `change`. `None` if it would exceed [`ENTRY_MAX`].
    #[must_use]
    pub fn tiering(change: &Change, time: impl Into<EntryTime>) -> Option<Bytes> {
        let length = Some(change.encoded_len()).filter(|length| ENTRY_HEADER_LEN + length <= ENTRY_MAX)?;
        let mut out = header(EntryKind::Tiering, time.into(), 0, length, ENTRY_HEADER_LEN + length);
        change.encode(&mut out);
        seal(&mut out);
        Some(Bytes::from(out))
    }
}

impl EntryView {
    /// For a `Tiering` entry: its change. `None` for other kinds.
    ///
    /// # Errors
    /// The body cannot be decoded. [`Self::parse`] has only verified its checksum.
    pub fn tiering(&self) -> Result<Option<Change>, BadEntry> {
        if self.kind != EntryKind::Tiering {
            return Ok(None);
        }
        let change = TieringEntry::decode(&self.bytes[ENTRY_HEADER_LEN..]).ok().and_then(|body| body.change);
        let change = change.filter(|_| self.meta_end == self.bytes.len() && self.count == 0);
        change.map(Some).ok_or(BadEntry::Malformed("invalid body of a tiering entry"))
    }
}
