//! Who takes part in a run: plans name them, the world runs them.

use quorate_proto::ids::NodeId;

/// Data nodes and observers of a run.
pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The spare data node.
pub const SPARE: NodeId = NodeId(4);
/// Observers have ids of their own.
pub const OBSERVERS: [NodeId; 3] = [NodeId(101), NodeId(102), NodeId(103)];
