//! This replica's leadership: its start, its right to serve, and its end (protocol F1–F3, L2, L6).
//!
//! - The serving deadline is min(quorum contact + F, lease end), and zero until the leader's no-op is applied (F1). It
//!   is published to readers on other threads, and is set to zero *before* the leadership ends in any way.
//! - A leader without quorum contact is fenced. Contact within a further R reopens the fence without an election.
//!   Otherwise the leader steps down (F3), because on a one-way partition its followers would protect it forever.
//! - A leader steps down after 1 s without a valid lease (under `read_index` only before its first lease), and
//!   immediately if its lease is refused as superseded.
//! - Stepping down *releases* the term. The release is final, and observers and peers are told immediately (H1).

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::{LeadershipEnd, LeaseItem, Permit};
use quorate_proto::ids::{LogIndex, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Entry, MessageType};
use raft::StateRole;

use super::ended::EndedLeaderships;
use super::leader_state::{JointQuorum, LeaderState};
use super::reads::Reads;
use crate::effect::{Note, ReplicaEffect};
use crate::envelope::Envelope;
use crate::replica::config::ProposeError;
use crate::replica::raft_node::{note, send_control, Effects, RaftNode};
use crate::rule::Rule;

/// The published deadline advances in steps of at least F divided by this.
const PUBLISH_STEPS: u32 = 32;
/// Every envelope carries a release for this many silence windows. After that, silence ends the leadership (V1b).
const RELEASE_WINDOWS: u32 = 2;
/// How long a step-down for lack of contact counts against this replica as a candidate (P2).
const FENCED_PENALTY: Duration = Duration::from_secs(10);

/// Why a leader steps down.
#[derive(Clone, Copy)]
pub struct StepDown {
    reason: &'static str,
    for_fence: bool,
}

impl StepDown {
    pub fn because(reason: &'static str) -> Self {
        Self { reason, for_fence: false }
    }

    /// The leader has lost its quorum contact.
    pub fn fenced(reason: &'static str) -> Self {
        Self { reason, for_fence: true }
    }
}

#[derive(Default)]
pub struct Leadership {
    current: Option<LeaderState>,
    reads: Reads,
    /// The serving deadline as last published; zero if the replica may not serve.
    published: BootTime,
    /// The owner has suspended serving.
    suspended: bool,
    /// The term released last, and until when envelopes carry that release.
    release: Option<(Term, BootTime)>,
    last_fenced_step_down: Option<BootTime>,
}

/// Start and end.
impl Leadership {
    pub fn current(&self) -> Option<&LeaderState> {
        self.current.as_ref()
    }

    pub fn is_leader(&self) -> bool {
        self.current.is_some()
    }

    /// The term that this replica leads.
    pub fn term(&self) -> Option<Term> {
        self.current.as_ref().map(|leader| leader.term)
    }

    /// raft-rs has won an election. `grants` are the voters, each with the send time of the request that it granted.
    pub fn begin(
        &mut self,
        raft: &RaftNode,
        now: BootTime,
        permit: Option<&Permit>,
        grants: impl Iterator<Item = (u64, BootTime)>,
        out: &mut Effects,
    ) {
        let epoch = permit.map_or(PermitEpoch::ZERO, |permit| permit.epoch);
        let mut leader = LeaderState::new(raft.term(), epoch, now, raft.log().last_index());
        // The first contact is the send time of the granted vote requests (C2).
        let uses_send_time = Rule::ContactStamp.is_enforced() && Rule::FirstContact.is_enforced();
        for (voter, sent) in grants {
            leader.record_contact(voter, if uses_send_time { sent } else { now });
        }
        // The permit of a planned handoff contains the first lease (H1).
        if let Some(planned) = permit.and_then(|permit| permit.handoff).filter(|planned| planned.lease_start <= now) {
            leader.on_lease_promised(planned.lease_start);
        }
        self.current = Some(leader);
        self.release = None;
        note(out, Note::Elected(raft.term()));
    }

    /// Ends the leadership if raft-rs has left it. That is final too, so it is announced as a release, and the next
    /// leader need not wait for F + D.
    pub fn end_if_deposed(&mut self, raft: &RaftNode, ended: &mut EndedLeaderships, now: BootTime, out: &mut Effects) {
        if self.term().is_some_and(|term| raft.state() != StateRole::Leader || term != raft.term()) {
            self.end(raft, ended, now, StepDown::because("deposed"), out);
        }
    }

    /// Steps down if quorum contact or the lease has been missing for too long (F3).
    pub fn on_tick(&mut self, raft: &mut RaftNode, ended: &mut EndedLeaderships, now: BootTime, out: &mut Effects) {
        let (Some(leader), Some(contact)) = (&self.current, self.quorum_contact(raft, now)) else { return };
        if !raft.is_governed() || !Rule::StepDown.is_enforced() {
            return;
        }
        let timing = &raft.cfg.timing;
        if now >= leader.fence_step_down_at(contact, timing) {
            self.step_down(raft, ended, now, StepDown::fenced("contact"), out);
        } else if Self::needs_lease_to_lead() && now >= leader.lease_step_down_at(timing, raft.cfg.observer_loss) {
            self.step_down(raft, ended, now, StepDown::because("lease"), out);
        }
    }

    fn needs_lease_to_lead() -> bool {
        Rule::StepDown.is_enforced() && Rule::LeaseStepDown.is_enforced() && Rule::Lease.is_enforced()
    }

    /// The times at which fence or lease need a tick.
    pub fn deadlines(&self, raft: &RaftNode, now: BootTime) -> Option<[BootTime; 5]> {
        let leader = self.current.as_ref().filter(|_| raft.is_governed())?;
        let (contact, timing) = (self.quorum_contact(raft, now)?, &raft.cfg.timing);
        Some([
            contact + timing.fence,
            leader.fence_step_down_at(contact, timing),
            leader.lease_step_down_at(timing, raft.cfg.observer_loss),
            leader.lease_end(timing),
            leader.lease_request_at(timing),
        ])
    }

    /// Ends the leadership permanently, if this replica leads.
    pub fn step_down(
        &mut self,
        raft: &mut RaftNode,
        ended: &mut EndedLeaderships,
        now: BootTime,
        cause: StepDown,
        out: &mut Effects,
    ) {
        if !self.is_leader() {
            return;
        }
        if !Rule::ReleaseFinal.is_enforced() {
            // The mutant announces the release and keeps leading.
            if self.release.is_none_or(|(term, until)| term < raft.term() || until < now) {
                self.announce_release(raft, ended, now, raft.term(), cause, out);
            }
            return;
        }
        self.end(raft, ended, now, cause, out);
        if cause.for_fence {
            self.last_fenced_step_down = Some(now);
        }
        raft.forget_leader();
        out.push(ReplicaEffect::ReportNow);
    }

    /// Stops the readers first (F1), and then announces the release (F3, H1).
    fn end(
        &mut self,
        raft: &RaftNode,
        ended: &mut EndedLeaderships,
        now: BootTime,
        cause: StepDown,
        out: &mut Effects,
    ) {
        let Some(leader) = self.current.take() else { return };
        self.published = BootTime::ZERO;
        out.push(ReplicaEffect::ServeUntil(BootTime::ZERO));
        self.reads.fail_all(out);
        note(out, Note::SteppedDown(cause.reason));
        if raft.is_governed() {
            self.announce_release(raft, ended, now, leader.term, cause, out);
        }
    }

    /// Ends any leadership without a release, because the replica is quarantined.
    pub fn abort(&mut self, out: &mut Effects) {
        if self.current.take().is_some() || self.published != BootTime::ZERO {
            self.published = BootTime::ZERO;
            out.push(ReplicaEffect::ServeUntil(BootTime::ZERO));
        }
        self.reads.fail_all(out);
    }

    fn announce_release(
        &mut self,
        raft: &RaftNode,
        ended: &mut EndedLeaderships,
        now: BootTime,
        term: Term,
        cause: StepDown,
        out: &mut Effects,
    ) {
        ended.record(LeadershipEnd::Released { replica: raft.me(), term });
        self.release = Some((term, now + raft.cfg.timing.silence_window() * RELEASE_WINDOWS));
        out.push(ReplicaEffect::Released { term, for_fence: cause.for_fence });
        for peer in raft.members.voters().into_iter().filter(|&peer| peer != raft.me()) {
            // raft-rs never sends `MsgHup`, so it marks an envelope without a Raft message.
            let envelope = raft.envelope(raft.message(MessageType::MsgHup, peer));
            send_control(out, Envelope { ended: ended.releases(), ..envelope });
        }
    }

    /// The recent release that every outgoing envelope must carry.
    pub fn release_to_announce(&self, raft: &RaftNode, now: BootTime) -> Option<LeadershipEnd> {
        self.release
            .filter(|(_, until)| now < *until)
            .map(|(term, _)| LeadershipEnd::Released { replica: raft.me(), term })
    }

    pub fn recently_stepped_down_fenced(&self, now: BootTime) -> bool {
        self.last_fenced_step_down.is_some_and(|at| now.since(at) < FENCED_PENALTY)
    }
}

/// Quorum contact, lease and the right to serve.
impl Leadership {
    /// Records the send time that a follower's response echoes (C1).
    pub fn on_response(&mut self, now: BootTime, response: &Envelope) {
        let Some(leader) = self.current.as_mut().filter(|leader| leader.term.0 == response.message.term) else {
            return;
        };
        let stamp =
            if Rule::ContactStamp.is_enforced() { response.echo.filter(|&stamp| stamp <= now) } else { Some(now) };
        if let Some(stamp) = stamp {
            leader.record_contact(response.from.0, stamp);
        }
    }

    /// The group's contact time (C2), if this replica leads.
    pub fn quorum_contact(&self, raft: &RaftNode, now: BootTime) -> Option<BootTime> {
        let quorum = if Rule::JointQuorumContact.is_enforced() { JointQuorum::Both } else { JointQuorum::Incoming };
        self.current.as_ref().map(|leader| leader.quorum_contact(raft.members.conf(), quorum, raft.me().0, now))
    }

    pub fn is_fenced(&self, raft: &RaftNode, now: BootTime) -> bool {
        self.quorum_contact(raft, now).is_some_and(|contact| now.since(contact) >= raft.cfg.timing.fence)
    }

    /// Zero without a leadership or a lease.
    pub fn lease_end(&self, raft: &RaftNode) -> BootTime {
        self.current.as_ref().map_or(BootTime::ZERO, |leader| leader.lease_end(&raft.cfg.timing))
    }

    /// The lease request that is due at `now`.
    pub fn lease_request(&self, raft: &RaftNode, now: BootTime) -> Option<LeaseItem> {
        let leader = self.current.as_ref().filter(|_| raft.is_governed() && !raft.is_stopped())?;
        (now >= leader.lease_request_at(&raft.cfg.timing)).then_some(LeaseItem {
            group: raft.cfg.group,
            replica: raft.me(),
            term: leader.term,
            permit_epoch: leader.won_epoch,
        })
    }

    pub fn on_lease_requested(&mut self, now: BootTime) {
        if let Some(leader) = self.current.as_mut() {
            leader.on_lease_requested(now);
        }
    }

    pub fn on_lease_granted(&mut self, now: BootTime, term: Term, sent: BootTime) {
        if let Some(leader) = self.current.as_mut().filter(|leader| leader.term == term && sent <= now) {
            leader.on_lease_granted(sent);
        }
    }

    pub fn on_lease_superseded(
        &mut self,
        raft: &mut RaftNode,
        ended: &mut EndedLeaderships,
        now: BootTime,
        term: Term,
        out: &mut Effects,
    ) {
        if self.term() == Some(term) && Self::needs_lease_to_lead() {
            self.step_down(raft, ended, now, StepDown::because("superseded"), out);
        }
    }

    pub fn is_suspended(&self) -> bool {
        self.suspended
    }

    pub fn set_suspended(&mut self, suspended: bool) {
        self.suspended = suspended;
    }

    /// The replica may serve before this time (F1). `applied` is the state machine's applied index.
    pub fn serving_deadline(&self, raft: &RaftNode, applied: u64, now: BootTime) -> BootTime {
        let (Some(leader), Some(contact)) = (&self.current, self.quorum_contact(raft, now)) else {
            return BootTime::ZERO;
        };
        let is_noop_applied = applied >= leader.noop_index || !Rule::ReadBarrier.is_enforced();
        if !raft.is_governed() || self.suspended || raft.is_stopped() || !is_noop_applied {
            return BootTime::ZERO;
        }
        leader.serving_deadline(contact, &raft.cfg.timing, raft.cfg.observer_loss, Rule::Lease.is_enforced())
    }

    pub fn published_deadline(&self) -> BootTime {
        self.published
    }

    /// Returns the serving deadline if it must be published now: it has moved back, or forward by a full step.
    pub fn publish_deadline(&mut self, raft: &RaftNode, applied: u64, now: BootTime) -> Option<BootTime> {
        let until = self.serving_deadline(raft, applied, now);
        let until = if until <= now { BootTime::ZERO } else { until };
        let is_full_step = until >= self.published + raft.cfg.timing.fence / PUBLISH_STEPS;
        let moves = until < self.published || (is_full_step && until > self.published);
        if moves {
            self.published = until;
        }
        moves.then_some(until)
    }
}

/// Proposals and reads.
impl Leadership {
    pub fn propose(&self, raft: &mut RaftNode, data: Bytes) -> Result<(Term, LogIndex), ProposeError> {
        if !self.is_leader() || raft.is_stopped() {
            // raft-rs would forward a follower's proposal to the leader.
            return Err(ProposeError::NotLeader { leader: raft.leader().filter(|&leader| leader != raft.me()) });
        }
        let mut message = raft.message(MessageType::MsgPropose, ReplicaId(raft::INVALID_ID));
        message.set_entries(vec![Entry { data, ..Default::default() }].into());
        match raft.raw.raft.step(message) {
            Ok(()) => Ok((raft.term(), LogIndex(raft.log().last_index()))),
            Err(raft::Error::ProposalDropped) => Err(ProposeError::Full),
            Err(_) => Err(ProposeError::NotLeader { leader: None }),
        }
    }

    pub fn reads_mut(&mut self) -> &mut Reads {
        &mut self.reads
    }

    /// Starts read-index rounds for the queued reads, once the leader has committed an entry of its own term.
    pub fn start_reads(&mut self, raft: &mut RaftNode) {
        if !self.is_leader() || !raft.raw.raft.commit_to_current_term() {
            return;
        }
        while let Some(context) = self.reads.start(raft.term(), raft.cfg.incarnation) {
            raft.raw.read_index(context);
        }
    }
}
