//! Receiving snapshots: resuming a transfer, committing only complete ones, and skipping segments that the replica has.

use std::sync::{mpsc, Arc};

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, Offset, Term};

use super::{create, read_all, ten, GROUP};
use crate::storage::checksums::ReadPacer;
use crate::storage::partition::PartitionFiles;
use crate::storage::paths::{generation_dir, group_dir};
use crate::storage::snapshot::incremental::{self, ReusableSegments};
use crate::storage::snapshot::staging::{commit, Staging};
use crate::storage::trash::Trash;
use crate::storage::{snapshot_parts, Storage, StorageError, StorageNotice, StorageSettings};

/// Transfers a snapshot in two chunks per part, and skips the chunks that were already received.
fn transfer_all(files: &PartitionFiles, into: &mut Staging) {
    let (checkpoint, parts) = files.snapshot().unwrap();
    for part in snapshot_parts(&checkpoint, &parts).unwrap() {
        let bytes = match part.source {
            quorate_host::transport::PartSource::Bytes(bytes) => bytes.to_vec(),
            quorate_host::transport::PartSource::File { mut file, len } => {
                let mut bytes = Vec::new();
                std::io::Read::read_to_end(&mut file, &mut bytes).unwrap();
                bytes.truncate(usize::try_from(len).unwrap());
                bytes
            }
        };
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let there =
            into.received_parts().into_iter().find(|(name, _)| *name == part.name).map_or(0, |(_, bytes)| bytes);
        for (offset, piece) in [(0, first), (first.len() as u64, second)] {
            if offset >= there {
                into.write(&part.name, offset, piece).unwrap();
            }
        }
    }
}

#[test]
fn an_interrupted_transfer_resumes_after_the_last_valid_chunk() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = create(from.path());
    source.append(&ten()).unwrap();
    source.checkpoint(LogIndex(15), Term(2), Bytes::from_static(b"machine")).unwrap();
    let whole = |staging: &Staging| staging.received_parts();
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    transfer_all(&source, &mut staging);
    let all = whole(&staging);
    let held = |there: &[(String, u64)], part: &str| there.iter().find(|(name, _)| name == part).map_or(0, |p| p.1);
    assert!(held(&all, "segment/0") > 0 && held(&all, "keys/0") > 0, "{all:?}");
    drop(staging);
    // The receiver restarts. Recreating a replica without a checkpoint keeps the partial snapshot.
    drop(create(to.path()));
    let staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    assert_eq!(whole(&staging), all);
    drop(staging);
    // The last part was never flushed, so its damaged chunk is received again.
    let damage = |name: &str| {
        let path = to.path().join(GROUP.get().to_string()).join("incoming").join(name);
        let mut bytes = std::fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
    };
    damage(&crate::storage::snapshot::parts::part_file("keys/0").unwrap());
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    let left = whole(&staging);
    assert_eq!(held(&left, "keys/0"), held(&all, "keys/0") / 2, "{left:?}");
    assert_eq!(held(&left, "segment/0"), held(&all, "segment/0"), "flushed when the next part began");
    transfer_all(&source, &mut staging);
    assert_eq!(whole(&staging), all);
    drop(staging);
    // A part that was verified on completion is not read back on resume, which could take hours. Readers verify it
    // later.
    damage(&crate::storage::snapshot::parts::part_file("segment/0").unwrap());
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    assert_eq!(whole(&staging), all);
    transfer_all(&source, &mut staging);
    damage(&crate::storage::snapshot::parts::part_file("segment/0").unwrap());
    let staged = commit(
        to.path(),
        GROUP,
        staging.finish(15, &ReusableSegments::default(), &mut ReadPacer::new(u64::MAX)).unwrap(),
    )
    .unwrap();
    let (mut installed, _) = PartitionFiles::open(to.path(), GROUP, staged, 600).unwrap();
    assert_eq!(read_all(&mut installed, 0).len(), 10);
}

#[test]
fn an_incremental_snapshot_transfers_only_the_missing_segments() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut source, mut target) = (create(from.path()), create(to.path()));
    // The segment boundaries do not depend on how the appends are batched.
    ten()[..8].chunks(3).for_each(|some| source.append(some).unwrap());
    target.append(&ten()[..8]).unwrap();
    target.checkpoint(LogIndex(13), Term(2), Bytes::new()).unwrap();
    source.append(&ten()[8..]).unwrap();
    let checkpoint = source.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let (own, proofs) = (target.reusable_segments(), incremental::fingerprints(&checkpoint));
    let reusable =
        |part: &str| own.fingerprints().any(|(name, proof)| name == part && proofs.get(part) == Some(&proof));
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    staging.write("manifest", 0, &checkpoint.to_bytes()).unwrap();
    let (_, files) = source.snapshot().unwrap();
    let missing: Vec<_> = files.iter().filter(|file| !reusable(&file.part)).collect();
    assert!(missing.len() < files.len(), "no segment is reusable");
    assert_eq!(staging.missing(&own), Some(missing.iter().map(|file| file.length).sum()));
    for file in missing {
        let bytes = std::fs::read(&file.path).unwrap();
        staging.write(&file.part, 0, &bytes[..usize::try_from(file.length).unwrap()]).unwrap();
    }
    // The process exits before the commit, and the next one resumes. The files in use must stay unchanged.
    staging.finish(15, &own, &mut ReadPacer::new(u64::MAX)).unwrap();
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    staging.write("manifest", 0, &checkpoint.to_bytes()).unwrap();
    assert_eq!(staging.missing(&own), Some(0));
    assert_eq!(read_all(&mut target, 0).len(), 8);
    let staged = staging.finish(15, &own, &mut ReadPacer::new(u64::MAX)).unwrap();
    let staged = commit(to.path(), GROUP, staged).unwrap();
    let (mut installed, _) = PartitionFiles::open(to.path(), GROUP, staged, 600).unwrap();
    installed.remove_older_generations(&mut Trash::open(to.path(), Arc::default()).unwrap()).unwrap();
    quorate_testing::until("an empty trash", || std::fs::read_dir(to.path().join("removed")).unwrap().count() == 0);
    assert_eq!(read_all(&mut installed, 0), read_all(&mut source, 0), "also once the old files are gone");
}

#[test]
fn a_snapshot_is_committed_only_after_its_group_is_opened() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = create(from.path());
    source.append(&ten()).unwrap();
    source.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let settings = StorageSettings { partitions: to.path().to_owned(), segment_bytes: 600 };
    let (notify, received) = mpsc::channel();
    let (storage, thread) = Storage::open(settings).unwrap().start(2, move |n| notify.send(n).unwrap()).unwrap();
    let receive = || {
        let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
        transfer_all(&source, &mut staging);
        staging.finish(15, &ReusableSegments::default(), &mut ReadPacer::new(u64::MAX)).unwrap()
    };
    let whole = receive();
    assert!(
        matches!(storage.commit_snapshot(GROUP, whole.clone()), Err(StorageError::UnknownGroup(_))),
        "opening the group would delete it"
    );
    storage.open(GROUP);
    let staged = storage.commit_snapshot(GROUP, whole).unwrap();
    assert_eq!(staged.generation, 1, "generation 0 is the replica's initial one");
    storage.staged(GROUP, staged);
    storage.install(GROUP, LogIndex(15), Bytes::new());
    assert!(matches!(received.recv().unwrap(), StorageNotice::Installed { .. }));
    assert!(storage.segment(GROUP, Offset(0)).unwrap().is_some());
    storage.stop();
    thread.join().unwrap();
}

#[test]
fn a_refused_snapshot_is_deleted() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = create(from.path());
    source.append(&ten()).unwrap();
    source.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let settings = StorageSettings { partitions: to.path().to_owned(), segment_bytes: 600 };
    let (storage, thread) = Storage::open(settings).unwrap().start(2, |_| {}).unwrap();
    storage.open(GROUP);
    let receive = || {
        let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
        transfer_all(&source, &mut staging);
        let staged = storage
            .commit_snapshot(
                GROUP,
                staging.finish(15, &ReusableSegments::default(), &mut ReadPacer::new(u64::MAX)).unwrap(),
            )
            .unwrap();
        let place = generation_dir(&group_dir(to.path(), GROUP), staged.generation);
        assert!(place.exists());
        storage.staged(GROUP, staged);
        place
    };
    let (first, second) = (receive(), receive());
    // The core hears of both copies, and refuses one after the other.
    storage.discard(GROUP, LogIndex(15));
    assert!(storage.segment(GROUP, Offset(0)).unwrap().is_none(), "this read waits for the discard");
    assert!(!first.exists() && second.exists(), "the newer copy may still be installed");
    storage.discard(GROUP, LogIndex(15));
    assert!(storage.segment(GROUP, Offset(0)).unwrap().is_none());
    assert!(!second.exists());
    storage.stop();
    thread.join().unwrap();
}

#[test]
fn a_different_snapshot_starts_over() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = create(from.path());
    source.append(&ten()).unwrap();
    source.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 14 2").unwrap();
    transfer_all(&source, &mut staging);
    drop(staging);
    let staging = Staging::begin(to.path(), GROUP, "node-1 1 2 15 2").unwrap();
    assert_eq!(staging.received_parts(), []);
    assert_eq!(staging.bytes(), 0);
}

#[test]
fn the_old_generation_stays_intact_until_a_snapshot_replaces_it() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = create(from.path());
    source.append(&ten()[..6]).unwrap();
    source.checkpoint(LogIndex(11), Term(2), Bytes::from_static(b"machine")).unwrap();
    // Written after the checkpoint: not part of the snapshot.
    source.append(&ten()[6..]).unwrap();

    let mut target = create(to.path());
    target.append(&ten()[..1]).unwrap();
    let old = target.checkpoint(LogIndex(6), Term(2), Bytes::new()).unwrap();
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 11 2").unwrap();
    transfer_all(&source, &mut staging);
    let staged = commit(
        to.path(),
        GROUP,
        staging.finish(11, &ReusableSegments::default(), &mut ReadPacer::new(u64::MAX)).unwrap(),
    )
    .unwrap();
    assert_eq!(staged.index, 11);
    assert!(staged.generation > old.generation);
    // After a crash here, the WAL still names the old generation, which is complete.
    let (mut kept, _) = PartitionFiles::open(to.path(), GROUP, old, 600).unwrap();
    assert_eq!(read_all(&mut kept, 0), [0]);
    // After a later crash, the WAL names the new generation.
    let (mut installed, keys) = PartitionFiles::open(to.path(), GROUP, staged, 600).unwrap();
    assert_eq!(read_all(&mut installed, 0), [0, 2, 4, 6, 8, 10]);
    assert_eq!(keys.len(), 6);
    installed.remove_older_generations(&mut Trash::open(to.path(), Arc::default()).unwrap()).unwrap();
    installed.append(&ten()[6..]).unwrap();
    assert_eq!(read_all(&mut installed, 12), [12, 14, 16, 18]);
}

#[test]
fn an_incomplete_snapshot_is_rejected() {
    let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut source = create(from.path());
    source.append(&ten()).unwrap();
    let checkpoint = source.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let mut staging = Staging::begin(to.path(), GROUP, "node-1 1 2 11 2").unwrap();
    staging.write("manifest", 0, &checkpoint.to_bytes()).unwrap();
    staging.write("segment/0", 0, b"short").unwrap();
    assert!(staging.write("segment/0", 9, b"a gap").is_err());
    assert!(staging.write("../../etc/passwd", 0, b"x").is_err());
    assert!(staging.write("segment/../x", 0, b"x").is_err());
    assert!(staging
        .finish(15, &ReusableSegments::default(), &mut ReadPacer::new(u64::MAX))
        .unwrap_err()
        .to_string()
        .contains("segment/0 has 5 bytes"));
    let again = Staging::begin(to.path(), GROUP, "node-1 1 2 11 2").unwrap();
    assert_eq!(again.received_parts(), [], "an invalid snapshot is discarded");
}
