//! Damage on disk is found by the scrub, reported once, and never served or sent to a peer (protocol B6).

use std::sync::atomic::AtomicU64;
use std::sync::{mpsc, Arc};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, Offset, ReplicaId, Term};

use super::{create, newest, ten, GROUP};
use crate::storage::checksums;
use crate::storage::file::HEADER_LEN;
use crate::storage::{start_scrub, ScrubSettings, Storage, StorageError, StorageNotice, StorageSettings};

#[test]
fn a_flipped_bit_anywhere_fails_verification() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = create(dir.path());
    for entry in ten() {
        files.append(&[entry]).unwrap();
    }
    files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let (_, durable) = files.snapshot().unwrap();
    assert!(durable.len() > 3, "segments and key runs");
    for file in durable {
        let intact = std::fs::read(&file.path).unwrap();
        let mut read = 0;
        checksums::verify(&file.path, file.length, &mut |bytes| read += bytes).unwrap();
        assert!(read + HEADER_LEN as u64 >= file.length, "{read} of {}", file.length);
        for at in 0..usize::try_from(file.length).unwrap() {
            let mut damaged = intact.clone();
            damaged[at] ^= 1 << (at % 8);
            std::fs::write(&file.path, &damaged).unwrap();
            let found = checksums::verify(&file.path, file.length, &mut |_| {});
            assert!(matches!(found, Err(StorageError::Corrupt { .. })), "byte {at} of {}: {found:?}", file.part);
        }
        std::fs::write(&file.path, &intact[..intact.len() - 1]).unwrap();
        assert!(checksums::verify(&file.path, file.length, &mut |_| {}).is_err(), "truncated");
        std::fs::remove_file(&file.path).unwrap();
        checksums::verify(&file.path, file.length, &mut |_| {}).expect("replaced meanwhile");
    }
}

#[test]
fn damaged_files_are_reported_once_and_never_served_or_sent() {
    damage_is_found(Duration::from_millis(1), false);
}

#[test]
fn a_requested_scrub_does_not_wait_for_the_next_pass() {
    damage_is_found(Duration::from_secs(3_600), true);
}

fn damage_is_found(every: Duration, asked: bool) {
    let dir = tempfile::tempdir().unwrap();
    let settings = StorageSettings { partitions: dir.path().join("partitions"), segment_bytes: 600 };
    let (notify, received) = mpsc::channel();
    let (storage, thread) =
        Storage::open(settings.clone()).unwrap().start(2, move |n| notify.send(n).unwrap()).unwrap();
    storage.open(GROUP);
    storage.append(GROUP, ten(), &Arc::new(AtomicU64::new(0)));
    storage.checkpoint(GROUP, LogIndex(15), Term(2), Bytes::new());
    let StorageNotice::Checkpointed { checkpoint, .. } = received.recv().unwrap() else { panic!("a checkpoint") };
    let path = newest(&settings.partitions, "segment");
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    std::fs::write(&path, &bytes).unwrap();

    let wal = dir.path().join("wal");
    let settings_of_scrub = ScrubSettings { wal, bytes_per_second: 1 << 30, interval: every };
    let scrubber = start_scrub(storage.clone(), settings_of_scrub, |damage| panic!("{damage}")).unwrap();
    if asked {
        scrubber.request(GROUP);
    }
    let StorageNotice::Damaged { group, reason } = received.recv().unwrap() else { panic!("damage") };
    assert!(group == GROUP && reason.contains("fails its checksum"), "{reason}");
    let read = storage.segment(GROUP, Offset(0));
    assert!(matches!(read, Err(StorageError::Corrupt { .. })), "intact blocks are refused too: {read:?}");
    storage.build_snapshot(GROUP, ReplicaId(3));
    storage.report_damage(GROUP, "again".to_owned());
    storage.stop();
    thread.join().unwrap();
    assert!(received.try_recv().is_err(), "one report, and no snapshot");

    let again = Storage::open(settings).unwrap().recover(GROUP, Some(checkpoint.to_bytes()));
    assert!(again.is_err_and(|error| error.to_string().contains("fails its checksum")), "the damage is remembered");
}
