//! Messages from peers: which may be stepped (M3), what they prove (C1, V2, P1), and what they must not do.
//!
//! - Another group, another replica, an older incarnation of the sender's node: never stepped, and the owner answers
//!   `STALE_INCARNATION`. A dead sender: dropped.
//! - `MsgPropose`, `MsgReadIndex`, transfers and raft-rs's local kinds never come from the network.
//! - A leader's message is an acknowledgement from the moment it is processed: the book is written with a clock read
//!   after the message was taken from its queue and before the response can leave (V2). Its stamp is echoed (C1), its
//!   epoch is spent (P1).
//! - A leader that released its term, or whose incarnation is dead, is not followed any more: its late messages must
//!   not look like a living leader.
//! - A heartbeat with a commit index beyond the local log means that this replica lost data: quarantine once it is
//!   repeated, no panic (M3).
//! - A release is taken from the leader itself, or relayed with a vote request (P1); a death only from a permit.

use quorate_proto::control::Ended;
use quorate_proto::ids::{LogIndex, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, MessageType};
use raft::{StateRole, Storage as _};

use super::plausibility::{self, Known};
use super::quiescence::Beat;
use super::{Heard, Out, Replica};
use crate::effect::{Note, ReplicaEffect};
use crate::envelope::Envelope;
use crate::policy::{Policy, Rule};

impl<P: Policy> Replica<P> {
    /// Checks that a message can be true (M3). The owner calls this before [`Self::stranger`] and [`Self::receive`].
    ///
    /// # Errors
    /// The note to log. The message must be dropped, and nothing of it is remembered.
    pub fn screen(&mut self, now: BootTime, envelope: &Envelope) -> Result<(), Note> {
        if envelope.group != self.cfg.group || envelope.to != self.cfg.me {
            return Ok(());
        }
        let (me, from, leads, leader_won) = (self.cfg.me, envelope.from, self.lead.is_some(), self.leader_won);
        let known = Known { me, term: self.term(), leads, last_index: self.last_index(), leader_won };
        plausibility::check(envelope, known).map_err(|field| Note::Implausible { from, field })?;
        let is_older = self.incarnations.get(from).is_some_and(|newest| envelope.from_incarnation < newest);
        if self.claims.on_incarnation(from, is_older, now) {
            self.incarnations.insert(from, envelope.from_incarnation);
        }
        Ok(())
    }

    /// An election cannot wait until a contradiction of this log is confirmed, so it counts as confirmed. Returns true
    /// if the replica was set aside.
    pub(super) fn quarantine_if_contradicted(&mut self, out: &mut Out) -> bool {
        let Some(reason) = self.claims.open_contradiction() else { return false };
        self.quarantine(reason.to_owned(), out);
        true
    }

    /// A message from a peer.
    pub fn receive(&mut self, now: BootTime, envelope: Envelope, out: &mut Out) {
        use MessageType as M;
        self.beat = None;
        if self.stopped() {
            return;
        }
        let beat = Beat::of(&envelope);
        if let Err(why) = self.admit(&envelope) {
            Self::note(out, Note::Dropped(why));
            return;
        }
        self.peer_heard(now, envelope.from);
        self.learn_room(envelope.from, envelope.room);
        self.learn_releases(&envelope);
        match envelope.message.get_msg_type() {
            // Only carries a release.
            M::MsgHup => {}
            M::MsgAppend | M::MsgHeartbeat | M::MsgSnapshot => self.leader_message(now, envelope, out),
            M::MsgRequestVote | M::MsgRequestPreVote | M::MsgTimeoutNow if self.quarantine_if_contradicted(out) => {}
            M::MsgRequestVote | M::MsgRequestPreVote => self.vote_request(now, envelope, out),
            M::MsgRequestVoteResponse | M::MsgRequestPreVoteResponse => self.vote_response(now, envelope, out),
            M::MsgAppendResponse | M::MsgHeartbeatResponse => self.response(now, envelope, out),
            M::MsgTimeoutNow if self.governed() => self.time_out_now(now, envelope, out),
            // An observer that gives its leadership away: only the leader itself, in its own term.
            M::MsgTimeoutNow if self.is_led_by(&envelope) && !self.held && self.may_stand() => {
                self.step(envelope.message, out);
            }
            _ => Self::note(out, Note::Dropped("kind")),
        }
        self.drive(now, out);
        self.beat = beat.filter(|beat| self.rests_after(beat, now) && self.claims.open_contradiction().is_none());
    }

    /// Any frame came from the node that hosts `peer` (for `hears_quorum`).
    pub fn peer_heard(&mut self, now: BootTime, peer: ReplicaId) {
        let heard = self.frames.entry(peer, now);
        *heard = now.max(*heard);
    }

    /// The connection to a peer broke: suspicion may start (S1), proof it is not (S2).
    pub fn peer_lost(&mut self, now: BootTime, peer: ReplicaId, out: &mut Out) {
        if self.stopped() {
            return;
        }
        self.losses.insert(peer, now);
        if self.lead.is_some() {
            self.raw.report_unreachable(peer.0);
        } else if self.leader() == Some(peer) {
            out.push(ReplicaEffect::ReportNow);
        }
        self.drive(now, out);
    }

    /// The connection to a peer broke, and no frame came from there since.
    #[must_use]
    pub fn is_lost(&self, peer: ReplicaId) -> bool {
        self.losses.get(&peer).is_some_and(|lost| self.frames.get(peer).is_none_or(|heard| heard <= *lost))
    }

    /// M3. The newest incarnation of each sender is remembered.
    fn admit(&mut self, envelope: &Envelope) -> Result<(), &'static str> {
        let message = &envelope.message;
        if let Some(why) = self.stranger(envelope) {
            return Err(why);
        }
        if envelope.stale {
            return Err("an answer");
        }
        if message.to != envelope.to.0 || message.from != envelope.from.0 {
            return Err("sender");
        }
        self.incarnations.insert(envelope.from, envelope.from_incarnation);
        if self.facts.is_dead(envelope.from, envelope.from_incarnation) {
            return Err("dead");
        }
        Ok(())
    }

    /// Why a message has no receiver here: the owner answers it `STALE_INCARNATION` (M3). Nothing of it is remembered.
    #[must_use]
    pub fn stranger(&self, envelope: &Envelope) -> Option<&'static str> {
        if envelope.group != self.cfg.group {
            return Some("group");
        }
        if envelope.to != self.cfg.me || envelope.from == self.cfg.me {
            return Some("replica");
        }
        let newest = self.incarnations.get(envelope.from).unwrap_or_default();
        (envelope.from_incarnation < newest).then_some("incarnation")
    }

    fn is_led_by(&self, envelope: &Envelope) -> bool {
        self.leader() == Some(envelope.from) && envelope.message.term == self.term().0
    }

    fn learn_releases(&mut self, envelope: &Envelope) {
        if !self.governed() || envelope.ended.is_empty() {
            return;
        }
        let kind = envelope.message.get_msg_type();
        let relayed =
            matches!(kind, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote | MessageType::MsgTimeoutNow);
        for fact in &envelope.ended {
            match *fact {
                Ended::Released { replica, .. } if replica == envelope.from || (relayed && replica != self.cfg.me) => {
                    self.facts.learn(*fact);
                }
                _ => {}
            }
        }
        self.forget_ended_leader();
    }

    /// A leader known to be over is no leader: nobody is sent there any more.
    pub(super) fn forget_ended_leader(&mut self) {
        let Some(leader) = self.leader().filter(|&l| l != self.cfg.me) else { return };
        let incarnation = self.incarnations.get(leader).unwrap_or_default();
        if self.facts.is_over(leader, self.term(), incarnation) && self.raw.raft.state == StateRole::Follower {
            self.forget_leader();
        }
    }

    /// V3. Keeps term and vote.
    pub(super) fn forget_leader(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
    }

    fn leader_message(&mut self, now: BootTime, envelope: Envelope, out: &mut Out) {
        if !self.may_follow(&envelope) {
            Self::note(out, Note::Dropped("suspect"));
            return;
        }
        let (from, incarnation) = (envelope.from, envelope.from_incarnation);
        let (stamp, won_epoch, message) = (envelope.stamp, envelope.won_epoch, envelope.message);
        let (kind, term) = (message.get_msg_type(), Term(message.term));
        if term < self.term() {
            // raft-rs answers with the higher term: that is no acknowledgement of the old one.
            self.step(message, out);
            return;
        }
        if self.governed() && self.facts.is_over(from, term, incarnation) {
            Self::note(out, Note::Dropped("over"));
            return;
        }
        if self.lead.as_ref().is_some_and(|lead| lead.term == term) {
            Self::note(out, Note::Dropped("second leader"));
            return;
        }
        let (commit, last) = (message.commit, self.last_index().0);
        let contradiction = if kind == MessageType::MsgHeartbeat && commit > last {
            Some((
                "commit index",
                format!("{from} committed up to {commit} what it saw here, but the log ends at {last}"),
            ))
        } else {
            let reason = |index| format!("{from} leads with another entry at {index} than was committed here");
            self.contradiction(&message).map(|index| ("committed entry", reason(index)))
        };
        if let Some((field, reason)) = contradiction {
            match self.claims.on_contradiction(reason, now) {
                Some(reason) => self.quarantine(reason, out),
                None => Self::note(out, Note::Implausible { from, field }),
            }
            return;
        }
        self.claims.on_agreement(now);
        if kind == MessageType::MsgSnapshot && self.installing.is_some() {
            Self::note(out, Note::Dropped("installing"));
            return;
        }
        self.acks.note(from, term, incarnation, now);
        if let Some(stamp) = stamp {
            let newer = self.heard.filter(|h| h.from == from && h.term == term && h.stamp > stamp);
            self.heard = newer.or(Some(Heard { from, term, stamp }));
        }
        if self.governed() {
            self.permits.spend(won_epoch);
            self.leader_won = (term, won_epoch);
        }
        self.leader_frame = Some(now);
        self.wants_permit = false;
        let first = *self.first_leader_term.get_or_insert(term);
        // B2: only a leader elected after this start probes the true end of a log that lost its tail.
        let since_start = self.first_pushed.is_some_and(|epoch| won_epoch >= epoch);
        let elected_since = !self.governed() || since_start || term > first.max(self.restored_term);
        let proves = self.suspect && elected_since && kind == MessageType::MsgAppend;
        let (anchor, reaches) = ((message.index, message.log_term), message.index + message.entries.len() as u64);
        let proves = proves && reaches >= message.commit;
        self.step(message, out);
        // Whoever has an entry of this leader's own term has all that was acknowledged before its election. An older commit index
        // says nothing of that; and of a partition at rest none of its own term may ever come.
        let proves = proves && self.is_of_own_term(if self.governed() { reaches } else { commit });
        if proves && self.raw.raft.raft_log.match_term(anchor.0, anchor.1) {
            self.caught_up_at = Some((term, reaches));
        }
    }

    /// An entry that was committed here, and that the leader has otherwise: an operator made another log the truth (B2). raft-rs would
    /// answer that all up to its commit index matches, and be counted for entries that it does not have.
    fn contradiction(&self, message: &Message) -> Option<LogIndex> {
        if message.get_msg_type() != MessageType::MsgAppend {
            return None;
        }
        let committed = self.raw.raft.raft_log.committed;
        let theirs = message.entries.iter().map(|entry| (entry.index, entry.term));
        std::iter::once((message.index, message.log_term))
            .chain(theirs)
            .take_while(|(index, _)| *index <= committed)
            .find(|(index, term)| self.raw.store().term(*index).is_ok_and(|own| own != *term))
            .map(|(index, _)| LogIndex(index))
    }

    /// B2: a suspect log is sound again once it has flushed everything up to an entry of its own term of a leader elected since.
    pub(super) fn clear_suspicion(&mut self, now: BootTime, out: &mut Out) {
        let Some((term, index)) = self.caught_up_at else { return };
        if self.term() != term {
            self.caught_up_at = None;
        } else if self.raw.raft.raft_log.persisted >= index && self.governed() {
            self.caught_up_at = None;
            self.suspect = false;
            out.push(ReplicaEffect::ReportNow);
        } else if self.raw.raft.raft_log.persisted >= index && self.has_what_others_had() {
            self.caught_up_at = None;
            self.caught_up_alone(now, out);
        }
    }

    fn response(&mut self, now: BootTime, envelope: Envelope, out: &mut Out) {
        let (from, echo, message) = (envelope.from, envelope.echo, envelope.message);
        if let Some(lead) = self.lead.as_mut().filter(|lead| lead.term.0 == message.term) {
            let stamp = if P::keeps(Rule::ContactStamp) { echo.filter(|&stamp| stamp <= now) } else { Some(now) };
            if let Some(stamp) = stamp {
                lead.contacted(from.0, stamp);
            }
        }
        self.step(message, out);
    }

    /// Steps a message that passed every rule.
    pub(super) fn step(&mut self, message: Message, out: &mut Out) {
        if self.raw.step(message).is_err() {
            // A response of somebody who is no member: nothing to do with it.
            Self::note(out, Note::Dropped("member"));
        }
    }
}
