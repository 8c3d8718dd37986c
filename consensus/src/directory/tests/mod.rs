//! Tests of the directory's state machine, command by command.

mod change;
mod groups;
mod topics;

use std::collections::BTreeSet;

use proptest::prelude::*;
use quorate_proto::access::PRINCIPAL_MAX;
use quorate_proto::control::{Hello, LeadershipEnd, LockProof, Permit, PermitKind, Retention};
use quorate_proto::ids::*;
use quorate_proto::time::LogTime;
use quorate_proto::v1::AuditRecord;
use quorate_proto::v1::{Failover, Reason};

use super::*;

struct Fixture(Directory);

pub(crate) fn hello(node: u64, incarnation: u64) -> Hello {
    Hello {
        cluster: ClusterId(7),
        node: NodeId(node),
        name: format!("n{node}"),
        incarnation: Incarnation(incarnation),
        disk: DiskId(u128::from(node)),
        address: String::new(),
        peer_address: String::new(),
        kafka_address: String::new(),
        fault_domain: format!("d{node}"),
        lock: LockProof { boot_id: "boot".to_owned(), dev: 1, ino: node },
        supervisor_hash: String::new(),
        version: String::new(),
        pid: 0,
        fresh: false,
        cached_directory_version: quorate_proto::ids::DirectoryVersion::ZERO,
        cached_directory_created_at: quorate_proto::time::LogTime::ZERO,
        feature_level: quorate_proto::entry::FIRST_LEVEL,
    }
}

impl Fixture {
    fn new() -> Self {
        Self(Directory::default())
    }

    fn apply(&mut self, kind: CommandKind) -> ApplyOutcome {
        self.apply_as(OperationId::NONE, kind)
    }

    fn apply_as(&mut self, operation: OperationId, kind: CommandKind) -> ApplyOutcome {
        let is_audited = matches!(kind, CommandKind::Topic(_) | CommandKind::ConsumerGroup(_));
        let call = is_audited
            .then(|| Box::new(AuditRecord { principal: "p".repeat(PRINCIPAL_MAX), ..AuditRecord::default() }));
        let command = DirectoryCommand { at: LogTime(5), call, operation, kind };
        let decoded = DirectoryCommand::decode(command.encode()).expect("own encoding");
        assert_eq!(decoded_without_cluster(&decoded), decoded_without_cluster(&command));
        let index = self.0.applied().0.next();
        self.0.apply(index, Term(1), decoded)
    }

    fn cluster(&mut self) {
        self.apply(CommandKind::Bootstrap(ClusterId(7)));
        for node in 1..=3 {
            self.register(hello(node, 1)).result.expect("registers");
        }
    }

    fn register(&mut self, hello: Hello) -> ApplyOutcome {
        self.apply(CommandKind::Register(Box::new(hello)))
    }

    fn topic(&mut self, name: &str, partitions: u32) -> ApplyOutcome {
        let live: BTreeSet<NodeId> = self.0.nodes().keys().copied().collect();
        let partitions = place_partitions(&self.0, &live, partitions).expect("three domains");
        let topic = TopicId(u128::from(self.0.next_group.get()));
        self.apply(CommandKind::CreateTopic {
            partitioner: Default::default(),
            recovery: None,
            name: name.to_owned(),
            topic,
            partitions,
            retention: Retention::default(),
        })
    }

    fn permit(&mut self, epoch: u64, candidate: u64) -> Vec<Permit> {
        let incarnation = self.0.nodes()[&NodeId(candidate)].incarnation();
        let replica = self.0.partition(RaftGroupId(2)).and_then(|p| p.replica_on(NodeId(candidate))).expect("member");
        let permit = Permit {
            group: RaftGroupId(2),
            epoch: PermitEpoch(epoch),
            candidate: replica,
            candidate_incarnation: incarnation,
            config_version: ConfigVersion(1),
            evidence: vec![LeadershipEnd::Released { replica, term: Term(99) }],
            predecessors_ended: true,
            open_holders: Vec::new(),
            flushed: Vec::new(),
            kind: PermitKind::Normal,
            handoff: None,
        };
        match self.apply(CommandKind::IssuePermits { death: None, permits: vec![permit] }).result {
            Ok(Applied::Permits { issued, .. }) => issued,
            other => panic!("{other:?}"),
        }
    }

    fn replica(&self, node: u64) -> ReplicaId {
        self.0.partition(RaftGroupId(2)).and_then(|p| p.replica_on(NodeId(node))).expect("member")
    }

    fn lease(&mut self, node: u64, term: u64, epoch: u64) -> Applied {
        let lease = Lease {
            replica: self.replica(node),
            term: Term(term),
            epoch: PermitEpoch(epoch),
            incarnation: self.0.nodes()[&NodeId(node)].incarnation(),
        };
        self.apply(CommandKind::GrantLease { group: RaftGroupId(2), lease }).result.expect("never refused")
    }

    fn release(&mut self, node: u64, term: u64) {
        let replica = self.replica(node);
        let kind = CommandKind::Release { group: RaftGroupId(2), replica, term: Term(term), fenced: false };
        self.apply(kind).result.expect("taken");
    }

    fn record_death(&mut self, node: u64, incarnation: u64) {
        let death = Death { node: NodeId(node), incarnation: Incarnation(incarnation), cause: "test".to_owned() };
        self.apply(CommandKind::Death(death)).result.expect("taken");
    }
}

fn decoded_without_cluster(command: &DirectoryCommand) -> DirectoryCommand {
    let mut command = command.clone();
    if let CommandKind::Register(hello) = &mut command.kind {
        hello.cluster = ClusterId::NONE;
    }
    command
}

#[test]
fn replicas_are_placed_in_distinct_domains_and_preferred_leaders_rotate() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/a", 3).result.expect("made");
    fixture.topic("default/b", 3).result.expect("made");
    let mut preferred = std::collections::BTreeMap::new();
    for partition in fixture.0.partitions().values() {
        let nodes: BTreeSet<NodeId> = partition.replicas.iter().map(|(_, n)| *n).collect();
        assert_eq!(nodes.len(), 3);
        *preferred.entry(partition.replicas[0].1).or_insert(0) += 1;
    }
    assert!(preferred.values().all(|n| *n == 2), "{preferred:?}");
    let replicas: BTreeSet<ReplicaId> =
        fixture.0.partitions().values().flat_map(|p| p.replicas.iter().map(|(r, _)| *r)).collect();
    assert_eq!(replicas.len(), 18, "never reused");
}

#[test]
fn a_topic_needs_three_fault_domains_two_of_them_live() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    let two: BTreeSet<NodeId> = [NodeId(1), NodeId(2)].into();
    let placed = place_partitions(&fixture.0, &two, 4).expect("a majority is live");
    assert!(placed.iter().all(|nodes| nodes[2] == NodeId(3)), "a node that is down is not preferred: {placed:?}");
    assert_eq!(place_partitions(&fixture.0, &[NodeId(1)].into(), 1).expect_err("refused").reason, Reason::Degraded);
    let shared = vec![[NodeId(1), NodeId(1), NodeId(2)]];
    let kind = CommandKind::CreateTopic {
        partitioner: Default::default(),
        recovery: None,
        name: "default/x".to_owned(),
        topic: TopicId(1),
        partitions: shared,
        retention: Retention::default(),
    };
    assert_eq!(fixture.apply(kind).result.expect_err("checked at apply").reason, Reason::RefusedUnsafe);
}

#[test]
fn permit_epochs_are_consecutive_and_the_basis_is_computed_at_apply() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/t", 1).result.expect("made");
    assert!(fixture.permit(2, 1).is_empty(), "not the next epoch");
    let first = fixture.permit(1, 1);
    assert!(first[0].predecessors_ended && first[0].evidence.is_empty(), "there was no earlier leader: {first:?}");
    assert!(fixture.permit(1, 2).is_empty(), "the epoch is already used");
    let second = fixture.permit(2, 2);
    assert!(!second[0].predecessors_ended, "the first holder may still win");
    fixture.record_death(1, 1);
    assert!(!fixture.permit(3, 3)[0].predecessors_ended, "the second holder may still win");
    fixture.record_death(2, 1);
    let fourth = fixture.permit(4, 3);
    assert!(fourth[0].predecessors_ended, "only the candidate itself may still win");
    assert!(fixture.permit(5, 1).is_empty(), "a dead process cannot be a candidate");
}

/// The process from before a reboot is not proven dead, so it may still win with its permit.
#[test]
fn a_permit_of_the_candidates_earlier_incarnation_stays_open() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/t", 1).result.expect("made");
    fixture.permit(1, 1);
    let mut rebooted = hello(1, 2);
    rebooted.lock.boot_id = "another".to_owned();
    fixture.register(rebooted).result.expect("registers");
    for epoch in 2..4 {
        assert!(!fixture.permit(epoch, 1)[0].predecessors_ended, "epoch {epoch}");
    }
    fixture.record_death(1, 1);
    assert!(fixture.permit(4, 1)[0].predecessors_ended);
}

#[test]
fn a_release_closes_the_permit_that_won_its_term() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/t", 1).result.expect("made");
    fixture.permit(1, 1);
    assert!(matches!(fixture.lease(1, 4, 1), Applied::LeaseGranted(_)));
    fixture.release(1, 4);
    assert_eq!(fixture.0.leader_of(RaftGroupId(2)), None);
    let next = fixture.permit(2, 2);
    assert!(next[0].predecessors_ended);
    assert_eq!(next[0].evidence, vec![LeadershipEnd::Released { replica: fixture.replica(1), term: Term(4) }]);
}

#[test]
fn releasing_an_older_term_does_not_close_an_unused_permit() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/t", 1).result.expect("made");
    fixture.permit(1, 1);
    fixture.lease(1, 4, 1);
    fixture.permit(2, 1);
    fixture.release(1, 4);
    assert!(!fixture.permit(3, 2)[0].predecessors_ended, "its holder may still win a later term with epoch 2");
}

#[test]
fn a_lease_needs_a_higher_unreleased_term_and_a_live_process() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.topic("default/t", 1).result.expect("made");
    fixture.permit(1, 1);
    fixture.permit(2, 2);
    assert!(matches!(fixture.lease(1, 4, 1), Applied::LeaseGranted(_)), "a newer unused permit does not matter");
    assert!(matches!(fixture.lease(1, 4, 1), Applied::LeaseGranted(_)), "repeated");
    assert_eq!(fixture.lease(2, 4, 2), Applied::LeaseRefused);
    assert_eq!(fixture.lease(2, 3, 2), Applied::LeaseRefused);
    assert_eq!(fixture.lease(2, 5, 3), Applied::LeaseRefused, "an epoch that was never issued");
    fixture.release(2, 5);
    assert_eq!(fixture.lease(2, 5, 2), Applied::LeaseRefused, "released");
    fixture.record_death(2, 1);
    assert_eq!(fixture.lease(2, 6, 2), Applied::LeaseRefused, "dead");
}

#[test]
fn an_older_incarnation_is_dead_only_by_the_same_lock_on_the_same_boot() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    let proven = fixture.register(hello(1, 2)).result;
    assert_eq!(proven, Ok(Applied::Registered { node: NodeId(1), died: Some(Incarnation(1)) }));
    let mut rebooted = hello(1, 3);
    rebooted.lock.boot_id = "another".to_owned();
    let unproven = fixture.register(rebooted).result;
    assert_eq!(unproven, Ok(Applied::Registered { node: NodeId(1), died: None }));
    assert_eq!(fixture.0.nodes()[&NodeId(1)].dead_incarnation, Incarnation(1));
    let mut nameless = hello(2, 2);
    nameless.lock = LockProof::default();
    fixture.register(nameless.clone()).result.expect("registers");
    nameless.incarnation = Incarnation(3);
    let empty = fixture.register(nameless).result;
    assert_eq!(empty, Ok(Applied::Registered { node: NodeId(2), died: None }), "an empty proof proves nothing");
}

#[test]
fn copies_and_old_incarnations_are_refused() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    fixture.register(hello(1, 4)).result.expect("registers");
    let reason = |m: &mut Fixture, h: Hello| m.register(h).result.expect_err("refused").reason;
    assert_eq!(reason(&mut fixture, hello(1, 3)), Reason::StaleIncarnation);
    let mut clone = hello(1, 4);
    clone.lock.ino = 99;
    assert_eq!(reason(&mut fixture, clone), Reason::StaleIncarnation);
    let mut other_disk = hello(1, 5);
    other_disk.disk = DiskId(99);
    assert_eq!(reason(&mut fixture, other_disk), Reason::RefusedUnsafe);
    let mut copied = hello(3, 9);
    copied.disk = DiskId(1);
    assert_eq!(reason(&mut fixture, copied), Reason::RefusedUnsafe);
    fixture.record_death(1, 4);
    assert_eq!(reason(&mut fixture, hello(1, 4)), Reason::StaleIncarnation);
}

#[test]
fn another_cluster_is_refused() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    let other = fixture.apply(CommandKind::Bootstrap(ClusterId(8)));
    assert_eq!(other.result.expect_err("refused").reason, Reason::ClusterMismatch);
    assert!(!other.changed);
}

#[test]
fn commands_from_a_newer_version_fail_to_decode() {
    use prost::Message as _;
    use quorate_proto::internal as wire;
    let newer = wire::DirectoryCommand { schema: SCHEMA + 1, ..Default::default() };
    assert_eq!(DirectoryCommand::decode(newer.encode_to_vec().into()), Err(CommandError::Schema(SCHEMA + 1)));
    let unknown = wire::DirectoryCommand { schema: SCHEMA, ..Default::default() };
    assert_eq!(DirectoryCommand::decode(unknown.encode_to_vec().into()), Err(CommandError::UnknownKind));
    let state = wire::DirectoryState { schema: SCHEMA + 1, ..Default::default() }.encode_to_vec().into();
    let rebuilt = CommandKind::Rebuild { snapshot: state };
    let rebuilt = DirectoryCommand { at: LogTime(1), call: None, operation: OperationId::NONE, kind: rebuilt }.encode();
    assert!(matches!(DirectoryCommand::decode(rebuilt), Err(CommandError::State(_))), "newer observers would apply it");
}

#[test]
fn the_newest_failovers_are_retained_without_duplicates() {
    let kept = MAX_FAILOVER_RECORDS;
    let mut fixture = Fixture::new();
    fixture.cluster();
    for term in 0..(kept as u64 + 10) {
        let failover = Failover { raft_group_id: 2, new_term: term, ..Failover::default() };
        fixture.apply(CommandKind::Failover(Box::new(failover.clone())));
        let again = fixture.apply(CommandKind::Failover(Box::new(failover)));
        assert_eq!(again.result, Ok(Applied::Unchanged));
    }
    assert_eq!(fixture.0.failovers().len(), kept);
    assert_eq!(fixture.0.failovers().back().map(|f| f.id), Some(kept as u64 + 10));
}

#[test]
fn a_repeated_operation_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.cluster();
    let make = |topic| CommandKind::CreateTopic {
        partitioner: Default::default(),
        recovery: None,
        name: "default/t".to_owned(),
        topic: TopicId(topic),
        partitions: vec![[NodeId(1), NodeId(2), NodeId(3)]],
        retention: Retention::default(),
    };
    let first = fixture.apply_as(OperationId(5), make(1));
    assert_eq!(first.result, Ok(Applied::TopicCreated(TopicId(1))));
    let again = fixture.apply_as(OperationId(5), make(2));
    assert_eq!((again.result, again.changed), (Ok(Applied::TopicCreated(TopicId(1))), false));
    let other = fixture.apply_as(OperationId(6), make(3));
    assert_eq!(other.result.expect_err("taken").reason, Reason::AlreadyExists);
}

/// A random command of the kinds that a running cluster applies.
#[derive(Clone, Debug)]
enum Step {
    Register(u64, u64),
    Topic(u32),
    Permit(u64, u64),
    Lease(u64, u64, u64),
    Release(u64, u64),
    Die(u64, u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1u64..4, 1u64..6).prop_map(|(n, i)| Step::Register(n, i)),
        (1u32..4).prop_map(Step::Topic),
        (1u64..6, 1u64..4).prop_map(|(e, n)| Step::Permit(e, n)),
        (1u64..4, 1u64..8, 1u64..6).prop_map(|(n, t, e)| Step::Lease(n, t, e)),
        (1u64..4, 1u64..8).prop_map(|(n, t)| Step::Release(n, t)),
        (1u64..4, 1u64..6).prop_map(|(n, i)| Step::Die(n, i)),
    ]
}

proptest! {
    #[test]
    fn snapshots_round_trip_and_facts_only_accumulate(steps in prop::collection::vec(step(), 0..40)) {
        let mut machine = Fixture::new();
        machine.cluster();
        machine.topic("default/t", 1).result.expect("made");
        let mut names = 0;
        for step in steps {
            let before = machine.0.clone();
            match step {
                Step::Register(node, incarnation) => drop(machine.register(hello(node, incarnation))),
                Step::Topic(partitions) => {
                    names += 1;
                    machine.topic(&format!("default/{names}"), partitions).result.expect("made");
                }
                Step::Permit(epoch, node) => drop(machine.permit(epoch, node)),
                Step::Lease(node, term, epoch) => drop(machine.lease(node, term, epoch)),
                Step::Release(node, term) => machine.release(node, term),
                Step::Die(node, incarnation) => machine.record_death(node, incarnation),
            }
            prop_assert!(machine.0.version() >= before.version());
            for (group, old) in before.partitions() {
                let new = machine.0.partition(*group).expect("never removed");
                prop_assert!(new.permit_epoch >= old.permit_epoch);
                prop_assert!(new.lease.map(|l| l.term) >= old.lease.map(|l| l.term));
                prop_assert!(old.released.iter().all(|(r, t)| new.is_released(*r, *t)));
                prop_assert!(new.open_permits.len() <= new.replicas.len());
            }
            for (node, old) in before.nodes() {
                prop_assert!(machine.0.nodes()[node].dead_incarnation >= old.dead_incarnation);
            }
        }
        prop_assert_eq!(Directory::decode(&machine.0.encode()), Ok(machine.0));
    }
}
