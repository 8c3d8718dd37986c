//! Finds and reads the range of an object that holds an offset or a time.

use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, Shared};
use parking_lot::{Mutex, MutexGuard};
use quorate_bucket::{BucketError, PartitionFolder};
use quorate_node_core::partition::RemoteLog;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::internal::{Extent, IndexPoint};
use quorate_proto::tiering::ObjectName;
use quorate_proto::time::LogTime;
use tokio::task::JoinSet;

use super::stopping;
use crate::storage::{decode_object_index, Block, ObjectRange, BLOCK_BYTES};

/// The node keeps this many pages, and as many indexes. Each takes 20 to 30 KiB.
const CACHED_OBJECTS: usize = 256;

/// A read that any number of callers can await.
pub(super) type SharedRead<T> = Shared<BoxFuture<'static, Result<Arc<T>, BucketError>>>;
type Reads<T> = VecDeque<((RaftGroupId, ObjectName), SharedRead<Vec<T>>)>;

/// The most recently used lists of one kind, including those that are still being read.
#[derive(Default)]
struct ListCache<T>(Mutex<Reads<T>>);

impl<T: Send + Sync + 'static> ListCache<T> {
    fn reads(&self) -> MutexGuard<'_, Reads<T>> {
        self.0.lock()
    }

    fn get(
        &self,
        key: (RaftGroupId, ObjectName),
        read: impl Future<Output = Result<Vec<T>, BucketError>> + Send + 'static,
    ) -> SharedRead<Vec<T>> {
        let mut reads = self.reads();
        let known = reads.iter().position(|(known, _)| *known == key).and_then(|at| reads.remove(at));
        let usable =
            known.map(|(_, read)| read).filter(|read| read.clone().now_or_never().is_none_or(|list| list.is_ok()));
        let read = usable.unwrap_or_else(|| {
            // The read must go on after its fetch has timed out. Its eviction drops the set, which cancels it.
            let mut task = JoinSet::new();
            task.spawn(read);
            async move { task.join_next().await.and_then(Result::ok).ok_or_else(stopping)?.map(Arc::new) }
                .boxed()
                .shared()
        });
        reads.push_front((key, read.clone()));
        reads.truncate(CACHED_OBJECTS);
        read
    }
}

/// The pages and indexes that a node has read.
#[derive(Default)]
pub(super) struct MetadataCache {
    pages: ListCache<Extent>,
    indexes: ListCache<IndexPoint>,
}

/// One partition's objects, as of one version of its remote log.
#[derive(Clone)]
pub(super) struct Objects {
    pub group: RaftGroupId,
    pub log: RemoteLog,
    pub folder: PartitionFolder,
    pub metadata: Arc<MetadataCache>,
}

impl Objects {
    /// The range of at least `bytes` that holds `offset`. `None` if the remote log does not have that offset.
    pub async fn range_at(&self, offset: Offset, bytes: u64) -> Result<Option<ObjectRange>, BucketError> {
        let segment = self.segment(|extent| extent.end <= offset.get()).await?;
        let Some(segment) = segment.filter(|segment| segment.base <= offset.get()) else { return Ok(None) };
        self.range(&segment, bytes, |point| point.offset <= offset.get()).await.map(Some)
    }

    /// The first offset at this log time or later. `None` if all uploaded records are older.
    pub async fn offset_at(&self, time: LogTime) -> Result<Option<Offset>, BucketError> {
        let Some(segment) = self.segment(|extent| extent.last_time_us < time.0).await? else { return Ok(None) };
        if segment.first_time_us >= time.0 {
            return Ok(Some(Offset(segment.base)));
        }
        let range = self.range(&segment, BLOCK_BYTES, |point| point.time_us < time.0).await?;
        let entries = self.folder.get_range(range.name, range.positions()).await?;
        range.offset_at(&entries, time).map(Some).map_err(|what| self.folder.corrupt(range.name, what))
    }

    /// Reads and verifies a range.
    pub async fn read(&self, range: ObjectRange) -> Result<Block, BucketError> {
        let entries = self.folder.get_range(range.name, range.positions()).await?;
        range.decode(entries).map_err(|what| self.folder.corrupt(range.name, what))
    }

    /// The first segment that is not before the target.
    async fn segment(&self, is_before: impl Fn(&Extent) -> bool + Copy) -> Result<Option<Extent>, BucketError> {
        let first = |extents: &[Extent]| extents.get(extents.partition_point(is_before)).cloned();
        match first(self.log.extents()) {
            Some(page) if page.is_page() => {
                let (key, folder) = ((self.group, page.name()), self.folder.clone());
                let segments = self.metadata.pages.get(key, async move { folder.segments_of(&page).await }).await?;
                Ok(first(&segments))
            }
            segment => Ok(segment),
        }
    }

    async fn range(
        &self,
        segment: &Extent,
        bytes: u64,
        is_before: impl Fn(&IndexPoint) -> bool,
    ) -> Result<ObjectRange, BucketError> {
        let (name, folder, extent) = (segment.name(), self.folder.clone(), segment.clone());
        let read_index = async move {
            let index = folder.get_range(name, extent.bytes..extent.object_bytes()).await?;
            decode_object_index(&extent, &index).map(|index| index.points).map_err(|what| folder.corrupt(name, what))
        };
        // A small object is read whole, which saves the request for its index.
        let points = match segment.bytes <= bytes {
            true => Arc::default(),
            false => self.metadata.indexes.get((self.group, name), read_index).await?,
        };
        Ok(ObjectRange::find(segment, &points, bytes, is_before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_read_goes_on_without_its_caller_and_only_a_success_is_kept() {
        let (cache, key) = (ListCache::<u8>::default(), (RaftGroupId(1), ObjectName::RECOVERY));
        for result in [Err(stopping()), Ok(vec![1])] {
            drop(cache.get(key, std::future::ready(result)));
            tokio::task::yield_now().await;
        }
        assert_eq!(cache.get(key, std::future::pending()).await, Ok(Arc::new(vec![1])));
    }
}
