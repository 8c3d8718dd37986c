//! Verification with the digest chain. Every change on disk is reported with its offsets, and equal logs have equal
//! digests whatever their segment boundaries.

use std::ops::ControlFlow;

use quorate_node_core::partition::Digest;

use super::*;
use crate::storage::Finding;

/// The entries with the digests that the state machine gives them.
pub(super) fn chained(entries: Vec<AppliedEntry>) -> Vec<AppliedEntry> {
    let mut digest = Digest::default();
    let chain = |entry: AppliedEntry| {
        digest = entry.batches.iter().fold(digest, |digest, batch| digest.chain(&batch.prefix, &batch.body));
        AppliedEntry { digest, ..entry }
    };
    entries.into_iter().map(chain).collect()
}

/// A partition with ten entries of two records, in segments of `per_segment` bytes.
fn stored(dir: &Path, per_segment: u64) -> PartitionFiles {
    let mut files = PartitionFiles::create(dir, GROUP, per_segment).unwrap();
    for entry in chained(ten()) {
        files.append(&[entry]).unwrap();
    }
    files
}

fn read(stored: &FlushedFiles, reading: VerifyRange) -> (Vec<(u64, Digest)>, Vec<Fault>) {
    let (mut digests, mut faults) = (Vec::new(), Vec::new());
    let ended = stored.verify(&reading, &mut |found| {
        match found {
            Finding::Digest(point) => digests.push((point.offset.get(), point.digest)),
            Finding::Fault(fault) => faults.push(fault),
            Finding::Progress(_) => {}
        }
        ControlFlow::Continue(())
    });
    assert!(ended.is_continue());
    (digests, faults)
}

const ALL: VerifyRange = VerifyRange { from: Offset(0), to: Offset(20), digest_interval: 1 };

fn segments(files: &PartitionFiles) -> Vec<PathBuf> {
    let durable = files.snapshot().unwrap().1;
    durable.into_iter().filter(|file| file.part.starts_with("segment")).map(|file| file.path).collect()
}

#[test]
fn equal_logs_have_equal_digests_wherever_their_segments_begin() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (mut one, mut other) = (stored(one.path(), 300), stored(other.path(), 900));
    let (one, other) = (one.flush().unwrap(), other.flush().unwrap());
    let (digests, faults) = read(&one, ALL);
    assert_eq!((digests.len(), &faults), (11, &vec![]), "at 0 and after each batch");
    assert_eq!(digests.last().map(|(_, digest)| *digest), one.digest, "it matches the state machine");
    assert_eq!(read(&other, ALL), (digests.clone(), vec![]));
    let seldom = VerifyRange { digest_interval: 7, ..ALL };
    let offsets = |reading| read(&one, reading).0.iter().map(|(offset, _)| *offset).collect::<Vec<_>>();
    assert_eq!(offsets(seldom), [0, 8, 14, 20]);
    assert_eq!(offsets(VerifyRange { from: Offset(6), to: Offset(10), digest_interval: 0 }), [6, 10]);
}

#[test]
fn a_flipped_bit_is_reported_by_offset_and_later_segments_still_verify() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = stored(dir.path(), 600);
    files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let all = files.flush().unwrap();
    let (whole, _) = read(&all, ALL);
    let path = &segments(&files)[1];
    let intact = std::fs::read(path).unwrap();
    for at in (crate::storage::file::HEADER_LEN..intact.len()).step_by(7) {
        let mut damaged = intact.clone();
        damaged[at] ^= 1;
        std::fs::write(path, &damaged).unwrap();
        let (digests, faults) = read(&all, ALL);
        assert_eq!(faults.len(), 1, "byte {at}: {faults:?}");
        assert!(faults[0].from < faults[0].to && faults[0].what.contains("at byte"), "{faults:?}");
        let (from, to) = (faults[0].from.get(), faults[0].to.get());
        assert!(digests.iter().all(|found| whole.contains(found)), "no wrong digest is reported");
        assert!(digests.iter().any(|(offset, _)| *offset > to), "{from}..{to}: digests resume at the next segment");
    }
    std::fs::remove_file(path).unwrap();
    let (_, faults) = read(&all, ALL);
    assert!(faults.len() == 1 && faults[0].missing, "{faults:?}");
}

#[test]
fn damaged_and_missing_key_runs_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = stored(dir.path(), 600);
    let all = files.flush().unwrap();
    let faults = || all.key_faults(&ALL, &mut |_| ControlFlow::Continue(()));
    assert_eq!(faults(), []);
    let (folder, runs) = files.key_runs();
    let path = folder.join(crate::storage::keys::runs::KeyRuns::name(runs[0].id));
    let mut bytes = std::fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let found = faults();
    assert!(found.len() == 1 && !found[0].missing && found[0].what.starts_with("idempotency keys: "), "{found:?}");
    std::fs::remove_file(&path).unwrap();
    assert!(faults()[0].missing);
}

#[test]
fn foreign_records_with_valid_checksums_fail_the_digest_check() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut files = stored(dir.path(), 600);
    files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    // Different records with the same offsets and lengths.
    let mut others = PartitionFiles::create(other.path(), GROUP, 600).unwrap();
    for mut entry in ten() {
        let body = entry.batches[0].body.iter().map(|byte| byte ^ 1).collect::<Vec<u8>>();
        entry.batches[0].body = body.into();
        others.append(&[entry]).unwrap();
    }
    others.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    std::fs::copy(&segments(&others)[1], &segments(&files)[1]).unwrap();
    let (_, faults) = read(&files.flush().unwrap(), ALL);
    assert_eq!(faults.len(), 1, "{faults:?}");
    assert!(faults[0].what.contains("digest") && faults[0].from < faults[0].to, "{faults:?}");
}

#[test]
fn a_wrong_index_with_a_valid_checksum_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = stored(dir.path(), 300);
    files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let paths = segments(&files);
    let length = std::fs::metadata(&paths[0]).unwrap().len();
    let mut astray = crate::storage::segment::index::Index::default();
    astray.add(Offset(3), LogTime(1), 77);
    astray.store(&paths[0], length);
    let (_, faults) = read(&files.flush().unwrap(), ALL);
    assert!(faults.len() == 1 && faults[0].what.contains("points to wrong positions"), "{faults:?}");
}

#[test]
fn a_key_file_is_not_read_beyond_its_actual_length() {
    let dir = tempfile::tempdir().unwrap();
    let mut flushed = stored(dir.path(), 600).flush().unwrap();
    flushed.runs[0].length = u64::MAX;
    let faults = flushed.key_faults(&ALL, &mut |_| ControlFlow::Continue(()));
    assert!(faults.len() == 1 && faults[0].what.contains("but the file has"), "{faults:?}");
}

#[test]
fn the_digest_chain_survives_retention_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut files = stored(dir.path(), 600);
    let checkpoint = files.checkpoint(LogIndex(15), Term(2), Bytes::new()).unwrap();
    let (whole, _) = read(&files.flush().unwrap(), ALL);
    let mut later = checkpoint.clone();
    later.segments.remove(0);
    let first = Offset(later.segments[0].id);
    let (mut files, _) = PartitionFiles::open(dir.path(), GROUP, later, 600).unwrap();
    let (digests, faults) = read(&files.flush().unwrap(), VerifyRange { from: first, ..ALL });
    assert_eq!(faults, []);
    assert_eq!(digests, whole.into_iter().filter(|(offset, _)| *offset >= first.get()).collect::<Vec<_>>());
    let (_, faults) = read(&files.flush().unwrap(), ALL);
    assert_eq!(faults.iter().map(|fault| (fault.from, fault.to)).collect::<Vec<_>>(), [(Offset(0), first)]);
}
