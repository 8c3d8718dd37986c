//! Catch-up reads over real storage. Readers at any speed get every record once, and never get damaged data.

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use bytes::Bytes;
use quorate_host::clock::{ManualClock, SystemClock};
use quorate_host::thread_io::disk_read_bytes;
use quorate_node_core::node::effect::{AppliedEntry, StoredBatch};
use quorate_proto::ids::{LogIndex, Offset, RaftGroupId, Term};
use quorate_proto::time::{BootTime, LogTime};

use super::readers::{Need, Readers};
use super::*;
use crate::storage::{BufferPool, SegmentView, Storage, StorageSettings};

const GROUP: RaftGroupId = RaftGroupId(9);
const BATCH: usize = 100_000;
const MIB: u64 = 1 << 20;

/// `count` entries, each with one batch of one record. The body repeats the record's offset.
fn entries(count: u64) -> Vec<AppliedEntry> {
    let entry = |n: u64| AppliedEntry {
        index: LogIndex(6 + n),
        term: Term(2),
        log_time: LogTime(77),
        batches: vec![StoredBatch {
            base_offset: Offset(n),
            end_offset: Offset(n + 1),
            prefix: Bytes::new(),
            body: n.to_le_bytes().repeat(BATCH / 8).into(),
        }],
        keys: Bytes::new(),
        digest: Default::default(),
    };
    (0..count).map(entry).collect()
}

struct Disk {
    storage: StorageHandle,
    partitions: PathBuf,
    _dir: tempfile::TempDir,
}

fn disk(records: u64, segment_bytes: u64) -> Disk {
    let dir = tempfile::tempdir().unwrap();
    let partitions = dir.path().join("partitions");
    let storage = Storage::open(StorageSettings { partitions: partitions.clone(), segment_bytes }).unwrap();
    let (storage, _) = storage.start(2, |_| {}).unwrap();
    storage.open(GROUP);
    for entry in entries(records) {
        storage.append(GROUP, vec![entry], &Arc::new(AtomicU64::new(0)));
    }
    Disk { storage, partitions, _dir: dir }
}

fn catch_up(disk: &Disk, cache_bytes: u64) -> CatchUpReader {
    let settings = CatchUpSettings { threads: 2, cache_bytes, bytes_per_second: u64::MAX };
    CatchUpReader::start(disk.storage.clone(), Arc::new(SystemClock), &settings).unwrap()
}

/// Reads to the end of the log, checks every byte, and returns the end offset.
async fn read_to_end(reads: &CatchUpReader, from: u64, max: usize) -> u64 {
    let mut at = from;
    while let Some(found) = reads.read(GROUP, Offset(at), max.into()).await.unwrap() {
        let bytes = found.buffers.concat();
        assert!(bytes.len() == found.length && (found.length <= max || found.length == BATCH));
        for batch in bytes.chunks(BATCH) {
            assert!(batch.chunks(8).all(|word| word == at.to_le_bytes()), "record {at}");
            at += 1;
        }
        assert_eq!(found.next, Offset(at));
    }
    at
}

#[tokio::test]
async fn every_reader_gets_every_record_once_at_any_cache_size() {
    let disk = disk(120, 3 << 20);
    for cache_bytes in [0, 2 << 20, 64 << 20] {
        let reads = catch_up(&disk, cache_bytes);
        let readers = [(0, 1), (0, 250_000), (0, 1 << 20), (17, 1 << 20), (17, 1 << 20), (90, 3 << 20)];
        let ends = futures::future::join_all(readers.map(|(from, max)| read_to_end(&reads, from, max))).await;
        assert_eq!(ends, [120; 6], "{cache_bytes} bytes of memory");
        assert!(reads.read(GROUP, Offset(120), 1.into()).await.unwrap().is_none());
    }
}

/// Reads first from the disk, then from the page cache.
#[tokio::test]
async fn page_cache_reads_are_rate_limited_and_verified_too() {
    let disk = disk(120, 3 << 20);
    let reads = catch_up(&disk, 64 << 20);
    disk.storage.segment(GROUP, Offset(119)).unwrap();
    let files = segments(&disk.partitions);
    drop_page_cache(&files);
    for max in [1 << 20, 1, 250_000, 3 << 20] {
        let before = reads.shared.disk.requested();
        assert_eq!(read_to_end(&reads, 0, max).await, 120);
        assert!(reads.shared.disk.requested() - before >= 120 * BATCH as u64);
        // Drop-behind has evicted what the reader fetched.
        load_page_cache(&files);
    }
    let mut bytes = std::fs::read(&files[0]).unwrap();
    bytes[BATCH * 41 / 2] ^= 1;
    std::fs::write(&files[0], bytes).unwrap();
    let mut at = Offset(0);
    let error = loop {
        match reads.read(GROUP, at, (1 << 20).into()).await {
            Ok(found) => at = found.unwrap().next,
            Err(error) => break error,
        }
    };
    assert!(at <= Offset(20) && matches!(error, StorageError::Corrupt { .. }), "{at}: {error}");
}

/// Evicts these files from the page cache, if they are on a disk.
fn drop_page_cache(files: &[PathBuf]) {
    for file in files.iter().map(|path| std::fs::File::open(path).unwrap()) {
        file.sync_all().unwrap();
        rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    }
}

/// Loads these files into the page cache. Returns the bytes that came from the disk.
fn load_page_cache(files: &[PathBuf]) -> u64 {
    let before = disk_read_bytes();
    files.iter().for_each(|path| drop(std::fs::read(path).unwrap()));
    disk_read_bytes() - before
}

#[tokio::test]
async fn a_backlog_from_the_disk_does_not_stay_in_the_page_cache() {
    let disk = disk(400, 10 << 20);
    disk.storage.segment(GROUP, Offset(399)).unwrap();
    let files = segments(&disk.partitions);
    drop_page_cache(&files);
    // Zero if the files are on a memory file system.
    let all = load_page_cache(&files);
    drop_page_cache(&files);
    assert_eq!(read_to_end(&catch_up(&disk, 64 << 20), 0, 1 << 20).await, 400);
    let gone = load_page_cache(&files);
    assert!(gone >= all / 4 * 3, "{gone} of {all} bytes have left the page cache");
}

#[test]
fn a_segment_is_shared_while_another_reader_is_in_it() {
    let (disk, mut readers) = (disk(60, 3 << 20), Readers::new(0));
    let [one, other, far] = [5, 20, 50].map(|offset| {
        let segment = Arc::new(disk.storage.segment(GROUP, Offset(offset)).unwrap().unwrap());
        let id = readers.create(GROUP, BootTime(1));
        readers.seek(id, &segment, Offset(offset));
        (id, segment.block(0).unwrap())
    });
    assert_eq!([one, other, far].map(|(id, block)| readers.is_shared(id, block)), [true, true, false]);
    readers.remove(other.0);
    assert!(!readers.is_shared(one.0, one.1));
}

fn segments(partitions: &Path) -> Vec<PathBuf> {
    let generation = partitions.join(GROUP.get().to_string()).join(format!("{:020}", 0));
    let files = std::fs::read_dir(generation).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|ext| ext == "segment")).collect();
    segments.sort();
    segments
}

#[tokio::test]
async fn damage_fails_all_readers_of_the_partition_even_with_cached_blocks() {
    let disk = disk(60, 64 << 20);
    let reads = catch_up(&disk, 64 << 20);
    let first = reads.read(GROUP, Offset(0), BATCH.into()).await.unwrap().unwrap();
    let path = segments(&disk.partitions).remove(0);
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let damaged = reads.read(GROUP, Offset(59), BATCH.into()).await.unwrap_err();
    assert!(matches!(damaged, StorageError::Corrupt { .. }), "{damaged}");
    let other = reads.read(GROUP, first.next, BATCH.into()).await.unwrap_err();
    assert!(matches!(other, StorageError::Corrupt { .. }), "even a cached block is refused: {other}");
}

#[tokio::test]
async fn reading_a_removed_partition_fails_with_unknown_group() {
    let disk = disk(60, 2 << 20);
    let reads = catch_up(&disk, 64 << 20);
    let mut at = Offset(0);
    for _ in 0..4 {
        at = reads.read(GROUP, at, BATCH.into()).await.unwrap().unwrap().next;
    }
    disk.storage.remove(GROUP);
    // Reads succeed until the storage thread has executed the removal.
    let error = loop {
        match reads.read(GROUP, at, BATCH.into()).await {
            Ok(found) => at = found.map_or(Offset(0), |found| found.next),
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StorageError::UnknownGroup(9)), "{error}");
}

/// Loads a block as a reader thread would, and returns it.
fn load(readers: &mut Readers, need: Need, ahead: bool) -> Arc<crate::storage::Block> {
    let Need::Block(segment, id) = need else { panic!("{need:?}") };
    let block = Arc::new(segment.read(id, &BufferPool::default()).unwrap());
    readers.loaded(id, Some(&block), ahead);
    block
}

/// Performs all pending read-ahead for a reader, and returns the bytes that it added to the cache.
fn load_ahead(readers: &mut Readers, id: super::readers::ReaderId) -> u64 {
    let before = readers.cached_bytes();
    while let Some((_, need)) = readers.next_read_ahead(id) {
        load(readers, need, true);
    }
    readers.cached_bytes() - before
}

#[test]
fn read_ahead_doubles_on_misses_and_uses_only_free_space() {
    let disk = disk(400, 64 << 20);
    let segment: Arc<SegmentView> = Arc::new(disk.storage.segment(GROUP, Offset(0)).unwrap().unwrap());
    let mut readers = Readers::new(16 * MIB);
    let (mut at, now) = (Offset(0), BootTime(1));
    let mut windows = Vec::new();
    for _ in 0..7 {
        // This reader is slightly faster than the disk, so it always uses up its read-ahead.
        while let Some((found, _)) = readers.read_cached(GROUP, at, (1 << 20).into(), now) {
            at = found.next;
        }
        let id = readers.resume_or_create(GROUP, at, now);
        assert!(readers.read(id, at, (1 << 20).into(), None).is_none());
        if at == Offset(0) {
            assert!(matches!(readers.need(id, at), Need::Segment(Offset(0))));
            readers.seek(id, &segment, at);
        } else {
            readers.record_miss(id);
        }
        let need = readers.need(id, at);
        let block = load(&mut readers, need, false);
        at = readers.read(id, at, (1 << 20).into(), Some(block)).expect("it is here").next;
        readers.park(id, at, now);
        windows.push(load_ahead(&mut readers, id) / (MIB / 2));
    }
    assert_eq!(windows[..4], [0, 1, 2, 4], "in blocks: the first fetch may be the only one");
    assert!(windows[4..].iter().all(|blocks| *blocks <= 24), "three quarters of the memory: {windows:?}");
    assert!(readers.cached_bytes() <= 12 * MIB + MIB);
    let slow = readers.resume_or_create(GROUP, Offset(1), now);
    readers.seek(slow, &segment, Offset(1));
    (0..9).for_each(|_| readers.record_miss(slow));
    assert!(load_ahead(&mut readers, slow) <= MIB, "no read-ahead without free space");
    readers.remove_idle(BootTime(2));
    readers.remove(slow);
    assert_eq!((readers.count(), readers.cached_bytes()), (0, 0), "removed readers leave nothing cached");
}

#[test]
fn read_ahead_is_capped_at_32_mib() {
    let disk = disk(450, 64 << 20);
    let segment: Arc<SegmentView> = Arc::new(disk.storage.segment(GROUP, Offset(0)).unwrap().unwrap());
    let mut readers = Readers::new(256 * MIB);
    let id = readers.resume_or_create(GROUP, Offset(0), BootTime(1));
    readers.seek(id, &segment, Offset(0));
    let need = readers.need(id, Offset(0));
    load(&mut readers, need, false);
    assert!(load_ahead(&mut readers, id) == 0 && (1..=2 * MIB).contains(&readers.cached_bytes()));
    (0..20).for_each(|_| readers.record_miss(id));
    let ahead = load_ahead(&mut readers, id);
    assert!(ahead.abs_diff(32 * MIB) <= BATCH as u64 * 2, "{ahead}: whole blocks");
}

/// A busy partition has large entries and so large blocks. The cache cannot hold one for each reader.
#[test]
fn readers_of_whole_blocks_evict_nothing_from_a_small_cache() {
    const READERS: u64 = 24;
    const EACH: u64 = 20;
    let disk = disk(0, 64 << 20);
    for (index, five) in (6..).zip(entries(READERS * EACH).chunks(5)) {
        let batches = five.iter().flat_map(|entry| entry.batches.clone()).collect();
        let entry = AppliedEntry { index: LogIndex(index), batches, ..five[0].clone() };
        disk.storage.append(GROUP, vec![entry], &Arc::default());
    }
    let segment = Arc::new(disk.storage.segment(GROUP, Offset(0)).unwrap().unwrap());
    let evicted = |max: ReadLimit| {
        let mut readers = Readers::new(3 * MIB);
        let mut all: Vec<_> = (0..READERS).map(|n| (n, readers.create(GROUP, BootTime(1)), Offset(n * EACH))).collect();
        all.iter().for_each(|(_, id, at)| readers.seek(*id, &segment, *at));
        for round in 0..EACH * 7 {
            for (_, id, at) in all.iter_mut().filter(|(n, _, at)| round % (1 + n % 7) == 0 && at.0 < (n + 1) * EACH) {
                let found = readers.read(*id, *at, max, None).or_else(|| {
                    readers.record_miss(*id);
                    let need = readers.need(*id, *at);
                    let block = load(&mut readers, need, false);
                    readers.read(*id, *at, max, Some(block))
                });
                *at = found.expect("the block was just loaded").next;
                load_ahead(&mut readers, *id);
            }
        }
        assert!(all.iter().all(|(n, _, at)| at.0 >= (n + 1) * EACH));
        readers.evicted_bytes()
    };
    assert_eq!(evicted(ReadLimit { requested: 1 << 20, reserved: 64 << 10 }), 0);
    assert_eq!(evicted(800_000.into()), 0);
    assert!(evicted(BATCH.into()) > 0, "a reader that asks for part of a block keeps it cached");
}

/// Every block that a fast reader reads is still ahead of a slow one.
#[test]
fn readers_that_overtake_each_other_evict_nothing() {
    const END: u64 = 300;
    let disk = disk(END, 64 << 20);
    let segment = Arc::new(disk.storage.segment(GROUP, Offset(0)).unwrap().unwrap());
    let (mut readers, max) = (Readers::new(MIB), ReadLimit { requested: 1 << 20, reserved: 64 << 10 });
    let mut all: Vec<_> = (0..40).map(|n| (n, readers.create(GROUP, BootTime(1)), Offset(n * 5))).collect();
    all.iter().for_each(|(_, id, at)| readers.seek(*id, &segment, *at));
    let mut fullest = 0;
    for round in 0..100 {
        for (_, id, at) in all.iter_mut().filter(|(n, _, at)| round % (1 + n % 13) == 0 && at.0 < END) {
            let found = readers.read(*id, *at, max, None).or_else(|| {
                readers.record_miss(*id);
                let need = readers.need(*id, *at);
                let block = load(&mut readers, need, false);
                readers.read(*id, *at, max, Some(block))
            });
            *at = found.expect("the block was just loaded").next;
            fullest = fullest.max(readers.cached_bytes());
            while let Some((_, need @ Need::Block(..))) = readers.next_read_ahead(*id) {
                load(&mut readers, need, true);
            }
        }
    }
    assert!(fullest > MIB - BATCH as u64, "unclaimed blocks filled the cache: {fullest}");
    assert_eq!(readers.evicted_bytes(), 0);
}

#[tokio::test]
async fn a_dropped_or_truncated_response_removes_its_reader() {
    let disk = disk(20, 64 << 20);
    let settings = CatchUpSettings { threads: 1, cache_bytes: 64 << 20, bytes_per_second: u64::MAX };
    let reads = CatchUpReader::start(disk.storage.clone(), Arc::new(SystemClock), &settings).unwrap();
    for (goes_on, readers) in [(None, 0), (Some(Offset(0)), 0), (Some(Offset(1)), 1)] {
        let found = reads.read(GROUP, Offset(0), BATCH.into()).await.unwrap().unwrap();
        let unsent = reads.unsent(GROUP, &found);
        match goes_on {
            Some(next) => unsent.confirm(next),
            None => drop(unsent),
        }
        // This read returns only after the single thread has handled the withdrawal.
        reads.read_one(GROUP, Offset(9)).await.unwrap();
        assert_eq!(reads.readers(), readers, "{goes_on:?}");
    }
}

#[tokio::test]
async fn a_response_waits_for_the_rate_limit() {
    let disk = disk(20, 64 << 20);
    let settings = CatchUpSettings { threads: 1, cache_bytes: 64 << 20, bytes_per_second: u64::MAX };
    let clock = Arc::new(ManualClock::new(BootTime(1_000_000_000), LogTime(0)));
    let reads = CatchUpReader::start(disk.storage.clone(), Arc::clone(&clock) as Arc<dyn Clock>, &settings).unwrap();
    reads.set_rate(clock.now(), BATCH as u64);
    let first = reads.read(GROUP, Offset(0), BATCH.into()).await.unwrap().unwrap();
    assert_eq!(reads.bytes_returned(), BATCH as u64);
    let second = reads.read(GROUP, first.next, BATCH.into());
    tokio::pin!(second);
    // The clock is stopped, so the rate limiter grants nothing.
    let early = tokio::time::timeout(Duration::from_millis(50), second.as_mut()).await;
    assert!(early.is_err());
    // Long enough for the disk's rate limit and then the network's.
    clock.advance(Duration::from_secs(3));
    assert_eq!(second.await.unwrap().unwrap().next, Offset(2));
}

#[tokio::test]
async fn a_single_record_lookup_bypasses_the_rate_limit() {
    let disk = disk(20, 64 << 20);
    let reads = catch_up(&disk, 64 << 20);
    reads.set_rate(SystemClock.now(), 1);
    reads.shared.disk.request(SystemClock.now(), 1 << 40);
    assert_eq!(reads.read_one(GROUP, Offset(9)).await.unwrap().unwrap().next, Offset(10));
}
