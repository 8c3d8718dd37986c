//! The permit holder's campaign (protocol P1, P2, V4).
//!
//! ```text
//!   permit ─► self-test (the gate, for the own vote) ─► forget leader ─► pre-vote ─► self-test ─► vote ─► leader
//!               └ veto: retry when it ends, or after 50 ms
//! ```
//!
//! - The candidate's vote for itself must pass the vote gate too. raft-rs casts it in `campaign()` and again when the
//!   pre-vote is won, so the gate is checked before both.
//! - Unanswered vote requests are resent unchanged, and voters grant the same candidate again. A new term is tried only
//!   after [`RETRIES_PER_TERM`] retries, so that a slow flush does not drive the term up.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::control::{LeadershipEnd, Permit, PermitKind};
use quorate_proto::ids::Term;
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, MessageType};
use raft::StateRole;

use super::acks::Candidate;
use super::gate::{GateContext, Veto, VoteGate, BOOT_WAIT};
use crate::effect::Note;
use crate::envelope::Envelope;
use crate::replica::leadership::ended::EndedLeaderships;
use crate::replica::raft_node::{note, send_control, Effects, RaftNode};
use crate::rule::Rule;

/// A candidate resends its vote requests for this many retry intervals before it tries a new term.
const RETRIES_PER_TERM: u32 = 6;
/// Minimum delay before the next self-test.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(1);

/// An election in progress.
#[derive(Debug, Default)]
struct Candidacy {
    /// The permit and when it expires. `None` in a self-electing group.
    permit: Option<(Permit, BootTime)>,
    /// The vote requests that were sent, kept for resending.
    requests: Vec<Message>,
    first_sent: Option<BootTime>,
    /// The stamp that each voter echoed when it granted its vote in `term`.
    grants: BTreeMap<u64, BootTime>,
    term: u64,
}

#[derive(Default)]
pub struct Campaign {
    candidacy: Option<Candidacy>,
    next_attempt: BootTime,
}

impl Campaign {
    /// The permit of the election in progress.
    pub fn permit(&self) -> Option<&Permit> {
        self.candidacy.as_ref()?.permit.as_ref().map(|(permit, _)| permit)
    }

    /// The voters that granted their vote, each with the send time of the request that it granted.
    pub fn grants(&self) -> impl Iterator<Item = (u64, BootTime)> + '_ {
        self.candidacy.iter().flat_map(|candidacy| &candidacy.grants).map(|(&voter, &stamp)| (voter, stamp))
    }

    pub fn next_attempt(&self) -> BootTime {
        self.next_attempt
    }

    /// A new permit has arrived, so the next attempt is due immediately.
    pub fn restart(&mut self, now: BootTime) {
        self.next_attempt = now;
    }

    pub fn on_role_change(&mut self, state: StateRole) {
        if matches!(state, StateRole::Leader | StateRole::Follower) {
            self.candidacy = None;
        }
    }

    /// Records an outgoing vote or pre-vote request. Returns false if the election is over, so it must not be sent.
    pub fn on_request_sent(&mut self, now: BootTime, request: &Message) -> bool {
        let Some(candidacy) = self.candidacy.as_mut() else { return false };
        if request.get_msg_type() == MessageType::MsgRequestVote {
            candidacy.first_sent.get_or_insert(now);
            candidacy.requests.push(request.clone());
        }
        true
    }

    fn begin(&mut self, permit: Permit, expires: BootTime) {
        self.candidacy = Some(Candidacy { permit: Some((permit, expires)), ..Candidacy::default() });
    }

    fn retry_by(&mut self, at: BootTime) {
        self.next_attempt = self.next_attempt.min(at);
    }

    fn record_grant(&mut self, response: &Envelope) {
        let candidacy = self.candidacy.get_or_insert_with(Candidacy::default);
        if candidacy.term != response.message.term {
            candidacy.term = response.message.term;
            candidacy.grants.clear();
        }
        candidacy.grants.insert(response.from.0, response.echo.unwrap_or_default());
    }
}

/// Handles one event of the campaign.
pub struct CampaignHandler<'a> {
    pub campaign: &'a mut Campaign,
    pub raft: &'a mut RaftNode,
    pub gate: &'a mut VoteGate,
    pub ended: &'a EndedLeaderships,
    pub is_suspect: bool,
    pub is_leader: bool,
    pub is_installing: bool,
    pub now: BootTime,
}

impl CampaignHandler<'_> {
    /// Runs the self-test and the pre-vote if they are due. This repeats while the permit is valid and the newest (P2).
    pub fn attempt(&mut self, out: &mut Effects) {
        let now = self.now;
        if !self.raft.is_governed() || self.is_leader || self.is_installing || now < self.campaign.next_attempt {
            return;
        }
        let Some((permit, expires)) = self.usable_permit() else { return };
        if permit.kind == PermitKind::SoleSurvivor {
            // This comes first, because the replica may not have applied its own promotion to voter yet.
            self.raft.members.become_sole_survivor(&mut self.raft.raw);
        }
        if !self.raft.raw.raft.promotable() {
            return;
        }
        let retry = self.raft.cfg.timing.campaign_retry;
        self.campaign.next_attempt = now + retry;
        if self.resend_requests(&permit, out) {
            return;
        }
        let is_sole_voter = self.raft.members.voters().len() == 1;
        if let Err(Veto { rule, wait }) = self.self_test(&permit) {
            note(out, Note::Vetoed { rule, candidate: self.raft.me() });
            self.campaign.next_attempt = now + wait.unwrap_or(retry).min(retry).max(MIN_RETRY_DELAY);
            // The boot wait still allows a pre-vote: it binds no voter, and its responses may show that the earlier
            // permit holders stood down (V1c). But a leader that was heard within F + D must not be forgotten for it.
            if rule != BOOT_WAIT || permit.open_holders.is_empty() || is_sole_voter || self.has_recent_leader() {
                return;
            }
        }
        if is_sole_voter && self.raft.log().persisted < self.raft.log().last_index() {
            // A sole voter wins immediately, and raft-rs requires a new leader's log to be flushed.
            return;
        }
        if self.raft.leader().is_some() || self.raft.state() == StateRole::Candidate {
            self.raft.forget_leader();
        }
        self.campaign.begin(permit, expires);
        // An error only means that raft-rs saw no reason to campaign. The next attempt tries again.
        let _ = self.raft.raw.campaign();
    }

    /// Handles a response to a vote or pre-vote request.
    pub fn on_vote_response(&mut self, response: Envelope, out: &mut Effects) {
        if self.gate.record_stand_down(&response) && self.raft.state() == StateRole::Follower {
            // An earlier attempt failed for lack of this information.
            self.campaign.retry_by(self.now);
        }
        let message = &response.message;
        let is_vote = message.get_msg_type() == MessageType::MsgRequestVoteResponse;
        if !message.reject {
            let expected = if is_vote { StateRole::Candidate } else { StateRole::PreCandidate };
            if self.raft.state() == expected && !self.may_still_win(is_vote) {
                note(out, Note::Dropped("late vote"));
                self.raft.forget_leader();
                return;
            }
            if is_vote && self.raft.state() == StateRole::Candidate && message.term == self.raft.term().0 {
                self.campaign.record_grant(&response);
            }
        }
        let veto_wait = response.veto_wait.filter(|_| message.reject);
        self.raft.step(response.message, out);
        if let Some(wait) = veto_wait {
            self.campaign.retry_by(self.now + wait.max(MIN_RETRY_DELAY));
        }
    }

    /// Starts an election without a pre-vote, for a handoff (H1). This requires the sender's release of the current
    /// term, and a permit that names this replica.
    pub fn on_timeout_now(&mut self, envelope: Envelope, out: &mut Effects) {
        let term = Term(envelope.message.term);
        let is_released = envelope.ended.iter().any(
            |ended| matches!(*ended, LeadershipEnd::Released { replica, term: t } if replica == envelope.from && t >= term),
        );
        let is_ready = self.raft.state() == StateRole::Follower && !self.is_installing && term == self.raft.term();
        match self.usable_permit() {
            Some((permit, expires)) if is_released && is_ready && self.self_test(&permit).is_ok() => {
                self.campaign.begin(permit, expires);
                self.campaign.next_attempt = self.now + self.raft.cfg.timing.campaign_retry;
                self.raft.step(envelope.message, out);
            }
            _ => note(out, Note::Dropped("time-out-now")),
        }
    }

    /// Returns true if the vote under this permit is still in progress.
    fn resend_requests(&self, permit: &Permit, out: &mut Effects) -> bool {
        let Some(candidacy) = &self.campaign.candidacy else { return false };
        let own_permit = self.campaign.permit();
        if self.raft.state() != StateRole::Candidate || own_permit.map(|own| own.epoch) != Some(permit.epoch) {
            return false;
        }
        // If nothing was sent yet, the candidate's own vote is still being flushed.
        let Some(first_sent) = candidacy.first_sent else { return true };
        if self.now.since(first_sent) >= self.raft.cfg.timing.campaign_retry * RETRIES_PER_TERM {
            return false;
        }
        let is_unanswered = |m: &&Message| m.term == self.raft.term().0 && !candidacy.grants.contains_key(&m.to);
        for request in candidacy.requests.iter().filter(is_unanswered) {
            let mut envelope = self.raft.envelope(request.clone());
            envelope.stamp = Some(self.now);
            envelope.permit = own_permit.cloned().map(Box::new);
            envelope.ended = self.ended.releases();
            send_control(out, envelope);
        }
        true
    }

    /// A grant makes raft-rs vote for itself (after a pre-vote) or lead (after a vote), so the permit must still be
    /// valid. Once the voters have voted, a newer unused permit does not matter.
    fn may_still_win(&mut self, is_vote: bool) -> bool {
        if !self.raft.is_governed() {
            return true;
        }
        let Some((permit, expires)) = self.campaign.candidacy.as_ref().and_then(|c| c.permit.clone()) else {
            return false;
        };
        let is_spent = Rule::PermitSingleUse.is_enforced() && self.gate.is_spent(permit.epoch);
        let is_valid = self.now < expires || !Rule::PermitSingleUse.is_enforced();
        is_valid && !is_spent && (is_vote || self.self_test(&permit).is_ok())
    }

    fn usable_permit(&mut self) -> Option<(Permit, BootTime)> {
        let (gate, ctx, _) = self.own_vote();
        gate.usable_permit(ctx).map(|(permit, expires)| (permit.clone(), expires))
    }

    fn self_test(&mut self, permit: &Permit) -> Result<(), Veto> {
        let (gate, ctx, me) = self.own_vote();
        gate.check(ctx, Some(permit), me)
    }

    fn has_recent_leader(&mut self) -> bool {
        let (gate, ctx, me) = self.own_vote();
        !gate.silence_wait(ctx, me).is_zero()
    }

    /// The gate, with its arguments for this replica's vote for itself.
    fn own_vote(&mut self) -> (&mut VoteGate, GateContext<'_>, Candidate) {
        let ctx = GateContext { raft: self.raft, ended: self.ended, is_suspect: self.is_suspect, now: self.now };
        (self.gate, ctx, (ctx.raft.me(), ctx.raft.cfg.incarnation, ctx.raft.term().next()))
    }
}
