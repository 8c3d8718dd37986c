//! Purging of old files.

use parking_lot::{Condvar, MutexGuard};

use super::*;

/// The log's first file.
const FIRST: &str = "0000000000000001.raftlog";

/// Appends `count` entries of 8 KiB at `from`, and compacts all but the last `kept`.
fn append_and_compact(group: u64, from: u64, count: u64, kept: u64) -> PersistWrite {
    let payload = "x".repeat(8 << 10);
    let last = from + count - 1;
    PersistWrite {
        entries: (from..=last).map(|index| entry(index, 6, &payload)).collect(),
        compact_through: (last > kept + 6).then(|| LogIndex(last - kept)),
        puts: vec![meta((last.saturating_sub(kept)).max(5), 6)],
        ..write(group, last)
    }
}

/// Writes to `group` until the log has five files, which exceeds the purge threshold.
fn fill(log: &mut Log, path: &Path, group: u64) -> u64 {
    let mut next = 6;
    while !path.join("0000000000000005.raftlog").exists() {
        log.persist(append_and_compact(group, next, 50, 1_000));
        next += 50;
    }
    next
}

/// Keeps writing, which triggers purges, until `file` has been deleted.
fn write_until_gone(log: &mut Log, path: &Path, group: u64, mut next: u64, file: &str) -> u64 {
    let began = std::time::Instant::now();
    while path.join(file).exists() {
        assert!(began.elapsed() < TIMEOUT, "{:?}", names(path));
        log.persist(append_and_compact(group, next, 5, 1_000));
        next += 5;
    }
    next
}

/// Bytes that raft-engine has rewritten out of old files.
fn copied(path: &Path) -> u64 {
    let copies = names(path).into_iter().filter(|name| name.ends_with(".rewrite"));
    copies.map(|name| std::fs::metadata(path.join(name)).unwrap().len()).sum()
}

#[test]
fn an_old_key_does_not_force_a_rewrite_of_entries() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = Log::open_as(WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(&path, WalProfile::Dev) });
    let mut once = first(2);
    once.puts.push(("assignment", Bytes::from_static(b"written once")));
    log.persist(once);
    let mut next = fill(&mut log, &path, 2);
    // More purges than raft-engine allows before it forces a rewrite.
    for _ in 0..30 {
        log.persist(append_and_compact(2, next, 1, 1_000));
        next += 1;
    }
    let next = write_until_gone(&mut log, &path, 2, next, FIRST);
    let copied = copied(&path);
    assert!(copied < 4 << 20, "raft-engine copied {copied} bytes of entries that are not old");
    drop(log);
    let log = Log::open(&path);
    assert_eq!(log.group(2).kv["assignment"], Bytes::from_static(b"written once"));
    assert_eq!(
        log.group(2).clone().restored().unwrap().unwrap().entries.last().map(|entry| entry.index),
        Some(next - 1)
    );
}

#[test]
fn a_group_that_pins_an_old_file_is_asked_to_compact() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = Log::open_as(WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(&path, WalProfile::Dev) });
    log.persist(first(2));
    log.persist(first(3));
    log.persist(PersistWrite { entries: entries(6..60, 6), ..write(3, 6) });
    let mut next = fill(&mut log, &path, 2);
    let asked =
        |notice: &WalNotice| matches!(notice, WalNotice::CompactionNeeded(groups) if *groups == [RaftGroupId(3)]);
    let began = std::time::Instant::now();
    while !log.seen.iter().any(asked) {
        assert!(began.elapsed() < TIMEOUT, "compaction was never requested");
        log.persist(append_and_compact(2, next, 1, 1_000));
        next += 1;
    }
    assert!(path.join(FIRST).exists());
    log.persist(PersistWrite { compact_through: Some(LogIndex(59)), puts: vec![meta(59, 6)], ..write(3, 7) });
    write_until_gone(&mut log, &path, 2, next, FIRST);
}

/// Corrupts reads from the first file.
struct CorruptReads(Mutex<bool>);

impl FaultPolicy for CorruptReads {
    fn after_read(&self, file: &Path, bytes: &mut [u8]) -> std::io::Result<()> {
        if *self.0.lock() && file.ends_with(FIRST) {
            let middle = bytes.len() / 2;
            bytes.get_mut(middle).into_iter().for_each(|byte| *byte ^= 1);
        }
        Ok(())
    }
}

#[test]
fn damage_that_blocks_purging_is_reported() {
    let dir = dir();
    let (path, disk) = (log_path(&dir), Arc::new(CorruptReads(Mutex::new(true))));
    let config = WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(&path, WalProfile::Dev) };
    let mut log = Log::open_on(config, Arc::clone(&disk) as Arc<dyn FaultPolicy>);
    log.persist(first(2));
    // Few enough entries for raft-engine to rewrite them.
    log.persist(first(3));
    log.persist(PersistWrite { entries: entries(6..9, 6), ..write(3, 6) });
    let mut next = fill(&mut log, &path, 2);
    let began = std::time::Instant::now();
    let report = loop {
        assert!(began.elapsed() < TIMEOUT, "the damage was never reported");
        log.wal.submit([WalRequest::Persist(append_and_compact(2, next, 1, 1_000))]);
        next += 1;
        if let Event::Damaged(what) = log.next() {
            break what;
        }
    };
    assert!(report.contains("cannot be read"), "{report}");
    *disk.0.lock() = false;
    write_until_gone(&mut log, &path, 2, next, FIRST);
}

/// Entries of 64 KiB. raft-engine rewrites two of them at a time.
fn large(group: u64, from: u64, id: u64) -> PersistWrite {
    let payload = "x".repeat(64 << 10);
    PersistWrite { entries: (from..30).map(|index| entry(index, id, &payload)).collect(), ..write(group, id) }
}

#[test]
fn entries_can_be_replaced_during_a_purge() {
    const GROUPS: u64 = 50;
    let dir = dir();
    let path = log_path(&dir);
    let mut log = Log::open_as(WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(&path, WalProfile::Dev) });
    for group in 2..2 + GROUPS {
        log.persist(first(group));
        log.persist(large(group, 6, 6));
    }
    // By the next write to a group, its entries are old and few enough to be rewritten.
    for term in 7..12 {
        for group in 2..2 + GROUPS {
            log.persist(large(group, 13 + group % 4, term));
        }
    }
    let copied = copied(&path);
    assert!(copied > 4 << 20, "{copied} bytes were rewritten, too few to conflict with the writes");
    drop(log);
    let log = Log::open(&path);
    for group in 2..2 + GROUPS {
        let restored = log.group(group).clone().restored().unwrap().unwrap();
        let terms: Vec<u64> = restored.entries.iter().map(|entry| entry.term).collect();
        let kept = (13 + group % 4 - 6) as usize;
        assert_eq!((&terms[..kept], &terms[kept..]), (&vec![6; kept][..], &vec![11; 24 - kept][..]), "group {group}");
    }
}

/// Blocks a purge after it has rewritten 1 MiB, until the test resumes it.
#[derive(Default)]
struct PausedPurge {
    state: Mutex<PauseState>,
    changed: Condvar,
}

#[derive(Default)]
struct PauseState {
    copied: usize,
    resumed: bool,
    /// Bytes rewritten at the time of the writer's first write after the purge resumed.
    before_the_write: Option<usize>,
}

impl PausedPurge {
    const AFTER: usize = 1 << 20;

    fn until(&self, reached: impl Fn(&PauseState) -> bool) -> MutexGuard<'_, PauseState> {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| !reached(state));
        state
    }
}

impl FaultPolicy for PausedPurge {
    fn before_write(&self, file: &Path, bytes: usize) -> std::io::Result<WriteAs> {
        let mut state = self.state.lock();
        if file.extension().is_some_and(|extension| extension == "rewrite") {
            state.copied += bytes;
            self.changed.notify_all();
            self.changed.wait_while(&mut state, |state| state.copied > Self::AFTER && !state.resumed);
        } else if state.resumed {
            state.before_the_write = state.before_the_write.or(Some(state.copied));
        }
        Ok(WriteAs::Normal)
    }
}

#[test]
fn a_write_that_replaces_entries_waits_for_one_copy_and_not_for_a_whole_purge() {
    const GROUPS: u64 = 50;
    let dir = dir();
    let (path, disk) = (log_path(&dir), Arc::new(PausedPurge::default()));
    let config = WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(&path, WalProfile::Dev) };
    let mut log = Log::open_on(config, Arc::clone(&disk) as Arc<dyn FaultPolicy>);
    (2..2 + GROUPS).for_each(|group| log.persist(first(group)));
    // 75 MiB, more than half of which is old when the purge starts.
    (2..2 + GROUPS).for_each(|group| log.persist(large(group, 6, 6)));
    drop(disk.until(|state| state.copied > PausedPurge::AFTER));
    log.wal.submit([WalRequest::Persist(large(2, 6, 7))]);
    while log.wal.flush_age().is_none() {
        std::thread::yield_now();
    }
    disk.state.lock().resumed = true;
    disk.changed.notify_all();
    log.wait_for(|notice| matches!(notice, WalNotice::Persisted { group: RaftGroupId(2), id: PersistId(7), .. }));
    let copied = disk.state.lock().before_the_write.unwrap();
    assert!(copied < 2 * PausedPurge::AFTER, "{copied} bytes were copied first");
}

/// Returns group 2's recovered entries after this sequence: entries `6..end` of term 6 are rewritten, `then` is
/// written, and the file that holds `then` is purged. Also checks that the group accepts another append.
fn recovered_after_rewrite(end: u64, then: Vec<PersistWrite>) -> Vec<Entry> {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = Log::open_as(WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(&path, WalProfile::Dev) });
    log.persist(first(2));
    log.persist(PersistWrite { entries: entries(6..end, 6), ..write(2, 2) });
    let next = fill(&mut log, &path, 3);
    let next = write_until_gone(&mut log, &path, 3, next, FIRST);
    then.into_iter().for_each(|write| log.persist(write));
    let newest = names(&path).into_iter().filter(|name| name.ends_with(".raftlog")).max().unwrap();
    write_until_gone(&mut log, &path, 3, next, &newest);
    drop(log);
    let mut log = Log::open(&path);
    log.persist(PersistWrite { entries: entries(21..22, 8), ..write(2, 9) });
    log.group(2).entries.clone()
}

#[test]
fn rewritten_entries_stay_compacted_after_recovery() {
    let compacted = PersistWrite { compact_through: Some(LogIndex(20)), puts: vec![meta(20, 6)], ..write(2, 4) };
    // These entries are compacted before they are old enough to be rewritten.
    let later = PersistWrite { entries: entries(10..21, 6), ..write(2, 3) };
    assert_eq!(recovered_after_rewrite(10, vec![later, compacted]), []);
}

#[test]
fn rewritten_entries_stay_replaced_after_recovery() {
    let snapshot = PersistWrite { clear: true, puts: vec![meta(20, 7)], ..write(2, 3) };
    assert_eq!(recovered_after_rewrite(30, vec![snapshot]), []);
    let shorter = PersistWrite { entries: entries(8..21, 7), ..write(2, 3) };
    let compacted = PersistWrite { compact_through: Some(LogIndex(20)), puts: vec![meta(20, 7)], ..write(2, 4) };
    assert_eq!(recovered_after_rewrite(30, vec![shorter, compacted]), []);
}
