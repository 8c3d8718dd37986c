//! The node's window: how much all its leaders together may have waiting for its write-ahead log.
//!
//! Votes, heartbeat tokens and the answers to heartbeats wait in the log's queue behind records (W1, B4). A thousand partitions, each
//! within its own bound, can make that queue seconds long, and a disk that is merely busy then costs every leadership. So what does not
//! fit waits where it harms nobody: gathered, before the log. Only this node's flush frees room, which all partitions wait for anyway: one
//! that finds no majority holds none (case 29). What other leaders send is held back by the shell, which stops reading their appends.
//!
//! ```text
//!   gathered ─► within its fair share of the window? ───────────────────────────► proposed
//!                 └ no ─► room in the window, and nobody in line? ─ no ─► in line ──┘ first come, first served
//! ```

use quorate_proto::time::BootTime;

use crate::node::core::NodeCore;
use crate::node::effect::NodeEffect;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::policy::Policy;

/// What a partition may propose now, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// Entries are proposed until they have filled this.
    room: u64,
    /// One that has no more than this undecided needs no room.
    share: u64,
}

impl<P: Policy> PartitionReplica<P> {
    /// Proposes what has gathered as far as it is allowed. True if it has to join the line for the rest.
    pub(crate) fn propose_within(&mut self, allowance: Allowance, turn: &mut Turn<'_>) -> bool {
        let small = self.pipeline.bytes() <= allowance.share;
        let most = if small { u64::MAX } else { self.pipeline.unflushed_bytes().saturating_add(allowance.room) };
        self.propose_gathered(most, turn);
        let joins = self.pipeline.waiting() && self.pipeline.unflushed_bytes() >= most && self.in_line.is_none();
        if joins {
            self.in_line = Some(turn.now);
        }
        joins
    }
}

impl<P: Policy> NodeCore<P> {
    fn allowance_of_first(&self) -> Allowance {
        let window = self.config.limits.node_unflushed_bytes;
        Allowance { room: window.saturating_sub(self.totals.unflushed), share: window / self.partitions_here() as u64 }
    }

    /// Of a partition that is not the first in line.
    pub(crate) fn allowance(&self) -> Allowance {
        let first = self.allowance_of_first();
        Allowance { room: if self.agenda.line.is_empty() { first.room } else { 0 }, ..first }
    }

    /// Those that stand in line propose, as far as there is room.
    pub(crate) fn serve_line(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        for _ in 0..self.agenda.line.len() {
            let allowance = self.allowance_of_first();
            if allowance.room == 0 {
                return;
            }
            let Some(group) = self.agenda.line.pop_front() else { return };
            let mut again = false;
            self.visit(group, now, out, |partition, turn| {
                partition.in_line = None;
                again = partition.propose_within(allowance, turn);
            });
            self.agenda.line.extend(again.then_some(group));
        }
    }
}
