//! Chooses the replica that is permitted to campaign (protocol P2).

use std::cmp::Reverse;

use quorate_consensus::directory::Partition;
use quorate_consensus::replica::BOOTSTRAP_INDEX;
use quorate_proto::control::{ChangePhase, DiskSpace, Permit, PermitKind, Role};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, ReplicaId, Term};
use quorate_proto::time::BootTime;

use super::health::DecisionInputs;
use super::view::ReceivedReport;

/// Rank of a candidate; the greatest is permitted.
type Rank = (bool, bool, Term, Reverse<Option<BootTime>>, bool, LogIndex, bool, Reverse<usize>);

/// The permit for all-replica recovery (protocol B2), if too few logs are trusted but all are reported.
///
/// The most up-to-date log has every committed entry, because each was on two disks and a suspect log has lost only its
/// tail. No protocol can recover an entry that both disks lost.
#[must_use]
pub fn all_replica_recovery(inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Permit> {
    let reports: Vec<_> = partition
        .replicas
        .iter()
        .filter_map(|(replica, node)| Some((*replica, *node, reporting_member(inputs, partition, *replica, *node)?)))
        .collect();
    let changing = partition.change.is_some_and(|change| change.phase != ChangePhase::Learn);
    // If the partition ever had a leader, an empty log is wholly lost or its disk is unmounted. It does not count.
    let log_is_empty =
        |(.., latest): &(ReplicaId, NodeId, &ReceivedReport)| latest.report.last_index <= BOOTSTRAP_INDEX;
    if partition.lease.is_some() && reports.iter().any(log_is_empty) {
        return None;
    }
    if reports.len() < partition.replicas.len()
        || count_trusted_logs(inputs, partition) >= partition.majority()
        || changing
    {
        return None;
    }
    let (candidate, node, _) = reports.into_iter().max_by_key(|(_, _, latest)| last_entry(latest))?;
    let view = inputs.view.node(node).filter(|view| view.disk_healthy(inputs.timing))?;
    Some(Permit { kind: PermitKind::AllReplicaRecovery, ..permit_for(partition, candidate, view.incarnation) })
}

/// The permit for a sole survivor (protocol B2). An operator has abandoned the other members, so it needs no votes.
#[must_use]
pub fn sole_survivor_permit(inputs: &DecisionInputs<'_>, partition: &Partition) -> Option<Permit> {
    let survivor = partition.sole_survivor?;
    let node = partition.node_of(survivor)?;
    reporting_member(inputs, partition, survivor, node)?;
    let view = inputs.view.node(node).filter(|view| view.disk_healthy(inputs.timing))?;
    Some(Permit { kind: PermitKind::SoleSurvivor, ..permit_for(partition, survivor, view.incarnation) })
}

/// Counts the replicas that report a trusted log.
#[must_use]
pub fn count_trusted_logs(inputs: &DecisionInputs<'_>, partition: &Partition) -> usize {
    let votes = |(replica, node): &(ReplicaId, NodeId)| {
        reporting_member(inputs, partition, *replica, *node).is_some_and(|latest| !latest.report.suspect_log)
    };
    partition.all_replicas().filter(votes).count()
}

/// Whether the replicas with a trusted log form a majority of every membership that may be in force.
#[must_use]
pub fn can_elect(inputs: &DecisionInputs<'_>, partition: &Partition) -> bool {
    if partition.sole_survivor.is_some() {
        return sole_survivor_permit(inputs, partition).is_some();
    }
    let votes = |replica, node| {
        let latest = reporting_member(inputs, partition, replica, node);
        usize::from(latest.is_some_and(|latest| !latest.report.suspect_log))
    };
    let count =
        |members: &mut dyn Iterator<Item = (ReplicaId, NodeId)>| members.map(|(r, n)| votes(r, n)).sum::<usize>();
    let majority = partition.majority();
    let Some(change) = partition.change.filter(|change| change.phase == ChangePhase::Promote) else {
        return count(&mut partition.replicas.iter().copied()) >= majority;
    };
    let stay = count(&mut partition.replicas.iter().copied().filter(|(replica, _)| *replica != change.remove));
    let old_node = partition.node_of(change.remove);
    // A replacement on the same node has no joint configuration. The new replica is a learner until the swap.
    let old = stay + old_node.map_or(0, |node| votes(change.remove, node));
    stay + votes(change.add, change.node) >= majority && (old >= majority || old_node == Some(change.node))
}

fn last_entry(latest: &ReceivedReport) -> (Term, LogIndex) {
    (latest.report.last_term, latest.report.last_index)
}

/// A member's fresh report, whether or not its log is suspect. An abandoned replica is not a member (B2).
pub(crate) fn reporting_member<'a>(
    inputs: &DecisionInputs<'a>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<&'a ReceivedReport> {
    let view = inputs.view.node(node).filter(|view| view.session.is_some())?;
    let latest = inputs.view.report(inputs.directory, partition.group, replica, node)?;
    let fresh = inputs.now.since(latest.received_at) <= inputs.timing.max_report_age
        && !inputs.view.is_suspect(node, inputs.now);
    let member =
        latest.report.role != Role::Quarantined && !latest.report.learner && !partition.lost.contains(&replica);
    (fresh && member && view.incarnation == inputs.directory.node(node)?.incarnation()).then_some(latest)
}

/// An ordinary permit with the partition's next epoch.
pub(crate) fn permit_for(partition: &Partition, candidate: ReplicaId, candidate_incarnation: Incarnation) -> Permit {
    Permit {
        group: partition.group,
        epoch: partition.permit_epoch.next(),
        candidate,
        candidate_incarnation,
        config_version: partition.config_version,
        evidence: Vec::new(),
        predecessors_ended: false,
        open_holders: Vec::new(),
        flushed: Vec::new(),
        kind: PermitKind::Normal,
        handoff: None,
    }
}

/// Chooses the best of the eligible replicas that `allowed` accepts (protocol P2). The criteria, in order: it has
/// quorum contact; its node is neither draining nor degraded (S4); highest last term; it has not failed recently, or
/// failed longest ago; enough disk space (B5); highest last index; it is pinned; earliest in the replica list. `failed`
/// returns when a replica last failed to win with a permit, within the last 10 s.
#[must_use]
pub fn choose_candidate(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    failed: impl Fn(ReplicaId) -> Option<BootTime>,
    allowed: impl Fn(ReplicaId, NodeId) -> bool,
) -> Option<Permit> {
    // M4: exclude a replica that is being removed.
    let leaving = partition.change.filter(|change| change.phase == ChangePhase::Promote).map(|change| change.remove);
    choose_including_leaving(inputs, partition, failed, |replica, node| {
        Some(replica) != leaving && allowed(replica, node)
    })
}

/// Like [`choose_candidate`], but includes a replica that is being removed. If that replica has the longest log, only
/// it can win, and it hands off afterwards.
#[must_use]
pub fn choose_including_leaving(
    inputs: &DecisionInputs<'_>,
    partition: &Partition,
    failed: impl Fn(ReplicaId) -> Option<BootTime>,
    allowed: impl Fn(ReplicaId, NodeId) -> bool,
) -> Option<Permit> {
    if partition.sole_survivor.is_some() {
        return sole_survivor_permit(inputs, partition)
            .filter(|permit| partition.node_of(permit.candidate).is_some_and(|node| allowed(permit.candidate, node)));
    }
    let two_memberships = partition.change.is_some_and(|change| change.phase == ChangePhase::Promote);
    let considered = partition.all_replicas().enumerate().filter(|(_, (replica, node))| allowed(*replica, *node));
    let ranked = considered.filter_map(|(list_position, (replica, node))| {
        let latest = eligible(inputs, partition, replica, node)?;
        let view = inputs.view.node(node)?;
        let report = &latest.report;
        let failed = failed(replica).or(report.resigned_for_fence.then_some(BootTime::ZERO));
        let failed = Reverse(failed.filter(|_| inputs.demote_failed_candidates));
        // In a joint configuration with a member down, only the current candidate has contact with both majorities. It
        // would get every permit, although only a longer log can win.
        let has_quorum = report.hears_quorum || two_memberships || !inputs.demote_failed_candidates;
        let not_evacuating =
            !inputs.view.is_draining(inputs.directory, node) && !inputs.view.is_degraded(node, inputs.now);
        let pinned = partition.pinned_node == Some(node);
        // B5: disk space ranks below the criteria that decide whether a candidate can win at all. A lagging candidate
        // only loses an election.
        let has_space = view.disk_space == DiskSpace::Sufficient;
        let rank: Rank = (
            has_quorum,
            not_evacuating,
            report.last_term,
            failed,
            has_space,
            report.last_index,
            pinned,
            Reverse(list_position),
        );
        Some((rank, replica, view.incarnation))
    });
    let (_, candidate, candidate_incarnation) = ranked.max_by_key(|(rank, ..)| *rank)?;
    Some(permit_for(partition, candidate, candidate_incarnation))
}

/// The report of a replica that may get a permit: it is connected, with a fresh report, a healthy disk and a trusted
/// log. A replica that still reports itself as leader must resign first, or it would only depose itself.
pub(super) fn eligible<'a>(
    inputs: &DecisionInputs<'a>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<&'a ReceivedReport> {
    let view = inputs.view.node(node)?;
    let latest = inputs.view.report(inputs.directory, partition.group, replica, node)?;
    let fresh =
        inputs.now.since(latest.received_at) <= inputs.timing.max_report_age && !partition.lost.contains(&replica);
    let able = matches!(latest.report.role, Role::Follower | Role::Candidate)
        && !latest.report.suspect_log
        && !latest.report.learner;
    let reachable = view.session.is_some() && !inputs.view.is_suspect(node, inputs.now);
    (fresh && able && reachable && view.disk_healthy(inputs.timing)).then_some(latest)
}
