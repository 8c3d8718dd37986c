//! Routes events, effects of the directory's replica, applied commands and leadership changes to the parts.
//!
//! The decisions are in the parts. This file fixes only the order in which they run.

use quorate_consensus::directory::{Applied, CommandKind};
use quorate_consensus::effect::ReplicaEffect;
use quorate_proto::control::{DiskSpace, Hello, LastHeard, SessionUp};
use quorate_proto::ids::{LogIndex, RaftGroupId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::AuditRecord;
use raft::eraftpb::Entry;

use super::ObserverCore;
use crate::observer::admin::AdminHandler;
use crate::observer::config::replica_of;
use crate::observer::effect::ObserverEffect;
use crate::observer::event::ObserverEvent;
use crate::observer::log::{AppliedCommand, LeadershipChange, Pending};
use crate::observer::nodes::Rejection;

type Effects = Vec<ObserverEffect>;

impl ObserverCore {
    /// Handles one event and appends the resulting effects to `out`.
    pub fn handle(&mut self, now: BootTime, event: ObserverEvent, out: &mut Effects) {
        if self.state.log.is_stopped() {
            return;
        }
        match event {
            ObserverEvent::Tick { wall } => self.on_tick(now, wall, out),
            ObserverEvent::LogDamaged => self.state.cfg.me.log_damaged = true,
            ObserverEvent::Peer(envelope) => self.state.log.receive(now, *envelope, out),
            ObserverEvent::PeerLost(node) => {
                self.state.log.with_replica(|replica, fx| replica.on_peer_disconnected(now, replica_of(node), fx));
            }
            ObserverEvent::Gossip(gossip) => self.on_gossip(now, gossip, out),
            ObserverEvent::Persisted { group, id } => {
                debug_assert_eq!(group, RaftGroupId::DIRECTORY, "an observer hosts one group");
                self.disk.on_flushed(id);
                self.state.log.with_replica(|replica, fx| replica.on_persisted(now, id, fx));
            }
            ObserverEvent::SnapshotSaved { index, .. } => {
                if self.state.log.on_snapshot_saved(now, index, out) {
                    self.sessions.push_assignments(&mut self.state.context(now, out));
                }
            }
            ObserverEvent::DiskSpaceMeasured(disks) => {
                self.disk.on_space_measured(&mut self.state.context(now, out), &disks)
            }
            ObserverEvent::SessionOpened { session } => self.sessions.open(session),
            ObserverEvent::Session { session, message } => self.on_session_message(now, session, *message, out),
            ObserverEvent::SessionClosed { session } => {
                let ctx = &mut self.state.context(now, out);
                if let Some(node) = self.sessions.on_closed(ctx, session) {
                    self.controller.on_node_disconnected(ctx, node);
                }
                self.controller.forget_session(session);
            }
            ObserverEvent::MemberStreamOpened { stream, principal } => {
                self.groups.on_stream_opened(&mut self.state.context(now, out), &self.sessions, stream, &principal);
            }
            ObserverEvent::MemberHeartbeat { stream, heartbeat } => {
                self.groups.on_heartbeat(&mut self.state.context(now, out), stream, *heartbeat);
            }
            ObserverEvent::MemberStreamClosed { stream, timed_out } => {
                self.groups.on_stream_closed(&mut self.state.context(now, out), stream, timed_out);
            }
            ObserverEvent::ExitNotice { ticket, notice } => {
                let ctx = &mut self.state.context(now, out);
                self.exit_notices.on_notice(ctx, ticket, &notice, |ctx, death| self.controller.on_exit(ctx, death));
            }
            ObserverEvent::Admin { ticket, caller, request } => {
                let Self { state, controller, sessions, disk, rejoin, groups, .. } = self;
                let mut admin = AdminHandler { controller, sessions, disk, rejoin, reset_plans: groups.plans() };
                admin.handle(&mut state.context(now, out), ticket, caller, request);
            }
            ObserverEvent::Denial(denial) => {
                let node = self.state.audit_name();
                self.state.context(now, out).queue_denial(AuditRecord { node, ..*denial });
            }
            ObserverEvent::RoutesPushed { version } => self.controller.on_routes_pushed(version, now),
        }
        self.drive_log(now, out);
    }

    // Timers and gossip.

    fn on_tick(&mut self, now: BootTime, wall: LogTime, out: &mut Effects) {
        self.state.clock.observe(self.state.cfg.node(), wall, now);
        let ctx = &mut self.state.context(now, out);
        self.disk.on_tick(ctx);
        if now >= self.next_round || self.disk.is_stalled() {
            self.leader_transfer.transfer_if_unfit(ctx, &self.disk, &self.rejoin);
        }
        ctx.with_replica(|replica, fx| replica.tick(now, fx));
        self.drive_log(now, out);
        if now < self.next_round {
            return;
        }
        self.next_round = now + self.state.cfg.timing.arbiter_tick;
        self.send_gossip(now, wall, out);
        if self.is_leading() {
            self.leader_round(now, out);
        }
    }

    fn send_gossip(&mut self, now: BootTime, wall: LogTime, out: &mut Effects) {
        let nodes = self.view().contact_ages(self.directory(), now);
        self.advance_rejoin(now, out);
        let accepted = self.directory().time_accepted();
        out.extend(self.state.steady.advance(&self.state.clock, accepted, now).map(ObserverEffect::SaveSteadyTime));
        let (rejoin_info, steady) = (self.rejoin.own_status(&self.state), self.state.steady.own(now));
        let denials = if self.is_leading() { Vec::new() } else { self.state.context(now, out).next_denials() };
        out.push(ObserverEffect::Gossip(LastHeard {
            observer: self.info(),
            wall,
            steady_time: steady,
            nodes,
            rejoin: rejoin_info,
            denials,
        }));
    }

    fn on_gossip(&mut self, now: BootTime, mut gossip: LastHeard, out: &mut Effects) {
        let from = gossip.observer.node;
        if !self.state.cfg.members.contains(&from) || from == self.state.cfg.node() {
            return;
        }
        self.state.clock.observe(from, gossip.wall, now);
        self.state.steady.observe(from, gossip.steady_time, now);
        if self.rejoin.on_gossip(&mut self.state.context(now, out), &gossip) {
            self.advance_rejoin(now, out);
        }
        let (ctx, denials) = (&mut self.state.context(now, out), std::mem::take(&mut gossip.denials));
        if ctx.is_leading() {
            denials.into_iter().for_each(|denial| ctx.queue_denial(denial));
        }
        self.controller.on_gossip(ctx, gossip);
    }

    fn advance_rejoin(&mut self, now: BootTime, out: &mut Effects) {
        if self.rejoin.advance(&mut self.state.context(now, out)) {
            self.drive_log(now, out);
            self.rejoin.report_progress(&mut self.state.context(now, out));
        }
    }

    /// The leader's periodic work. It also retries whatever an event could not complete (protocol S3).
    fn leader_round(&mut self, now: BootTime, out: &mut Effects) {
        for session in self.sessions.tickets() {
            self.register(now, session, out);
        }
        let ctx = &mut self.state.context(now, out);
        self.controller.on_round(ctx);
        self.groups.on_round(ctx);
        self.grace_timers.on_round(ctx);
        self.store_recorder.on_round(ctx);
        self.initial_admin.on_round(ctx, &self.sessions);
        self.controller.record_outages(ctx);
        // Strangers must not use up the space that is kept for the protocol's own commands (protocol B5).
        let denials = ctx.next_denials();
        if !denials.is_empty() && self.disk.space_level() != DiskSpace::Full {
            ctx.propose(CommandKind::Audit(denials), Pending::Detached);
        }
    }

    // Sessions with data nodes.

    fn on_session_message(&mut self, now: BootTime, session: Ticket, message: SessionUp, out: &mut Effects) {
        let ctx = &mut self.state.context(now, out);
        match (message, self.sessions.identity(session)) {
            (SessionUp::Hello(hello), _) => self.on_hello(now, session, hello, out),
            (_, None) => self.reject(now, session, Rejection::retryable("hello expected".to_owned()), out),
            (SessionUp::Heartbeat(heartbeat), Some((node, _))) => {
                self.controller.on_heartbeat(ctx, session, node, heartbeat);
            }
            (SessionUp::Lease(request), _) => self.controller.on_lease_request(ctx, &self.sessions, session, request),
            (
                SessionUp::Release { group, replica, term, for_fence, flush_stall: flush_stalled_for },
                Some((node, _)),
            ) => {
                if !flush_stalled_for.is_zero() {
                    ctx.view_mut().record_flush_stall(group, term, now - flush_stalled_for);
                }
                self.controller.on_release(ctx, node, (group, replica, term), for_fence);
            }
            (SessionUp::RequestPermit { group, .. }, _) => self.controller.on_permit_request(ctx, group),
            (SessionUp::Directory(snapshot), _) => self.sessions.on_cached_directory(ctx, session, &snapshot),
            (SessionUp::Denial(denial), Some((node, _))) => {
                ctx.queue_denial(AuditRecord { node: format!("node {}", node.get()), ..*denial });
            }
            (SessionUp::FailoverTimings(timings), _) => self.controller.on_election_timings(ctx, timings),
        }
    }

    fn on_hello(&mut self, now: BootTime, session: Ticket, hello: Hello, out: &mut Effects) {
        let ctx = &mut self.state.context(now, out);
        if let Err(rejection) = self.registrar.admit(ctx, &hello) {
            self.reject(now, session, rejection, out);
            return;
        }
        if let Some(replaced) = self.sessions.welcome(ctx, session, hello) {
            self.controller.forget_session(replaced);
        }
        if self.is_leading() {
            self.register(now, session, out);
        }
        self.sessions.push_assignments(&mut self.state.context(now, out));
    }

    fn register(&mut self, now: BootTime, session: Ticket, out: &mut Effects) {
        if let Err(rejection) = self.registrar.register(&mut self.state.context(now, out), &self.sessions, session) {
            self.reject(now, session, rejection, out);
        }
    }

    fn reject(&mut self, now: BootTime, session: Ticket, rejection: Rejection, out: &mut Effects) {
        self.sessions.reject(&mut self.state.context(now, out), session, rejection);
        self.controller.forget_session(session);
    }

    // The directory's log.

    /// Executes the replica's effects and handles leadership changes, until neither is left.
    fn drive_log(&mut self, now: BootTime, out: &mut Effects) {
        loop {
            while let Some(effect) = self.state.log.next_effect() {
                self.on_replica_effect(now, effect, out);
                if self.state.log.is_stopped() {
                    return;
                }
            }
            match self.state.log.poll_leadership(out) {
                Some(LeadershipChange::Gained) => self.on_leadership_gained(now, out),
                Some(LeadershipChange::Lost) => self.on_leadership_lost(now, out),
                None => {}
            }
            if !self.state.log.has_queued_effects() {
                break;
            }
        }
    }

    fn on_replica_effect(&mut self, now: BootTime, effect: ReplicaEffect, out: &mut Effects) {
        let log = &mut self.state.log;
        match effect {
            ReplicaEffect::Persist(write) => {
                self.disk.on_write(write.id, now);
                out.push(ObserverEffect::Persist(write));
            }
            ReplicaEffect::Send { class, envelope } => log.send(now, class, envelope, out),
            ReplicaEffect::Apply(entries) => self.apply(now, entries, out),
            ReplicaEffect::Restore { index, data, term } => log.restore(index, term, data, out),
            // All entries after the snapshot are cached, so these are compacted. The follower gets the snapshot.
            ReplicaEffect::Fetch { from, .. } => {
                log.with_replica(|replica, fx| replica.on_entries_fetched(now, from, None, fx));
            }
            ReplicaEffect::BuildSnapshot { to } => log.build_snapshot(now, to),
            ReplicaEffect::ReadReady { read, index } => self.controller.on_read_index(read, Some(index)),
            ReplicaEffect::ReadFailed { read } => self.controller.on_read_index(read, None),
            // The log contradicts those of the other observers. Restart, and rejoin with an untrusted log.
            ReplicaEffect::Quarantine(reason) => {
                log.stop(
                    ObserverEffect::Restart {
                        above_incarnation: self.state.cfg.incarnation(),
                        suspect_reason: Some(reason),
                    },
                    out,
                );
            }
            ReplicaEffect::Note(note) => out.push(ObserverEffect::Note(note)),
            // Leadership is polled after every event. The other effects concern only partitions.
            ReplicaEffect::RoleChanged { .. }
            | ReplicaEffect::ServeUntil(_)
            | ReplicaEffect::Released { .. }
            | ReplicaEffect::RequestPermit
            | ReplicaEffect::ReportNow => {}
        }
        self.controller.answer_renewals(&mut self.state.context(now, out), &self.sessions);
    }

    fn apply(&mut self, now: BootTime, entries: Vec<Entry>, out: &mut Effects) {
        let (version, topology) = (self.directory().version(), self.directory().topology_version());
        let policy = self.directory().access_policy().version();
        let Some(last) = entries.last().map(|entry| LogIndex(entry.index)) else { return };
        for entry in entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            match self.state.log.decode_or_skip(entry) {
                Ok(None) => {}
                Ok(Some(command)) => {
                    let applied = self.state.apply(now, (index, term), command);
                    self.on_applied(now, applied, out);
                }
                Err(error) => {
                    self.state.log.stop(ObserverEffect::Fatal(format!("directory log {index}: {error}")), out);
                    return;
                }
            }
        }
        if self.directory().topology_version() != topology || self.directory().access_policy().version() != policy {
            self.sessions.push_assignments(&mut self.state.context(now, out));
        }
        if self.directory().version() != version {
            out.push(ObserverEffect::DirectoryChanged { version: self.directory().version() });
        }
        self.state.log.finish_apply(now, last, out);
    }

    fn on_applied(&mut self, now: BootTime, command: AppliedCommand, out: &mut Effects) {
        let ctx = &mut self.state.context(now, out);
        self.controller.track_failovers(ctx, &command);
        if !ctx.is_leading() {
            return;
        }
        match command.result {
            Ok(Applied::Rebuilt) => {
                self.sessions.compare_directories(ctx.directory());
                ctx.inherit_leases();
                self.leader_round(now, out);
            }
            Ok(applied) => self.controller.on_applied(ctx, &self.sessions, command.subject, &applied),
            Err(refusal) => self.on_command_refused(now, refusal, command.pending.as_ref(), out),
        }
        if let Some(pending) = command.pending {
            self.on_proposal_settled(now, &pending, out);
        }
    }

    fn on_command_refused(&mut self, now: BootTime, refusal: Refusal, pending: Option<&Pending>, out: &mut Effects) {
        let ctx = &mut self.state.context(now, out);
        match pending {
            Some(Pending::Admin(ticket)) => ctx.refuse_admin(*ticket, refusal),
            // A newer incarnation keeps its session, and is registered in the next round.
            Some(Pending::Register(node, incarnation)) => {
                if let Some((session, hello)) = self.sessions.of_process(&ctx.view, *node, *incarnation) {
                    let rejection = Rejection::of_registration(ctx, hello, &refusal);
                    self.reject(now, session, rejection, out);
                }
            }
            _ if ctx.directory().cluster() != ctx.cfg.cluster => ctx.stop(ObserverEffect::Fatal(refusal.to_string())),
            _ => {}
        }
    }

    /// Handles a proposal of this observer that has been applied, successfully or not.
    fn on_proposal_settled(&mut self, now: BootTime, pending: &Pending, out: &mut Effects) {
        let ctx = &mut self.state.context(now, out);
        self.controller.on_proposal_settled(pending);
        match pending {
            Pending::Register(node, _) => self.registrar.on_proposal_settled(*node),
            Pending::ConsumerGroup(group) => self.groups.on_proposal_settled(ctx, group),
            Pending::Admin(ticket) if !ctx.has_answered_admin(*ticket) => ctx.answer_admin(*ticket),
            Pending::Permits { death: Some(process), .. } => self.exit_notices.on_death_logged(ctx, *process),
            _ => {}
        }
    }

    // Leadership.

    fn on_leadership_gained(&mut self, now: BootTime, out: &mut Effects) {
        let ctx = &mut self.state.context(now, out);
        self.grace_timers.reset();
        self.sessions.compare_directories(ctx.directory());
        ctx.inherit_leases();
        if ctx.directory().cluster() != ctx.cfg.cluster {
            ctx.propose(CommandKind::Bootstrap(ctx.cfg.cluster), Pending::Detached);
        }
        self.controller.on_leadership_gained(ctx, &self.sessions);
        self.leader_round(now, out);
    }

    /// The next leader may still commit this observer's proposals, so their outcome is reported as unknown.
    fn on_leadership_lost(&mut self, now: BootTime, out: &mut Effects) {
        let admin_requests = self.state.log.abandon_proposals();
        let ctx = &mut self.state.context(now, out);
        self.controller.on_leadership_lost(ctx);
        self.groups.on_leadership_lost(ctx);
        self.registrar.on_leadership_lost();
        for ticket in admin_requests {
            let refusal = ctx.not_leader("topic").with_unknown_outcome();
            ctx.refuse_admin(ticket, refusal);
        }
        self.exit_notices.on_leadership_lost(ctx);
    }
}
