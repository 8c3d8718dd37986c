//! The hosts of a run, shared by the fault plans and the world.

use quorate_proto::ids::NodeId;

/// The data nodes.
pub const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The spare data node.
pub const SPARE: NodeId = NodeId(4);
/// The observers.
pub const OBSERVERS: [NodeId; 3] = [NodeId(101), NodeId(102), NodeId(103)];
/// The consumer groups of a run that has any.
pub const CONSUMER_GROUPS: [&str; 2] = ["billing", "audit"];
/// The hosts of their members, each with its group. One group has more members than the topic has partitions.
pub const MEMBER_HOSTS: [(u64, &str); 5] = [
    (1, CONSUMER_GROUPS[0]),
    (2, CONSUMER_GROUPS[0]),
    (3, CONSUMER_GROUPS[0]),
    (4, CONSUMER_GROUPS[1]),
    (5, CONSUMER_GROUPS[1]),
];
