//! Disaster recovery: finds a topic in a bucket, and copies it into another cluster's folder (protocol T5).
//!
//! The source is only read. So a recovery can be rehearsed against the bucket of a running cluster, and the recovered
//! topic does not depend on the source afterwards.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::{stream, StreamExt, TryStreamExt};
use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{ClusterId, Offset, PartitionNo, Term, TopicId};
use quorate_proto::internal::{Extent, Manifest};
use quorate_proto::tiering::{JobId, ObjectName};

use crate::{Bucket, BucketError, PartitionFolder};

/// The number of requests in flight. Each copy holds one segment in memory.
const CONCURRENCY: usize = 8;

/// Why a recovery has failed.
#[derive(Debug)]
pub struct RecoveryError {
    /// The request that failed.
    pub cause: BucketError,
    /// For a damaged object: its partition, and its offsets unless it is the manifest.
    pub damage: Option<(u32, Option<Range<u64>>)>,
}

impl RecoveryError {
    fn at(partition: u32, extent: Option<&Extent>) -> impl FnOnce(BucketError) -> Self {
        let offsets = extent.map(|extent| extent.base..extent.end);
        move |cause| Self { damage: cause.is_damage().then_some((partition, offsets)), cause }
    }
}

impl From<BucketError> for RecoveryError {
    fn from(cause: BucketError) -> Self {
        Self { cause, damage: None }
    }
}

/// A topic that has objects in a bucket.
#[derive(Clone, Debug)]
pub struct StoredTopic {
    /// The cluster that uploaded it.
    pub cluster: ClusterId,
    /// Its ID in that cluster.
    pub id: TopicId,
    /// The manifest of one of its partitions, which has the name and the settings, or why none is readable.
    pub manifest: Result<Manifest, BucketError>,
}

/// Lists the topics of all clusters. `bucket` is their `object_store_url`.
///
/// # Errors
/// `Unavailable`.
pub async fn list_topics(bucket: &Bucket) -> Result<Vec<StoredTopic>, BucketError> {
    let mut topics = Vec::new();
    for cluster in bucket.folders().await?.iter().filter_map(|name| ClusterId::from_hex(name)) {
        let folder = bucket.folder(cluster);
        for id in folder.folders().await?.iter().filter_map(|name| TopicId::from_hex(name)) {
            let mut manifest = None;
            for number in folder.folder(id).folders().await?.iter().filter_map(|name| name.parse().ok()) {
                match PartitionFolder::new(&folder, id, PartitionNo(number)).newest_manifest().await {
                    Err(error) if !error.is_damage() => return Err(error),
                    found => manifest = found.transpose().or(manifest),
                }
                if matches!(manifest, Some(Ok(_))) {
                    break;
                }
            }
            let missing = || Err(BucketError::Missing(folder.url_of(&format!("{id}/*/manifests/*"))));
            topics.push(StoredTopic { cluster, id, manifest: manifest.unwrap_or_else(missing) });
        }
    }
    Ok(topics)
}

impl StoredTopic {
    /// The folder of one partition.
    #[must_use]
    pub fn partition(&self, bucket: &Bucket, number: u32) -> PartitionFolder {
        PartitionFolder::new(&bucket.folder(self.cluster), self.id, PartitionNo(number))
    }

    /// The newest manifest of every partition, in order. A partition that is in `only` keeps just the segments that
    /// lie entirely within its range of offsets. With an empty range, it needs no manifest in the bucket.
    ///
    /// # Errors
    /// `Missing` or `Corrupt` if a partition has no valid manifest; `Invalid` if a range selects nothing; `Unavailable`.
    pub async fn manifests(
        &self,
        bucket: &Bucket,
        only: &BTreeMap<u32, Range<u64>>,
    ) -> Result<Vec<Manifest>, RecoveryError> {
        let any = &self.manifest.clone()?;
        if let Some((number, _)) = only.range(any.partition_count..).next() {
            return Err(BucketError::Invalid(format!("the topic has no partition {number}")).into());
        }
        let read = |number| async move {
            let (folder, range) = (self.partition(bucket, number), only.get(&number));
            if let Some(&Range { end, .. }) = range.filter(|range| range.is_empty()) {
                return Ok(empty_manifest(any, number, end));
            }
            let manifests = bucket.url_of(&format!("{}/{}/{number}/manifests", self.cluster, self.id));
            let missing = || BucketError::Missing(manifests.clone());
            let manifest = folder.newest_manifest().await.and_then(|found| found.ok_or_else(missing));
            let manifest = manifest.and_then(|manifest| match manifest.partition {
                other if other != number => {
                    Err(BucketError::Corrupt(manifests, format!("it describes partition {other}")))
                }
                _ => Ok(manifest),
            });
            let manifest = manifest.map_err(RecoveryError::at(number, None))?;
            match range {
                Some(range) => narrow(&folder, manifest, range).await,
                None => Ok(manifest),
            }
        };
        stream::iter(0..any.partition_count).map(read).buffered(CONCURRENCY).try_collect().await
    }
}

/// The manifest of a partition that starts empty at `end`. `other` is that of another partition of the topic.
fn empty_manifest(other: &Manifest, partition: u32, end: u64) -> Manifest {
    // An earlier recovery has moved all partitions up, so this one must skip at least as far as the other has.
    let high_watermark = other.gaps.last().map_or(end, |gap| gap.end.max(end));
    let mut gaps = OffsetSet::default();
    gaps.insert_range(Offset(end)..Offset(high_watermark));
    let empty = Manifest { extents: Vec::new(), groups: Vec::new(), gaps: gaps.to_wire(), ..other.clone() };
    Manifest { partition, low_watermark: end, end, high_watermark, ..empty }
}

/// Keeps the segments whose retained records lie entirely within `range`.
async fn narrow(folder: &PartitionFolder, manifest: Manifest, range: &Range<u64>) -> Result<Manifest, RecoveryError> {
    let start = |extent: &Extent| extent.base.max(manifest.low_watermark);
    let is_within = |extent: &Extent| (range.start..extent.end).contains(&start(extent)) && extent.end <= range.end;
    let mut extents = Vec::new();
    for extent in manifest.extents.iter().filter(|extent| extent.base < range.end && range.start < extent.end) {
        if is_within(extent) {
            extents.push(extent.clone());
        } else {
            let segments =
                folder.segments_of(extent).await.map_err(RecoveryError::at(manifest.partition, Some(extent)))?;
            extents.extend(segments.into_iter().filter(is_within));
        }
    }
    let nothing =
        || BucketError::Invalid(format!("partition {} has no whole object within these offsets", manifest.partition));
    let (first, last) = extents.first().zip(extents.last()).ok_or_else(nothing)?;
    Ok(Manifest { low_watermark: start(first), end: last.end, extents, ..manifest })
}

/// Verifies and copies the objects of a manifest, and then writes [`ObjectName::RECOVERY`]. `copied` counts the bytes.
///
/// # Errors
/// The first request that failed, or the first damaged object. The caller should delete the copies.
pub async fn copy_partition(
    from: &PartitionFolder,
    to: &PartitionFolder,
    manifest: &Manifest,
    copied: &AtomicU64,
) -> Result<(), RecoveryError> {
    // The copies get term 0, so that they precede every job of the new cluster.
    let job = |extent: &Extent| JobId { term: Term::ZERO, sequence: extent.base };
    let copy = |segment: Extent| async move {
        let data = from.read_segment(&segment).await.map_err(RecoveryError::at(manifest.partition, Some(&segment)))?;
        let copy = Extent { term: 0, sequence: job(&segment).sequence, ..segment };
        to.create(copy.name(), data).await?;
        copied.fetch_add(copy.bytes, Ordering::Relaxed);
        Ok::<_, RecoveryError>(copy)
    };
    let copy_all =
        |segments: Vec<Extent>| stream::iter(segments).map(copy).buffered(CONCURRENCY).try_collect::<Vec<_>>();
    let mut extents = Vec::new();
    for run in manifest.extents.chunk_by(|left, right| !left.is_page() && !right.is_page()) {
        match run {
            [page] if page.is_page() => {
                let segments =
                    from.segments_of(page).await.map_err(RecoveryError::at(manifest.partition, Some(page)))?;
                extents.push(to.write_page(job(page), copy_all(segments).await?).await?);
            }
            segments => extents.extend(copy_all(segments.to_vec()).await?),
        }
    }
    Ok(to.write_manifest(ObjectName::RECOVERY, &Manifest { extents, ..manifest.clone() }).await?)
}
