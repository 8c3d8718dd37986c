//! Which partitions a round of the observer leader looks at (S3).
//!
//! Ten rounds a second. Each looks at all partitions that are not known to be led, and at those whose lease ran out. A leader in order
//! falls out of order by what its own or its followers' nodes report, which is looked at when it comes, by what the log says, or with its
//! node: when the log or a node's state changed, a round looks at all partitions. The others are the net under that, every half
//! second.

use quorate_proto::control::Room;
use quorate_proto::ids::{Incarnation, LogIndex, NodeId};
use quorate_proto::time::BootTime;

use crate::observer::core::ObserverCore;
use crate::policy::Policy;

/// Rounds from one look at all partitions to the next, if nothing changes.
const NET: u32 = 5;

/// What decides about many partitions at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Scenery {
    applied: LogIndex,
    nodes: Vec<NodeState>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeState {
    node: NodeId,
    incarnation: Incarnation,
    connected: bool,
    suspect: bool,
    disk_healthy: bool,
    draining: bool,
    room: Room,
}

/// The leader's memory of its rounds.
#[derive(Clone, Debug, Default)]
pub(in crate::observer) struct Rounds {
    seen: Scenery,
    since: u32,
}

impl<P: Policy> ObserverCore<P> {
    /// Whether this round looks at all partitions.
    pub(in crate::observer) fn looks_at_all(&mut self, now: BootTime) -> bool {
        let nodes = self.directory.nodes().keys().map(|node| {
            let view = self.view.node(*node);
            NodeState {
                node: *node,
                incarnation: view.map_or(Incarnation::ZERO, |view| view.incarnation),
                connected: view.is_some_and(|view| view.session.is_some()),
                suspect: self.view.suspect(*node, now),
                disk_healthy: view.is_some_and(|view| view.disk_healthy(&self.cfg.timing)),
                draining: self.view.draining(&self.directory, *node),
                room: view.map_or(Room::Ample, |view| view.room),
            }
        });
        let scenery = Scenery { applied: self.directory.applied().0, nodes: nodes.collect() };
        self.rounds.since += 1;
        let all = self.rounds.since >= NET || scenery != self.rounds.seen;
        if all {
            self.rounds = Rounds { seen: scenery, since: 0 };
        }
        all
    }
}
