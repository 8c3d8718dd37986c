//! [`Replica`], which routes events between the parts of a replica.
//!
//! `events.rs` has the methods that change a replica, and `queries.rs` those that read it. Nearly every event ends in
//! `Replica::drive`, which leaves no `Ready` behind. So raft-rs's rule (no `step` between `ready` and `advance`) holds
//! by construction.
//!
//! Order of the effects within one call:
//! 1. the end of a leadership (`ServeUntil(0)`, failed reads, `Released`, `RoleChanged`), before anything that lets
//!    another replica lead (protocol F1);
//! 2. a leader's messages, before its own write (W2);
//! 3. the write, and all other messages only after its flush (W1);
//! 4. `Apply`, up to the commit index.

mod events;
mod queries;

use std::fmt;

use quorate_proto::ids::{LogIndex, PermitEpoch};
use quorate_proto::time::BootTime;
use raft::eraftpb::Message;
use raft::StateRole;

use super::changes::{ChangeTracker, ReportFlags};
use super::config::{Quarantine, ReplicaConfig};
use super::disk_space::PeerDiskSpace;
use super::election::campaign::{Campaign, CampaignHandler};
use super::election::gate::VoteGate;
use super::election::timer::ElectionTimer;
use super::election::voter::VoteHandler;
use super::follower::{Follower, FollowerHandler};
use super::leadership::ended::EndedLeaderships;
use super::leadership::fence::Leadership;
use super::log::catch_up::{self, CatchUpTimeouts};
use super::log::pipeline::LogPipeline;
use super::outbound::Outbound;
use super::peers::Peers;
use super::quiescence::{Heartbeat, Quiescence};
use super::raft_node::{Effects, RaftNode};
use super::recovery::Recovery;
use crate::effect::{RecoveredLog, ReplicaEffect};

/// One replica of a Raft group.
///
/// The `now` of every method must be read *after* the event was dequeued (protocol V2). Effects are pushed in the order
/// in which the owner must execute them.
pub struct Replica {
    raft: RaftNode,
    log: LogPipeline,
    catch_up: CatchUpTimeouts,
    timer: ElectionTimer,
    gate: VoteGate,
    campaign: Campaign,
    leadership: Leadership,
    ended: EndedLeaderships,
    follower: Follower,
    recovery: Recovery,
    peers: Peers,
    peer_disk_space: PeerDiskSpace,
    quiescence: Quiescence,
    changes: ChangeTracker,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("group", &self.raft.cfg.group)
            .field("me", &self.me())
            .field("role", &self.role())
            .field("term", &self.term())
            .field("leader", &self.leader())
            .field("last", &self.last_index())
            .field("committed", &self.committed())
            .field("applied", &self.log.applied())
            .finish_non_exhaustive()
    }
}

impl Replica {
    /// Starts a replica from its recovered log. The first [`Self::tick`] emits the committed entries after
    /// `restored.applied`.
    ///
    /// # Errors
    /// [`Quarantine`] if the log is inconsistent or would make raft-rs panic.
    pub fn new(cfg: ReplicaConfig, restored: RecoveredLog, now: BootTime) -> Result<Self, Quarantine> {
        let applied = restored.applied.0;
        let raft = RaftNode::new(cfg, restored)?;
        Ok(Self {
            log: LogPipeline::new(&raft, applied),
            catch_up: CatchUpTimeouts::new(now),
            timer: ElectionTimer::new(&raft, now),
            gate: VoteGate::default(),
            campaign: Campaign::default(),
            leadership: Leadership::default(),
            ended: EndedLeaderships::default(),
            follower: Follower::default(),
            recovery: Recovery::new(&raft),
            peers: Peers::default(),
            peer_disk_space: PeerDiskSpace::default(),
            quiescence: Quiescence::default(),
            changes: ChangeTracker::new(&raft),
            raft,
        })
    }

    /// Turns everything that raft-rs has pending into effects.
    fn drive(&mut self, now: BootTime, out: &mut Effects) {
        self.quiescence.wake();
        if self.raft.is_stopped() {
            return;
        }
        loop {
            self.sync_role(now, out);
            self.leadership.start_reads(&mut self.raft);
            if self.raft.raw.has_ready() {
                self.handle_ready(now, out);
                self.process_writes(now, out);
            } else if !self.log.emit_apply(&mut self.raft, out) {
                break;
            }
        }
        self.log.advance_raft_applied(&mut self.raft);
        if self.recovery.check_caught_up(&mut self.raft, &mut self.log, now, out) {
            self.write_and_drive(now, out);
        }
        catch_up::emit_requests(&mut self.raft, self.leadership.is_leader(), out);
        let floor = self.log.cache_floor(&self.raft);
        self.raft.raw.mut_store().evict(floor);
        out.extend(self.publish_deadline(now).map(ReplicaEffect::ServeUntil));
        let flags = ReportFlags {
            leader: self.leader(),
            fenced: self.leadership.is_fenced(&self.raft, now),
            has_lease: self.leadership.lease_end(&self.raft) > now,
            leader_silent: self.is_leader_silent(now),
        };
        self.changes.update_flags(&self.raft, flags, out);
    }

    /// [`Self::drive`], after a write was queued outside a `Ready`.
    fn write_and_drive(&mut self, now: BootTime, out: &mut Effects) {
        self.process_writes(now, out);
        self.drive(now, out);
    }

    /// Tells the parts about changes of raft-rs's role, term and leader.
    fn sync_role(&mut self, now: BootTime, out: &mut Effects) {
        self.leadership.end_if_deposed(&self.raft, &mut self.ended, now, out);
        if self.raft.state() == StateRole::Leader && !self.leadership.is_leader() {
            let permit = self.campaign.permit();
            self.recovery.on_elected(&self.raft, permit, out);
            self.gate.record_winner(self.raft.term(), permit.map_or(PermitEpoch::ZERO, |permit| permit.epoch));
            self.leadership.begin(&self.raft, now, permit, self.campaign.grants(), out);
            self.timer.cancel_permit_request();
        }
        let Some(change) = self.changes.role_change(&self.raft) else { return };
        if change.loses_reads {
            self.leadership.reads_mut().fail_all(out);
        }
        self.campaign.on_role_change(self.raft.state());
        self.timer.draw_timeout(&self.raft);
        out.extend(change.effect);
    }

    fn handle_ready(&mut self, now: BootTime, out: &mut Effects) {
        let mut ready = self.raft.raw.ready();
        self.send(now, now, ready.take_messages(), out);
        for state in ready.take_read_states() {
            self.leadership.reads_mut().confirmed(&state.request_ctx, LogIndex(state.index), out);
        }
        self.log.on_ready(&mut self.raft, ready, now, out);
    }

    /// Emits the queued writes, and sends the messages whose writes are flushed.
    fn process_writes(&mut self, now: BootTime, out: &mut Effects) {
        self.log.emit_writes(out);
        while let Some((messages, ready_at)) = self.log.complete_next(&mut self.raft) {
            self.send(now, ready_at, messages, out);
        }
    }

    fn send(&mut self, now: BootTime, ready_at: BootTime, messages: Vec<Message>, out: &mut Effects) {
        for message in messages {
            if let Some((class, envelope)) = self.outbound().wrap(now, ready_at, message) {
                out.push(ReplicaEffect::Send { class, envelope });
            }
        }
    }

    fn publish_deadline(&mut self, now: BootTime) -> Option<BootTime> {
        self.leadership.publish_deadline(&self.raft, self.log.applied(), now)
    }

    /// Enters the fast path for repetitions of `heartbeat`, if no part has work left.
    fn try_quiesce(&mut self, now: BootTime, heartbeat: Heartbeat) {
        let announces_release = self.leadership.release_to_announce(&self.raft, now).is_some();
        // A response must not overtake a write (W1).
        if self.log.is_idle(&self.raft) && !self.recovery.has_catch_up_target() && !announces_release {
            self.quiescence.remember(&self.raft, &self.follower, heartbeat);
        }
    }

    /// Stops the replica for good, instead of crashing the node in a loop (M3).
    fn quarantine(&mut self, reason: String, out: &mut Effects) {
        self.leadership.abort(out);
        self.raft.mark_quarantined();
        out.push(ReplicaEffect::Quarantine(reason));
        out.push(ReplicaEffect::ReportNow);
    }

    /// An election cannot wait until a contradiction of this log is confirmed, so it counts as confirmed. Returns true
    /// if the replica was quarantined.
    fn quarantine_if_contradicted(&mut self, out: &mut Effects) -> bool {
        let Some(reason) = self.follower.open_contradiction() else { return false };
        self.quarantine(reason.to_owned(), out);
        true
    }
}

/// Handlers, each of which borrows the parts that it needs for one event.
impl Replica {
    fn vote_handler(&mut self) -> VoteHandler<'_> {
        let Self { raft, gate, campaign, leadership, ended, recovery, peers, .. } = self;
        VoteHandler { raft, gate, campaign, leadership, ended, recovery, peers }
    }

    fn campaign_handler(&mut self, now: BootTime) -> CampaignHandler<'_> {
        let Self { campaign, raft, gate, ended, recovery, leadership, log, .. } = self;
        let (is_suspect, is_leader, is_installing) =
            (recovery.is_suspect(), leadership.is_leader(), log.is_installing());
        CampaignHandler { campaign, raft, gate, ended, is_suspect, is_leader, is_installing, now }
    }

    fn follower_handler(&mut self) -> FollowerHandler<'_> {
        let Self { follower, raft, gate, recovery, timer, ended, leadership, log, .. } = self;
        let (leading_term, is_installing) = (leadership.term(), log.is_installing());
        FollowerHandler { follower, raft, gate, recovery, timer, ended, leading_term, is_installing }
    }

    fn outbound(&mut self) -> Outbound<'_> {
        let Self { raft, leadership, ended, campaign, gate, follower, peer_disk_space, .. } = self;
        Outbound { raft, leadership, ended, campaign, gate, follower, disk_space: peer_disk_space }
    }
}
