//! `kafka/clients/test_protocol.py` checks every API version against an independent encoder.

use std::io::Write;

use proptest::prelude::*;
use quorate_proto::batch::{BatchIdentity, BatchView, ClientTime, Record};
use quorate_proto::ids::Offset;
use quorate_proto::time::LogTime;
use quorate_proto::v1::Header;
use quorate_server::broker::LogRecord;

use super::records::{encode, encode_gap_marker, Decoder, GAP_MARKER_LEN, IDEMPOTENCY_KEY_HEADER};
use super::*;

fn stored(records: &[Record]) -> Vec<LogRecord> {
    let store = |(at, record): (u64, &Record)| LogRecord {
        offset: Offset(at),
        log_time: LogTime(5_000),
        record: record.clone(),
    };
    (0..).zip(records).map(store).collect()
}

fn kafka_batch(records: &[Record]) -> Vec<u8> {
    let mut batch = Vec::new();
    assert_eq!(encode(&stored(records), usize::MAX, false, &mut batch), records.len());
    batch
}

#[test]
fn a_batch_ends_at_a_gap_and_a_marker_takes_the_gaps_last_offset() {
    let mut records = stored(&vec![Record::default(); 3]);
    records[2].offset = Offset(1 << 32);
    assert_eq!(encode(&records, usize::MAX, false, &mut Vec::new()), 2);
    let mut marker = Vec::new();
    encode_gap_marker(Offset(1 << 32), &mut marker);
    assert_eq!((marker.len(), &marker[..8]), (GAP_MARKER_LEN, &u64::from(u32::MAX).to_be_bytes()[..]));
}

/// Replaces the records of a batch by compressed ones.
fn compressed(batch: &[u8], codec: u8, records: &[u8]) -> Vec<u8> {
    let mut batch = [&batch[..61], records].concat();
    let length = batch.len() as u32 - 12;
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] = codec;
    let checksum = crc32c::crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&checksum.to_be_bytes());
    batch
}

fn decode(batch: Vec<u8>) -> Result<Result<Vec<Record>, ResponseError>, Malformed> {
    Ok(Decoder::default().decode(batch.into())?.map_err(|error| error.kind).map(|batch| {
        let view = BatchView::parse(batch.records.finish(BatchIdentity::default())).expect("a valid batch");
        view.records().expect("it decompresses").map(|record| record.expect("a valid record")).collect()
    }))
}

fn record(value: impl Into<Bytes>) -> Record {
    Record { value: value.into(), timestamp: ClientTime(7_000), ..Record::default() }
}

fn header(name: &str, value: Option<&'static str>) -> Header {
    Header { name: name.to_owned(), value: value.unwrap_or_default().into(), is_null: value.is_none() }
}

fn frame(key: ApiKey, version: i16, body: &[u8]) -> Bytes {
    let tagged_fields: &[u8] = if key.request_header_version(version) >= 2 { &[0] } else { &[] };
    [&(key as i16).to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 1, 0, 0], tagged_fields, body].concat().into()
}

#[test]
fn nulls_empty_values_and_repeated_headers_survive_every_codec() {
    let headers = vec![header("a", Some("1")), header("a", None), header("a", Some(""))];
    let records = [
        Record { value_is_null: true, key: Some("".into()), ..record("") },
        Record { headers, timestamp: ClientTime(-3_000), ..record("") },
    ];
    let batch = kafka_batch(&records);
    let plain = &batch[61..];
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
    gzip.write_all(plain).and_then(|()| lz4.write_all(plain)).expect("they write to memory");
    let snappy = |bytes| snap::raw::Encoder::new().compress_vec(bytes).expect("it compresses");
    let block = |bytes| [&(snappy(bytes).len() as u32).to_be_bytes()[..], &snappy(bytes)].concat();
    let xerial = [b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec(), block(&plain[..5]), block(&plain[5..])].concat();
    for (codec, bytes) in [
        (0, plain.to_vec()),
        (1, gzip.finish().expect("it compresses")),
        (2, snappy(plain)),
        (2, xerial),
        (3, lz4.finish().expect("it compresses")),
        (4, zstd::bulk::compress(plain, 1).expect("it compresses")),
    ] {
        assert_eq!(decode(compressed(&batch, codec, &bytes)), Ok(Ok(records.to_vec())), "codec {codec}");
    }
}

#[test]
fn an_idempotency_key_travels_in_exactly_one_header() {
    let native = Record { idempotency_key: Some("pay-1".into()), ..record("v") };
    let from_kafka = Record { headers: vec![header(IDEMPOTENCY_KEY_HEADER, Some("pay-1"))], ..native.clone() };
    for record in [native, from_kafka.clone()] {
        assert_eq!(decode(kafka_batch(&[record])), Ok(Ok(vec![from_kafka.clone()])));
    }
    let empty = Record { headers: vec![header(IDEMPOTENCY_KEY_HEADER, Some(""))], ..record("v") };
    assert_eq!(decode(kafka_batch(&[empty])), Ok(Err(ResponseError::InvalidRecord)));
}

#[test]
fn a_large_batch_is_refused_and_a_bomb_ends_the_connection() {
    let batch = kafka_batch(&[record("v")]);
    let megabyte = zstd::bulk::compress(&vec![0; 1 << 20], 1).expect("it compresses");
    assert_eq!(decode(compressed(&batch, 4, &megabyte.repeat(4))), Ok(Err(ResponseError::MessageTooLarge)));
    assert!(decode(compressed(&batch, 4, &megabyte.repeat(100_000))).is_err());
    // A Snappy block that claims 4 GiB.
    assert!(decode(compressed(&batch, 2, b"\xff\xff\xff\xff\x0f")).is_err());
}

#[test]
fn a_damaged_or_transactional_batch_is_refused() {
    let batch = kafka_batch(&[record("value")]);
    let mut flipped = batch.clone();
    flipped[66] ^= 1;
    assert_eq!(decode(flipped), Ok(Err(ResponseError::CorruptMessage)));
    assert_eq!(decode(compressed(&batch, 0x10, &batch[61..])), Ok(Err(ResponseError::InvalidTxnState)));
    assert_eq!(decode(batch.repeat(2)), Ok(Err(ResponseError::InvalidRecord)));
}

#[test]
fn only_the_first_record_of_a_response_may_exceed_the_limit() {
    let records = stored(&[record(vec![0; 100]), record(vec![0; 100])]);
    let count = |limit, force_first| encode(&records, limit, force_first, &mut Vec::new());
    assert_eq!([count(1, false), count(1, true), count(200, false), count(300, false)], [0, 1, 1, 2]);
}

#[test]
fn a_huge_array_count_is_refused_before_anything_is_allocated() {
    for request in
        [frame(ApiKey::Metadata, 1, b"\x7f\xff\xff\xff"), frame(ApiKey::Metadata, 12, b"\xff\xff\xff\xff\x0f")]
    {
        assert_eq!(check_request(request), Err(Malformed("too many array elements").into()));
    }
}

#[test]
fn transactions_and_the_new_group_protocol_are_not_advertised() {
    for key in [ApiKey::AddPartitionsToTxn, ApiKey::EndTxn, ApiKey::TxnOffsetCommit, ApiKey::ConsumerGroupHeartbeat] {
        assert!(api_versions(false).api_keys.iter().all(|api| api.api_key != key as i16));
        assert_eq!(check_request(frame(key, 0, &[])), Err(BadRequest::Unsupported(key as i16, 0)));
    }
}

proptest! {
    #[test]
    fn no_request_body_causes_a_panic(
        api in prop::sample::select(APIS.iter().collect::<Vec<_>>()),
        version in 0..17_i16,
        body in prop::collection::vec(prop_oneof![4 => 0..3_u8, 1 => any::<u8>()], 0..80),
    ) {
        let _ = check_request(frame(api.key, version, &body));
    }

    #[test]
    fn no_records_cause_a_panic(codec in 0..6_u8, records in prop::collection::vec(any::<u8>(), 0..60)) {
        let _ = decode(compressed(&kafka_batch(&[record("v")]), codec, &records));
    }
}
