//! Simulated disks of the observers, and helpers that kill and restart observers.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_consensus::effect::{PersistWrite, RecoveredLog};
use quorate_consensus::replica::{recover_log, META_KEY};
use quorate_proto::control::{LogIntegrity, ObserverInfo};
use quorate_proto::ids::{DiskId, Incarnation, LogIndex, NodeId};
use raft::eraftpb::{Entry, HardState};

use super::harness::{TestCluster, CLUSTER};
use crate::observer::{ObserverConfig, ObserverCore};

/// The contents of an observer's disk. Every write is flushed.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The disk's ID. It changes when the disk is wiped.
    pub id: u128,
    pub incarnation: u64,
    pub hard_state: Option<HardState>,
    pub entries: BTreeMap<u64, Entry>,
    pub puts: BTreeMap<&'static str, Bytes>,
    pub snapshots: Vec<(LogIndex, Bytes)>,
}

impl Disk {
    pub fn write(&mut self, write: &PersistWrite) {
        if write.clear {
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            self.entries.split_off(&first.index);
        }
        self.entries.extend(write.entries.iter().map(|entry| (entry.index, entry.clone())));
        if let Some(through) = write.compact_through {
            self.entries = self.entries.split_off(&(through.get() + 1));
        }
        if let Some(hard_state) = &write.hard_state {
            self.hard_state = Some(hard_state.clone());
        }
        self.puts.extend(write.puts.iter().cloned());
    }

    /// Drops the last `entries` entries.
    pub fn truncate(&mut self, entries: usize) {
        for _ in 0..entries {
            self.entries.pop_last();
        }
        let last = self.entries.last_key_value().map_or(5, |(index, _)| *index);
        if let Some(hard_state) = self.hard_state.as_mut() {
            hard_state.commit = hard_state.commit.min(last);
        }
    }

    fn restored(&self) -> Option<RecoveredLog> {
        let meta = self.puts.get(META_KEY)?;
        let entries = self.entries.values().cloned().collect();
        Some(recover_log(meta, self.hard_state.clone(), entries).expect("the log is valid"))
    }
}

impl TestCluster {
    /// Kills an observer's process and keeps its disk.
    pub fn kill(&mut self, observer: u64) {
        self.cores.remove(&NodeId(observer));
    }

    /// Replaces the observer's disk by an empty one.
    pub fn wipe(&mut self, observer: u64) {
        let id = self.now.0.into();
        self.disks.insert(NodeId(observer), Disk { id, ..Disk::default() });
    }

    /// Starts an observer from its disk, with the given result of the integrity check.
    pub fn start_observer(&mut self, observer: u64, integrity: LogIntegrity) {
        let node = NodeId(observer);
        let disk = self.disks.entry(node).or_default();
        disk.incarnation += 1;
        let incarnation = Incarnation(disk.incarnation);
        let info = ObserverInfo { node, incarnation, ..ObserverInfo::default() };
        let members = vec![NodeId(101), NodeId(102), NodeId(103)];
        let mut cfg = ObserverConfig::new(CLUSTER, info, members, observer * 7 + disk.incarnation);
        (cfg.log_integrity, cfg.disk, cfg.snapshot_entries) = (integrity, DiskId(disk.id), self.snapshot_entries);
        let found = disk.restored();
        let start = found.as_ref().map_or(LogIndex(5), |found| found.compacted.0);
        let last = found.as_ref().and_then(|found| found.entries.last()).map_or(start, |entry| LogIndex(entry.index));
        let fits = |(index, _): &&(LogIndex, Bytes)| *index >= start && *index <= last;
        let snapshot = disk.snapshots.iter().rev().find(fits).map(|(_, data)| data.clone()).filter(|_| found.is_some());
        let core = ObserverCore::new(cfg, found, snapshot.as_deref(), self.now).expect("it starts");
        self.cores.insert(node, core);
    }

    /// Restarts the observers that requested it, with a higher incarnation.
    pub fn restart_requested(&mut self) {
        for (node, above, suspect_reason) in std::mem::take(&mut self.restarts) {
            let disk = self.disks.entry(node).or_default();
            disk.incarnation = disk.incarnation.max(above.get());
            let integrity = match self.cores.get(&node).map_or(LogIntegrity::Intact, ObserverCore::log_integrity) {
                LogIntegrity::Intact if suspect_reason.is_some() => LogIntegrity::Suspect,
                integrity => integrity,
            };
            self.start_observer(node.get(), integrity);
        }
    }

    pub fn all_logs_intact(&self) -> bool {
        self.cores.len() == 3 && self.cores.values().all(|core| core.log_integrity() == LogIntegrity::Intact)
    }
}
