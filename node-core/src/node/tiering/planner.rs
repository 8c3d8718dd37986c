//! Chooses a leader's next job on the object store.
//!
//! Each change of the remote log is followed by a manifest. Objects are deleted only after that, so the newest manifest
//! never names a deleted object (protocol T4).

use std::collections::BTreeMap;

use quorate_consensus::rule::Rule;
use quorate_proto::control::Retention;
use quorate_proto::hash::KeyHash;
use quorate_proto::ids::{Offset, Term};
use quorate_proto::internal::{CommittedOffset, Extent, Manifest};
use quorate_proto::tiering::{JobId, ObjectName};
use quorate_proto::time::BootTime;

use super::job::{JobFailure, Sweep, TieringJob};
use crate::node::config::TieringLimits;
use crate::node::local::LocalReplica;
use crate::partition::RemoteLog;

/// Housekeeping is not urgent and a sweep is expensive, so they wait this many times as long after a failure.
const HOUSEKEEPING_RETRY_FACTOR: u32 = 10;
/// Further obsolete objects are left to the next sweep.
const OBSOLETE_MAX: usize = 1_000;

/// The kinds of job. Each has its own retry delay, so a store that denies deletions still gets uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Recover,
    Manifest,
    Delete,
    Sweep,
    Unfold,
    Fold,
    Upload,
}

/// What a manifest says.
#[derive(Debug)]
struct Described {
    name: ObjectName,
    log: RemoteLog,
    /// The low watermark, the settings, and whether the topic is deleted.
    topic: (Offset, Retention, bool),
    groups: Vec<CommittedOffset>,
    newest_void: Option<KeyHash>,
    /// When to compare the groups' offsets and the voids again.
    recheck_at: BootTime,
    outdated: bool,
}

/// What one leader knows of its partition's folder in the bucket.
#[derive(Debug, Default)]
pub(super) struct Planner {
    running: Option<Kind>,
    /// The newest manifest that this leader has written, and the one that it is writing.
    written: Option<Described>,
    writing: Option<Described>,
    /// Objects that the newest manifest no longer needs.
    obsolete: Vec<ObjectName>,
    next_sweep: BootTime,
    /// This leader has listed the folder, and last time it found all objects that [`Sweep::is_in_tail`].
    tail_intact: bool,
    /// For each kind whose last job failed: when to try again, and the failure.
    failures: BTreeMap<Kind, (BootTime, JobFailure)>,
}

impl Planner {
    /// The job to start now, with the ID `id`. The local segments are sealed up to `sealed_end`.
    pub(super) fn next_job(
        &mut self,
        id: JobId,
        sealed_end: Offset,
        local: &LocalReplica,
        limits: &TieringLimits,
        now: BootTime,
    ) -> Option<TieringJob> {
        let (state, extents) = (local.state_machine(), local.state_machine().remote().extents());
        let foldable = foldable(extents, limits.page_segments);
        let kind = if local.is_recovering() {
            self.first_ready([(Kind::Recover, true)], now)
        } else if !self.manifest_is_current(local, limits, now) {
            self.first_ready([(Kind::Manifest, true)], now)
        } else {
            let wanted = [
                (Kind::Delete, !self.obsolete.is_empty()),
                (Kind::Sweep, now >= self.next_sweep),
                (Kind::Unfold, extents.first().is_some_and(Extent::is_page)),
                (Kind::Fold, foldable.is_some()),
                (Kind::Upload, local.assignment().retention.tiered && state.upload_start() < sealed_end),
            ];
            self.first_ready(wanted, now)
        }?;
        self.running = Some(kind);
        Some(match kind {
            Kind::Recover => state.remote().next_key_object().map_or(TieringJob::Recover, TieringJob::RecoverKeys),
            Kind::Manifest => {
                let manifest = manifest(local, now);
                self.writing = Some(Described {
                    name: ObjectName::Manifest(id),
                    log: state.remote().clone(),
                    topic: topic_facts(local),
                    groups: manifest.groups.clone(),
                    newest_void: state.voids().newest(),
                    recheck_at: BootTime::MAX,
                    outdated: false,
                });
                TieringJob::WriteManifest(Box::new(manifest))
            }
            Kind::Delete => TieringJob::Delete(self.obsolete.clone()),
            Kind::Sweep => {
                let spare_from =
                    if Rule::SweepSparesNewer.is_enforced() { id } else { JobId { term: Term(u64::MAX), ..id } };
                TieringJob::Sweep(Sweep {
                    log: state.remote().clone(),
                    manifest: self.written.as_ref()?.name,
                    spare_from,
                })
            }
            Kind::Unfold => TieringJob::Unfold(extents.first()?.clone()),
            Kind::Fold => TieringJob::Fold(foldable?.to_vec()),
            Kind::Upload => TieringJob::Upload(state.upload_start()),
        })
    }

    /// The first kind that is wanted and is not waiting for a retry. Forgets the failures of unwanted kinds.
    fn first_ready<const N: usize>(&mut self, kinds: [(Kind, bool); N], now: BootTime) -> Option<Kind> {
        self.failures.retain(|kind, _| !kinds.contains(&(*kind, false)));
        let is_ready = |kind| self.failures.get(&kind).is_none_or(|(retry_at, _)| now >= *retry_at);
        kinds.into_iter().find(|(kind, wanted)| *wanted && is_ready(*kind)).map(|(kind, _)| kind)
    }

    fn manifest_is_current(&mut self, local: &LocalReplica, limits: &TieringLimits, now: BootTime) -> bool {
        let (Some(written), state) = (&mut self.written, local.state_machine()) else { return false };
        if now >= written.recheck_at {
            written.recheck_at = now + limits.roll_interval;
            written.outdated |= written.groups != state.offsets().committed();
            written.outdated |= written.newest_void != state.voids().newest();
        }
        if written.log.version() != state.remote().version() && written.log.extents() == state.remote().extents() {
            // Only the local start has moved, which a manifest does not contain.
            written.log = state.remote().clone();
        }
        written.outdated |= written.log.version() != state.remote().version() || written.topic != topic_facts(local);
        !written.outdated
    }

    /// The running job has succeeded.
    pub(super) fn on_success(&mut self, limits: &TieringLimits, now: BootTime) {
        let Some(kind) = self.running.take() else { return };
        self.failures.remove(&kind);
        match kind {
            Kind::Manifest => {
                // Count from now. Otherwise a slow store and a busy group would leave no time for uploads.
                let new = self.writing.take().map(|new| Described { recheck_at: now + limits.roll_interval, ..new });
                let old = std::mem::replace(&mut self.written, new);
                if let Some((old, new)) = old.zip(self.written.as_ref()) {
                    self.obsolete.extend(dropped(&old.log, &new.log).chain([old.name]));
                    self.obsolete.truncate(OBSOLETE_MAX);
                    // Only a sweep finds the segments of a page that has expired as a whole.
                    if old.log.extents().iter().any(|extent| extent.is_page() && extent.end <= new.topic.0.get()) {
                        self.next_sweep = now;
                    }
                }
            }
            Kind::Delete => self.obsolete.clear(),
            Kind::Sweep => (self.next_sweep, self.tail_intact) = (now + limits.sweep_interval, true),
            Kind::Recover | Kind::Unfold | Kind::Fold | Kind::Upload => {}
        }
    }

    /// The running job has failed.
    pub(super) fn on_failure(&mut self, failure: JobFailure, limits: &TieringLimits, now: BootTime) {
        let Some(kind) = self.running.take() else { return };
        self.tail_intact = failure.tail_intact.unwrap_or(self.tail_intact);
        let is_urgent = matches!(kind, Kind::Recover | Kind::Manifest | Kind::Upload);
        let housekeeping_at = now + limits.retry_delay * HOUSEKEEPING_RETRY_FACTOR;
        self.failures.insert(kind, (if is_urgent { now + limits.retry_delay } else { housekeeping_at }, failure));
        // The job may have left an object behind.
        self.next_sweep = self.next_sweep.min(housekeeping_at);
        if let Some(written) = self.written.as_mut().filter(|_| matches!(kind, Kind::Upload | Kind::Sweep)) {
            // During an outage, retry with a manifest instead of reading a whole segment each time.
            // A sweep may have failed because the manifest is gone.
            written.outdated = true;
        }
    }

    /// Makes the next job a new manifest.
    pub(super) fn rewrite_manifest(&mut self) {
        if let Some(written) = &mut self.written {
            written.outdated = true;
        }
    }

    /// Whether the replicas may delete uploaded segments (protocol T3). A running sweep may need them for a rebuild.
    pub(super) fn allows_local_trim(&self) -> bool {
        self.tail_intact && self.running != Some(Kind::Sweep)
    }

    /// The failure of a job that is still needed.
    pub(super) fn failure(&self) -> Option<&JobFailure> {
        self.failures.values().next().map(|(_, failure)| failure)
    }
}

/// The next run of segments to fold. The oldest segments stay in the list, because retention needs their ages.
fn foldable(extents: &[Extent], page_segments: usize) -> Option<&[Extent]> {
    let first = extents.iter().rposition(Extent::is_page).map_or(page_segments, |page| page + 1);
    // A page has no gaps, so a shorter run before a gap stays in the list too.
    extents.get(first..)?.chunk_by(|left, right| left.end == right.base).find_map(|run| run.get(..page_segments))
}

/// The objects of `old` that have expired, or are pages that were unfolded.
fn dropped<'a>(old: &'a RemoteLog, new: &'a RemoteLog) -> impl Iterator<Item = ObjectName> + 'a {
    let is_dropped = |extent: &&Extent| {
        new.extents().first().is_none_or(|first| {
            extent.base <= first.base && extent.name() != first.name() && (extent.is_page() || extent.end <= first.base)
        })
    };
    old.extents().iter().take_while(is_dropped).map(Extent::name)
}

fn topic_facts(local: &LocalReplica) -> (Offset, Retention, bool) {
    (local.state_machine().low_watermark(), local.assignment().retention, local.assignment().deleted)
}

fn manifest(local: &LocalReplica, now: BootTime) -> Manifest {
    let (assignment, state) = (local.assignment(), local.state_machine());
    Manifest {
        topic: assignment.topic.clone(),
        partition: assignment.partition.get(),
        partition_count: assignment.partition_count,
        partitioner: assignment.partitioner.into(),
        settings: Some(assignment.retention.into()),
        deleted: assignment.deleted,
        low_watermark: state.low_watermark().get(),
        end: state.upload_start().get(),
        extents: state.remote().extents().to_vec(),
        groups: state.offsets().committed(),
        written_at_us: local.log_time(now).max(state.log_time()).0,
        high_watermark: state.high_watermark().get(),
        gaps: state.remote().gaps().to_wire(),
        origin_id: assignment.recovered_from.unwrap_or(assignment.topic_id).to_bytes().to_vec().into(),
        key_count: state.key_count() as u64,
        keys_evicted_through_us: state.keys_evicted_through().0,
        voids: state.voids().to_wire(),
        recovered_at_us: 0,
        key_objects: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_never_spans_a_gap() {
        let extents = [0, 1, 2, 50, 51].map(|base| Extent { base, end: base + 1, ..Extent::default() });
        assert_eq!(foldable(&extents[..4], 2), None);
        assert_eq!(foldable(&extents, 2), Some(&extents[3..]));
    }
}
