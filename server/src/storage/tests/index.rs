//! The segment index: lookups by offset and time, and rebuilding an invalid index.

use bytes::Bytes;
use quorate_node_core::node::effect::AppliedEntry;
use quorate_proto::ids::{LogIndex, Offset, Term};
use quorate_proto::time::LogTime;

use super::{entry, newest, ten, ReadBlocks, GROUP};
use crate::storage::partition::PartitionFiles;

/// Ten entries of two records each, one per second from second 1. Entries 4 and 5 have the same time.
fn timed() -> Vec<AppliedEntry> {
    let second = |i: u64| i64::try_from(if i == 5 { 4 } else { i } + 1).unwrap() * 1_000_000;
    ten().into_iter().zip(0..).map(|(entry, i)| AppliedEntry { log_time: LogTime(second(i)), ..entry }).collect()
}

/// The offset of the first record at or after `time`, found by a linear scan.
fn by_linear_scan(entries: &[AppliedEntry], time: LogTime) -> Offset {
    let first = entries.iter().find(|entry| entry.log_time >= time);
    first.map_or(Offset(20), |entry| entry.batches[0].base_offset)
}

#[test]
fn time_lookups_work_in_all_segments_and_after_a_restart() {
    for segment_bytes in [300, 600, 1 << 20] {
        let dir = tempfile::tempdir().unwrap();
        let mut files = PartitionFiles::create(dir.path(), GROUP, segment_bytes).unwrap();
        assert_eq!(files.offset_at(LogTime(5)).unwrap(), Offset(0), "nothing is there yet");
        for entry in timed() {
            files.append(&[entry]).unwrap();
        }
        let checkpoint = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
        let instants = (0..12).flat_map(|s| [s * 1_000_000 - 1, s * 1_000_000, s * 1_000_000 + 1]).map(LogTime);
        let right: Vec<_> = instants.map(|at| (at, by_linear_scan(&timed(), at))).collect();
        for (at, offset) in &right {
            assert_eq!(files.offset_at(*at).unwrap(), *offset, "{at:?}, segments of {segment_bytes}");
        }
        drop(files);
        let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, checkpoint, segment_bytes).unwrap();
        for (at, offset) in &right {
            assert_eq!(files.offset_at(*at).unwrap(), *offset, "{at:?} after a start, segments of {segment_bytes}");
        }
    }
}

#[test]
fn a_missing_damaged_or_mismatched_index_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    // Enough entries for many index points, so that a wrong point would give a wrong result.
    let many: Vec<_> = (0..200).map(|i| entry(6 + i, 2 * i, 2, 4_000)).collect();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 400_000).unwrap();
    for entry in &many {
        files.append(std::slice::from_ref(entry)).unwrap();
    }
    let checkpoint = files.checkpoint(LogIndex(205), Term(2), Bytes::new()).unwrap();
    drop(files);
    let path = newest(dir.path(), "index");
    let segment = path.with_extension("segment");
    let length = std::fs::metadata(&segment).unwrap().len();
    let intact = std::fs::read(&path).unwrap();
    let points = (intact.len() - 48) / 24;
    assert!(points > 8, "{points}");
    let file = std::fs::File::open(&segment).unwrap();
    let made = |bytes: Option<&[u8]>| {
        let _ = std::fs::remove_file(&path);
        if let Some(bytes) = bytes {
            std::fs::write(&path, bytes).unwrap();
        }
        crate::storage::segment::index::Index::load_or_build(&file, &segment, length, true).unwrap()
    };
    let right = made(None);
    assert_eq!(right, made(Some(&intact)));
    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 1 << (at % 8);
        assert_eq!(made(Some(&damaged)), right, "damage at byte {at} went unnoticed");
        assert_eq!(made(Some(&intact[..at])), right, "truncation at {at} went unnoticed");
    }
    std::fs::write(&path, &intact).unwrap();
    // An index for another segment length is ignored.
    let entry = u64::try_from(
        crate::storage::segment::frame::HEADER_LEN + crate::storage::segment::frame::ROW_LEN + 3 + 8 + 4_000,
    )
    .unwrap();
    let shorter =
        crate::storage::segment::index::Index::load_or_build(&file, &segment, length - 20 * entry, false).unwrap();
    assert!(shorter.len() < right.len());
    // The index survives a restart, and reads find every offset with it.
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, checkpoint, 400_000).unwrap();
    assert!(path.exists());
    for offset in [0, 1, 199, 200, 398] {
        let found = files.read(Offset(offset), 1).unwrap();
        assert_eq!(found.next, Some(Offset(offset / 2 * 2 + 2)));
    }
}

#[test]
fn an_index_that_points_beyond_its_segment_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 600).unwrap();
    files.append(&ten()).unwrap();
    let checkpoint = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let first = newest(dir.path(), "segment").with_file_name(format!("{:020}.segment", 0));
    let mut index = crate::storage::segment::index::Index::default();
    index.add(Offset(0), LogTime(77), 32);
    index.add(Offset(2), LogTime(77), 1 << 60);
    index.store(&first, checkpoint.segments[0].length);
    assert_eq!(files.read(Offset(0), 1).unwrap().next, Some(Offset(2)));
}
