//! Fast path for a quiescent group, in which only heartbeats and their responses are exchanged.
//!
//! Such messages change nothing but timestamps, so they bypass raft-rs. With a thousand idle partitions and five
//! heartbeats per second and follower, this is most of a node's work.
//!
//! ```text
//!  follower  a heartbeat takes the full path and leaves nothing to do ─► it is remembered
//!            the next one differs only in its stamp                   ─► it is answered here
//!            any other event, except an idle tick                     ─► it is forgotten
//!  leader    a response from a follower that has the whole log        ─► only the contact time advances
//!            a tick while serving                                     ─► heartbeats are sent without a `Ready`
//! ```
//!
//! Both paths give the same contact times, acknowledgements and responses (protocol C1, V2, W1).
//! `replica/tests/quiescence.rs` compares them.

use quorate_proto::control::DiskSpace;
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;
use raft::{ProgressState, StateRole, INVALID_INDEX};

use super::election::gate::VoteGate;
use super::election::timer::MAX_LATE_TICKS;
use super::follower::Follower;
use super::leadership::fence::Leadership;
use super::raft_node::RaftNode;
use crate::envelope::Envelope;
use crate::rule::Rule;

/// What the owner must do after a message or tick took the fast path.
#[derive(Debug)]
pub enum QuiescentEffect {
    /// Nothing.
    Nothing,
    /// Send this as control traffic.
    Send(Box<Envelope>),
    /// As [`crate::effect::ReplicaEffect::ServeUntil`].
    ServeUntil(BootTime),
}

/// A plain heartbeat, without its stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    from: ReplicaId,
    incarnation: Incarnation,
    term: Term,
    won_epoch: PermitEpoch,
    commit: u64,
}

impl Heartbeat {
    /// `None` if the message is not a heartbeat, or carries anything else.
    pub fn from_envelope(envelope: &Envelope) -> Option<Self> {
        let is_heartbeat = envelope.message.get_msg_type() == MessageType::MsgHeartbeat && envelope.stamp.is_some();
        (is_heartbeat && is_plain(envelope)).then_some(Self {
            from: envelope.from,
            incarnation: envelope.from_incarnation,
            term: Term(envelope.message.term),
            won_epoch: envelope.won_epoch,
            commit: envelope.message.commit,
        })
    }
}

/// True if the envelope carries no read to confirm, no release, no publishes and no disk space warning.
fn is_plain(envelope: &Envelope) -> bool {
    let message = &envelope.message;
    let plain = message.context.is_empty() && (message.from, message.to) == (envelope.from.0, envelope.to.0);
    let no_extras = envelope.ended.is_empty() && envelope.forwarded.is_none() && envelope.permit.is_none();
    plain && no_extras && !envelope.stale && envelope.disk_space == DiskSpace::Sufficient
}

/// The follower's side of the fast path.
#[derive(Default)]
pub struct Quiescence {
    /// The last heartbeat, if it left nothing to do and only idle ticks were handled since.
    heartbeat: Option<Heartbeat>,
}

impl Quiescence {
    /// Leaves the fast path, and returns the heartbeat that was remembered.
    pub fn wake(&mut self) -> Option<Heartbeat> {
        self.heartbeat.take()
    }

    /// Remembers a heartbeat that took the full path, if a repetition would change only timestamps in raft-rs.
    pub fn remember(&mut self, raft: &RaftNode, follower: &Follower, heartbeat: Heartbeat) {
        let Heartbeat { from, term, commit, .. } = heartbeat;
        let follows = raft.state() == StateRole::Follower && (raft.raw.raft.leader_id, raft.term()) == (from.0, term);
        let has_stamp = follower.leader_stamp().is_some_and(|last| (last.from, last.term) == (from, term));
        let is_current = commit <= raft.log().committed && raft.raw.raft.pending_request_snapshot == INVALID_INDEX;
        if raft.is_governed() && !raft.is_stopped() && follows && has_stamp && is_current {
            self.heartbeat = Some(heartbeat);
        }
    }

    /// Returns the response to a repetition of the remembered heartbeat, or `None` if it must take the full path.
    pub fn on_heartbeat(
        &self,
        raft: &RaftNode,
        gate: &mut VoteGate,
        follower: &mut Follower,
        now: BootTime,
        envelope: &Envelope,
    ) -> Option<Box<Envelope>> {
        let Heartbeat { from, incarnation, term, .. } =
            self.heartbeat.filter(|last| Heartbeat::from_envelope(envelope).as_ref() == Some(last))?;
        // Record the acknowledgement before the response can be sent (V2).
        gate.acknowledge(from, term, incarnation, now);
        let stamp = envelope.stamp.max(follower.leader_stamp().map(|last| last.stamp))?;
        follower.on_contact(from, term, Some(stamp), now);
        let mut message = raft.message(MessageType::MsgHeartbeatResponse, from);
        (message.term, message.commit) = (term.0, raft.log().committed);
        Some(Box::new(Envelope { echo: Some(stamp), ..raft.envelope(message) }))
    }
}

/// True if a tick of this leader can do nothing but send heartbeats.
pub fn is_idle_tick(raft: &RaftNode, leadership: &Leadership, now: BootTime) -> bool {
    let timing = &raft.cfg.timing;
    let is_leased =
        leadership.current().is_some_and(|leader| now < leader.lease_request_at(timing).min(leader.lease_end(timing)));
    // raft-rs's own quorum check may depose the leader.
    let checks_quorum = raft.raw.raft.election_elapsed + MAX_LATE_TICKS as usize >= raft.raw.raft.election_timeout();
    is_leased && !checks_quorum && now < leadership.published_deadline() && !raft.is_stopped()
}

/// Handles the heartbeat response of a follower that has the whole log. Returns false, having changed nothing, if it
/// must take the full path.
pub fn on_heartbeat_response(
    raft: &mut RaftNode,
    leadership: &mut Leadership,
    now: BootTime,
    envelope: &Envelope,
) -> bool {
    if !Rule::ContactStamp.is_enforced() || !is_plain(envelope) || !raft.is_governed() {
        return false;
    }
    let message = &envelope.message;
    let has_echo = envelope.echo.is_some_and(|stamp| stamp <= now);
    // Opening or closing the fence must be reported, so it takes the full path.
    let is_serving = now < leadership.published_deadline() && !leadership.is_fenced(raft, now);
    if !has_echo || leadership.term() != Some(Term(message.term)) || !is_serving {
        return false;
    }
    let last = raft.log().last_index();
    let Some(progress) = raft.raw.raft.mut_prs().get_mut(envelope.from.0) else { return false };
    // After a broken connection or a snapshot, raft-rs probes until the next entry, which may never come.
    let replicates = progress.state != ProgressState::Snapshot && !progress.ins.full();
    let is_caught_up = progress.matched == last && progress.committed_index >= message.commit;
    if !replicates || !is_caught_up || progress.pending_request_snapshot != INVALID_INDEX {
        return false;
    }
    progress.recent_active = true;
    progress.resume();
    leadership.on_response(now, envelope);
    true
}
