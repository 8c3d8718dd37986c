//! Tests of three observers together: which one decides, when, and what it sends to the data nodes.

mod accept_time;
mod access;
mod audit;
mod break_glass;
mod disk;
mod feature_level;
mod groups;
mod guards;
mod handoff;
mod harness;
mod outages;
mod reachability;
mod rebuild;
mod rejoin;
mod repair;
mod storage;
mod topics;
mod why;

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_consensus::envelope::Envelope;
use quorate_proto::control::*;
use quorate_proto::enums::FailoverCause;
use quorate_proto::ids::*;
use quorate_proto::v1::Reason;

use super::{ObserverEffect, ObserverEvent};
use harness::{hello, TestCluster, SECRET};

const MS: fn(u64) -> Duration = Duration::from_millis;

fn group() -> RaftGroupId {
    RaftGroupId(2)
}

fn led_by(cluster: &TestCluster, group: RaftGroupId) -> NodeId {
    cluster.directory().leader_of(group).expect("led").0
}

#[test]
fn a_new_topic_gets_its_preferred_leaders_without_waiting() {
    let mut cluster = TestCluster::new();
    cluster.run_until("a leader", |w| w.leader().is_some());
    for node in 1..=3 {
        cluster.connect(NodeId(node));
    }
    cluster.run_until("three nodes", |w| w.directory().nodes().len() == 3);
    let before = cluster.now;
    cluster.create_topic("default/t", 3, OperationId(1));
    cluster.run_until("leaders", |w| w.all_led());
    assert!(cluster.now.since(before) <= MS(150), "took {:?}", cluster.now.since(before));
    let leaders: BTreeSet<NodeId> = (2..=4).map(|g| led_by(&cluster, RaftGroupId(g))).collect();
    assert_eq!(leaders.len(), 3, "leaders spread");
    let permits = cluster.permits(before);
    assert!(permits.iter().all(|(_, _, p)| p.predecessors_ended && p.epoch == PermitEpoch(1)));
    let recipients: BTreeSet<NodeId> =
        permits.iter().filter(|(_, _, p)| p.group == group()).map(|(_, n, _)| *n).collect();
    assert_eq!(recipients.len(), 3, "the permit is sent to every replica's node");
    assert!(permits.iter().all(|(o, ..)| Some(*o) == cluster.leader()), "only the observer leader sends permits");
}

#[test]
fn a_healthy_leader_is_left_alone() {
    let mut cluster = TestCluster::serving(3);
    let since = cluster.now;
    cluster.run(Duration::from_secs(30));
    assert_eq!(cluster.permits(since), vec![]);
    let verdicts = cluster.verdicts(since);
    assert!(!verdicts.is_empty() && verdicts.iter().all(|(_, v)| *v == LeaseVerdict::Granted), "{verdicts:?}");
}

#[test]
fn an_exit_notice_logs_one_entry_with_permits_for_all_affected_partitions() {
    let mut cluster = TestCluster::serving(9);
    let victim = NodeId(2);
    let hit: Vec<RaftGroupId> = (2..11).map(RaftGroupId).filter(|g| led_by(&cluster, *g) == victim).collect();
    assert_eq!(hit.len(), 3);
    let (since, index) = (cluster.now, cluster.directory().applied().0);
    let permits_before: Vec<_> =
        hit.iter().map(|g| cluster.directory().partition(*g).expect("there").permit_epoch).collect();
    cluster.nodes.values_mut().for_each(|n| n.campaigns = false);
    cluster.disconnect(victim, true);
    let ticket = cluster.exit_notice(victim, SECRET);
    assert!(cluster.exits[&ticket].iter().any(Result::is_ok), "{:?}", cluster.exits);
    assert_eq!(cluster.directory().applied().0, index.next(), "one entry");
    for (group, before) in hit.iter().zip(permits_before) {
        let partition = cluster.directory().partition(*group).expect("there");
        assert_eq!(partition.permit_epoch, before.next());
        let permit = partition.newest_permit.as_ref().expect("issued");
        let dead = partition.replica_on(victim).expect("member");
        assert!(
            permit.predecessors_ended
                && permit.evidence.contains(&LeadershipEnd::Dead { replica: dead, incarnation: Incarnation(1) })
        );
        assert_ne!(permit.candidate, dead);
    }
    assert_eq!(cluster.permits(since).iter().map(|(_, _, p)| p.group).collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn a_killed_leader_is_replaced_at_once_and_the_phases_add_up() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let killed = cluster.now;
    cluster.disconnect(old, true);
    cluster.run(MS(10));
    cluster.exit_notice(old, SECRET);
    cluster.run_until("a successor", |w| w.all_led());
    assert!(cluster.now.since(killed) <= MS(50), "took {:?}", cluster.now.since(killed));
    let new = led_by(&cluster, group());
    let report = cluster.nodes[&new].reports[&group()].clone();
    let timings = FailoverTimings {
        group: group(),
        term: report.term,
        permit_epoch: report.won_epoch,
        elected: MS(4),
        noop_committed: MS(6),
        lease: MS(9),
        first_ack: MS(20),
        last_served: None,
    };
    cluster.send_from_node(new, SessionUp::FailoverTimings(timings));
    cluster.run_until("a record", |w| !w.directory().failovers().is_empty());
    let record = cluster.directory().failovers()[0].clone();
    assert_eq!((record.old_leader_node, record.new_leader_node), (old.get(), new.get()));
    assert_eq!(record.cause(), FailoverCause::ExitNotice);
    let sum: u64 = record.phases.iter().map(|p| p.duration_us).sum();
    assert_eq!(sum, 30_000, "10 ms to the notice, 20 ms to the first acknowledgement: {:?}", record.phases);
}

/// A cluster with one partition whose leader was killed and replaced. Also returns the old and the new leader.
fn after_a_kill() -> (TestCluster, NodeId, NodeId) {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    cluster.disconnect(old, true);
    cluster.exit_notice(old, SECRET);
    cluster.run_until("a successor", |w| w.all_led() && led_by(w, group()) != old);
    let new = led_by(&cluster, group());
    (cluster, old, new)
}

#[test]
fn the_next_observer_leader_records_a_failover_that_its_predecessor_missed() {
    let (mut cluster, old, new) = after_a_kill();
    let first = cluster.leader().expect("there");
    cluster.cut_links =
        [NodeId(101), NodeId(102), NodeId(103)].into_iter().filter(|o| *o != first).map(|o| (first, o)).collect();
    cluster.run_until("another observer", |w| w.leader().is_some_and(|leader| leader != first));
    assert!(cluster.directory().failovers().is_empty(), "without a publish, the new leader sends no timings");
    cluster.run_until("a record", |w| !w.directory().failovers().is_empty());
    let record = cluster.directory().failovers()[0].clone();
    assert_eq!((record.old_leader_node, record.new_leader_node), (old.get(), new.get()));
    assert_eq!(record.cause(), FailoverCause::ExitNotice);
    cluster.cut_links.clear();
    cluster.run(Duration::from_secs(15));
    assert_eq!(cluster.directory().failovers().len(), 1, "and only once");
}

#[test]
fn an_exit_notice_without_the_supervisors_secret_is_refused() {
    let mut cluster = TestCluster::serving(1);
    let ticket = cluster.exit_notice(NodeId(1), "guessed");
    assert!(cluster.exits[&ticket].iter().all(|r| r.as_ref().is_err_and(|e| e.reason == Reason::Forbidden)));
    assert!(cluster.directory().node(NodeId(1)).expect("there").is_live());
}

#[test]
fn a_node_is_suspected_after_three_missed_heartbeats_or_a_broken_session() {
    for (broken, latest) in [(false, MS(1_700)), (true, MS(400))] {
        let mut cluster = TestCluster::serving(1);
        let old = led_by(&cluster, group());
        let since = cluster.now;
        cluster.disconnect(old, broken);
        cluster.run_until("a permit", |w| !w.permits(since).is_empty());
        assert!(cluster.now.since(since) <= latest, "broken {broken}: {:?}", cluster.now.since(since));
        let permit = &cluster.permits(since)[0].2;
        assert!(!permit.predecessors_ended, "silence proves nothing");
        assert!(!permit.evidence.iter().any(|f| matches!(f, LeadershipEnd::Dead { .. })));
    }
}

#[test]
fn an_observer_leader_without_a_majority_grants_no_lease_or_permit() {
    let mut cluster = TestCluster::serving(1);
    let stale = cluster.leader().expect("leads");
    let others: Vec<NodeId> = cluster.cores.keys().copied().filter(|n| *n != stale).collect();
    for other in &others {
        cluster.cut_links.insert((stale, *other));
    }
    let since = cluster.now;
    let leader = led_by(&cluster, group());
    cluster.request_leases(leader, &[group()]);
    cluster.deliver_all();
    cluster.run(MS(5_000));
    let stale_said: Vec<_> = cluster.verdicts(since).into_iter().filter(|(o, _)| *o == stale).collect();
    assert!(stale_said.iter().all(|(_, v)| *v != LeaseVerdict::Granted), "{stale_said:?}");
    cluster.disconnect(leader, true);
    let since = cluster.now;
    cluster.run(MS(3_000));
    let permits = cluster.permits(since);
    assert!(!permits.is_empty() && permits.iter().all(|(o, ..)| *o != stale), "{permits:?}");
}

#[test]
fn a_permit_is_sent_only_after_it_is_committed() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let since = cluster.now;
    cluster.hung.extend([NodeId(101), NodeId(102), NodeId(103)]);
    cluster.disconnect(old, true);
    cluster.exit_notice(old, SECRET);
    cluster.run(MS(300));
    assert_eq!(cluster.permits(since), vec![], "nothing is flushed, nothing is committed");
}

#[test]
fn the_loss_of_the_observer_leader_costs_no_lease() {
    let mut cluster = TestCluster::serving(3);
    let gone = cluster.leader().expect("leads");
    let since = cluster.now;
    cluster.cores.remove(&gone);
    cluster.run_until("another leader", |w| w.leader().is_some());
    assert!(cluster.now.since(since) <= MS(2_000));
    cluster.run(Duration::from_secs(12));
    assert_eq!(cluster.permits(since), vec![], "leaders that renew keep their partitions");
    assert!(cluster.verdicts(since).iter().all(|(_, v)| *v == LeaseVerdict::Granted));
}

#[test]
fn an_expired_lease_triggers_an_election() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    cluster.nodes.get_mut(&old).expect("there").disk_ok = true;
    // The leader keeps reporting but cannot renew, as if only its lease requests were lost.
    let since = cluster.now;
    cluster.nodes.get_mut(&old).expect("there").reports.get_mut(&group()).expect("there").won_epoch = PermitEpoch(99);
    cluster.run_until("a permit", |w| !w.permits(since).is_empty());
    assert!(cluster.now.since(since) >= MS(6_900), "a renewed lease lasts eight seconds from its last renewal");
}

#[test]
fn a_candidate_that_never_wins_is_not_chosen_forever() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    cluster.nodes.values_mut().for_each(|n| n.campaigns = false);
    // One of the others has the longest log, but never wins.
    let deaf = cluster.nodes.keys().copied().find(|n| *n != old).expect("others");
    let report = cluster.nodes.get_mut(&deaf).expect("there").reports.get_mut(&group()).expect("there");
    report.last_index = LogIndex(1_000);
    cluster.send_heartbeat(deaf);
    let since = cluster.now;
    cluster.disconnect(old, true);
    cluster.exit_notice(old, SECRET);
    cluster.run(MS(4_000));
    let partition = cluster.directory().partition(group()).expect("there").clone();
    let chosen: BTreeSet<ReplicaId> = cluster.permits(since).iter().map(|(_, _, p)| p.candidate).collect();
    assert_eq!(
        cluster.permits(since)[0].2.candidate,
        partition.replica_on(deaf).expect("member"),
        "the longest log first"
    );
    assert_eq!(chosen.len(), 2, "then the other");
    let epochs: BTreeSet<PermitEpoch> = cluster.permits(since).iter().map(|(_, _, p)| p.epoch).collect();
    assert!((3..=5).contains(&epochs.len()), "0, 0.5, 1.5, 3.5 s: {epochs:?}");
}

#[test]
fn a_failed_disk_or_lost_quorum_contact_triggers_an_election() {
    for fence in [false, true] {
        let mut cluster = TestCluster::serving(1);
        let old = led_by(&cluster, group());
        let since = cluster.now;
        let node = cluster.nodes.get_mut(&old).expect("there");
        if fence {
            node.reports.get_mut(&group()).expect("there").fence_lost = true;
        } else {
            node.disk_ok = false;
        }
        cluster.send_heartbeat(old);
        let permits = cluster.permits(since);
        assert!(!permits.is_empty(), "at receipt of the report, not at a tick");
        assert_ne!(cluster.directory().partition(group()).expect("there").node_of(permits[0].2.candidate), Some(old));
    }
}

#[test]
fn a_release_permits_a_successor_at_once() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let report = cluster.nodes[&old].reports[&group()].clone();
    let since = cluster.now;
    let (replica, term) = (report.replica, report.term);
    cluster.send_from_node(
        old,
        SessionUp::Release { group: group(), replica, term, for_fence: false, flush_stall: Duration::ZERO },
    );
    let permits = cluster.permits(since);
    assert!(permits
        .iter()
        .any(|(_, _, p)| p.evidence.contains(&LeadershipEnd::Released { replica, term }) && p.predecessors_ended));
    cluster
        .run_until("a successor", |w| w.directory().leader_of(group()).is_some_and(|(n, l)| n != old && l.term > term));
}

#[test]
fn a_disk_failover_is_measured_from_the_stalled_flush() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let report = cluster.nodes[&old].reports[&group()].clone();
    let (replica, term, stalled_for) = (report.replica, report.term, Duration::from_millis(1_050));
    cluster.send_from_node(
        old,
        SessionUp::Release { group: group(), replica, term, for_fence: false, flush_stall: stalled_for },
    );
    cluster.run_until("a record", |w| w.directory().failovers().iter().any(|f| f.cause() == FailoverCause::Disk));
    let record =
        cluster.directory().failovers().iter().find(|f| f.cause() == FailoverCause::Disk).expect("just seen").clone();
    let suspected = record.phases.iter().find(|phase| phase.name().as_str() == "suspected").expect("the first phase");
    assert!((1_040_000..1_200_000).contains(&suspected.duration_us), "{record:?}");
}

#[test]
fn a_restarted_node_proves_its_older_incarnation_dead_by_its_lock() {
    let mut cluster = TestCluster::serving(1);
    let old = led_by(&cluster, group());
    let since = cluster.now;
    cluster.disconnect(old, true);
    cluster.nodes.get_mut(&old).expect("there").hello = hello(old.get(), 2);
    cluster.connect(old);
    assert_eq!(cluster.directory().node(old).expect("there").dead_incarnation, Incarnation(1));
    let (_, _, permit) = cluster.permits(since)[0].clone();
    assert!(permit.evidence.iter().any(|f| matches!(f, LeadershipEnd::Dead { incarnation: Incarnation(1), .. })));
}

#[test]
fn a_copied_data_directory_is_fatal_but_a_cluster_mismatch_is_not() {
    let mut cluster = TestCluster::serving(1);
    let mut foreign = hello(3, 5);
    foreign.cluster = ClusterId(1);
    let mut copied = hello(2, 9);
    copied.node = NodeId(3);
    // A mismatch is not fatal, or one misconfigured observer would stop every node. Only the leader rejects a copy as
    // fatal.
    for (wrong, observers) in [(foreign, 0), (copied, 1)] {
        cluster.disconnect(NodeId(3), true);
        let since = cluster.sent.len();
        cluster.nodes.get_mut(&NodeId(3)).expect("there").hello = wrong;
        cluster.connect(NodeId(3));
        let fatal = |m: &SessionDown| matches!(m, SessionDown::Refused { fatal: true, .. });
        assert_eq!(cluster.sent[since..].iter().filter(|(_, _, _, m)| fatal(m)).count(), observers);
    }
}

#[test]
fn a_retried_create_call_creates_one_topic() {
    let mut cluster = TestCluster::serving(1);
    let again = cluster.create_topic("default/t", 1, OperationId(1));
    let other = cluster.create_topic("default/t", 1, OperationId(2));
    assert!(cluster.admin[&again].is_ok());
    assert_eq!(cluster.admin[&other].as_ref().expect_err("taken").reason, Reason::AlreadyExists);
    assert_eq!(cluster.directory().partitions().len(), 1);
}

#[test]
fn a_disconnected_observer_catches_up_by_snapshot() {
    let mut cluster = TestCluster::with_snapshots(20);
    cluster.start(1);
    let away = cluster.cores.keys().copied().find(|n| Some(*n) != cluster.leader()).expect("a follower");
    for other in [NodeId(101), NodeId(102), NodeId(103)] {
        if other != away {
            cluster.cut_links.insert((away, other));
        }
    }
    for n in 0..60u64 {
        cluster.create_topic(&format!("default/more-{n}"), 1, OperationId(u128::from(n) + 10));
        cluster.run(MS(20));
    }
    cluster.cut_links.clear();
    cluster.run_until("the same version", |w| {
        w.leader().is_some() && w.cores[&away].directory().version() == w.directory().version()
    });
    assert!(cluster.restored.contains(&away), "by snapshot");
    assert_eq!(cluster.cores[&away].directory(), cluster.directory());
}

#[test]
fn a_message_for_a_group_that_no_observer_hosts_is_answered_stale() {
    let mut cluster = TestCluster::serving(1);
    let leader = cluster.leader().expect("led");
    let follower = *cluster.cores.keys().find(|id| **id != leader).expect("three observers");
    let mut message = raft::eraftpb::Message { from: leader.0, to: follower.0, term: 99, ..Default::default() };
    message.set_msg_type(raft::eraftpb::MessageType::MsgHeartbeat);
    let term = cluster.cores[&follower].term();
    let question = Envelope::new(RaftGroupId(77), Incarnation(1), message);
    let mut out = Vec::new();
    let now = cluster.now;
    let core = cluster.cores.get_mut(&follower).expect("known");
    core.handle(now, ObserverEvent::Peer(Box::new(question)), &mut out);
    let answers: Vec<_> = out
        .iter()
        .filter_map(|effect| match effect {
            ObserverEffect::Send { node, envelope, .. } => Some((*node, envelope.stale, envelope.group)),
            _ => None,
        })
        .collect();
    assert_eq!(answers, [(leader, true, RaftGroupId(77))]);
    assert_eq!(core.term(), term, "the message must not reach Raft");
}
