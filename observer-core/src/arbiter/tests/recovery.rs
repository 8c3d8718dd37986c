//! Tests of recovery when too few logs are trusted (protocol B2).

use quorate_proto::control::{ChangePhase, PermitKind};

use super::*;

impl Fixture {
    fn command(&mut self, kind: CommandKind) {
        let command =
            DirectoryCommand { at: LogTime(1), call: None, operation: quorate_proto::ids::OperationId::NONE, kind };
        let index = self.directory.applied().0.next();
        self.directory.apply(index, Term(1), command).result.expect("applied");
    }

    /// An arbiter that has issued one permit.
    fn arbiter(&mut self) -> Arbiter {
        let mut arbiter = Arbiter::default();
        let partition = self.directory.partition(GROUP).expect("exists");
        let first = arbiter.examine(&self.inputs(), partition).expect("a first permit");
        self.command(CommandKind::IssuePermits { death: None, permits: vec![first] });
        arbiter
    }

    /// Examines the partition again, and returns how long no election has been possible (B2).
    fn stuck(&self, arbiter: &mut Arbiter) -> Option<Duration> {
        let _ = arbiter.examine(&self.inputs(), self.directory.partition(GROUP).expect("exists"));
        arbiter.stuck_for(GROUP, self.now)
    }

    fn recovery_permit(&self) -> Option<(u64, PermitKind)> {
        let partition = self.directory.partition(GROUP).expect("exists");
        let permit = all_replica_recovery(&self.inputs(), partition)?;
        Some((partition.node_of(permit.candidate).map(NodeId::get)?, permit.kind))
    }
}

#[test]
fn all_replica_recovery_permits_the_most_up_to_date_log() {
    let mut fixture = Fixture::new();
    fixture.report(1, |r| r.suspect_log = true);
    assert_eq!(fixture.recovery_permit(), None, "two trusted logs elect by themselves");
    fixture.report(2, |r| {
        r.suspect_log = true;
        r.last_index = LogIndex(12);
    });
    assert_eq!(fixture.recovery_permit(), Some((2, PermitKind::AllReplicaRecovery)));
    fixture.report(3, |r| r.last_term = Term(4));
    assert_eq!(
        fixture.recovery_permit(),
        Some((3, PermitKind::AllReplicaRecovery)),
        "a later term is longer than any index"
    );
}

#[test]
fn all_replica_recovery_needs_fresh_reports_of_all_logs() {
    let two_suspect = || {
        let mut fixture = Fixture::new();
        fixture.report(1, |r| r.suspect_log = true);
        fixture.report(2, |r| r.suspect_log = true);
        assert!(fixture.recovery_permit().is_some());
        fixture
    };
    let mut fixture = two_suspect();
    fixture.report(3, |r| r.role = Role::Quarantined);
    assert_eq!(fixture.recovery_permit(), None, "one replica is quarantined");
    let mut fixture = two_suspect();
    fixture.view.session_closed(NodeId(3), Ticket(3), fixture.now);
    assert_eq!(fixture.recovery_permit(), None, "one node is away");
    let mut fixture = two_suspect();
    fixture.now = fixture.now + fixture.timing.max_report_age + MS(1);
    assert_eq!(fixture.recovery_permit(), None, "the reports are stale");
}

#[test]
fn a_partition_is_stuck_until_the_missing_log_returns() {
    let mut fixture = Fixture::new();
    let mut arbiter = fixture.arbiter();
    assert_eq!(fixture.stuck(&mut arbiter), None, "three trusted logs");
    fixture.view.session_closed(NodeId(3), Ticket(3), fixture.now);
    fixture.report(1, |r| r.suspect_log = true);
    assert_eq!(fixture.stuck(&mut arbiter), Some(Duration::ZERO), "one trusted log of three, and one is away");
    fixture.now += MS(300);
    assert_eq!(fixture.stuck(&mut arbiter), Some(MS(300)));
    fixture.view.session_opened((NodeId(3), Incarnation(1)), Ticket(33), fixture.now, |_| true);
    for node in 1..=3 {
        fixture.report(node, |r| r.suspect_log = node == 1);
    }
    assert_eq!(fixture.stuck(&mut arbiter), None);
}

#[test]
fn a_loss_during_replacement_blocks_elections_until_the_learner_is_promoted() {
    let mut fixture = Fixture::new();
    let mut arbiter = fixture.arbiter();
    let remove = fixture.replica(3);
    fixture.command(CommandKind::BeginChange { group: GROUP, remove, node: NodeId(3), reason: String::new() });
    let change = fixture.directory.partition(GROUP).and_then(|p| p.change).expect("begun");
    let (task, phase) = (change.task, ChangePhase::Promote);
    fixture.command(CommandKind::AdvanceChange { group: GROUP, task, phase, reason: String::new() });
    let taken = |fixture: &mut Fixture, learner| fixture.report(3, |r| (r.replica, r.learner) = (change.add, learner));
    taken(&mut fixture, true);
    assert_eq!(fixture.stuck(&mut arbiter), None, "the two others elect");
    fixture.report(1, |r| r.suspect_log = true);
    assert_eq!(fixture.stuck(&mut arbiter), Some(Duration::ZERO), "a learner does not vote");
    taken(&mut fixture, false);
    assert_eq!(fixture.stuck(&mut arbiter), None);
}
