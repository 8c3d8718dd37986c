//! Segments as objects.

use quorate_proto::tiering::JobId;

use super::verify::chained;
use super::*;

/// 40 entries of two records and 40 KiB, 10 µs apart, in segments of this size.
fn replica(dir: &Path, segment_bytes: u64) -> FlushedFiles {
    let entries =
        (0..40).map(|n| AppliedEntry { log_time: LogTime(10 * n as i64), ..entry(n + 1, 2 * n, 2, 40 << 10) });
    let mut files = PartitionFiles::create(dir, GROUP, segment_bytes).unwrap();
    files.append(&chained(entries.collect())).unwrap();
    files.flush().unwrap()
}

#[test]
fn a_replica_with_other_segment_boundaries_continues_the_digest_chain() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (first, _) = pack_object(&replica(dirs[0].path(), 200 << 10), Offset(0), JobId::default(), drop).unwrap();
    let other = replica(dirs[1].path(), 8 << 20);
    let (second, object) = pack_object(&other, Offset(first.end), JobId::default(), drop).unwrap();
    assert_eq!((first.end, second.base, second.end), (10, 10, 80));
    assert_eq!(verify_object(&second, &object).unwrap().to_bytes(), first.digest);
    assert_eq!(second.digest, other.digest.unwrap().to_bytes());
}

#[test]
fn a_replica_with_other_segment_boundaries_rebuilds_the_same_object() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let (mut extent, object) =
        pack_object(&replica(dirs[0].path(), 500 << 10), Offset(4), JobId::default(), drop).unwrap();
    let other = replica(dirs[1].path(), 200 << 10);
    assert!(repack_object(&other, &extent, drop).unwrap() == Some(object));
    extent.checksum ^= 1;
    assert!(repack_object(&other, &extent, drop).unwrap().is_none());
}

#[test]
fn every_offset_and_time_is_found_in_a_verified_range() {
    let dir = tempfile::tempdir().unwrap();
    let (extent, object) = pack_object(&replica(dir.path(), 8 << 20), Offset(0), JobId::default(), drop).unwrap();
    let points = decode_object_index(&extent, &object[extent.bytes as usize..]).unwrap().points;
    let bytes = |range: &ObjectRange| object.slice(range.positions().start as usize..range.positions().end as usize);
    for offset in 0..80 {
        let range = ObjectRange::find(&extent, &points, 300 << 10, |point| point.offset <= offset);
        assert_eq!(range.offsets(), Offset(offset / 16 * 16)..Offset(offset / 16 * 16 + 16));
        let (_, next) = range.decode(bytes(&range)).unwrap().batches(Offset(offset), 1, true).unwrap();
        assert_eq!(next, Offset(offset / 2 * 2 + 2));
    }
    for time in (0..=390).step_by(5) {
        let range = ObjectRange::find(&extent, &points, BLOCK_BYTES, |point| point.time_us < time);
        assert_eq!(range.offset_at(&bytes(&range), LogTime(time)), Ok(Offset((time as u64).div_ceil(10) * 2)));
    }
    let [first, last] = [false, true].map(|later| ObjectRange::find(&extent, &points, BLOCK_BYTES, |_| later));
    assert!(first.decode(bytes(&last)).is_err(), "valid entries from another place are damage too");
}

#[test]
fn a_segment_that_differs_from_what_was_applied_is_not_uploaded() {
    let dir = tempfile::tempdir().unwrap();
    let files = FlushedFiles { digest: Some(Default::default()), ..replica(dir.path(), 8 << 20) };
    assert!(matches!(pack_object(&files, Offset(0), JobId::default(), drop), Err(StorageError::Corrupt { .. })));
}
