//! Compares a partition's folder with its remote log: deletes orphans, and finds missing objects (protocol T4).

use std::collections::BTreeMap;

use quorate_bucket::{BucketError, PartitionFolder};
use quorate_consensus::node::tiering::Sweep;
use quorate_proto::ids::Offset;
use quorate_proto::internal::Extent;
use quorate_proto::tiering::{JobId, ObjectName};

/// The objects that a partition's folder had at one time.
pub(super) struct Listing<'a> {
    folder: &'a PartitionFolder,
    keep: &'a Sweep,
    sizes: BTreeMap<ObjectName, u64>,
    /// A page is read only if its range of offsets has more or fewer segments than it lists.
    pages: BTreeMap<ObjectName, Vec<Extent>>,
}

impl<'a> Listing<'a> {
    pub async fn read(folder: &'a PartitionFolder, keep: &'a Sweep) -> Result<Self, BucketError> {
        let (sizes, mut pages) = (folder.list().await?, BTreeMap::new());
        for page in keep.log.extents().iter().filter(|extent| extent.is_page() && sizes.contains_key(&extent.name())) {
            let [first, end] =
                [page.base, page.end].map(|offset| ObjectName::Segment(Offset(offset), JobId::default()));
            if sizes.range(first..end).count() != page.page_segments as usize {
                pages.insert(page.name(), folder.segments_of(page).await?);
            }
        }
        Ok(Self { folder, keep, sizes, pages })
    }

    fn needed(&self) -> impl Iterator<Item = &Extent> {
        self.keep.log.extents().iter().chain(self.pages.values().flatten())
    }

    /// The missing segments whose records the replicas may still have.
    pub fn restorable(&self) -> Vec<Extent> {
        let missing = self.needed().filter(|extent| !self.sizes.contains_key(&extent.name()));
        missing.filter(|extent| !extent.is_page() && extent.end > self.keep.log.local_start().get()).cloned().collect()
    }

    pub fn on_restored(&mut self, segment: &Extent) {
        self.sizes.insert(segment.name(), segment.object_bytes());
    }

    /// Deletes nothing if an object is missing, because an orphan may be the only other copy of its content.
    pub async fn delete_garbage(self) -> Result<(), BucketError> {
        let Self { folder, keep, sizes, pages } = &self;
        let size_of = |name| sizes.get(&name).copied().ok_or_else(|| folder.missing(name));
        for extent in self.needed() {
            let size = size_of(extent.name())?;
            if !extent.is_page() && size < extent.object_bytes() {
                return Err(folder.corrupt(extent.name(), format!("it has {size} bytes of {}", extent.object_bytes())));
            }
        }
        size_of(keep.manifest)?;
        let is_garbage = |name: &ObjectName| {
            keep.is_garbage(*name, |page| {
                matches!(name, ObjectName::Segment(..))
                    && pages
                        .get(&page.name())
                        .is_none_or(|segments| segments.iter().map(Extent::name).any(|known| known == *name))
            })
        };
        let garbage: Vec<ObjectName> = sizes.keys().copied().filter(is_garbage).collect();
        folder.delete_partial_files(keep.spare_from).await;
        folder.delete(&garbage).await
    }
}
