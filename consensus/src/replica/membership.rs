//! Changes of the group's members (M1): the leader's side, one Raft entry at a time.
//!
//! ```text
//!  Learn    AddLearner(new)                              the learner gets a snapshot, then the log
//!  Promote  joint: {new in, old out} ─► leave            both halves consent until the leave is committed
//!           or, in place: {new in, old out} at once      the old one is closed for good
//!  Cancel   RemoveNode(new)
//! ```
//! *In place*: the new replica is on the old one's node, where it learnt in its stead. Whoever proposes this heard the new one, so
//! the old one had promised its last before, and no start opens it again (a change that is promoted is never given up). Of three
//! old members only the two others can decide anything, and only together; any two of the new ones share a replica with them. So
//! one step is safe, and two halves would only count a vote that nobody can cast: one more member lost between them, and nobody
//! could ever lead, whatever the other two know.
//!
//! *Alone*: an operator gave all members but one up (B2). That one takes itself for the whole membership at once, in memory, and
//! makes it true for whoever reads the log with its first entry as leader. What its log says of members before that entry is void.
//!
//! The leave is never left to raft-rs (`auto_leave` can be lost with its leader): whoever leads a joint membership
//! leaves it. A learner that no change names is removed. A leader never removes itself (M4): it waits, also in a joint
//! membership, until it has handed over; the observers see to that.

use std::collections::BTreeMap;

use quorate_proto::control::{Change, ChangePhase, ChangeReport};
use quorate_proto::ids::{LogIndex, ReplicaId};
use quorate_proto::time::BootTime;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};
use raft::StateRole;

use super::leadership::leader_state::Lead;
use super::{Out, Replica};
use crate::effect::Note;
use crate::policy::{Policy, Rule};

/// Context of a change whose old replica is closed for good: the old membership ends with the entry that begins the new one.
const IN_PLACE: &[u8] = b"in place";

/// Context of the entry by which the replica that it names is the whole membership (B2).
const ALONE: &[u8] = b"alone";

/// Entries that a learner may lag behind the commit index and still count as caught up: what is in flight.
const IN_FLIGHT: u64 = 256;

fn single(kind: ConfChangeType, replica: ReplicaId) -> ConfChangeSingle {
    let mut change = ConfChangeSingle { node_id: replica.get(), ..ConfChangeSingle::default() };
    change.set_change_type(kind);
    change
}

/// A membership of the log's history.
pub(super) struct Membership {
    pub(super) conf: ConfState,
    /// Commit index when it came into force: the membership before it had decided on everything up to there.
    pub(super) decides_after: u64,
}

/// What is known of the log begins at `index`.
pub(super) fn history_from(index: u64, conf: &ConfState) -> BTreeMap<u64, Membership> {
    BTreeMap::from([(index, Membership { conf: conf.clone(), decides_after: index })])
}

fn electorates_of(conf: &ConfState) -> Vec<Vec<ReplicaId>> {
    let halves = [&conf.voters, &conf.voters_outgoing].into_iter().filter(|half| !half.is_empty());
    halves.map(|half| half.iter().map(|id| ReplicaId(*id)).collect()).collect()
}

impl<P: Policy> Replica<P> {
    /// This replica votes in the membership that it applied.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        let me = self.cfg.me.get();
        self.conf.voters.contains(&me) || self.conf.voters_outgoing.contains(&me)
    }

    /// The sets of voters that must each consent by majority: one, or two while the membership is joint (C2).
    #[must_use]
    pub fn electorates(&self) -> Vec<Vec<ReplicaId>> {
        electorates_of(&self.conf)
    }

    /// Those by whom the entry at an applied index, newer than the last checkpoint, was committed: not by the membership that the
    /// log has there if the entry was committed together with the change that precedes it.
    #[must_use]
    pub fn electorates_at(&self, index: LogIndex) -> Vec<Vec<ReplicaId>> {
        let mut before = self.conf_history.range(..=index.0).rev().map(|(_, membership)| membership);
        before.find(|membership| membership.decides_after < index.0).map_or_else(Vec::new, |m| electorates_of(&m.conf))
    }

    /// The membership in force was entered under an earlier leader.
    fn inherited_members(&self) -> bool {
        let entered = self.conf_history.last_key_value().map_or(0, |(index, _)| *index);
        self.lead.as_ref().is_some_and(|lead| entered < lead.noop)
    }

    /// B2: under a permit that says so, this replica is the whole membership.
    pub(super) fn stand_alone(&mut self) {
        let me = self.cfg.me.get();
        let is_alone = |conf: &ConfState| conf.voters == [me] && conf.voters_outgoing.is_empty();
        if !self.alone && !is_alone(&self.conf) {
            self.reduce_to(me);
            self.alone = is_alone(&self.conf);
        }
    }

    /// The membership is `only`, whatever it was.
    fn reduce_to(&mut self, only: u64) {
        let before = self.conf.clone();
        let mut apply = |change: &ConfChangeV2| {
            // An error leaves it as it was, and the next try begins there.
            if let Ok(conf) = self.raw.apply_conf_change(change) {
                self.conf = conf;
            }
        };
        let one = |kind, replica| {
            let mut change = ConfChangeV2::default();
            change.set_changes(vec![single(kind, ReplicaId(replica))].into());
            change
        };
        if !before.voters_outgoing.is_empty() {
            apply(&ConfChangeV2::default());
        }
        apply(&one(ConfChangeType::AddNode, only));
        let mut others: Vec<u64> =
            [before.voters, before.voters_outgoing, before.learners, before.learners_next].concat();
        others.sort_unstable();
        others.dedup();
        for other in others.into_iter().filter(|id| *id != only) {
            apply(&one(ConfChangeType::RemoveNode, other));
        }
    }

    /// Leader: proposes the next step towards what `change` wants, if one is due and none is under way. `in_place`: the new
    /// replica is on the node of the one that goes.
    pub fn steer_membership(&mut self, now: BootTime, change: Option<&Change>, in_place: bool, out: &mut Out) {
        if self.lead.is_none() || self.stopped() || self.raw.raft.has_pending_conf() {
            return;
        }
        let Some(step) = self.next_step(change, in_place) else { return };
        // Dropped while leadership is being transferred, or for lack of room: tried again with the next turn.
        if self.raw.propose_conf_change(Vec::new(), step).is_ok() {
            Self::note(out, Note::MembershipStep);
        }
        self.drive(now, out);
    }

    fn next_step(&self, change: Option<&Change>, in_place: bool) -> Option<ConfChangeV2> {
        let conf = &self.conf;
        if self.alone {
            let mut step = ConfChangeV2 { context: ALONE.into(), ..ConfChangeV2::default() };
            step.set_changes(vec![single(ConfChangeType::AddNode, self.cfg.me)].into());
            return Some(step);
        }
        if !conf.voters_outgoing.is_empty() {
            if !P::keeps(Rule::LeaveJoint) && self.inherited_members() {
                return None;
            }
            return conf.voters.contains(&self.cfg.me.get()).then(ConfChangeV2::default);
        }
        let learns = |replica: ReplicaId| conf.learners.contains(&replica.get());
        let votes = |replica: ReplicaId| conf.voters.contains(&replica.get());
        let mut step = ConfChangeV2::default();
        let stray = conf.learners.iter().map(|id| ReplicaId(*id)).find(|id| change.is_none_or(|c| c.add != *id));
        if let Some(stray) = stray {
            step.set_changes(vec![single(ConfChangeType::RemoveNode, stray)].into());
            return Some(step);
        }
        let change = change?;
        match change.phase {
            // Also while it is promoted: a leader that had not heard of the change may have removed it as a stray.
            ChangePhase::Learn | ChangePhase::Promote if !learns(change.add) && !votes(change.add) => {
                step.set_changes(vec![single(ConfChangeType::AddLearnerNode, change.add)].into());
            }
            // A step that replaces a voter at once may follow only on a commit of the leader's own term.
            ChangePhase::Promote if in_place && !self.raw.raft.commit_to_current_term() => return None,
            // The old one may be no member any more: it was given up (B2).
            ChangePhase::Promote if learns(change.add) && change.remove != self.cfg.me => {
                step.set_transition(ConfChangeTransition::Explicit);
                if in_place {
                    step.context = IN_PLACE.into();
                }
                step.set_changes(
                    vec![
                        single(ConfChangeType::AddNode, change.add),
                        single(ConfChangeType::RemoveNode, change.remove),
                    ]
                    .into(),
                );
            }
            ChangePhase::Cancel if learns(change.add) => {
                step.set_changes(vec![single(ConfChangeType::RemoveNode, change.add)].into());
            }
            _ => return None,
        }
        Some(step)
    }

    /// A configuration entry takes effect.
    pub(super) fn change_members(&mut self, index: u64, change: &ConfChangeV2) {
        if let (ALONE, [only]) = (change.context.as_ref(), change.get_changes()) {
            self.reduce_to(only.node_id);
            self.remember_members(index);
            self.alone = false;
            return;
        }
        if self.alone {
            return;
        }
        let Ok(mut conf) = self.raw.apply_conf_change(change) else { return };
        if change.context.as_ref() == IN_PLACE {
            conf = self.raw.apply_conf_change(&ConfChangeV2::default()).unwrap_or(conf);
        }
        self.conf = conf;
        self.remember_members(index);
        // One that was on its way out was elected for its longer log, and that held the entry which removes it. raft-rs looks for the
        // leader among the members.
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader && raft.prs().get(self.cfg.me.get()).is_none() {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
    }

    fn remember_members(&mut self, index: u64) {
        let decides_after = self.raw.raft.raft_log.committed;
        self.conf_history.insert(index, Membership { conf: self.conf.clone(), decides_after });
    }

    /// Leader: how far the change is.
    #[must_use]
    pub fn change_report(&self, now: BootTime, change: &Change) -> Option<ChangeReport> {
        let lead = self.lead.as_ref()?;
        let ids = |ids: &[u64]| {
            let mut ids: Vec<ReplicaId> = ids.iter().map(|id| ReplicaId(*id)).collect();
            ids.sort_unstable();
            ids
        };
        let progress = self.raw.raft.prs().get(change.add.get());
        // After a snapshot raft-rs goes on probing until the next entry, which an idle partition never has: what was matched counts.
        let heard = !Lead::is_fenced(lead.stamp(change.add.get(), self.cfg.me.get(), now), now, self.cfg.timing.fence);
        let committed = self.raw.raft.raft_log.committed;
        let caught_up = heard && progress.is_some_and(|pr| pr.matched > 0 && pr.matched + IN_FLIGHT >= committed);
        Some(ChangeReport {
            task: change.task,
            phase: change.phase,
            voters: ids(&self.conf.voters),
            outgoing: ids(&self.conf.voters_outgoing),
            learners: ids(&self.conf.learners),
            caught_up,
        })
    }
}
