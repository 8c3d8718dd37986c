//! A partition to which nothing happens but heartbeats: what its node leaves out for it.
//!
//! ```text
//!   any visit ─► awake ─► a whole tick finds a leader with nothing to do ─► for a second its ticks send heartbeats, and no more
//!                     └─► a beat reports it ─► further beats do not look, until a date passes or other nodes are heard
//! ```
//!
//! Peers and observers are sent the same either way: `node/tests/rest.rs` compares them.

use std::time::Duration;

use quorate_proto::control::{ReplicaReport, Strain};
use quorate_proto::ids::NodeId;
use quorate_proto::time::BootTime;

use crate::envelope::{Envelope, Lane};
use crate::node::effect::NodeEffect;
use crate::node::partition_replica::PartitionReplica;
use crate::policy::Policy;
use crate::replica::AtRest;

/// Retention, checkpoints and the log's clock are looked at this often, as a follower's are.
const WHOLE_TICK_EVERY: Duration = Duration::from_secs(1);

/// What was found since the last visit; the default is awake.
#[derive(Debug, Default)]
pub(crate) struct Rest {
    /// Ticks before this send heartbeats alone.
    until: BootTime,
    /// The observers have its report.
    reported: bool,
}

impl<P: Policy> PartitionReplica<P> {
    /// A whole tick ends.
    pub(crate) fn come_to_rest(&mut self, now: BootTime) {
        let calm = self.strain == Strain::None && self.in_line.is_none() && !self.machine.ageing_stopped();
        if self.leading.is_some()
            && calm
            && self.stalls.is_idle()
            && !self.is_on_the_move()
            && !self.marks.has_election()
        {
            self.rest.until = now + WHOLE_TICK_EVERY;
        }
    }

    /// A leader's tick that sends heartbeats alone. False: it goes the whole way.
    pub(crate) fn tick_at_rest(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) -> bool {
        let (group, nodes) = (self.group(), &self.nodes);
        let pass_on = |left| match left {
            AtRest::Nothing => {}
            AtRest::Send(envelope) => {
                out.extend(nodes.get(envelope.to).map(|node| NodeEffect::Send { node, lane: Lane::Control, envelope }));
            }
            AtRest::ServeUntil(until) => out.push(NodeEffect::ServeUntil { group, until }),
        };
        now < self.rest.until && !self.touched && self.replica.tick_at_rest(now, pass_on)
    }

    /// A message from the replica on `node` that says nothing new. False: it goes the whole way.
    pub(crate) fn receive_at_rest(
        &mut self,
        node: NodeId,
        envelope: &Envelope,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) -> bool {
        let group = envelope.group;
        match self.replica.at_rest(now, envelope) {
            None => return false,
            Some(AtRest::Nothing) => {}
            Some(AtRest::Send(envelope)) => out.push(NodeEffect::Send { node, lane: Lane::Control, envelope }),
            Some(AtRest::ServeUntil(until)) => out.push(NodeEffect::ServeUntil { group, until }),
        }
        true
    }

    /// A beat has its report. What in it ends with time, and on no date that a tick is due for, must be looked at again.
    pub(crate) fn was_reported(&mut self, report: &ReplicaReport) {
        let fades = report.leader_silent || report.resigned_for_fence || report.keys.short || report.change.is_some();
        // A voter that the directory dropped is heard no more, whichever nodes are.
        let placed = self.replica.voters().into_iter().all(|voter| self.nodes.get(voter).is_some());
        self.rest.reported = report.leader.is_some() && placed && !fades;
    }

    /// Its report is as in the last beat, provided that the same nodes are heard. Fence, lease and a leader's silence are dates of
    /// its ticks.
    pub(crate) fn is_as_reported(&self, now: BootTime) -> bool {
        self.rest.reported && now < self.next_tick
    }
}
