//! Copies one partition into the folder of the topic that is to be created.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{stream, StreamExt, TryStreamExt};
use prost::Message;
use quorate_proto::hash::PayloadHash;
use quorate_proto::ids::{LogIndex, Term};
use quorate_proto::internal::{Extent, Manifest, RecoveredKeys};
use quorate_proto::key_run::{self, KeyItem, VOID};
use quorate_proto::limits::ENTRY_MAX;
use quorate_proto::tiering::{JobId, ObjectName};
use quorate_proto::time::LogTime;

use super::error::RecoveryError;
use crate::{BucketError, PartitionFolder};

/// The number of segments that are copied at the same time. Each is held in memory.
const CONCURRENCY: usize = 8;
/// A key object has at most this many keys, which take 2 MiB. Each becomes one entry.
const OBJECT_KEYS: usize = 1 << 16;
/// The largest manifest that fits into an entry, in bytes.
const MANIFEST_BYTES_MAX: usize = ENTRY_MAX - 1_024;

/// Returns the idempotency keys of a segment object's records after a log time, or describes its damage.
pub type KeyReader = fn(&Extent, &Bytes, LogTime) -> Result<Vec<KeyItem>, &'static str>;

/// The copy of one partition.
pub struct PartitionCopy<'a> {
    /// The source.
    pub from: PartitionFolder,
    /// The destination. It may hold the objects of an earlier attempt.
    pub to: PartitionFolder,
    /// What to copy, with the new name and the time of the recovery.
    pub manifest: &'a Manifest,
    /// Only the data node knows the format of a segment.
    pub read_keys: KeyReader,
    /// Counts the bytes that are in the destination.
    pub copied: &'a AtomicU64,
}

impl PartitionCopy<'_> {
    /// Verifies and copies the segments and the pages, writes the key objects, and then [`ObjectName::RECOVERY`].
    ///
    /// # Errors
    /// The first request that failed, or the first damaged object. The next attempt reuses the copies.
    pub async fn run(&self) -> Result<(), RecoveryError> {
        let source = self.manifest;
        if source.clone().without_voids().encoded_len() > MANIFEST_BYTES_MAX {
            let what = format!("the manifest of partition {} is too large; limit its offsets", source.partition);
            return Err(BucketError::Invalid(what).into());
        }
        let existing = self.to.list().await?;
        let mut keys = KeyObjects { folder: &self.to, next: source.key_object_numbers().start, pending: Vec::new() };
        let mut extents = Vec::new();
        for run in source.extents.chunk_by(|left, right| !left.is_page() && !right.is_page()) {
            match run {
                [page] if page.is_page() => {
                    let segments = self.from.segments_of(page).await.map_err(self.damage_at(page))?;
                    let copies = self.copy_segments(segments, &existing, &mut keys).await?;
                    extents.push(self.to.write_page(job(page), copies).await?);
                }
                segments => extents.extend(self.copy_segments(segments.to_vec(), &existing, &mut keys).await?),
            }
        }
        let voids = source.voids.iter().flat_map(|voids| voids.iter());
        keys.extend(voids.map(|(key, _)| KeyItem { key, payload: PayloadHash(0), offset: VOID })).await?;
        keys.flush().await?;
        let key_objects = (keys.next - source.key_object_numbers().start) as u32;
        Ok(self.to.write_manifest(ObjectName::RECOVERY, &Manifest { extents, key_objects, ..source.clone() }).await?)
    }

    async fn copy_segments(
        &self,
        segments: Vec<Extent>,
        existing: &BTreeMap<ObjectName, u64>,
        keys: &mut KeyObjects<'_>,
    ) -> Result<Vec<Extent>, RecoveryError> {
        let mut copying = stream::iter(segments).map(|one| self.copy_segment(one, existing)).buffered(CONCURRENCY);
        let mut copies = Vec::new();
        while let Some((copy, its_keys)) = copying.try_next().await? {
            self.copied.fetch_add(copy.bytes, Ordering::Relaxed);
            keys.extend(its_keys).await?;
            copies.push(copy);
        }
        Ok(copies)
    }

    /// Returns the copy, and the keys that the source's window still had of its records.
    async fn copy_segment(
        &self,
        segment: Extent,
        existing: &BTreeMap<ObjectName, u64>,
    ) -> Result<(Extent, Vec<KeyItem>), RecoveryError> {
        let copy = Extent { term: 0, sequence: job(&segment).sequence, ..segment.clone() };
        let exists = existing.get(&copy.name()) == Some(&copy.object_bytes());
        let evicted_through = LogTime(self.manifest.keys_evicted_through_us);
        let has_keys = self.manifest.key_count > 0 && LogTime(segment.last_time_us) > evicted_through;
        if exists && !has_keys {
            return Ok((copy, Vec::new()));
        }
        let data = self.from.read_segment(&segment).await.map_err(self.damage_at(&segment))?;
        let keys = if has_keys { (self.read_keys)(&segment, &data, evicted_through) } else { Ok(Vec::new()) };
        let keys = keys.map_err(|what| self.from.corrupt(segment.name(), what)).map_err(self.damage_at(&segment))?;
        if !exists {
            self.to.create(copy.name(), data).await?;
        }
        Ok((copy, keys))
    }

    fn damage_at(&self, extent: &Extent) -> impl FnOnce(BucketError) -> RecoveryError {
        RecoveryError::at(self.manifest.partition, Some(extent))
    }
}

/// The copies get term 0, so that they precede every job of the new cluster.
fn job(extent: &Extent) -> JobId {
    JobId { term: Term::ZERO, sequence: extent.base }
}

/// Writes a key window, oldest key first, as consecutive objects.
struct KeyObjects<'a> {
    folder: &'a PartitionFolder,
    next: u64,
    pending: Vec<KeyItem>,
}

impl KeyObjects<'_> {
    async fn extend(&mut self, keys: impl IntoIterator<Item = KeyItem>) -> Result<(), BucketError> {
        for key in keys {
            self.pending.push(key);
            if self.pending.len() == OBJECT_KEYS {
                self.flush().await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), BucketError> {
        if !self.pending.is_empty() {
            let run = key_run::encode(LogIndex::ZERO, LogTime::ZERO, &std::mem::take(&mut self.pending));
            self.folder.write_keys(&RecoveredKeys { number: self.next, run }).await?;
            self.next += 1;
        }
        Ok(())
    }
}
