//! A simulated disk with a write-ahead log and group commit.
//!
//! Only flushed data is certain to survive a crash. Of the flush in progress, a prefix of whole write batches survives,
//! because each batch has its own checksum. This models a torn tail.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::effect::{PersistWrite, RecoveredLog};
use quorate_consensus::{replica, space};
use quorate_proto::ids::{LogIndex, PersistId, RaftGroupId};
use raft::eraftpb::{Entry, HardState};

use crate::model::bad_checksum::BadChecksum;

/// A job for the next flush.
#[derive(Clone, Debug)]
pub enum Job {
    /// Write and acknowledge.
    Write(PersistWrite),
    /// Only acknowledge.
    Token(u64),
    /// Flush a small probe write.
    Canary,
}

/// A job completed by a flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Done {
    /// A write.
    Persisted(RaftGroupId, PersistId),
    /// A token.
    Token(u64),
    /// The canary.
    Canary,
}

/// Free disk space, in bytes (B5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace(u64);

impl Default for FreeSpace {
    fn default() -> Self {
        Self::PLENTY
    }
}

impl FreeSpace {
    const MIB: u64 = 1 << 20;
    /// Above both limits.
    pub const PLENTY: Self = Self(100 * 1_024 * Self::MIB);
    /// Below the soft limit.
    pub const LOW: Self = Self(1_536 * Self::MIB);
    /// Below the hard limit, but enough for the protocol's own writes.
    pub const FULL: Self = Self(512 * Self::MIB);

    /// Returns the measurement that a shell would report. The simulated disk has no ballast to release.
    #[must_use]
    pub fn measured(self) -> Vec<space::DiskSample> {
        vec![space::DiskSample { bytes: self.0, inodes: None, ballast: space::DiskThresholds::default().ballast_bytes }]
    }
}

/// Flushed state of one group.
#[derive(Clone, Debug, Default)]
pub struct GroupLog {
    /// Entries by index.
    pub entries: BTreeMap<u64, Entry>,
    /// Last hard state.
    pub hard_state: Option<HardState>,
    /// Key–value pairs.
    pub pairs: BTreeMap<&'static str, Bytes>,
    /// A corrupt entry, if any.
    pub bad_checksum: Option<BadChecksum>,
}

impl GroupLog {
    fn write(&mut self, write: PersistWrite) {
        if write.clear {
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            let first = first.index;
            let next = self.entries.last_key_value().map(|(last, _)| last + 1);
            assert!(next.is_none_or(|next| first <= next), "the log would get a gap: {first} after {next:?}");
            self.entries.split_off(&first);
            self.entries.extend(write.entries.into_iter().map(|entry| (entry.index, entry)));
        }
        if let Some(through) = write.compact_through {
            self.entries = self.entries.split_off(&(through.0 + 1));
        }
        if write.hard_state.is_some() {
            self.hard_state = write.hard_state;
        }
        self.pairs.extend(write.puts);
        self.bad_checksum = self.bad_checksum.filter(|flaw| self.entries.contains_key(&flaw.at.0));
    }

    /// Returns the state that a start recovers; `None` if the group was never completely written.
    pub fn restored(&self) -> Option<Result<RecoveredLog, replica::Quarantine>> {
        let meta = self.pairs.get(replica::META_KEY)?;
        Some(replica::recover_log(meta, self.hard_state.clone(), self.entries.values().cloned().collect()))
    }

    /// Returns entries `from..to`, up to `max_bytes` but at least one. `None` if they are compacted or corrupt.
    #[must_use]
    pub fn fetch(&self, from: LogIndex, to: LogIndex, max_bytes: u64) -> Option<Vec<Entry>> {
        if self.bad_checksum.is_some_and(|flaw| (from..to).contains(&flaw.at)) {
            return None;
        }
        let mut taken = Vec::new();
        let mut bytes = 0;
        for index in from.0..to.0 {
            let entry = self.entries.get(&index)?;
            bytes += entry.data.len() as u64;
            if !taken.is_empty() && bytes > max_bytes {
                break;
            }
            taken.push(entry.clone());
        }
        Some(taken)
    }
}

/// One disk.
#[derive(Debug, Default)]
pub struct Disk {
    groups: BTreeMap<RaftGroupId, GroupLog>,
    waiting: VecDeque<Job>,
    in_flight: Vec<Job>,
    /// The next flush fails (B3).
    pub fail_next: bool,
    /// Extra latency of every flush.
    pub extra_latency: Duration,
    /// The next flush hangs for this long (B4).
    pub hang: Duration,
    /// Free space.
    pub free: FreeSpace,
}

impl Disk {
    /// Queues a job. Returns true if a flush should be started.
    pub fn submit(&mut self, job: Job) -> bool {
        self.waiting.push_back(job);
        self.in_flight.is_empty()
    }

    /// Starts a flush of all queued jobs. Returns false if none is queued or a flush is in progress.
    pub fn start(&mut self) -> bool {
        if self.in_flight.is_empty() {
            self.in_flight.extend(self.waiting.drain(..));
            return !self.in_flight.is_empty();
        }
        false
    }

    /// Completes the flush in progress.
    pub fn complete(&mut self) -> Vec<Done> {
        let jobs = std::mem::take(&mut self.in_flight);
        jobs.into_iter().map(|job| self.finish(job)).collect()
    }

    fn finish(&mut self, job: Job) -> Done {
        match job {
            Job::Write(write) => {
                let done = Done::Persisted(write.group, write.id);
                self.groups.entry(write.group).or_default().write(write);
                done
            }
            Job::Token(seq) => Done::Token(seq),
            Job::Canary => Done::Canary,
        }
    }

    /// Returns the number of jobs in the flush in progress.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Simulates a process crash. The first `keep` jobs of the flush in progress still reach the disk.
    pub fn crash(&mut self, keep: usize) {
        for job in std::mem::take(&mut self.in_flight).into_iter().take(keep) {
            self.finish(job);
        }
        self.waiting.clear();
        self.fail_next = false;
        self.hang = Duration::ZERO;
    }

    /// Drops the newest `entries` of each group's log, flushed or not, but not below its checkpoint. Returns the number
    /// of entries lost.
    pub fn lose_tail(&mut self, entries: u64, checkpoint: impl Fn(&GroupLog) -> u64) -> u64 {
        let mut lost = 0;
        for log in self.groups.values_mut() {
            let Some((&last, _)) = log.entries.last_key_value() else { continue };
            let keep = last.saturating_sub(entries).max(checkpoint(log));
            lost += log.entries.split_off(&(keep + 1)).len() as u64;
            if let Some(hard_state) = &mut log.hard_state {
                hard_state.commit = hard_state.commit.min(keep);
            }
        }
        lost
    }

    /// Drops the group's vote, and any term after that of its last entry.
    pub fn lose_votes(&mut self, group: RaftGroupId) {
        let Some(log) = self.groups.get_mut(&group) else { return };
        let term = log.entries.last_key_value().map(|(_, entry)| entry.term);
        if let (Some(hard_state), Some(term)) = (&mut log.hard_state, term) {
            hard_state.vote = 0;
            hard_state.term = hard_state.term.min(term);
        }
    }

    /// Deletes all data of a group, including queued writes.
    pub fn delete_group(&mut self, group: RaftGroupId) {
        let others = |job: &Job| !matches!(job, Job::Write(write) if write.group == group);
        self.groups.remove(&group);
        self.waiting.retain(others);
        self.in_flight.retain(others);
    }

    /// Replaces a group's log with a saved one.
    pub fn restore_group(&mut self, group: RaftGroupId, log: GroupLog) {
        self.delete_group(group);
        self.groups.insert(group, log);
    }

    /// Returns the flushed state of a group.
    #[must_use]
    pub fn group(&self, group: RaftGroupId) -> Option<&GroupLog> {
        self.groups.get(&group)
    }

    /// Returns the flushed state of a group, for fault injection.
    pub fn group_mut(&mut self, group: RaftGroupId) -> Option<&mut GroupLog> {
        self.groups.get_mut(&group)
    }

    /// Returns all groups.
    pub fn groups(&self) -> impl Iterator<Item = (&RaftGroupId, &GroupLog)> {
        self.groups.iter()
    }
}
