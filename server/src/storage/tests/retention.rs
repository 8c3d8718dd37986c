//! Deleting segments below the low watermark, and key runs that have left the key window (protocol W6).

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quorate_node_core::node::effect::AppliedEntry;
use quorate_node_core::node::retention::ClosedSegment;
use quorate_proto::hash::{KeyHash, PayloadHash};
use quorate_proto::ids::{LogIndex, Offset, Term};
use quorate_proto::internal::PartitionState;
use quorate_proto::key_run::{self, KeyItem};
use quorate_proto::time::LogTime;

use super::{create, entry, next, read_all, ten, thread, ReadBlocks, GROUP};
use crate::storage::partition::PartitionFiles;
use crate::storage::trash::Trash;
use crate::storage::{StorageError, StorageNotice};

/// A state machine that needs the records from `low` on, and the key runs from the entry `runs` on.
fn state(low: u64, runs: u64) -> Bytes {
    let state = PartitionState {
        schema: 1,
        low_watermark: low,
        key_count: u64::from(runs > 0),
        key_runs_from: runs,
        ..PartitionState::default()
    };
    state.encode_to_vec().into()
}

fn names(dir: &Path, extension: &str) -> Vec<u64> {
    let generation = dir.join(GROUP.get().to_string()).join(format!("{:020}", 0));
    let entries = std::fs::read_dir(generation).unwrap().map(|entry| entry.unwrap().path());
    let wanted = entries.filter(|path| path.extension().is_some_and(|found| found == extension));
    let mut numbers: Vec<u64> =
        wanted.map(|path| path.file_stem().unwrap().to_str().unwrap().parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

/// A partition with ten entries in several segments.
fn filled(dir: &Path) -> PartitionFiles {
    let mut files = create(dir);
    ten().chunks(2).for_each(|two| files.append(two).unwrap());
    files
}

#[test]
fn expired_segments_are_deleted_only_after_a_durable_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let mut trash = Trash::open(dir.path(), Arc::default()).unwrap();
    let mut files = filled(dir.path());
    let all = names(dir.path(), "segment");
    assert!(all.len() >= 3, "{all:?}");
    let old = files.checkpoint(LogIndex(15), Term(2), state(0, 0)).unwrap();
    // The low watermark is inside the second segment, so that segment stays.
    let low = all[1] + 1;
    let new = files.checkpoint(LogIndex(16), Term(2), state(low, 0)).unwrap();
    assert_eq!(new.segments.len(), all.len() - 1);
    assert_eq!(names(dir.path(), "segment"), all, "a restart may still need them");
    assert!(matches!(files.read(Offset(0), 1), Err(StorageError::BelowFirst { first, .. }) if first == all[1]));
    files.on_checkpoint_durable(LogIndex(15), &mut trash).unwrap();
    assert_eq!(names(dir.path(), "segment"), all, "that checkpoint lists them");
    drop(files);
    // Crash once before the newer checkpoint is durable, and once after.
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, old, 600).unwrap();
    assert_eq!(read_all(&mut files, 0).len(), 10);
    files.checkpoint(LogIndex(16), Term(2), state(low, 0)).unwrap();
    files.on_checkpoint_durable(LogIndex(16), &mut trash).unwrap();
    assert_eq!(names(dir.path(), "segment"), all[1..]);
    drop(files);
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, new, 600).unwrap();
    assert_eq!(read_all(&mut files, low), read_all(&mut files, all[1]));
    files.append(&[entry(17, 20, 2, 100)]).unwrap();
    assert_eq!(read_all(&mut files, 18), [18, 20]);
}

#[test]
fn offsets_continue_after_all_records_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let mut trash = Trash::open(dir.path(), Arc::default()).unwrap();
    let mut files = filled(dir.path());
    files.roll().unwrap();
    let empty = files.checkpoint(LogIndex(16), Term(2), state(20, 0)).unwrap();
    files.on_checkpoint_durable(LogIndex(16), &mut trash).unwrap();
    assert!(names(dir.path(), "segment").is_empty());
    assert!(read_all(&mut files, 20).is_empty());
    drop(files);
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, empty, 600).unwrap();
    assert_eq!(files.offset_at(LogTime(1)).unwrap(), Offset(20));
    files.append(&[entry(17, 20, 2, 100)]).unwrap();
    assert_eq!(read_all(&mut files, 20), [20]);
    assert_eq!(names(dir.path(), "segment"), [20]);
}

#[test]
fn a_survey_reports_ends_sizes_and_times_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    let timed = |i: u64| AppliedEntry { log_time: LogTime(1_000 + i.cast_signed()), ..entry(6 + i, 2 * i, 2, 100) };
    assert_eq!(files.survey(Offset(0), Offset(0)).unwrap(), Default::default());
    (0..4).for_each(|i| files.append(&[timed(i)]).unwrap());
    files.roll().unwrap();
    files.roll().unwrap();
    (4..6).for_each(|i| files.append(&[timed(i)]).unwrap());
    let held = files.survey(Offset(3), Offset(3)).unwrap();
    let closed: Vec<_> = held.closed.iter().map(|s: &ClosedSegment| (s.end, s.newest)).collect();
    assert_eq!(closed.last(), Some(&(Offset(8), LogTime(1_003))));
    assert_eq!(held.active.map(|(since, _)| since), Some(LogTime(1_004)));
    assert_eq!(held.oldest, Some(LogTime(1_001)), "the record at 3 is in the second entry");
    assert_eq!(held.bytes, held.closed.iter().map(|s| s.bytes).sum::<u64>() + held.active.unwrap().1);
    let checkpoint = files.checkpoint(LogIndex(11), Term(2), state(0, 0)).unwrap();
    drop(files);
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, checkpoint, 600).unwrap();
    assert_eq!(files.survey(Offset(3), Offset(3)).unwrap(), held);
    assert_eq!(files.survey(Offset(12), Offset(12)).unwrap().oldest, None, "nothing is there yet");
    let checkpoint = files.checkpoint(LogIndex(11), Term(2), state(0, 0)).unwrap();
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, checkpoint, 600).unwrap();
    files.roll().unwrap();
    assert_eq!(names(dir.path(), "index"), names(dir.path(), "segment"), "even an unread segment gets an index");
}

#[test]
fn the_startup_survey_reads_only_the_first_entry_of_the_open_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 1 << 20).unwrap();
    let timed = |i: u64| AppliedEntry { log_time: LogTime(1_000 + i.cast_signed()), ..entry(6 + i, 2 * i, 2, 100) };
    files.append(&[timed(0)]).unwrap();
    let first = files.survey(Offset(0), Offset(0)).unwrap().bytes;
    files.append(&[timed(1), timed(2)]).unwrap();
    let checkpoint = files.checkpoint(LogIndex(8), Term(2), state(0, 0)).unwrap();
    let path = files.snapshot().unwrap().1.remove(0).path;
    drop(files);
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[usize::try_from(first).unwrap()..].fill(0);
    std::fs::write(&path, bytes).unwrap();
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, checkpoint, 1 << 20).unwrap();
    assert_eq!(files.survey(Offset(0), Offset(0)).unwrap().oldest, Some(LogTime(1_000)));
    assert!(files.survey(Offset(2), Offset(2)).is_err(), "reading the other entries finds the damage");
}

/// A key run of more than 8 MiB, which fills a file.
fn large_run(index: u64) -> AppliedEntry {
    let item =
        |n: u64| KeyItem { key: KeyHash(((index << 32) | n).into()), payload: PayloadHash(n), offset: Offset(n) };
    let items: Vec<KeyItem> = (0..270_000).map(item).collect();
    let keys = key_run::encode(LogIndex(index), LogTime(77), &items);
    AppliedEntry { keys, ..entry(index, 2 * (index - 6), 2, 10) }
}

#[test]
fn expired_key_runs_are_deleted_and_the_others_load_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let mut trash = Trash::open(dir.path(), Arc::default()).unwrap();
    let mut files = create(dir.path());
    (6..10).for_each(|index| files.append(&[large_run(index)]).unwrap());
    assert_eq!(names(dir.path(), "keys"), [0, 1, 2, 3]);
    let checkpoint = files.checkpoint(LogIndex(9), Term(2), state(0, 8)).unwrap();
    files.on_checkpoint_durable(LogIndex(9), &mut trash).unwrap();
    assert_eq!(names(dir.path(), "keys"), [2, 3], "the window begins with the run of entry 8");
    drop(files);
    let (_, runs) = PartitionFiles::open_after(dir.path(), GROUP, checkpoint.clone(), 600, LogIndex(8)).unwrap();
    assert_eq!(runs.len(), 1, "a file of keys that the index holds is not read");
    let (mut files, runs) = PartitionFiles::open(dir.path(), GROUP, checkpoint, 600).unwrap();
    assert_eq!(runs.len(), 2);
    // The key window is empty. The newest file stays, to preserve the numbering.
    files.checkpoint(LogIndex(10), Term(2), state(0, 0)).unwrap();
    files.on_checkpoint_durable(LogIndex(10), &mut trash).unwrap();
    assert_eq!(names(dir.path(), "keys"), [3]);
    files.append(&[large_run(11)]).unwrap();
    assert_eq!(names(dir.path(), "keys"), [3, 4]);
}

#[test]
fn the_thread_surveys_rolls_and_removes_a_whole_partition() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, received, thread) = thread(dir.path());
    handle.open(GROUP);
    handle.append(GROUP, ten()[..2].to_vec(), &Arc::default());
    handle.roll(GROUP);
    handle.survey(GROUP, Offset(0), Offset(0));
    let StorageNotice::Surveyed { group, usage: held } = next(&received) else { panic!("a survey") };
    assert_eq!((group, held.closed.len(), held.active), (GROUP, 1, None));
    handle.remove(GROUP);
    assert!(matches!(next(&received), StorageNotice::Removed { group } if group == GROUP));
    assert!(!dir.path().join(GROUP.get().to_string()).exists());
    // Late commands for a removed group are ignored.
    handle.checkpoint_durable(GROUP, LogIndex(15));
    handle.survey(GROUP, Offset(0), Offset(0));
    handle.stop();
    thread.join().unwrap();
    assert!(received.try_recv().is_err());
}
