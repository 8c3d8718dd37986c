//! Encodes records into a batch.

use bytes::Bytes;

use super::descriptor::{Descriptor, DESCRIPTOR_LEN};
use super::error::{BadBatch, BadRecord};
use super::header::{
    seal, total_length, write_identity, BatchHeader, BatchIdentity, ClientTime, Codec, Priority, SchemaId, TraceParent,
    HEADER_LEN,
};
use super::record::Record;
use crate::hash::{key_hash, payload_hash, record_key_hash};
use crate::le::len_u32;
use crate::limits::{BATCH_MAX, BATCH_RECORDS_MAX, COMPRESSION_RATIO_MAX, UNCOMPRESSED_MAX};

/// The fastest Zstandard level. Higher levels cost more CPU time than they save on the network.
const ZSTD_LEVEL: i32 = 1;

/// Settings that apply to a whole batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchOptions {
    /// The compression codec. The records are stored uncompressed if they do not shrink, or shrink by more than 16
    /// times.
    pub codec: Codec,
    /// The admission priority.
    pub priority: Priority,
    /// If any record is refused, none is stored.
    pub all_or_nothing: bool,
    /// If a record is refused, so are the later records of this batch with its record key.
    pub halt_keys: bool,
    /// Schema of the payloads.
    pub schema: SchemaId,
    /// Trace parent.
    pub trace: TraceParent,
}

/// Accumulates records into a batch and tracks its size.
#[derive(Clone, Debug, Default)]
pub struct BatchBuilder {
    options: BatchOptions,
    base_time: ClientTime,
    table: Vec<Descriptor>,
    section: Vec<u8>,
}

impl BatchBuilder {
    /// An empty batch.
    #[must_use]
    pub fn new(options: BatchOptions) -> Self {
        Self { options, ..Self::default() }
    }

    /// Allocates space for `count` more records of `bytes` in total, so that they are copied only once.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        self.table.reserve(count);
        self.section.reserve(bytes);
    }

    /// The number of records added.
    #[must_use]
    pub fn count(&self) -> usize {
        self.table.len()
    }

    /// Whether no record has been added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    /// The batch's current size in bytes, before compression.
    #[must_use]
    pub fn size(&self) -> usize {
        HEADER_LEN + self.count() * DESCRIPTOR_LEN + self.section.len()
    }

    /// Whether `record` can be added without exceeding a batch limit. Always true for an empty batch.
    #[must_use]
    pub fn has_capacity_for(&self, record: &Record) -> bool {
        self.is_empty()
            || (self.count() < BATCH_RECORDS_MAX
                && self.size() + record.size_bound() <= BATCH_MAX
                && self.section.len() + record.size_bound() <= UNCOMPRESSED_MAX)
    }

    /// Hashes the record's keys and copies it into the batch.
    ///
    /// # Errors
    /// The record exceeds a limit, or [`BadRecord::BatchFull`]. The batch is unchanged.
    pub fn push(&mut self, record: &Record) -> Result<(), BadRecord> {
        record.check()?;
        if !self.has_capacity_for(record) {
            return Err(BadRecord::BatchFull { records: self.count() + 1, bytes: self.size() + record.size_bound() });
        }
        if self.is_empty() {
            self.base_time = record.timestamp;
        }
        let start = self.section.len();
        record.encode(self.base_time, &mut self.section);
        let Record { key_created_at, not_after, .. } = *record;
        let size = len_u32(self.section.len() - start);
        let record_key = record.key.as_deref().map(record_key_hash).unwrap_or_default();
        // The payload hash only serves to tell a duplicate of an idempotency key from a conflict.
        let hashes = record
            .idempotency_key()
            .map(|key| (key_hash(key), payload_hash(record.key.as_deref(), record.stored_value())));
        let (key, payload) = hashes.unwrap_or_default();
        self.table.push(Descriptor { key, record_key, payload, key_created_at, not_after, size });
        Ok(())
    }

    /// Compresses the records and returns the encoded, checksummed batch.
    ///
    /// # Panics
    /// If the batch is empty.
    #[must_use]
    pub fn finish(self, identity: BatchIdentity) -> Bytes {
        assert!(!self.is_empty(), "a batch has at least one record");
        let compressed = compress(self.options.codec, &self.section);
        let (codec, section) = match &compressed {
            Some(bytes) => (self.options.codec, bytes.as_slice()),
            None => (Codec::None, self.section.as_slice()),
        };
        let header = BatchHeader {
            length: total_length(self.count(), section.len()),
            count: len_u32(self.count()),
            priority: self.options.priority,
            all_or_nothing: self.options.all_or_nothing,
            halt_keys: self.options.halt_keys,
            codec,
            base_time: self.base_time,
            identity,
            schema: self.options.schema,
            uncompressed: len_u32(self.section.len()),
            trace: self.options.trace,
        };
        let mut out = Vec::with_capacity(header.length as usize);
        out.resize(HEADER_LEN, 0);
        header.write(&mut out);
        for descriptor in &self.table {
            out.extend_from_slice(&descriptor.encode());
        }
        out.extend_from_slice(section);
        seal(&mut out);
        Bytes::from(out)
    }
}

/// Returns `None` if the section should be stored uncompressed.
fn compress(codec: Codec, section: &[u8]) -> Option<Vec<u8>> {
    let compressed = match codec {
        Codec::None => return None,
        Codec::Lz4 => lz4_flex::block::compress(section),
        Codec::Zstd => zstd::bulk::compress(section, ZSTD_LEVEL).ok()?,
    };
    let shrinks = compressed.len() < section.len();
    let within_ratio = section.len() <= compressed.len().saturating_mul(COMPRESSION_RATIO_MAX);
    (shrinks && within_ratio).then_some(compressed)
}

/// Copies a batch with a new identity. A producer uses it to resend records after increasing its epoch (protocol I4).
///
/// # Errors
/// The header of `batch`, or the new identity, is invalid.
pub fn with_identity(batch: &Bytes, identity: BatchIdentity) -> Result<Bytes, BadBatch> {
    BatchHeader::read(batch)?;
    let mut out = batch.to_vec();
    write_identity(&mut out, &identity);
    BatchHeader::read(&out)?;
    seal(&mut out);
    Ok(Bytes::from(out))
}
