//! Tests of the remarks about replicas, observers and the partition, and of their runbooks.

use quorate_proto::ids::TaskId;

use super::*;

/// A fault to inject, the expected text and the expected runbook.
type Case = (fn(&mut ReplicaFacts), &'static str, Runbook);

const PROBLEMS: [Case; 12] = [
    (|r| r.slow_links = true, "links of node-2 are slow", Runbook::SlowLinks),
    (|r| r.lost = true, "lost with its disk", Runbook::ReplicaSuspect),
    (
        |r| r.process = ProcessState::Dead { cause: "exit notice, status 74".to_owned() },
        "status 74",
        Runbook::WalPoisoned,
    ),
    (|r| r.process = ProcessState::Dead { cause: String::new() }, "its process is dead", Runbook::NodeDead),
    (|r| r.process = ProcessState::Disconnected, "no session", Runbook::NodeDead),
    (|r| r.disk = DiskState::Failed, "is damaged", Runbook::ReplicaSuspect),
    (|r| r.disk = DiskState::Stalled(MS(1_800)), "pending for 1.8 s", Runbook::WalStalled),
    (|r| r.disk_space = DiskSpace::Low, "nearly full", Runbook::DiskFull),
    (|r| r.report = None, "does not report", Runbook::NodeDead),
    (|r| r.report.as_mut().expect("reports").quarantined = true, "quarantined", Runbook::ReplicaSuspect),
    (|r| r.report.as_mut().expect("reports").suspect_log = true, "does not vote", Runbook::ReplicaSuspect),
    (|r| r.report.as_mut().expect("reports").lag = Some(9_000), "9000 entries", Runbook::ReplicaLagging),
];

#[test]
fn a_nearly_full_disk_is_reported_and_its_replica_still_votes() {
    let mut facts = healthy();
    facts.replicas[1].disk_space = DiskSpace::Low;
    let said = explain(&facts);
    assert_eq!(said.state, Diagnosis::ServingDegraded);
    let [remark] = said.remarks.as_slice() else { panic!("one remark: {:?}", said.remarks) };
    assert!(remark.text.contains("nearly full"), "{}", remark.text);
    assert_eq!(remark.runbook, Some(Runbook::DiskFull));
    assert!(facts.replicas[1].can_vote());
}

#[test]
fn a_shortened_key_window_names_its_runbook() {
    let mut facts = healthy();
    facts.leader.as_mut().expect("led").key_window_shortened = true;
    let said = explain(&facts);
    let [remark] = said.remarks.as_slice() else { panic!("one remark: {:?}", said.remarks) };
    assert_eq!((said.state, remark.runbook), (Diagnosis::Serving, Some(Runbook::KeyWindowShortened)));
}

#[test]
fn paused_expiry_names_the_clock_jump_runbook() {
    let mut facts = healthy();
    facts.leader.as_mut().expect("led").expiry_paused = true;
    let said = explain(&facts);
    let [remark] = said.remarks.as_slice() else { panic!("one remark: {:?}", said.remarks) };
    assert_eq!((said.state, remark.runbook), (Diagnosis::Serving, Some(Runbook::ClockJump)));
    assert_eq!(said.action, "Follow the runbook of each warning.");
}

#[test]
fn silence_during_a_hung_flush_is_reported_as_a_stalled_disk() {
    let mut facts = healthy();
    facts.replicas[1].process = ProcessState::Silent { duration: MS(2_000) };
    facts.replicas[1].disk = DiskState::Stalled(MS(3_100));
    assert_eq!(explain(&facts).remarks[0].runbook, Some(Runbook::WalStalled));
}

#[test]
fn a_leader_whose_log_is_behind_says_what_it_refuses() {
    let mut facts = healthy();
    facts.leader.as_mut().expect("led").overload = OverloadLevel::Normal;
    let said = explain(&facts);
    let [remark] = said.remarks.as_slice() else { panic!("one remark: {:?}", said.remarks) };
    assert_eq!((said.state, remark.runbook), (Diagnosis::Slow, Some(Runbook::LogBehind)));
    assert!(remark.text.contains("low and normal priority is refused"), "{}", remark.text);
}

#[test]
fn untrusted_observer_logs_name_the_matching_runbook() {
    let mut observers = healthy().observers;
    observers.untrusted_logs = vec![("observer-1".to_owned(), LogIntegrity::Empty)];
    observers.waits_for = Some("observer 3 has not answered".to_owned());
    let remarks = observer_remarks(&observers);
    assert_eq!(
        remarks[0].text,
        "observer-1 does not vote until it has caught up, because its disk is empty; observer 3 has not answered"
    );
    assert_eq!(remarks[0].runbook, Some(Runbook::ObserversLost));
    observers.untrusted_logs.push(("observer-2".to_owned(), LogIntegrity::Suspect));
    let remarks = observer_remarks(&observers);
    assert_eq!(remarks[1].runbook, Some(Runbook::ObserversRebuild));
    assert!(remarks[1].text.contains("may have lost flushed entries") && !remarks[1].text.contains("answered"));
}

#[test]
fn an_observer_whose_log_is_damaged_names_its_runbook() {
    let observers = ObserverFacts { damaged_logs: vec!["observer-2".to_owned()], ..healthy().observers };
    let remarks = observer_remarks(&observers);
    assert!(remarks[0].text.contains("observer-2 is damaged"), "{remarks:?}");
    assert_eq!(remarks[0].runbook, Some(Runbook::ObserversLost));
}

#[test]
fn every_runbook_is_named_by_some_explanation() {
    let leader: [fn(&mut LeaderFacts); 3] =
        [|l| l.key_window_shortened = true, |l| l.overload = OverloadLevel::Low, |l| l.expiry_paused = true];
    let flagged = leader.map(|change| {
        let mut facts = healthy();
        change(facts.leader.as_mut().expect("led"));
        facts
    });
    let ailing = PROBLEMS.map(|(change, ..)| {
        let mut facts = healthy();
        change(&mut facts.replicas[1]);
        facts
    });
    let said = flagged.iter().chain(&ailing).map(explain).chain(Diagnosis::ALL.map(|state| explain(&example(state))));
    let named: Vec<Runbook> =
        said.flat_map(|said| said.remarks.into_iter().filter_map(|r| r.runbook).chain(said.runbook)).collect();
    let observers = ObserverFacts { nodes_ahead: vec!["node-1".to_owned()], ..healthy().observers };
    let of_them: Vec<Runbook> = observer_remarks(&observers)
        .into_iter()
        .chain([Remark::connection_limit("node-1", 512)])
        .filter_map(|remark| remark.runbook)
        .collect();
    // The observers know neither lag nor certificates, so alerts on metrics lead to those. The leader names the others.
    let of_metrics =
        [Runbook::GroupLagging, Runbook::Certificates, Runbook::ObjectStoreUnavailable, Runbook::ObjectDamaged];
    for page in Runbook::ALL.into_iter().filter(|page| !of_metrics.contains(page)) {
        assert!(named.contains(&page) || of_them.contains(&page), "{page}");
    }
}

#[test]
fn each_replica_problem_names_its_runbook() {
    for (change, words, page) in PROBLEMS {
        let mut facts = healthy();
        change(&mut facts.replicas[1]);
        let said = explain(&facts);
        let [remark] = said.remarks.as_slice() else { panic!("{words}: {:?}", said.remarks) };
        assert!(remark.text.contains(words) && remark.text.contains("node-2"), "{words}: {}", remark.text);
        assert_eq!(remark.runbook, Some(page), "{words}");
    }
}

#[test]
fn drains_and_pins_are_reported_without_a_runbook() {
    let mut facts = healthy();
    facts.replicas[2].draining = true;
    facts.pinned_elsewhere = Some("node-2".to_owned());
    let said = explain(&facts);
    assert_eq!(said.state, Diagnosis::Serving);
    assert!(said.remarks[0].text.contains("quorate node undrain node-3"), "{:?}", said.remarks);
    assert!(said.remarks[1].text.contains("quorate leader unpin default/orders/0"), "{:?}", said.remarks);
    assert!(said.remarks.iter().all(|remark| remark.runbook.is_none()));
}

#[test]
fn an_old_directory_is_not_called_a_lost_one() {
    let mut observers = healthy().observers;
    observers.nodes_ahead = vec!["node-1".to_owned(), "node-2".to_owned()];
    let old = observer_remarks(&observers);
    assert!(
        old[0].text.contains("an old copy of their directory; there is a newer one on node-1 and node-2"),
        "{old:?}"
    );
    observers.directory_empty = true;
    let lost = observer_remarks(&observers);
    assert!(lost[0].text.contains("lost their directory") && lost[0].text.contains("--from-nodes"), "{lost:?}");
    assert_eq!((old[0].runbook, lost[0].runbook), (Some(Runbook::ObserversRebuild), Some(Runbook::ObserversRebuild)));
    // A follower that has just started has the directory in its log, but does not know yet that it is committed.
    observers.is_leader = false;
    let early = observer_remarks(&observers);
    assert!(
        early[0].text.contains("not caught up") && early.iter().all(|one| !one.text.contains("rebuild")),
        "{early:?}"
    );
}

#[test]
fn a_membership_change_reports_what_it_waits_for() {
    let mut facts = healthy();
    let (from, to) = ("node-2".to_owned(), "node-4".to_owned());
    let waits_for = Some("the learner to catch up".to_owned());
    facts.change = Some(ChangeFacts { task: TaskId(7), from, to, phase: ChangePhase::Learn, waits_for });
    let said = explain(&facts);
    assert_eq!(said.state, Diagnosis::Serving);
    let text = "the replica on node-2 is being replaced by one on node-4: learning, waits for the learner to \
                catch up (`quorate task show 7`)";
    assert_eq!(said.remarks[0].text, text);
}
