//! Adds the protocol's fields to the messages that raft-rs produces, and drops those that must not be sent.

use quorate_proto::ids::Term;
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, MessageType};

use super::disk_space::PeerDiskSpace;
use super::election::campaign::Campaign;
use super::election::gate::VoteGate;
use super::follower::Follower;
use super::leadership::ended::EndedLeaderships;
use super::leadership::fence::Leadership;
use super::raft_node::RaftNode;
use crate::envelope::{Envelope, PeerStamp, TrafficClass};

pub struct Outbound<'a> {
    pub raft: &'a RaftNode,
    pub leadership: &'a Leadership,
    pub ended: &'a EndedLeaderships,
    pub campaign: &'a mut Campaign,
    pub gate: &'a VoteGate,
    pub follower: &'a Follower,
    pub disk_space: &'a PeerDiskSpace,
}

impl Outbound<'_> {
    /// Wraps a message from a `Ready` that was taken at `ready_at`. Returns `None` if it must not be sent.
    pub fn wrap(
        self,
        now: BootTime,
        ready_at: BootTime,
        mut message: Message,
    ) -> Option<(TrafficClass, Box<Envelope>)> {
        use MessageType as M;
        self.disk_space.trim_append(self.raft, &mut message);
        let (kind, term) = (message.get_msg_type(), Term(message.term));
        let mut envelope = Box::new(self.raft.envelope(message));
        let to = envelope.to;
        // The newest send time processed from the receiver in the message's term (C1).
        let echo = |last: Option<PeerStamp>| last.filter(|last| last.from == to && last.term == term).map(|l| l.stamp);
        match kind {
            M::MsgAppend | M::MsgHeartbeat | M::MsgSnapshot => {
                // After the leadership has ended, the stamp would claim that it still exists.
                let leader = self.leadership.current().filter(|leader| leader.term == term)?;
                envelope.stamp = Some(now);
                envelope.won_epoch = leader.won_epoch;
            }
            M::MsgRequestVote | M::MsgRequestPreVote => {
                // The earlier of two stamps is always the safe one (V2).
                envelope.stamp = Some(ready_at);
                if self.raft.is_governed() {
                    if !self.campaign.on_request_sent(now, &envelope.message) {
                        return None;
                    }
                    envelope.permit = self.campaign.permit().cloned().map(Box::new);
                    envelope.ended = self.ended.releases();
                }
            }
            M::MsgTimeoutNow if self.raft.is_governed() => return None,
            M::MsgRequestVoteResponse => envelope.echo = echo(self.gate.vote_stamp()),
            M::MsgRequestPreVoteResponse => {
                envelope.stood_down = self.gate.stood_down_epoch(self.raft, self.leadership.is_leader());
            }
            _ => envelope.echo = echo(self.follower.leader_stamp()),
        }
        if envelope.ended.is_empty() {
            envelope.ended.extend(self.leadership.release_to_announce(self.raft, now));
        }
        let class = match kind {
            M::MsgAppend => TrafficClass::Bulk,
            M::MsgSnapshot => TrafficClass::Snapshot,
            _ => TrafficClass::Control,
        };
        Some((class, envelope))
    }
}
