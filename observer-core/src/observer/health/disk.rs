//! The health of an observer's disk: stalled flushes (protocol B4) and free space (protocol B5).
//!
//! A leader with a stalled disk can still commit while both followers flush, but one more failure would stop it. It
//! therefore transfers its leadership, and does not campaign until its flushes complete again. That path never waits
//! for the local disk.
//!
//! A leader that is low on space transfers its leadership to an observer with more, and refuses new topics. The
//! protocol's own commands (permits, leases, releases, deaths) are about 100 bytes each and continue on a full disk,
//! using the ballast. Without them every partition would stop within one lease period.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_consensus::space::{DiskSample, DiskSpaceMonitor};
use quorate_consensus::timing::Timing;
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::PersistId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use crate::observer::context::{Context, SharedState};
use crate::observer::effect::ObserverEffect;

/// A gap of more than this many tick intervals means that the process was paused, not the disk.
const PAUSE_TICKS: u32 = 4;

/// The retry delay for a request refused for lack of space. Leadership may have moved by then.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// The state of the observer's disk.
#[derive(Debug, Default)]
pub struct DiskHealth {
    /// Writes that are not flushed yet, with their start times.
    unflushed: VecDeque<(PersistId, BootTime)>,
    last_tick: BootTime,
    stalled: bool,
    space: DiskSpaceMonitor,
}

impl DiskHealth {
    pub fn on_write(&mut self, id: PersistId, now: BootTime) {
        self.unflushed.push_back((id, now));
    }

    /// All writes up to `id` are flushed.
    pub fn on_flushed(&mut self, id: PersistId) {
        while self.unflushed.front().is_some_and(|(first, _)| *first <= id) {
            self.unflushed.pop_front();
        }
    }

    /// Whether the oldest unflushed write has taken too long.
    pub fn is_stalled(&self) -> bool {
        self.stalled
    }

    pub fn space_level(&self) -> DiskSpace {
        self.space.level()
    }

    pub fn on_tick(&mut self, ctx: &mut Context<'_>) {
        let now = ctx.now;
        if self.update_stalled(now, &ctx.cfg.timing) {
            ctx.with_replica(|replica, fx| replica.suspend_serving(now, self.stalled, fx));
        }
    }

    /// Returns whether the stalled state changed.
    fn update_stalled(&mut self, now: BootTime, timing: &Timing) -> bool {
        let paused = now.since(self.last_tick) > timing.tick * PAUSE_TICKS;
        self.last_tick = now;
        if paused {
            return false;
        }
        let stalled = self.unflushed.front().is_some_and(|(_, since)| now.since(*since) > timing.wal_stall);
        std::mem::replace(&mut self.stalled, stalled) != stalled
    }

    pub fn on_space_measured(&mut self, ctx: &mut Context<'_>, disks: &[DiskSample]) {
        let thresholds = ctx.cfg.space_thresholds;
        if self.space.update(ctx.now, disks, &thresholds) {
            let level = self.space_level();
            ctx.emit(ObserverEffect::DiskSpaceChanged(level));
            ctx.with_replica(|replica, _| replica.set_disk_space(level));
        }
        if let Some(order) = self.space.ballast_action(disks, &thresholds) {
            ctx.emit(ObserverEffect::Ballast(order));
        }
    }

    /// Refuses to grow the directory while this disk is nearly full, or while a majority of the observers' are full.
    pub fn ensure_space(&self, state: &SharedState, subject: &str) -> Result<(), Refusal> {
        let what = match self.space_level() {
            DiskSpace::Sufficient if state.log.replica().majority_has_disk_space() => return Ok(()),
            DiskSpace::Sufficient => "the disks of a majority of the observers are full".to_owned(),
            level => format!("the disk of the observer leader is {level}"),
        };
        let action = "free disk space there; see `quorate node list` and docs/runbooks/disk-full.md";
        Err(Refusal::new(Reason::StorageFull, what, subject, action).retry_after(RETRY_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_write_unflushed_for_a_second_is_a_stall_until_it_is_flushed() {
        let (mut disk, timing) = (DiskHealth::default(), Timing::default());
        let mut now = BootTime(1_000_000_000);
        disk.update_stalled(now, &timing);
        disk.on_write(PersistId(1), now);
        for _ in 0..10 {
            now += 100 * MS;
            assert!(!disk.update_stalled(now, &timing) && !disk.is_stalled());
        }
        now += 100 * MS;
        assert!(disk.update_stalled(now, &timing) && disk.is_stalled());
        disk.on_flushed(PersistId(1));
        assert!(disk.update_stalled(now + 100 * MS, &timing) && !disk.is_stalled());
    }

    #[test]
    fn a_process_pause_is_not_a_stall() {
        let (mut disk, timing) = (DiskHealth::default(), Timing::default());
        let now = BootTime(1_000_000_000);
        disk.update_stalled(now, &timing);
        disk.on_write(PersistId(1), now);
        assert!(
            !disk.update_stalled(now + 5_000 * MS, &timing) && !disk.is_stalled(),
            "the flush may have completed during the pause"
        );
        disk.on_flushed(PersistId(1));
        assert!(!disk.update_stalled(now + 5_100 * MS, &timing) && !disk.is_stalled());
    }
}
