//! The vote gate: decides whether this replica may vote for a candidate now (protocol V1).
//!
//! Why it is safe: while the old leader serves, a majority has processed one of its stamps that is at most F old. The
//! new leader's majority shares a voter with that majority. That voter voted more than F + D after processing the
//! stamp, so after the old leader last served, and it never acknowledges the old term again.
//!
//! A restarted voter does not remember which leaders it acknowledged (V1c). Until its process is F + D old, it votes
//! only under a *clear* permit. Every leader that it acknowledged held an earlier permit. A permit is clear if each
//! earlier holder has ended, is the candidate, is this process, or has told the candidate that it stood down.

use std::time::Duration;

use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;
use raft::StateRole;

use super::acks::{Candidate, LeaderAcks};
use super::permits::Permits;
use crate::effect::ReplicaEffect;
use crate::envelope::{Envelope, PeerStamp};
use crate::replica::leadership::ended::EndedLeaderships;
use crate::replica::raft_node::{Effects, RaftNode};
use crate::rule::Rule;

/// The rule name of a veto under V1c.
pub const BOOT_WAIT: &str = "boot";

/// Why a vote may not be cast now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Veto {
    /// For metrics: "permit", "spent", "unreleased", "silence", "boot", "suspect" or "serving".
    pub rule: &'static str,
    /// When the veto ends, if only time has to pass.
    pub wait: Option<Duration>,
}

/// What the gate needs to know about the rest of the replica.
#[derive(Clone, Copy)]
pub struct GateContext<'a> {
    pub raft: &'a RaftNode,
    pub ended: &'a EndedLeaderships,
    pub is_suspect: bool,
    pub now: BootTime,
}

#[derive(Default)]
pub struct VoteGate {
    acks: LeaderAcks,
    permits: Permits,
    /// The term of the newest known leader, and the permit epoch that elected it.
    last_winner: (Term, PermitEpoch),
    /// The send time of the vote request that was granted last (V2).
    vote_stamp: Option<PeerStamp>,
    /// The newest permit whose holder asked for a vote with a shorter log (P2).
    refused_epoch: PermitEpoch,
}

impl VoteGate {
    /// Checks V1, except for the voter's own leadership.
    pub fn check(&mut self, ctx: GateContext, permit: Option<&Permit>, candidate: Candidate) -> Result<(), Veto> {
        let cfg = &ctx.raft.cfg;
        let veto = |rule| Veto { rule, wait: None };
        let names_candidate = |permit: &&Permit| {
            permit.group == cfg.group && permit.candidate == candidate.0 && permit.candidate_incarnation == candidate.1
        };
        let permit = permit.filter(names_candidate).ok_or(veto("permit"))?;
        self.permits.check_epoch(permit.epoch, Rule::PermitSingleUse.is_enforced()).map_err(veto)?;
        if Rule::ReleaseBeforePermit.is_enforced() && !ctx.ended.activates(permit) {
            return Err(veto("unreleased"));
        }
        if ctx.is_suspect && permit.kind == PermitKind::Normal && Rule::SuspectVeto.is_enforced() {
            return Err(veto("suspect"));
        }
        let (window, uptime) = (cfg.timing.silence_window(), ctx.now.since(cfg.started));
        let is_clear = || self.permits.is_clear(permit, (cfg.me, cfg.incarnation));
        if uptime <= window && !is_clear() && self.boot_wait_applies(ctx, candidate) {
            return Err(Veto { rule: BOOT_WAIT, wait: Some(window - uptime + Duration::from_nanos(1)) });
        }
        if Rule::LeaderSilence.is_enforced() {
            let wait = self.silence_wait(ctx, candidate);
            if !wait.is_zero() {
                return Err(Veto { rule: "silence", wait: Some(wait) });
            }
        }
        Ok(())
    }

    /// How long V1b forbids the vote: a leader that is not known to have ended was acknowledged within F + D.
    pub fn silence_wait(&mut self, ctx: GateContext, candidate: Candidate) -> Duration {
        self.acks.wait(ctx.now, ctx.raft.cfg.timing.silence_window(), ctx.ended, ctx.raft.me(), candidate)
    }

    /// Always true, except in two mutants of V1c.
    fn boot_wait_applies(&mut self, ctx: GateContext, candidate: Candidate) -> bool {
        if !Rule::BootWaitWithoutAcks.is_enforced() && self.silence_wait(ctx, candidate).is_zero() {
            return false;
        }
        Rule::BootWait.is_enforced()
    }

    /// Records a message from a leader, before the response is sent (V2).
    pub fn acknowledge(&mut self, leader: ReplicaId, term: Term, incarnation: Incarnation, now: BootTime) {
        self.acks.record(leader, term, incarnation, now);
    }

    /// Steps a request that has passed the gate. Granting a vote counts as acknowledging the winner (V2).
    pub fn vote(&mut self, raft: &mut RaftNode, now: BootTime, request: Envelope, out: &mut Effects) {
        let Envelope { from, from_incarnation, stamp, message, .. } = request;
        let (kind, term) = (message.get_msg_type(), Term(message.term));
        raft.step(message, out);
        if kind == MessageType::MsgRequestVote && raft.term() == term && raft.raw.raft.vote == from.0 {
            if Rule::VoteAcknowledges.is_enforced() {
                self.acknowledge(from, term, from_incarnation, now);
            }
            self.vote_stamp = stamp.map(|stamp| PeerStamp { from, term, stamp });
        }
    }

    pub fn vote_stamp(&self) -> Option<PeerStamp> {
        self.vote_stamp
    }

    /// raft-rs rejects a candidate with a shorter log, which then cannot win unless another voter answers. Reports this
    /// replica's position to the observers immediately (P2).
    pub fn report_shorter_log(&mut self, raft: &RaftNode, request: &Envelope, out: &mut Effects) {
        let Some(permit) = request.permit.as_deref().filter(|permit| permit.epoch > self.refused_epoch) else { return };
        if !raft.log().is_up_to_date(request.message.index, request.message.log_term) {
            self.refused_epoch = permit.epoch;
            out.push(ReplicaEffect::ReportNow);
        }
    }

    pub fn refused_epoch(&self) -> PermitEpoch {
        self.refused_epoch
    }

    /// Returns true if the permit is the newest so far.
    pub fn record_permit(&mut self, raft: &RaftNode, now: BootTime, permit: &Permit) -> bool {
        self.permits.record(permit, now, raft.me(), raft.cfg.incarnation)
    }

    pub fn seen_epoch(&self) -> PermitEpoch {
        self.permits.seen()
    }

    /// A leader has won `term`, which spends its permit (P1).
    pub fn record_winner(&mut self, term: Term, epoch: PermitEpoch) {
        self.permits.spend(epoch);
        self.last_winner = (term, epoch);
    }

    pub fn last_winner(&self) -> (Term, PermitEpoch) {
        self.last_winner
    }

    pub fn is_spent(&self, epoch: PermitEpoch) -> bool {
        self.permits.is_spent(epoch)
    }

    /// The permit under which this replica may campaign now, and when it expires. A planned permit becomes usable with
    /// the old leader's release (H1).
    pub fn usable_permit(&self, ctx: GateContext) -> Option<(&Permit, BootTime)> {
        let usable =
            self.permits.usable(ctx.now, ctx.raft.cfg.timing.permit_valid, Rule::PermitSingleUse.is_enforced());
        usable.filter(|(permit, _)| ctx.ended.activates(permit))
    }

    /// The `stood_down` field of this replica's pre-vote responses (V1c). A candidate may still win, so it sends zero.
    pub fn stood_down_epoch(&self, raft: &RaftNode, is_leader: bool) -> PermitEpoch {
        if !is_leader && raft.state() != StateRole::Candidate && raft.is_governed() {
            self.permits.seen()
        } else {
            PermitEpoch::ZERO
        }
    }

    /// Records the `stood_down` field of a peer's response. Returns true if it is new information.
    pub fn record_stand_down(&mut self, response: &Envelope) -> bool {
        response.stood_down != PermitEpoch::ZERO
            && self.permits.stand_down(response.from, response.from_incarnation, response.stood_down)
    }
}
