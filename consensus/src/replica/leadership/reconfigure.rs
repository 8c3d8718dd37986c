//! The leader's side of a membership change, one Raft entry at a time (protocol M1).
//!
//! ```text
//!  Learn    AddLearner(new)                           the learner gets a snapshot, then the log
//!  Promote  joint {add new, remove old} ─► leave      both halves must agree until the leave is committed
//!           in place: {add new, remove old} at once   the old replica is closed permanently
//!  Cancel   RemoveNode(new)
//! ```
//!
//! *In place* means that the new replica is on the old replica's node and has taken its place there. The proposer has
//! heard from the new replica, so the old one has sent its last promise, and no restart opens it again: a promoted
//! change is never cancelled. Of the three old members only the other two can decide anything, and only together. Any
//! two of the new members include one of them, so a single step is safe. A joint membership would count a vote that can
//! never be cast, and the loss of one more member would then block all elections.
//!
//! Any leader of a joint membership proposes the leave itself, because raft-rs's `auto_leave` can be lost with the
//! leader. A learner that no change names is removed. A leader never removes itself (M4): it waits, even in a joint
//! membership, until the observers have moved the leadership.

use quorate_proto::control::{ChangePhase, ChangeReport, MembershipChange};
use quorate_proto::ids::ReplicaId;
use quorate_proto::time::BootTime;
use raft::eraftpb::{ConfChangeTransition, ConfChangeType, ConfChangeV2};

use super::leader_state::LeaderState;
use crate::replica::membership::{conf_change, IN_PLACE, SOLE_SURVIVOR};
use crate::replica::raft_node::RaftNode;
use crate::rule::Rule;

/// A learner has caught up if it lags the commit index by at most this many entries, which may be in flight.
const MAX_LEARNER_LAG: u64 = 256;

/// The configuration entry to propose next, if one is due and none is pending.
pub fn next_step(
    raft: &RaftNode,
    leader: &LeaderState,
    change: Option<&MembershipChange>,
    in_place: bool,
) -> Option<ConfChangeV2> {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    if raft.raw.raft.has_pending_conf() {
        return None;
    }
    if raft.members.is_sole_survivor_pending() {
        return Some(ConfChangeV2 { context: SOLE_SURVIVOR.into(), ..conf_change(&[(AddNode, raft.me())]) });
    }
    let conf = raft.members.conf();
    let is_learner = |replica: ReplicaId| conf.learners.contains(&replica.get());
    let is_voter = |replica: ReplicaId| conf.voters.contains(&replica.get());
    if !conf.voters_outgoing.is_empty() {
        let is_inherited = raft.members.changed_at() < leader.noop_index;
        if !Rule::LeaveJoint.is_enforced() && is_inherited {
            return None;
        }
        return is_voter(raft.me()).then(ConfChangeV2::default);
    }
    let stray = conf.learners.iter().map(|id| ReplicaId(*id)).find(|id| change.is_none_or(|c| c.add != *id));
    if let Some(stray) = stray {
        return Some(conf_change(&[(RemoveNode, stray)]));
    }
    let change = change?;
    match change.phase {
        // Also during promotion: a leader that did not know the change may have removed the learner as a stray.
        ChangePhase::Learn | ChangePhase::Promote if !is_learner(change.add) && !is_voter(change.add) => {
            Some(conf_change(&[(AddLearnerNode, change.add)]))
        }
        // Replacing a voter in one step is safe only after a commit in the leader's own term.
        ChangePhase::Promote if in_place && !raft.raw.raft.commit_to_current_term() => None,
        // The old replica may no longer be a member, if an operator has abandoned it (B2).
        ChangePhase::Promote if is_learner(change.add) && change.remove != raft.me() => {
            let mut step = conf_change(&[(AddNode, change.add), (RemoveNode, change.remove)]);
            step.set_transition(ConfChangeTransition::Explicit);
            if in_place {
                step.context = IN_PLACE.into();
            }
            Some(step)
        }
        ChangePhase::Cancel if is_learner(change.add) => Some(conf_change(&[(RemoveNode, change.add)])),
        _ => None,
    }
}

/// The progress of `change`, for the observers.
pub fn report(raft: &RaftNode, leader: &LeaderState, now: BootTime, change: &MembershipChange) -> ChangeReport {
    let sorted = |ids: &[u64]| {
        let mut ids: Vec<ReplicaId> = ids.iter().map(|id| ReplicaId(*id)).collect();
        ids.sort_unstable();
        ids
    };
    let in_contact = now.since(leader.contact(change.add.get(), raft.me().get(), now)) < raft.cfg.timing.fence;
    // Use the match index, not the replication state: after a snapshot raft-rs probes until the next entry, which an
    // idle partition never gets.
    let progress = raft.raw.raft.prs().get(change.add.get());
    let is_close = progress.is_some_and(|pr| pr.matched > 0 && pr.matched + MAX_LEARNER_LAG >= raft.log().committed);
    let conf = raft.members.conf();
    ChangeReport {
        task: change.task,
        phase: change.phase,
        voters: sorted(&conf.voters),
        outgoing: sorted(&conf.voters_outgoing),
        learners: sorted(&conf.learners),
        caught_up: in_contact && is_close,
    }
}
