//! The leader's service for followers that are behind the entry cache.
//!
//! ```text
//!   entries are in the WAL   Fetch ─► the owner reads them ─► raft-rs sends an append
//!   entries are compacted    BuildSnapshot ─► the owner builds it ─► Send ─► the transport reports the result
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{ConfState, Entry, Snapshot};
use raft::{ProgressState, SnapshotStatus};

use super::store::FetchRequest;
use crate::effect::ReplicaEffect;
use crate::replica::peers::Peers;
use crate::replica::raft_node::{Effects, RaftNode};

/// Interval of the timeout checks. A request that the owner leaves unanswered is repeated after one to two intervals.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A snapshot transfer fails after this many checks (8 hours, or 480 GB at 16 MiB/s). The transport normally reports
/// the end of every transfer, so this is a last resort.
const MAX_TRANSFER_CHECKS: u32 = 960;
/// The log is kept for a follower that has been silent for less than this. It may be installing a snapshot.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The state machine at one log position, for a follower that needs a snapshot.
#[derive(Clone, Debug, Default)]
pub struct SnapshotImage {
    /// The last entry that the snapshot includes.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The membership at `index`.
    pub conf_state: ConfState,
    /// The state machine's data. The follower's owner receives it in `Restore`.
    pub data: Bytes,
}

/// Times out catch-up work that never completes, so that it cannot block a follower forever.
pub struct CatchUpTimeouts {
    last_check: BootTime,
    /// For each follower that is being sent a snapshot: its index, and the number of checks that have seen it.
    transfers: BTreeMap<u64, (u64, u32)>,
}

impl CatchUpTimeouts {
    pub fn new(now: BootTime) -> Self {
        Self { last_check: now, transfers: BTreeMap::new() }
    }

    pub fn on_tick(&mut self, raft: &mut RaftNode, now: BootTime, is_leader: bool) {
        if now.since(self.last_check) < CHECK_INTERVAL {
            return;
        }
        self.last_check = now;
        raft.raw.mut_store().forget_overdue();
        let current: BTreeMap<u64, u64> = snapshot_transfers(raft).filter(|_| is_leader).collect();
        self.transfers.retain(|id, (index, _)| current.get(id) == Some(index));
        for (id, index) in current {
            let checks = &mut self.transfers.entry(id).or_insert((index, 0)).1;
            *checks += 1;
            if *checks > MAX_TRANSFER_CHECKS {
                self.transfers.remove(&id);
                raft.raw.report_snapshot(id, SnapshotStatus::Failure);
            }
        }
    }
}

/// The followers that are being sent a snapshot, each with its index.
pub fn snapshot_transfers(raft: &RaftNode) -> impl Iterator<Item = (u64, u64)> + '_ {
    let sending = raft.raw.raft.prs().iter().filter(|(_, pr)| pr.state == ProgressState::Snapshot);
    sending.map(|(&id, pr)| (id, pr.pending_snapshot))
}

/// Passes raft-rs's requests for old entries and snapshots on to the owner.
pub fn emit_requests(raft: &mut RaftNode, is_leader: bool, out: &mut Effects) {
    let store = raft.raw.mut_store();
    for FetchRequest { from, to, max_bytes } in store.take_fetch_requests() {
        out.push(ReplicaEffect::Fetch { from: LogIndex(from), to: LogIndex(to), max_bytes });
    }
    for to in store.take_snapshot_requests() {
        out.push(ReplicaEffect::BuildSnapshot { to: ReplicaId(to) });
    }
    if store.has_snapshots() {
        let members: Vec<u64> = raft.raw.raft.prs().iter().map(|(id, _)| *id).collect();
        raft.raw.mut_store().retain_snapshots(|id| is_leader && members.contains(&id));
    }
}

pub fn on_entries_fetched(raft: &mut RaftNode, from: LogIndex, entries: Option<Vec<Entry>>) {
    for context in raft.raw.mut_store().put_fetched(from.0, entries) {
        raft.raw.on_entries_fetched(context);
    }
    raft.raw.mut_store().drop_fetched();
}

pub fn on_snapshot_built(raft: &mut RaftNode, is_leader: bool, to: ReplicaId, image: Option<SnapshotImage>) {
    // The leadership or the membership may have changed while the snapshot was built.
    let is_needed = is_leader && raft.raw.raft.prs().get(to.0).is_some();
    let snapshot = image.filter(|_| is_needed).map(|image| {
        let mut snapshot = Snapshot { data: image.data, ..Snapshot::default() };
        let meta = snapshot.mut_metadata();
        (meta.index, meta.term) = (image.index.0, image.term.0);
        meta.set_conf_state(image.conf_state);
        snapshot
    });
    let is_usable = snapshot.is_some();
    raft.raw.mut_store().put_snapshot(to.0, snapshot);
    if is_usable {
        raft.raw.raft.send_append(to.0);
    }
}

/// Discards what `follower` has acknowledged, and probes its log again.
pub fn reset_progress(raft: &mut RaftNode, follower: ReplicaId) {
    let next = raft.log().last_index() + 1;
    if let Some(progress) = raft.raw.raft.mut_prs().get_mut(follower.0) {
        progress.become_probe();
        progress.matched = 0;
        progress.next_idx = next;
        raft.raw.raft.send_append(follower.0);
    }
}

/// The oldest position from which a live follower is, or will be, served from the log.
pub fn oldest_follower_position(raft: &RaftNode, peers: &Peers, now: BootTime) -> Option<LogIndex> {
    let start = raft.raw.store().start().0;
    let is_live = |id: u64| peers.last_frame(ReplicaId(id)).is_some_and(|at| now.since(at) < FOLLOWER_TIMEOUT);
    let positions = raft.raw.raft.prs().iter().map(|(&id, pr)| match pr.state {
        ProgressState::Snapshot => (id, pr.pending_snapshot),
        ProgressState::Replicate => (id, pr.matched),
        // Just after a snapshot, the follower has not acknowledged any of it yet.
        ProgressState::Probe => (id, pr.matched.max(pr.next_idx.saturating_sub(1))),
    });
    positions.filter(|&(id, at)| at >= start && id != raft.me().0 && is_live(id)).map(|(_, at)| LogIndex(at)).min()
}
