//! The storage on a real directory. Checkpointed data survives any stop, and later data is discarded.

use std::io::{Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{mpsc, Arc};
use std::time::Duration;

use bytes::Bytes;
use quorate_node_core::node::effect::{AppliedEntry, StoredBatch};
use quorate_proto::ids::{LogIndex, Offset, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::LogTime;

use super::partition::PartitionFiles;
use super::*;

mod block;
mod damage;
mod index;
mod object;
mod retention;
mod snapshots;
mod verify;

const GROUP: RaftGroupId = RaftGroupId(9);

/// Entry `index`, with one batch of `records` records from `base` on. The body starts with the base offset.
fn entry(index: u64, base: u64, records: u64, body: usize) -> AppliedEntry {
    let mut bytes = base.to_le_bytes().to_vec();
    bytes.resize(8 + body, 0xab);
    AppliedEntry {
        index: LogIndex(index),
        term: Term(2),
        log_time: LogTime(77),
        batches: vec![StoredBatch {
            base_offset: Offset(base),
            end_offset: Offset(base + records),
            prefix: Bytes::from_static(b"<p>"),
            body: bytes.into(),
        }],
        keys: Bytes::from(index.to_le_bytes().to_vec()),
        digest: Default::default(),
    }
}

fn empty(index: u64) -> AppliedEntry {
    AppliedEntry { batches: Vec::new(), keys: Bytes::new(), ..entry(index, 0, 0, 0) }
}

/// Ten entries of two records each, offsets 0..20.
fn ten() -> Vec<AppliedEntry> {
    (0..10).map(|i| entry(6 + i, 2 * i, 2, 100)).collect()
}

fn create(dir: &Path) -> PartitionFiles {
    PartitionFiles::create(dir, GROUP, 600).unwrap()
}

/// Stored batches, one after the other, and the offset after them.
#[derive(Debug, Default)]
struct Found {
    bytes: Vec<u8>,
    next: Option<Offset>,
}

/// Reads block by block, as a catch-up reader does.
trait ReadBlocks {
    fn segment_at(&mut self, offset: Offset) -> Result<Option<SegmentView>, StorageError>;

    fn read(&mut self, offset: Offset, max: usize) -> Result<Found, StorageError> {
        let (mut found, mut at) = (Found::default(), offset);
        while let Some(view) = self.segment_at(at)? {
            let block = view.read(view.block(view.block_of(at)).expect("it is there"), &BufferPool::default())?;
            let remaining = max.saturating_sub(found.bytes.len());
            let Some((bytes, next)) = block.batches(at, remaining, found.next.is_none()) else { break };
            found.bytes.extend_from_slice(&bytes);
            found.next = Some(next);
            at = next;
        }
        Ok(found)
    }
}

impl ReadBlocks for PartitionFiles {
    fn segment_at(&mut self, offset: Offset) -> Result<Option<SegmentView>, StorageError> {
        self.segment(offset)
    }
}

impl ReadBlocks for StorageHandle {
    fn segment_at(&mut self, offset: Offset) -> Result<Option<SegmentView>, StorageError> {
        self.segment(GROUP, offset)
    }
}

fn bases(found: &Found) -> Vec<u64> {
    found.bytes.chunks(3 + 8 + 100).map(|b| u64::from_le_bytes(b[3..11].try_into().unwrap())).collect()
}

fn read_all(files: &mut PartitionFiles, from: u64) -> Vec<u64> {
    let mut at = Offset(from);
    let mut all = Vec::new();
    loop {
        let found = files.read(at, 250).unwrap();
        let Some(next) = found.next else { return all };
        all.extend(bases(&found));
        at = next;
    }
}

#[test]
fn reads_cross_segments_without_gaps() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    for entry in ten() {
        files.append(&[entry]).unwrap();
    }
    let checkpoint = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    assert!(checkpoint.segments.len() > 2, "{checkpoint:?}");
    assert_eq!(read_all(&mut files, 0), [0, 2, 4, 6, 8, 10, 12, 14, 16, 18]);
    assert_eq!(read_all(&mut files, 5), [4, 6, 8, 10, 12, 14, 16, 18], "the batch that holds the offset comes whole");
    assert!(read_all(&mut files, 20).is_empty());
}

#[test]
fn a_large_batch_is_returned_alone_and_never_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 1 << 20).unwrap();
    files.append(&[entry(6, 0, 1, 10), entry(7, 1, 1, 700_000), entry(8, 2, 1, 10)]).unwrap();
    let first = files.read(Offset(0), 1_000).unwrap();
    assert_eq!(first.next, Some(Offset(1)));
    let second = files.read(Offset(1), 1_000).unwrap();
    assert_eq!((second.next, second.bytes.len()), (Some(Offset(2)), 700_011));
}

#[test]
fn entries_without_records_are_kept_and_not_served() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    files.append(&[empty(6), entry(7, 0, 2, 100), empty(8), entry(9, 2, 2, 100)]).unwrap();
    assert_eq!(read_all(&mut files, 0), [0, 2]);
}

#[test]
fn recovery_keeps_checkpointed_data_and_truncates_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    files.append(&ten()[..4]).unwrap();
    let checkpoint = files.checkpoint(LogIndex(9), Term(2), Bytes::from_static(b"state")).unwrap();
    // A crash leaves these uncheckpointed entries in the files, some in a segment that the checkpoint does not list.
    for entry in &ten()[4..] {
        files.append(std::slice::from_ref(entry)).unwrap();
    }
    drop(files);
    let stored = Checkpoint::from_bytes(checkpoint.to_bytes(), dir.path()).unwrap();
    let (mut files, keys) = PartitionFiles::open(dir.path(), GROUP, stored, 600).unwrap();
    assert_eq!(read_all(&mut files, 0), [0, 2, 4, 6]);
    let known: Vec<u64> = keys.iter().map(|k| u64::from_le_bytes(k[..].try_into().unwrap())).collect();
    assert_eq!(known, [6, 7, 8, 9]);
    // The log replays from the checkpoint; entries up to it may come again.
    files.append(&ten()[2..]).unwrap();
    assert_eq!(read_all(&mut files, 0), [0, 2, 4, 6, 8, 10, 12, 14, 16, 18]);
}

#[test]
fn a_checkpoint_whose_bytes_are_missing_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    files.append(&ten()).unwrap();
    let checkpoint = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    drop(files);
    let path = newest(dir.path(), "segment");
    let length = std::fs::metadata(&path).unwrap().len();
    std::fs::File::options().write(true).open(&path).unwrap().set_len(length - 1).unwrap();
    let error = PartitionFiles::open(dir.path(), GROUP, checkpoint, 600).unwrap_err();
    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
}

#[test]
fn a_flipped_bit_anywhere_in_a_segment_is_never_served() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = PartitionFiles::create(dir.path(), GROUP, 1 << 20).unwrap();
    files.append(&[entry(6, 0, 2, 40), entry(7, 2, 2, 40)]).unwrap();
    let checkpoint = files.checkpoint(LogIndex(7), Term(2), Bytes::new()).unwrap();
    let path = newest(dir.path(), "segment");
    let intact = std::fs::read(&path).unwrap();
    let good = files.read(Offset(0), 1 << 20).unwrap().bytes;
    drop(files);
    for at in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[at] ^= 1 << (at % 8);
        std::fs::write(&path, &damaged).unwrap();
        let read = PartitionFiles::open(dir.path(), GROUP, checkpoint.clone(), 1 << 20)
            .and_then(|(mut files, _)| files.read(Offset(0), 1 << 20));
        match read {
            Err(StorageError::Corrupt { .. }) => {}
            Ok(found) => assert_eq!(found.bytes, good, "byte {at} was served damaged"),
            Err(other) => panic!("byte {at}: {other}"),
        }
    }
}

#[test]
fn a_damaged_key_run_is_noticed_at_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    files.append(&ten()).unwrap();
    let checkpoint = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    drop(files);
    let path = newest(dir.path(), "keys");
    let mut run = std::fs::File::options().write(true).open(&path).unwrap();
    run.seek(SeekFrom::Start(45)).unwrap();
    run.write_all(b"x").unwrap();
    assert!(matches!(
        PartitionFiles::open(dir.path(), GROUP, checkpoint, 600).unwrap_err(),
        StorageError::Corrupt { .. }
    ));
}

#[test]
fn a_newer_checkpoint_schema_is_refused_by_number() {
    let mut checkpoint = Checkpoint::at(LogIndex(1), Term(1), Bytes::new());
    checkpoint.schema = 7;
    let error = Checkpoint::from_bytes(checkpoint.to_bytes(), Path::new("5")).unwrap_err();
    assert!(matches!(error, StorageError::NewerFormat { .. }) && error.to_string().contains("schema 7"), "{error}");
}

#[test]
fn a_checkpoint_with_impossible_offsets_or_lengths_is_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    files.append(&ten()).unwrap();
    let intact = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let changes: [fn(&mut Checkpoint); 4] = [
        |checkpoint| checkpoint.segments.swap(0, 1),
        |checkpoint| checkpoint.next_offset = 1,
        |checkpoint| checkpoint.segments[0].length = 16,
        |checkpoint| checkpoint.runs[0].length = 16,
    ];
    for change in changes {
        let mut checkpoint = intact.clone();
        change(&mut checkpoint);
        let read = Checkpoint::from_bytes(checkpoint.to_bytes(), dir.path());
        assert!(matches!(read, Err(StorageError::Corrupt { .. })), "{read:?}");
    }
}

#[test]
fn a_group_without_a_checkpoint_starts_empty_despite_leftover_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    files.append(&ten()).unwrap();
    drop(files);
    let settings = StorageSettings { partitions: dir.path().to_owned(), segment_bytes: 600 };
    let mut storage = Storage::open(settings).unwrap();
    assert!(storage.recover(GROUP, None).unwrap().is_none());
    assert!(read_all(&mut create(dir.path()), 0).is_empty());
}

fn thread(dir: &Path) -> (StorageHandle, mpsc::Receiver<StorageNotice>, super::StorageThreads) {
    let storage = Storage::open(StorageSettings { partitions: dir.to_owned(), segment_bytes: 600 }).unwrap();
    let (sender, notices) = mpsc::channel();
    let (handle, thread) = storage.start(2, move |notice| drop(sender.send(notice))).unwrap();
    (handle, notices, thread)
}

fn next(notices: &mpsc::Receiver<StorageNotice>) -> StorageNotice {
    notices.recv_timeout(Duration::from_secs(30)).expect("the storage thread answers")
}

#[test]
fn the_thread_serves_earlier_appends_and_reports_checkpoints_and_snapshots() {
    let dir = tempfile::tempdir().unwrap();
    let (mut handle, notices, thread) = thread(dir.path());
    let waiting = Arc::new(AtomicU64::new(0));
    handle.open(GROUP);
    handle.append(GROUP, ten(), &waiting);
    let found = handle.read(Offset(18), 1_000).unwrap();
    assert_eq!(bases(&found), [18]);
    assert_eq!(handle.queued_bytes(), 0);
    handle.checkpoint(GROUP, LogIndex(15), Term(2), Bytes::from_static(b"s"));
    let StorageNotice::Checkpointed { checkpoint, .. } = next(&notices) else { panic!("a checkpoint") };
    assert_eq!((checkpoint.index, checkpoint.next_offset), (15, 20));
    handle.build_snapshot(GROUP, ReplicaId(3));
    let StorageNotice::SnapshotReady { to, files, .. } = next(&notices) else { panic!("a snapshot") };
    assert_eq!(to, ReplicaId(3));
    assert!(files.iter().all(|f| f.path.exists()));
    assert!(matches!(handle.segment(RaftGroupId(1), Offset(0)), Err(StorageError::UnknownGroup(1))));
    handle.stop();
    thread.join().unwrap();
    assert!(matches!(handle.segment(GROUP, Offset(0)), Err(StorageError::Stopped)));
}

#[test]
fn a_failed_write_is_reported_and_stops_all_further_writes() {
    let dir = tempfile::tempdir().unwrap();
    let (handle, notices, thread) = thread(dir.path());
    let waiting = Arc::new(AtomicU64::new(0));
    handle.open(GROUP);
    handle.build_snapshot(GROUP, ReplicaId(1));
    handle.checkpoint(GROUP, LogIndex(5), Term(1), Bytes::new());
    assert!(matches!(next(&notices), StorageNotice::Checkpointed { .. }));
    // With the folder gone, the storage thread cannot create the next segment.
    std::fs::remove_dir_all(dir.path()).unwrap();
    handle.append(GROUP, ten(), &waiting);
    handle.checkpoint(GROUP, LogIndex(15), Term(2), Bytes::new());
    assert!(matches!(next(&notices), StorageNotice::Failed(StorageError::Io { .. })));
    handle.stop();
    thread.join().unwrap();
    assert!(notices.try_recv().is_err(), "no checkpoint after a failed write");
}

fn newest(dir: &Path, extension: &str) -> PathBuf {
    let generation = dir.join(GROUP.get().to_string()).join(format!("{:020}", 0));
    let mut files: Vec<PathBuf> = std::fs::read_dir(generation)
        .unwrap()
        .map(|e| e.unwrap().path())
        .filter(|p| p.extension().is_some_and(|e| e == extension))
        .collect();
    files.sort();
    files.pop().unwrap()
}

#[test]
fn the_newest_entry_after_the_checkpoint_is_found_in_the_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    assert_eq!(groups(dir.path()).unwrap(), vec![GROUP]);
    assert!(!holds_entries(dir.path(), GROUP).unwrap(), "a new partition has no entries");
    files.append(&ten()[..4]).unwrap();
    assert_eq!(newest_index(dir.path(), GROUP, None).unwrap(), Some(LogIndex(9)));
    let checkpoint = files.checkpoint(LogIndex(9), Term(2), Bytes::new()).unwrap();
    assert_eq!(
        newest_index(dir.path(), GROUP, Some(&checkpoint)).unwrap(),
        Some(LogIndex::ZERO),
        "checkpointed entries are not scanned"
    );
    files.append(&ten()[4..]).unwrap();
    assert_eq!(newest_index(dir.path(), GROUP, Some(&checkpoint)).unwrap(), Some(LogIndex(15)));
    let installed = Checkpoint { generation: 1, ..checkpoint };
    assert_eq!(newest_index(dir.path(), GROUP, Some(&installed)).unwrap(), Some(LogIndex::ZERO), "another generation");
    assert!(holds_entries(dir.path(), GROUP).unwrap());
}

#[test]
fn a_flush_that_fails_on_a_full_disk_is_not_retried() {
    let disk_full = std::io::Error::from(std::io::ErrorKind::StorageFull);
    let StorageError::Io { source, .. } = StorageError::flush(Path::new("a.segment"))(disk_full) else { panic!("io") };
    assert_ne!(source.kind(), std::io::ErrorKind::StorageFull, "the thread would wait for disk space and retry");
    assert!(source.to_string().contains("space"), "the message keeps the cause: {source}");
}
