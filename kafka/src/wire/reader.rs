//! Reads Kafka's primitive types from untrusted bytes.

use bytes::{Buf, Bytes};
use quorate_proto::varint;

/// The bytes do not follow the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

const TRUNCATED: Malformed = Malformed("a field extends beyond the end");

/// A cursor. Slices share the memory of its input.
pub(crate) struct Reader(pub Bytes);

impl Reader {
    pub fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        (length <= self.0.len()).then(|| self.0.split_to(length)).ok_or(TRUNCATED)
    }

    pub fn skip(&mut self, length: usize) -> Result<(), Malformed> {
        (length <= self.0.len()).then(|| self.0.advance(length)).ok_or(TRUNCATED)
    }

    pub fn i8(&mut self) -> Result<i8, Malformed> {
        self.0.try_get_i8().map_err(|_| TRUNCATED)
    }

    pub fn i16(&mut self) -> Result<i16, Malformed> {
        self.0.try_get_i16().map_err(|_| TRUNCATED)
    }

    pub fn i32(&mut self) -> Result<i32, Malformed> {
        self.0.try_get_i32().map_err(|_| TRUNCATED)
    }

    pub fn i64(&mut self) -> Result<i64, Malformed> {
        self.0.try_get_i64().map_err(|_| TRUNCATED)
    }

    /// An unsigned variable-length integer that fits in 32 bits and 5 bytes.
    pub fn unsigned_varint(&mut self) -> Result<u32, Malformed> {
        self.leb128(5)?.try_into().map_err(|_| Malformed("a variable-length integer is too large"))
    }

    /// A zigzag-encoded variable-length integer.
    pub fn varint(&mut self) -> Result<i64, Malformed> {
        self.leb128(10).map(varint::unzigzag)
    }

    fn leb128(&mut self, bytes_max: usize) -> Result<u64, Malformed> {
        let mut length = 0;
        let value = varint::get(&self.0[..bytes_max.min(self.0.len())], &mut length);
        value.inspect(|_| self.0.advance(length)).ok_or(Malformed("a variable-length integer is invalid"))
    }

    /// Bytes that follow their length, which is a [`Self::varint`]. `None` is null.
    pub fn varint_bytes(&mut self) -> Result<Option<Bytes>, Malformed> {
        nullable_length(self.varint()?)?.map(|length| self.take(length)).transpose()
    }
}

/// Interprets a length or a count, in which -1 means null.
pub(crate) fn nullable_length(value: i64) -> Result<Option<usize>, Malformed> {
    (value != -1).then(|| usize::try_from(value).map_err(|_| Malformed("a length is negative"))).transpose()
}
