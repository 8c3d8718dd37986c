//! Checks whether a leader may be transferred to a node, and chooses targets for drains and pins (protocol H1, H2).

use std::time::Duration;

use quorate_proto::control::{ChangePhase, Permit, PlannedHandoff, Role};
use quorate_proto::ids::{LogIndex, NodeId, ReplicaId};
use quorate_proto::refusal::{Reason, Refusal};

use super::candidate::{eligible, permit_for};
use super::health::{reported_leader, DecisionInputs, Leader};
use crate::directory::{Node, Partition};

/// H1: a target was without a fault for so long. A clean start is none.
const MIN_FAULT_FREE: Duration = Duration::from_secs(30);
/// Entries that a target may lag behind in the leader's own report: what is in flight at any moment.
const MAX_TARGET_LAG: u64 = 64;

/// The permit for a handoff to `to`; it is committed before intake pauses.
///
/// # Errors
/// Why not, for the operator.
pub fn plan_handoff(inputs: &DecisionInputs<'_>, partition: &Partition, to: NodeId) -> Result<Permit, Refusal> {
    let subject = || format!("{}, to {}", inputs.directory.label(partition.group), inputs.directory.node_name(to));
    let refuse = |reason, what: String, action: &str| Err(Refusal::new(reason, what, subject(), action));
    let Some(replica) = partition.replica_on(to) else {
        let members: Vec<String> =
            partition.replicas.iter().map(|(_, node)| inputs.directory.node_name(*node)).collect();
        let what = format!("that node holds no replica; {} do", members.join(", "));
        return refuse(Reason::InvalidArgument, what, "name one of them");
    };
    let Some(leader) = serving_leader(inputs, partition) else {
        let elected = partition.leader(inputs.directory.nodes()).map(|(node, _)| node);
        if elected.is_some_and(|node| !inputs.view.is_suspect(node, inputs.now)) {
            let what = "its leader does not say that it serves: it was elected just now, or is about to be replaced"
                .to_owned();
            return refuse(Reason::Busy, what, "repeat the call in a moment");
        }
        // Not `NO_LEADER`: that says that the observers have none, and the call is repeated.
        let what = "no leader serves that could hand over".to_owned();
        return refuse(
            Reason::RefusedUnsafe,
            what,
            "wait until the partition is led; `quorate why` says what it waits for",
        );
    };
    // Not while two memberships are in force, unless the leader is the one that goes (M4).
    let changing = partition.change.filter(|change| change.phase != ChangePhase::Learn);
    if changing.is_some_and(|change| change.remove != leader.replica) {
        let what = "the partition's members are being changed".to_owned();
        return refuse(Reason::Busy, what, "repeat the call in a moment, see `quorate task list`");
    }
    if partition.change.is_some_and(|change| change.remove == replica && change.phase == ChangePhase::Learn) {
        let what = "another replica is about to take the place of the one there".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node, see `quorate task list`");
    }
    if leader.node == to {
        return refuse(Reason::InvalidArgument, "that node leads it already".to_owned(), "nothing is to be done");
    }
    let node = inputs.directory.node(to);
    if !node.is_some_and(Node::is_live) {
        let what = "the target does not run".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node, or start it");
    }
    if node.is_some_and(|node| node.draining) {
        let what = "the target is being drained".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node, or `quorate node undrain` it first");
    }
    if inputs.view.is_draining(inputs.directory, to) {
        return refuse(Reason::RefusedUnsafe, "the target is closing".to_owned(), "choose another node");
    }
    if !inputs.view.has_disk_space(to) {
        let what = "the target's disk is nearly full".to_owned();
        return refuse(
            Reason::RefusedUnsafe,
            what,
            "choose another node, or make room on it, see docs/runbooks/disk-full.md",
        );
    }
    let known = || {
        inputs.view.report(inputs.directory, partition.group, replica, to).filter(|_| !inputs.require_healthy_target)
    };
    let Some(latest) = eligible(inputs, partition, replica, to).or_else(known) else {
        let what = format!("the target is not fit to lead: {}", unfit_reason(inputs, partition, to));
        return refuse(Reason::RefusedUnsafe, what, "choose another node, or repeat the call once it is well");
    };
    if inputs.view.is_degraded(to, inputs.now) {
        let what = "the target's network links are slow".to_owned();
        return refuse(Reason::RefusedUnsafe, what, "choose another node, see docs/runbooks/slow-links.md");
    }
    if let Some(ago) =
        inputs.view.since_fault(to, inputs.now).filter(|ago| *ago < MIN_FAULT_FREE && inputs.require_healthy_target)
    {
        let left = (MIN_FAULT_FREE - ago).as_secs() + 1;
        let what = format!("the target had a fault {} s ago", ago.as_secs());
        return refuse(Reason::RefusedUnsafe, what, &format!("repeat the call in {left} s"));
    }
    let lag = lag(inputs, partition, leader, replica);
    // Behind slow links every follower lags, and waiting does not help.
    let forced = has_slow_links(inputs, partition, leader.node);
    if !forced && lag.is_none_or(|lag| lag > MAX_TARGET_LAG) {
        let what = lag.map_or_else(
            || "the leader does not know how far the target is".to_owned(),
            |lag| format!("the target is {lag} entries behind"),
        );
        return refuse(
            Reason::Lagging,
            what,
            "repeat the call once it has caught up, see `quorate partition describe`",
        );
    }
    let incarnation = inputs.view.node(to).map(|view| view.incarnation).unwrap_or_default();
    let planned = Some(PlannedHandoff { from: leader.replica, term: leader.term, lease_start: latest.sent_at, forced });
    Ok(Permit { handoff: planned, ..permit_for(partition, replica, incarnation) })
}

/// Where the leader of `partition` ought to go, if it ought to move: its node is drained, its disk is nearly full,
/// its links are slow, or it is pinned elsewhere.
#[must_use]
pub fn automatic_handoff(inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Permit> {
    // Asked of every partition on every tick: by far the most stand where they belong.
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

/// By the leader's own report: both numbers are of one instant.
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
        return "it is not heard".to_owned();
    }
    if !view.disk_healthy(inputs.timing) {
        return format!("its disk is failing or slow (oldest flush {} ms)", view.wal_age.as_millis());
    }
    let replica = partition.replica_on(node).unwrap_or_default();
    match inputs.view.report(inputs.directory, partition.group, replica, node) {
        None => "it does not report the replica".to_owned(),
        Some(latest) if latest.report.learner => "it is learning, and no member yet".to_owned(),
        Some(latest) if latest.report.suspect_log => "its log is suspect until it has caught up".to_owned(),
        Some(latest) if !matches!(latest.report.role, Role::Follower | Role::Candidate) => {
            format!("its replica is {:?}", latest.report.role).to_lowercase()
        }
        Some(latest) => {
            format!("nothing was heard of its replica for {} ms", inputs.now.since(latest.received_at).as_millis())
        }
    }
}
