//! The old leader's part of a planned handoff (protocol H1).
//!
//! ```text
//!   old leader  last entry committed ─► ServeUntil(0) ─► release to all ─► TimeoutNow with release and permit
//!   target      the release activates its permit ─► vote without pre-vote ─► leads, with the lease in the permit
//! ```
//!
//! raft-rs's `transfer_leader` keeps the old leader in office until it is voted out. A partition's leader must step
//! down before it sends anything, because a released term never serves again. So it builds `MsgTimeoutNow` itself.

use quorate_proto::control::Permit;
use quorate_proto::ids::ReplicaId;
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use super::ended::EndedLeaderships;
use super::fence::{Leadership, StepDown};
use crate::replica::raft_node::{send_control, Effects, RaftNode};

/// Steps down in favour of the permit's holder. Returns false if this replica does not lead in the permit's term.
pub fn hand_over(
    raft: &mut RaftNode,
    leadership: &mut Leadership,
    ended: &mut EndedLeaderships,
    now: BootTime,
    permit: &Permit,
    out: &mut Effects,
) -> bool {
    let is_for_me = permit.handoff.is_some_and(|planned| planned.from == raft.me() && planned.term == raft.term());
    if raft.is_stopped() || !is_for_me || !leadership.is_leader() {
        return false;
    }
    leadership.step_down(raft, ended, now, StepDown::because("handoff"), out);
    let mut envelope = raft.envelope(raft.message(MessageType::MsgTimeoutNow, permit.candidate));
    envelope.message.term = raft.term().0;
    envelope.permit = Some(Box::new(permit.clone()));
    envelope.ended = ended.releases();
    send_control(out, envelope);
    true
}

/// The allowed and recently active follower with the longest log.
pub fn best_successor(raft: &RaftNode, allowed: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
    let followers = raft.members.voters().into_iter().filter(|&peer| peer != raft.me() && allowed(peer));
    let tracked = followers.filter_map(|peer| raft.raw.raft.prs().get(peer.0).map(|progress| (progress, peer)));
    let active = tracked.filter(|(progress, _)| progress.recent_active);
    active.max_by_key(|(progress, _)| progress.matched).map(|(_, peer)| peer)
}
