//! Starts, quarantines and stops replicas, as the disk and the directory require. `hosting` decides which.

use quorate_consensus::effect::RecoveredLog;
use quorate_proto::control::{Assignment, Assignments};
use quorate_proto::ids::{RaftGroupId, ReplicaId};
use quorate_proto::time::BootTime;

use super::NodeCore;
use crate::node::config::StateMachineImage;
use crate::node::effect::NodeEffect;
use crate::node::hosting::{AssignmentAction, Hosted, StartPlan};
use crate::node::limits::load::Usage;
use crate::node::local::InitialState;

impl NodeCore {
    /// Hosts a replica that was found on disk at start. Call it before the first event.
    ///
    /// `assignment` is the one stored under [`ASSIGNMENT`](crate::node::stored::ASSIGNMENT). `image` is the newest
    /// checkpoint, if there is one. The committed entries after it are applied again and produce `Append` effects.
    pub fn open(
        &mut self,
        assignment: Assignment,
        restored: RecoveredLog,
        image: Option<StateMachineImage>,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        let state = InitialState { log: restored, image, suspect_log: self.config.suspect_log };
        self.host(assignment, state, now, out);
    }

    /// Hosts a replica whose data cannot be opened as quarantined, so that it is never recreated under its old ID
    /// (protocol M1, M3). Call it before the first event.
    pub fn open_quarantined(&mut self, assignment: Assignment, reason: String, out: &mut Vec<NodeEffect>) {
        out.push(NodeEffect::Open(assignment.clone()));
        self.quarantine(assignment, reason, out);
    }

    /// Registers a replica whose data was found at start next to its successor's. Call it before the first event.
    pub fn retain_data(&mut self, group: RaftGroupId, replica: ReplicaId) {
        self.replicas.retain_data(group, replica);
    }

    pub(super) fn on_assignments(&mut self, assignments: Assignments, now: BootTime, out: &mut Vec<NodeEffect>) {
        self.replicas.count_assignments();
        if !self.sessions.accept_assignments(&assignments) {
            return;
        }
        self.peers.set_addresses(assignments.peers, out);
        // Retire first: an abandoned learner may occupy the place of an assigned replica.
        for (group, replica) in assignments.retired {
            if self.replicas.get(group).is_some_and(|hosted| hosted.id() == replica) {
                self.stop(group, now, out);
            }
            self.replicas.delete_data(group, replica, out);
        }
        for assignment in assignments.replicas {
            let group = assignment.group;
            match self.replicas.on_assignment(&assignment, out) {
                AssignmentAction::Ignore => {}
                AssignmentAction::Update => self.dispatch(group, now, out, |p, ctx| p.on_assignment(assignment, ctx)),
                AssignmentAction::Start => self.start(assignment, now, out),
                AssignmentAction::Replace => {
                    self.stop(group, now, out);
                    self.start(assignment, now, out);
                }
            }
        }
    }

    fn start(&mut self, assignment: Assignment, now: BootTime, out: &mut Vec<NodeEffect>) {
        let group = assignment.group;
        match self.replicas.plan_start(&assignment, &self.config) {
            StartPlan::Restart => out.push(NodeEffect::Reopen { group, replica: assignment.replica }),
            StartPlan::Quarantine(reason) => self.open_quarantined(assignment, reason, out),
            StartPlan::Create(state) => {
                self.host(assignment, *state, now, out);
                self.dispatch(group, now, out, |p, _| p.local_mut().persist_initial_state(now));
            }
        }
    }

    fn host(&mut self, assignment: Assignment, state: InitialState, now: BootTime, out: &mut Vec<NodeEffect>) {
        out.push(NodeEffect::Open(assignment.clone()));
        match self.replicas.open(assignment.clone(), state, &self.config, now) {
            Ok(usage) => {
                self.load.update(Usage::default(), usage);
                self.dispatch(assignment.group, now, out, |p, ctx| {
                    p.local_mut().set_disk_space(ctx.disk_space);
                    p.local_mut().update_view(ctx);
                });
            }
            Err(quarantine) => self.quarantine(assignment, quarantine.reason, out),
        }
    }

    pub(super) fn quarantine(&mut self, assignment: Assignment, reason: String, out: &mut Vec<NodeEffect>) {
        self.unschedule(assignment.group);
        self.scheduler.queue_report(assignment.group);
        self.replicas.quarantine(assignment, reason, out);
    }

    /// Stops hosting a replica, after it has stepped down and answered all requests. Its data stays on disk.
    fn stop(&mut self, group: RaftGroupId, now: BootTime, out: &mut Vec<NodeEffect>) {
        self.dispatch(group, now, out, |p, ctx| p.stop("replaced", ctx));
        if let Some(Hosted::Live(partition)) = self.replicas.remove(group) {
            self.unschedule(group);
            self.load.update(partition.usage(), Usage::default());
        }
        out.push(NodeEffect::ServeUntil { group, until: BootTime::ZERO });
    }

    pub(super) fn unschedule(&mut self, group: RaftGroupId) {
        self.scheduler.remove(group);
        self.wal_window.remove(group);
    }
}
