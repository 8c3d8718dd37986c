//! Checks the array lengths of a request before it is decoded.
//!
//! The crate `kafka-protocol` allocates an array by the length that the request claims, so twenty hostile bytes could
//! abort the process. This module walks a request without allocating. It knows only the size of each field.

use bytes::Bytes;

use super::reader::{nullable_length, Malformed, Reader};

/// The encoding of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    /// This many bytes.
    Fixed(usize),
    /// A string, which may be null.
    Text,
    /// Bytes, which may be null.
    Blob,
    /// An array of a primitive type.
    Array(&'static Kind),
    /// An array of structures.
    Structs(&'static [Field]),
}

/// A field, and the first and last API version that have it.
pub(super) type Field = (Kind, i16, i16);

/// A cursor over one request.
pub(super) struct Walker {
    reader: Reader,
    version: i16,
    /// The version has compact lengths and tagged fields (KIP-482).
    is_flexible: bool,
    /// How many more array elements and tagged fields the request may have.
    elements_left: usize,
}

impl Walker {
    pub fn new(frame: Bytes, version: i16, is_flexible: bool, elements_max: usize) -> Self {
        Self { reader: Reader(frame), version, is_flexible, elements_left: elements_max }
    }

    /// Walks the header and the body. Bytes after the body are ignored, as Kafka does.
    pub fn check(mut self, body: &[Field]) -> Result<(), Malformed> {
        // The API key, the version and the correlation ID. The client ID that follows is never compact.
        self.reader.skip(8)?;
        let client_id = nullable_length(self.reader.i16()?.into())?;
        self.reader.skip(client_id.unwrap_or(0))?;
        self.tagged_fields()?;
        self.structure(body)
    }

    fn structure(&mut self, fields: &[Field]) -> Result<(), Malformed> {
        for (kind, first, last) in fields {
            if (*first..=*last).contains(&self.version) {
                self.field(*kind)?;
            }
        }
        self.tagged_fields()
    }

    fn field(&mut self, kind: Kind) -> Result<(), Malformed> {
        let length = match kind {
            Kind::Fixed(size) => return self.reader.skip(size),
            _ if self.is_flexible => i64::from(self.reader.unsigned_varint()?) - 1,
            Kind::Text => self.reader.i16()?.into(),
            _ => self.reader.i32()?.into(),
        };
        let length = nullable_length(length)?.unwrap_or(0);
        match kind {
            Kind::Array(element) => self.repeat(length, |walker| walker.field(*element)),
            Kind::Structs(fields) => self.repeat(length, |walker| walker.structure(fields)),
            _ => self.reader.skip(length),
        }
    }

    /// No tagged field of a supported request contains an array.
    fn tagged_fields(&mut self) -> Result<(), Malformed> {
        let count = if self.is_flexible { self.reader.unsigned_varint()? } else { 0 };
        self.repeat(count as usize, |Self { reader, .. }| {
            let (_tag, size) = (reader.unsigned_varint()?, reader.unsigned_varint()?);
            reader.skip(size as usize)
        })
    }

    fn repeat(&mut self, count: usize, walk: impl Fn(&mut Self) -> Result<(), Malformed>) -> Result<(), Malformed> {
        self.elements_left = self.elements_left.checked_sub(count).ok_or(Malformed("too many array elements"))?;
        (0..count).try_for_each(|_| walk(self))
    }
}
