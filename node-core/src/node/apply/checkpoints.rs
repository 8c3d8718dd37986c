//! Decides when a partition's state machine is checkpointed and how far its log is compacted. The applied log that no
//! checkpoint covers (the tail) stays bounded, and so does the replay after a restart.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::LogIndex;
use quorate_proto::time::BootTime;

use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::local::LocalReplica;

/// Bytes charged per applied entry on top of its payload, so that no-ops count too.
const ENTRY_OVERHEAD: u64 = 64;

/// A follower that is catching up from the log.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    /// It needs the entries after this index.
    from: LogIndex,
    /// Roughly the most bytes that are retained for it.
    max_bytes: u64,
}

/// The checkpoints of one partition.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// The index of the newest durable checkpoint.
    durable: LogIndex,
    /// The checkpoint being written: its index, and the bytes of the tail that it covers.
    in_progress: Option<(LogIndex, u64)>,
    tail_bytes: u64,
    last_started: BootTime,
    /// The applied entries still in the log, each with its cost. The entries from before the start count as one.
    log: VecDeque<(LogIndex, u64)>,
    /// The sum of those costs.
    log_bytes: u64,
    /// A checkpoint is due as soon as the tail is not empty.
    requested: bool,
    /// The size of the segments at their last survey, plus the entries applied since.
    stored_bytes: u64,
}

impl Checkpoints {
    pub(crate) fn new(durable: LogIndex, now: BootTime) -> Self {
        let log = VecDeque::from([(durable, 0)]);
        Self {
            durable,
            in_progress: None,
            tail_bytes: 0,
            last_started: now,
            log,
            log_bytes: 0,
            requested: false,
            stored_bytes: 0,
        }
    }

    pub(crate) fn on_applied(&mut self, index: LogIndex, payload_bytes: usize) {
        let cost = payload_bytes as u64 + ENTRY_OVERHEAD;
        self.tail_bytes += cost;
        self.log_bytes += cost;
        self.stored_bytes += payload_bytes as u64;
        self.log.push_back((index, cost));
    }

    pub(crate) fn on_segments_measured(&mut self, bytes: u64) {
        self.stored_bytes = bytes;
    }

    /// The estimated size of the replica's segments.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    /// A snapshot at `index` has replaced the state machine.
    pub(crate) fn on_snapshot_installed(&mut self, index: LogIndex, now: BootTime) {
        *self = Self::new(index, now);
    }

    pub(crate) fn tail_bytes(&self) -> u64 {
        self.tail_bytes
    }

    /// Bytes of the log that the durable checkpoint covers.
    pub(crate) fn retained_bytes(&self) -> u64 {
        self.log_bytes.saturating_sub(self.tail_bytes)
    }

    /// The index of the newest durable checkpoint.
    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    /// Makes a checkpoint due as soon as it would contain something new.
    pub(crate) fn request(&mut self) {
        self.requested = true;
    }

    /// Whether a checkpoint was requested, or the tail is longer than `threshold` or older than `interval`.
    pub(crate) fn is_due(&self, now: BootTime, threshold: u64, interval: Duration) -> bool {
        self.in_progress.is_none()
            && self.tail_bytes > 0
            && (self.requested || self.tail_bytes > threshold || now.since(self.last_started) >= interval)
    }

    /// Starts a checkpoint if one is due and all applied entries are flushed locally. A state machine that is ahead of
    /// its own log could not be restored.
    pub(crate) fn start_if_due(&mut self, threshold: u64, local: &LocalReplica, ctx: &mut Context<'_>) {
        let (index, term) = local.state_machine().applied();
        let is_due = self.is_due(ctx.now, threshold, ctx.config.limits.checkpoint_interval);
        if !is_due || local.failure().is_some() || local.raft().persisted_index() < index {
            return;
        }
        self.start(index, ctx.now);
        let state = local.state_machine().state_bytes();
        ctx.out.push(NodeEffect::Checkpoint { group: local.group(), index, term, state });
    }

    /// Storage has made the checkpoint at `index` durable: compacts the log, and writes `puts` with that.
    pub(crate) fn on_checkpointed(
        &mut self,
        index: LogIndex,
        puts: Vec<(&'static str, Bytes)>,
        local: &mut LocalReplica,
        ctx: &Context<'_>,
    ) {
        let limits = &ctx.config.limits;
        let retain = limits.retained_log_bytes.min(limits.node_retained_log_bytes / ctx.partitions as u64);
        if let Some(through) = self.finish(index, retain, self.catch_up(local, ctx)) {
            local.step(|raft, out| raft.compact_through(ctx.now, index, through, puts, out));
        }
    }

    /// The WAL needs space: drops the entries retained for followers, which then need a snapshot. Entries that must
    /// stay for a snapshot in flight are dropped when the WAL asks again.
    pub(crate) fn compact_fully(&mut self, local: &mut LocalReplica, ctx: &Context<'_>) {
        let through = self.drop_retained(self.catch_up(local, ctx));
        if local.raft().log_start() < through {
            local.step(|raft, out| raft.compact_through(ctx.now, self.durable, through, Vec::new(), out));
        }
    }

    /// A follower that is catching up may use the budget that the node's other partitions leave.
    fn catch_up(&self, local: &LocalReplica, ctx: &Context<'_>) -> Option<CatchUp> {
        let others = ctx.node_usage.retained_log_bytes.saturating_sub(self.retained_bytes());
        let max_bytes = ctx.config.limits.node_catch_up_log_bytes.saturating_sub(others);
        local.raft().oldest_follower_position(ctx.now).map(|from| CatchUp { from, max_bytes })
    }

    fn start(&mut self, index: LogIndex, now: BootTime) {
        self.requested = false;
        self.in_progress = Some((index, self.tail_bytes));
        self.last_started = now;
    }

    /// Returns the index through which the log may be compacted, or `None` if that checkpoint is not in progress.
    fn finish(&mut self, index: LogIndex, retain: u64, catch_up: Option<CatchUp>) -> Option<LogIndex> {
        let (_, bytes) = self.in_progress.take_if(|(started, _)| *started == index)?;
        self.tail_bytes = self.tail_bytes.saturating_sub(bytes);
        self.durable = index;
        Some(self.drop_oldest(retain, catch_up))
    }

    /// Retains only what `catch_up` needs. Returns the index through which the log may be compacted.
    fn drop_retained(&mut self, catch_up: Option<CatchUp>) -> LogIndex {
        let through = self.drop_oldest(0, catch_up);
        match catch_up.map(|follower| follower.from).filter(|from| *from < self.durable) {
            Some(from) => through.max(from),
            None => self.durable,
        }
    }

    /// Drops the oldest entries that the durable checkpoint covers, leaving `retain` bytes and what `catch_up` needs.
    fn drop_oldest(&mut self, retain: u64, catch_up: Option<CatchUp>) -> LogIndex {
        let mut through = LogIndex::ZERO;
        while let Some((first, cost)) = self.log.front().copied() {
            let remaining = self.log_bytes - cost;
            let is_needed = catch_up.is_some_and(|follower| first > follower.from && remaining < follower.max_bytes);
            if first > self.durable || remaining < retain || is_needed {
                break;
            }
            self.log.pop_front();
            self.log_bytes = remaining;
            through = first;
        }
        through
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: Duration = Duration::from_secs(30);

    #[test]
    fn a_long_or_old_tail_triggers_one_checkpoint() {
        let start = BootTime(1);
        let mut checkpoints = Checkpoints::new(LogIndex(5), start);
        assert!(!checkpoints.is_due(start + EVERY, 1_000, EVERY), "nothing was applied");
        checkpoints.on_applied(LogIndex(6), 10);
        assert!(!checkpoints.is_due(start, 1_000, EVERY));
        assert!(checkpoints.is_due(start + EVERY, 1_000, EVERY));
        checkpoints.on_applied(LogIndex(7), 1_000);
        assert!(checkpoints.is_due(start, 1_000, EVERY));
        checkpoints.start(LogIndex(7), start);
        assert!(!checkpoints.is_due(start + EVERY, 1_000, EVERY));
        checkpoints.on_applied(LogIndex(8), 5);
        assert_eq!(checkpoints.finish(LogIndex(7), 0, None), Some(LogIndex(7)));
        assert_eq!(checkpoints.tail_bytes(), 5 + ENTRY_OVERHEAD);
        assert_eq!(checkpoints.durable(), LogIndex(7));
    }

    #[test]
    fn a_checkpoint_from_before_a_snapshot_is_ignored() {
        let mut checkpoints = Checkpoints::new(LogIndex(5), BootTime(1));
        checkpoints.on_applied(LogIndex(6), 10);
        checkpoints.start(LogIndex(6), BootTime(1));
        checkpoints.on_snapshot_installed(LogIndex(90), BootTime(2));
        assert_eq!(checkpoints.finish(LogIndex(6), 0, None), None);
        assert_eq!(checkpoints.durable(), LogIndex(90));
    }

    #[test]
    fn part_of_the_log_is_retained_for_followers() {
        let mut checkpoints = Checkpoints::new(LogIndex(5), BootTime(1));
        for index in 6..=15 {
            checkpoints.on_applied(LogIndex(index), 100 - ENTRY_OVERHEAD as usize);
        }
        checkpoints.start(LogIndex(15), BootTime(1));
        assert_eq!(checkpoints.finish(LogIndex(15), 300, None), Some(LogIndex(12)));
        checkpoints.on_applied(LogIndex(16), 100);
        checkpoints.start(LogIndex(16), BootTime(2));
        assert_eq!(checkpoints.finish(LogIndex(16), 10_000, None), Some(LogIndex::ZERO), "everything else is retained");
        checkpoints.on_applied(LogIndex(17), 100);
        checkpoints.drop_retained(None);
        assert_eq!(
            checkpoints.log.front().map(|(index, _)| *index),
            Some(LogIndex(17)),
            "all checkpointed entries were dropped"
        );
    }

    #[test]
    fn entries_are_retained_for_a_follower_that_is_catching_up() {
        let catch_up = |from| Some(CatchUp { from: LogIndex(from), max_bytes: 20_000 });
        let mut checkpoints = Checkpoints::new(LogIndex(5), BootTime(1));
        for index in 6..=15 {
            checkpoints.on_applied(LogIndex(index), 1_000);
        }
        checkpoints.start(LogIndex(15), BootTime(1));
        assert_eq!(
            checkpoints.finish(LogIndex(15), 0, catch_up(9)),
            Some(LogIndex(9)),
            "the follower got a snapshot at 9"
        );
        assert_eq!(checkpoints.drop_retained(catch_up(11)), LogIndex(11));
        checkpoints.on_applied(LogIndex(16), 20_000);
        assert_eq!(checkpoints.retained_bytes(), 4 * (1_000 + ENTRY_OVERHEAD), "these count against the node's limit");
        checkpoints.start(LogIndex(16), BootTime(2));
        assert_eq!(checkpoints.finish(LogIndex(16), 0, catch_up(11)), Some(LogIndex(15)), "over the catch-up limit");
        assert_eq!(checkpoints.drop_retained(None), LogIndex(16));
    }
}
