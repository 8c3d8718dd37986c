//! A record and its encoding in the records section.

use std::ops::Range;

use bytes::Bytes;

use super::descriptor::{Descriptor, DESCRIPTOR_LEN};
use super::error::{BadBatch, BadRecord};
use super::header::ClientTime;
use crate::limits::{HEADERS_MAX, KEY_MAX, RECORD_MAX};
use crate::time::LogTime;
use crate::v1::Header;
use crate::varint::{self, unzigzag, zigzag};

const HAS_KEY: u8 = 1;
const HAS_IDEMPOTENCY_KEY: u8 = 2;
const NULL_VALUE: u8 = 4;
/// Each header is followed by a byte that says whether its value is null.
const NULLABLE_HEADERS: u8 = 8;

/// A decoded record. Its byte fields are cheap to clone.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    /// The record key. Records with equal keys go to the same partition and stay in order.
    pub key: Option<Bytes>,
    /// Payload.
    pub value: Bytes,
    /// The value is null, which Kafka distinguishes from empty. `value` is then stored as empty.
    pub value_is_null: bool,
    /// Headers, in order; names may repeat.
    pub headers: Vec<Header>,
    /// Idempotency key. An empty one counts as none.
    pub idempotency_key: Option<Bytes>,
    /// The application's timestamp.
    pub timestamp: ClientTime,
    /// When the application created the idempotency key; zero = not given (I7).
    pub key_created_at: LogTime,
    /// The record is refused if its log time would be later than this; zero = no limit (I7).
    pub not_after: LogTime,
}

impl Record {
    /// An upper bound of the record's size in a batch, including its descriptor, in bytes.
    #[must_use]
    pub fn size_bound(&self) -> usize {
        // Replace the 1-byte timestamp delta by the longest possible one, 10 bytes.
        DESCRIPTOR_LEN + self.section_len(0) - 1 + 10
    }

    /// Checks the limits for a single record.
    ///
    /// # Errors
    /// A key or the record is too long, there are too many headers, or a time is before 1970.
    pub fn check(&self) -> Result<(), BadRecord> {
        let keys = [("record key", &self.key), ("idempotency key", &self.idempotency_key)];
        for (which, key) in keys {
            let length = key.as_ref().map_or(0, Bytes::len);
            if length > KEY_MAX {
                return Err(BadRecord::KeyTooLong { which, length });
            }
        }
        if self.headers.len() > HEADERS_MAX {
            return Err(BadRecord::TooManyHeaders(self.headers.len()));
        }
        if self.key_created_at < LogTime::ZERO || self.not_after < LogTime::ZERO {
            return Err(BadRecord::TimeBefore1970);
        }
        let size = self.size_bound() - DESCRIPTOR_LEN;
        if size > RECORD_MAX {
            return Err(BadRecord::TooLarge(size));
        }
        Ok(())
    }

    pub(super) fn idempotency_key(&self) -> Option<&Bytes> {
        self.idempotency_key.as_ref().filter(|key| !key.is_empty())
    }

    /// The value as it is stored.
    pub(super) fn stored_value(&self) -> &[u8] {
        unless_null(&self.value, self.value_is_null)
    }

    fn has_null_header(&self) -> bool {
        self.headers.iter().any(|header| header.is_null)
    }

    fn section_len(&self, delta: i64) -> usize {
        let prefixed = |length: usize| varint::len(length as u64) + length;
        let marker = usize::from(self.has_null_header());
        let header = |h: &Header| prefixed(h.name.len()) + prefixed(unless_null(&h.value, h.is_null).len()) + marker;
        let headers: usize = self.headers.iter().map(header).sum();
        1 + varint::len(zigzag(delta))
            + self.key.as_ref().map_or(0, |key| prefixed(key.len()))
            + self.idempotency_key().map_or(0, |key| prefixed(key.len()))
            + varint::len(self.headers.len() as u64)
            + headers
            + prefixed(self.stored_value().len())
    }

    /// Appends the record to a records section whose base time is `base`.
    pub(super) fn encode(&self, base: ClientTime, out: &mut Vec<u8>) {
        let idempotency_key = self.idempotency_key();
        let has_null_header = self.has_null_header();
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        out.push(
            flag(self.key.is_some(), HAS_KEY)
                | flag(idempotency_key.is_some(), HAS_IDEMPOTENCY_KEY)
                | flag(self.value_is_null, NULL_VALUE)
                | flag(has_null_header, NULLABLE_HEADERS),
        );
        varint::put(out, zigzag(self.timestamp.0.wrapping_sub(base.0)));
        for key in [self.key.as_ref(), idempotency_key].into_iter().flatten() {
            put_bytes(out, key);
        }
        varint::put(out, self.headers.len() as u64);
        for header in &self.headers {
            put_bytes(out, header.name.as_bytes());
            put_bytes(out, unless_null(&header.value, header.is_null));
            out.extend(has_null_header.then_some(u8::from(header.is_null)));
        }
        put_bytes(out, self.stored_value());
    }

    /// Decodes the record at byte `at` of a records section, without copying its keys and values.
    pub(super) fn decode(
        section: &Bytes,
        mut at: usize,
        base: ClientTime,
        descriptor: &Descriptor,
    ) -> Result<Self, BadBatch> {
        const CUT: BadBatch = BadBatch::Malformed("a record is truncated");
        // The table's sizes were checked to add up to the section's length, so this is in bounds.
        let bytes = &section[..at + descriptor.size as usize];
        let take = |at: &mut usize| field(bytes, at).map(|field| section.slice(field)).ok_or(CUT);
        let flags = *bytes.get(at).ok_or(CUT)?;
        at += 1;
        if flags & !(HAS_KEY | HAS_IDEMPOTENCY_KEY | NULL_VALUE | NULLABLE_HEADERS) != 0 {
            return Err(BadBatch::Unsupported("a flag of a record"));
        }
        let delta = unzigzag(varint::get(bytes, &mut at).ok_or(CUT)?);
        let key = (flags & HAS_KEY != 0).then(|| take(&mut at)).transpose()?;
        let idempotency_key = (flags & HAS_IDEMPOTENCY_KEY != 0).then(|| take(&mut at)).transpose()?;
        let count = varint::get(bytes, &mut at).ok_or(CUT)?;
        if count > HEADERS_MAX as u64 {
            return Err(BadBatch::Malformed("too many headers"));
        }
        let mut headers = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let name = &bytes[field(bytes, &mut at).ok_or(CUT)?];
            let name =
                String::from_utf8(name.to_vec()).map_err(|_| BadBatch::Malformed("a header name is not UTF-8"))?;
            let (value, has_marker) = (take(&mut at)?, flags & NULLABLE_HEADERS != 0);
            let is_null = has_marker && *bytes.get(at).ok_or(CUT)? != 0;
            at += usize::from(has_marker);
            headers.push(Header { name, value, is_null });
        }
        let value = take(&mut at)?;
        if at != bytes.len() {
            return Err(BadBatch::Malformed("bytes after a record"));
        }
        let value_is_null = flags & NULL_VALUE != 0;
        if (value_is_null && !value.is_empty()) || headers.iter().any(|h| h.is_null && !h.value.is_empty()) {
            return Err(BadBatch::Malformed("a null value has content"));
        }
        Ok(Self {
            key,
            value,
            value_is_null,
            headers,
            idempotency_key,
            timestamp: ClientTime(base.0.wrapping_add(delta)),
            key_created_at: descriptor.key_created_at,
            not_after: descriptor.not_after,
        })
    }
}

fn unless_null(value: &[u8], is_null: bool) -> &[u8] {
    if is_null {
        &[]
    } else {
        value
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads a length-prefixed field at `at`, advances `at`, and returns the range of the field's content.
fn field(bytes: &[u8], at: &mut usize) -> Option<Range<usize>> {
    let length = usize::try_from(varint::get(bytes, at)?).ok()?;
    let end = at.checked_add(length).filter(|end| *end <= bytes.len())?;
    Some(std::mem::replace(at, end)..end)
}
