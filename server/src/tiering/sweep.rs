//! Compares a partition's folder with its remote log: deletes orphans, and finds damaged objects (protocol T4).

use std::collections::BTreeMap;

use futures::{stream, StreamExt};
use quorate_bucket::{BucketError, PartitionFolder};
use quorate_node_core::node::tiering::Sweep;
use quorate_proto::ids::Offset;
use quorate_proto::internal::Extent;
use quorate_proto::tiering::{JobId, ObjectName};

/// The number of pages that a sweep checks at the same time.
const MENDS: usize = 8;

/// The objects that a partition's folder had at one time.
pub(super) struct Listing<'a> {
    folder: &'a PartitionFolder,
    keep: &'a Sweep,
    sizes: BTreeMap<ObjectName, u64>,
    /// A page is read only if its range of offsets has more or fewer segments than it lists, or too few bytes.
    pages: BTreeMap<ObjectName, Result<Vec<Extent>, BucketError>>,
}

impl<'a> Listing<'a> {
    pub async fn read(folder: &'a PartitionFolder, keep: &'a Sweep) -> Result<Self, BucketError> {
        let (sizes, mut pages) = (folder.list().await?, BTreeMap::new());
        for page in keep.log.extents().iter().filter(|extent| extent.is_page() && sizes.contains_key(&extent.name())) {
            let [first, end] =
                [page.base, page.end].map(|offset| ObjectName::Segment(Offset(offset), JobId::default()));
            let found = || sizes.range(first..end).map(|(_, size)| size);
            if found().count() != page.page_segments as usize || found().sum::<u64>() < page.bytes {
                match folder.segments_of(page).await {
                    Err(error) if !error.is_damage() => return Err(error),
                    segments => pages.insert(page.name(), segments),
                };
            }
        }
        let names = keep.log.extents().iter().filter(|extent| extent.is_page()).map(Extent::name).collect::<Vec<_>>();
        let mut mended =
            stream::iter(names).map(|name| async move { (name, mend(folder, name).await) }).buffered(MENDS);
        while let Some((name, result)) = mended.next().await {
            match result {
                Ok(()) => {}
                Err(error) if error.is_damage() => drop(pages.insert(name, Err(error))),
                Err(error) => return Err(error),
            }
        }
        Ok(Self { folder, keep, sizes, pages })
    }

    /// The needed objects that are missing, truncated, or unreadable pages.
    fn damage(&self) -> impl Iterator<Item = (&Extent, BucketError)> {
        let needed = self.keep.log.extents().iter().chain(self.pages.values().flatten().flatten());
        needed.filter_map(|extent| {
            let (name, expected) = (extent.name(), extent.object_bytes());
            let error = match self.sizes.get(&name) {
                None => self.folder.missing(name),
                Some(_) if extent.is_page() => self.pages.get(&name)?.as_ref().err()?.clone(),
                Some(size) if *size < expected => {
                    self.folder.corrupt(name, format!("it has {size} bytes of {expected}"))
                }
                Some(_) => return None,
            };
            Some((extent, error))
        })
    }

    /// The damaged segments whose records the replicas may still have.
    pub fn restorable(&self) -> Vec<(Extent, BucketError)> {
        let local_start = self.keep.log.local_start().get();
        let local = self.damage().filter(|(extent, _)| !extent.is_page() && extent.end > local_start);
        local.map(|(extent, error)| (extent.clone(), error)).collect()
    }

    pub fn on_restored(&mut self, segment: &Extent) {
        self.sizes.insert(segment.name(), segment.object_bytes());
    }

    /// Whether the replicas may go on deleting their uploaded segments (protocol T3).
    pub fn is_tail_intact(&self) -> bool {
        self.damage().all(|(extent, _)| !self.keep.is_in_tail(extent))
    }

    /// Deletes nothing if an object is damaged, because an orphan may be the only other copy of its content. The error
    /// then names the newest such object, which may be one that stops local deletion.
    pub async fn delete_garbage(&self) -> Result<(), BucketError> {
        let Self { folder, keep, sizes, pages } = self;
        if let Some((_, error)) = self.damage().max_by_key(|(extent, _)| extent.end) {
            return Err(error);
        }
        mend(folder, keep.manifest).await?;
        let is_garbage = |name: &ObjectName| {
            keep.is_garbage(*name, |page| {
                matches!(name, ObjectName::Segment(..))
                    && pages
                        .get(&page.name())
                        .is_none_or(|segments| segments.iter().flatten().map(Extent::name).any(|known| known == *name))
            })
        };
        let garbage: Vec<ObjectName> = sizes.keys().copied().filter(is_garbage).collect();
        folder.delete_partial_files(keep.spare_from).await;
        folder.delete(&garbage).await
    }
}

/// Checks both copies of a manifest or a page, and restores a damaged one from the other.
async fn mend(folder: &PartitionFolder, name: ObjectName) -> Result<(), BucketError> {
    if let Some(damage) = folder.mend(name).await? {
        tracing::warn!(%damage, "restored an object from its second copy");
    }
    Ok(())
}
