//! Disaster recovery: finds a topic in a bucket, and copies it into another cluster's folder (protocol T5).
//!
//! The source is only read. So a recovery can be rehearsed against the bucket of a running cluster, and the recovered
//! topic does not depend on the source afterwards.

use std::sync::atomic::{AtomicU64, Ordering};

use futures::{stream, StreamExt, TryStreamExt};
use quorate_proto::ids::{ClusterId, PartitionNo, Term, TopicId};
use quorate_proto::internal::{Extent, Manifest};
use quorate_proto::tiering::{JobId, ObjectName};

use crate::{Bucket, BucketError, PartitionFolder};

/// The number of requests in flight. Each copy holds one segment in memory.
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
            topics.extend(manifest.map(|manifest| StoredTopic { cluster, id, manifest }));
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

    /// The newest manifest of every partition, in order.
    ///
    /// # Errors
    /// `Missing` or `Corrupt` if a partition has no valid manifest; `Unavailable`.
    pub async fn manifests(&self, bucket: &Bucket) -> Result<Vec<Manifest>, BucketError> {
        let read = |number| async move {
            let missing =
                || BucketError::Missing(bucket.url_of(&format!("{}/{}/{number}/manifests", self.cluster, self.id)));
            self.partition(bucket, number).newest_manifest().await?.ok_or_else(missing)
        };
        stream::iter(0..self.manifest.clone()?.partition_count).map(read).buffered(CONCURRENCY).try_collect().await
    }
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
) -> Result<(), BucketError> {
    // The copies get term 0, so that they precede every job of the new cluster.
    let job = |extent: &Extent| JobId { term: Term::ZERO, sequence: extent.base };
    let copy = |segment: Extent| async move {
        let data = from.read_segment(&segment).await?;
        let copy = Extent { term: 0, sequence: job(&segment).sequence, ..segment };
        to.create(copy.name(), data).await?;
        copied.fetch_add(copy.bytes, Ordering::Relaxed);
        Ok::<_, BucketError>(copy)
    };
    let copy_all =
        |segments: Vec<Extent>| stream::iter(segments).map(copy).buffered(CONCURRENCY).try_collect::<Vec<_>>();
    let mut extents = Vec::new();
    for run in manifest.extents.chunk_by(|left, right| !left.is_page() && !right.is_page()) {
        match run {
            [page] if page.is_page() => {
                let segments = copy_all(from.segments_of(page).await?).await?;
                extents.push(to.write_page(job(page), segments).await?);
            }
            segments => extents.extend(copy_all(segments.to_vec()).await?),
        }
    }
    to.write_manifest(ObjectName::RECOVERY, &Manifest { extents, ..manifest.clone() }).await
}
