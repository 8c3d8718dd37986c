//! The observer leader's control of partitions. [`Controller`] connects these parts:
//!
//! - `elections`: proposes and distributes the permits that the arbiter chooses, and logs releases.
//! - `leases`: grants and renews leases.
//! - `handoffs`: planned leadership transfers.
//! - `repairs`: replaces lost replicas and drives membership changes.
//! - `scaling`: drives rebalances and removals of nodes, and keeps the leaders even.
//! - `scan`: chooses the partitions that a round examines.
//!
//! It also feeds the records in `outages`. All of this is soft state: a new observer leader starts from the directory.

mod elections;
mod handoffs;
mod leases;
mod repairs;
mod scaling;
mod scan;

use std::collections::BTreeSet;

use quorate_proto::control::{FailoverTimings, Heartbeat, LastHeard, LeaseRequest, LeaseVerdict, Permit};
use quorate_proto::ids::{DirectoryVersion, LogIndex, NodeId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::time::BootTime;

use self::elections::Elections;
pub use self::handoffs::{HandoffRequest, Handoffs, HANDOFF_TIMEOUT};
use self::leases::Leases;
use self::repairs::Repairs;
pub use self::repairs::REQUESTED_BY_OPERATOR;
use quorate_consensus::directory::{Applied, CommandKind, Death};
use quorate_consensus::effect::ReadId;

use self::scaling::{Movers, Scaler};
use self::scan::ScanSchedule;
use super::context::Context;
use super::log::{AppliedCommand, Pending, Subject};
use super::nodes::{acknowledge_heartbeat, Sessions};
use super::outages::{Failovers, RecordBuilder, Stalls};
use crate::arbiter::{Arbiter, DecisionInputs};
use crate::balance::Layout;

/// Keeps every partition led and fully replicated.
#[derive(Debug, Default)]
pub struct Controller {
    elections: Elections,
    leases: Leases,
    handoffs: Handoffs,
    repairs: Repairs,
    scaler: Scaler,
    scan: ScanSchedule,
    failovers: Failovers,
    stalls: Stalls,
}

impl Controller {
    pub fn arbiter(&self) -> &Arbiter {
        self.elections.arbiter()
    }

    pub fn handoffs(&self) -> &Handoffs {
        &self.handoffs
    }

    /// The placement from which a rebalance, or a removal of the nodes `leaving`, would start.
    pub fn layout(&self, inputs: &DecisionInputs<'_>, leaving: &BTreeSet<NodeId>) -> Layout {
        scaling::layout(inputs, leaving, &self.handoffs, &self.repairs)
    }

    /// What the running rebalance or removal waits for.
    pub fn scaling_waits_for(&self) -> &str {
        self.scaler.waits_for()
    }

    // Leadership and rounds.

    pub fn on_leadership_gained(&mut self, ctx: &mut Context<'_>, sessions: &Sessions) {
        self.elections = Elections::default();
        self.handoffs = Handoffs::default();
        self.repairs = Repairs::default();
        self.scaler = Scaler::default();
        self.scan = ScanSchedule::default();
        self.failovers.on_leadership_gained(ctx.now);
        self.leases.replay_early_requests(ctx, sessions, self.elections.arbiter());
    }

    pub fn on_leadership_lost(&mut self, ctx: &mut Context<'_>) {
        self.failovers.on_leadership_lost();
        self.leases.on_leadership_lost();
        self.handoffs.on_leadership_lost(ctx);
    }

    /// The periodic check of the partitions (protocol S3).
    pub fn on_round(&mut self, ctx: &mut Context<'_>) {
        self.handoffs.expire(ctx, &mut self.elections, &mut self.failovers);
        let full_scan = self.scan.next_is_full(&ctx.inputs());
        let unsettled = |group: &RaftGroupId| {
            !self.arbiter().has_healthy_leader(*group) || ctx.lease_table.is_expired(*group, ctx.now)
        };
        let groups = ctx.directory().partitions().keys().copied().filter(|group| full_scan || unsettled(group));
        let groups = groups.collect();
        self.examine(ctx, groups);
        if full_scan {
            self.handoffs.begin_automatic(ctx, &mut self.elections);
            self.repairs.on_full_scan(ctx, &mut self.handoffs, &mut self.elections);
            let Self { handoffs, elections, repairs, .. } = self;
            self.scaler.on_full_scan(ctx, &mut Movers { handoffs, elections, repairs });
        }
    }

    /// Proposes the permits that are due. A handoff in progress is left alone until it times out (protocol H2).
    fn examine(&mut self, ctx: &mut Context<'_>, mut groups: Vec<RaftGroupId>) {
        let inputs = ctx.inputs();
        groups.retain(|group| !self.handoffs.is_on_track(&inputs, *group));
        self.elections.examine(ctx, &groups);
    }

    // Messages from data nodes and other observers.

    pub fn on_heartbeat(&mut self, ctx: &mut Context<'_>, session: Ticket, node: NodeId, heartbeat: Heartbeat) {
        let (now, seq, sent, draining) = (ctx.now, heartbeat.seq, heartbeat.sent, heartbeat.draining);
        let mut reported: Vec<RaftGroupId> =
            if ctx.is_leading() { heartbeat.reports.iter().map(|report| report.group).collect() } else { Vec::new() };
        let known = ctx.view.node(node);
        let links_changed =
            heartbeat.shard.is_primary() && known.is_some_and(|known| known.degraded_peers != heartbeat.degraded_peers);
        self.stalls.on_heartbeat((node, known.map(|known| known.incarnation).unwrap_or_default()), &heartbeat, now);
        let changed = ctx.view_mut().on_heartbeat(node, heartbeat, now);
        let cannot_drain = draining && ctx.is_leading() && self.handoffs.cannot_drain(&ctx.inputs(), node);
        acknowledge_heartbeat(ctx, session, (seq, sent), cannot_drain);
        if ctx.is_leading() {
            self.elections.mark_changed(&changed);
            reported.retain(|group| !self.arbiter().has_healthy_leader(*group));
            self.examine(ctx, reported);
            if draining || links_changed {
                self.handoffs.begin_automatic(ctx, &mut self.elections);
            }
        }
    }

    /// Merges another observer's gossip into the view, and examines all partitions if the set of suspects changes.
    pub fn on_gossip(&mut self, ctx: &mut Context<'_>, gossip: LastHeard) {
        let now = ctx.now;
        let before = ctx.view.suspects(ctx.directory(), now);
        ctx.view_mut().on_gossip(gossip, now);
        if ctx.is_leading() && ctx.view.suspects(ctx.directory(), now) != before {
            let groups = ctx.directory().partitions().keys().copied().collect();
            self.examine(ctx, groups);
        }
    }

    pub fn on_node_disconnected(&mut self, ctx: &Context<'_>, node: NodeId) {
        if ctx.is_leading() {
            self.elections.mark_changed(&ctx.directory().groups_on(node));
        }
    }

    pub fn on_permit_request(&mut self, ctx: &mut Context<'_>, group: RaftGroupId) {
        if ctx.is_leading() {
            self.elections.mark_changed(&[group]);
            self.examine(ctx, vec![group]);
        }
    }

    /// See [`Elections::on_release`].
    pub fn on_release(
        &mut self,
        ctx: &mut Context<'_>,
        node: NodeId,
        leadership: (RaftGroupId, ReplicaId, Term),
        for_fence: bool,
    ) {
        self.elections.on_release(ctx, node, leadership, for_fence);
    }

    /// See [`Elections::propose_death`].
    pub fn on_exit(&mut self, ctx: &mut Context<'_>, death: Death) -> bool {
        self.elections.propose_death(ctx, death)
    }

    /// Begins a handoff that an operator has requested.
    pub fn begin_handoff(&mut self, ctx: &mut Context<'_>, (permit, to): (Permit, NodeId), request: HandoffRequest) {
        self.handoffs.begin(ctx, &mut self.elections, vec![(permit, to)], Some(request));
    }

    // Leases.

    pub fn on_lease_request(
        &mut self,
        ctx: &mut Context<'_>,
        sessions: &Sessions,
        session: Ticket,
        request: LeaseRequest,
    ) {
        self.leases.on_request(ctx, sessions, self.elections.arbiter(), session, request);
    }

    /// See [`Leases::on_read_index`].
    pub fn on_read_index(&mut self, read: ReadId, index: Option<LogIndex>) {
        self.leases.on_read_index(read, index);
    }

    pub fn answer_renewals(&mut self, ctx: &mut Context<'_>, sessions: &Sessions) {
        self.leases.answer_renewals(ctx, sessions, self.elections.arbiter());
    }

    pub fn forget_session(&mut self, session: Ticket) {
        self.leases.forget_session(session);
    }

    // Applied commands.

    /// Reacts to a command that was applied successfully. Leader only.
    pub fn on_applied(&mut self, ctx: &mut Context<'_>, sessions: &Sessions, subject: Subject, applied: &Applied) {
        match (subject, applied) {
            (Subject::Lease { group, term, .. }, Applied::LeaseGranted(lease)) => {
                ctx.extend_lease(group);
                if let Some(node) = ctx.directory().partition(group).and_then(|p| p.node_of(lease.replica)) {
                    self.failovers.on_lease(group, node, *lease, ctx.directory().version(), ctx.now);
                }
                self.handoffs.on_lease_granted(ctx, &mut self.elections, &mut self.failovers, group, *lease);
                self.leases.answer_grant(ctx, sessions, (group, term), LeaseVerdict::Granted);
            }
            (Subject::Lease { group, term, .. }, _) => {
                self.leases.answer_grant(ctx, sessions, (group, term), LeaseVerdict::Superseded);
            }
            (Subject::Release(group), Applied::Released) => {
                if !self.handoffs.is_on_track(&ctx.inputs(), group) {
                    self.elections.mark_urgent(group);
                }
                self.examine(ctx, vec![group]);
            }
            (Subject::Death(node), Applied::DeathRecorded) => self.on_death_applied(ctx, node),
            (_, Applied::Registered { node, died }) => {
                if died.is_some() {
                    self.on_death_applied(ctx, *node);
                }
                let groups = ctx.directory().groups_on(*node);
                self.elections.mark_changed(&groups);
                self.examine(ctx, groups);
            }
            (_, Applied::Permits { died, issued }) => self.on_permits_applied(ctx, died.map(|(node, _)| node), issued),
            (_, Applied::LeaderPlacementChanged) => self.handoffs.begin_automatic(ctx, &mut self.elections),
            (_, Applied::TopicChanged) => self.elections.forget_purged(ctx.directory()),
            _ => {}
        }
    }

    fn on_permits_applied(&mut self, ctx: &mut Context<'_>, died: Option<NodeId>, issued: &[Permit]) {
        if let Some(node) = died {
            self.record_death(ctx, node);
        }
        for permit in issued {
            let handoff = self.handoffs.failover_of(permit, ctx.now);
            let election = self.elections.on_permit_applied(&ctx.inputs(), permit);
            for suspicion in handoff.into_iter().chain(election) {
                self.failovers.on_permit(permit, suspicion, ctx.directory(), ctx.now);
            }
        }
        elections::send_permits(ctx, issued);
        if let Some(node) = died {
            self.on_death_applied(ctx, node);
        }
    }

    fn on_death_applied(&mut self, ctx: &mut Context<'_>, node: NodeId) {
        let groups = self.elections.on_death_applied(&ctx.inputs(), node);
        self.examine(ctx, groups);
        self.record_death(ctx, node);
    }

    pub fn on_proposal_settled(&mut self, pending: &Pending) {
        match pending {
            Pending::Permits { groups, .. } => self.elections.on_permits_settled(groups),
            Pending::Release(replica, term) => self.elections.on_release_settled(*replica, *term),
            Pending::MembershipChange(group) => self.repairs.on_proposal_settled(*group),
            Pending::Scaling => self.scaler.on_proposal_settled(),
            Pending::Detached | Pending::Register(..) | Pending::Admin(_) | Pending::ConsumerGroup(_) => {}
        }
    }

    // Outage records.

    /// Follows failovers in the log. Runs on every observer, because the leader may die before it has recorded one.
    pub fn track_failovers(&mut self, ctx: &Context<'_>, command: &AppliedCommand) {
        match (command.subject, &command.result) {
            (Subject::Failover { group, new_term }, _) => self.failovers.on_recorded(group, new_term),
            (Subject::Lease { group, previous: Some(previous), .. }, Ok(Applied::LeaseGranted(lease)))
                if !ctx.is_leading() || !self.failovers.is_tracking(group) =>
            {
                self.failovers.infer_from_leases(&ctx.inputs(), group, previous, *lease);
            }
            _ => {}
        }
    }

    /// Notes the time of the node's death in the failovers of the partitions that it led.
    fn record_death(&mut self, ctx: &Context<'_>, node: NodeId) {
        for group in ctx.directory().groups_on(node) {
            let suspicion =
                self.arbiter().suspicion(group).filter(|s| s.old_leader.is_some_and(|was| was.node == node));
            if let Some(suspicion) = suspicion {
                self.failovers.on_death(group, suspicion, ctx.directory(), ctx.now);
            }
        }
    }

    pub fn on_election_timings(&mut self, ctx: &mut Context<'_>, timings: FailoverTimings) {
        self.failovers.on_election_timings(timings);
        self.record_outages(ctx);
    }

    pub fn on_routes_pushed(&mut self, version: DirectoryVersion, now: BootTime) {
        self.failovers.on_routes_pushed(version, now);
    }

    /// Proposes the records of the failovers and stalls that have ended.
    pub fn record_outages(&mut self, ctx: &mut Context<'_>) {
        if !ctx.is_leading() {
            return;
        }
        for group in self.elections.take_withdrawn() {
            self.failovers.withdraw(group, ctx.now);
        }
        let (directory, view, time, now) = (ctx.directory(), &ctx.view, ctx.cluster_time(), ctx.now);
        let arbiter = self.elections.arbiter();
        let failing_over = |group| self.failovers.is_tracking(group) || arbiter.suspicion(group).is_some();
        let mut records = self.stalls.take_records(directory, failing_over, (time, now));
        let builder = RecordBuilder { directory, view, stalls: &self.stalls, time, now };
        records.extend(self.failovers.take_records(&builder));
        for record in records {
            ctx.propose(CommandKind::Failover(Box::new(record)), Pending::Detached);
        }
    }
}
