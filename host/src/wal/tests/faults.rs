//! Disks that fail, fill up, hang or corrupt data.

use super::*;

fn poisoned_after(fault: Fault, expected: &str) {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.persist(first(2));
    log.faults.inject(fault);
    let begun = log.faults.flushes();
    for id in 2..5 {
        log.wal.submit([WalRequest::Persist(PersistWrite { entries: entries(4 + id..5 + id, 6), ..write(2, id) })]);
    }
    log.wal.submit([WalRequest::Token { seq: 1 }]);
    match log.next() {
        Event::Poisoned(reason) => assert!(reason.contains(expected), "{reason}"),
        other => panic!("acknowledged after an error: {other:?}"),
    }
    assert!(log.wal.is_poisoned());
    let tried = log.faults.flushes() - begun;
    assert!(tried <= 1, "a failed flush is never retried, tried {tried}");
    // Closing neither hangs nor acknowledges.
    log.wal.close();
    assert!(log.events.try_recv().is_err());
}

#[test]
fn a_flush_error_never_acknowledges_and_is_never_retried() {
    poisoned_after(Fault::FlushError, "injected flush error");
}

#[test]
fn an_append_error_never_acknowledges() {
    poisoned_after(Fault::WriteError, "injected write error");
}

#[test]
fn a_full_disk_stalls_writes_without_blocking_close() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.persist(first(2));
    log.faults.inject(Fault::DiskFull);
    log.wal.submit([WalRequest::Persist(PersistWrite { entries: entries(6..9, 6), ..write(2, 2) })]);
    for _ in 0..3 {
        assert!(matches!(log.next(), Event::Full), "the listener is notified, and nothing is acknowledged");
    }
    assert!(log.wal.flush_age().is_some() && !log.wal.is_poisoned(), "a full disk is a stall, not an error");
    log.faults.clear(Fault::DiskFull);
    log.wait_for(|notice| matches!(notice, WalNotice::Persisted { id: PersistId(2), .. }));
    log.faults.inject(Fault::DiskFull);
    log.wal.submit([WalRequest::Persist(PersistWrite { entries: entries(9..12, 6), ..write(2, 3) })]);
    while !matches!(log.next(), Event::Full) {}
    // The blocked writer keeps the files open until the process exits.
    log.wal.close();
    assert!(log.events.try_iter().all(|event| matches!(event, Event::Full)), "nothing was acknowledged");
}

#[test]
fn short_writes_are_completed() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.faults.inject(Fault::ShortWrites);
    log.persist(first(2));
    log.persist(PersistWrite { entries: entries(6..40, 6), ..write(2, 2) });
    log.wal.close();
    let log = Log::open(&log_path(&dir));
    assert_eq!((&log.recovered.tail_truncation, &log.group(2).entries), (&None, &entries(6..40, 6)));
}

#[test]
fn writes_succeed_when_preallocation_fails() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.faults.inject(Fault::AllocateFails);
    log.persist(first(2));
    // More than raft-engine preallocates at a time.
    let large = "x".repeat(1 << 20);
    for index in 6..12 {
        log.persist(PersistWrite { entries: vec![entry(index, 6, &large)], ..write(2, index) });
    }
    drop(log);
    assert_eq!(last_index(Log::open(&log_path(&dir)).group(2)), 11);
}

#[test]
fn corrupt_entries_quarantine_only_their_group() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.persist(first(2));
    log.persist(first(3));
    log.persist(PersistWrite { entries: entries(6..9, 7), ..write(3, 2) });
    log.faults.inject(Fault::FlipWritten);
    // The middle of the write is in the entries, so the footer that recovery checks stays intact.
    let large = "x".repeat(1_000);
    log.persist(PersistWrite { entries: vec![entry(6, 6, &large)], ..write(2, 2) });
    log.faults.clear(Fault::FlipWritten);
    log.persist(PersistWrite { entries: entries(7..12, 6), ..write(2, 3) });
    drop(log);
    let log = Log::open(&log_path(&dir));
    let damaged = log.group(2).clone();
    assert!(damaged.damage.is_some() && damaged.entries.is_empty(), "no entries are returned: {damaged:?}");
    assert!(damaged.restored().unwrap_err().reason.contains("Checksum expected"));
    assert_eq!(log.group(3).entries, entries(6..9, 7), "other groups recover");
}

#[test]
fn a_corrupt_footer_truncates_the_log() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.persist(first(2));
    log.faults.inject(Fault::FlipWritten);
    // Without entries, the middle of the write is in the footer.
    log.persist(PersistWrite { hard_state: Some(hard_state(7, 5)), ..write(2, 2) });
    log.faults.clear(Fault::FlipWritten);
    log.persist(PersistWrite { hard_state: Some(hard_state(8, 5)), ..write(2, 3) });
    drop(log);
    let log = Log::open(&log_path(&dir));
    let cut = log.recovered.tail_truncation.clone().expect("the damage was found");
    assert!(cut.lost_flushed, "flushed records follow: {cut:?}");
    assert_eq!(log.group(2).hard_state, Some(hard_state(5, 5)), "nothing after the damage is recovered");
}

#[test]
fn a_fetch_never_returns_corrupt_entries() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    log.persist(first(2));
    log.persist(PersistWrite { entries: entries(6..30, 6), ..write(2, 2) });
    let fetch = WalRequest::Fetch { group: RaftGroupId(2), from: LogIndex(6), to: LogIndex(30), max_bytes: u64::MAX };
    log.faults.inject(Fault::FlipRead);
    log.wal.submit([fetch]);
    log.wait_for(|notice| matches!(notice, WalNotice::Fetched { .. }));
    assert!(matches!(log.seen.last(), Some(WalNotice::Fetched { entries: None, .. })), "{:?}", log.seen.last());
    let again = WalRequest::Fetch { group: RaftGroupId(2), from: LogIndex(6), to: LogIndex(30), max_bytes: u64::MAX };
    log.faults.clear(Fault::FlipRead);
    log.seen.clear();
    log.wal.submit([again]);
    log.wait_for(|notice| matches!(notice, WalNotice::Fetched { entries: Some(found), .. } if found.len() == 24));
}

#[test]
fn a_hung_flush_is_reported_once_and_can_still_complete() {
    let dir = dir();
    let config =
        WalConfig { hang_timeout: Duration::from_millis(60), ..WalConfig::new(log_path(&dir), WalProfile::Dev) };
    let mut log = Log::open_as(config);
    log.persist(first(2));
    log.faults.inject(Fault::Stall);
    log.wal.submit([WalRequest::Persist(PersistWrite { entries: entries(6..9, 6), ..write(2, 2) })]);
    assert!(matches!(log.next(), Event::Hung));
    assert!(log.wal.flush_age().is_some());
    log.faults.clear(Fault::Stall);
    log.wait_for(|notice| matches!(notice, WalNotice::Persisted { id: PersistId(2), .. }));
    drop(log);
    // Recover the write whose flush hung.
    let log = Log::open(&log_path(&dir));
    assert_eq!((&log.recovered.tail_truncation, &log.group(2).entries), (&None, &entries(6..9, 6)));
}
