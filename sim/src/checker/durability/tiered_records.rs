//! Invariants of a tiered topic (protocol T1 to T4): every retained record is always readable, from each replica's
//! segments or from a committed object. The bucket describes itself, and in the end holds exactly the retained records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_node_core::partition::{Partition, RemoteLog};
use quorate_proto::ids::{NodeId, Offset, RaftGroupId};
use quorate_proto::internal::Extent;
use quorate_proto::tiering::ObjectName;

use crate::checker::replication::offsets::Offsets;
use crate::checker::Violation;
use crate::model::object_store::{Folder, Object};
use crate::time::Instant;

/// Checker name: a retained record is neither in a replica's segments nor in a committed object.
pub const READABLE: &str = "tiered records are readable";
/// Checker name: the partition could not be recovered from the bucket.
pub const MANIFEST: &str = "the newest manifest is complete";
/// Checker name: two jobs wrote the same name.
pub const WRITTEN_ONCE: &str = "no object is overwritten";
/// Checker name: uploads or deletions are outstanding at the end of a run.
pub const CATCHES_UP: &str = "the bucket catches up";
/// Checker name: a recovered partition has given a new record the offset of a lost one (protocol T5).
pub const NOT_REUSED: &str = "lost offsets are not reused";

/// What has been committed and written so far.
#[derive(Debug, Default)]
pub struct TieredRecords {
    /// The newest remote log that any replica has applied.
    committed: BTreeMap<RaftGroupId, RemoteLog>,
    /// All objects ever written, including the deleted ones.
    written: BTreeSet<(RaftGroupId, ObjectName)>,
}

impl TieredRecords {
    /// Records a replica's remote log. Returns true if it is newer than any before.
    pub fn applied(&mut self, group: RaftGroupId, log: &RemoteLog) -> bool {
        let committed = self.committed.entry(group).or_default();
        let is_newer = log.version() > committed.version();
        if is_newer {
            *committed = log.clone();
        }
        is_newer
    }

    /// Records that an object is written.
    ///
    /// # Errors
    /// Its name has been used before.
    pub fn wrote(&mut self, now: Instant, group: RaftGroupId, name: ObjectName) -> Result<(), Violation> {
        if self.written.insert((group, name)) {
            return Ok(());
        }
        Err(Violation::new(WRITTEN_ONCE, now, format!("{group}: {name} is written again")))
    }

    /// Reads the objects of the committed remote log and of the newest manifest, and compares them with `log`.
    ///
    /// # Errors
    /// An object is missing or has the wrong records.
    pub fn check_bucket(
        &self,
        now: Instant,
        group: RaftGroupId,
        folder: &Folder,
        log: &Offsets,
    ) -> Result<(), Violation> {
        let committed = self.committed.get(&group).map(RemoteLog::extents).unwrap_or_default();
        read(group, committed, folder, log)
            .map_err(|what| Violation::new(READABLE, now, format!("{group}: {what}")))?;
        let result = match folder.newest_manifest() {
            Some((_, manifest)) if manifest.is_complete() => read(group, &manifest.extents, folder, log),
            Some((name, _)) => Err(format!("{name} has a gap")),
            None if committed.is_empty() => Ok(()),
            None => Err("there is no manifest".to_owned()),
        };
        result.map_err(|what| Violation::new(MANIFEST, now, format!("{group}: {what}")))
    }
}

fn read(group: RaftGroupId, extents: &[Extent], folder: &Folder, log: &Offsets) -> Result<(), String> {
    let mut next = extents.first().map_or(0, |first| first.base);
    for segment in folder.segments(extents)? {
        let Some(Object::Segment(records)) = folder.objects.get(&segment.name()) else {
            return Err(format!("{} is missing", segment.name()));
        };
        let expected = (next..segment.end).map(Offset).map(|offset| (offset, log.record(group, offset)));
        if !records.iter().map(|(offset, value)| (*offset, Some(value))).eq(expected) {
            return Err(format!("{} does not hold the records {next} to {}", segment.name(), segment.end));
        }
        next = segment.end;
    }
    Ok(())
}

/// Checks that a replica's `local` offsets and the `remote` log of its readers together cover the `retained` offsets.
///
/// # Errors
/// An offset is in neither.
pub fn check_replica(
    now: Instant,
    (group, node): (RaftGroupId, NodeId),
    retained: Range<Offset>,
    remote: &[Extent],
    local: Range<Offset>,
) -> Result<(), Violation> {
    let parts = remote.iter().map(|extent| Offset(extent.base)..Offset(extent.end)).chain([local.clone()]);
    let reached = parts.fold(retained.start, |next, part| if part.contains(&next) { part.end } else { next });
    if reached >= retained.end {
        return Ok(());
    }
    let what = format!("{group} {reached} is not uploaded, and {node} has only {local:?} of {retained:?}");
    Err(Violation::new(READABLE, now, what))
}

/// Checks the `local` offsets of a recovered partition, whose lost cluster had records up to `lost_end`.
///
/// # Errors
/// A new record has the offset of a lost one.
pub fn check_not_reused(
    now: Instant,
    (group, node): (RaftGroupId, NodeId),
    lost_end: Offset,
    local: &Range<Offset>,
) -> Result<(), Violation> {
    if local.is_empty() || local.start >= lost_end {
        return Ok(());
    }
    Err(Violation::new(NOT_REUSED, now, format!("{node} has {local:?} of {group}, which lost all below {lost_end}")))
}

/// Checks the folder of a partition that has been idle, with a healthy store, against its leader's state.
///
/// # Errors
/// A record is not uploaded, the newest manifest is outdated, or an orphan remains.
pub fn check_caught_up(now: Instant, group: RaftGroupId, state: &Partition, folder: &Folder) -> Result<(), Violation> {
    let violation = |what: String| Violation::new(CATCHES_UP, now, format!("{group}: {what}"));
    let (name, manifest) = folder.newest_manifest().ok_or_else(|| violation("there is no manifest".to_owned()))?;
    let uploaded = manifest.low_watermark..manifest.end;
    let retained = state.low_watermark().get()..state.high_watermark().get();
    if uploaded != retained || manifest.extents != state.remote().extents() {
        return Err(violation(format!("{name} with {uploaded:?} is outdated; the log has {retained:?}")));
    }
    let segments = folder.segments(&manifest.extents).map_err(violation)?;
    let needed: BTreeSet<_> = segments.iter().chain(&manifest.extents).map(Extent::name).chain([name]).collect();
    let orphan = folder.objects.keys().find(|name| !needed.contains(name));
    orphan.map_or(Ok(()), |orphan| Err(violation(format!("{orphan} is an orphan"))))
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{LogIndex, Term};
    use quorate_proto::internal::Manifest;

    use super::*;

    const NOW: Instant = Instant(1);
    const GROUP: RaftGroupId = RaftGroupId(2);

    #[test]
    fn an_offset_that_is_neither_uploaded_nor_local_is_a_violation() {
        let remote = [Extent { base: 2, end: 5, ..Extent::default() }];
        let passes = |low, local| {
            check_replica(NOW, (GROUP, NodeId(1)), Offset(low)..Offset(9), &remote, Offset(local)..Offset(9)).is_ok()
        };
        assert!(passes(2, 5) && passes(3, 4) && passes(0, 0));
        assert!(!passes(2, 6) && !passes(1, 5));
    }

    #[test]
    fn an_orphan_a_dangling_manifest_and_a_reused_name_are_violations() {
        let (mut checker, mut folder) = (TieredRecords::default(), Folder::default());
        let state = Partition::new("t", (LogIndex(5), Term(1)));
        folder.objects.insert(ObjectName::RECOVERY, Object::Manifest(Box::default()));
        assert_eq!(check_caught_up(NOW, GROUP, &state, &folder), Ok(()));
        folder.objects.insert(Extent::default().name(), Object::Segment(Vec::new()));
        assert!(check_caught_up(NOW, GROUP, &state, &folder).is_err());

        let extents = vec![Extent { term: 1, end: 5, ..Extent::default() }];
        let manifest = Box::new(Manifest { end: 5, extents, ..Manifest::default() });
        folder.objects.insert(ObjectName::RECOVERY, Object::Manifest(manifest));
        let result = checker.check_bucket(NOW, GROUP, &folder, &Offsets::default());
        assert_eq!(result.map_err(|violation| violation.checker), Err(MANIFEST));

        assert!(checker.wrote(NOW, GROUP, ObjectName::RECOVERY).is_ok());
        assert!(checker.wrote(NOW, GROUP, ObjectName::RECOVERY).is_err());
    }
}
