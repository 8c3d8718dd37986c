//! The methods that change a [`Replica`]. Each passes its event to the parts concerned.

use bytes::Bytes;
use quorate_proto::control::{DiskSpace, MembershipChange, Permit};
use quorate_proto::ids::{Incarnation, LogIndex, PersistId, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Entry, MessageType};
use raft::SnapshotStatus;

use super::Replica;
use crate::effect::{Note, PersistWrite, ReadId, ReplicaEffect};
use crate::envelope::Envelope;
use crate::replica::config::ProposeError;
use crate::replica::leadership::fence::StepDown;
use crate::replica::leadership::{handoff, reconfigure};
use crate::replica::log::catch_up::{self, SnapshotImage};
use crate::replica::log::pipeline::Puts;
use crate::replica::plausibility;
use crate::replica::quiescence::{self, Heartbeat, QuiescentEffect};
use crate::replica::raft_node::{note, Effects};

/// Messages from peers.
impl Replica {
    /// Checks that a message is plausible (M3). The owner calls this before [`Self::stale_reason`] and
    /// [`Self::receive`].
    ///
    /// # Errors
    /// The note to log. The message must be dropped, and nothing of it is remembered.
    pub fn check_plausible(&mut self, now: BootTime, envelope: &Envelope) -> Result<(), Note> {
        if envelope.group != self.raft.cfg.group || envelope.to != self.me() {
            return Ok(());
        }
        plausibility::check(&self.raft, self.leadership.is_leader(), self.gate.last_winner(), envelope)
            .map_err(|field| Note::Implausible { from: envelope.from, field })?;
        self.peers.correct_incarnation(envelope.from, envelope.from_incarnation, now);
        Ok(())
    }

    /// Handles a message from a peer. Proposals, reads, transfers and raft-rs's local message types are dropped.
    pub fn receive(&mut self, now: BootTime, envelope: Envelope, out: &mut Effects) {
        use MessageType as M;
        self.quiescence.wake();
        if self.raft.is_stopped() {
            return;
        }
        if let Err(reason) = self.peers.admit(&self.raft, &self.ended, now, &envelope) {
            note(out, Note::Dropped(reason));
            return;
        }
        self.peer_disk_space.record(envelope.from, envelope.disk_space);
        if self.raft.is_governed() && !envelope.ended.is_empty() {
            self.ended.record_releases(self.raft.me(), &envelope);
            self.peers.forget_ended_leader(&mut self.raft, &self.ended);
        }
        let heartbeat = Heartbeat::from_envelope(&envelope);
        let is_from_leader = self.leader() == Some(envelope.from) && envelope.message.term == self.term().0;
        match envelope.message.get_msg_type() {
            // This envelope only carries a release.
            M::MsgHup => {}
            M::MsgAppend | M::MsgHeartbeat | M::MsgSnapshot => {
                if let Err(quarantine) = self.follower_handler().on_leader_message(now, envelope, out) {
                    self.quarantine(quarantine.reason, out);
                }
            }
            M::MsgAppendResponse | M::MsgHeartbeatResponse => {
                self.leadership.on_response(now, &envelope);
                self.raft.step(envelope.message, out);
            }
            M::MsgRequestVote | M::MsgRequestPreVote | M::MsgTimeoutNow if self.quarantine_if_contradicted(out) => {}
            M::MsgRequestVote | M::MsgRequestPreVote => self.vote_handler().on_vote_request(now, envelope, out),
            M::MsgRequestVoteResponse | M::MsgRequestPreVoteResponse => {
                self.campaign_handler(now).on_vote_response(envelope, out);
            }
            M::MsgTimeoutNow if self.raft.is_governed() => {
                self.vote_handler().learn_attached_permit(now, &envelope, out);
                self.campaign_handler(now).on_timeout_now(envelope, out);
            }
            // The observers' leader transfers its leadership.
            M::MsgTimeoutNow if is_from_leader && self.may_self_elect() => self.raft.step(envelope.message, out),
            _ => note(out, Note::Dropped("kind")),
        }
        self.drive(now, out);
        if let Some(heartbeat) = heartbeat.filter(|_| self.follower.open_contradiction().is_none()) {
            self.try_quiesce(now, heartbeat);
        }
    }

    /// Handles a repeated heartbeat or its response on the fast path. `None` means that nothing was done, and the
    /// message must go to [`Self::receive`].
    pub fn receive_quiescent(&mut self, now: BootTime, envelope: &Envelope) -> Option<QuiescentEffect> {
        if self.raft.is_stopped() || (envelope.group, envelope.to) != (self.raft.cfg.group, self.me()) {
            return None;
        }
        match envelope.message.get_msg_type() {
            MessageType::MsgHeartbeat => self
                .quiescence
                .on_heartbeat(&self.raft, &mut self.gate, &mut self.follower, now, envelope)
                .map(QuiescentEffect::Send),
            MessageType::MsgHeartbeatResponse => {
                let (from, incarnation) = (envelope.from, envelope.from_incarnation);
                let is_known = self.peers.incarnation(from) == Some(incarnation) && !self.peers.is_disconnected(from);
                let is_routine =
                    is_known && !self.peer_disk_space.is_any_short() && !self.ended.is_dead(from, incarnation);
                (is_routine && quiescence::on_heartbeat_response(&mut self.raft, &mut self.leadership, now, envelope))
                    .then(|| self.publish_deadline(now).map_or(QuiescentEffect::Nothing, QuiescentEffect::ServeUntil))
            }
            _ => None,
        }
    }

    /// A frame of any kind arrived from the node that hosts `peer`.
    pub fn on_peer_frame(&mut self, now: BootTime, peer: ReplicaId) {
        self.peers.on_frame(peer, now);
    }

    /// The connection to a peer broke. That can start a suspicion (S1), but does not prove a death (S2).
    pub fn on_peer_disconnected(&mut self, now: BootTime, peer: ReplicaId, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.peers.on_disconnect(peer, now);
        if self.leadership.is_leader() {
            self.raft.raw.report_unreachable(peer.0);
        } else if self.leader() == Some(peer) {
            out.push(ReplicaEffect::ReportNow);
        }
        self.drive(now, out);
    }
}

/// Time.
impl Replica {
    /// Advances time. Call this at [`Self::next_deadline`], or more often.
    pub fn tick(&mut self, now: BootTime, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.leadership.on_tick(&mut self.raft, &mut self.ended, now, out);
        let is_idle = self.is_idle_follower(now);
        self.timer.set_idle(&mut self.raft, now, is_idle, self.follower.last_contact());
        for _ in 0..self.timer.take_due_ticks(&self.raft, now) {
            let may_campaign = self.may_self_elect();
            self.timer.tick(&mut self.raft, self.log.is_installing(), may_campaign, out);
        }
        self.catch_up.on_tick(&mut self.raft, now, self.leadership.is_leader());
        self.campaign_handler(now).attempt(out);
        let heartbeat = self.quiescence.wake().filter(|_| self.is_idle_follower(now));
        self.drive(now, out);
        if let Some(heartbeat) = heartbeat {
            self.try_quiesce(now, heartbeat);
        }
    }

    /// Ticks a serving leader on the fast path. False means that nothing was done and [`Self::tick`] must be called,
    /// which happens periodically even in a quiescent group.
    pub fn tick_quiescent(&mut self, now: BootTime, mut emit: impl FnMut(QuiescentEffect)) -> bool {
        if !quiescence::is_idle_tick(&self.raft, &self.leadership, now) || !self.log.is_flushed() {
            return false;
        }
        for _ in 0..self.timer.take_due_ticks(&self.raft, now) {
            self.raft.raw.tick();
        }
        // No other method leaves a `Ready` behind, so the next one would hold only these messages. A leader's messages
        // wait for no write (W2).
        let mut heartbeats = std::mem::take(&mut self.raft.raw.raft.msgs);
        for heartbeat in heartbeats.drain(..) {
            let wrapped = self.outbound().wrap(now, now, heartbeat);
            emit(wrapped.map_or(QuiescentEffect::Nothing, |(_, envelope)| QuiescentEffect::Send(envelope)));
        }
        self.raft.raw.raft.msgs = heartbeats;
        debug_assert!(!self.raft.raw.has_ready(), "a quiescent tick left work in raft-rs");
        emit(self.publish_deadline(now).map_or(QuiescentEffect::Nothing, QuiescentEffect::ServeUntil));
        true
    }
}

/// Permits, leases and the leadership.
impl Replica {
    /// Handles a committed permit from the observers (P1). Every replica receives it and records its epoch.
    pub fn on_permit(&mut self, now: BootTime, permit: Permit, out: &mut Effects) {
        let is_relevant = !self.raft.is_stopped() && self.raft.is_governed() && permit.group == self.raft.cfg.group;
        if !is_relevant || self.quarantine_if_contradicted(out) {
            return;
        }
        self.recovery.on_permit_pushed(permit.epoch);
        self.vote_handler().learn_permit(now, &permit, out);
        self.campaign_handler(now).attempt(out);
        self.drive(now, out);
    }

    /// The owner has sent the lease request that was due.
    pub fn on_lease_requested(&mut self, now: BootTime) {
        self.leadership.on_lease_requested(now);
    }

    /// The lease was granted. It is valid from `sent`, which was read before the request was sent (L2).
    pub fn on_lease_granted(&mut self, now: BootTime, term: Term, sent: BootTime, out: &mut Effects) {
        self.leadership.on_lease_granted(now, term, sent);
        self.drive(now, out);
    }

    /// The lease was refused because the term is superseded or released. That is final (F3).
    pub fn on_lease_superseded(&mut self, now: BootTime, term: Term, out: &mut Effects) {
        self.leadership.on_lease_superseded(&mut self.raft, &mut self.ended, now, term, out);
        self.drive(now, out);
    }

    /// Appends an entry as leader. It is sent to the followers in parallel with the local write.
    ///
    /// # Errors
    /// Nothing was appended.
    pub fn propose(&mut self, now: BootTime, data: Bytes, out: &mut Effects) -> Result<(Term, LogIndex), ProposeError> {
        let position = self.leadership.propose(&mut self.raft, data)?;
        self.drive(now, out);
        Ok(position)
    }

    /// Requests a linearizable read (R1). It is answered exactly once, by `ReadReady` or `ReadFailed`.
    pub fn read_index(&mut self, now: BootTime, read: ReadId, out: &mut Effects) {
        if !self.leadership.is_leader() || self.raft.is_stopped() || !self.leadership.reads_mut().queue(read) {
            out.push(ReplicaEffect::ReadFailed { read });
            return;
        }
        self.drive(now, out);
    }

    /// As leader, proposes the next step of `change` if one is due. `in_place` means that the new replica is on the
    /// node of the one that it replaces.
    pub fn advance_membership_change(
        &mut self,
        now: BootTime,
        change: Option<&MembershipChange>,
        in_place: bool,
        out: &mut Effects,
    ) {
        let Some(leader) = self.leadership.current().filter(|_| !self.raft.is_stopped()) else { return };
        let Some(step) = reconfigure::next_step(&self.raft, leader, change, in_place) else { return };
        // raft-rs drops the proposal during a leadership transfer, or if too much is uncommitted. The owner retries.
        if self.raft.raw.propose_conf_change(Vec::new(), step).is_ok() {
            note(out, Note::MembershipStep);
        }
        self.drive(now, out);
    }

    /// Suspends or resumes serving, regardless of contact and lease. In a self-electing group it suspends campaigning.
    ///
    /// A leader whose WAL hangs must also call [`Self::release`] or [`Self::transfer_leadership`], because its
    /// followers keep acknowledging it (B4).
    pub fn suspend_serving(&mut self, now: BootTime, suspended: bool, out: &mut Effects) {
        self.leadership.set_suspended(suspended);
        self.drive(now, out);
    }

    /// Steps down and releases the term, if this replica leads.
    pub fn release(&mut self, now: BootTime, reason: &'static str, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.leadership.step_down(&mut self.raft, &mut self.ended, now, StepDown::because(reason), out);
        self.drive(now, out);
    }

    /// Steps down in favour of the holder of `permit`, which needs the whole log to win. Does nothing unless this
    /// replica leads in the permit's term.
    pub fn hand_over(&mut self, now: BootTime, permit: &Permit, out: &mut Effects) {
        if handoff::hand_over(&mut self.raft, &mut self.leadership, &mut self.ended, now, permit, out) {
            self.drive(now, out);
        }
    }

    /// In a self-electing group, starts raft-rs's leadership transfer, which aborts after an election timeout. It does
    /// not wait for a local flush.
    pub fn transfer_leadership(&mut self, now: BootTime, to: ReplicaId, out: &mut Effects) {
        if self.raft.is_stopped() || self.raft.is_governed() || !self.leadership.is_leader() {
            return;
        }
        self.raft.raw.transfer_leader(to.0);
        self.drive(now, out);
    }
}

/// Storage and the state machine.
impl Replica {
    /// The write `id` and all earlier ones are flushed.
    pub fn on_persisted(&mut self, now: BootTime, id: PersistId, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.log.on_persisted(id);
        self.recovery.on_persisted(id, out);
        self.process_writes(now, out);
        self.recovery.record_flushed(&self.raft);
        self.drive(now, out);
    }

    /// A write or flush failed. The replica releases its leadership, and never persists or serves again (B3).
    pub fn on_wal_failed(&mut self, now: BootTime, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.leadership.step_down(&mut self.raft, &mut self.ended, now, StepDown::because("flush error"), out);
        self.raft.mark_wal_failed();
    }

    /// Sets the free space on this node's disks, which is reported to the peers (B5).
    pub fn set_disk_space(&mut self, level: DiskSpace) {
        self.raft.disk_space = level;
    }

    /// The owner's state machine has applied everything up to `index`.
    pub fn on_applied(&mut self, now: BootTime, index: LogIndex, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.log.on_applied(index);
        self.drive(now, out);
    }

    /// Answers `Restore`. `puts` are added to the write that replaces the log by the snapshot.
    pub fn on_restored(&mut self, now: BootTime, index: LogIndex, puts: Puts, out: &mut Effects) {
        if !self.raft.is_stopped() && self.log.on_restored(&self.raft, index, puts) {
            self.write_and_drive(now, out);
        }
    }

    /// Persists key-value pairs of the group, after all earlier writes.
    pub fn persist_pairs(&mut self, now: BootTime, puts: Puts, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.log.queue_write(PersistWrite { puts, ..PersistWrite::default() }, now);
        self.write_and_drive(now, out);
    }

    /// Persists the state machine's checkpoint at `applied` (in `puts`), and drops the entries before it that are no
    /// longer needed. Returns the ID of the write, or `None` if a newer checkpoint or a snapshot has overtaken it.
    ///
    /// # Panics
    /// If the owner has not reported `applied` as applied.
    pub fn compact(&mut self, now: BootTime, applied: LogIndex, puts: Puts, out: &mut Effects) -> Option<PersistId> {
        let transfers = catch_up::snapshot_transfers(&self.raft).filter(|_| self.leadership.is_leader());
        let through = transfers.map(|(_, index)| LogIndex(index)).fold(applied, Ord::min);
        self.compact_through(now, applied, through, puts, out)
    }

    /// Like [`Self::compact`], but keeps the entries after `through`, so that a slightly lagging follower needs no
    /// snapshot. The caller must allow for followers that are being sent a snapshot: see
    /// [`Self::oldest_follower_position`].
    ///
    /// # Panics
    /// If the owner has not reported `applied` as applied.
    pub fn compact_through(
        &mut self,
        now: BootTime,
        applied: LogIndex,
        through: LogIndex,
        puts: Puts,
        out: &mut Effects,
    ) -> Option<PersistId> {
        let id = self.log.compact(&mut self.raft, now, applied, through, puts)?;
        self.write_and_drive(now, out);
        Some(id)
    }

    /// Evicts the oldest cached entries until at most `max_bytes` remain. Entries that are not applied stay.
    pub fn shrink_cache(&mut self, max_bytes: usize) {
        let floor = self.log.cache_floor(&self.raft);
        self.raft.raw.mut_store().shrink(floor, max_bytes);
    }

    /// Answers `Fetch`. `None` means that the entries are compacted, so the follower gets a snapshot.
    pub fn on_entries_fetched(
        &mut self,
        now: BootTime,
        from: LogIndex,
        entries: Option<Vec<Entry>>,
        out: &mut Effects,
    ) {
        if self.raft.is_stopped() {
            return;
        }
        catch_up::on_entries_fetched(&mut self.raft, from, entries);
        self.drive(now, out);
    }

    /// Answers `BuildSnapshot`. `None` means that the snapshot could not be built.
    pub fn on_snapshot_built(&mut self, now: BootTime, to: ReplicaId, image: Option<SnapshotImage>, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        catch_up::on_snapshot_built(&mut self.raft, self.leadership.is_leader(), to, image);
        self.drive(now, out);
    }

    /// The transfer of a snapshot has ended.
    pub fn on_snapshot_sent(&mut self, now: BootTime, to: ReplicaId, ok: bool, out: &mut Effects) {
        if self.raft.is_stopped() {
            return;
        }
        self.raft.raw.report_snapshot(to.0, if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
        self.drive(now, out);
    }
}

/// The rejoin barrier of a suspect replica in a self-electing group (B2).
impl Replica {
    /// All other members have answered this incarnation, and none is suspect. The arguments are the greatest term and
    /// the newest flushed entry among the answers.
    pub fn rejoin(&mut self, max_term: Term, max_flushed: (Term, LogIndex)) {
        self.recovery.rejoin(&self.raft, max_term, max_flushed);
    }

    /// Starts an all-replica recovery: every member has answered every other member's current incarnation, and none has
    /// lost its whole log. `longest_log` is the member with the newest log, which ends at `max_flushed`.
    pub fn start_group_recovery(
        &mut self,
        now: BootTime,
        max_term: Term,
        (longest_log, max_flushed): (ReplicaId, (Term, LogIndex)),
        out: &mut Effects,
    ) {
        if self.recovery.start_group_recovery(&mut self.raft, max_term, longest_log, max_flushed) {
            self.drive(now, out);
        }
    }

    /// Cancels an all-replica recovery, because a member no longer answers.
    pub fn cancel_group_recovery(&mut self) {
        self.recovery.cancel_group_recovery();
    }

    /// No member has ever had a log, so nothing was lost. The replica is trusted once its term is durable.
    pub fn start_new_group(&mut self, now: BootTime, max_term: Term, out: &mut Effects) {
        if self.recovery.start_new_group(&mut self.raft, &mut self.log, now, max_term) {
            self.write_and_drive(now, out);
        }
    }

    /// A peer reports that it has lost data. A leader discards what its earlier incarnations acknowledged.
    pub fn on_peer_data_loss(&mut self, now: BootTime, peer: ReplicaId, incarnation: Incarnation, out: &mut Effects) {
        if self.raft.is_governed() || self.raft.is_stopped() {
            return;
        }
        self.peers.raise_incarnation(peer, incarnation);
        if self.leadership.is_leader() {
            catch_up::reset_progress(&mut self.raft, peer);
        }
        self.drive(now, out);
    }
}
