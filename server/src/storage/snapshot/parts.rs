//! The parts of a snapshot, and the files that they correspond to.

use std::path::{Path, PathBuf};

use quorate_proto::ids::Offset;

use crate::storage::checkpoint::{FileLength, StoredSegment};
use crate::storage::keys::runs::KeyRuns;
use crate::storage::segment::writer::Segment;

/// One file of a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    /// `segment/<base offset>` or `keys/<number>`.
    pub part: String,
    /// The file; only its first `length` bytes belong to the snapshot.
    pub path: PathBuf,
    /// The flushed length in bytes.
    pub length: u64,
}

impl SnapshotFile {
    /// The segments and key runs in `dir`, in the order in which they are sent.
    pub(crate) fn list(dir: &Path, segments: &[StoredSegment], runs: &[FileLength]) -> Vec<Self> {
        let segments = segments.iter().map(|known| Self {
            part: format!("segment/{}", known.id),
            path: dir.join(Segment::name(Offset(known.id))),
            length: known.length,
        });
        let runs = runs.iter().map(|known| Self {
            part: format!("keys/{}", known.id),
            path: dir.join(KeyRuns::name(known.id)),
            length: known.length,
        });
        segments.chain(runs).collect()
    }
}

/// The file name for a snapshot part. `None` if the part name is invalid.
pub(crate) fn part_file(part: &str) -> Option<String> {
    let (kind, number) = part.split_once('/')?;
    let number = number.parse().ok()?;
    match kind {
        "segment" => Some(Segment::name(Offset(number))),
        "keys" => Some(KeyRuns::name(number)),
        _ => None,
    }
}
