//! A simulated object store: a folder of objects for each partition, and the timing of the jobs that use it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::internal::{Extent, Manifest, RecoveredKeys};
use quorate_proto::tiering::ObjectName;

use crate::rng::SimRng;
use crate::time::Instant;

const MS: fn(u64) -> Duration = Duration::from_millis;
/// A job that takes longer is reported as failed, but still has its effect.
const JOB_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The longest time from the start of a job to its effect.
const LATENCY_MAX: Duration = Duration::from_secs(5);

/// How the store misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// Jobs take long, and some time out.
    Slow,
    /// All jobs fail. Some have their effect nevertheless.
    Down,
    /// Deletions fail, and everything else works.
    DeniesDeletes,
}

/// The content of an object.
#[derive(Clone, Debug)]
pub enum Object {
    /// The offset and the value of each record.
    Segment(Vec<(Offset, Bytes)>),
    /// A list of segments.
    Page(Vec<Extent>),
    /// A part of a recovered key window.
    Keys(RecoveredKeys),
    /// A description of the partition.
    Manifest(Box<Manifest>),
}

/// The objects of one partition.
#[derive(Debug, Default)]
pub struct Folder {
    /// The objects by name.
    pub objects: BTreeMap<ObjectName, Object>,
}

impl Folder {
    /// Returns the segments of these extents, including those that their pages list.
    ///
    /// # Errors
    /// A page is missing or lists other segments.
    pub fn segments(&self, extents: &[Extent]) -> Result<Vec<Extent>, String> {
        let mut all = Vec::new();
        for extent in extents {
            match self.objects.get(&extent.name()) {
                _ if !extent.is_page() => all.push(extent.clone()),
                Some(Object::Page(segments)) if extent.is_page_of(segments) => all.extend_from_slice(segments),
                _ => return Err(format!("{} is missing or lists other segments", extent.name())),
            }
        }
        Ok(all)
    }

    /// Returns the manifest that a recovery would use.
    #[must_use]
    pub fn newest_manifest(&self) -> Option<(ObjectName, &Manifest)> {
        self.objects.iter().rev().find_map(|(name, object)| match object {
            Object::Manifest(manifest) => Some((*name, &**manifest)),
            _ => None,
        })
    }
}

/// What happens to a job, counted from its start.
#[derive(Clone, Copy, Debug)]
pub struct JobTiming {
    /// When it has its effect, if ever.
    pub lands: Option<Duration>,
    /// When it is reported as failed. `None`: its result is reported when it lands.
    pub fails: Option<Duration>,
}

/// The cluster's bucket.
#[derive(Debug, Default)]
pub struct ObjectStore {
    /// The folder of each partition.
    pub folders: BTreeMap<RaftGroupId, Folder>,
    /// The injected faults, and when each one ends.
    faults: Vec<(StoreFault, Instant)>,
    healed: bool,
}

impl ObjectStore {
    /// Injects a fault that lasts until the given time.
    pub fn fail(&mut self, fault: StoreFault, until: Instant) {
        self.faults.push((fault, until));
    }

    /// Ends all faults. Jobs in flight may still land late.
    pub fn heal(&mut self) {
        self.healed = true;
    }

    /// Returns true while this fault lasts.
    #[must_use]
    pub fn has_fault(&self, fault: StoreFault, now: Instant) -> bool {
        !self.healed && self.faults.iter().any(|(active, until)| *active == fault && now < *until)
    }

    /// Draws the timing of a job that starts now. Until the faults heal, any job may be delayed for long.
    pub fn draw_timing(&self, now: Instant, rng: &mut SimRng) -> JobTiming {
        if self.has_fault(StoreFault::Down, now) {
            let lands = rng.per_mille(300).then(|| rng.duration(MS(1), LATENCY_MAX));
            return JobTiming { lands, fails: Some(rng.duration(MS(1), MS(300))) };
        }
        let usual = if self.has_fault(StoreFault::Slow, now) { JOB_TIMEOUT * 2 } else { MS(30) };
        let longest = if !self.healed && rng.per_mille(20) { LATENCY_MAX } else { usual };
        let latency = rng.duration(MS(1), longest);
        // Some jobs run on, so that a success can arrive in a later term.
        JobTiming { lands: Some(latency), fails: (latency > JOB_TIMEOUT && rng.per_mille(700)).then_some(JOB_TIMEOUT) }
    }
}
