//! Chooses the replica that is permitted to campaign (protocol P2).

use std::cmp::Reverse;

use quorate_proto::control::{ChangePhase, Permit, PermitKind, Role, Room};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, ReplicaId, Term};
use quorate_proto::time::BootTime;

use super::health::Scene;
use super::view::Seen;
use crate::directory::Partition;
use crate::replica::BOOTSTRAP_INDEX;

/// Rank of a candidate; the greatest is permitted.
type Rank = (bool, bool, Term, Reverse<Option<BootTime>>, bool, LogIndex, bool, Reverse<usize>);

/// B2: too few replicas have a log that may vote, but all logs are reported.
///
/// The longest of them holds all that was committed: it was on two disks, and none of the three lost more than its own
/// tail. (Two that lost the same entry are beyond what any protocol can mend.)
#[must_use]
pub fn full_attendance(scene: &Scene<'_>, partition: &Partition) -> Option<Permit> {
    let reports: Vec<_> = partition
        .replicas
        .iter()
        .filter_map(|(replica, node)| Some((*replica, *node, present(scene, partition, *replica, *node)?)))
        .collect();
    let changing = partition.change.is_some_and(|change| change.phase != ChangePhase::Learn);
    // What was led once has more than it was made with: this log is gone as a whole, or its disk is not mounted. It attends nothing.
    let gone = |(.., seen): &(ReplicaId, NodeId, &Seen)| seen.report.last_index <= BOOTSTRAP_INDEX;
    if partition.lease.is_some() && reports.iter().any(gone) {
        return None;
    }
    if reports.len() < partition.replicas.len() || sound(scene, partition) >= partition.majority() || changing {
        return None;
    }
    let (candidate, node, _) = reports.into_iter().max_by_key(|(_, _, seen)| position(seen))?;
    let view = scene.view.node(node).filter(|view| view.disk_healthy(scene.timing))?;
    Some(Permit { kind: PermitKind::FullAttendance, ..permit_for(partition, candidate, view.incarnation) })
}

/// B2: an operator gave all other members up, and what is left needs nobody's vote.
#[must_use]
pub fn last_member(scene: &Scene<'_>, partition: &Partition) -> Option<Permit> {
    let alone = partition.alone?;
    let node = partition.node_of(alone)?;
    present(scene, partition, alone, node)?;
    let view = scene.view.node(node).filter(|view| view.disk_healthy(scene.timing))?;
    Some(Permit { kind: PermitKind::Alone, ..permit_for(partition, alone, view.incarnation) })
}

/// Replicas that report and whose log may vote.
#[must_use]
pub fn sound(scene: &Scene<'_>, partition: &Partition) -> usize {
    let votes = |(replica, node): &(ReplicaId, NodeId)| {
        present(scene, partition, *replica, *node).is_some_and(|seen| !seen.report.suspect_log)
    };
    partition.all().filter(votes).count()
}

/// Whether the replicas whose log may vote make a majority of every membership that may be in force.
#[must_use]
pub fn can_elect(scene: &Scene<'_>, partition: &Partition) -> bool {
    if partition.alone.is_some() {
        return last_member(scene, partition).is_some();
    }
    let votes = |replica, node| {
        let seen = present(scene, partition, replica, node);
        usize::from(seen.is_some_and(|seen| !seen.report.suspect_log))
    };
    let count =
        |members: &mut dyn Iterator<Item = (ReplicaId, NodeId)>| members.map(|(r, n)| votes(r, n)).sum::<usize>();
    let majority = partition.majority();
    let Some(change) = partition.change.filter(|change| change.phase == ChangePhase::Promote) else {
        return count(&mut partition.replicas.iter().copied()) >= majority;
    };
    let stay = count(&mut partition.replicas.iter().copied().filter(|(replica, _)| *replica != change.remove));
    let home = partition.node_of(change.remove);
    // In place there is one membership at a time, and the new replica is a learner until it is the new one.
    let old = stay + home.map_or(0, |node| votes(change.remove, node));
    stay + votes(change.add, change.node) >= majority && (old >= majority || home == Some(change.node))
}

fn position(seen: &Seen) -> (Term, LogIndex) {
    (seen.report.last_term, seen.report.last_index)
}

/// A member whose process reports its log freshly, suspect or not. One that was given up is none, whatever its disk holds (B2).
pub(crate) fn present<'a>(
    scene: &Scene<'a>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<&'a Seen> {
    let view = scene.view.node(node).filter(|view| view.session.is_some())?;
    let seen = scene.view.report(scene.directory, partition.group, replica, node)?;
    let fresh = scene.now.since(seen.at) <= scene.timing.report_age && !scene.view.suspect(node, scene.now);
    let member = seen.report.role != Role::Quarantined && !seen.report.learner && !partition.lost.contains(&replica);
    (fresh && member && view.incarnation == scene.directory.node(node)?.incarnation()).then_some(seen)
}

/// An ordinary permit with the partition's next epoch.
pub(crate) fn permit_for(partition: &Partition, candidate: ReplicaId, candidate_incarnation: Incarnation) -> Permit {
    Permit {
        group: partition.group,
        epoch: partition.permit_epoch.next(),
        candidate,
        candidate_incarnation,
        config_version: partition.config_version,
        basis: Vec::new(),
        clear: false,
        open: Vec::new(),
        flushed: Vec::new(),
        kind: PermitKind::Normal,
        planned: None,
    }
}

/// Among reports at most `report_age` old with a healthy disk, by: hears a quorum, neither draining nor behind
/// slow links (S4), last flushed term,
/// did not fail lately or failed longest ago, room on its disks (B5), last flushed index, pinned by an operator, place in the
/// replica list (the first is the preferred leader).
/// `failed`: when its permit ran out without a leader, within the last 10 s. `among`: who comes into question.
#[must_use]
pub fn choose(
    scene: &Scene<'_>,
    partition: &Partition,
    failed: impl Fn(ReplicaId) -> Option<BootTime>,
    among: impl Fn(ReplicaId, NodeId) -> bool,
) -> Option<Permit> {
    // M4: nor one that is on its way out.
    let leaving = partition.change.filter(|change| change.phase == ChangePhase::Promote).map(|change| change.remove);
    choose_of_all(scene, partition, failed, |replica, node| Some(replica) != leaving && among(replica, node))
}

/// The same, also a replica that is on its way out: with a longer log than all others it alone can win, and hands over then.
#[must_use]
pub fn choose_of_all(
    scene: &Scene<'_>,
    partition: &Partition,
    failed: impl Fn(ReplicaId) -> Option<BootTime>,
    among: impl Fn(ReplicaId, NodeId) -> bool,
) -> Option<Permit> {
    if partition.alone.is_some() {
        return last_member(scene, partition)
            .filter(|permit| partition.node_of(permit.candidate).is_some_and(|node| among(permit.candidate, node)));
    }
    let two_memberships = partition.change.is_some_and(|change| change.phase == ChangePhase::Promote);
    let asked = partition.all().enumerate().filter(|(_, (replica, node))| among(*replica, *node));
    let ranked = asked.filter_map(|(place, (replica, node))| {
        let seen = eligible(scene, partition, replica, node)?;
        let view = scene.view.node(node)?;
        let report = &seen.report;
        let failed = failed(replica).or(report.resigned_for_fence.then_some(BootTime::ZERO));
        let failed = Reverse(failed.filter(|_| scene.failed_last));
        // With a member gone and two memberships in force, only whoever campaigns hears a quorum of both. It would be permitted
        // for ever, though only a longer log can win.
        let hears = report.hears_quorum || two_memberships || !scene.failed_last;
        let stays = !scene.view.draining(scene.directory, node) && !scene.view.is_degraded(node, scene.now);
        let pinned = partition.pin == Some(node);
        // B5: after what decides whether it can win at all: a candidate that lags only loses an election.
        let room = view.room == Room::Ample;
        let rank: Rank = (hears, stays, report.last_term, failed, room, report.last_index, pinned, Reverse(place));
        Some((rank, replica, view.incarnation))
    });
    let (_, candidate, candidate_incarnation) = ranked.max_by_key(|(rank, ..)| *rank)?;
    Some(permit_for(partition, candidate, candidate_incarnation))
}

/// A replica that may be permitted: fresh report, healthy disk, alive, reachable by a directive, with a log that may
/// vote. One that still calls itself leader must resign first: a leader that campaigns would only depose itself.
pub(super) fn eligible<'a>(
    scene: &Scene<'a>,
    partition: &Partition,
    replica: ReplicaId,
    node: NodeId,
) -> Option<&'a Seen> {
    let view = scene.view.node(node)?;
    let seen = scene.view.report(scene.directory, partition.group, replica, node)?;
    let fresh = scene.now.since(seen.at) <= scene.timing.report_age && !partition.lost.contains(&replica);
    let able = matches!(seen.report.role, Role::Follower | Role::Candidate)
        && !seen.report.suspect_log
        && !seen.report.learner;
    let reachable = view.session.is_some() && !scene.view.suspect(node, scene.now);
    (fresh && able && reachable && view.disk_healthy(scene.timing)).then_some(seen)
}
