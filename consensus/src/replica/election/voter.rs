//! The voter's handling of permits and vote requests (protocol P1, V1–V3).
//!
//! - A vetoed pre-vote is rejected with the remaining wait. A vetoed vote is not answered. Neither request is stepped,
//!   so neither changes the term.
//! - A leader with quorum contact vetoes. A leader without it steps down first and then votes.

use quorate_proto::control::Permit;
use quorate_proto::ids::Term;
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use super::campaign::Campaign;
use super::gate::{GateContext, Veto, VoteGate};
use crate::effect::Note;
use crate::envelope::Envelope;
use crate::replica::leadership::ended::EndedLeaderships;
use crate::replica::leadership::fence::{Leadership, StepDown};
use crate::replica::peers::Peers;
use crate::replica::raft_node::{note, send_control, Effects, RaftNode};
use crate::replica::recovery::Recovery;

pub struct VoteHandler<'a> {
    pub raft: &'a mut RaftNode,
    pub gate: &'a mut VoteGate,
    pub campaign: &'a mut Campaign,
    pub leadership: &'a mut Leadership,
    pub ended: &'a mut EndedLeaderships,
    pub recovery: &'a mut Recovery,
    pub peers: &'a Peers,
}

impl VoteHandler<'_> {
    /// Records a permit of this group and the evidence in it, no matter which replica it names.
    pub fn learn_permit(&mut self, now: BootTime, permit: &Permit, out: &mut Effects) {
        for &evidence in &permit.evidence {
            self.ended.record(evidence);
        }
        self.peers.forget_ended_leader(self.raft, self.ended);
        self.recovery.detect_rollback(self.raft, permit, self.leadership.is_leader(), out);
        if self.gate.record_permit(self.raft, now, permit) {
            self.campaign.restart(now);
            note(out, Note::PermitSeen(permit.epoch));
        }
    }

    pub fn learn_attached_permit(&mut self, now: BootTime, envelope: &Envelope, out: &mut Effects) {
        if let Some(permit) = envelope.permit.as_deref().filter(|permit| permit.group == self.raft.cfg.group) {
            self.learn_permit(now, permit, out);
        }
    }

    /// Handles a vote or pre-vote request.
    pub fn on_vote_request(&mut self, now: BootTime, request: Envelope, out: &mut Effects) {
        let term = Term(request.message.term);
        if !self.raft.is_governed() {
            if self.recovery.may_vote_for(request.from, term) {
                self.gate.vote(self.raft, now, request, out);
            } else {
                self.refuse(&request, Veto { rule: "suspect", wait: None }, out);
            }
            return;
        }
        self.learn_attached_permit(now, &request, out);
        if term < self.raft.term() {
            // raft-rs rejects or ignores a request with an old term.
            self.raft.step(request.message, out);
            return;
        }
        let ctx = GateContext { raft: self.raft, ended: self.ended, is_suspect: self.recovery.is_suspect(), now };
        let verdict = self.gate.check(ctx, request.permit.as_deref(), (request.from, request.from_incarnation, term));
        if let Err(veto) = verdict.and_then(|()| self.check_own_leadership(now, out)) {
            self.refuse(&request, veto, out);
            return;
        }
        if term > self.raft.term() && self.raft.leader().is_some() {
            self.raft.forget_leader();
        }
        self.gate.report_shorter_log(self.raft, &request, out);
        self.gate.vote(self.raft, now, request, out);
    }

    /// V1b for a voter that leads: vetoes while it has quorum contact, and steps down otherwise.
    fn check_own_leadership(&mut self, now: BootTime, out: &mut Effects) -> Result<(), Veto> {
        let Some(contact) = self.leadership.quorum_contact(self.raft, now) else { return Ok(()) };
        let fence = self.raft.cfg.timing.fence;
        if now.since(contact) < fence {
            return Err(Veto { rule: "serving", wait: Some(fence - now.since(contact)) });
        }
        self.leadership.step_down(self.raft, self.ended, now, StepDown::fenced("voted for another"), out);
        Ok(())
    }

    /// The rejection of a pre-vote is built outside raft-rs. It tells the candidate when to retry (P2).
    fn refuse(&self, request: &Envelope, veto: Veto, out: &mut Effects) {
        note(out, Note::Vetoed { rule: veto.rule, candidate: request.from });
        if request.message.get_msg_type() == MessageType::MsgRequestPreVote {
            let mut message = self.raft.message(MessageType::MsgRequestPreVoteResponse, request.from);
            (message.reject, message.term) = (true, self.raft.term().0);
            let stood_down = self.gate.stood_down_epoch(self.raft, self.leadership.is_leader());
            send_control(out, Envelope { veto_wait: veto.wait, stood_down, ..self.raft.envelope(message) });
        }
    }
}
