//! Record batches, as a node receives them from a producer, and stored batches, as a consumer receives them.

#![no_main]

use quorate_fuzz::{checks, repair, samples};
use quorate_proto::batch::{with_identity, BatchBuilder, BatchOptions, BatchView, Codec, Record};
use quorate_proto::entry::{BatchMeta, EntryBuilder, EntryView};
use quorate_proto::ids::{LogIndex, Term};

quorate_fuzz::target!(seeds, run);

fn seeds() -> Vec<Vec<u8>> {
    let published = [Codec::None, Codec::Lz4, Codec::Zstd].map(|codec| samples::batch(codec, 0, "key").to_vec());
    let stored = samples::partition().1.into_iter().flat_map(|entry| entry.batches);
    stored.map(|batch| [batch.prefix, batch.body].concat()).chain(published).collect()
}

fn run(input: &[u8]) {
    let bytes = repair::copy(input, repair::batches);
    checks::read_stored_batches(bytes.clone());
    let Ok(batch) = BatchView::parse(bytes) else { return };
    assert_eq!(batch.descriptors().count(), batch.count() as usize);
    assert_eq!(with_identity(batch.bytes(), batch.header().identity).as_ref(), Ok(batch.bytes()));
    check_apply(&batch);
    if let Ok(records) = batch.records().and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        assert_eq!(records.len(), batch.count() as usize);
        check_round_trip(&batch, &records);
    }
}

/// A batch that the leader accepts must not stop a replica, and neither must its retry.
fn check_apply(batch: &BatchView) {
    let mut builder = EntryBuilder::new();
    builder.push(BatchMeta::default(), batch.bytes().clone());
    let entry = EntryView::parse(builder.finish(samples::NOW)).expect("the entry is valid");
    let mut partition = samples::empty_partition();
    for index in [LogIndex(1), LogIndex(2)] {
        let _ = partition.admit(batch.header(), &Default::default());
        for stored in partition.apply(index, Term(1), &entry).expect("a valid batch can be applied").entry.batches {
            checks::read_stored_batches([stored.prefix, stored.body].concat().into());
        }
    }
}

fn check_round_trip(batch: &BatchView, records: &[Record]) {
    let mut builder = BatchBuilder::new(BatchOptions { codec: batch.header().codec, ..BatchOptions::default() });
    if records.iter().any(|record| builder.push(record).is_err()) {
        return;
    }
    let again = BatchView::parse(builder.finish(batch.header().identity)).expect("the builder's batch is valid");
    let decoded: Vec<_> = again.records().and_then(Iterator::collect).expect("the builder's records are valid");
    // An empty idempotency key counts as none.
    let normalized = |record: &Record| Record {
        idempotency_key: record.idempotency_key.clone().filter(|key| !key.is_empty()),
        ..record.clone()
    };
    assert!(decoded.iter().map(normalized).eq(records.iter().map(normalized)), "{records:?} became {decoded:?}");
}
