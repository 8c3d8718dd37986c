//! Incremental snapshots: segments that the receiver already has are not sent.
//!
//! A closed segment is identified by its base offset, its length, and the digest at the start of the next segment,
//! which covers every earlier record. Replicas cut their segments at the same entries, unless retention rolled one
//! early.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::path::PathBuf;

use bytes::Bytes;
use quorate_proto::file_header::FileKind;
use quorate_proto::ids::Offset;

use crate::storage::checkpoint::Checkpoint;
use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::segment::writer::Segment;

/// The fingerprint of each closed segment, by part name.
pub(crate) fn fingerprints(checkpoint: &Checkpoint) -> BTreeMap<String, Bytes> {
    let fingerprint = |pair: &[crate::storage::checkpoint::StoredSegment]| {
        let [own, next] = pair else { return None };
        let digest = next.start_digest()?.to_bytes();
        let fingerprint = [&own.length.to_le_bytes()[..], &next.id.to_le_bytes(), &digest].concat();
        Some((part(own.id), Bytes::from(fingerprint)))
    };
    checkpoint.segments.windows(2).filter_map(fingerprint).collect()
}

/// The part name of the segment with this base offset.
pub(crate) fn part(base: u64) -> String {
    format!("segment/{base}")
}

/// The closed segments that the receiving replica already has.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReusableSegments {
    dir: PathBuf,
    fingerprints: BTreeMap<String, Bytes>,
}

impl ReusableSegments {
    /// The closed segments that `checkpoint` lists in `dir`.
    pub fn new(dir: PathBuf, checkpoint: &Checkpoint) -> Self {
        Self { dir, fingerprints: fingerprints(checkpoint) }
    }

    pub fn fingerprints(&self) -> impl Iterator<Item = (String, Bytes)> + '_ {
        self.fingerprints.iter().map(|(part, fingerprint)| (part.clone(), fingerprint.clone()))
    }

    /// Whether the replica has the segment with this base offset and fingerprint.
    pub fn has(&self, base: u64, fingerprint: Option<&Bytes>) -> bool {
        fingerprint.is_some() && self.fingerprints.get(&part(base)) == fingerprint
    }

    /// Checks a segment's length and header, and returns its path. A new generation that cannot be opened would stop
    /// the node.
    ///
    /// # Errors
    /// `Corrupt`, or `Io` if the file is missing because another snapshot has replaced it.
    pub fn file(&self, base: u64, length: u64) -> Result<PathBuf, StorageError> {
        let path = self.dir.join(Segment::name(Offset(base)));
        let file = File::open(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => StorageError::io("cannot open", &path)(error),
            _ => StorageError::unreadable(&path, 0)(error),
        })?;
        let found = file.metadata().map_err(StorageError::unreadable(&path, 0))?.len();
        if found != length {
            return Err(StorageError::corrupt(&path, found, format!("expected {length} bytes")));
        }
        file::check_header(&file, &path, FileKind::Segment)?;
        Ok(path)
    }

    /// Whether the error is damage to one of the replica's own files.
    pub fn owns_damaged_file(&self, error: &StorageError) -> bool {
        matches!(error, StorageError::Corrupt { path, .. } if path.parent() == Some(&self.dir))
    }
}
