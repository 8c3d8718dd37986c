//! The methods that read a [`Replica`].

use std::time::Duration;

use quorate_proto::control::{
    ChangeReport, DiskSpace, KeyHorizon, LeaseItem, MembershipChange, OverloadLevel, ReplicaReport, Role,
};
use quorate_proto::ids::{ConfigVersion, LogIndex, Offset, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::{BootTime, LogTime};
use raft::eraftpb::{ConfState, Message};

use super::Replica;
use crate::envelope::Envelope;
use crate::replica::election::gate::GateContext;
use crate::replica::leadership::{handoff, reconfigure};
use crate::replica::log::catch_up;
use crate::replica::log::meta::BOOTSTRAP_INDEX;

/// Role and log.
impl Replica {
    /// This replica's ID.
    #[must_use]
    pub fn me(&self) -> ReplicaId {
        self.raft.me()
    }

    /// The Raft role, or `Quarantined`.
    #[must_use]
    pub fn role(&self) -> Role {
        self.raft.role()
    }

    /// The Raft term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.raft.term()
    }

    /// The current leader, which may be this replica.
    #[must_use]
    pub fn leader(&self) -> Option<ReplicaId> {
        self.raft.leader()
    }

    /// The permit epoch that elected the current leader; zero if unknown.
    #[must_use]
    pub fn won_epoch(&self) -> PermitEpoch {
        match (self.leadership.current(), self.gate.last_winner()) {
            (Some(leader), _) => leader.won_epoch,
            (None, (term, epoch)) if term == self.term() => epoch,
            (None, _) => PermitEpoch::ZERO,
        }
    }

    /// The log starts after this index.
    #[must_use]
    pub fn log_start(&self) -> LogIndex {
        LogIndex(self.raft.raw.store().start().0)
    }

    /// The last index that the owner reported as applied.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        LogIndex(self.log.applied())
    }

    /// The commit index.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.raft.log().committed)
    }

    /// The last index that is flushed locally. Checkpoints and segments must not be flushed beyond it.
    #[must_use]
    pub fn persisted_index(&self) -> LogIndex {
        LogIndex(self.raft.log().persisted)
    }

    /// The last appended index.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        LogIndex(self.raft.log().last_index())
    }

    /// The term of an entry that is not compacted.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.raft.term_at(index)
    }

    /// The size of the entry cache, in bytes.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.raft.raw.store().cached_bytes()
    }

    /// True if the snapshot at `index` was accepted, and is or will be installed.
    #[must_use]
    pub fn is_installing_snapshot(&self, index: LogIndex) -> bool {
        self.log.is_installing_at(&self.raft, index)
    }

    /// True if the log holds nothing beyond the bootstrap position that all members share.
    #[must_use]
    pub fn is_log_empty(&self) -> bool {
        self.last_index() == BOOTSTRAP_INDEX
    }

    /// True if the replica may have lost flushed data (B2). It does not take part in normal elections.
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.recovery.is_suspect()
    }

    /// The term and the last flushed entry: this replica's answer at another member's rejoin barrier.
    #[must_use]
    pub fn rejoin_position(&self) -> (Term, (Term, LogIndex)) {
        (self.term(), self.raft.last_flushed())
    }
}

/// Membership and peers.
impl Replica {
    /// The membership at an applied index that is not older than the last checkpoint.
    #[must_use]
    pub fn membership_at(&self, index: LogIndex) -> ConfState {
        self.raft.members.conf_at(index)
    }

    /// All current voters, including both halves of a joint membership.
    #[must_use]
    pub fn voters(&self) -> Vec<ReplicaId> {
        self.raft.members.voters()
    }

    /// True if this replica is a voter in the membership that it has applied.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.raft.members.is_voter(self.me())
    }

    /// The voter sets that each need a majority: one, or two in a joint membership (C2).
    #[must_use]
    pub fn voter_sets(&self) -> Vec<Vec<ReplicaId>> {
        self.raft.members.voter_sets()
    }

    /// The voter sets that committed the entry at `index`, which must be applied and newer than the last checkpoint.
    /// They differ from the membership at `index` if the entry was committed together with a preceding change.
    #[must_use]
    pub fn voter_sets_at(&self, index: LogIndex) -> Vec<Vec<ReplicaId>> {
        self.raft.members.voter_sets_at(index)
    }

    /// The progress of a membership change, if this replica leads.
    #[must_use]
    pub fn change_report(&self, now: BootTime, change: &MembershipChange) -> Option<ChangeReport> {
        self.leadership.current().map(|leader| reconfigure::report(&self.raft, leader, now, change))
    }

    /// The last index that `peer` is known to have flushed, if this replica leads.
    #[must_use]
    pub fn match_index(&self, peer: ReplicaId) -> Option<LogIndex> {
        self.leadership.current()?;
        self.raft.raw.raft.prs().get(peer.0).map(|progress| LogIndex(progress.matched))
    }

    /// The oldest position from which this leader serves, or will serve, a live follower from the log. A follower that
    /// receives a snapshot needs everything written meanwhile; compacting that would force another snapshot.
    #[must_use]
    pub fn oldest_follower_position(&self, now: BootTime) -> Option<LogIndex> {
        self.leadership.current()?;
        catch_up::oldest_follower_position(&self.raft, &self.peers, now)
    }

    /// In a self-electing group that this replica leads: the allowed, active follower with the longest log.
    #[must_use]
    pub fn successor(&self, allowed: impl Fn(ReplicaId) -> bool) -> Option<ReplicaId> {
        self.leadership.current()?;
        handoff::best_successor(&self.raft, allowed)
    }

    /// True if the connection to `peer` broke and no frame has arrived since.
    #[must_use]
    pub fn is_disconnected(&self, peer: ReplicaId) -> bool {
        self.peers.is_disconnected(peer)
    }

    /// The disk space that `peer` reported last.
    #[must_use]
    pub fn peer_disk_space(&self, peer: ReplicaId) -> DiskSpace {
        self.peer_disk_space.get(peer)
    }

    /// True if a majority (of both halves, if joint) has disk space for records.
    #[must_use]
    pub fn majority_has_disk_space(&self) -> bool {
        self.peer_disk_space.majority_accepts_records(&self.raft)
    }

    /// Why a message has no receiver here, if it has none. The owner answers it with `STALE_INCARNATION` (M3).
    #[must_use]
    pub fn stale_reason(&self, envelope: &Envelope) -> Option<&'static str> {
        self.peers.stale_reason(&self.raft, envelope)
    }

    /// An envelope for a payload that is not a Raft message. `message` must be an empty `MsgHup`.
    #[must_use]
    pub fn envelope(&self, message: Message) -> Envelope {
        self.raft.envelope(message)
    }
}

/// Fence and lease.
impl Replica {
    /// True if the replica may serve at `now` (F1). Check this *after* reading the state (F2).
    #[must_use]
    pub fn is_serving(&self, now: BootTime) -> bool {
        now < self.leadership.serving_deadline(&self.raft, self.log.applied(), now)
    }

    /// The serving deadline as last published; zero if the replica may not serve.
    #[must_use]
    pub fn serve_until(&self) -> BootTime {
        self.leadership.published_deadline()
    }

    /// The group's contact time (C2), if this replica leads.
    #[must_use]
    pub fn quorum_contact(&self, now: BootTime) -> Option<BootTime> {
        self.leadership.quorum_contact(&self.raft, now)
    }

    /// True for a leader with quorum contact within F. Observers use their maximum election timeout instead of F.
    #[must_use]
    pub fn has_quorum_contact(&self, now: BootTime) -> bool {
        let timing = &self.raft.cfg.timing;
        let window = if self.raft.is_governed() { timing.fence } else { timing.observer_election_max };
        self.quorum_contact(now).is_some_and(|contact| now.since(contact) < window)
    }

    /// The serving deadline without lease and no-op: contact + F for a leader, and zero otherwise. The simulator checks
    /// that no two replicas are within their deadlines at the same time.
    #[must_use]
    pub fn fence_until(&self, now: BootTime) -> BootTime {
        match self.quorum_contact(now) {
            Some(contact) if self.raft.is_governed() && !self.raft.is_stopped() => contact + self.raft.cfg.timing.fence,
            _ => BootTime::ZERO,
        }
    }

    /// The lease request that is due now, if any.
    #[must_use]
    pub fn lease_due(&self, now: BootTime) -> Option<LeaseItem> {
        self.leadership.lease_request(&self.raft, now)
    }

    /// The renewal that will be due at `by`, if any. Only [`Self::lease_due`] returns the first request of a term.
    #[must_use]
    pub fn renewal_due(&self, by: BootTime) -> Option<LeaseItem> {
        self.leadership.current().filter(|leader| leader.has_logged_lease())?;
        self.lease_due(by)
    }
}

/// Timers and reports.
impl Replica {
    /// When raft-rs's next tick is due.
    #[must_use]
    pub fn next_tick(&self) -> BootTime {
        self.timer.next_tick()
    }

    /// When [`Self::tick`] next has work to do.
    #[must_use]
    pub fn next_deadline(&self, now: BootTime) -> BootTime {
        if self.raft.is_stopped() {
            return BootTime::MAX;
        }
        let is_leader = self.leadership.is_leader();
        let ctx = GateContext { raft: &self.raft, ended: &self.ended, is_suspect: self.is_suspect(), now };
        let can_campaign = self.raft.is_governed() && !is_leader && !self.log.is_installing();
        // An overdue attempt must not be filtered out below.
        let campaign = (can_campaign && self.gate.usable_permit(ctx).is_some())
            .then(|| self.campaign.next_attempt().max(now + Duration::from_nanos(1)));
        let silence = self.follower.last_contact().filter(|_| !is_leader).map(|at| at + self.raft.cfg.timing.fence);
        let leadership = self.leadership.deadlines(&self.raft, now).into_iter().flatten();
        let tick = self.timer.deadline(&self.raft, self.is_idle_follower(now));
        leadership.chain(campaign).chain(silence).filter(|at| *at > now).fold(tick, Ord::min)
    }

    /// The report for the observers (P2). The owner fills in the state machine's fields, and may correct
    /// `has_quorum_contact`.
    #[must_use]
    pub fn report(&self, now: BootTime) -> ReplicaReport {
        let (last_term, last_index) = self.raft.last_flushed();
        let progress = self.raft.raw.raft.prs().iter().filter(|_| self.leadership.is_leader());
        let mut matched: Vec<_> = progress.map(|(&id, pr)| (ReplicaId(id), LogIndex(pr.matched))).collect();
        matched.sort_unstable();
        ReplicaReport {
            stall: None,
            shedding: false,
            group: self.raft.cfg.group,
            replica: self.me(),
            term: self.term(),
            role: self.role(),
            leader: self.leader(),
            won_epoch: self.won_epoch(),
            last_term,
            last_index,
            committed: self.committed(),
            applied: self.applied_index(),
            hears_quorum: self.peers.hears_quorum(&self.raft, now),
            fence_lost: self.leadership.is_fenced(&self.raft, now),
            leader_silent: self.is_leader_silent(now),
            suspect_log: self.is_suspect(),
            resigned_for_fence: self.leadership.recently_stepped_down_fenced(now),
            seen_epoch: self.gate.seen_epoch(),
            refused_epoch: self.gate.refused_epoch(),
            serving: self.is_serving(now),
            lease_remaining: self.leadership.lease_end(&self.raft).since(now),
            high_watermark: Offset::ZERO,
            digest: bytes::Bytes::new(),
            wants_permit: self.timer.wants_permit(),
            matched,
            config_version: ConfigVersion::ZERO,
            learner: !self.is_voter(),
            change: None,
            low_watermark: Offset::ZERO,
            gap_offsets: 0,
            stored_bytes: 0,
            oldest_record_time: LogTime::ZERO,
            tiering: None,
            keys: KeyHorizon::default(),
            overload: OverloadLevel::default(),
            expiry_paused: false,
        }
    }

    pub(super) fn is_leader_silent(&self, now: BootTime) -> bool {
        !self.leadership.is_leader() && self.follower.is_leader_silent(&self.raft, now)
    }

    /// True if no tick changes anything until a message arrives or the leader has been silent for F.
    pub(in crate::replica) fn is_idle_follower(&self, now: BootTime) -> bool {
        let has_work = self.timer.wants_permit() || self.log.is_installing();
        self.raft.is_governed() && self.follower.hears_leader(&self.raft, now) && !has_work
    }

    /// False if an observer's vote for itself would hang on its disk, or would rely on data that it lost (B2).
    pub(super) fn may_self_elect(&self) -> bool {
        !self.leadership.is_suspended() && self.recovery.may_campaign(&self.raft)
    }

    #[cfg(test)]
    pub(in crate::replica) fn report_flags(&self) -> crate::replica::changes::ReportFlags {
        self.changes.flags()
    }
}
