//! Checks whether a leader may be transferred to a node, and chooses targets for drains and pins (protocol H1, H2).

use std::time::Duration;

use quorate_consensus::directory::{Node, Partition};
use quorate_proto::control::{ChangePhase, Permit, PlannedHandoff, Role};
use quorate_proto::ids::{LogIndex, NodeId, ReplicaId};
use quorate_proto::refusal::{Reason, Refusal};

use super::candidate::{eligible, permit_for};
use super::health::{reported_leader, DecisionInputs, Leader};

/// H1: a target must have had no fault for this long. A clean start is not a fault.
const MIN_FAULT_FREE: Duration = Duration::from_secs(30);
/// The most entries that a target may lag in the leader's report. This allows for the entries in flight.
const MAX_TARGET_LAG: u64 = 64;

/// Builds the permit for a handoff to `to`. It is committed before the leader pauses publishing.
///
/// # Errors
/// A refusal that tells the operator why the handoff is not possible.
pub fn plan_handoff(inputs: &DecisionInputs<'_>, partition: &Partition, to: NodeId) -> Result<Permit, Refusal> {
    let subject = || format!("{}, to {}", inputs.directory.label(partition.group), inputs.directory.node_name(to));
    let refuse = |reason, what: String, action: &str| Err(Refusal::new(reason, what, subject(), action));
    let Some(replica) = partition.replica_on(to) else {
        let members: Vec<String> =
            partition.replicas.iter().map(|(_, node)| inputs.directory.node_name(*node)).collect();
        let what = format!("the target holds no replica; the replicas are on {}", members.join(", "));
        return refuse(Reason::InvalidArgument, what, "choose one of these nodes");
    };
    let Some(leader) = serving_leader(inputs, partition) else {
        let elected = partition.leader(inputs.directory.nodes()).map(|(node, _)| node);
        if elected.is_some_and(|node| !inputs.view.is_suspect(node, inputs.now)) {
            let what = "the leader is not serving: it was just elected, or is about to be replaced".to_owned();
            return refuse(Reason::Busy, what, "retry shortly");
        }
        // Not `NO_LEADER`: clients take that to mean that the observers have no leader, and retry.
        let what = "the partition has no serving leader".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "wait until the partition has a leader; see `quorate why`");
    };
    // No handoff during a joint configuration, unless the leader is the replica being removed (M4).
    let changing = partition.change.filter(|change| change.phase != ChangePhase::Learn);
    if changing.is_some_and(|change| change.remove != leader.replica) {
        let what = "a membership change is in progress".to_owned();
        return refuse(Reason::Busy, what, "retry shortly; see `quorate task list`");
    }
    if partition.change.is_some_and(|change| change.remove == replica && change.phase == ChangePhase::Learn) {
        let what = "the target's replica is about to be replaced".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node; see `quorate task list`");
    }
    if leader.node == to {
        return refuse(Reason::InvalidArgument, "the target is already the leader".to_owned(), "no action is needed");
    }
    let node = inputs.directory.node(to);
    if !node.is_some_and(Node::is_live) {
        let what = "the target is not running".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node, or start it");
    }
    if node.is_some_and(|node| node.draining) {
        let what = "the target is being drained".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node, or `quorate node undrain` it first");
    }
    if inputs.view.is_draining(inputs.directory, to) {
        return refuse(Reason::RefusedUnsafe, "the target is shutting down".to_owned(), "choose another node");
    }
    if !inputs.view.has_disk_space(to) {
        let what = "the target's disk is nearly full".to_owned();
        return refuse(
            Reason::RefusedUnsafe,
            what,
            "choose another node, or free disk space on it; see docs/runbooks/disk-full.md",
        );
    }
    let known = || {
        inputs.view.report(inputs.directory, partition.group, replica, to).filter(|_| !inputs.require_healthy_target)
    };
    let Some(latest) = eligible(inputs, partition, replica, to).or_else(known) else {
        let what = format!("the target is not fit to lead: {}", unfit_reason(inputs, partition, to));
        return refuse(Reason::RefusedUnsafe, what, "choose another node, or retry once it is healthy");
    };
    if inputs.view.is_degraded(to, inputs.now) {
        let what = "the target's network links are slow".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node; see docs/runbooks/slow-links.md");
    }
    if let Some(ago) =
        inputs.view.since_fault(to, inputs.now).filter(|ago| *ago < MIN_FAULT_FREE && inputs.require_healthy_target)
    {
        let left = (MIN_FAULT_FREE - ago).as_secs() + 1;
        let what = format!("the target had a fault {} s ago", ago.as_secs());
        return refuse(Reason::RefusedUnsafe, what, &format!("retry in {left} s"));
    }
    let lag = lag(inputs, partition, leader, replica);
    // Behind slow links every follower lags, and waiting does not help.
    let forced = has_slow_links(inputs, partition, leader.node);
    if !forced && lag.is_none_or(|lag| lag > MAX_TARGET_LAG) {
        let what = lag.map_or_else(
            || "the leader does not know the target's log position".to_owned(),
            |lag| format!("the target is {lag} entries behind"),
        );
        return refuse(Reason::Lagging, what, "retry once it has caught up; see `quorate partition describe`");
    }
    let incarnation = inputs.view.node(to).map(|view| view.incarnation).unwrap_or_default();
    let planned = Some(PlannedHandoff { from: leader.replica, term: leader.term, lease_start: latest.sent_at, forced });
    Ok(Permit { handoff: planned, ..permit_for(partition, replica, incarnation) })
}

/// The permit for a handoff, if the leader must move and a target is eligible. It must move if its node is draining, is
/// short of disk space or has slow links, or if it is pinned to another node.
#[must_use]
pub fn automatic_handoff(inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Permit> {
    // This runs for every partition on every tick, so the common case returns early.
    let (node, _) = partition.leader(inputs.directory.nodes())?;
    let pinned = partition.pinned_node.filter(|pin| *pin != node);
    // A node whose disk is nearly full is drained by the cluster itself (B5).
    let drained = inputs.view.is_draining(inputs.directory, node)
        || !inputs.view.has_disk_space(node)
        || has_slow_links(inputs, partition, node);
    if pinned.is_none() && !drained {
        return None;
    }
    let others = partition.replicas.iter().map(|(_, node)| *node).filter(|node| drained && Some(*node) != pinned);
    pinned.into_iter().chain(others).find_map(|node| plan_handoff(inputs, partition, node).ok())
}

/// S4: the nodes of all other replicas report that their links to `node` are slow.
fn has_slow_links(inputs: &DecisionInputs<'_>, partition: &Partition, node: NodeId) -> bool {
    let mut others = partition.replicas.iter().map(|(_, other)| *other).filter(|other| *other != node);
    let all_report = others.all(|other| inputs.view.reports_degraded(other, node, inputs.now));
    all_report && inputs.move_slow_leaders && inputs.view.is_degraded(node, inputs.now)
}

/// The leader that holds the newest lease and reports that it serves.
pub(crate) fn serving_leader(inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Leader> {
    let leader = reported_leader(inputs, partition)?;
    let latest = inputs.view.report(inputs.directory, partition.group, leader.replica, leader.node)?;
    let leased = partition.lease.is_some_and(|l| (l.replica, l.term) == (leader.replica, leader.term));
    (leased && latest.report.serving && !inputs.view.is_suspect(leader.node, inputs.now)).then_some(leader)
}

/// The target's lag in entries. Both indexes come from one report of the leader, so they are consistent.
fn lag(inputs: &DecisionInputs<'_>, partition: &Partition, leader: Leader, target: ReplicaId) -> Option<u64> {
    let report = &inputs.view.report(inputs.directory, partition.group, leader.replica, leader.node)?.report;
    let matched: LogIndex = report.matched.iter().find(|(replica, _)| *replica == target)?.1;
    Some(report.last_index.get().saturating_sub(matched.get()))
}

fn unfit_reason(inputs: &DecisionInputs<'_>, partition: &Partition, node: NodeId) -> String {
    let Some(view) = inputs.view.node(node).filter(|view| view.session.is_some()) else {
        return "it is not connected".to_owned();
    };
    if inputs.view.is_suspect(node, inputs.now) {
        return "it sends no heartbeats".to_owned();
    }
    if !view.disk_healthy(inputs.timing) {
        return format!("its disk is failing or slow (oldest flush {} ms)", view.wal_age.as_millis());
    }
    let replica = partition.replica_on(node).unwrap_or_default();
    match inputs.view.report(inputs.directory, partition.group, replica, node) {
        None => "it does not report the replica".to_owned(),
        Some(latest) if latest.report.learner => "its replica is still a learner".to_owned(),
        Some(latest) if latest.report.suspect_log => "its log is suspect until it has caught up".to_owned(),
        Some(latest) if !matches!(latest.report.role, Role::Follower | Role::Candidate) => {
            format!("its replica is {:?}", latest.report.role).to_lowercase()
        }
        Some(latest) => {
            format!("its replica's last report is {} ms old", inputs.now.since(latest.received_at).as_millis())
        }
    }
}
