//! The follower's handling of appends, heartbeats and snapshots.
//!
//! - A leader's message counts as acknowledged from the moment it is processed. The vote gate records that before the
//!   response can be sent (protocol V2). The response echoes the message's send time (C1), and the permit that elected
//!   the leader is spent (P1).
//! - A leader that has released its term or died is not followed, so its late messages do not look like a live leader.
//! - A message that contradicts the local log means that this replica has lost data. If the leader repeats it, the
//!   replica is quarantined instead of panicking in raft-rs (M3).

use quorate_proto::ids::{LogIndex, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, MessageType};
use raft::{StateRole, Storage as _};

use super::config::Quarantine;
use super::election::gate::VoteGate;
use super::election::timer::ElectionTimer;
use super::leadership::ended::EndedLeaderships;
use super::plausibility::Claim;
use super::raft_node::{note, Effects, RaftNode};
use super::recovery::Recovery;
use crate::effect::Note;
use crate::envelope::{Envelope, PeerStamp};

#[derive(Default)]
pub struct Follower {
    /// The newest send time processed from a leader (C1).
    leader_stamp: Option<PeerStamp>,
    /// When a leader's message was last accepted.
    last_contact: Option<BootTime>,
    /// A leader's messages imply that the local log is wrong, for this reason.
    contradiction: Option<(Claim, String)>,
}

impl Follower {
    pub fn leader_stamp(&self) -> Option<PeerStamp> {
        self.leader_stamp
    }

    pub fn last_contact(&self) -> Option<BootTime> {
        self.last_contact
    }

    /// True if this replica follows a leader that it heard within F.
    pub fn hears_leader(&self, raft: &RaftNode, now: BootTime) -> bool {
        let is_recent = self.last_contact.is_some_and(|at| now.since(at) < raft.cfg.timing.fence);
        is_recent && raft.state() == StateRole::Follower && raft.leader().is_some()
    }

    /// True if no leader was heard for F, counted from the start of the process at the earliest.
    pub fn is_leader_silent(&self, raft: &RaftNode, now: BootTime) -> bool {
        now.since(self.last_contact.unwrap_or(raft.cfg.started)) >= raft.cfg.timing.fence
    }

    /// A contradiction that is neither confirmed nor forgotten. The replica must not vote or campaign meanwhile.
    pub fn open_contradiction(&self) -> Option<&str> {
        self.contradiction.as_ref().map(|(_, reason)| reason.as_str())
    }

    /// Records an accepted message from the leader of `term`.
    pub fn on_contact(&mut self, from: ReplicaId, term: Term, stamp: Option<BootTime>, now: BootTime) {
        if let Some(stamp) = stamp {
            let newer = self.leader_stamp.filter(|last| last.from == from && last.term == term && last.stamp > stamp);
            self.leader_stamp = newer.or(Some(PeerStamp { from, term, stamp }));
        }
        self.last_contact = Some(now);
    }

    /// Fails once the contradiction is confirmed.
    fn on_contradiction(&mut self, reason: String, now: BootTime) -> Result<(), Quarantine> {
        let claim = Claim::repeated(self.contradiction.take().map(|(claim, _)| claim), now);
        if claim.is_confirmed() {
            return Err(Quarantine::new(reason));
        }
        self.contradiction = Some((claim, reason));
        Ok(())
    }
}

/// Handles one message from a leader.
pub struct FollowerHandler<'a> {
    pub follower: &'a mut Follower,
    pub raft: &'a mut RaftNode,
    pub gate: &'a mut VoteGate,
    pub recovery: &'a mut Recovery,
    pub timer: &'a mut ElectionTimer,
    pub ended: &'a EndedLeaderships,
    /// The term that this replica leads, if any.
    pub leading_term: Option<Term>,
    pub is_installing: bool,
}

impl FollowerHandler<'_> {
    /// Fails if the leader has repeatedly contradicted the local log.
    pub fn on_leader_message(self, now: BootTime, envelope: Envelope, out: &mut Effects) -> Result<(), Quarantine> {
        let Envelope { from, from_incarnation: incarnation, stamp, won_epoch, message, .. } = envelope;
        let (kind, term) = (message.get_msg_type(), Term(message.term));
        if !self.recovery.may_follow(self.raft, &message) {
            note(out, Note::Dropped("suspect"));
            return Ok(());
        }
        if term < self.raft.term() {
            // raft-rs responds with the higher term, which does not acknowledge the old one.
            self.raft.step(message, out);
            return Ok(());
        }
        if self.raft.is_governed() && self.ended.contains(from, term, incarnation) {
            note(out, Note::Dropped("ended leadership"));
            return Ok(());
        }
        if self.leading_term == Some(term) {
            note(out, Note::Dropped("second leader"));
            return Ok(());
        }
        if let Some((field, reason)) = find_contradiction(self.raft, from, &message) {
            self.follower.on_contradiction(reason, now)?;
            note(out, Note::Implausible { from, field });
            return Ok(());
        }
        self.follower.contradiction.take_if(|(claim, _)| claim.is_refuted_at(now));
        if kind == MessageType::MsgSnapshot && self.is_installing {
            note(out, Note::Dropped("snapshot while installing one"));
            return Ok(());
        }
        self.gate.acknowledge(from, term, incarnation, now);
        self.follower.on_contact(from, term, stamp, now);
        if self.raft.is_governed() {
            self.gate.record_winner(term, won_epoch);
        }
        self.timer.cancel_permit_request();
        let append = self.recovery.before_leader_message(self.raft, &message, won_epoch);
        self.raft.step(message, out);
        if let Some(append) = append {
            self.recovery.after_append(self.raft, &append);
        }
        Ok(())
    }
}

/// The field of a leader's message that contradicts the local log, and an explanation.
fn find_contradiction(raft: &RaftNode, from: ReplicaId, message: &Message) -> Option<(&'static str, String)> {
    let (commit, last) = (message.commit, raft.log().last_index());
    match message.get_msg_type() {
        MessageType::MsgHeartbeat if commit > last => Some((
            "commit index",
            format!("{from} reports entries up to {commit} as committed and stored here, but the log ends at {last}"),
        )),
        // The leader has another entry at an index that is committed here: an operator chose another log (B2). raft-rs
        // would report a match up to its commit index, and be counted for entries that it does not have.
        MessageType::MsgAppend => {
            let entries = message.entries.iter().map(|entry| (entry.index, entry.term));
            let (index, _) = std::iter::once((message.index, message.log_term))
                .chain(entries)
                .take_while(|(index, _)| *index <= raft.log().committed)
                .find(|(index, term)| raft.raw.store().term(*index).is_ok_and(|local| local != *term))?;
            let index = LogIndex(index);
            Some((
                "committed entry",
                format!("the leader {from} has a different entry at {index} than the one committed here"),
            ))
        }
        _ => None,
    }
}
