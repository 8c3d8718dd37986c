//! Drives a change of a partition's members (protocol M1).
//!
//! The directory holds the desired members, and Raft the actual ones. Whenever they differ and no step is in flight,
//! the leader takes the next step and reports its progress.

use quorate_proto::control::ChangeReport;
use quorate_proto::time::BootTime;

use crate::node::local::LocalReplica;

/// The progress of the assigned change, if there is one.
pub(crate) fn change_report(local: &LocalReplica, now: BootTime) -> Option<ChangeReport> {
    local.assignment().change.as_ref().and_then(|change| local.raft().change_report(now, change))
}

/// Reconciles one replica's Raft membership with its assignment.
#[derive(Debug, Default)]
pub(crate) struct MembershipReconciler {
    last_report: Option<ChangeReport>,
}

impl MembershipReconciler {
    /// A leader takes the next step, or finishes what an earlier leader began. Any progress is reported at once.
    pub(crate) fn reconcile(&mut self, local: &mut LocalReplica, now: BootTime) {
        if local.is_leader() {
            let change = local.assignment().change;
            let same_node = change.is_some_and(|change| local.node_of(change.remove) == Some(change.node));
            local.step(|raft, out| raft.advance_membership_change(now, change.as_ref(), same_node, out));
        }
        let report = change_report(local, now);
        if report != self.last_report {
            self.last_report = report;
            local.request_report();
        }
    }
}
