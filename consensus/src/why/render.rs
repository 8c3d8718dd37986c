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
const WAIT_ADVICE: &str = "Clients are affected. Ask again in 15 s, and follow the runbook if it has not recovered.";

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
    facts.leader.as_ref().map_or("nobody", |leader| leader.node.as_str())
}

/// `It has been served for 3.2 s`.
fn served(facts: &Facts) -> String {
    match facts.leader.as_ref().and_then(|leader| leader.since) {
        Some((duration, Precision::Exact)) => format!("It has been served for {}", human_duration(duration)),
        Some((duration, Precision::LowerBound)) => {
            format!("It has been served for at least {}", human_duration(duration))
        }
        None => "It is served".to_owned(),
    }
}

fn serving(facts: &Facts, state: Diagnosis) -> ExplanationText {
    let term = facts.leader.as_ref().map_or_else(String::new, |leader| format!(" in {}", leader.term));
    let what = format!("{}, led by {}{term}.", served(facts), leader(facts));
    if state == Diagnosis::Serving {
        return text(what, "Nobody waits.", "The leader renews its lease every 5 s.", "Nothing.");
    }
    let voters = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    let (total, majority) = (facts.replicas.len(), facts.majority);
    let spare = voters.saturating_sub(majority);
    let what = if voters == total {
        format!("{what} {total} of {total} replicas count.")
    } else if voters < majority {
        let within = human_duration(facts.timeouts.silence);
        format!("{what} {voters} of {total} replicas count, {majority} are needed: it stops within {within}.")
    } else if spare == 0 {
        format!("{what} {voters} of {total} replicas count: the loss of one more stops it.")
    } else {
        format!("{what} {voters} of {total} replicas count: it bears the loss of {spare} more.")
    };
    let is_dead = |replica: &&ReplicaFacts| {
        matches!(replica.problem(), Some(ReplicaProblem::WalFailed | ReplicaProblem::Dead(_)))
    };
    let mut dead = facts.replicas.iter().filter(is_dead).peekable();
    text(
        what,
        "Publishes are accepted. Full redundancy waits for the replicas named below.",
        if dead.peek().is_none() {
            "It catches up by itself once it can."
        } else if dead.all(ReplicaFacts::will_restart) {
            "A node whose process died is started again by its supervisor and catches up by itself."
        } else {
            "A node that was stopped, or that left with status 74, 77 or 78, is started by nobody but you; then it catches up by \
             itself."
        },
        "If a replica is still named here after a minute, follow its runbook.",
    )
}

fn slow(facts: &Facts) -> ExplanationText {
    let node = leader(facts);
    let what = match facts.leader.as_ref().and_then(LeaderFacts::recent_stall) {
        Some(stall) => {
            format!("{node} leads it, and has just acknowledged nothing for {}.", human_duration(stall.duration))
        }
        None => format!("{node} leads it, and refuses some publishes because it is overloaded."),
    };
    text(
        what,
        "Clients see high latency, and retry the publishes that are refused.",
        "It recovers when the load falls or the disks and links are fast again.",
        "Find the slow disk, the slow link or the excess load with the runbook.",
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
        format!("{} leads it, and has acknowledged no publish for {}.", leader(facts), human_duration(stall.duration)),
        waits_for,
        "If the leader's own links or disk are the cause, another replica takes over within seconds. If the cause is \
         shared, the leader stays.",
        "Find the slow disk, the slow link or the excess load with the runbook.",
    )
}

fn storage_full(facts: &Facts) -> ExplanationText {
    let full = facts.replicas.iter().filter(|replica| replica.disk_space != DiskSpace::Sufficient);
    let full: Vec<&str> = full.map(|replica| replica.node.as_str()).collect();
    text(
        format!("{} leads it and refuses every publish. Disk space is low on {}.", leader(facts), full.join(", ")),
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
                "It is served, led by {}, without a lease: the observers have no majority, and this topic goes on without them \
                 (`observer_loss = \"read_index\"`).",
                leader(facts)
            ),
            "Clients wait for nothing.",
            "It goes on as long as this leader lives; no other one can be elected before a majority of the observers is back.",
            "Start the observers that are down, at once.",
        );
    }
    let what = format!(
        "It is served, led by {}, but the observers have no majority: nobody can renew its lease, which lasts {left} more.",
        leader(facts)
    );
    text(
        what,
        "The leader waits for a majority of the observers to renew its lease.",
        "When the lease ends the partition stops, unless a majority of the observers is back before \
         (`observer_loss = \"read_index\"`: it goes on, and no new leader can be elected).",
        "Start the observers that are down, at once.",
    )
}

fn observers_lost(facts: &Facts) -> ExplanationText {
    let since = not_served(facts);
    let unreachable = &facts.observers.unreachable;
    let missing = if unreachable.is_empty() {
        "they hear each other and are electing a leader".to_owned()
    } else {
        format!("{} does not hear {}", facts.observers.responder, unreachable.join(" and "))
    };
    let what = format!("{since}: the observers have no majority ({missing}).");
    text(
        what,
        "The partition waits for a permit or a lease, which only a majority of the observers gives.",
        "They elect a leader among themselves within a second of a majority being back; then the partition serves.",
        "Start the observers that are down.",
    )
}

/// `It has not been served for 3.2 s`.
fn not_served(facts: &Facts) -> String {
    match classify::state_duration(facts, Diagnosis::Leaderless) {
        Some(duration) => format!("It has not been served for {}", human_duration(duration)),
        None => "It is not served".to_owned(),
    }
}

fn handoff(facts: &Facts, state: Diagnosis) -> ExplanationText {
    let Some(handoff) = &facts.handoff else { return leaderless(facts) };
    let (from, to, age) = (&handoff.from, &handoff.to, human_duration(handoff.age));
    if state == Diagnosis::HandingOver {
        return text(
            format!("It is served; its leader moves from {from} to {to} on purpose, begun {age} ago."),
            &format!("{from} waits until its last entries are committed and {to} has them all."),
            &format!("{from} releases its term and {to} takes over, or after 1 s {from} goes on."),
            "Nothing: clients wait for some milliseconds, and no request fails.",
        );
    }
    text(
        format!("{}: {from} released its term in a planned handoff to {to}, begun {age} ago.", not_served(facts)),
        &format!("{to} waits for the votes of a majority."),
        &format!("{to} serves as soon as it has them; if it does not come, any replica is permitted."),
        WAIT_ADVICE,
    )
}

fn elected(facts: &Facts) -> ExplanationText {
    let leased = facts.leader.as_ref().is_some_and(|leader| leader.holds_newest_lease);
    let waits = if leased {
        "It has its lease and waits for its own first entry of the term to be committed by a majority."
    } else {
        "It waits for its own first entry of the term to be committed by a majority, and for its first lease."
    };
    text(
        format!("{}: {} is elected and, by its last report, does not serve yet.", not_served(facts), leader(facts)),
        waits,
        "It serves when it has both, usually within some milliseconds; without a lease for 1 s it resigns, and another \
         one is permitted.",
        WAIT_ADVICE,
    )
}

fn new(facts: &Facts) -> ExplanationText {
    let reporting = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    let (total, majority) = (facts.replicas.len(), facts.majority);
    text(
        "It is new and never had a leader.".to_owned(),
        &format!("It waits for {majority} of {total} replicas to report; {reporting} do."),
        "Then the first of them is permitted to campaign.",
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
        format!("It is not known whether it serves: {holder} holds the lease and is not heard by this observer."),
        &format!("The observers wait for a word of {holder}, or for the end of its lease."),
        &format!(
            "A leader that reports is left alone. One that is silent for three heartbeats, or whose lease of {lease} ran \
             out, is replaced."
        ),
        WAIT_ADVICE,
    )
}

/// The cause of the failover.
fn failover_reason(facts: &Facts) -> String {
    let HealthFacts::Leaderless { cause, old_leader: was, .. } = &facts.health else {
        return "no leader is known".to_owned();
    };
    let who = was.as_deref().unwrap_or("the leader");
    match cause {
        Cause::ExitNotice => format!("the process of {who}, which led, is dead"),
        Cause::Silence => format!("{who}, which led, is silent: a majority of the observers missed three heartbeats"),
        Cause::Unheard => format!("{who} leads and is not heard by a majority of its replicas"),
        Cause::FenceLost => format!("{who} leads and does not hear a majority of its replicas"),
        Cause::LeaseLapsed => format!("the lease of {who} ran out: it did not renew it with proof of a durable write"),
        Cause::Disk => format!("the disk of {who}, which led, failed or hangs"),
        Cause::Handoff => format!("{who} handed over on purpose"),
        Cause::SlowLinks => format!("{who}, which led, has slow network links"),
        Cause::Released => format!("{who}, which led, gave its term up"),
        Cause::NoLeader => "none of its replicas says that it leads".to_owned(),
    }
}

fn leaderless(facts: &Facts) -> ExplanationText {
    text(
        format!("{}: {}.", not_served(facts), failover_reason(facts)),
        "It waits for the observers to permit a replica.",
        "The observer leader looks at it every 100 ms and permits the replica with the newest log; at most 2 s pass \
         between two permits.",
        WAIT_ADVICE,
    )
}

fn electing(facts: &Facts) -> ExplanationText {
    let Some(permit) = &facts.permit else { return leaderless(facts) };
    let (candidate, age) = (&permit.candidate, human_duration(permit.age));
    let waits = if permit.old_leaders_ended || old_leader_ended(facts) {
        format!("{candidate}, permitted {age} ago, waits for the votes of a majority.")
    } else {
        format!(
            "{candidate}, permitted {age} ago, waits for the votes of a majority, and the voters until they have not \
             heard the old leader for {}.",
            human_duration(facts.timeouts.silence)
        )
    };
    text(
        format!("{}: {}.", not_served(facts), failover_reason(facts)),
        &waits,
        &format!("{candidate} serves when it has won; if it does not win, another replica is permitted within 2 s."),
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
        "The observers wait for a replica that follows, with a fresh report and a healthy disk.".to_owned()
    } else {
        format!("The observers wait for {} to resign, which still calls itself leader.", stale_leaders.join(" and "))
    };
    text(
        format!("{}: {}; no replica can be permitted.", not_served(facts), failover_reason(facts)),
        &waits,
        "A leader that is fenced or has no lease resigns within 1.5 s; then a replica is permitted at once.",
        WAIT_ADVICE,
    )
}

fn no_majority(facts: &Facts, state: Diagnosis) -> ExplanationText {
    let (total, majority) = (facts.replicas.len(), facts.majority);
    let voters = facts.replicas.iter().filter(|replica| replica.can_vote()).count();
    let missing = missing_voters(facts);
    let what =
        format!("{}: {voters} of {total} replicas count, {majority} are needed; not {missing}.", not_served(facts));
    match state {
        Diagnosis::NoMajority => text(
            what,
            "It waits for one more of its replicas.",
            "Supervisors start dead nodes again by themselves, at most 30 s apart, but none that was stopped or left with status \
             74, 77 or 78. A leader is elected as soon as a majority is back.",
            if classify::recovery_overdue(facts) {
                "Start the nodes that are down, or let them be reached again. If they are gone for good, with their disks: \
                 docs/runbooks/needs-operator.md; the last resort is `quorate partition break-glass`."
            } else {
                "Start the nodes that are down, or let them be reached again."
            },
        ),
        Diagnosis::AllReplicaRecovery => {
            let candidate = facts.permit.as_ref().map_or("the replica with the longest log", |p| p.candidate.as_str());
            text(
                format!("{what} All their logs are there, and the longest holds all that was committed."),
                &format!("It waits for {candidate} to be elected."),
                "The others catch up from it, and count again.",
                WAIT_ADVICE,
            )
        }
        Diagnosis::SuspectLogs => text(
            what,
            "It waits for a replica whose log is sound: one that may have lost records must not help to elect.",
            "When such a replica is back it is elected, the suspect ones catch up from it, and count again.",
            &format!(
                "Start the nodes that are down. If none is, or they do not come back within {}, a person is needed.",
                human_duration(facts.timeouts.needs_operator_after)
            ),
        ),
        _ => text(
            what,
            "It waits for a person: a replica with a sound log must come back, with its own disk.",
            "Nothing by itself. No record is lost by waiting.",
            "Bring a node with a sound log back. Wipe nothing: the logs that are left are all there is. The last resort is \
             `quorate partition break-glass`.",
        ),
    }
}
