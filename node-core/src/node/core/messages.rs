//! Routes the messages from peers and observers.

use quorate_consensus::effect::Note;
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_proto::control::SessionDown;
use quorate_proto::ids::{LogIndex, NodeId};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use super::NodeCore;
use crate::node::effect::NodeEffect;
use crate::node::hosting::Hosted;
use crate::node::partition_replica::quiescence::receive_quiescent;

impl NodeCore {
    /// Routes a peer's message. If it carries a snapshot that will not be installed, its files are discarded.
    pub(super) fn on_peer_message(
        &mut self,
        from: NodeId,
        mut envelope: Box<Envelope>,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        let (group, message) = (envelope.group, &envelope.message);
        let snapshot = (message.get_msg_type() == MessageType::MsgSnapshot && !envelope.stale)
            .then(|| LogIndex(message.get_snapshot().get_metadata().index));
        let is_installing = |core: &Self, index| {
            core.replicas.live(group).is_some_and(|p| p.local().raft().is_installing_snapshot(index))
        };
        let is_duplicate = snapshot.is_some_and(|index| is_installing(self, index));
        if let Some(probe) = envelope.probe.take() {
            self.peers.on_probe((from, envelope.from_incarnation), *probe, now, out);
            self.report_degraded_peers(now);
        } else {
            self.peers.on_message(from, &envelope, now);
            self.deliver(from, envelope, now, out);
        }
        if let Some(index) = snapshot.filter(|index| is_duplicate || !is_installing(self, *index)) {
            out.push(NodeEffect::DiscardSnapshot { group, index });
        }
    }

    /// Delivers a message to its replica, or tells the sender that the replica is not here (M3).
    fn deliver(&mut self, from: NodeId, envelope: Box<Envelope>, now: BootTime, out: &mut Vec<NodeEffect>) {
        let group = envelope.group;
        if envelope.stale {
            self.counters.stale_answers += 1;
            return out.push(NodeEffect::Note { group, note: Note::RejectedAsStale { by: from } });
        }
        let addressed = match self.replicas.get_mut(group) {
            // Another incarnation of the partition, or one that is not assigned yet.
            None => Err("unknown group"),
            // The sender has the right address. The observers learn of the quarantine from the reports.
            Some(Hosted::Quarantined { .. }) => {
                return out.push(NodeEffect::Note { group, note: Note::Dropped("quarantined") });
            }
            Some(Hosted::Live(partition)) => {
                let local = partition.local_mut();
                if local.node_of(envelope.from).is_some_and(|host| host != from) {
                    return out.push(NodeEffect::Note { group, note: Note::Dropped("another node's replica") });
                }
                if receive_quiescent(local, from, &envelope, now, out) {
                    return;
                }
                if let Err(note) = local.raft_mut().check_plausible(now, &envelope) {
                    return out.push(NodeEffect::Note { group, note });
                }
                local.check_addresses(from, &envelope)
            }
        };
        match addressed {
            Ok(()) => self.dispatch(group, now, out, |p, ctx| p.receive(*envelope, ctx)),
            Err(why) => {
                self.counters.misdirected += 1;
                out.push(NodeEffect::Note { group, note: Note::Dropped(why) });
                let answer = Box::new(envelope.stale_response(self.config.hello.incarnation));
                out.push(NodeEffect::Send { node: from, class: TrafficClass::Control, envelope: answer });
            }
        }
    }

    pub(super) fn on_observer_message(
        &mut self,
        from: NodeId,
        message: SessionDown,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        match message {
            // Its time is no usable sample, because its round trip is unknown. A heartbeat acknowledgement follows.
            SessionDown::Welcome { .. } => {}
            SessionDown::Refused { reason, fatal, raise_above } => {
                if let Some(above) = raise_above {
                    out.push(NodeEffect::RaiseIncarnation(above));
                } else if fatal {
                    out.push(NodeEffect::Fatal(reason));
                }
            }
            SessionDown::Permits(permits) => {
                for permit in permits {
                    self.dispatch(permit.group, now, out, |p, ctx| p.on_permit(permit, ctx));
                }
            }
            SessionDown::Lease(answer) => {
                let sent = answer.sent;
                self.cluster_time.on_sample(answer.cluster_time, sent, now);
                self.cluster_time.on_forward_jump_accepted(answer.forward_jump_accepted, now);
                self.cluster_time.on_steady_time(answer.steady_time, sent, now);
                for (group, term, verdict) in answer.results {
                    self.dispatch(group, now, out, |p, _| p.local_mut().on_lease_verdict(term, verdict, sent, now));
                }
            }
            SessionDown::Assignments(assignments) => self.on_assignments(assignments, now, out),
            SessionDown::Directory(snapshot) => self.sessions.on_directory(from, snapshot, out),
            SessionDown::HeartbeatAck {
                seq,
                sent,
                cluster_time,
                no_drain_target,
                time_accepted,
                forward_jump_accepted,
                accepts_deltas,
                ..
            } => {
                self.sessions.on_heartbeat_ack(from, seq, accepts_deltas, no_drain_target);
                self.cluster_time.on_sample(cluster_time, sent, now);
                self.cluster_time.on_accepted(time_accepted, now);
                self.cluster_time.on_forward_jump_accepted(forward_jump_accepted, now);
            }
        }
    }
}
