//! Chooses between a partial and a full scan of the partitions in each round (protocol S3).
//!
//! There are ten rounds per second. A partial scan examines the partitions that are not known to have a healthy leader
//! or whose lease has expired. A healthy leader can become unhealthy only through a report, which is examined when it
//! arrives, or through a change of the directory or of a node, which triggers a full scan. As a safety net, a full scan
//! also runs every 500 ms.

use quorate_proto::control::DiskSpace;
use quorate_proto::ids::{Incarnation, LogIndex, NodeId};

use crate::arbiter::DecisionInputs;

/// Rounds between two full scans while nothing changes.
const FULL_SCAN_INTERVAL: u32 = 5;

/// The state whose change can affect many partitions at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ClusterState {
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
    disk_space: DiskSpace,
}

/// Tracks when the next full scan is due.
#[derive(Clone, Debug, Default)]
pub struct ScanSchedule {
    at_last_full_scan: ClusterState,
    rounds_since: u32,
}

impl ScanSchedule {
    /// Counts a round, and returns whether it must scan all partitions.
    pub fn next_is_full(&mut self, inputs: &DecisionInputs<'_>) -> bool {
        let nodes = inputs.directory.nodes().keys().map(|node| {
            let view = inputs.view.node(*node);
            NodeState {
                node: *node,
                incarnation: view.map_or(Incarnation::ZERO, |view| view.incarnation),
                connected: view.is_some_and(|view| view.session.is_some()),
                suspect: inputs.view.is_suspect(*node, inputs.now),
                disk_healthy: view.is_some_and(|view| view.disk_healthy(inputs.timing)),
                draining: inputs.view.is_draining(inputs.directory, *node),
                disk_space: view.map_or(DiskSpace::Sufficient, |view| view.disk_space),
            }
        });
        let current = ClusterState { applied: inputs.directory.applied().0, nodes: nodes.collect() };
        self.rounds_since += 1;
        let full = self.rounds_since >= FULL_SCAN_INTERVAL || current != self.at_last_full_scan;
        if full {
            *self = Self { at_last_full_scan: current, rounds_since: 0 };
        }
        full
    }
}
