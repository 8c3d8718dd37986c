//! A simulated observer: the production core, its disk, its snapshot files.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_consensus::timing::Timing;
use quorate_observer_core::observer::{ObserverConfig, ObserverCore, ObserverEvent};
use quorate_proto::access::Principal;
use quorate_proto::control::{LogIntegrity, ObserverInfo};
use quorate_proto::ids::{ClusterId, DiskId, Incarnation, LogIndex, NodeId, RaftGroupId};
use quorate_proto::time::{BootTime, LogTime};

use crate::model::disk::Disk;
use crate::time::{HostClock, Instant};

/// A running observer process.
#[derive(Debug)]
pub struct Process {
    /// The production core.
    pub core: ObserverCore,
    /// Events received but not yet handled.
    pub mailbox: VecDeque<ObserverEvent>,
    /// An event-loop iteration is scheduled.
    pub iteration_due: bool,
    /// Time of the earliest scheduled tick.
    pub tick_due: Instant,
}

/// One observer's host.
#[derive(Debug)]
pub struct ObserverNode {
    /// Node ID.
    pub id: NodeId,
    /// Its clock.
    pub clock: HostClock,
    /// Its WAL.
    pub disk: Disk,
    /// Snapshot files, flushed.
    pub snapshots: Vec<(LogIndex, Bytes)>,
    /// Number of process starts.
    pub incarnation: Incarnation,
    /// The process, unless it is down.
    pub process: Option<Process>,
    /// Paused (SIGSTOP) until this time.
    pub paused_until: Option<Instant>,
    /// Error of its wall clock, in microseconds.
    pub wall_error: i64,
    /// The time reference that it persists for its next start (W5).
    pub steady_time: Option<(LogTime, BootTime)>,
    /// The state of its log according to the on-disk marker (B2).
    pub log_trust: LogIntegrity,
    /// It has rejoined as a voter since it last lost data.
    pub rejoined: bool,
    /// Number of times that the disk was replaced by an empty one.
    pub wipes: u64,
    /// The applied index that the checkers last inspected.
    pub checked_index: LogIndex,
}

impl ObserverNode {
    /// Creates a host with an empty disk.
    #[must_use]
    pub fn new(id: NodeId, clock: HostClock) -> Self {
        Self {
            id,
            clock,
            disk: Disk::default(),
            snapshots: Vec::new(),
            incarnation: Incarnation::ZERO,
            process: None,
            paused_until: None,
            wall_error: 0,
            steady_time: None,
            log_trust: LogIntegrity::Intact,
            rejoined: false,
            wipes: 0,
            checked_index: LogIndex::ZERO,
        }
    }

    /// Starts the process from its disk.
    pub fn start(
        &mut self,
        now: Instant,
        members: &[NodeId],
        timing: &Timing,
        seed: u64,
        initial_admin: Option<Principal>,
    ) {
        self.incarnation = self.incarnation.next();
        let me = ObserverInfo {
            node: self.id,
            incarnation: self.incarnation,
            name: format!("observer-{}", self.id.0),
            address: format!("observer-{}:9100", self.id.0),
            feature_level: quorate_proto::entry::FEATURE_LEVEL,
            ..ObserverInfo::default()
        };
        let mut config = ObserverConfig::new(ClusterId(7), me, members.to_vec(), seed);
        config.timing = timing.clone();
        config.snapshot_entries = 20;
        config.initial_admin = initial_admin;
        config.disk = DiskId(u128::from(self.id.0) + 1_000_000 * u128::from(self.wipes));
        // As in a real start, an empty disk may be new or may have lost a log. The marker stays until it rejoins.
        if self.disk.group(RaftGroupId::DIRECTORY).is_none() {
            self.log_trust = LogIntegrity::Empty;
        }
        config.log_integrity = self.log_trust;
        config.steady_time = self.steady_time;
        let log = self.disk.group(RaftGroupId::DIRECTORY).and_then(crate::model::disk::GroupLog::restored);
        let restored = log.map(|log| log.expect("a simulated disk keeps what it acknowledged"));
        // The newest snapshot whose position lies within the log.
        let last = restored
            .as_ref()
            .map_or(LogIndex::ZERO, |log| log.entries.last().map_or(log.compacted.0, |entry| LogIndex(entry.index)));
        let snapshot = self.snapshots.iter().rev().find(|(index, _)| *index <= last).map(|(_, data)| data.clone());
        let core = ObserverCore::new(config, restored, snapshot.as_deref(), self.clock.read(now))
            .expect("an observer starts from what its disk holds");
        self.process =
            Some(Process { core, mailbox: VecDeque::new(), iteration_due: false, tick_due: Instant(u64::MAX) });
    }

    /// Destroys data while the process is down: the last `entries` of the log, or the whole disk if `None`.
    pub fn lose_data(&mut self, entries: Option<u64>) {
        let Some(entries) = entries else {
            let free = self.disk.free;
            self.disk = Disk::default();
            self.disk.free = free;
            self.snapshots.clear();
            self.steady_time = None;
            self.incarnation = Incarnation::ZERO;
            self.wipes += 1;
            self.checked_index = LogIndex::ZERO;
            return;
        };
        let snapshot = self.snapshots.last().map_or(0, |(index, _)| index.0);
        self.disk
            .lose_tail(entries, |log| log.entries.first_key_value().map_or(0, |(first, _)| first - 1).max(snapshot));
        self.disk.lose_votes(RaftGroupId::DIRECTORY);
        self.log_trust = LogIntegrity::Suspect;
        self.checked_index = LogIndex::ZERO;
    }

    /// Returns true if its log has everything that it ever acknowledged.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        self.log_trust == LogIntegrity::Intact && self.disk.group(RaftGroupId::DIRECTORY).is_some()
    }

    /// Returns true if the process is running and not paused.
    #[must_use]
    pub fn is_running(&self, now: Instant) -> bool {
        self.process.is_some() && self.paused_until.is_none_or(|until| until <= now)
    }
}
