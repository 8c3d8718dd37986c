//! Torn, corrupt, rolled-back and missing logs.

use super::*;

#[test]
fn a_torn_last_record_is_truncated_and_reported() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = Log::open(&path);
    log.persist(first(2));
    log.persist(PersistWrite { entries: entries(6..9, 6), ..write(2, 2) });
    drop(log);
    let mut files: Vec<_> = std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|ext| ext == "raftlog"));
    let mut last = std::fs::OpenOptions::new().append(true).open(&files[0]).unwrap();
    last.write_all(&[0xab; 100]).unwrap();
    last.write_all(&[0; 5_000]).unwrap();
    let log = Log::open(&path);
    let cut = log.recovered.tail_truncation.clone().unwrap();
    assert_eq!((cut.dropped_bytes, &cut.file), (100, &files[0]));
    assert!(cut.lost_flushed, "the tail is not a prefix of a record");
    assert_eq!(log.group(2).entries, entries(6..9, 6));
}

fn raftlogs(path: &std::path::Path) -> Vec<std::path::PathBuf> {
    let mut files: Vec<_> = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|ext| ext == "raftlog"));
    files.sort();
    files
}

#[test]
fn a_partial_last_write_is_not_a_loss_but_earlier_corruption_is() {
    for (flip, lost) in [(false, false), (true, true)] {
        let dir = dir();
        let path = log_path(&dir);
        let mut log = Log::open(&path);
        log.persist(first(2));
        drop(log);
        let whole = std::fs::metadata(&raftlogs(&path)[0]).unwrap().len();
        let mut log = Log::open(&path);
        log.persist(PersistWrite { entries: entries(6..9, 6), ..write(2, 2) });
        log.persist(PersistWrite { entries: entries(9..12, 6), ..write(2, 3) });
        drop(log);
        let file = raftlogs(&path).pop().unwrap();
        let mut bytes = std::fs::read(&file).unwrap();
        let end = bytes.iter().rposition(|&b| b != 0).unwrap() + 1;
        if flip {
            let at = (0..end).find(|&at| bytes[at..].starts_with(b"e6")).unwrap_or(usize::try_from(whole).unwrap());
            bytes[at..at + 4].copy_from_slice(&[0xff; 4]);
        } else {
            bytes.truncate(end - 7);
        }
        std::fs::write(&file, &bytes).unwrap();
        let log = Log::open(&path);
        let cut = log.recovered.tail_truncation.clone().expect("the tail was truncated");
        assert_eq!(cut.lost_flushed, lost, "{cut:?}");
    }
}

#[test]
fn verification_finds_damage_while_the_log_is_open() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.persist(first(2));
    let large = "x".repeat(1 << 20);
    for index in 6..30 {
        log.persist(PersistWrite { entries: vec![entry(index, 6, &large)], ..write(2, index) });
    }
    log.persist(PersistWrite { hard_state: Some(hard_state(6, 29)), ..write(2, 30) });
    let files = log_files(&log_path(&dir)).unwrap();
    assert!(files.len() > 1, "a closed one and the newest: {files:?}");
    for (at, file) in files.iter().enumerate() {
        let closed = at + 1 < files.len();
        let mut read = 0;
        assert_eq!(verify_file(file, closed, &mut |bytes| read += bytes).unwrap(), None, "{}", file.display());
        assert!(read > 1 << 20, "{read} bytes of {}", file.display());
        let sound = std::fs::read(file).unwrap();
        for place in [3, 100, 5_000, 1 << 20] {
            let mut damaged = sound.clone();
            damaged[place] ^= 16;
            std::fs::write(file, &damaged).unwrap();
            let found = verify_file(file, closed, &mut |_| {}).unwrap();
            assert!(found.is_some(), "byte {place} of {}", file.display());
        }
        std::fs::write(file, &sound).unwrap();
        assert_eq!(verify_file(file, closed, &mut |_| {}).unwrap(), None);
    }
    let newest = files.last().unwrap();
    let whole = std::fs::read(newest).unwrap();
    let end = whole.iter().rposition(|&byte| byte != 0).unwrap();
    let mut half = whole.clone();
    half[end - 3..=end].fill(0);
    std::fs::write(newest, half).unwrap();
    assert_eq!(verify_file(newest, false, &mut |_| {}).unwrap(), None, "a write in progress is not damage");
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for file in std::fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[test]
fn the_flush_counter_detects_a_rolled_back_or_missing_log() {
    let dir = TempDir::new().unwrap();
    let (log, saved) = (dir.path().join("wal"), dir.path().join("saved"));
    let config =
        || WalConfig { flush_counter: Some(dir.path().join("FLUSHES")), ..WalConfig::new(&log, WalProfile::Dev) };
    let mut first = Log::open_as(config());
    assert_eq!(first.recovered.flushes_missing, 0, "a new log");
    first.persist(PersistWrite { entries: entries(6..8, 1), ..write(5, 1) });
    first.wal.close();
    copy(&log, &saved);
    let mut second = Log::open_as(config());
    assert_eq!(second.recovered.flushes_missing, 0, "its own log");
    for (id, index) in [(2, 8), (3, 9), (4, 10)] {
        second.persist(PersistWrite { entries: entries(index..index + 1, 1), ..write(5, id) });
    }
    second.wal.close();
    // Roll the log back to the earlier copy.
    std::fs::remove_dir_all(&log).unwrap();
    copy(&saved, &log);
    let third = Log::open_as(config());
    assert_eq!(third.recovered.flushes_missing, 3);
    third.wal.close();
    // Delete the log.
    std::fs::remove_dir_all(&log).unwrap();
    let fourth = Log::open_as(config());
    assert_eq!(fourth.recovered.flushes_missing, 4);
    fourth.wal.close();
}

#[test]
fn recovery_finds_a_torn_record_in_the_middle_of_the_last_flush() {
    let dir = dir();
    let path = log_path(&dir);
    let mut log = Log::open(&path);
    log.persist(first(2));
    // Two of these entries fill a record.
    let written = ["a", "b", "c", "d", "e", "f"].map(|letter| letter.repeat(200_000));
    let requests = written.iter().zip(6..).map(|(data, index)| {
        WalRequest::Persist(PersistWrite { entries: vec![entry(index, 6, data)], ..write(2, index) })
    });
    log.wal.submit(requests.collect::<Vec<_>>());
    log.wait_for(|notice| matches!(notice, WalNotice::Persisted { id: PersistId(11), .. }));
    drop(log);
    let file = raftlogs(&path).pop().unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let torn = bytes.windows(100).position(|window| window == [b'c'; 100]).unwrap();
    bytes[torn + 4_096..torn + 8_192].fill(0);
    std::fs::write(&file, &bytes).unwrap();

    let seen = inspect(&path, &dir.path().join("FLUSHES")).unwrap();
    let log = Log::open(&path);
    for recovered in [&seen, &log.recovered] {
        let cut = recovered.tail_truncation.as_ref().expect("the torn record and what follows it");
        assert!(cut.lost_flushed, "complete records follow: {cut:?}");
        assert_eq!(recovered.groups[&RaftGroupId(2)].entries.len(), 2);
    }
    assert_eq!(std::fs::metadata(&file).unwrap().len(), seen.tail_truncation.unwrap().valid_bytes);
    drop(log);
    let mut log = Log::open(&path);
    assert_eq!(log.recovered.tail_truncation, None);
    log.persist(PersistWrite { entries: entries(8..9, 7), ..write(2, 1) });
}
