//! Blocks: their boundaries are stable, damage is detected, and views are valid only while their segment exists.

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, Offset, Term};

use super::{empty, entry, newest, ten, ReadBlocks, GROUP};
use crate::storage::partition::PartitionFiles;
use crate::storage::{BufferPool, SegmentView, StorageError, BLOCK_BYTES};

/// Reads every block, and returns its length and end offset.
fn spans(view: &SegmentView) -> Vec<(u64, Offset)> {
    let blocks = (0..).map_while(|number| view.block(number));
    let ends = blocks.map(|id| {
        let block = view.read(id, &BufferPool::default()).unwrap();
        let (_, end) = block.batches(Offset(0), usize::MAX, true).unwrap();
        (id.length(), end)
    });
    ends.collect()
}

#[test]
fn blocks_hold_whole_entries_and_keep_their_boundaries() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 64 << 20).unwrap();
    let append = |files: &mut PartitionFiles, from: u64, to: u64| {
        (from..to).for_each(|i| files.append(&[entry(6 + i, 2 * i, 2, 20_000)]).unwrap());
    };
    append(&mut files, 0, 100);
    let before = files.segment(Offset(0)).unwrap().unwrap();
    append(&mut files, 100, 150);
    let after = files.segment(Offset(0)).unwrap().unwrap();
    assert!((before.closed, after.closed, before.end, after.end) == (false, false, Offset(200), Offset(300)));
    let (early, late) = (spans(&before), spans(&after));
    assert_eq!(early[..early.len() - 1], late[..early.len() - 1], "only the last one grew");
    assert!(late[..late.len() - 1].iter().all(|(length, _)| (BLOCK_BYTES..2 * BLOCK_BYTES).contains(length)));
    assert_eq!(late.last().unwrap().1, Offset(300));
    for offset in (0..300).map(Offset) {
        let right = late.iter().position(|(_, end)| offset < *end).unwrap();
        assert_eq!(after.block_of(offset), right, "{offset}");
    }
    // An index that is rebuilt after a restart gives the same block boundaries.
    let checkpoint = files.checkpoint(LogIndex(155), Term(2), Bytes::new()).unwrap();
    let (mut again, _) = PartitionFiles::open(dir.path(), GROUP, checkpoint, 64 << 20).unwrap();
    assert_eq!(spans(&again.segment(Offset(7)).unwrap().unwrap()), late);
}

#[test]
fn a_read_returns_whole_batches_within_its_limit_or_just_one() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 1 << 20).unwrap();
    let entries: Vec<_> = ten().into_iter().flat_map(|entry| [empty(entry.index.get()), entry]).collect();
    for (entry, index) in entries.into_iter().zip(6..) {
        files.append(&[quorate_node_core::node::effect::AppliedEntry { index: LogIndex(index), ..entry }]).unwrap();
    }
    let view = files.segment(Offset(0)).unwrap().unwrap();
    let block = view.read(view.block(0).unwrap(), &BufferPool::default()).unwrap();
    let answer =
        |offset, max, one| block.batches(Offset(offset), max, one).map(|(bytes, next)| (bytes.len(), next.get()));
    let batch = 3 + 8 + 100;
    assert_eq!(answer(0, 3 * batch, false), Some((3 * batch, 6)));
    assert_eq!(answer(3, 3 * batch - 1, false), Some((2 * batch, 6)), "the batch that holds the offset comes whole");
    assert_eq!(answer(4, batch - 1, false), None);
    assert_eq!(answer(4, batch - 1, true), Some((batch, 6)));
    assert_eq!(answer(19, usize::MAX, true), Some((batch, 20)));
    assert_eq!(answer(20, usize::MAX, true), None);
    assert!(block.ends_by(Offset(20)) && !block.ends_by(Offset(19)));
}

#[test]
fn views_become_invalid_when_their_segment_is_dropped_or_invalidated() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 600).unwrap();
    ten().into_iter().for_each(|entry| files.append(&[entry]).unwrap());
    let view = files.segment(Offset(0)).unwrap().unwrap();
    assert!(view.closed && view.valid());
    assert_eq!(files.read(view.end, 1).unwrap().next, Some(view.end.next().next()), "the next segment continues there");
    files.invalidate_views();
    assert!(!view.valid());
    let view = files.segment(Offset(0)).unwrap().unwrap();
    assert!(view.valid());
    drop(files);
    assert!(!view.valid());
}

#[test]
fn a_damaged_or_truncated_block_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 1 << 20).unwrap();
    files.append(&ten()).unwrap();
    let view = files.segment(Offset(0)).unwrap().unwrap();
    let path = newest(dir.path(), "segment");
    let intact = std::fs::read(&path).unwrap();
    let read = || view.read(view.block(0).unwrap(), &BufferPool::default());
    assert!(read().is_ok());
    let last = intact.len() - 1;
    let flipped = [&intact[..last], &[intact[last] ^ 1]].concat();
    for damaged in [&flipped[..], &intact[..last]] {
        std::fs::write(&path, damaged).unwrap();
        assert!(matches!(read(), Err(StorageError::Corrupt { .. })));
    }
}
