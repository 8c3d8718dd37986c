//! B2: too few logs may vote.

use quorate_proto::control::{ChangePhase, PermitKind};

use super::*;

impl Stage {
    fn command(&mut self, kind: CommandKind) {
        let command = DirectoryCommand { at: LogTime(1), operation: quorate_proto::ids::OperationId::NONE, kind };
        let index = self.directory.applied().0.next();
        self.directory.apply(index, Term(1), command).result.expect("taken");
    }

    /// An arbiter that permitted somebody once.
    fn arbiter(&mut self) -> Arbiter {
        let mut arbiter = Arbiter::default();
        let partition = self.directory.partition(GROUP).expect("there");
        let first = arbiter.examine(&self.scene(), partition).expect("a first permit");
        self.command(CommandKind::IssuePermits { death: None, permits: vec![first] });
        arbiter
    }

    /// For how long nobody can be elected (B2), after another look.
    fn stuck(&self, arbiter: &mut Arbiter) -> Option<Duration> {
        let _ = arbiter.examine(&self.scene(), self.directory.partition(GROUP).expect("there"));
        arbiter.stuck_for(GROUP, self.now)
    }

    fn attendance(&self) -> Option<(u64, PermitKind)> {
        let partition = self.directory.partition(GROUP).expect("there");
        let permit = full_attendance(&self.scene(), partition)?;
        Some((partition.node_of(permit.candidate).map(NodeId::get)?, permit.kind))
    }
}

#[test]
fn when_too_few_logs_may_vote_the_longest_of_all_three_is_permitted() {
    let mut stage = Stage::new();
    stage.report(1, |r| r.suspect_log = true);
    assert_eq!(stage.attendance(), None, "two sound logs elect by themselves");
    stage.report(2, |r| {
        r.suspect_log = true;
        r.last_index = LogIndex(12);
    });
    assert_eq!(stage.attendance(), Some((2, PermitKind::FullAttendance)));
    stage.report(3, |r| r.last_term = Term(4));
    assert_eq!(stage.attendance(), Some((3, PermitKind::FullAttendance)), "a later term is longer than any index");
}

#[test]
fn full_attendance_wants_all_three_logs_fresh_and_whole() {
    let two_suspect = || {
        let mut stage = Stage::new();
        stage.report(1, |r| r.suspect_log = true);
        stage.report(2, |r| r.suspect_log = true);
        assert!(stage.attendance().is_some());
        stage
    };
    let mut stage = two_suspect();
    stage.report(3, |r| r.role = Role::Quarantined);
    assert_eq!(stage.attendance(), None, "one log is set aside");
    let mut stage = two_suspect();
    stage.view.session_closed(NodeId(3), Ticket(3), stage.now);
    assert_eq!(stage.attendance(), None, "one node is away");
    let mut stage = two_suspect();
    stage.now = stage.now + stage.timing.report_age + MS(1);
    assert_eq!(stage.attendance(), None, "old reports say nothing of the logs of now");
}

#[test]
fn what_no_attendance_can_mend_is_stuck_until_all_logs_are_there() {
    let mut stage = Stage::new();
    let mut arbiter = stage.arbiter();
    assert_eq!(stage.stuck(&mut arbiter), None, "three sound logs");
    stage.view.session_closed(NodeId(3), Ticket(3), stage.now);
    stage.report(1, |r| r.suspect_log = true);
    assert_eq!(stage.stuck(&mut arbiter), Some(Duration::ZERO), "one sound log of three, and one is away");
    stage.now += MS(300);
    assert_eq!(stage.stuck(&mut arbiter), Some(MS(300)));
    stage.view.session_opened((NodeId(3), Incarnation(1)), Ticket(33), stage.now, |_| true);
    for node in 1..=3 {
        stage.report(node, |r| r.suspect_log = node == 1);
    }
    assert_eq!(stage.stuck(&mut arbiter), None);
}

#[test]
fn a_member_lost_while_another_one_is_replaced_in_place_is_missed_until_the_new_one_votes() {
    let mut stage = Stage::new();
    let mut arbiter = stage.arbiter();
    let remove = stage.replica(3);
    stage.command(CommandKind::BeginChange { group: GROUP, remove, node: NodeId(3), reason: String::new() });
    let change = stage.directory.partition(GROUP).and_then(|p| p.change).expect("begun");
    let (task, phase) = (change.task, ChangePhase::Promote);
    stage.command(CommandKind::AdvanceChange { group: GROUP, task, phase, why: String::new() });
    let taken = |stage: &mut Stage, learner| stage.report(3, |r| (r.replica, r.learner) = (change.add, learner));
    taken(&mut stage, true);
    assert_eq!(stage.stuck(&mut arbiter), None, "the two others elect");
    stage.report(1, |r| r.suspect_log = true);
    assert_eq!(stage.stuck(&mut arbiter), Some(Duration::ZERO), "a learner elects nobody");
    taken(&mut stage, false);
    assert_eq!(stage.stuck(&mut arbiter), None);
}
