//! The state of the node's disks: free space (protocol B5), and whether the WAL is suspect (protocol B2).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::Arc;

use quorate_consensus::space::BallastAction;
use quorate_host::space::DiskSpaceSampler;
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::RaftGroupId;

use crate::node::recovery::WalVerdict;

/// Connects the core to the thread that measures the disks, and maintains the WAL's suspect marker.
pub struct DiskMonitor {
    sampler: DiskSpaceSampler,
    /// The disk space level as a number, shared with the storage threads.
    space_level: Arc<AtomicU32>,
    suspect_marker: PathBuf,
    /// The marker is to be removed once every replica has caught up.
    wal_suspect: bool,
    /// Storage IDs of files whose log was missing at startup.
    orphaned_files: BTreeSet<RaftGroupId>,
}

impl DiskMonitor {
    /// `verdict` is what recovery found at startup.
    pub fn new(gauge: DiskSpaceSampler, space_level: Arc<AtomicU32>, verdict: WalVerdict) -> Self {
        let WalVerdict { suspect, marker, orphaned_files, .. } = verdict;
        Self { sampler: gauge, space_level, suspect_marker: marker, wal_suspect: suspect, orphaned_files }
    }

    /// Measures the free space now, because a write has failed for lack of it.
    pub fn measure(&self) {
        self.sampler.measure();
    }

    /// Releases or restores the ballast file.
    pub fn update_ballast(&self, order: BallastAction) {
        self.sampler.update_ballast(order);
    }

    /// Publishes the level that the core has derived from the measurements.
    pub fn set_space_level(&self, level: DiskSpace) {
        self.space_level.store(level.number(), Ordering::Relaxed);
        match level {
            DiskSpace::Sufficient => tracing::info!("the disk has enough free space again: accepting publishes"),
            DiskSpace::Low => tracing::warn!("the disk is nearly full: refusing publishes and handing off leaders"),
            DiskSpace::Full => tracing::error!("the disk is full: no entries with records are appended"),
        }
    }

    /// Whether [`Self::trust_wal`] is still to be called.
    pub fn wal_is_suspect(&self) -> bool {
        self.wal_suspect
    }

    /// Removes the suspect marker. Returns the storage IDs of the files that are no longer needed.
    pub fn trust_wal(&mut self) -> BTreeSet<RaftGroupId> {
        tracing::info!("every replica caught up: the log is not suspect any more");
        self.wal_suspect = false;
        let _ = std::fs::remove_file(&self.suspect_marker);
        std::mem::take(&mut self.orphaned_files)
    }

    /// The WAL was found damaged while running. Its marker must now survive until the next start.
    pub fn on_wal_damaged(&mut self, damage: &str) {
        tracing::error!(damage, "the write-ahead log is damaged: this node will not lead until it restarts");
        self.wal_suspect = false;
    }
}
