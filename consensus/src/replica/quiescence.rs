//! A group at rest: heartbeats and their answers repeat themselves, five a second for each follower.
//!
//! Such a message leaves nothing behind but times. They are set here, in a few lines of memory, without a turn of raft-rs: with a
//! thousand partitions this is most of what a node does while nobody publishes.
//!
//! ```text
//!  follower  heartbeat goes the whole way, leaves nothing to do ─► remembered ─► the next one is the same but for its stamp: answered here
//!                                                                      └ anything but an idle tick is handled (`drive`): forgotten
//!  leader    answer of a follower that has the whole log: its contact moves on here
//!            tick while it serves: the heartbeats leave here, without a `Ready`
//! ```
//!
//! Contact, acknowledgements and answers are the same either way (C1, V2, W1): `replica/tests/rest.rs` compares them.

use quorate_proto::control::Room;
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole, INVALID_INDEX};

use super::fence::MAX_LATE_TICKS;
use super::{Heard, Replica};
use crate::envelope::Envelope;
use crate::policy::{Policy, Rule};

/// What a message or a tick in a group at rest leaves to do.
#[derive(Debug)]
pub enum AtRest {
    /// Nothing.
    Nothing,
    /// This leaves on the control lane.
    Send(Box<Envelope>),
    /// As [`crate::effect::ReplicaEffect::ServeUntil`].
    ServeUntil(BootTime),
}

/// A heartbeat, without its stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Beat {
    from: ReplicaId,
    incarnation: Incarnation,
    term: Term,
    won_epoch: PermitEpoch,
    commit: u64,
}

impl Beat {
    /// `None` if the message is none, or carries more.
    pub(super) fn of(envelope: &Envelope) -> Option<Self> {
        let beats = envelope.message.get_msg_type() == MessageType::MsgHeartbeat && envelope.stamp.is_some();
        (beats && says_no_more(envelope)).then_some(Self {
            from: envelope.from,
            incarnation: envelope.from_incarnation,
            term: Term(envelope.message.term),
            won_epoch: envelope.won_epoch,
            commit: envelope.message.commit,
        })
    }
}

/// Nothing rides along: no read to confirm, no release, no publishes, and the sender's disks have room.
fn says_no_more(envelope: &Envelope) -> bool {
    let message = &envelope.message;
    let plain = message.context.is_empty() && (message.from, message.to) == (envelope.from.0, envelope.to.0);
    let alone = envelope.ended.is_empty() && envelope.forwarded.is_none() && envelope.permit.is_none();
    plain && alone && !envelope.stale && envelope.room == Room::Ample
}

impl<P: Policy> Replica<P> {
    /// Handles a message that says nothing new. `None`: nothing was done, it goes the whole way ([`Self::receive`]).
    pub fn at_rest(&mut self, now: BootTime, envelope: &Envelope) -> Option<AtRest> {
        if self.stopped() || (envelope.group, envelope.to) != (self.cfg.group, self.cfg.me) {
            return None;
        }
        match envelope.message.get_msg_type() {
            MessageType::MsgHeartbeat => self.beat_again(now, envelope),
            MessageType::MsgHeartbeatResponse => self.contact_again(now, envelope),
            _ => None,
        }
    }

    /// A tick of a leader that serves, and has nothing to write, ask for or check. False: nothing was done, it goes the whole way
    /// ([`Self::tick`]), as one must now and then.
    pub fn tick_at_rest(&mut self, now: BootTime, mut left: impl FnMut(AtRest)) -> bool {
        let (timing, raft) = (&self.cfg.timing, &self.raw.raft);
        let leased =
            self.lead.as_ref().is_some_and(|lead| now < lead.lease_deadline(timing).min(lead.lease_end(timing)));
        // raft-rs's own check of its quorum may depose it.
        let checks = raft.election_elapsed + MAX_LATE_TICKS as usize >= raft.election_timeout();
        if !leased || checks || now >= self.published || self.stopped() || !self.outbox.is_empty() {
            return false;
        }
        for _ in 0..self.ticks_due(now) {
            self.raw.tick();
        }
        // W2: a leader's messages wait for no write. Every other method left no `Ready` behind, so these are all that one would hold.
        let mut heartbeats = std::mem::take(&mut self.raw.raft.msgs);
        for heartbeat in heartbeats.drain(..) {
            left(self.dress(now, now, heartbeat).map_or(AtRest::Nothing, |(_, envelope)| AtRest::Send(envelope)));
        }
        self.raw.raft.msgs = heartbeats;
        debug_assert!(!self.raw.has_ready(), "a tick at rest left raft-rs something to do");
        left(self.moved_on(now).map_or(AtRest::Nothing, AtRest::ServeUntil));
        true
    }

    fn beat_again(&mut self, now: BootTime, envelope: &Envelope) -> Option<AtRest> {
        let beat = self.beat.filter(|beat| Beat::of(envelope).as_ref() == Some(beat))?;
        // V2: in the book before the answer can leave.
        self.acks.note(beat.from, beat.term, beat.incarnation, now);
        let stamp = envelope.stamp.max(self.heard.map(|heard| heard.stamp))?;
        self.heard = Some(Heard { from: beat.from, term: beat.term, stamp });
        self.leader_frame = Some(now);
        let mut message = Message {
            from: self.cfg.me.0,
            to: beat.from.0,
            term: beat.term.0,
            commit: self.raw.raft.raft_log.committed,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgHeartbeatResponse);
        Some(AtRest::Send(Box::new(Envelope { echo: Some(stamp), ..self.envelope(message) })))
    }

    /// The heartbeat went the whole way: whether another one like it would change times alone.
    pub(super) fn rests_after(&self, beat: &Beat, now: BootTime) -> bool {
        let raft = &self.raw.raft;
        let follows = raft.state == StateRole::Follower && (raft.leader_id, raft.term) == (beat.from.0, beat.term.0);
        let heard = self.heard.is_some_and(|heard| (heard.from, heard.term) == (beat.from, beat.term));
        // W1: an answer does not overtake a write.
        let flushed = self.outbox.is_empty() && self.installing.is_none() && !self.awaiting_restore;
        let applied = beat.commit <= raft.raft_log.committed && self.apply_emitted >= raft.raft_log.committed;
        let plain = raft.pending_request_snapshot == INVALID_INDEX && self.caught_up_at.is_none();
        let silent = self.own_release.is_none_or(|(_, until)| now >= until);
        self.governed() && !self.stopped() && follows && heard && flushed && applied && plain && silent
    }

    fn contact_again(&mut self, now: BootTime, envelope: &Envelope) -> Option<AtRest> {
        if !P::keeps(Rule::ContactStamp) || !says_no_more(envelope) || !self.governed() {
            return None;
        }
        let (from, message) = (envelope.from, &envelope.message);
        let known = self.incarnations.get(from) == Some(envelope.from_incarnation);
        let told = self.peer_rooms.is_empty() && !self.is_lost(from);
        let alive = !self.facts.is_dead(from, envelope.from_incarnation);
        let stamp = envelope.echo.filter(|stamp| *stamp <= now)?;
        let leads = self.lead.as_ref().is_some_and(|lead| lead.term.0 == message.term);
        // What opens or closes a fence is told to others.
        if !(known && told && alive && leads) || self.published <= now || self.fenced(now) {
            return None;
        }
        let last = self.last_index().0;
        let progress = self.raw.raft.mut_prs().get_mut(from.0)?;
        // After a broken connection or a snapshot raft-rs probes until the next entry, which may never come.
        let replicates = progress.state != ProgressState::Snapshot && !progress.ins.full();
        let whole = progress.matched == last && progress.committed_index >= message.commit;
        if !replicates || !whole || progress.pending_request_snapshot != INVALID_INDEX {
            return None;
        }
        progress.recent_active = true;
        progress.resume();
        self.lead.as_mut()?.contacted(from.0, stamp);
        Some(self.moved_on(now).map_or(AtRest::Nothing, AtRest::ServeUntil))
    }
}
