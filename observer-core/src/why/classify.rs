//! Classifies the [`Facts`] of a partition as one [`Diagnosis`].

use std::time::Duration;

use quorate_proto::control::DiskSpace;

use super::facts::{Facts, HealthFacts, LeaderFacts, ProcessState, ReplicaFacts, ReplicaProblem};
use super::state::Diagnosis;

/// How long the partition has been available, or unavailable.
pub(super) fn state_duration(facts: &Facts, state: Diagnosis) -> Option<Duration> {
    if state == Diagnosis::Slow {
        return None;
    }
    if state.is_serving() {
        return facts.leader.as_ref().and_then(|leader| leader.since).map(|(duration, _)| duration);
    }
    if matches!(state, Diagnosis::Stalled | Diagnosis::StorageFull) {
        return facts.leader.as_ref().and_then(LeaderFacts::current_stall).map(|stall| stall.duration);
    }
    let lost = match &facts.health {
        HealthFacts::Leaderless { since, .. } => Some(*since),
        _ => None,
    };
    match (facts.last_served, lost) {
        // The last report of serving can be up to one heartbeat older than the failure.
        (Some(served), Some(lost)) if served.saturating_sub(lost) <= facts.timeouts.heartbeat => Some(served.min(lost)),
        (served, lost) => served.or(lost),
    }
}

/// The state of the partition. The first matching rule wins.
#[must_use]
pub fn state_of(facts: &Facts) -> Diagnosis {
    let reported_leader = facts.leader.as_ref();
    // A report counts only while its node is connected, because the connection breaks before the cause is known.
    let leader_connected = reported_leader.is_some_and(|leader| {
        facts.replicas.iter().any(|replica| replica.node == leader.node && replica.process == ProcessState::Up)
    });
    let serving = reported_leader.is_some_and(|leader| leader.serving && !leader.recovering) && leader_connected;
    let blocked = reported_leader.filter(|_| serving).and_then(|leader| blocked_state(facts, leader));
    if let Some(state) = blocked.filter(|_| facts.health == HealthFacts::Healthy) {
        return state;
    }
    if !facts.observers.have_majority() {
        return if serving { Diagnosis::ServingWithoutObservers } else { Diagnosis::ObserversWithoutMajority };
    }
    if let Some(handoff) = &facts.handoff {
        if serving && !handoff.released {
            return Diagnosis::HandingOver;
        }
        if !serving && handoff.released {
            return Diagnosis::HandoffReleased;
        }
    }
    match &facts.health {
        HealthFacts::Healthy if !leader_connected => Diagnosis::LeaseHolderUnreachable,
        HealthFacts::Healthy if !serving => Diagnosis::Elected,
        HealthFacts::Healthy
            if reported_leader.is_some_and(|leader| leader.is_overloaded() || leader.recent_stall().is_some()) =>
        {
            Diagnosis::Slow
        }
        HealthFacts::Healthy if facts.replicas.iter().any(|replica| replica.problem().is_some()) => {
            Diagnosis::ServingDegraded
        }
        HealthFacts::Healthy => Diagnosis::Serving,
        HealthFacts::New => Diagnosis::New,
        HealthFacts::Unknown { .. } => Diagnosis::LeaseHolderUnreachable,
        HealthFacts::Leaderless { .. } => leaderless_state(facts),
    }
}

/// Why a serving leader acknowledges nothing, if that is the case.
fn blocked_state(facts: &Facts, leader: &LeaderFacts) -> Option<Diagnosis> {
    let own_disk =
        facts.replicas.iter().any(|replica| replica.node == leader.node && replica.disk_space != DiskSpace::Sufficient);
    let with_space = facts.replicas.iter().filter(|replica| replica.disk_space != DiskSpace::Full).count();
    if own_disk || with_space < facts.majority {
        return Some(Diagnosis::StorageFull);
    }
    leader.current_stall().map(|_| Diagnosis::Stalled)
}

/// Whether the missing replicas have had enough time to return by themselves (B2).
pub(super) fn recovery_overdue(facts: &Facts) -> bool {
    let known = facts.stuck_for.or_else(|| state_duration(facts, Diagnosis::NoMajority));
    known.is_some_and(|duration| duration >= facts.timeouts.needs_operator_after)
}

fn leaderless_state(facts: &Facts) -> Diagnosis {
    let voters = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    if voters < facts.majority {
        // A replica with a suspect log is up but refuses to vote (B2).
        let suspect = facts.replicas.iter().any(|replica| {
            matches!(
                replica.problem(),
                Some(
                    ReplicaProblem::SuspectLog
                        | ReplicaProblem::Quarantined
                        | ReplicaProblem::Lost
                        | ReplicaProblem::EmptyDisk
                )
            )
        });
        if facts.all_replicas_report {
            return Diagnosis::AllReplicaRecovery;
        }
        return match (suspect, recovery_overdue(facts)) {
            (true, true) => Diagnosis::NeedsOperator,
            (true, false) => Diagnosis::SuspectLogs,
            (false, _) => Diagnosis::NoMajority,
        };
    }
    if facts.permit.is_some() {
        return Diagnosis::Electing;
    }
    // Only a follower gets a permit. A replica that still reports itself as leader must step down first.
    let able = |replica: &&ReplicaFacts| replica.can_vote() && replica.report.is_some_and(|report| !report.is_leader);
    if facts.replicas.iter().any(|replica| able(&replica)) {
        Diagnosis::Leaderless
    } else {
        Diagnosis::NoCandidate
    }
}
