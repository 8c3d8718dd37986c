//! What other nodes send to a partition's replica.

pub(crate) mod links;

use quorate_proto::ids::{Incarnation, LogIndex, NodeId};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use crate::effect::Note;
use crate::envelope::{Envelope, Lane, Probe, ProbeKind};
use crate::node::core::NodeCore;
use crate::node::effect::NodeEffect;
use crate::node::hosting::Hosted;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::peers::links::Outgoing;
use crate::policy::Policy;
use crate::replica::without_records;

impl<P: Policy> PartitionReplica<P> {
    /// A message from a peer. Appends are not taken while storage or the machine is far behind: memory stays bounded, and the
    /// leader sends them again.
    pub(crate) fn receive(&mut self, mut envelope: Envelope, turn: &mut Turn<'_>) {
        let append = envelope.message.get_msg_type() == MessageType::MsgAppend;
        let behind = self.backlog + self.applying.bytes();
        let limits = &turn.config.limits;
        let full = behind > limits.storage_backlog_bytes.saturating_mul(2)
            || turn.storage_queue > limits.node_storage_backlog_bytes.saturating_mul(2);
        if append && full {
            let note = Note::Dropped("append while storage is behind");
            turn.out.push(NodeEffect::Note { group: self.group(), note });
            return;
        }
        if turn.refuses_records {
            if envelope.message.get_msg_type() == MessageType::MsgSnapshot {
                let note = Note::Dropped("snapshot while the disk is full");
                turn.out.push(NodeEffect::Note { group: self.group(), note });
                return;
            }
            without_records(&mut envelope.message);
        }
        if append && self.replica.committed() == self.replica.last_index() {
            self.marks.log_whole(turn.now);
        }
        let (from, to, forwarded) = (envelope.from, envelope.to, envelope.forwarded.take());
        let cut = envelope.cut_keys_to;
        self.replica.receive(turn.now, envelope, &mut self.effects);
        if let Some(length) = cut {
            self.cut_keys(length, turn);
        }
        if let Some(forwarded) = forwarded.filter(|_| to == self.assignment.replica) {
            self.receive_forwarded(from, *forwarded, turn);
        }
    }

    /// The connection to a node broke.
    pub(crate) fn peer_lost(&mut self, node: NodeId, turn: &mut Turn<'_>) {
        let peers = self.nodes.iter().filter(|(replica, on)| *on == node && *replica != self.assignment.replica);
        for (replica, _) in peers {
            self.replica.peer_lost(turn.now, replica, &mut self.effects);
        }
        self.handoff_peer_lost(node, turn);
    }
}

impl<P: Policy> NodeCore<P> {
    /// A message of a peer, for whichever replica.
    pub(crate) fn peer(&mut self, from: NodeId, envelope: Box<Envelope>, now: BootTime, out: &mut Vec<NodeEffect>) {
        let (group, message) = (envelope.group, &envelope.message);
        let snapshot = (message.get_msg_type() == MessageType::MsgSnapshot && !envelope.stale)
            .then(|| LogIndex(message.get_snapshot().get_metadata().index));
        let takes = |core: &Self, index| {
            let live = core.partitions.get(&group).and_then(Hosted::live);
            live.is_some_and(|partition| partition.replica.takes_snapshot(index))
        };
        // A second copy of one that is being installed is not needed either.
        let is_copy = snapshot.is_some_and(|index| takes(self, index));
        self.message(from, envelope, now, out);
        if let Some(index) = snapshot.filter(|index| is_copy || !takes(self, *index)) {
            out.push(NodeEffect::DiscardSnapshot { group, index });
        }
    }

    fn probe(&mut self, from: (NodeId, Incarnation), mut probe: Probe, now: BootTime, out: &mut Vec<NodeEffect>) {
        let is_peer = |node: &NodeId| *node != self.config.hello.node && self.peers.iter().any(|p| p.node == *node);
        if let ProbeKind::Alert { followers } = &mut probe.kind {
            followers.retain(|node| is_peer(node) && *node != from.0);
        }
        if is_peer(&from.0) {
            let mut probes = Outgoing::new();
            self.links.on_probe(from, probe, now, &mut probes);
            self.send_probes(probes, now, out);
        }
    }

    /// Sends what the link monitor produced, and a heartbeat if its verdicts have changed.
    pub(crate) fn send_probes(&mut self, probes: Outgoing, now: BootTime, out: &mut Vec<NodeEffect>) {
        for (node, probe) in probes {
            let lane = probe.lane();
            let envelope = Box::new(Envelope::of_probe(self.config.hello.incarnation, probe));
            out.push(NodeEffect::Send { node, lane, envelope });
        }
        if self.links.take_changed() {
            self.disk.beat_soon(now);
        }
    }

    fn message(&mut self, from: NodeId, mut envelope: Box<Envelope>, now: BootTime, out: &mut Vec<NodeEffect>) {
        if let Some(probe) = envelope.probe.take() {
            return self.probe((from, envelope.from_incarnation), *probe, now, out);
        }
        self.links.on_entries(from, || envelope.message.entries.iter().map(|entry| entry.data.len() as u64).sum());
        let group = envelope.group;
        self.heard.insert(from, now);
        if envelope.stale {
            self.counters.stale_answers += 1;
            out.push(NodeEffect::Note { group, note: Note::ToldStale { by: from } });
            return;
        }
        let stranger = match self.partitions.get_mut(&group) {
            // Another partition incarnation, or one that is not assigned yet.
            None => Some("unknown group"),
            // Its sender is right to look for it here: the directory is told that it is set aside.
            Some(Hosted::Aside { .. }) => {
                out.push(NodeEffect::Note { group, note: Note::Dropped("set aside") });
                return;
            }
            Some(Hosted::Live(partition)) => {
                if partition.receive_at_rest(from, &envelope, now, out) {
                    return;
                }
                if let Err(note) = partition.replica.screen(now, &envelope) {
                    out.push(NodeEffect::Note { group, note });
                    return;
                }
                partition.stranger(from, &envelope)
            }
        };
        if let Some(why) = stranger {
            self.counters.strangers += 1;
            out.push(NodeEffect::Note { group, note: Note::Dropped(why) });
            let answer = Box::new(envelope.stale_answer(self.config.hello.incarnation));
            out.push(NodeEffect::Send { node: from, lane: Lane::Control, envelope: answer });
            return;
        }
        self.visit(group, now, out, |partition, turn| partition.receive(*envelope, turn));
    }
}
