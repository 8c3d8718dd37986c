//! The text for each state. It has four parts: the situation, what the partition waits for, what happens next, and what
//! the operator must do.

use quorate_proto::control::{DiskSpace, StallCause};
use quorate_proto::time::human_duration;

use super::classify;
use super::facts::{Facts, HealthFacts, LeaderFacts, Precision, ReplicaFacts, ReplicaProblem};
use super::state::Diagnosis;
use crate::arbiter::Cause;

/// The four parts of an explanation.
pub(super) struct ExplanationText {
    pub what: String,
    pub waits_for: String,
    pub next: String,
    pub action: String,
}

/// The advice for transient states. The cluster recovers within 15 s from every fault that leaves a majority.
const WAIT_ADVICE: &str =
    "Clients are affected. Run this again in 15 s, and follow the runbook if it has not recovered.";

pub(super) fn render(facts: &Facts, state: Diagnosis) -> ExplanationText {
    match state {
        Diagnosis::Serving | Diagnosis::ServingDegraded => serving(facts, state),
        Diagnosis::Slow => slow(facts),
        Diagnosis::Stalled => stalled(facts),
        Diagnosis::StorageFull => storage_full(facts),
        Diagnosis::ServingWithoutObservers => serving_without_observers(facts),
        Diagnosis::ObserversWithoutMajority => observers_lost(facts),
        Diagnosis::HandingOver | Diagnosis::HandoffReleased => handoff(facts, state),
        Diagnosis::Elected => elected(facts),
        Diagnosis::New => new(facts),
        Diagnosis::LeaseHolderUnreachable => lease_holder_unreachable(facts),
        Diagnosis::Leaderless => leaderless(facts),
        Diagnosis::Electing => electing(facts),
        Diagnosis::NoCandidate => no_candidate(facts),
        Diagnosis::NoMajority | Diagnosis::SuspectLogs | Diagnosis::AllReplicaRecovery | Diagnosis::NeedsOperator => {
            no_majority(facts, state)
        }
    }
}

fn text(what: String, waits_for: &str, next: &str, action: &str) -> ExplanationText {
    ExplanationText { what, waits_for: waits_for.to_owned(), next: next.to_owned(), action: action.to_owned() }
}

fn leader(facts: &Facts) -> &str {
    facts.leader.as_ref().map_or("no replica", |leader| leader.node.as_str())
}

/// `Available for 3.2 s`.
fn served(facts: &Facts) -> String {
    match facts.leader.as_ref().and_then(|leader| leader.since) {
        Some((duration, Precision::Exact)) => format!("Available for {}", human_duration(duration)),
        Some((duration, Precision::LowerBound)) => {
            format!("Available for at least {}", human_duration(duration))
        }
        None => "Available".to_owned(),
    }
}

fn serving(facts: &Facts, state: Diagnosis) -> ExplanationText {
    let term = facts.leader.as_ref().map_or_else(String::new, |leader| format!(" in {}", leader.term));
    let what = format!("{}. The leader is {}{term}.", served(facts), leader(facts));
    if state == Diagnosis::Serving {
        return text(what, "No request is blocked.", "The leader renews its lease every 5 s.", "Nothing.");
    }
    let voters = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    let (total, majority) = (facts.replicas.len(), facts.majority);
    let spare = voters.saturating_sub(majority);
    let what = if voters == total {
        format!("{what} {total} of {total} replicas can vote.")
    } else if voters < majority {
        let within = human_duration(facts.timeouts.silence);
        format!("{what} {voters} of {total} replicas can vote, but {majority} are needed. It stops within {within}.")
    } else if spare == 0 {
        format!("{what} {voters} of {total} replicas can vote. One more failure stops the partition.")
    } else {
        format!("{what} {voters} of {total} replicas can vote. The partition tolerates the loss of {spare} more.")
    };
    let is_dead = |replica: &&ReplicaFacts| {
        matches!(replica.problem(), Some(ReplicaProblem::WalFailed | ReplicaProblem::Dead(_)))
    };
    let mut dead = facts.replicas.iter().filter(is_dead).peekable();
    text(
        what,
        "Publishes are accepted. Redundancy is reduced until the replicas named below recover.",
        if dead.peek().is_none() {
            "Each replica catches up automatically once its problem is fixed."
        } else if dead.all(ReplicaFacts::will_restart) {
            "A crashed node is restarted by its supervisor and catches up automatically."
        } else {
            "A node that was stopped, or that exited with status 74, 77 or 78, must be started manually. It then \
             catches up automatically."
        },
        "If a replica is still named here after a minute, follow its runbook.",
    )
}

fn slow(facts: &Facts) -> ExplanationText {
    let node = leader(facts);
    let what = match facts.leader.as_ref().and_then(LeaderFacts::recent_stall) {
        Some(stall) => {
            format!("The leader, {node}, has just recovered from a stall of {}.", human_duration(stall.duration))
        }
        None => format!("The leader, {node}, is overloaded and refuses some publishes."),
    };
    text(
        what,
        "Clients see high latency, and retry the publishes that are refused.",
        "The partition recovers when the load falls or the disks and links are fast again.",
        "Follow the runbook to find the slow disk, the slow link or the excess load.",
    )
}

fn stalled(facts: &Facts) -> ExplanationText {
    let Some(stall) = facts.leader.as_ref().and_then(LeaderFacts::current_stall) else { return slow(facts) };
    let waits_for = match stall.cause {
        StallCause::Commit => "Publishes wait until a majority of the replicas has flushed them.",
        StallCause::Overloaded => "Publishes are refused until the leader's queues have drained.",
        StallCause::Fenced => "Publishes were refused while the leader was fenced, and wait for their retry.",
        StallCause::StorageFull => "Publishes were refused while disks were full, and wait for their retry.",
    };
    text(
        format!("The leader, {}, has acknowledged no publish for {}.", leader(facts), human_duration(stall.duration)),
        waits_for,
        "If the leader's own links or disk are the cause, another replica takes over within seconds. If the cause is \
         shared, the leader stays.",
        "Follow the runbook to find the slow disk, the slow link or the excess load.",
    )
}

fn storage_full(facts: &Facts) -> ExplanationText {
    let full = facts.replicas.iter().filter(|replica| replica.disk_space != DiskSpace::Sufficient);
    let full: Vec<&str> = full.map(|replica| replica.node.as_str()).collect();
    text(
        format!("The leader, {}, refuses every publish. Disk space is low on {}.", leader(facts), full.join(", ")),
        "Publishes are refused with STORAGE_FULL until there is free space. Reads are served.",
        "The leader moves if another replica has free space.",
        "Free disk space on these nodes, or shorten the retention of a topic.",
    )
}

fn serving_without_observers(facts: &Facts) -> ExplanationText {
    let left = facts.leader.as_ref().map(|leader| human_duration(leader.lease_remaining)).unwrap_or_default();
    if facts.leader.as_ref().is_some_and(|leader| leader.without_lease) {
        return text(
            format!(
                "The observers have no majority. The leader, {}, keeps serving without a lease \
                 (`observer_loss = \"read_index\"`).",
                leader(facts)
            ),
            "No request is blocked.",
            "If this leader fails, the partition stops until a majority of the observers is back.",
            "Start the missing observers immediately.",
        );
    }
    let what = format!(
        "The observers have no majority. The leader, {}, still serves, but its lease expires in {left}.",
        leader(facts)
    );
    text(
        what,
        "The leader waits for a majority of the observers to renew its lease.",
        "The partition stops when the lease expires, unless a majority of the observers returns first. With \
         `observer_loss = \"read_index\"` it keeps serving, but cannot fail over.",
        "Start the missing observers immediately.",
    )
}

fn observers_lost(facts: &Facts) -> ExplanationText {
    let since = not_served(facts);
    let unreachable = &facts.observers.unreachable;
    let missing = if unreachable.is_empty() {
        "they are connected and are electing a leader".to_owned()
    } else {
        format!("{} cannot reach {}", facts.observers.responder, unreachable.join(" and "))
    };
    let what = format!("{since}: the observers have no majority ({missing}).");
    text(
        what,
        "The partition waits for a permit or a lease, which only a majority of the observers can grant.",
        "The observers elect a leader within a second once a majority is back. The partition then recovers.",
        "Start the missing observers.",
    )
}

/// `Unavailable for 3.2 s`.
fn not_served(facts: &Facts) -> String {
    match classify::state_duration(facts, Diagnosis::Leaderless) {
        Some(duration) => format!("Unavailable for {}", human_duration(duration)),
        None => "Unavailable".to_owned(),
    }
}

fn handoff(facts: &Facts, state: Diagnosis) -> ExplanationText {
    let Some(handoff) = &facts.handoff else { return leaderless(facts) };
    let (from, to, age) = (&handoff.from, &handoff.to, human_duration(handoff.age));
    if state == Diagnosis::HandingOver {
        return text(
            format!("Available. A planned handoff from {from} to {to} started {age} ago."),
            &format!("{from} waits until its last entries are committed and {to} has them all."),
            &format!("{from} releases its term and {to} takes over. If that takes over 1 s, {from} stays the leader."),
            "Nothing. Clients wait a few milliseconds, and no request fails.",
        );
    }
    text(
        format!("{}: {from} released its term in a planned handoff to {to} that started {age} ago.", not_served(facts)),
        &format!("{to} waits for the votes of a majority."),
        &format!("{to} serves as soon as it wins. If it fails, the observers choose another candidate."),
        WAIT_ADVICE,
    )
}

fn elected(facts: &Facts) -> ExplanationText {
    if facts.leader.as_ref().is_some_and(|leader| leader.recovering) {
        return text(
            format!("The leader, {}, refuses clients while it loads the recovered history.", leader(facts)),
            "The leader waits for the manifest and the idempotency keys from the object store.",
            "This takes seconds. The leader retries for as long as the store fails.",
            "If it lasts, check the object store.",
        );
    }
    let leased = facts.leader.as_ref().is_some_and(|leader| leader.holds_newest_lease);
    let waits = if leased {
        "The leader has its lease, and waits for the first entry of its term to commit."
    } else {
        "The leader waits for its first lease, and for the first entry of its term to commit."
    };
    text(
        format!("{}: {} was elected, but has not reported that it serves yet.", not_served(facts), leader(facts)),
        waits,
        "This usually takes a few milliseconds. If the leader gets no lease within 1 s, it resigns and the observers \
         choose another candidate.",
        WAIT_ADVICE,
    )
}

fn new(facts: &Facts) -> ExplanationText {
    let reporting = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    let (total, majority) = (facts.replicas.len(), facts.majority);
    text(
        "The partition is new and has no leader yet.".to_owned(),
        &format!("{majority} of {total} replicas must report to the observers. Reporting now: {reporting}."),
        "The observers then permit one of them to campaign.",
        WAIT_ADVICE,
    )
}

fn lease_holder_unreachable(facts: &Facts) -> ExplanationText {
    let holder = match &facts.health {
        HealthFacts::Unknown { holder } => holder.as_str(),
        _ => leader(facts),
    };
    let lease = human_duration(facts.timeouts.lease);
    text(
        format!("Availability is unknown: {holder} holds the lease, but this observer has no contact with it."),
        &format!("The observers wait for a report from {holder}, or for its lease to expire."),
        &format!(
            "The leader stays if it reports. It is replaced if it misses three heartbeats, or if its lease of \
             {lease} expires."
        ),
        WAIT_ADVICE,
    )
}

/// The cause of the failover.
fn failover_reason(facts: &Facts) -> String {
    let HealthFacts::Leaderless { cause, old_leader: was, .. } = &facts.health else {
        return "no leader is known".to_owned();
    };
    let leader = was.as_ref().map_or_else(|| "the leader".to_owned(), |node| format!("the leader {node}"));
    match cause {
        Cause::ExitNotice => format!("the process of {leader} exited"),
        Cause::Silence => format!("{leader} is silent (a majority of the observers missed three heartbeats)"),
        Cause::Unheard => format!("a majority of the replicas receives nothing from {leader}"),
        Cause::FenceLost => format!("{leader} lost contact with a majority of the replicas"),
        Cause::LeaseLapsed => format!("the lease of {leader} expired (renewal needs the observers and a working disk)"),
        Cause::Disk => format!("the disk of {leader} failed or stalled"),
        Cause::Handoff => format!("{leader} stepped down in a planned handoff"),
        Cause::SlowLinks => format!("{leader} has slow network links"),
        Cause::Released => format!("{leader} stepped down"),
        Cause::NoLeader => "no replica reports itself as leader".to_owned(),
    }
}

fn leaderless(facts: &Facts) -> ExplanationText {
    text(
        format!("{}: {}.", not_served(facts), failover_reason(facts)),
        "The partition waits for the observers to choose a candidate.",
        "The observer leader checks every 100 ms and permits the most up-to-date replica to campaign. It retries at \
         least every 2 s.",
        WAIT_ADVICE,
    )
}

fn electing(facts: &Facts) -> ExplanationText {
    let Some(permit) = &facts.permit else { return leaderless(facts) };
    let (candidate, age) = (&permit.candidate, human_duration(permit.age));
    let waits = if permit.old_leaders_ended || old_leader_ended(facts) {
        format!("{candidate} got a permit {age} ago and waits for a majority of the votes.")
    } else {
        format!(
            "{candidate} got a permit {age} ago and waits for a majority of the votes. Voters wait until the old \
             leader has been silent for {}.",
            human_duration(facts.timeouts.silence)
        )
    };
    text(
        format!("{}: {}.", not_served(facts), failover_reason(facts)),
        &waits,
        &format!("{candidate} serves once it wins. Otherwise another replica gets a permit within 2 s."),
        WAIT_ADVICE,
    )
}

/// Whether the log shows that the old leader has ended, so that voters need not wait for its silence.
fn old_leader_ended(facts: &Facts) -> bool {
    matches!(&facts.health, HealthFacts::Leaderless { cause: Cause::ExitNotice | Cause::Released | Cause::Handoff, .. })
}

/// The nodes whose replicas cannot vote. The remarks give the reasons.
fn missing_voters(facts: &Facts) -> String {
    let nodes = facts.replicas.iter().filter(|replica| !replica.can_vote()).map(|replica| replica.node.as_str());
    nodes.collect::<Vec<_>>().join(" and ")
}

fn no_candidate(facts: &Facts) -> ExplanationText {
    let stale_leaders = facts.replicas.iter().filter(|replica| replica.report.is_some_and(|report| report.is_leader));
    let stale_leaders: Vec<&str> = stale_leaders.map(|replica| replica.node.as_str()).collect();
    let waits = if stale_leaders.is_empty() {
        "The observers wait for a follower with a fresh report and a healthy disk.".to_owned()
    } else {
        format!("The observers wait for {} to step down as leader.", stale_leaders.join(" and "))
    };
    text(
        format!("{}: {}. No replica is eligible to campaign.", not_served(facts), failover_reason(facts)),
        &waits,
        "A leader that is fenced or has no lease resigns within 1.5 s. The election then starts immediately.",
        WAIT_ADVICE,
    )
}

fn no_majority(facts: &Facts, state: Diagnosis) -> ExplanationText {
    let (total, majority) = (facts.replicas.len(), facts.majority);
    let voters = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    let missing = missing_voters(facts);
    let what = format!(
        "{}: {voters} of {total} replicas can vote, but {majority} are needed. Missing: {missing}.",
        not_served(facts)
    );
    match state {
        Diagnosis::NoMajority => text(
            what,
            "The partition waits for a majority of its replicas.",
            "Supervisors restart a crashed node within 30 s, but not one that was stopped or that exited with status \
             74, 77 or 78. A leader is elected as soon as a majority is back.",
            if classify::recovery_overdue(facts) {
                "Start the missing nodes, or restore their network. If their disks are permanently lost, follow \
                 docs/runbooks/needs-operator.md. The last resort is `quorate partition break-glass`."
            } else {
                "Start the missing nodes, or restore their network."
            },
        ),
        Diagnosis::AllReplicaRecovery => {
            let candidate = facts.permit.as_ref().map_or("the most up-to-date replica", |p| p.candidate.as_str());
            text(
                format!("{what} All logs are present, and the most up-to-date one has every committed record."),
                &format!("The partition waits for {candidate} to be elected."),
                "The other replicas catch up from the new leader, and can then vote again.",
                WAIT_ADVICE,
            )
        }
        Diagnosis::SuspectLogs => text(
            what,
            "The partition waits for a replica with a trusted log. A replica that may have lost records must not vote.",
            "When that replica returns, a leader is elected. The suspect replicas catch up and can then vote again.",
            &format!(
                "Start the nodes that are down. If no election is possible within {}, the partition needs an operator.",
                human_duration(facts.timeouts.needs_operator_after)
            ),
        ),
        _ => text(
            what,
            "The partition waits for an operator to bring back a replica with a trusted log, on its original disk.",
            "Nothing happens automatically. Waiting loses no records.",
            "Start a node that has a trusted log. Do not wipe any disk: the remaining logs are the only copies. The \
             last resort is \
             `quorate partition break-glass`.",
        ),
    }
}
