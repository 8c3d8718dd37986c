//! Compares a partition's folder with its remote log: deletes orphans, and finds missing objects (protocol T4).

use std::collections::BTreeMap;

use quorate_bucket::{BucketError, PartitionFolder};
use quorate_consensus::node::tiering::Sweep;
use quorate_proto::ids::Offset;
use quorate_proto::internal::Extent;
use quorate_proto::tiering::{JobId, ObjectName};

pub(super) async fn sweep(folder: &PartitionFolder, keep: &Sweep) -> Result<(), BucketError> {
    let listed = folder.list().await?;
    // A page is read only if its range of offsets has more or fewer segments than it lists.
    let mut pages = BTreeMap::new();
    for page in keep.log.extents().iter().filter(|extent| extent.is_page()) {
        let [first, end] = [page.base, page.end].map(|offset| ObjectName::Segment(Offset(offset), JobId::default()));
        if listed.range(first..end).count() != page.page_segments as usize {
            pages.insert(page.name(), folder.segments_of(page).await?);
        }
    }
    // Check first: an orphan may be the only other copy of a missing object's records.
    for extent in keep.log.extents().iter().chain(pages.values().flatten()) {
        let size = *listed.get(&extent.name()).ok_or_else(|| folder.missing(extent.name()))?;
        if !extent.is_page() && size < extent.object_bytes() {
            return Err(folder.corrupt(extent.name(), format!("it has {size} bytes of {}", extent.object_bytes())));
        }
    }
    let is_garbage = |name: &ObjectName| {
        keep.is_garbage(*name, |page| {
            matches!(name, ObjectName::Segment(..))
                && pages
                    .get(&page.name())
                    .is_none_or(|segments| segments.iter().map(Extent::name).any(|known| known == *name))
        })
    };
    let garbage: Vec<ObjectName> = listed.into_keys().filter(is_garbage).collect();
    folder.delete_partial_files(keep.spare_from).await;
    folder.delete(&garbage).await
}
