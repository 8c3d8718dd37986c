//! Converts between Kafka's record batch, version 2 (KIP-98), and Quorate's records.
//!
//! The codec of the crate `kafka-protocol` keeps headers in a map and so loses repeated names.

use bytes::{BufMut, Bytes};
use kafka_protocol::ResponseError;
use quorate_proto::batch::{BadRecord, BatchBuilder, BatchOptions, ClientTime, Codec, Record};
use quorate_proto::ids::Offset;
use quorate_proto::limits::{HEADERS_MAX, UNCOMPRESSED_MAX};
use quorate_proto::v1::Header;
use quorate_proto::varint::{self, zigzag};
use quorate_server::broker::LogRecord;

use super::compression::decompress;
use super::reader::{Malformed, Reader};
use crate::error::KafkaError;

/// The header that carries a record's idempotency key, in both directions.
pub const IDEMPOTENCY_KEY_HEADER: &str = "quorate-idempotency-key";

/// The records of one request may decompress to this many bytes. Anything larger is taken for an attack.
const EXPANDED_MAX: usize = 64 << 20;
const MAGIC: i8 = 2;
/// The batch's length counts from this position, and its checksum from the next one.
const LENGTH_FROM: usize = 12;
const CHECKSUM_FROM: usize = 21;
const HEADER_LEN: usize = 61;
const CODEC_BITS: i16 = 0x07;
const TRANSACTIONAL_OR_CONTROL_BITS: i16 = 0x30;
const NO_TIMESTAMP: i64 = -1;
/// The length of the batch that [`encode_gap_marker`] appends.
pub(crate) const GAP_MARKER_LEN: usize = 78;

/// How an idempotent producer has numbered a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub producer: u64,
    pub epoch: u16,
    /// The sequence number of the first record. It has 31 bits, and wraps around.
    pub sequence: u32,
}

/// A batch from a producer.
#[derive(Debug)]
pub(crate) struct ProducedBatch {
    /// `None` if the producer is not idempotent.
    pub stamp: Option<Stamp>,
    /// At least one record.
    pub records: BatchBuilder,
}

/// Decodes the batches of one Produce request.
#[derive(Default)]
pub(crate) struct Decoder {
    expanded: usize,
}

impl Decoder {
    /// Decodes the data for one partition. The outer error ends the connection, and the inner one only the batch.
    pub fn decode(&mut self, bytes: Bytes) -> Result<Result<ProducedBatch, KafkaError>, Malformed> {
        let batch = self.decode_batch(bytes);
        (self.expanded <= EXPANDED_MAX).then_some(batch).ok_or(Malformed("the records decompress to more than 64 MiB"))
    }

    fn decode_batch(&mut self, bytes: Bytes) -> Result<ProducedBatch, KafkaError> {
        let mut reader = Reader(bytes.clone());
        let (_base_offset, length, _leader_epoch) = (reader.i64()?, reader.i32()?, reader.i32()?);
        if reader.i8()? != MAGIC {
            let what = "only record batches of version 2 are supported";
            return Err(KafkaError::new(ResponseError::UnsupportedForMessageFormat, what));
        }
        if usize::try_from(length) != Ok(bytes.len() - LENGTH_FROM) {
            return Err(Malformed("the data for a partition must be exactly one batch").into());
        }
        if reader.i32()?.cast_unsigned() != crc32c::crc32c(&bytes[CHECKSUM_FROM..]) {
            return Err(KafkaError::new(ResponseError::CorruptMessage, "the batch fails its checksum"));
        }
        let (attributes, last_offset_delta) = (reader.i16()?, reader.i32()?);
        let (base_timestamp, _max_timestamp) = (reader.i64()?, reader.i64()?);
        let (producer, epoch, sequence, count) = (reader.i64()?, reader.i16()?, reader.i32()?, reader.i32()?);
        if attributes & TRANSACTIONAL_OR_CONTROL_BITS != 0 {
            return Err(KafkaError::new(ResponseError::InvalidTxnState, "transactions are not supported"));
        }
        if count < 1 || last_offset_delta != count - 1 {
            return Err(Malformed("the number of records is invalid").into());
        }
        let stamp = match (u64::try_from(producer), u16::try_from(epoch), u32::try_from(sequence)) {
            (Err(_), ..) => None,
            (Ok(producer), Ok(epoch), Ok(sequence)) => Some(Stamp { producer, epoch, sequence }),
            _ => return Err(Malformed("the producer's epoch or sequence number is negative").into()),
        };
        // The client has chosen to spend CPU time on smaller batches, so store them with the cheapest codec.
        let codec = if attributes & CODEC_BITS == 0 { Codec::None } else { Codec::Lz4 };
        if codec != Codec::None {
            reader = Reader(self.decompress(attributes & CODEC_BITS, &reader.0)?);
        }
        let mut records = BatchBuilder::new(BatchOptions { codec, all_or_nothing: true, ..BatchOptions::default() });
        for _ in 0..count {
            let encoded = reader.varint_bytes()?.ok_or(Malformed("a record is null"))?;
            records.push(&decode_record(Reader(encoded), base_timestamp)?)?;
        }
        expect_end(&reader).map(|()| ProducedBatch { stamp, records })
    }

    fn decompress(&mut self, codec: i16, input: &[u8]) -> Result<Bytes, KafkaError> {
        let expanded = decompress(codec, input, EXPANDED_MAX.saturating_sub(self.expanded)).map_err(|error| {
            // The size before the failure is unknown. Charging all that is left allows one such batch per request.
            self.expanded = EXPANDED_MAX + usize::from(self.expanded == EXPANDED_MAX);
            KafkaError::new(ResponseError::InvalidRecord, format!("cannot decompress the batch: {error}"))
        })?;
        self.expanded = self.expanded.saturating_add(expanded.size);
        let what = || format!("the batch has more than {UNCOMPRESSED_MAX} bytes after decompression");
        expanded.records.ok_or_else(|| KafkaError::new(ResponseError::MessageTooLarge, what()))
    }
}

fn decode_record(mut reader: Reader, base_timestamp: i64) -> Result<Record, KafkaError> {
    let (_attributes, timestamp_delta, _offset_delta) = (reader.i8()?, reader.varint()?, reader.varint()?);
    let timestamp = base_timestamp.checked_add(timestamp_delta).and_then(client_time);
    let timestamp = timestamp.ok_or(ResponseError::InvalidTimestamp)?;
    let (key, value) = (reader.varint_bytes()?, reader.varint_bytes()?);
    let count = usize::try_from(reader.varint()?).map_err(|_| Malformed("the number of headers is negative"))?;
    if count > HEADERS_MAX {
        return Err(BadRecord::TooManyHeaders(count).into());
    }
    let mut record = Record {
        key,
        value_is_null: value.is_none(),
        value: value.unwrap_or_default(),
        timestamp,
        ..Record::default()
    };
    for _ in 0..count {
        let name = reader.varint_bytes()?.and_then(|name| String::from_utf8(name.into()).ok());
        let (name, value) = (name.ok_or(Malformed("a header's name is null or not UTF-8"))?, reader.varint_bytes()?);
        if name == IDEMPOTENCY_KEY_HEADER {
            let key = value.clone().filter(|key| !key.is_empty() && record.idempotency_key.is_none());
            record.idempotency_key = Some(key.ok_or(Malformed("the idempotency key is empty or repeated"))?);
        }
        record.headers.push(Header { name, is_null: value.is_none(), value: value.unwrap_or_default() });
    }
    expect_end(&reader).map(|()| record)
}

fn expect_end(reader: &Reader) -> Result<(), KafkaError> {
    reader.0.is_empty().then_some(()).ok_or_else(|| Malformed("bytes follow the last field").into())
}

/// Converts milliseconds. Quorate's zero means "none", so Kafka's zero becomes one microsecond.
fn client_time(milliseconds: i64) -> Option<ClientTime> {
    match milliseconds {
        NO_TIMESTAMP => Some(ClientTime::NONE),
        0 => Some(ClientTime(1)),
        _ => milliseconds.checked_mul(1_000).map(ClientTime),
    }
}

/// The timestamp that Kafka clients see, in milliseconds: the producer's, or else the log time.
pub(crate) fn timestamp(stored: &LogRecord) -> i64 {
    let time = if stored.record.timestamp == ClientTime::NONE { stored.log_time.0 } else { stored.record.timestamp.0 };
    time.div_euclid(1_000)
}

/// Appends one uncompressed batch to `out`, with as many `records` as fit in `limit` bytes, up to the first gap. With
/// `force_first`, the first record is included whatever its size. Returns the number of records included.
pub(crate) fn encode(records: &[LogRecord], limit: usize, force_first: bool, out: &mut Vec<u8>) -> usize {
    let Some(first) = records.first() else { return 0 };
    let (start, base_timestamp) = (out.len(), timestamp(first));
    let (mut count, mut max_timestamp, mut encoded) = (0, base_timestamp, Vec::new());
    out.resize(start + HEADER_LEN, 0);
    // An offset delta has only 32 bits, so a batch cannot span a gap.
    let consecutive = records.iter().zip(first.offset.get()..).take_while(|(stored, at)| stored.offset.get() == *at);
    for (stored, _) in consecutive {
        encoded.clear();
        encode_record(&stored.record, timestamp(stored) - base_timestamp, count, &mut encoded);
        let size = out.len() - start + varint::len(zigzag(encoded.len() as i64)) + encoded.len();
        if size > limit && !(force_first && count == 0) {
            break;
        }
        put_bytes(out, Some(&encoded));
        (count, max_timestamp) = (count + 1, max_timestamp.max(timestamp(stored)));
    }
    if count == 0 {
        out.truncate(start);
        return 0;
    }
    let timestamps = [base_timestamp, max_timestamp];
    BatchHeader { base_offset: first.offset, count, timestamps, attributes: 0, producer: -1 }.write(&mut out[start..]);
    count as usize
}

/// Appends a control batch that moves a consumer to `gap_end`: an abort marker at the gap's last offset. Clients skip
/// markers at both isolation levels. Not all of them would get past an empty batch.
pub(crate) fn encode_gap_marker(gap_end: Offset, out: &mut Vec<u8>) {
    // The key is version 0 and type 0 (abort). The value is version 0 and coordinator epoch 0.
    let marker =
        Record { key: Some(Bytes::from_static(&[0; 4])), value: Bytes::from_static(&[0; 6]), ..Record::default() };
    let mut encoded = Vec::new();
    encode_record(&marker, 0, 0, &mut encoded);
    let start = out.len();
    out.resize(start + HEADER_LEN, 0);
    put_bytes(out, Some(&encoded));
    let header = BatchHeader {
        base_offset: Offset(gap_end.get() - 1),
        count: 1,
        timestamps: [NO_TIMESTAMP; 2],
        attributes: TRANSACTIONAL_OR_CONTROL_BITS,
        producer: 0,
    };
    header.write(&mut out[start..]);
}

/// The fields in which fetched batches differ.
struct BatchHeader {
    base_offset: Offset,
    count: i32,
    /// The first and the highest.
    timestamps: [i64; 2],
    attributes: i16,
    /// Both the producer ID and its epoch; -1 = none.
    producer: i16,
}

impl BatchHeader {
    /// Fills in the header of a whole batch.
    fn write(&self, batch: &mut [u8]) {
        let length = batch.len() - LENGTH_FROM;
        let mut header = &mut *batch;
        header.put_u64(self.base_offset.get());
        header.put_u32(length as u32);
        // Without a leader epoch, consumers skip their check for truncation. They only ever see committed records.
        header.put_i32(-1);
        header.put_i8(MAGIC);
        // The checksum is filled in below.
        header.put_u32(0);
        header.put_i16(self.attributes);
        header.put_i32(self.count - 1);
        header.put_i64(self.timestamps[0]);
        header.put_i64(self.timestamps[1]);
        header.put_i64(self.producer.into());
        header.put_i16(self.producer);
        // There is no sequence number.
        header.put_i32(-1);
        header.put_i32(self.count);
        let checksum = crc32c::crc32c(&batch[CHECKSUM_FROM..]);
        batch[CHECKSUM_FROM - 4..CHECKSUM_FROM].copy_from_slice(&checksum.to_be_bytes());
    }
}

fn encode_record(record: &Record, timestamp_delta: i64, offset_delta: i32, out: &mut Vec<u8>) {
    out.push(0);
    varint::put(out, zigzag(timestamp_delta));
    varint::put(out, zigzag(offset_delta.into()));
    put_bytes(out, record.key.as_deref());
    put_bytes(out, (!record.value_is_null).then_some(&record.value));
    // A record from a Kafka producer has the header already.
    let has_header = || record.headers.iter().any(|header| header.name == IDEMPOTENCY_KEY_HEADER);
    let idempotency_key = record.idempotency_key.as_deref().filter(|_| !has_header());
    varint::put(out, zigzag(record.headers.len() as i64 + i64::from(idempotency_key.is_some())));
    for header in &record.headers {
        put_bytes(out, Some(header.name.as_bytes()));
        put_bytes(out, (!header.is_null).then_some(&header.value));
    }
    if idempotency_key.is_some() {
        put_bytes(out, Some(IDEMPOTENCY_KEY_HEADER.as_bytes()));
        put_bytes(out, idempotency_key);
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    varint::put(out, zigzag(bytes.map_or(-1, |bytes| bytes.len() as i64)));
    out.extend_from_slice(bytes.unwrap_or_default());
}

impl From<Malformed> for KafkaError {
    fn from(malformed: Malformed) -> Self {
        Self::new(ResponseError::InvalidRecord, malformed.0)
    }
}

impl From<BadRecord> for KafkaError {
    fn from(bad: BadRecord) -> Self {
        let is_too_large = matches!(bad, BadRecord::TooLarge(_) | BadRecord::BatchFull { .. });
        let kind = if is_too_large { ResponseError::MessageTooLarge } else { ResponseError::InvalidRecord };
        Self::new(kind, bad.to_string())
    }
}
