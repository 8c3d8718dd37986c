//! Decides which partitions the node attends to, and when. An idle partition costs little more than its heartbeats.
//!
//! ```text
//!   event ─► handled by the partition ─► work is left for the end of the iteration ─► flushed then
//!                                    └─► no work is left ─► ticked at its next deadline
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::ids::RaftGroupId;
use quorate_proto::time::BootTime;

use crate::node::partition_replica::PartitionReplica;

/// A gap of more tick intervals than this between two ticks means that the process was paused.
const PAUSE_TICKS: u32 = 4;

/// The work that is due, by partition.
#[derive(Debug)]
pub(crate) struct Scheduler {
    /// Partitions with work at the end of this iteration.
    to_flush: Vec<RaftGroupId>,
    /// Partitions that must be reported to the observers at the end of this iteration (P2).
    to_report: Vec<RaftGroupId>,
    /// The next tick of each live partition, sorted by group. A vector, because it is scanned 100 times a second.
    ticks: Vec<(RaftGroupId, BootTime)>,
    /// Partitions with unflushed writes (B4).
    writing: BTreeSet<RaftGroupId>,
    last_tick: BootTime,
    next_tick: BootTime,
}

impl Scheduler {
    pub(crate) fn new(now: BootTime) -> Self {
        Self {
            to_flush: Vec::new(),
            to_report: Vec::new(),
            ticks: Vec::new(),
            writing: BTreeSet::new(),
            last_tick: now,
            next_tick: now,
        }
    }

    /// When the node needs its next tick. That is at once if work was queued after the last flush.
    pub(crate) fn deadline(&self) -> BootTime {
        if self.to_flush.is_empty() {
            self.next_tick
        } else {
            BootTime::ZERO
        }
    }

    /// The partitions whose tick is due.
    pub(crate) fn due(&self, now: BootTime) -> Vec<RaftGroupId> {
        self.ticks.iter().filter(|(_, at)| *at <= now).map(|(group, _)| *group).collect()
    }

    /// Whether the process was paused since the last tick.
    pub(crate) fn was_paused(&self, now: BootTime, tick: Duration) -> bool {
        now.since(self.last_tick) > tick * PAUSE_TICKS
    }

    pub(crate) fn finish_tick(&mut self, now: BootTime, tick: Duration) {
        self.last_tick = now;
        self.next_tick = self.ticks.iter().map(|(_, at)| *at).fold(now + tick / 2, BootTime::min);
    }

    /// The partition has no work left in this iteration: schedules its next tick, and a report if it asked for one.
    pub(crate) fn schedule(&mut self, partition: &mut PartitionReplica, now: BootTime) {
        let group = partition.local().group();
        if partition.local_mut().take_report_request() {
            self.queue_report(group);
        }
        let due = partition.next_deadline(now);
        partition.wake_state().on_scheduled(due);
        match self.ticks.binary_search_by_key(&group, |(group, _)| *group) {
            Ok(at) => self.ticks[at].1 = due,
            Err(at) => self.ticks.insert(at, (group, due)),
        }
        self.next_tick = self.next_tick.min(due);
    }

    /// Queues the partition for the end of this iteration, at most once.
    pub(crate) fn queue_flush(&mut self, partition: &mut PartitionReplica) {
        if partition.wake_state().queue_flush() {
            self.to_flush.push(partition.local().group());
        }
    }

    pub(crate) fn take_flushes(&mut self) -> Vec<RaftGroupId> {
        std::mem::take(&mut self.to_flush)
    }

    /// Takes back the buffer of [`Self::take_flushes`]. Partitions queued since then wait for the next iteration.
    pub(crate) fn recycle_flushes(&mut self, mut buffer: Vec<RaftGroupId>) {
        buffer.clear();
        buffer.append(&mut self.to_flush);
        self.to_flush = buffer;
    }

    pub(crate) fn queue_report(&mut self, group: RaftGroupId) {
        self.to_report.push(group);
    }

    /// The partitions to report, sorted and without duplicates.
    pub(crate) fn take_reports(&mut self) -> Vec<RaftGroupId> {
        let mut groups = std::mem::take(&mut self.to_report);
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    pub(crate) fn set_writing(&mut self, group: RaftGroupId, writing: bool) {
        if writing {
            self.writing.insert(group);
        } else {
            self.writing.remove(&group);
        }
    }

    /// The partitions with unflushed writes.
    pub(crate) fn writing(&self) -> impl Iterator<Item = RaftGroupId> + '_ {
        self.writing.iter().copied()
    }

    /// The partition is no longer live on this node.
    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        self.ticks.retain(|(scheduled, _)| *scheduled != group);
        self.writing.remove(&group);
    }
}
