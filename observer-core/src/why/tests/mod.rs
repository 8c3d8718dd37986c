//! Tests of the classification and the text of every state.

mod remarks;

use std::time::Duration;

use quorate_proto::control::{ChangePhase, DiskSpace, LogIntegrity, OverloadLevel, StallCause};
use quorate_proto::ids::Term;

use super::*;

const MS: fn(u64) -> Duration = Duration::from_millis;
const CAUSES: [Cause; 10] = [
    Cause::SlowLinks,
    Cause::ExitNotice,
    Cause::Silence,
    Cause::Unheard,
    Cause::FenceLost,
    Cause::LeaseLapsed,
    Cause::Disk,
    Cause::Handoff,
    Cause::Released,
    Cause::NoLeader,
];

fn replica(node: u64) -> ReplicaFacts {
    ReplicaFacts {
        node: format!("node-{node}"),
        process: ProcessState::Up,
        disk: DiskState::Healthy,
        disk_space: DiskSpace::Sufficient,
        lost: false,
        slow_links: false,
        draining: false,
        shutting_down: false,
        report: Some(ReportFacts { has_quorum_contact: true, ..ReportFacts::default() }),
    }
}

/// A healthy partition that node-1 has served for a minute, as seen by the observer leader.
fn healthy() -> Facts {
    let mut facts = Facts {
        partition: "default/orders/0".to_owned(),
        observers: ObserverFacts {
            responder: "observer-1".to_owned(),
            is_leader: true,
            leader: Some("observer-1".to_owned()),
            total: 3,
            unreachable: Vec::new(),
            untrusted_logs: Vec::new(),
            waits_for: None,
            nodes_ahead: Vec::new(),
            damaged_logs: Vec::new(),
            directory_empty: false,
        },
        health: HealthFacts::Healthy,
        leader: Some(LeaderFacts {
            node: "node-1".to_owned(),
            term: Term(7),
            serving: true,
            lease_remaining: MS(6_200),
            without_lease: false,
            holds_newest_lease: true,
            key_window_shortened: false,
            overload: OverloadLevel::None,
            shedding: false,
            stall: None,
            expiry_paused: false,
            recovering: false,
            tiering_error: None,
            since: Some((Duration::from_secs(60), Precision::Exact)),
        }),
        majority: 2,
        replicas: (1..=3).map(replica).collect(),
        permit: None,
        handoff_blockers: Vec::new(),
        handoff: None,
        change: None,
        all_replicas_report: false,
        stuck_for: None,
        pinned_elsewhere: None,
        last_served: Some(MS(200)),
        timeouts: Timeouts {
            silence: MS(1_350),
            lease: MS(8_000),
            heartbeat: MS(500),
            needs_operator_after: MS(15_000),
        },
    };
    report(&mut facts, 0, |report| report.is_leader = true);
    facts
}

fn report(facts: &mut Facts, place: usize, change: impl FnOnce(&mut ReportFacts)) {
    change(facts.replicas[place].report.as_mut().expect("it reports"));
}

/// A partition that lost its leader, node-1, for this cause.
fn lost(cause: Cause) -> Facts {
    let was = Some("node-1".to_owned());
    let mut facts = Facts {
        health: HealthFacts::Leaderless { cause, old_leader: was, since: MS(3_200) },
        leader: None,
        last_served: Some(MS(3_200)),
        ..healthy()
    };
    report(&mut facts, 0, |report| report.is_leader = false);
    if cause == Cause::ExitNotice {
        facts.replicas[0].process = ProcessState::Dead { cause: "exit notice, status -9".to_owned() };
    }
    facts
}

/// Facts that lead to the given state.
fn example(state: Diagnosis) -> Facts {
    let mut facts = match state {
        Diagnosis::Leaderless | Diagnosis::Electing | Diagnosis::NoCandidate => lost(Cause::Silence),
        Diagnosis::NoMajority | Diagnosis::SuspectLogs | Diagnosis::NeedsOperator => lost(Cause::ExitNotice),
        Diagnosis::AllReplicaRecovery => lost(Cause::NoLeader),
        _ => healthy(),
    };
    let follows = |facts: &mut Facts| {
        facts.leader = None;
        report(facts, 0, |report| report.is_leader = false);
    };
    match state {
        Diagnosis::Serving | Diagnosis::Leaderless => {}
        Diagnosis::Slow | Diagnosis::Stalled => {
            let (cause, ended) = (StallCause::Commit, (state == Diagnosis::Slow).then_some(MS(300)));
            facts.leader.as_mut().expect("led").stall = Some(StallFacts { cause, duration: MS(1_400), ended });
        }
        Diagnosis::StorageFull => facts.replicas.iter_mut().for_each(|replica| replica.disk_space = DiskSpace::Full),
        Diagnosis::ServingDegraded => facts.replicas[2].process = ProcessState::Silent { duration: MS(4_000) },
        Diagnosis::ServingWithoutObservers => {
            facts.observers.is_leader = false;
            facts.observers.leader = None;
            facts.observers.unreachable = vec!["observer-2".to_owned(), "observer-3".to_owned()];
        }
        Diagnosis::ObserversWithoutMajority => {
            facts = Facts { last_served: Some(MS(9_000)), ..example(Diagnosis::ServingWithoutObservers) };
            follows(&mut facts);
        }
        Diagnosis::HandingOver | Diagnosis::HandoffReleased => {
            let released = state == Diagnosis::HandoffReleased;
            let (from, to) = ("node-1".to_owned(), "node-2".to_owned());
            facts.handoff = Some(HandoffFacts { from, to, age: MS(12), released });
            if released {
                follows(&mut facts);
            }
        }
        Diagnosis::Elected => {
            let leader = facts.leader.as_mut().expect("led");
            (leader.serving, leader.holds_newest_lease) = (false, false);
        }
        Diagnosis::New => {
            follows(&mut facts);
            facts.health = HealthFacts::New;
            facts.last_served = None;
            facts.replicas[1].report = None;
        }
        Diagnosis::LeaseHolderUnreachable => {
            follows(&mut facts);
            facts.health = HealthFacts::Unknown { holder: "node-1".to_owned() };
        }
        Diagnosis::Electing => {
            facts.permit = Some(PermitFacts { candidate: "node-2".to_owned(), age: MS(40), old_leaders_ended: false });
        }
        Diagnosis::NoCandidate => (0..3).for_each(|place| report(&mut facts, place, |report| report.is_leader = true)),
        Diagnosis::NoMajority => facts.replicas[1].process = ProcessState::Silent { duration: MS(4_000) },
        Diagnosis::AllReplicaRecovery => {
            (1..3).for_each(|place| report(&mut facts, place, |report| report.suspect_log = true));
            facts.all_replicas_report = true;
        }
        Diagnosis::SuspectLogs | Diagnosis::NeedsOperator => report(&mut facts, 1, |report| report.suspect_log = true),
    }
    if state == Diagnosis::NeedsOperator {
        facts.stuck_for = Some(Duration::from_secs(16));
    }
    facts
}

#[test]
fn every_state_is_reachable_and_has_all_four_parts() {
    for state in Diagnosis::ALL {
        let facts = example(state);
        let said = explain(&facts);
        assert_eq!(said.state, state, "{said:?}");
        for part in [&said.what, &said.waits_for, &said.next, &said.action] {
            assert!(part.ends_with('.') && part.len() > 7, "{state}: `{part}`");
            assert!(!part.contains("  ") && !part.contains(".."), "{state}: `{part}`");
        }
        assert_eq!(said.leader.is_some(), state.is_serving(), "{state}: {said:?}");
    }
}

#[test]
fn every_state_that_affects_clients_asks_for_action() {
    for state in Diagnosis::ALL.into_iter().filter(|state| !state.is_serving() || *state == Diagnosis::Slow) {
        assert!(!explain(&example(state)).action.starts_with("Nothing"), "{state}");
    }
}

#[test]
fn storage_is_full_if_the_leader_or_a_majority_lacks_space() {
    let state = |levels: [DiskSpace; 3]| {
        let mut facts = healthy();
        facts.replicas.iter_mut().zip(levels).for_each(|(replica, level)| replica.disk_space = level);
        explain(&facts).state
    };
    assert_eq!(state([DiskSpace::Low, DiskSpace::Sufficient, DiskSpace::Sufficient]), Diagnosis::StorageFull);
    assert_eq!(state([DiskSpace::Sufficient, DiskSpace::Full, DiskSpace::Full]), Diagnosis::StorageFull);
    assert_eq!(state([DiskSpace::Sufficient, DiskSpace::Full, DiskSpace::Sufficient]), Diagnosis::ServingDegraded);
}

#[test]
fn a_partition_that_is_loading_its_history_is_not_served() {
    let mut facts = healthy();
    facts.leader.iter_mut().for_each(|leader| leader.recovering = true);
    assert!(!explain(&facts).state.is_serving());
}

#[test]
fn every_unhealthy_state_names_a_runbook() {
    for state in Diagnosis::ALL {
        let causes = CAUSES.into_iter().map(Some).chain([None]);
        let named: Vec<Runbook> = causes.filter_map(|cause| state.runbook(cause)).collect();
        assert_eq!(
            named.is_empty(),
            state.is_serving() && !matches!(state, Diagnosis::ServingWithoutObservers | Diagnosis::Slow),
            "{state}"
        );
    }
}

#[test]
fn a_restart_is_promised_only_if_the_supervisor_will_do_it() {
    let next = |ends: [&str; 2]| {
        let mut facts = healthy();
        for (place, how) in ends.into_iter().enumerate() {
            facts.replicas[place + 1].process = ProcessState::Dead { cause: how.to_owned() };
        }
        explain(&facts).next
    };
    assert!(next(["exit notice, status -9"; 2]).contains("restarted by its supervisor"));
    for end in
        ["exit notice, status 0", "exit notice, status 74", "exit notice, status 77", "exit notice, status 78", ""]
    {
        assert!(next(["exit notice, status -9", end]).contains("must be started manually"), "{end}");
    }
}

#[test]
fn a_healthy_partition_reports_its_leader_and_uptime() {
    let said = explain(&healthy());
    assert_eq!(said.what, "Available for 60 s. The leader is node-1 in term 7.");
    assert_eq!((said.action.as_str(), said.runbook, said.remarks), ("Nothing.", None, Vec::new()));
    let mut facts = healthy();
    facts.leader.as_mut().expect("led").since = Some((MS(2_500), Precision::LowerBound));
    assert!(explain(&facts).what.contains("for at least 2.5 s"));
}

#[test]
fn a_degraded_partition_reports_its_remaining_redundancy_and_unhealthy_replicas() {
    let said = explain(&example(Diagnosis::ServingDegraded));
    assert!(said.what.ends_with("2 of 3 replicas can vote. One more failure stops the partition."), "{}", said.what);
    let [remark] = said.remarks.as_slice() else { panic!("one remark: {:?}", said.remarks) };
    assert_eq!(remark.text, "node-3 is silent: no heartbeat for 4.0 s");
    assert_eq!(remark.runbook, Some(Runbook::NodeDead));
    let mut last = example(Diagnosis::ServingDegraded);
    last.replicas[1].process = ProcessState::Disconnected;
    assert!(explain(&last).what.ends_with("1 of 3 replicas can vote, but 2 are needed. It stops within 1.4 s."));
    let mut lagging = healthy();
    report(&mut lagging, 1, |report| report.lag = Some(80_000));
    let said = explain(&lagging);
    assert_eq!(said.state, Diagnosis::ServingDegraded);
    assert!(said.what.ends_with("3 of 3 replicas can vote."), "{}", said.what);
    assert!(said.remarks[0].text.contains("80000 entries behind"), "{:?}", said.remarks);
    assert_eq!(said.remarks[0].runbook, Some(Runbook::ReplicaLagging));
}

#[test]
fn losing_the_observers_reports_the_remaining_lease_and_then_the_outage() {
    let said = explain(&example(Diagnosis::ServingWithoutObservers));
    assert!(said.what.contains("expires in 6.2 s") && said.action.contains("immediately"), "{said:?}");
    let said = explain(&example(Diagnosis::ObserversWithoutMajority));
    let what = "Unavailable for 9.0 s: the observers have no majority (observer-1 cannot reach observer-2 and \
                observer-3).";
    assert_eq!(said.what, what);
    assert_eq!(said.runbook, Some(Runbook::ObserversLost));
    assert_eq!(said.cause, None, "an isolated observer cannot know the cause");
    let remarks = observer_remarks(&example(Diagnosis::ObserversWithoutMajority).observers);
    assert_eq!(remarks[0].text, "observer-1 cannot reach observer-2 and observer-3");
    assert_eq!(remarks[0].runbook, Some(Runbook::ObserversLost));
    assert!(remarks[1].text.contains("does not lead the observers"), "{remarks:?}");
    assert!(observer_remarks(&healthy().observers).is_empty());
}

#[test]
fn each_cause_has_its_own_sentence() {
    let mut all = std::collections::BTreeSet::new();
    for cause in CAUSES {
        let said = explain(&lost(cause));
        assert_eq!((said.state, said.cause), (Diagnosis::Leaderless, Some(cause)));
        assert!(said.what.starts_with("Unavailable for 3.2 s: "), "{}", said.what);
        assert!(cause == Cause::NoLeader || said.what.contains("node-1"), "{}", said.what);
        all.insert(said.what);
    }
    assert_eq!(all.len(), CAUSES.len());
    assert_eq!(explain(&lost(Cause::Disk)).runbook, Some(Runbook::WalStalled));
}

#[test]
fn an_outage_counts_from_the_failure_unless_it_began_earlier() {
    let mut facts = lost(Cause::ExitNotice);
    facts.health = HealthFacts::Leaderless { cause: Cause::ExitNotice, old_leader: None, since: MS(30) };
    facts.last_served = Some(MS(470));
    assert_eq!(explain(&facts).since, Some(MS(30)), "the last heartbeat is older than the kill");
    facts.last_served = Some(MS(9_000));
    assert_eq!(explain(&facts).since, Some(MS(9_000)), "its successors never served");
    facts.health = HealthFacts::Leaderless { cause: Cause::FenceLost, old_leader: None, since: MS(1_200) };
    facts.last_served = Some(MS(12));
    assert_eq!(explain(&facts).since, Some(MS(12)), "it served until its fence closed");
}

#[test]
fn an_election_says_what_the_voters_wait_for() {
    let said = explain(&example(Diagnosis::Electing));
    let waits =
        "node-2 got a permit 40 ms ago and waits for a majority of the votes. Voters wait until the old leader has \
         been silent for 1.4 s.";
    assert_eq!(said.waits_for, waits);
    let mut clear = lost(Cause::ExitNotice);
    clear.permit = Some(PermitFacts { candidate: "node-2".to_owned(), age: MS(4), old_leaders_ended: false });
    assert!(!explain(&clear).waits_for.contains("old leader"), "the old leader's exit is proven");
}

#[test]
fn an_elected_leader_reports_whether_it_has_a_lease() {
    let mut facts = example(Diagnosis::Elected);
    assert!(explain(&facts).waits_for.contains("first lease"));
    facts.leader.as_mut().expect("elected").holds_newest_lease = true;
    assert!(explain(&facts).waits_for.starts_with("The leader has its lease"));
}

#[test]
fn a_handoff_names_its_source_and_target() {
    let said = explain(&example(Diagnosis::HandingOver));
    assert!(said.what.contains("from node-1 to node-2") && said.leader.as_deref() == Some("node-1"), "{said:?}");
    let said = explain(&example(Diagnosis::HandoffReleased));
    assert!(said.what.contains("released its term") && said.waits_for.contains("node-2"), "{said:?}");
}

#[test]
fn a_new_partition_counts_its_reporting_replicas() {
    let said = explain(&example(Diagnosis::New));
    assert_eq!(said.waits_for, "2 of 3 replicas must report to the observers. Reporting now: 2.");
    assert_eq!(said.since, None);
}

#[test]
fn an_unreachable_lease_holder_is_named() {
    let said = explain(&example(Diagnosis::LeaseHolderUnreachable));
    assert!(said.what.contains("node-1 holds the lease") && said.next.contains("8.0 s"), "{said:?}");
    // The leader last reported that it serves, but its connection has broken and the cause is not known yet.
    let mut facts = healthy();
    facts.replicas[0].process = ProcessState::Disconnected;
    let said = explain(&facts);
    assert_eq!((said.state, said.leader), (Diagnosis::LeaseHolderUnreachable, None));
    assert!(said.what.contains("node-1 holds the lease"), "{}", said.what);
}

#[test]
fn the_observers_wait_for_a_stale_leader_to_step_down() {
    let mut facts = example(Diagnosis::NoCandidate);
    assert!(explain(&facts).waits_for.contains("node-1 and node-2 and node-3 to step down"));
    (0..3).for_each(|place| facts.replicas[place].report = None);
    assert_eq!(explain(&facts).state, Diagnosis::NoMajority, "a replica without a report cannot vote");
}

#[test]
fn too_few_replicas_are_counted_and_named() {
    let said = explain(&example(Diagnosis::NoMajority));
    let what = "Unavailable for 3.2 s: 1 of 3 replicas can vote, but 2 are needed. Missing: node-1 and node-2.";
    assert_eq!(said.what, what);
    let remarks: Vec<&str> = said.remarks.iter().map(|remark| remark.text.as_str()).collect();
    let dead = "node-1 is down: its process is dead (exit notice, status -9)";
    assert_eq!(remarks, [dead, "node-2 is silent: no heartbeat for 4.0 s"]);
    assert_eq!(said.runbook, Some(Runbook::NodeDead));
    assert!(!said.action.contains("break-glass"), "{said:?}");
    let mut facts = example(Diagnosis::NoMajority);
    facts.stuck_for = Some(facts.timeouts.needs_operator_after);
    let said = explain(&facts);
    assert_eq!(said.state, Diagnosis::NoMajority);
    assert!(said.action.contains("permanently lost") && said.action.contains("break-glass"), "{said:?}");
}

#[test]
fn suspect_logs_wait_for_a_trusted_log_and_then_for_an_operator() {
    let said = explain(&example(Diagnosis::SuspectLogs));
    assert!(said.waits_for.contains("with a trusted log"), "{said:?}");
    assert_eq!(said.runbook, Some(Runbook::ReplicaSuspect));
    let said = explain(&example(Diagnosis::NeedsOperator));
    assert!(said.waits_for.contains("an operator") && said.action.contains("Do not wipe"), "{said:?}");
    assert_eq!(said.runbook, Some(Runbook::NeedsOperator));
}

#[test]
fn all_replica_recovery_names_its_candidate() {
    let mut facts = example(Diagnosis::AllReplicaRecovery);
    let said = explain(&facts);
    assert!(said.what.contains("1 of 3 replicas can vote") && said.what.contains("All logs are present"), "{said:?}");
    assert_eq!(said.runbook, Some(Runbook::ReplicaSuspect));
    facts.permit = Some(PermitFacts { candidate: "node-3".to_owned(), age: MS(4), old_leaders_ended: true });
    assert_eq!(explain(&facts).waits_for, "The partition waits for node-3 to be elected.");
}
