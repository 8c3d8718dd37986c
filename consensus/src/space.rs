//! Turns measurements of free disk space into a level with hysteresis (protocol B5), for data nodes and observers.
//!
//! ```text
//!  free space   ────── soft + ¼ ────── soft ────── hard + ¼ ────── hard ────── 0
//!  falling      sufficient             │ low                       │ full
//!  rising       sufficient │ low                   │ full
//! ```
//!
//! The ballast is a reserve file. It is deleted when the disk is full and less than its size is free, and is recreated
//! once space is sufficient. It always counts as used, so that deleting it does not look like a recovery.

use std::time::Duration;

use quorate_proto::control::DiskSpace;
use quorate_proto::time::BootTime;
use serde::{Deserialize, Serialize};

/// A level is left only when free space exceeds its threshold by a quarter.
const HYSTERESIS: u64 = 4;
/// The ballast is deleted if fewer inodes are free. A restart needs this many.
const BALLAST_INODES: u64 = 16;
/// A full replica keeps accepting in-flight appends for this long, until its leader is sure to know.
pub const FULL_DISK_GRACE: Duration = Duration::from_secs(1);

/// Thresholds of free space. Zero disables a threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskThresholds {
    /// Below this, publishes are refused and leaders are moved away.
    pub soft_bytes: u64,
    /// Below this, no entry with records is appended.
    pub hard_bytes: u64,
    /// As `soft_bytes`, for inodes.
    pub soft_inodes: u64,
    /// As `hard_bytes`, for inodes.
    pub hard_inodes: u64,
    /// Size of the ballast in bytes; zero for none.
    pub ballast_bytes: u64,
}

impl Default for DiskThresholds {
    fn default() -> Self {
        const MIB: u64 = 1 << 20;
        Self {
            soft_bytes: 2_048 * MIB,
            hard_bytes: 1_024 * MIB,
            soft_inodes: 20_000,
            hard_inodes: 5_000,
            ballast_bytes: 256 * MIB,
        }
    }
}

impl DiskThresholds {
    /// Checks the constraints between the values.
    ///
    /// # Errors
    /// One message per violated constraint, using the names of the configuration keys.
    pub fn validate(&self) -> Result<(), Vec<String>> {
        let mut violations = Vec::new();
        let mut require_more = |a: (&str, u64), b: (&str, u64)| {
            if a.1 <= b.1 && (a.1, b.1) != (0, 0) {
                violations.push(format!("{} ({}) must be more than {} ({})", a.0, a.1, b.0, b.1));
            }
        };
        require_more(("disk.soft_bytes", self.soft_bytes), ("disk.hard_bytes", self.hard_bytes));
        require_more(("disk.soft_inodes", self.soft_inodes), ("disk.hard_inodes", self.hard_inodes));
        require_more(("disk.hard_bytes", self.hard_bytes), ("disk.ballast_bytes", self.ballast_bytes));
        if violations.is_empty() {
            Ok(())
        } else {
            Err(violations)
        }
    }
}

/// Free space on the file system of one directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSample {
    /// Bytes available to this process.
    pub bytes: u64,
    /// Inodes; `None` where the file system does not count them.
    pub inodes: Option<u64>,
    /// Current size of the ballast, in bytes.
    pub ballast: u64,
}

/// An action on the ballast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BallastAction {
    /// Delete it, because its space is needed.
    Release,
    /// Recreate it.
    Restore,
}

/// Tracks the disk space level of a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSpaceMonitor {
    level: DiskSpace,
    since: BootTime,
}

impl DiskSpaceMonitor {
    /// Records a measurement of all directories. Returns true if the level changed.
    pub fn update(&mut self, now: BootTime, disks: &[DiskSample], thresholds: &DiskThresholds) -> bool {
        let (falling, rising) = (worst_level(disks, thresholds, 0), worst_level(disks, thresholds, HYSTERESIS));
        let level = self.level.clamp(falling, rising);
        let changed = level != self.level;
        if changed {
            self.since = now;
            self.level = level;
        }
        changed
    }

    /// The current level.
    #[must_use]
    pub fn level(&self) -> DiskSpace {
        self.level
    }

    /// True if the disk has been full for [`FULL_DISK_GRACE`], so that no more records are appended.
    #[must_use]
    pub fn refuses_records(&self, now: BootTime) -> bool {
        self.level == DiskSpace::Full && now.since(self.since) >= FULL_DISK_GRACE
    }

    /// The action that a measurement calls for, if any.
    #[must_use]
    pub fn ballast_action(&self, disks: &[DiskSample], thresholds: &DiskThresholds) -> Option<BallastAction> {
        let has_ballast = disks.iter().any(|free| free.ballast > 0);
        let is_ballast_complete = disks.iter().all(|free| free.ballast >= thresholds.ballast_bytes);
        let is_short = |free: &DiskSample| {
            free.bytes < thresholds.ballast_bytes || free.inodes.is_some_and(|inodes| inodes < BALLAST_INODES)
        };
        match self.level {
            DiskSpace::Full if has_ballast && disks.iter().any(is_short) => Some(BallastAction::Release),
            DiskSpace::Sufficient if !is_ballast_complete => Some(BallastAction::Restore),
            _ => None,
        }
    }
}

/// The worst level of all disks. A non-zero `hysteresis` raises each threshold by that fraction of itself.
fn worst_level(disks: &[DiskSample], thresholds: &DiskThresholds, hysteresis: u64) -> DiskSpace {
    let raised = |threshold: u64| threshold.saturating_add(threshold.checked_div(hysteresis).unwrap_or(0));
    let below = |free: &DiskSample, bytes: u64, inodes: u64| {
        // Count the ballast as used, even if it is deleted.
        let usable = (free.bytes + free.ballast).saturating_sub(thresholds.ballast_bytes);
        usable < raised(bytes) || free.inodes.is_some_and(|free| free < raised(inodes))
    };
    let level = |free: &DiskSample| {
        if below(free, thresholds.hard_bytes, thresholds.hard_inodes) {
            DiskSpace::Full
        } else if below(free, thresholds.soft_bytes, thresholds.soft_inodes) {
            DiskSpace::Low
        } else {
            DiskSpace::Sufficient
        }
    };
    disks.iter().map(level).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: DiskThresholds =
        DiskThresholds { soft_bytes: 400, hard_bytes: 200, soft_inodes: 40, hard_inodes: 20, ballast_bytes: 100 };

    fn free(bytes: u64) -> DiskSample {
        DiskSample { bytes, inodes: Some(1_000), ballast: 100 }
    }

    fn at(seconds: u64) -> BootTime {
        BootTime(seconds * 1_000_000_000)
    }

    #[test]
    fn the_level_drops_at_a_threshold_and_recovers_a_quarter_above_it() {
        let mut space = DiskSpaceMonitor::default();
        let mut seen = Vec::new();
        for bytes in [1_000, 400, 399, 200, 199, 249, 250, 399, 499, 500, 10] {
            space.update(at(1), &[free(bytes)], &THRESHOLDS);
            seen.push((bytes, space.level()));
        }
        use DiskSpace::{Full, Low, Sufficient};
        let expected = [
            (1_000, Sufficient),
            (400, Sufficient),
            (399, Low),
            (200, Low),
            (199, Full),
            (249, Full),
            (250, Low),
            (399, Low),
            (499, Low),
            (500, Sufficient),
            (10, Full),
        ];
        assert_eq!(seen, expected);
    }

    #[test]
    fn the_worst_of_bytes_and_inodes_of_all_disks_counts() {
        let mut space = DiskSpaceMonitor::default();
        space.update(at(1), &[free(1_000), DiskSample { inodes: Some(39), ..free(1_000) }], &THRESHOLDS);
        assert_eq!(space.level(), DiskSpace::Low);
        space.update(at(1), &[free(100), free(1_000)], &THRESHOLDS);
        assert_eq!(space.level(), DiskSpace::Full);
        let uncounted = DiskSample { inodes: None, ..free(1_000) };
        space.update(at(1), &[uncounted], &THRESHOLDS);
        assert_eq!(space.level(), DiskSpace::Sufficient, "a file system that does not count inodes has enough of them");
    }

    #[test]
    fn the_ballast_is_deleted_when_needed_and_recreated_with_sufficient_space() {
        let mut space = DiskSpaceMonitor::default();
        let mut measure = |bytes, ballast| {
            let disks = [DiskSample { ballast, ..free(bytes) }];
            space.update(at(1), &disks, &THRESHOLDS);
            (space.level(), space.ballast_action(&disks, &THRESHOLDS))
        };
        assert_eq!(measure(1_000, 0), (DiskSpace::Sufficient, Some(BallastAction::Restore)));
        assert_eq!(measure(900, 100), (DiskSpace::Sufficient, None));
        assert_eq!(measure(150, 100), (DiskSpace::Full, None), "more than the ballast's size is free");
        assert_eq!(measure(50, 100), (DiskSpace::Full, Some(BallastAction::Release)));
        assert_eq!(measure(150, 0), (DiskSpace::Full, None), "deleting the ballast is not a recovery");
        assert_eq!(measure(480, 0), (DiskSpace::Low, None));
        assert_eq!(measure(600, 0), (DiskSpace::Sufficient, Some(BallastAction::Restore)));
        assert_eq!(measure(499, 100), (DiskSpace::Sufficient, None), "recreating it is not a shortage");
    }

    #[test]
    fn a_full_disk_accepts_records_during_the_grace_period() {
        let mut space = DiskSpaceMonitor::default();
        assert!(space.update(at(1), &[free(10)], &THRESHOLDS));
        assert!(!space.update(at(2), &[free(10)], &THRESHOLDS));
        assert!(!space.refuses_records(at(1)));
        assert!(space.refuses_records(at(2)));
    }

    #[test]
    fn inconsistent_thresholds_are_reported_by_name() {
        assert_eq!(DiskThresholds::default().validate(), Ok(()));
        assert_eq!(THRESHOLDS.validate(), Ok(()));
        let none = DiskThresholds { soft_bytes: 0, hard_bytes: 0, soft_inodes: 0, hard_inodes: 0, ballast_bytes: 0 };
        assert_eq!(none.validate(), Ok(()));
        let violations =
            DiskThresholds { hard_bytes: 400, hard_inodes: 41, ..THRESHOLDS }.validate().expect_err("refused");
        assert!(
            violations[0].contains("disk.soft_bytes (400) must be more than disk.hard_bytes (400)"),
            "{violations:?}"
        );
        assert!(violations[1].contains("disk.soft_inodes"), "{violations:?}");
    }
}
