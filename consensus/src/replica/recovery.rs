//! A *suspect* replica, which may have lost flushed entries or a vote, and how it is trusted again (protocol B2, M1).
//!
//! **In a partition**, a suspect replica refuses to vote under a normal permit (V1d). It is trusted again once it has
//! flushed the log up to an entry of the current term of a leader that was elected after this process started.
//!
//! **In the observers' group** there is no arbiter, and the members are fixed. A suspect replica does not vote, lead or
//! follow until all *other* members have answered its current incarnation (the rejoin barrier):
//!
//! ```text
//!   no other member is suspect   T is the greatest term among the answers. The replica follows a leader of term T or
//!                                later: any winner of a forgotten vote is among the members that answered.
//!   all answered, some suspect   All-replica recovery: only the member with the longest log can be elected, and only
//!                                in a term after T.
//!   no member has a log          A new group: there was nothing to lose.
//! ```
//!
//! As a follower it is trusted again once it has flushed everything up to a commit index in the leader's own term, and
//! its log is as new as every other log was at the barrier. A forgotten vote was cast in T at the latest. Before the
//! replica votes again, it durably records the current leader as its vote in the current term.
//!
//! Why this is safe: an entry that was committed with a lost flush is stored on a majority, and so on a member that
//! lost nothing. Every leader that is elected without the suspect member therefore has it. A message that a leader sent
//! before the loss can arrive afterwards with an older commit index, which is why the other logs are compared too.

use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{LogIndex, PermitEpoch, PersistId, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Message, MessageType};
use raft::StateRole;

use super::log::pipeline::LogPipeline;
use super::raft_node::{note, Effects, RaftNode};
use crate::effect::{Note, PersistWrite, ReplicaEffect};
use crate::rule::Rule;

/// What the other observers answered at the rejoin barrier.
#[derive(Debug, Default)]
struct RejoinBarrier {
    /// The last term in which this replica may have lost something. `None` until all others have answered.
    max_term: Option<Term>,
    /// The newest entry that any of the others had flushed.
    max_flushed: (Term, LogIndex),
    /// In an all-replica recovery, the only member that this replica may vote for.
    longest_log: Option<ReplicaId>,
    /// The write of the vote that ends the recovery.
    vote_write: Option<PersistId>,
}

/// An append that can end the recovery if raft-rs accepts it.
pub struct RecoveryAppend {
    term: Term,
    prev_index: u64,
    prev_term: u64,
    last_index: u64,
    commit: u64,
}

pub struct Recovery {
    suspect: bool,
    /// The furthest position that was ever flushed in this process, including the log at its start.
    max_flushed: (Term, LogIndex),
    restored_term: Term,
    /// The term of the first leader that this process heard. Later leaders were elected after its start.
    first_leader_term: Option<Term>,
    /// The first permit that the observers pushed to this process. A leader that wins with this or a later permit was
    /// elected after its start. A permit that came with a vote request may be older.
    first_pushed_epoch: Option<PermitEpoch>,
    /// The replica has caught up once this index is flushed, if the term has not changed.
    catch_up_target: Option<(Term, u64)>,
    barrier: RejoinBarrier,
}

impl Recovery {
    pub fn new(raft: &RaftNode) -> Self {
        Self {
            suspect: raft.cfg.suspect_log,
            max_flushed: raft.last_flushed(),
            restored_term: raft.term(),
            first_leader_term: None,
            first_pushed_epoch: None,
            catch_up_target: None,
            barrier: RejoinBarrier::default(),
        }
    }

    pub fn is_suspect(&self) -> bool {
        self.suspect
    }

    pub fn has_catch_up_target(&self) -> bool {
        self.catch_up_target.is_some()
    }

    fn is_barred(&self) -> bool {
        self.suspect && Rule::RejoinBarrier.is_enforced()
    }

    pub fn may_follow(&self, raft: &RaftNode, message: &Message) -> bool {
        if !self.is_barred() || raft.is_governed() {
            return true;
        }
        let is_recent = self.barrier.max_term.is_some_and(|term| message.term >= term.0);
        // The leader does not know yet that this log has shrunk.
        let beyond = message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > raft.log().last_index();
        is_recent && !beyond
    }

    /// Whether an observer may vote for `candidate`, which can be itself.
    pub fn may_vote_for(&self, candidate: ReplicaId, term: Term) -> bool {
        let has_longest_log = self.barrier.longest_log == Some(candidate);
        !self.is_barred() || (has_longest_log && self.barrier.max_term.is_some_and(|max| term > max))
    }

    pub fn may_campaign(&self, raft: &RaftNode) -> bool {
        raft.is_governed() || self.may_vote_for(raft.me(), raft.term().next())
    }

    pub fn on_permit_pushed(&mut self, epoch: PermitEpoch) {
        self.first_pushed_epoch.get_or_insert(epoch);
    }

    pub fn record_flushed(&mut self, raft: &RaftNode) {
        self.max_flushed = self.max_flushed.max(raft.last_flushed());
    }

    /// Detects a host that was rolled back to a disk snapshot. Its data looks consistent, but the permit lists a
    /// position that it once reported as flushed and no longer has. A deliberate truncation just before a restart looks
    /// the same; the next leader then clears the suspicion.
    pub fn detect_rollback(&mut self, raft: &RaftNode, permit: &Permit, is_leader: bool, out: &mut Effects) {
        let reported = permit.flushed.iter().find(|flushed| flushed.replica == raft.me());
        let lost = reported.filter(|flushed| (flushed.term, flushed.index) > self.max_flushed.max(raft.last_flushed()));
        // This check would also catch a wiped disk under its old ID (M1), and so hide the mutant that allows it.
        let is_enabled = Rule::RollbackDetection.is_enforced() && Rule::NewIdAfterLoss.is_enforced();
        let Some(lost) = lost.filter(|_| is_enabled && !self.suspect && !is_leader) else { return };
        self.suspect = true;
        note(out, Note::RolledBack(lost.index));
        out.push(ReplicaEffect::ReportNow);
    }

    /// A recovery election chose the longest log. Whatever that log has lost, it is authoritative from now on.
    pub fn on_elected(&mut self, raft: &RaftNode, permit: Option<&Permit>, out: &mut Effects) {
        self.suspect &= permit.is_none_or(|permit| permit.kind == PermitKind::Normal);
        if !raft.is_governed() && self.suspect {
            self.finish(out);
        }
    }

    /// Call before stepping a leader's message, and pass the result to [`Self::after_append`] afterwards.
    pub fn before_leader_message(
        &mut self,
        raft: &RaftNode,
        message: &Message,
        won_epoch: PermitEpoch,
    ) -> Option<RecoveryAppend> {
        let (term, commit) = (Term(message.term), message.commit);
        let first_term = *self.first_leader_term.get_or_insert(term);
        // Only a leader that was elected after this start probes the true end of a log that lost its tail.
        let has_new_permit = self.first_pushed_epoch.is_some_and(|epoch| won_epoch >= epoch);
        let is_new_leader = !raft.is_governed() || has_new_permit || term > first_term.max(self.restored_term);
        let last_index = message.index + message.entries.len() as u64;
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        let append =
            RecoveryAppend { term, prev_index: message.index, prev_term: message.log_term, last_index, commit };
        (self.suspect && is_new_leader && is_append && last_index >= commit).then_some(append)
    }

    pub fn after_append(&mut self, raft: &RaftNode, append: &RecoveryAppend) {
        // A log with an entry of the leader's own term has everything that was acknowledged before its election. An
        // older commit index does not prove that, and an idle partition may never be sent a newer one.
        let index = if raft.is_governed() { append.last_index } else { append.commit };
        let in_own_term =
            raft.log().term(index).is_ok_and(|term| term == raft.term().0) && raft.state() == StateRole::Follower;
        if in_own_term && raft.log().match_term(append.prev_index, append.prev_term) {
            self.catch_up_target = Some((append.term, append.last_index));
        }
    }

    /// Ends the recovery once the catch-up target is flushed. Returns true if a write was queued.
    pub fn check_caught_up(
        &mut self,
        raft: &mut RaftNode,
        log: &mut LogPipeline,
        now: BootTime,
        out: &mut Effects,
    ) -> bool {
        let Some((term, index)) = self.catch_up_target else { return false };
        let is_flushed = raft.log().persisted >= index;
        if raft.term() != term {
            self.catch_up_target = None;
        } else if is_flushed && raft.is_governed() {
            self.catch_up_target = None;
            self.suspect = false;
            out.push(ReplicaEffect::ReportNow);
        } else if is_flushed && raft.last_flushed() >= self.barrier.max_flushed {
            self.catch_up_target = None;
            if let (None, Some(leader)) = (self.barrier.vote_write, raft.leader()) {
                self.persist_vote(raft, log, now, leader);
                return true;
            }
        }
        false
    }

    /// All other observers have answered, and none of them is suspect.
    pub fn rejoin(&mut self, raft: &RaftNode, max_term: Term, max_flushed: (Term, LogIndex)) {
        if self.suspect && !raft.is_governed() {
            self.pass_barrier(max_term, max_flushed);
            self.barrier.longest_log = None;
        }
    }

    /// Starts an all-replica recovery. Returns false if this replica has no part in it.
    pub fn start_group_recovery(
        &mut self,
        raft: &mut RaftNode,
        max_term: Term,
        longest_log: ReplicaId,
        max_flushed: (Term, LogIndex),
    ) -> bool {
        if !self.suspect || raft.is_governed() || raft.is_stopped() {
            return false;
        }
        let term = self.pass_barrier(max_term.max(raft.term()), max_flushed);
        self.barrier.longest_log = Some(longest_log);
        raft.raise_term(term);
        true
    }

    pub fn cancel_group_recovery(&mut self) {
        self.barrier.longest_log = None;
    }

    /// No observer has ever had a log. Returns true if a write was queued.
    pub fn start_new_group(&mut self, raft: &mut RaftNode, log: &mut LogPipeline, now: BootTime, term: Term) -> bool {
        if !self.suspect || raft.is_governed() || raft.is_stopped() || self.barrier.vote_write.is_some() {
            return false;
        }
        raft.raise_term(term);
        self.persist_vote(raft, log, now, raft.me());
        true
    }

    /// The write `id` and all earlier ones are flushed.
    pub fn on_persisted(&mut self, id: PersistId, out: &mut Effects) {
        if self.barrier.vote_write.is_some_and(|write| write <= id) {
            self.finish(out);
        }
    }

    /// Keeps the first complete set of answers: anything committed with a lost flush was committed before them.
    fn pass_barrier(&mut self, max_term: Term, max_flushed: (Term, LogIndex)) -> Term {
        if self.barrier.max_term.is_none() {
            self.barrier.max_flushed = max_flushed;
        }
        *self.barrier.max_term.get_or_insert(max_term)
    }

    /// Queues a durable vote in the current term, which replaces any vote that was lost.
    fn persist_vote(&mut self, raft: &mut RaftNode, log: &mut LogPipeline, now: BootTime, vote: ReplicaId) {
        if raft.raw.raft.vote == raft::INVALID_ID {
            raft.raw.raft.vote = vote.0;
        }
        let write = PersistWrite { hard_state: Some(raft.raw.raft.hard_state()), ..PersistWrite::default() };
        self.barrier.vote_write = log.queue_write(write, now);
    }

    fn finish(&mut self, out: &mut Effects) {
        self.suspect = false;
        self.barrier = RejoinBarrier::default();
        out.push(ReplicaEffect::ReportNow);
    }
}
