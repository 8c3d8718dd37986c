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

/// What proves each closed segment's content, by the name of its part.
pub(crate) fn fingerprints(checkpoint: &Checkpoint) -> BTreeMap<String, Bytes> {
    let proof = |pair: &[crate::storage::checkpoint::StoredSegment]| {
        let [own, next] = pair else { return None };
        let digest = next.start_digest()?.to_bytes();
        let proof = [&own.length.to_le_bytes()[..], &next.id.to_le_bytes(), &digest].concat();
        Some((part(own.id), Bytes::from(proof)))
    };
    checkpoint.segments.windows(2).filter_map(proof).collect()
}

/// The part of a snapshot that is the segment of this base offset.
pub(crate) fn part(base: u64) -> String {
    format!("segment/{base}")
}

/// Closed segments of the replica that a snapshot is for.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReusableSegments {
    dir: PathBuf,
    fingerprints: BTreeMap<String, Bytes>,
}

impl ReusableSegments {
    /// What its newest durable checkpoint names in `dir`.
    pub fn new(dir: PathBuf, checkpoint: &Checkpoint) -> Self {
        Self { dir, fingerprints: fingerprints(checkpoint) }
    }

    pub fn fingerprints(&self) -> impl Iterator<Item = (String, Bytes)> + '_ {
        self.fingerprints.iter().map(|(part, proof)| (part.clone(), proof.clone()))
    }

    /// It has the segment of this base offset with this proof.
    pub fn has(&self, base: u64, proof: Option<&Bytes>) -> bool {
        proof.is_some() && self.fingerprints.get(&part(base)) == proof
    }

    /// The file of this segment, if it looks as it must: a new generation that cannot be opened would end the node.
    ///
    /// # Errors
    /// `Corrupt`; `Io` if it is gone: another snapshot may have taken the place of these files meanwhile.
    pub fn file(&self, base: u64, length: u64) -> Result<PathBuf, StorageError> {
        let path = self.dir.join(Segment::name(Offset(base)));
        let file = File::open(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound => StorageError::io("cannot open", &path)(error),
            _ => StorageError::unreadable(&path, 0)(error),
        })?;
        let found = file.metadata().map_err(StorageError::unreadable(&path, 0))?.len();
        if found != length {
            return Err(StorageError::corrupt(&path, found, format!("it had {length} bytes")));
        }
        file::check_header(&file, &path, FileKind::Segment)?;
        Ok(path)
    }

    /// The damage is to a file of the replica itself.
    pub fn owns_damaged_file(&self, error: &StorageError) -> bool {
        matches!(error, StorageError::Corrupt { path, .. } if path.parent() == Some(&self.dir))
    }
}
