//! Tests of replaced disks and membership changes (protocol M1).

use quorate_proto::control::ChangePhase;

use super::*;

const GROUP: RaftGroupId = RaftGroupId(2);

fn fresh(node: u64, incarnation: u64, disk: u128) -> Hello {
    let mut hello = hello(node, incarnation);
    hello.disk = DiskId(disk);
    hello.fresh = true;
    hello
}

impl Fixture {
    fn with_topic() -> Self {
        let mut fixture = Self::new();
        fixture.cluster();
        fixture.register(hello(4, 1)).result.expect("registers");
        // The topic is placed on nodes 1 to 3: all nodes are empty, and ties go to the lowest ID.
        fixture.topic("default/t", 1).result.expect("made");
        fixture
    }

    fn begin(&mut self, remove: ReplicaId, node: u64) -> Result<Applied, quorate_proto::refusal::Refusal> {
        let reason = "test".to_owned();
        self.apply(CommandKind::BeginChange { group: GROUP, remove, node: NodeId(node), reason }).result
    }

    fn advance(&mut self, task: TaskId, phase: ChangePhase) -> Applied {
        let why = String::new();
        self.apply(CommandKind::AdvanceChange { group: GROUP, task, phase, reason: why }).result.expect("never refused")
    }

    fn finish(&mut self, task: TaskId) -> Applied {
        self.apply(CommandKind::FinishChange { group: GROUP, task }).result.expect("never refused")
    }
}

#[test]
fn registering_an_empty_disk_marks_the_nodes_replicas_as_lost() {
    let mut fixture = Fixture::with_topic();
    let old = fixture.replica(2);
    let foreign = Hello { fresh: false, ..fresh(2, 5, 99) };
    assert_eq!(fixture.register(foreign).result.expect_err("a disk with data").reason, Reason::RefusedUnsafe);
    let low = fixture.0.check_registration(&fresh(2, 0, 99)).expect_err("an older incarnation");
    assert_eq!(low.reason, Reason::StaleIncarnation);
    fixture.register(fresh(2, 5, 99)).result.expect("an empty disk");
    assert!(fixture.0.partition(GROUP).expect("there").lost.contains(&old));
    // The node hosts nothing until the replacement begins. The old replica ID is never reused.
    assert!(fixture.0.assignments_for(NodeId(2)).replicas.is_empty());
    let task = match fixture.begin(old, 2) {
        Ok(Applied::ChangeBegun(task)) => task,
        other => panic!("{other:?}"),
    };
    let hosted = fixture.0.assignments_for(NodeId(2)).replicas;
    assert_eq!(hosted.len(), 1);
    assert!(hosted[0].replica > old && hosted[0].change.is_some_and(|c| c.task == task && c.remove == old));
    assert_eq!(hosted[0].members.len(), 4, "the members include the learner");
}

#[test]
fn a_finished_change_replaces_the_old_replica_by_the_new_one() {
    let mut fixture = Fixture::with_topic();
    let old = fixture.replica(3);
    fixture.permit(1, 3);
    fixture.begin(old, 4).expect("node 4 is free");
    let task = TaskId(1);
    assert_eq!(fixture.finish(task), Applied::Unchanged, "the new replica is still a learner");
    assert_eq!(fixture.advance(task, ChangePhase::Promote), Applied::ChangeAdvanced);
    assert_eq!(fixture.advance(task, ChangePhase::Cancel), Applied::Unchanged, "a promotion cannot be cancelled");
    let version = fixture.0.partition(GROUP).expect("there").config_version;
    assert_eq!(fixture.finish(task), Applied::ChangeFinished(task));
    let partition = fixture.0.partition(GROUP).expect("there");
    assert_eq!(partition.replicas[2].1, NodeId(4));
    assert!(partition.config_version > version && partition.change.is_none());
    assert!(partition.open_permits.is_empty(), "the permit of a removed replica is closed");
    assert_eq!(fixture.0.assignments_for(NodeId(3)).retired, [(GROUP, old)]);
    assert!(fixture.0.assignments_for(NodeId(3)).replicas.is_empty());
    let ended = fixture.0.task(task).expect("kept");
    assert!(ended.ended_at.is_some() && ended.cancel_reason.is_empty());
}

#[test]
fn a_cancelled_change_keeps_the_members_and_retires_the_learner() {
    let mut fixture = Fixture::with_topic();
    let old = fixture.replica(3);
    fixture.begin(old, 4).expect("node 4 is free");
    let learner = fixture.replica(4);
    fixture.advance(TaskId(1), ChangePhase::Cancel);
    fixture.finish(TaskId(1));
    assert_eq!(fixture.replica(3), old);
    assert_eq!(fixture.0.assignments_for(NodeId(4)).retired, [(GROUP, learner)]);
}

#[test]
fn an_abandoned_replica_gets_no_lease_even_after_the_first_replacement() {
    let mut fixture = Fixture::with_topic();
    let (abandoned, alone) = (fixture.replica(1), fixture.replica(2));
    fixture.begin(fixture.replica(3), 4).expect("node 4 is free");
    let permit = Permit { kind: PermitKind::SoleSurvivor, ..fixture.permit(1, 2).remove(0) };
    let permit = Permit { epoch: PermitEpoch(2), ..permit };
    fixture.apply(CommandKind::BreakGlass { permit }).result.expect("issued");
    let partition = fixture.0.partition(GROUP).expect("there");
    assert_eq!((partition.sole_survivor, partition.majority(), partition.change), (Some(alone), 1, None));
    assert!(fixture.0.task(TaskId(1)).expect("kept").ended_at.is_some(), "the change in progress has ended");
    assert_eq!(Directory::decode(&fixture.0.encode()).expect("own encoding"), fixture.0);
    assert!(matches!(fixture.lease(2, 5, 2), Applied::LeaseGranted(_)));
    assert_eq!(fixture.lease(1, 6, 2), Applied::LeaseRefused);

    fixture.begin(fixture.replica(3), 4).expect("node 4 is free again");
    fixture.advance(TaskId(2), ChangePhase::Promote);
    let partition = fixture.0.partition(GROUP).expect("there");
    assert!(partition.sole_survivor.is_none() && partition.majority() == 2 && partition.lost.contains(&abandoned));
    assert_eq!(fixture.lease(1, 7, 2), Applied::LeaseRefused, "the abandoned replica is still excluded");
}

#[test]
fn invalid_membership_changes_are_refused() {
    let mut fixture = Fixture::with_topic();
    let (second, third) = (fixture.replica(2), fixture.replica(3));
    assert!(fixture.begin(ReplicaId(99), 4).is_err(), "not a member");
    assert!(fixture.begin(third, 2).is_err(), "the node hosts another replica");
    assert!(fixture.begin(third, 9).is_err(), "no such node");
    fixture.register(Hello { fault_domain: "d1".to_owned(), ..hello(5, 1) }).result.expect("registers");
    assert!(fixture.begin(third, 5).is_err(), "a shared fault domain");
    fixture.begin(third, 4).expect("fits");
    assert!(fixture.begin(second, 2).is_err(), "one change at a time");
}

#[test]
fn changes_survive_a_snapshot() {
    let mut fixture = Fixture::with_topic();
    let (second, third) = (fixture.replica(2), fixture.replica(3));
    fixture.begin(third, 4).expect("fits");
    fixture.advance(TaskId(1), ChangePhase::Promote);
    fixture.finish(TaskId(1));
    fixture.register(fresh(2, 5, 99)).result.expect("an empty disk");
    fixture.begin(second, 2).expect("fits");
    assert_eq!(Directory::decode(&fixture.0.encode()), Ok(fixture.0));
}

#[test]
fn a_leader_stays_assigned_until_its_handoff_when_replaced_in_place() {
    let mut fixture = Fixture::with_topic();
    let old = fixture.replica(2);
    fixture.permit(1, 2);
    assert!(matches!(fixture.lease(2, 3, 1), Applied::LeaseGranted(_)));
    fixture.begin(old, 2).expect("the same node");
    let hosted = |fixture: &Fixture| fixture.0.assignments_for(NodeId(2)).replicas[0].replica;
    assert_eq!(hosted(&fixture), old, "the old replica still leads");
    let topology = fixture.0.topology_version();
    fixture.permit(2, 3);
    assert!(matches!(fixture.lease(3, 4, 2), Applied::LeaseGranted(_)));
    assert!(hosted(&fixture) > old);
    assert!(fixture.0.topology_version() > topology, "the node gets new assignments");
}
