//! Membership changes (protocol M1): learners, snapshots, joint consensus and retirement.

use quorate_consensus::envelope::Envelope;
use quorate_proto::control::{
    Assignment, Assignments, ChangePhase, ChangeReport, MembershipChange, Role, SessionDown, SessionUp,
};
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{ConfigVersion, DirectoryVersion, Incarnation, NodeId, ReplicaId, TaskId};
use raft::eraftpb::Message;

use super::harness::{assignment, assignments, batch, Cluster, GROUP};
use super::host::node;
use super::quiescence::enable_delta_heartbeats;
use crate::node::{NodeEvent, NodeLimits};

const OLD: ReplicaId = ReplicaId(13);
const NEW: ReplicaId = ReplicaId(20);

/// Plays the directory while `NEW`, on node `on`, replaces `OLD`, on node 3.
struct Replacement {
    on: u64,
    version: u64,
}

impl Replacement {
    fn send_assignments(&mut self, cluster: &mut Cluster, phase: Option<ChangePhase>) {
        self.version += 1;
        let change = phase.map(|phase| MembershipChange {
            task: TaskId(1),
            add: NEW,
            node: NodeId(self.on),
            remove: OLD,
            phase,
        });
        let mut members = assignment(1).members;
        match phase {
            Some(_) => members.push((NEW, NodeId(self.on))),
            None => members[2] = (NEW, NodeId(self.on)),
        }
        let nodes: Vec<u64> = cluster.nodes.keys().copied().collect();
        for id in nodes {
            let hosted = members.iter().rfind(|(_, on)| *on == NodeId(id)).map(|(replica, _)| *replica);
            let one = hosted.map(|replica| Assignment {
                replica,
                members: members.clone(),
                config_version: ConfigVersion(if phase.is_some() { 1 } else { 2 }),
                change,
                ..assignment(id)
            });
            let retired = if phase.is_none() && id == 3 { vec![(GROUP, OLD)] } else { Vec::new() };
            let all = Assignments {
                version: DirectoryVersion(self.version),
                peers: Vec::new(),
                replicas: one.into_iter().collect(),
                retired,
                feature_level: FIRST_LEVEL,
            };
            cluster.observer_sends(id, SessionDown::Assignments(all));
        }
        cluster.settle();
    }
}

fn progress(cluster: &Cluster, leader: u64) -> ChangeReport {
    cluster.report(leader).change.expect("the leader knows of the change")
}

/// A cluster with a leader, 20 records and a fourth node, in which `NEW` starts as a learner on node `on`.
fn start_replacement(on: u64) -> (Cluster, Replacement) {
    let mut cluster = Cluster::with_leader();
    for sequence in 0..20 {
        let ticket = cluster.publish(1, batch(0, sequence, 1));
        cluster.settle();
        cluster.receipt(1, ticket);
    }
    cluster.nodes.insert(4, node(4, 1, &NodeLimits::default(), cluster.now));
    let mut plan = Replacement { on, version: 10 };
    plan.send_assignments(&mut cluster, Some(ChangePhase::Learn));
    (cluster, plan)
}

fn watermark(cluster: &Cluster, id: u64) -> u64 {
    cluster.report(id).high_watermark.get()
}

#[test]
fn a_learner_receives_the_log_but_does_not_count_for_quorum() {
    let (mut cluster, _) = start_replacement(4);
    cluster.advance(2_000);
    let report = progress(&cluster, 1);
    assert!(report.caught_up && report.learners == [NEW] && report.outgoing.is_empty(), "{report:?}");
    assert_eq!(watermark(&cluster, 4), 20);
    assert!(cluster.report(4).learner);
    // The leader and the learner are not a majority.
    for id in [2, 3] {
        cluster.nodes.get_mut(&id).expect("a node").up = false;
    }
    let ticket = cluster.publish(1, batch(0, 20, 1));
    cluster.settle();
    assert_eq!(cluster.answer(1, ticket), None);
}

#[test]
fn a_quiescent_learner_reports_quorum_contact_in_the_next_heartbeat() {
    let (mut cluster, _) = start_replacement(4);
    enable_delta_heartbeats(&mut cluster, 4);
    // A replica that knows of a change is never quiescent.
    let learner = cluster.nodes.get_mut(&4).expect("a node").core.replica_mut(GROUP);
    learner.local_mut().assignment_mut().change = None;
    let (mut reported, mut changes) = (false, 0);
    for step in 0..600 {
        // The leader's node alone is not a majority. Occasional frames from another node wake no partition.
        if step % 47 == 46 {
            let envelope =
                Box::new(Envelope { stale: true, ..Envelope::new(GROUP, Incarnation(1), Message::default()) });
            cluster.event(4, NodeEvent::Peer { from: NodeId(2), envelope });
        }
        cluster.advance(50);
        cluster.event(4, NodeEvent::Tick);
        cluster.settle();
        for (_, said) in std::mem::take(&mut cluster.nodes.get_mut(&4).expect("a node").sent_to_observers) {
            let SessionUp::Heartbeat(heartbeat) = said else { continue };
            let hears = heartbeat.reports.first().map_or(reported, |report| report.hears_quorum);
            changes += usize::from(std::mem::replace(&mut reported, hears) != hears);
            assert_eq!(reported, cluster.report(4).hears_quorum, "step {step}");
        }
    }
    assert!(changes > 20, "{changes}");
}

#[test]
fn a_promoted_replica_takes_the_place_of_the_lost_one() {
    let (mut cluster, mut plan) = start_replacement(4);
    cluster.nodes.get_mut(&3).expect("a node").up = false;
    cluster.advance(2_000);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    cluster.advance(1_000);
    let report = progress(&cluster, 1);
    assert_eq!((&report.voters[..], &report.outgoing[..]), (&[ReplicaId(11), ReplicaId(12), NEW][..], &[][..]));
    assert!(report.learners.is_empty());
    plan.send_assignments(&mut cluster, None);
    cluster.nodes.get_mut(&2).expect("a node").up = false;
    let ticket = cluster.publish(1, batch(0, 20, 1));
    cluster.settle();
    assert_eq!(cluster.receipt(1, ticket).durable_on, [1, 4], "the new replica completes the majority");
    // The new replica is a voter.
    cluster.nodes.get_mut(&2).expect("a node").up = true;
    cluster.advance(1_000);
    assert!(!cluster.report(4).learner);
}

#[test]
fn a_cancelled_learner_is_removed() {
    let (mut cluster, mut plan) = start_replacement(4);
    cluster.advance(2_000);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Cancel));
    cluster.advance(1_000);
    let report = progress(&cluster, 1);
    assert!(report.learners.is_empty() && !report.voters.contains(&NEW), "{report:?}");
}

#[test]
fn a_replacement_on_the_same_node_starts_as_an_empty_learner() {
    let (mut cluster, mut plan) = start_replacement(3);
    let report = cluster.report(3);
    assert_eq!((report.replica, report.learner), (NEW, true), "the old replica is no longer reported");
    cluster.advance(2_000);
    assert_eq!(watermark(&cluster, 3), 20);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    cluster.advance(1_000);
    plan.send_assignments(&mut cluster, None);
    assert!(cluster.nodes[&3].retired.contains(&(GROUP, OLD)));
    assert_eq!(cluster.report(3).role, Role::Follower);
    assert!(!cluster.report(3).learner);
}

#[test]
fn two_replicas_can_elect_right_after_an_in_place_replacement() {
    let (mut cluster, mut plan) = start_replacement(3);
    cluster.advance(2_000);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    let report = progress(&cluster, 1);
    let voters = [ReplicaId(11), ReplicaId(12), NEW];
    assert_eq!(
        (&report.voters[..], &report.outgoing[..]),
        (&voters[..], &[][..]),
        "the replaced replica is not a voter"
    );
    // The followers learn of the change with the next record. Then the leader is lost permanently.
    let ticket = cluster.publish(1, batch(0, 20, 1));
    cluster.settle();
    cluster.receipt(1, ticket);
    cluster.advance(200);
    cluster.nodes.get_mut(&1).expect("a node").up = false;
    cluster.wire.clear();
    cluster.advance(2_000);
    cluster.elect(2);
    let ticket = cluster.publish(2, batch(0, 21, 1));
    cluster.settle();
    assert_eq!(cluster.receipt(2, ticket).durable_on, [2, 3]);
}

#[test]
fn a_replica_is_reopened_if_its_in_place_replacement_is_abandoned() {
    let (mut cluster, _) = start_replacement(3);
    assert_eq!(cluster.report(3).replica, NEW);
    assert!(
        !cluster.nodes[&3].core.log_trust(cluster.now).all_caught_up,
        "the retained replica may have lost its tail"
    );
    let back = Assignments {
        version: DirectoryVersion(20),
        peers: Vec::new(),
        replicas: vec![Assignment { config_version: ConfigVersion(2), ..assignment(3) }],
        retired: vec![(GROUP, NEW)],
        feature_level: FIRST_LEVEL,
    };
    cluster.observer_sends(3, SessionDown::Assignments(back.clone()));
    let node = &cluster.nodes[&3];
    assert_eq!(node.reopened, [(GROUP, OLD)], "a restart checks its log and opens it");
    assert_eq!((&node.retired[..], &node.quarantined[..]), (&[(GROUP, NEW)][..], &[][..] as &[String]));
    // No replica is hosted until the restart, nor after the old one is retired too.
    assert!(node.core.partition(GROUP, cluster.now).is_none());
    cluster.observer_sends(
        3,
        SessionDown::Assignments(Assignments {
            retired: vec![(GROUP, NEW), (GROUP, OLD)],
            feature_level: FIRST_LEVEL,
            replicas: Vec::new(),
            ..back
        }),
    );
    assert!(cluster.nodes[&3].core.partition(GROUP, cluster.now).is_none(), "nothing is hosted any more");
}

#[test]
fn a_new_leader_leaves_an_inherited_joint_membership() {
    let (mut cluster, mut plan) = start_replacement(4);
    cluster.advance(2_000);
    // The leader dies in the joint membership, before it proposes to leave it.
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    assert_eq!(progress(&cluster, 1).outgoing.len(), 3, "the next step waits for a tick");
    cluster.nodes.get_mut(&1).expect("a node").up = false;
    cluster.wire.clear();
    cluster.advance(2_000);
    cluster.elect(2);
    cluster.advance(1_000);
    let report = progress(&cluster, 2);
    assert!(report.outgoing.is_empty() && report.voters.contains(&NEW) && !report.voters.contains(&OLD), "{report:?}");
}

#[test]
fn a_replica_with_missing_data_is_quarantined_instead_of_recreated() {
    let mut cluster = Cluster::with_leader();
    cluster.nodes.insert(4, node(4, 1, &NodeLimits::default(), cluster.now));
    let one = Assignment {
        replica: NEW,
        members: vec![(ReplicaId(11), NodeId(1)), (ReplicaId(12), NodeId(2)), (NEW, NodeId(4))],
        config_version: ConfigVersion(2),
        ..assignment(4)
    };
    let all = Assignments {
        version: DirectoryVersion(9),
        peers: Vec::new(),
        replicas: vec![one],
        retired: Vec::new(),
        feature_level: FIRST_LEVEL,
    };
    cluster.observer_sends(4, SessionDown::Assignments(all));
    assert_eq!(cluster.nodes[&4].quarantined.len(), 1);
    assert_eq!(cluster.report(4).role, Role::Quarantined);
}

#[test]
fn a_promoted_replica_with_missing_data_is_quarantined() {
    let (mut cluster, mut plan) = start_replacement(3);
    cluster.advance(2_000);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    // The host returns with an empty disk, so the replica has lost any vote that it cast.
    cluster.nodes.insert(3, node(3, 2, &NodeLimits::default(), cluster.now));
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    assert_eq!((cluster.report(3).replica, cluster.report(3).role), (NEW, Role::Quarantined));
}

#[test]
fn a_learner_removed_as_a_stray_is_added_again() {
    let (mut cluster, mut plan) = start_replacement(4);
    cluster.advance(2_000);
    assert_eq!(progress(&cluster, 1).learners, [NEW]);
    // The leader has not heard of the change.
    plan.version += 1;
    cluster.observer_sends(1, SessionDown::Assignments(assignments(1, plan.version)));
    cluster.settle();
    cluster.advance(500);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    cluster.advance(3_000);
    let report = progress(&cluster, 1);
    assert!(report.voters.contains(&NEW) && !report.voters.contains(&OLD) && report.outgoing.is_empty(), "{report:?}");
    assert_eq!(watermark(&cluster, 4), 20);
}

#[test]
fn a_leader_being_replaced_hands_off_before_its_removal_starts() {
    let (mut cluster, mut plan) = start_replacement(4);
    cluster.advance(2_000);
    cluster.plan_handoff(1, 3);
    cluster.settle();
    cluster.advance(500);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    cluster.advance(1_000);
    assert_eq!(progress(&cluster, 3).learners, [NEW], "it does not remove itself (M4)");
    cluster.plan_handoff(3, 1);
    cluster.settle();
    cluster.advance(1_000);
    let report = progress(&cluster, 1);
    assert!(report.voters.contains(&NEW) && !report.voters.contains(&OLD) && report.outgoing.is_empty(), "{report:?}");
}

#[test]
fn a_leader_being_replaced_stays_joint_until_it_has_handed_off() {
    let (mut cluster, mut plan) = start_replacement(4);
    cluster.advance(2_000);
    plan.send_assignments(&mut cluster, Some(ChangePhase::Promote));
    assert_eq!(progress(&cluster, 1).outgoing.len(), 3, "the leave waits for a tick");
    cluster.nodes.get_mut(&1).expect("a node").up = false;
    cluster.wire.clear();
    cluster.advance(2_000);
    cluster.elect(3);
    cluster.advance(1_000);
    assert_eq!(progress(&cluster, 3).outgoing.len(), 3, "it would otherwise lead without being a member");
    assert!(cluster.serving(3));
    cluster.plan_handoff(3, 2);
    cluster.settle();
    cluster.advance(1_000);
    let report = progress(&cluster, 2);
    assert!(report.outgoing.is_empty() && !report.voters.contains(&OLD), "{report:?}");
}
