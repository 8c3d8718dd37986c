//! The node IDs of a run, shared by the fault plans and the world.

use quorate_proto::ids::NodeId;

/// The data nodes.
pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The spare data node.
pub const SPARE: NodeId = NodeId(4);
/// The observers.
pub const OBSERVERS: [NodeId; 3] = [NodeId(101), NodeId(102), NodeId(103)];
