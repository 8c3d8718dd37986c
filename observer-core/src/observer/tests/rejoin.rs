//! Tests of the rejoin barrier (protocol B2, M1). An observer that lost entries never helps to elect a leader that
//! lacks committed ones.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::control::LogIntegrity;
use quorate_proto::ids::{NodeId, OperationId};

use super::harness::TestCluster;
use super::MS;

const A: NodeId = NodeId(101);
const B: NodeId = NodeId(102);
const C: NodeId = NodeId(103);

/// Creates a topic and waits until it is committed.
fn topic(cluster: &mut TestCluster, name: &str) {
    let operation = OperationId(1_000 + u128::from(cluster.ticket().get()));
    let ticket = cluster.create_topic(name, 1, operation);
    cluster.run_until("the topic", |w| w.admin.contains_key(&ticket));
    assert!(cluster.admin[&ticket].is_ok(), "{name}: {:?}", cluster.admin[&ticket]);
}

fn has_topic(cluster: &TestCluster, observer: NodeId, name: &str) -> bool {
    cluster.cores[&observer].directory().topic_by_name(name).is_some()
}

fn reconnect(cluster: &mut TestCluster) {
    for node in 1..=3 {
        cluster.connect(NodeId(node));
    }
}

/// A cluster in which A and C have the newest topic. B is cut off and lacks it.
fn only_two_have_it(snapshots: u64) -> TestCluster {
    let mut cluster = TestCluster::with_snapshots(snapshots);
    cluster.start(1);
    // Make sure that B is not the leader before cutting it off.
    let leader = cluster.leader().expect("leads");
    for other in [A, B, C].into_iter().filter(|other| *other != leader && *other != B) {
        cluster.cut_links.insert((B, other));
    }
    if leader == B {
        cluster.kill(B.get());
        cluster.run_until("another leader", |w| w.leader().is_some());
        cluster.start_observer(B.get(), LogIntegrity::Intact);
        cluster.cut_links.clear();
        cluster.run(MS(500));
    }
    cluster.cut_links = [(A, B), (B, C)].into();
    cluster.run_until("A or C leads", |w| w.leader().is_some_and(|leader| leader != B));
    cluster.run(MS(2_000));
    reconnect(&mut cluster);
    topic(&mut cluster, "default/precious");
    cluster.run(MS(300));
    assert!(has_topic(&cluster, A, "default/precious") && has_topic(&cluster, C, "default/precious"));
    assert!(!has_topic(&cluster, B, "default/precious"));
    cluster
}

/// Kills A and restarts C with a log of the given integrity. B and C must not elect a leader until A is back.
fn nothing_is_lost(mut cluster: TestCluster, integrity: LogIntegrity) {
    cluster.kill(A.get());
    cluster.kill(C.get());
    match integrity {
        LogIntegrity::Suspect => cluster.disks.get_mut(&C).expect("there").truncate(6),
        _ => cluster.wipe(C.get()),
    }
    cluster.cut_links.clear();
    cluster.start_observer(C.get(), integrity);
    for _ in 0..1_000 {
        cluster.step();
        cluster.restart_requested();
        assert_eq!(cluster.leader(), None, "B and C lack what was committed");
    }
    assert!(cluster.rejoin_reports.iter().any(|(who, _, text)| *who == C && text.contains("101 has not answered")));
    cluster.start_observer(A.get(), LogIntegrity::Intact);
    cluster.run_until("A leads", |w| w.leader() == Some(A));
    cluster.run_until("C trusts its log", TestCluster::all_logs_intact);
    assert!(has_topic(&cluster, C, "default/precious"));
    // C votes again, and the elected leader has every committed entry.
    cluster.kill(A.get());
    cluster.run_until("B or C leads", |w| w.leader().is_some());
    let leader = cluster.leader().expect("leads");
    assert!(has_topic(&cluster, leader, "default/precious"));
}

#[test]
fn an_empty_disk_does_not_elect_a_stale_leader() {
    nothing_is_lost(only_two_have_it(10_000), LogIntegrity::Empty);
}

#[test]
fn a_deleted_log_does_not_elect_a_stale_leader() {
    nothing_is_lost(only_two_have_it(10_000), LogIntegrity::Lost);
}

#[test]
fn a_truncated_log_does_not_elect_a_stale_leader() {
    nothing_is_lost(only_two_have_it(10_000), LogIntegrity::Suspect);
}

#[test]
fn a_rejoining_observer_gets_compacted_entries_as_a_snapshot() {
    let mut cluster = only_two_have_it(4);
    for n in 0..10 {
        topic(&mut cluster, &format!("default/more-{n}"));
    }
    nothing_is_lost(cluster, LogIntegrity::Empty);
}

#[test]
fn an_empty_observer_catches_up_without_an_election_and_votes_again() {
    let mut cluster = TestCluster::serving(1);
    let leader = cluster.leader().expect("leads");
    let term = cluster.cores[&leader].term();
    let victim = [A, B, C].into_iter().find(|other| *other != leader).expect("a follower");
    topic(&mut cluster, "default/precious");
    cluster.kill(victim.get());
    cluster.wipe(victim.get());
    cluster.run(MS(300));
    cluster.start_observer(victim.get(), LogIntegrity::Empty);
    cluster.run_until("a restart request or a completed rejoin", |w| !w.restarts.is_empty() || w.all_logs_intact());
    cluster.restart_requested();
    cluster.run_until("all logs are trusted", TestCluster::all_logs_intact);
    assert!(has_topic(&cluster, victim, "default/precious"));
    assert_eq!((cluster.leader(), cluster.cores[&leader].term()), (Some(leader), term), "no election was needed");
    // The rejoined observer counts for the majority: it commits with the leader after the third one dies.
    let third = [A, B, C].into_iter().find(|other| *other != leader && *other != victim).expect("a third");
    cluster.kill(third.get());
    topic(&mut cluster, "default/later");
    cluster.kill(leader.get());
    cluster.start_observer(third.get(), LogIntegrity::Intact);
    cluster.run_until("the newcomer leads", |w| w.leader() == Some(victim));
    assert!(has_topic(&cluster, victim, "default/later"));
}

#[test]
fn a_new_disk_with_too_low_an_incarnation_restarts_above_it() {
    let mut cluster = TestCluster::serving(1);
    let leader = cluster.leader().expect("leads");
    let victim = [A, B, C].into_iter().find(|other| *other != leader).expect("a follower");
    for _ in 0..3 {
        cluster.kill(victim.get());
        cluster.start_observer(victim.get(), LogIntegrity::Intact);
        cluster.run(MS(300));
    }
    let before = cluster.disks[&victim].incarnation;
    cluster.kill(victim.get());
    cluster.wipe(victim.get());
    cluster.start_observer(victim.get(), LogIntegrity::Empty);
    cluster.run_until("a restart request", |w| !w.restarts.is_empty());
    assert_eq!(cluster.restarts[0].1.get(), before);
    cluster.restart_requested();
    assert!(cluster.disks[&victim].incarnation > before);
    cluster.run_until("all logs are trusted", TestCluster::all_logs_intact);
}

#[test]
fn a_new_cluster_bootstraps_only_when_all_observers_are_present() {
    let mut cluster = TestCluster::new();
    cluster.cores.clear();
    for observer in [101, 102, 103] {
        cluster.wipe(observer);
        cluster.disks.get_mut(&NodeId(observer)).expect("there").id = observer.into();
    }
    cluster.start_observer(101, LogIntegrity::Empty);
    cluster.start_observer(102, LogIntegrity::Empty);
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.leader(), None, "the third may have a directory");
    cluster.start_observer(103, LogIntegrity::Empty);
    let began = cluster.now;
    cluster.run_until("a leader", |w| w.leader().is_some() && w.all_logs_intact());
    assert!(cluster.now.since(began) < MS(1_500), "took {:?}", cluster.now.since(began));
}

#[test]
fn an_observer_that_dies_during_the_bootstrap_rejoins() {
    for after in (0..1_000).step_by(10) {
        let mut cluster = TestCluster::new();
        cluster.cores.clear();
        for observer in [101, 102, 103] {
            cluster.wipe(observer);
            cluster.disks.get_mut(&NodeId(observer)).expect("there").id = observer.into();
            cluster.start_observer(observer, LogIntegrity::Empty);
        }
        cluster.run(MS(after));
        let victim = [101, 102, 103][usize::try_from(after / 10).expect("small") % 3];
        let integrity = cluster.cores[&NodeId(victim)].log_integrity();
        cluster.kill(victim);
        cluster.run(MS(after % 170));
        cluster.start_observer(victim, integrity);
        cluster.run_until("a leader", |w| w.leader().is_some() && w.all_logs_intact());
    }
}

#[test]
fn the_longest_log_leads_when_all_are_suspect_and_present() {
    let mut cluster = only_two_have_it(10_000);
    for observer in [A, B, C] {
        cluster.kill(observer.get());
    }
    cluster.cut_links.clear();
    cluster.disks.get_mut(&A).expect("there").truncate(1);
    cluster.disks.get_mut(&C).expect("there").truncate(3);
    for observer in [B, C] {
        cluster.start_observer(observer.get(), LogIntegrity::Suspect);
    }
    cluster.run(Duration::from_secs(5));
    assert_eq!(cluster.leader(), None, "two of three suspect logs prove nothing");
    cluster.start_observer(A.get(), LogIntegrity::Suspect);
    cluster.run_until("the longest leads", |w| w.leader() == Some(A));
    cluster.run_until("all logs are trusted", TestCluster::all_logs_intact);
}

#[test]
fn two_empty_observers_need_an_operator() {
    let mut cluster = TestCluster::serving(1);
    cluster.run(MS(300));
    for observer in [B, C] {
        cluster.kill(observer.get());
        cluster.wipe(observer.get());
    }
    for observer in [B, C] {
        cluster.start_observer(observer.get(), LogIntegrity::Empty);
    }
    for _ in 0..1_500 {
        cluster.step();
        cluster.restart_requested();
        let electors: BTreeSet<NodeId> = cluster.leader().into_iter().collect();
        assert!(electors.is_subset(&[A].into()), "the empty observers elect no leader");
    }
    assert!(
        cluster.cores[&B].rejoin_waits_for(cluster.now).contains("observers-rebuild.md"),
        "{}",
        cluster.cores[&B].rejoin_waits_for(cluster.now)
    );
}

/// A seeded pseudo-random generator.
struct Rng(u64);

impl Rng {
    fn below(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % sides
    }
}

/// Random crashes, cut links, and one replaced or truncated disk at a time lose no committed entry.
#[test]
fn random_faults_lose_no_committed_entry() {
    for seed in 0..60 {
        let mut rng = Rng(seed);
        let mut cluster = TestCluster::with_snapshots(if seed % 2 == 0 { 10_000 } else { 8 });
        cluster.start(1);
        let mut committed: Vec<String> = Vec::new();
        for round in 0..12_u128 {
            let victim = 101 + rng.below(3);
            let sound = cluster.all_logs_intact();
            match rng.below(4) {
                0 => {
                    let other = 101 + rng.below(3);
                    cluster.cut_links.insert((NodeId(victim), NodeId(other)));
                }
                1 => cluster.cut_links.clear(),
                fault if cluster.cores.contains_key(&NodeId(victim)) => {
                    let before = cluster.cores[&NodeId(victim)].log_integrity();
                    cluster.kill(victim);
                    cluster.run(MS(rng.below(1_500)));
                    let integrity = match (fault, sound) {
                        (2, true) => {
                            cluster.wipe(victim);
                            LogIntegrity::Empty
                        }
                        (3, true) => {
                            let entries = usize::try_from(rng.below(6)).expect("small");
                            cluster.disks.get_mut(&NodeId(victim)).expect("there").truncate(entries);
                            LogIntegrity::Suspect
                        }
                        _ => before,
                    };
                    cluster.start_observer(victim, integrity);
                }
                _ => {}
            }
            for _ in 0..rng.below(150) {
                cluster.step();
                cluster.restart_requested();
            }
            reconnect(&mut cluster);
            if cluster.leader().is_some() {
                let name = format!("default/t-{round}");
                let ticket = cluster.create_topic(&name, 1, OperationId(round));
                cluster.run(MS(200));
                if cluster.admin.get(&ticket).is_some_and(Result::is_ok) {
                    committed.push(name);
                }
            }
        }
        cluster.cut_links.clear();
        for _ in 0..1_500 {
            cluster.step();
            cluster.restart_requested();
        }
        assert!(
            cluster.leader().is_some() && cluster.all_logs_intact(),
            "seed {seed}: {:?}",
            cluster.rejoin_reports.last()
        );
        for name in &committed {
            for observer in [A, B, C] {
                assert!(has_topic(&cluster, observer, name), "seed {seed}: {} lost {name}", observer.get());
            }
        }
        assert!(!committed.is_empty(), "seed {seed}: nothing was committed");
    }
}
