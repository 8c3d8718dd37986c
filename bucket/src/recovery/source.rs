//! Finds a topic in a bucket, and selects the manifests to recover it from.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::{stream, StreamExt, TryStreamExt};
use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{ClusterId, Offset, PartitionNo, Term, TopicId};
use quorate_proto::internal::{Extent, Manifest};

use super::error::RecoveryError;
use crate::{Bucket, BucketError, PartitionFolder};

/// The number of manifests that are read at the same time.
const CONCURRENCY: usize = 8;

/// A topic that has objects in a bucket.
#[derive(Clone, Debug)]
pub struct StoredTopic {
    /// The cluster that uploaded it.
    pub cluster: ClusterId,
    /// Its ID in that cluster.
    pub id: TopicId,
    /// The manifest of one of its partitions, which has the name and the settings, or why none is readable.
    pub manifest: Result<Manifest, BucketError>,
    /// The folder has only the copies of a recovery, and no leader has served them.
    pub is_unfinished_copy: bool,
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
            topics.push(StoredTopic::read(&folder, cluster, id).await?);
        }
    }
    Ok(topics)
}

impl StoredTopic {
    /// `folder` is the cluster's.
    async fn read(folder: &Bucket, cluster: ClusterId, id: TopicId) -> Result<Self, BucketError> {
        let missing = Err(BucketError::Missing(folder.url_of(&format!("{id}/*/manifests/*"))));
        let mut topic = Self { cluster, id, manifest: missing, is_unfinished_copy: true };
        for number in folder.folder(id).folders().await?.iter().filter_map(|name| name.parse().ok()) {
            let partition = PartitionFolder::new(folder, id, PartitionNo(number));
            match partition.newest_manifest().await {
                Ok(Some(manifest)) if manifest.recovered_at_us == 0 => {
                    return Ok(Self { manifest: Ok(manifest), is_unfinished_copy: false, ..topic });
                }
                Ok(Some(manifest)) => topic.manifest = Ok(manifest),
                Ok(None) => {}
                Err(error) if error.is_damage() => topic.manifest = topic.manifest.or(Err(error)),
                Err(error) => return Err(error),
            }
            topic.is_unfinished_copy &= partition.list().await?.keys().all(|name| name.job().term == Term::ZERO);
        }
        Ok(topic)
    }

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
    let empty = Manifest { key_count: 0, keys_evicted_through_us: 0, voids: None, ..empty };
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
