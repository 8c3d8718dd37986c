//! The work that a leader asks its shell to do on the object store.

use std::ops::Range;

use quorate_proto::ids::Offset;
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::{Extent, Manifest};
use quorate_proto::tiering::{JobId, ObjectName};

use crate::partition::RemoteLog;

/// The change to commit after a job, if it has one, or why the job failed.
pub type JobResult = Result<Option<Change>, JobFailure>;

/// What a read or a verification has found out about the bucket (protocol T8).
#[derive(Clone, Debug)]
pub enum Finding {
    /// The object with these offsets is missing or corrupt.
    Damaged(Range<Offset>),
    /// The object with these offsets has been verified.
    Intact(Range<Offset>),
    /// The manifest is missing, corrupt or outdated.
    BadManifest,
}

impl Finding {
    /// Whether the log does not reflect it yet.
    #[must_use]
    pub fn is_new(&self, log: &RemoteLog) -> bool {
        let undamaged = |offsets: &Range<Offset>| log.damaged().count_missing_in(offsets.clone());
        match self {
            Self::Damaged(offsets) => undamaged(offsets) > 0,
            Self::Intact(offsets) => undamaged(offsets) < offsets.end.get().saturating_sub(offsets.start.get()),
            Self::BadManifest => true,
        }
    }
}

/// A failed job. It may have had any part of its effect, or may still have it later.
#[derive(Clone, Debug, Default)]
pub struct JobFailure {
    /// The text for the leader's report.
    pub error: String,
    /// An object is missing or corrupt.
    pub is_damage: bool,
    /// Only for a sweep that has listed the folder: whether it found all objects that [`Sweep::is_in_tail`].
    pub tail_intact: Option<bool>,
}

impl<T: Into<String>> From<T> for JobFailure {
    fn from(error: T) -> Self {
        Self { error: error.into(), ..Self::default() }
    }
}

/// One job. An object that it writes is named with the job's ID.
#[derive(Clone, Debug)]
pub enum TieringJob {
    /// Read [`ObjectName::RECOVERY`], and answer with `Recover`.
    Recover,
    /// Read the key object with this number, and answer with `RecoverKeys`.
    RecoverKeys(u64),
    /// Write this manifest.
    WriteManifest(Box<Manifest>),
    /// Upload entries from this offset on, at most to the end of its local segment, and answer with `Append`.
    Upload(Offset),
    /// Write a page of these segments, and answer with `Fold`.
    Fold(Vec<Extent>),
    /// Read this page, and answer with `Unfold`.
    Unfold(Extent),
    /// Delete these objects.
    Delete(Vec<ObjectName>),
    /// List the partition's objects and delete the garbage. Fail if a needed object is damaged and cannot be rebuilt.
    Sweep(Sweep),
}

/// What a sweep must keep (protocol T4).
#[derive(Clone, Debug)]
pub struct Sweep {
    /// The committed objects. The segments in its pages are committed too.
    pub log: RemoteLog,
    /// The manifest that describes `log`.
    pub manifest: ObjectName,
    /// Objects of this job and of later ones stay. No entry can add an earlier object to the log any more.
    pub spare_from: JobId,
}

impl Sweep {
    /// Whether damage to this object stops local deletion (protocol T3). The replicas have the last copy of a local
    /// object's records. If the newest object that is not local is gone, this leader may be using the wrong store.
    #[must_use]
    pub fn is_in_tail(&self, extent: &Extent) -> bool {
        self.log.skip_gap(Offset(extent.end)) >= self.log.local_start()
    }

    /// Whether an object may be deleted. `in_page` says whether the given page of the log lists it.
    #[must_use]
    pub fn is_garbage(&self, name: ObjectName, in_page: impl FnOnce(&Extent) -> bool) -> bool {
        let is_needed = match name {
            ObjectName::Manifest(_) => name == self.manifest,
            // A recovery has loaded its keys before the first sweep.
            ObjectName::Keys(_) => false,
            ObjectName::Segment(base, _) | ObjectName::Page(base, _) => {
                let extents = self.log.extents();
                let holder = extents.get(extents.partition_point(|extent| extent.end <= base.get()));
                let holder = holder.filter(|extent| extent.base <= base.get());
                holder.is_some_and(|extent| extent.name() == name || (extent.is_page() && in_page(extent)))
            }
        };
        name.job() < self.spare_from && !is_needed
    }
}
