//! `Offsets` entries, which change the state of consumer groups (protocol G2). The protobuf body takes the place of the
//! metadata, so the entry's checksum covers it.

use bytes::Bytes;
use prost::Message;

use super::{header, seal, BadEntry, EntryBuilder, EntryKind, EntryTime, EntryView, ENTRY_HEADER_LEN, ENTRY_MAX};
use crate::internal::OffsetsEntry;

impl EntryBuilder {
    /// An entry that applies the operations of `body` in order.
    ///
    /// # Panics
    /// If the entry would exceed [`ENTRY_MAX`].
    #[must_use]
    pub fn offsets(body: &OffsetsEntry, time: impl Into<EntryTime>) -> Bytes {
        let length = body.encoded_len();
        assert!(ENTRY_HEADER_LEN + length <= ENTRY_MAX, "the caller bounds the operations");
        let mut out = header(EntryKind::Offsets, time.into(), body.operations.len(), length, ENTRY_HEADER_LEN + length);
        body.encode(&mut out).expect("a vector grows as needed");
        seal(&mut out);
        Bytes::from(out)
    }
}

impl EntryView {
    /// For an `Offsets` entry: its operations. Empty for other kinds.
    ///
    /// # Errors
    /// The body cannot be decoded. [`Self::parse`] has only verified its checksum.
    pub fn offsets(&self) -> Result<OffsetsEntry, BadEntry> {
        if self.kind != EntryKind::Offsets {
            return Ok(OffsetsEntry::default());
        }
        let body = OffsetsEntry::decode(&self.bytes[ENTRY_HEADER_LEN..]).ok();
        body.filter(|body| self.meta_end == self.bytes.len() && body.operations.len() == self.count as usize)
            .ok_or(BadEntry::Malformed("invalid body of an offsets entry"))
    }
}
