//! File recycling, with a scaled-down production profile.

use std::fs;
use std::io::Seek;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use raft_engine::env::Permission;

use super::super::format::file_number;
use super::super::recycle::prefill_bytes;
use super::*;

/// Total number of files of a [`WalProfile::SmallProduction`] log.
const CAPACITY: usize = 6;

fn open(path: &Path) -> Log {
    Log::open_as(WalConfig { purge_interval: Duration::ZERO, ..WalConfig::new(path, WalProfile::SmallProduction) })
}

/// A new log with group 2 in it.
fn begin(path: &Path) -> Log {
    let mut log = open(path);
    log.persist(first(2));
    log
}

fn newest(path: &Path) -> PathBuf {
    log_files(path).unwrap().pop().unwrap()
}

/// Appends entry `index` of group 2 with `bytes` of payload, and compacts all but the three before it.
fn one(index: u64, bytes: usize) -> PersistWrite {
    let start = index.saturating_sub(4).max(5);
    PersistWrite {
        entries: vec![entry(index, 6, &"x".repeat(bytes))],
        compact_through: (start > 5).then_some(LogIndex(start)),
        puts: vec![meta(start, 6)],
        ..write(2, index)
    }
}

/// Writes until log file number `file` has a few records, waiting for purges to keep up. Returns the last index.
fn write_up_to(log: &mut Log, path: &Path, file: u32, mut last: u64) -> u64 {
    let mut more = 3;
    while more > 0 {
        last += 1;
        log.persist(one(last, 50_000 + 7 * usize::try_from(last).unwrap()));
        more -= u32::from(file_number(&newest(path)) >= file);
        let began = Instant::now();
        while log_files(path).unwrap().len() > 4 {
            assert!(began.elapsed() < TIMEOUT, "purged files stay in the log: {:?}", names(path));
            std::thread::yield_now();
        }
    }
    last
}

/// Copies the log's files as a kill would leave them.
fn crash(path: &Path) -> TempDir {
    loop {
        let (copy, before) = (dir(), names(path));
        fs::create_dir(log_path(&copy)).unwrap();
        // Retry if a purge renames a file during the copy.
        let whole = before.iter().all(|name| fs::copy(path.join(name), log_path(&copy).join(name)).is_ok());
        if whole && before == names(path) {
            return copy;
        }
    }
}

fn last_index(recovered: &Recovered) -> u64 {
    recovered.groups[&RaftGroupId(2)].entries.last().map_or(0, |entry| entry.index)
}

fn files_with(path: &Path, part: &str) -> Vec<PathBuf> {
    names(path).into_iter().filter(|name| name.contains(part)).map(|name| path.join(name)).collect()
}

#[test]
fn stale_records_are_neither_recovered_nor_reported_as_a_loss() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = begin(&path);
    let mut last = 5;
    for file in 2..=14 {
        last = write_up_to(&mut log, &path, file, last);
        let [again, as_dev] = [(); 2].map(|()| crash(&path));
        let again = log_path(&again);
        let files = log_files(&again).unwrap();
        for file in &files {
            assert_eq!(verify_file(file, Some(file) != files.last(), &mut |_| {}).unwrap(), None);
        }
        let looked = inspect(&again, &dir.path().join("no mark")).unwrap();
        let as_dev = Log::open(&log_path(&as_dev)).recovered;
        for (who, found) in [("look", looked), ("start", open(&again).recovered), ("start as dev", as_dev)] {
            assert_eq!((last_index(&found), found.tail_truncation), (last, None), "{who}, file {file}");
        }
        let kept = files_with(&again, ".raftlog").into_iter().filter(|file| file.extension().unwrap() != "removed");
        assert_eq!(kept.count(), CAPACITY, "no file is leaked: {:?}", names(&again));
    }
}

#[test]
fn a_recycled_log_survives_crashes_and_clean_restarts() {
    let mut dir = dir();
    let mut log = begin(&log_path(&dir));
    let mut last = 5;
    for file in (3..24).step_by(3) {
        last = write_up_to(&mut log, &log_path(&dir), file, last);
        let crashed = (file % 2 == 0).then(|| crash(&log_path(&dir)));
        drop(log);
        dir = crashed.unwrap_or(dir);
        log = open(&log_path(&dir));
        assert_eq!((last_index(&log.recovered), &log.recovered.tail_truncation), (last, &None), "file {file}");
    }
}

#[test]
fn damage_is_ignored_in_a_purged_file_and_a_loss_in_the_newest() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = begin(&path);
    let last = write_up_to(&mut log, &path, 9, 5);
    let spoil = |file: &Path| {
        fs::File::options().write(true).open(file).unwrap().write_all_at(&[0xff; 100], 60).unwrap();
    };

    let copy = crash(&path);
    let purged = files_with(&log_path(&copy), ".spare");
    assert!(!purged.is_empty(), "{:?}", names(&log_path(&copy)));
    purged.iter().for_each(|file| spoil(file));
    let found = open(&log_path(&copy)).recovered;
    assert_eq!((last_index(&found), found.tail_truncation), (last, None));

    let copy = crash(&path);
    let file = fs::File::options().write(true).open(newest(&log_path(&copy))).unwrap();
    file.write_all_at(&[0xff; 16], 69).unwrap();
    assert!(open(&log_path(&copy)).recovered.tail_truncation.is_some_and(|cut| cut.lost_flushed));
}

#[test]
fn a_new_log_does_not_recover_records_of_a_previous_log() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = begin(&path);
    write_up_to(&mut log, &path, 3, 5);
    drop(log);
    // Make the old file 2 the next reserved file, so that it would become file 2 again.
    let next = files_with(&path, ".reserved").into_iter().min().unwrap();
    fs::rename(path.join("0000000000000002.raftlog"), next).unwrap();
    set_aside(&path, "aside").unwrap();
    fs::remove_dir_all(path.join("aside")).unwrap();

    let mut log = begin(&path);
    let last = write_up_to(&mut log, &path, 2, 5);
    let found = open(&log_path(&crash(&path))).recovered;
    assert_eq!((last_index(&found), found.tail_truncation), (last, None));
}

#[test]
fn a_prefilled_file_whose_header_is_not_written_yet_is_not_damaged() {
    let dir = dir();
    let file = dir.path().join("0000000000000002.raftlog");
    fs::write(&file, [0; 8192]).unwrap();
    assert_eq!(verify_file(&file, false, &mut |_| {}).unwrap(), None);
    assert!(verify_file(&file, true, &mut |_| {}).unwrap().is_some());
    fs::write(&file, [&[0; 69][..], &[1; 100]].concat()).unwrap();
    assert!(verify_file(&file, false, &mut |_| {}).unwrap().is_some(), "data follows the missing header");

    let path = log_path(&dir);
    let mut log = begin(&path);
    write_up_to(&mut log, &path, 1, 5);
    fs::File::options().write(true).open(newest(&path)).unwrap().write_all_at(&[0; 4096], 0).unwrap();
    assert!(verify_file(&newest(&path), false, &mut |_| {}).unwrap().is_some(), "its first sector is lost");
}

#[test]
fn a_file_without_a_header_is_repaired_at_recovery() {
    for left in [0, 1 << 20] {
        let dir = dir();
        let path = log_path(&dir);
        let mut log = begin(&path);
        let last = write_up_to(&mut log, &path, 1, 5);
        drop(log);
        fs::write(path.join("0000000000000002.raftlog"), vec![0; left]).unwrap();

        let mut log = open(&path);
        assert_eq!((last_index(&log.recovered), &log.recovered.tail_truncation), (last, &None));
        let last = write_up_to(&mut log, &path, 3, last);
        drop(log);
        for file in log_files(&path).unwrap() {
            assert_eq!(verify_file(&file, true, &mut |_| {}).unwrap(), None, "{left} bytes were left");
        }
        assert_eq!(last_index(&open(&path).recovered), last);
    }
}

#[test]
fn prefilling_leaves_free_space() {
    let dir = dir();
    assert_eq!(prefill_bytes(dir.path(), 1 << 20).unwrap(), 1 << 20);
    assert_eq!(prefill_bytes(dir.path(), 1 << 60).unwrap(), 0);
}

/// Bytes that this thread has read from disk.
fn read_from_disk() -> u64 {
    let text = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or_default()
}

#[test]
fn overwriting_a_file_neither_reads_nor_extends_it() {
    const OLD: usize = (1 << 20) + 1_000;
    let dir = dir();
    let path = dir.path().join("0000000000000001.raftlog");
    fs::write(&path, vec![0xab; OLD]).unwrap();
    super::super::file_system::flush_and_evict(dir.path()).unwrap();
    let files = files_in(dir.path());
    let mut writer = files.new_writer(Arc::new(files.open(&path, Permission::ReadWrite).unwrap())).unwrap();

    let mut written = vec![1; 69];
    writer.write_all(&written).unwrap();
    let mut behind = [0; 1];
    let file = fs::File::open(&path).unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random).unwrap();
    file.read_exact_at(&mut behind, 69).unwrap();
    assert_eq!(behind, [0xab], "the header write is not padded");

    let before = read_from_disk();
    for (length, byte) in [1_100, 4_096, 1, 9_000, 2_995].into_iter().cycle().zip((1..=255).cycle()) {
        let bytes = vec![byte; length.min(OLD - 10 - written.len())];
        if bytes.is_empty() {
            break;
        }
        writer.write_all(&bytes).unwrap();
        written.extend(bytes);
        assert_eq!(writer.stream_position().unwrap(), written.len() as u64);
    }
    let read = read_from_disk() - before;
    assert!(read < 128 << 10, "{read} bytes were read");
    written.extend([0xab; 10]);
    assert!(fs::read(&path).unwrap() == written);
}
