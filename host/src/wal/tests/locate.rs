//! The amount of data that recovery reads.

use super::*;

/// Counts the bytes read.
#[derive(Default)]
struct Counting(Mutex<usize>);

impl FaultPolicy for Counting {
    fn after_read(&self, _: &Path, bytes: &mut [u8]) -> std::io::Result<()> {
        *self.0.lock() += bytes.len();
        Ok(())
    }
}

#[test]
fn recovery_reads_a_shared_record_only_once() {
    let dir = dir();
    let mut log = Log::open(&log_path(&dir));
    let payload = "x".repeat(4_000);
    // Not every group takes part in every flush.
    let indexes = |group: u64| 6..26 - group % 7;
    (2..52).for_each(|group| log.persist(first(group)));
    for index in 6..26 {
        let groups: Vec<u64> = (2..52).filter(|group| indexes(*group).contains(&(index - group % 7))).collect();
        let part =
            |&group: &u64| PersistWrite { entries: vec![entry(index - group % 7, 6, &payload)], ..write(group, index) };
        log.wal.submit(groups.iter().map(part).map(WalRequest::Persist));
        log.wait_for(|notice| matches!(notice, WalNotice::Persisted { id, .. } if *id == PersistId(index)));
    }
    drop(log);
    let disk = Arc::new(Counting::default());
    let log = Log::open_on(WalConfig::new(log_path(&dir), WalProfile::Dev), disk.clone());
    let mut written = 0;
    for group in 2..52 {
        let expected: Vec<Entry> = indexes(group).map(|index| entry(index, 6, &payload)).collect();
        assert!(log.group(group).entries == expected, "group {group}");
        written += expected.len() * payload.len();
    }
    let read = *disk.0.lock();
    assert!(read < 2 * written, "{read} bytes were read of {written}");
}
