//! Golden tests: the encoders still write the bytes of format version 1, and the decoders still read them.

#![allow(clippy::unwrap_used)] // A panic is how a test fails.

use bytes::Bytes;
use quorate_proto::batch::{
    BatchBuilder, BatchIdentity, BatchOptions, Origin, Record, StoredBatchView, StoredPrefix, Suppressed,
};
use quorate_proto::entry::{BatchMeta, EntryBuilder, EntryTime, EntryView, KeyToResolve};
use quorate_proto::file_header::{FileHeader, FileKind};
use quorate_proto::hash::{key_hash, payload_hash};
use quorate_proto::ids::{LogIndex, NodeId, Offset, OperationId, ProducerEpoch, ProducerId, Sequence, Term};
use quorate_proto::key_run::{self, KeyItem, KeyRun};
use quorate_proto::time::LogTime;

const TIME: LogTime = LogTime(1_700_000_000_000_000);

fn sample(name: &str) -> Bytes {
    let text = include_str!("golden_v1.txt");
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} "))).expect("every name has a line");
    (0..line.len() / 2).map(|i| u8::from_str_radix(&line[2 * i..2 * i + 2], 16).unwrap()).collect::<Vec<_>>().into()
}

#[track_caller]
fn same(name: &str, written: &[u8]) {
    let hex: String = written.iter().map(|byte| format!("{byte:02x}")).collect();
    assert!(sample(name) == written, "{name} is written differently now:\n{name} {hex}");
}

fn batch() -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in [&b"buy 100"[..], b"sell 100"] {
        let record = Record {
            key: Some(Bytes::from_static(b"AAPL")),
            value: Bytes::from_static(value),
            idempotency_key: Some(Bytes::copy_from_slice(value)),
            ..Record::default()
        };
        builder.push(&record).unwrap();
    }
    let identity = BatchIdentity { producer: ProducerId(9), epoch: ProducerEpoch(1), base_sequence: Sequence(4) };
    builder.finish(identity)
}

#[test]
fn entries_match_their_samples() {
    let meta = BatchMeta {
        principal: Bytes::from_static(b"anonymous@127.0.0.1"),
        client_id: Bytes::from_static(b"gw-3"),
        connection: 5,
        operation: OperationId(6),
        received: TIME,
        leader: NodeId(2),
        ..BatchMeta::default()
    };
    let mut builder = EntryBuilder::new();
    builder.push(meta.clone(), batch());
    let time = EntryTime { log_time: TIME, clock_jumped: true, jump_accepted: false };
    same("entry", &builder.finish(time));
    same("trim", &EntryBuilder::trim(Offset(77), TIME));
    let asked = KeyToResolve { key: key_hash(b"k"), created_at: TIME };
    same("resolve", &EntryBuilder::resolve(&[(meta.clone(), asked)], TIME));
    let read = EntryView::parse(sample("entry")).unwrap();
    assert_eq!(read.time(), time);
    assert_eq!(read.batches().next().map(|part| (part.meta, part.batch)), Some((meta, batch())));
}

#[test]
fn stored_batches_match_their_samples() {
    let mut suppressed = Suppressed::default();
    suppressed.mark(0);
    let body = batch();
    let prefix = StoredPrefix {
        base_offset: Offset(1000),
        epoch: Term(3),
        log_time: TIME,
        count: 2,
        visible: 1,
        body_len: body.len() as u32,
    };
    let origin = Origin { principal: b"anonymous@127.0.0.1", client_id: b"gw-3", received: TIME, leader: NodeId(2) };
    same("stored", &[prefix.encode(&suppressed, &origin), body].concat());
    let (read, rest) = StoredBatchView::parse(&sample("stored")).unwrap();
    assert!(rest.is_empty());
    assert_eq!(read.origin(), origin);
    let records: Vec<_> = read.records().unwrap().map(Result::unwrap).collect();
    assert_eq!(records.len(), 1);
    assert_eq!((records[0].0, &records[0].1.value[..]), (Offset(1000), &b"sell 100"[..]));
}

#[test]
fn key_runs_and_file_headers_match_their_samples() {
    let item = KeyItem { key: key_hash(b"k"), payload: payload_hash(Some(b"AAPL"), b"buy 100"), offset: Offset(8) };
    same("keys", &key_run::encode(LogIndex(12), TIME, &[item]));
    assert_eq!(KeyRun::parse(&sample("keys")).unwrap().0.items().next(), Some(item));
    for kind in FileKind::ALL {
        let name = format!("{kind:?}");
        same(&name, &FileHeader::current(kind).encode());
        assert!(FileHeader::parse(kind, &sample(&name)).is_ok());
    }
}
