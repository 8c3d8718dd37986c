//! [`Context`]: what a partition borrows from its node while it handles one event.

use std::collections::BTreeMap;

use quorate_consensus::effect::Note;
use quorate_proto::control::{DiskSpace, SessionUp};
use quorate_proto::ids::{NodeId, RaftGroupId};
use quorate_proto::time::BootTime;

use crate::node::config::NodeConfig;
use crate::node::effect::{NodeEffect, ObserverTarget};
use crate::node::limits::drain_rate::DrainRate;
use crate::node::limits::load::Usage;
use crate::node::status::NodeCounters;
use crate::node::time::cluster_time::ClusterTime;

/// The node's state during one event, and the place for the resulting effects.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: BootTime,
    pub(crate) config: &'a NodeConfig,
    pub(crate) cluster_time: &'a ClusterTime,
    /// When the last frame arrived from each peer node.
    pub(crate) last_heard: &'a BTreeMap<NodeId, BootTime>,
    /// The usage of all replicas of the node before this event.
    pub(crate) node_usage: Usage,
    /// Bytes queued for the storage thread by all replicas.
    pub(crate) node_storage_backlog: u64,
    pub(crate) node_drain_rate: &'a DrainRate,
    /// The number of replicas that share the node's limits; at least 1.
    pub(crate) partitions: usize,
    pub(crate) shutting_down: bool,
    /// Free space on the node's disks (B5).
    pub(crate) disk_space: DiskSpace,
    /// The disks have been full for so long that entries with records are no longer appended.
    pub(crate) refuses_records: bool,
    pub(crate) counters: &'a mut NodeCounters,
    pub(crate) out: &'a mut Vec<NodeEffect>,
}

impl Context<'_> {
    pub(crate) fn node(&self) -> NodeId {
        self.config.hello.node
    }

    /// Sends to every observer. Only their leader acts on it, so the node need not know which one leads.
    pub(crate) fn send_to_observers(&mut self, message: SessionUp) {
        self.out.push(NodeEffect::session(ObserverTarget::All, message));
    }

    pub(crate) fn note(&mut self, group: RaftGroupId, note: Note) {
        self.out.push(NodeEffect::Note { group, note });
    }
}
