//! The other data nodes: their addresses, when each was last heard, and, in `links`, the quality of the links to them.

mod links;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::envelope::{Envelope, Probe, ProbeKind};
use quorate_consensus::rule::Rule;
use quorate_proto::control::{Assignment, PeerInfo};
use quorate_proto::ids::{Incarnation, NodeId};
use quorate_proto::time::BootTime;

use crate::node::config::NodeConfig;
use crate::node::effect::NodeEffect;
use links::{LinkMonitor, Outgoing};

/// What this node knows about the other data nodes.
#[derive(Debug)]
pub(crate) struct Peers {
    me: NodeId,
    incarnation: Incarnation,
    addresses: Vec<PeerInfo>,
    /// When the last frame, other than a probe, arrived from each peer.
    last_heard: BTreeMap<NodeId, BootTime>,
    /// Bytes of log entries from each peer that the primary shard has not been told of. It sizes link tests by them.
    received_bytes: Option<BTreeMap<NodeId, u64>>,
    links: LinkMonitor,
}

impl Peers {
    pub(crate) fn new(config: &NodeConfig, now: BootTime) -> Self {
        Self {
            me: config.hello.node,
            incarnation: config.hello.incarnation,
            addresses: Vec::new(),
            last_heard: BTreeMap::new(),
            received_bytes: (!config.shard.is_primary()).then(BTreeMap::new),
            links: LinkMonitor::new(config.timing.tick / 2, Rule::SlowLinkWitness.is_enforced(), now),
        }
    }

    pub(crate) fn last_heard(&self) -> &BTreeMap<NodeId, BootTime> {
        &self.last_heard
    }

    /// The peers whose links are slow (S4).
    pub(crate) fn degraded(&self) -> Vec<NodeId> {
        self.links.degraded()
    }

    /// Whether [`Self::degraded`] has changed since the last call.
    pub(crate) fn take_degraded_changed(&mut self) -> bool {
        self.links.take_changed()
    }

    /// When [`Self::on_tick`] has work to do next.
    pub(crate) fn deadline(&self) -> BootTime {
        self.links.deadline()
    }

    /// Passes the addresses on to the shell if they have changed.
    pub(crate) fn set_addresses(&mut self, addresses: Vec<PeerInfo>, out: &mut Vec<NodeEffect>) {
        if addresses != self.addresses {
            self.addresses.clone_from(&addresses);
            out.push(NodeEffect::Peers(addresses));
        }
    }

    /// A message for a replica has arrived.
    pub(crate) fn on_message(&mut self, from: NodeId, envelope: &Envelope, now: BootTime) {
        let bytes = || envelope.message.entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        match &mut self.received_bytes {
            Some(received) => *received.entry(from).or_default() += bytes(),
            None => self.links.on_entries(from, bytes),
        }
        self.last_heard.insert(from, now);
    }

    /// The bytes of log entries received since the last call. Empty on the primary shard.
    pub(crate) fn take_received_bytes(&mut self) -> BTreeMap<NodeId, u64> {
        self.received_bytes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Adds what another shard has heard and received.
    pub(crate) fn merge(&mut self, last_heard: Vec<(NodeId, BootTime)>, received_bytes: BTreeMap<NodeId, u64>) {
        for (node, at) in last_heard {
            let known = self.last_heard.entry(node).or_insert(at);
            *known = at.max(*known);
        }
        received_bytes.into_iter().for_each(|(node, bytes)| self.links.on_entries(node, || bytes));
    }

    /// A partition's oldest entry has waited this long for its commit. If that is slow, its followers are alerted (S4).
    pub(crate) fn on_commit_wait(&mut self, wait: Duration, assignment: &Assignment, now: BootTime) {
        if wait > links::SLOW {
            let followers = assignment.members.iter().map(|(_, node)| *node).filter(|node| *node != self.me);
            self.links.on_slow_commit(followers, now);
        }
    }

    /// A probe has arrived. Nodes that are not peers are ignored, as senders and within an alert.
    pub(crate) fn on_probe(
        &mut self,
        from: (NodeId, Incarnation),
        mut probe: Probe,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        let is_peer = |node: &NodeId| *node != self.me && self.addresses.iter().any(|peer| peer.node == *node);
        if let ProbeKind::Alert { followers } = &mut probe.kind {
            followers.retain(|node| is_peer(node) && *node != from.0);
        }
        if is_peer(&from.0) {
            let mut probes = Outgoing::new();
            self.links.on_probe(from, probe, now, &mut probes);
            self.send(probes, out);
        }
    }

    pub(crate) fn on_tick(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        let mut probes = Outgoing::new();
        self.links.on_tick(now, &mut probes);
        self.send(probes, out);
    }

    fn send(&self, probes: Outgoing, out: &mut Vec<NodeEffect>) {
        for (node, probe) in probes {
            let class = probe.traffic_class();
            out.push(NodeEffect::Send {
                node,
                class,
                envelope: Box::new(Envelope::for_probe(self.incarnation, probe)),
            });
        }
    }
}
