//! Inspection finds what recovery would find, and modifies nothing.

use super::*;

fn content(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, std::time::SystemTime)> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.map(|path| {
        let changed = std::fs::metadata(&path).unwrap().modified().unwrap();
        (path.clone(), (std::fs::read(&path).unwrap(), changed))
    });
    files.collect()
}

fn filled(dir: &TempDir) -> PathBuf {
    let mark = dir.path().join("FLUSHES");
    let config =
        WalConfig { flush_counter: Some(mark.clone()), ..WalConfig::new(dir.path().join("wal"), WalProfile::Dev) };
    let mut log = Log::open_as(config);
    log.persist(first(7));
    log.persist(PersistWrite { entries: entries(6..9, 5), puts: vec![("checkpoint", "here".into())], ..write(7, 2) });
    log.wal.close();
    mark
}

#[test]
fn inspection_matches_recovery_and_modifies_nothing() {
    let dir = dir();
    let mark = filled(&dir);
    let wal = dir.path().join("wal");
    let before = content(&wal);
    let seen = inspect(&wal, &mark).unwrap();
    assert!(content(&wal) == before, "no file is modified, created or deleted");
    assert_eq!((seen.flushes_missing, &seen.tail_truncation), (0, &None));
    let group = &seen.groups[&RaftGroupId(7)];
    assert_eq!((last_index(group), group.kv["checkpoint"].as_ref()), (8, &b"here"[..]));
    let opened = Log::open(&wal);
    assert_eq!(opened.group(7).entries, group.entries);
    assert_eq!(opened.group(7).kv, group.kv);
}

#[test]
fn inspection_reports_damage_without_repairing_it() {
    let dir = dir();
    let mark = filled(&dir);
    let wal = dir.path().join("wal");
    let newest = log_files(&wal).unwrap().pop().unwrap();
    let whole = std::fs::read(&newest).unwrap();
    std::fs::write(&newest, &whole[..whole.len() - 3]).unwrap();
    let before = content(&wal);
    let seen = inspect(&wal, &mark).unwrap();
    assert!(content(&wal) == before);
    let cut = seen.tail_truncation.expect("the last write is torn");
    assert_eq!(cut.file, newest.canonicalize().unwrap());
    assert_eq!(seen.flushes_missing, 1, "the torn write had been flushed");
    assert_eq!(
        inspect(&dir.path().join("nowhere"), &mark).map(|_| ()).map_err(|e| e.to_string().contains("nowhere")),
        Err(true)
    );
}
