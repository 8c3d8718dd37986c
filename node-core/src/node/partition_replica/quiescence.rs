//! The fast path for a partition that only exchanges heartbeats.
//!
//! ```text
//!   any event ─► awake ─► a full tick finds an idle leader ─► for 1 s its ticks only send heartbeats
//!                     └─► a node heartbeat reports it ─► no new report until its next tick or a change of peers
//! ```
//! Peers and observers receive the same messages on either path; `node/tests/quiescence.rs` compares them.

use std::time::Duration;

use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_consensus::replica::QuiescentEffect;
use quorate_proto::control::ReplicaReport;
use quorate_proto::ids::NodeId;
use quorate_proto::time::BootTime;

use crate::node::effect::NodeEffect;
use crate::node::local::LocalReplica;

/// A quiescent leader takes a full tick this often, like a follower, for retention, checkpoints and the log clock.
const FULL_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// When a partition next needs attention, and what may be skipped until then. The default is awake.
#[derive(Debug, Default)]
pub(crate) struct WakeState {
    /// Ticks before this time only send heartbeats.
    quiescent_until: BootTime,
    /// The observers have a report that only an event or a tick can change.
    reported: bool,
    /// The partition is in the scheduler's list for the end of this iteration.
    flush_queued: bool,
    /// The time of its next scheduled tick; `ZERO` before the first.
    next_tick: BootTime,
}

impl WakeState {
    pub(crate) fn wake(&mut self) {
        (self.quiescent_until, self.reported) = (BootTime::ZERO, false);
    }

    pub(super) fn quiesce(&mut self, now: BootTime) {
        self.quiescent_until = now + FULL_TICK_INTERVAL;
    }

    pub(crate) fn is_flush_queued(&self) -> bool {
        self.flush_queued
    }

    /// Returns false if the partition was already queued.
    pub(crate) fn queue_flush(&mut self) -> bool {
        !std::mem::replace(&mut self.flush_queued, true)
    }

    /// The partition has no work left until `next_tick`.
    pub(crate) fn on_scheduled(&mut self, next_tick: BootTime) {
        (self.flush_queued, self.next_tick) = (false, next_tick);
    }

    /// A node heartbeat carries this partition's report, which [stays valid](report_is_stable) or not.
    pub(crate) fn on_reported(&mut self, stays_valid: bool) {
        self.reported = stays_valid;
    }

    /// Whether the last report still holds, provided that the same peers are heard. A tick is due whenever the fence,
    /// the lease or a leader's silence would change it.
    pub(crate) fn is_report_current(&self, now: BootTime) -> bool {
        self.reported && now < self.next_tick
    }

    /// A quiescent leader's tick. Returns false if a full tick is needed.
    pub(super) fn tick(&self, local: &mut LocalReplica, now: BootTime, out: &mut Vec<NodeEffect>) -> bool {
        let group = local.group();
        let (raft, nodes) = local.raft_and_nodes();
        let emit = |effect| match effect {
            QuiescentEffect::Nothing => {}
            QuiescentEffect::Send(envelope) => {
                out.extend(nodes.get(envelope.to).map(|node| NodeEffect::Send {
                    node,
                    class: TrafficClass::Control,
                    envelope,
                }));
            }
            QuiescentEffect::ServeUntil(until) => out.push(NodeEffect::ServeUntil { group, until }),
        };
        now < self.quiescent_until && !self.flush_queued && raft.tick_quiescent(now, emit)
    }
}

/// Handles a message from `node` that carries nothing new. Returns false if the partition must be woken for it.
pub(crate) fn receive_quiescent(
    local: &mut LocalReplica,
    node: NodeId,
    envelope: &Envelope,
    now: BootTime,
    out: &mut Vec<NodeEffect>,
) -> bool {
    match local.raft_mut().receive_quiescent(now, envelope) {
        None => return false,
        Some(QuiescentEffect::Nothing) => {}
        Some(QuiescentEffect::Send(envelope)) => {
            out.push(NodeEffect::Send { node, class: TrafficClass::Control, envelope })
        }
        Some(QuiescentEffect::ServeUntil(until)) => out.push(NodeEffect::ServeUntil { group: envelope.group, until }),
    }
    true
}

/// Whether `report` contains nothing that can change between two ticks merely because time passes.
pub(crate) fn report_is_stable(report: &ReplicaReport, local: &LocalReplica) -> bool {
    let expires = report.leader_silent || report.resigned_for_fence || report.keys.shortened || report.change.is_some();
    // A voter that the directory has dropped stops being heard, even if the same nodes are.
    let all_placed = local.raft().voters().into_iter().all(|voter| local.node_of(voter).is_some());
    report.leader.is_some() && all_placed && !expires
}
