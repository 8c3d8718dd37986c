//! S1 and P2, fact by fact.

mod reachability;

use std::collections::BTreeSet;

use quorate_proto::control::{Attendance, Heartbeat, LastHeard, ObserverInfo, ReplicaReport, Role, Room};
use quorate_proto::ids::{LogIndex, PartitionNo, Ticket};
use quorate_proto::time::LogTime;

use super::*;
use crate::directory::{CommandKind, Directory, DirectoryCommand};
use crate::lease::LeaseTable;

mod recovery;

const GROUP: GroupId = GroupId(2);
const MS: fn(u64) -> Duration = Duration::from_millis;

struct Stage {
    directory: Directory,
    view: ClusterView,
    leases: LeaseTable,
    timing: Timing,
    now: BootTime,
}

impl Stage {
    /// Three nodes with a session and a follower's report each; the partition was permitted once.
    fn new() -> Self {
        let mut directory = Directory::default();
        directory.apply_test_topic(GROUP, PartitionNo(0));
        let timing = Timing::default();
        let now = BootTime(1_000_000_000_000);
        let view = ClusterView::new(3, &timing, now);
        let mut stage = Self { directory, view, leases: LeaseTable::default(), timing, now };
        for node in 1..=3 {
            stage.view.session_opened((NodeId(node), Incarnation(1)), Ticket(node), now, |_| true);
            stage.report(node, |_| {});
        }
        stage
    }

    fn replica(&self, node: u64) -> ReplicaId {
        self.directory.partition(GROUP).and_then(|p| p.replica_on(NodeId(node))).expect("member")
    }

    fn report(&mut self, node: u64, change: impl FnOnce(&mut ReplicaReport)) {
        let mut report = ReplicaReport {
            group: GROUP,
            replica: self.replica(node),
            term: Term(3),
            last_term: Term(3),
            last_index: LogIndex(10),
            hears_quorum: true,
            ..ReplicaReport::default()
        };
        change(&mut report);
        let beat = Heartbeat { disk_ok: true, reports: vec![report], ..Heartbeat::default() };
        self.view.heartbeat(NodeId(node), beat, self.now);
    }

    fn scene(&self) -> Scene<'_> {
        Scene {
            slow_leader_moves: true,
            directory: &self.directory,
            view: &self.view,
            leases: &self.leases,
            timing: &self.timing,
            now: self.now,
            failed_last: true,
            fit_target: true,
        }
    }

    /// `failed`: one after the other.
    fn choice(&self, failed: &[u64]) -> Option<u64> {
        let failed: Vec<ReplicaId> = failed.iter().map(|n| self.replica(*n)).collect();
        let partition = self.directory.partition(GROUP).expect("there");
        let permit = choose(
            &self.scene(),
            partition,
            |r| failed.iter().position(|f| *f == r).map(|at| BootTime(1 + at as u64)),
            |_, _| true,
        )?;
        partition.node_of(permit.candidate).map(NodeId::get)
    }

    fn leads(&mut self, node: u64) {
        let replica = self.replica(node);
        for other in 1..=3 {
            self.report(other, |r| {
                r.leader = Some(replica);
                r.role = if other == node { Role::Leader } else { Role::Follower };
                r.serving = other == node;
            });
        }
    }

    /// A permit and a lease of this node are on record.
    fn leases_to(&mut self, node: u64, term: Term) {
        let replica = self.replica(node);
        let permit = choose(&self.scene(), self.directory.partition(GROUP).expect("there"), |_| None, |_, _| true);
        let permit = Permit { candidate: replica, ..permit.expect("three candidates") };
        let lease = crate::directory::Lease { replica, term, epoch: PermitEpoch(1), incarnation: Incarnation(1) };
        for kind in [
            CommandKind::IssuePermits { death: None, permits: vec![permit] },
            CommandKind::GrantLease { group: GROUP, lease },
        ] {
            let index = self.directory.applied().0.next();
            let command = DirectoryCommand { at: LogTime(1), operation: quorate_proto::ids::OperationId::NONE, kind };
            self.directory.apply(index, Term(1), command).result.expect("taken");
        }
    }

    fn health(&self) -> Health {
        let now = self.now;
        assess(&self.scene(), self.directory.partition(GROUP).expect("there"), |_| now)
    }

    fn cause(&self) -> Option<Cause> {
        match self.health() {
            Health::Leaderless { cause, .. } => Some(cause),
            _ => None,
        }
    }

    fn table(&mut self, observer: u64, ages: &[(u64, u64)]) {
        let nodes = ages.iter().map(|(n, age)| (NodeId(*n), Incarnation(1), MS(*age))).collect();
        let observer = ObserverInfo { node: NodeId(observer), ..ObserverInfo::default() };
        let table =
            LastHeard { observer, wall: LogTime(1), steady: LogTime(1), nodes, attendance: Attendance::default() };
        self.view.table(table, self.now);
    }
}

#[test]
fn candidates_are_ordered_by_quorum_term_failure_index_and_place() {
    let mut stage = Stage::new();
    let preferred = stage.directory.partition(GROUP).expect("there").replicas[0].1.get();
    assert_eq!(stage.choice(&[]), Some(preferred), "all equal: the preferred one");
    stage.report(3, |r| r.last_index = LogIndex(11));
    assert_eq!(stage.choice(&[]), Some(3), "longer log");
    assert_ne!(stage.choice(&[3]), Some(3), "but not if its permit ran out");
    stage.report(3, |r| {
        r.last_index = LogIndex(11);
        r.resigned_for_fence = true;
    });
    assert_ne!(stage.choice(&[]), Some(3), "nor if it resigned for a lost fence");
    stage.report(2, |r| r.last_term = Term(4));
    assert_eq!(stage.choice(&[2]), Some(2), "a greater last term goes before that");
    stage.report(2, |r| {
        r.last_term = Term(4);
        r.hears_quorum = false;
    });
    assert_ne!(stage.choice(&[]), Some(2), "one that hears no quorum comes last");
}

#[test]
fn while_members_change_who_alone_hears_a_quorum_is_not_preferred_to_the_longest_log() {
    let mut stage = Stage::new();
    let apply = |stage: &mut Stage, kind| {
        let index = stage.directory.applied().0.next();
        let command = DirectoryCommand { at: LogTime(1), operation: quorate_proto::ids::OperationId::NONE, kind };
        stage.directory.apply(index, Term(1), command).result.expect("taken");
    };
    let (group, remove) = (GROUP, stage.replica(1));
    apply(&mut stage, CommandKind::BeginChange { group, remove, node: NodeId(1), reason: "a test".to_owned() });
    let task = stage.directory.partition(GROUP).and_then(|p| p.change).expect("begun").task;
    let hear = |stage: &mut Stage| {
        stage.report(1, |_| {});
        stage.report(2, |r| (r.last_index, r.hears_quorum) = (LogIndex(12), false));
        stage.report(3, |r| r.hears_quorum = false);
    };
    hear(&mut stage);
    assert_eq!(stage.choice(&[]), Some(1));
    let phase = quorate_proto::control::ChangePhase::Promote;
    apply(&mut stage, CommandKind::AdvanceChange { group, task, phase, why: String::new() });
    hear(&mut stage);
    assert_eq!(stage.choice(&[]), Some(2));
}

#[test]
fn stale_suspect_or_damaged_replicas_are_no_candidates() {
    let mut stage = Stage::new();
    stage.report(1, |r| r.suspect_log = true);
    stage.report(2, |r| r.role = Role::Quarantined);
    assert_eq!(stage.choice(&[]), Some(3));
    stage.now += MS(701);
    assert_eq!(stage.choice(&[]), None, "older than 700 ms");
    stage.report(3, |_| {});
    assert_eq!(stage.choice(&[]), Some(3));
    let beat = Heartbeat { disk_ok: false, partial: true, ..Heartbeat::default() };
    stage.view.heartbeat(NodeId(3), beat, stage.now);
    assert_eq!(stage.choice(&[]), None, "its disk fails");
}

/// B2: a process that finds less than an earlier one reported does not make the observers forget it.
#[test]
fn what_a_node_had_flushed_is_known_until_it_has_as_much_again() {
    let mut stage = Stage::new();
    let reach = |stage: &Stage| stage.view.flushed(GROUP, stage.replica(1), NodeId(1)).expect("reported").index.get();
    let restart = |stage: &mut Stage, incarnation: u64, there: bool| {
        let who = (NodeId(1), Incarnation(incarnation));
        stage.view.session_opened(who, Ticket(10 + incarnation), stage.now, |_| there);
    };
    restart(&mut stage, 2, true);
    assert_eq!(reach(&stage), 10, "it has not reported yet");
    stage.report(1, |r| r.last_index = LogIndex(4));
    assert_eq!(reach(&stage), 10);
    restart(&mut stage, 3, true);
    stage.report(1, |r| r.last_index = LogIndex(4));
    assert_eq!(reach(&stage), 10, "over several starts");
    stage.report(1, |r| r.last_index = LogIndex(12));
    stage.report(1, |r| r.last_index = LogIndex(11));
    assert_eq!(reach(&stage), 11, "a leader may cut off what a living process has");
    restart(&mut stage, 4, false);
    assert_eq!(stage.view.flushed(GROUP, stage.replica(1), NodeId(1)), None, "the partition is deleted");
}

#[test]
fn a_serving_leader_is_healthy() {
    let mut stage = Stage::new();
    stage.leads(2);
    assert!(matches!(stage.health(), Health::Led(leader) if leader.node == NodeId(2)));
}

#[test]
fn each_cause_of_suspicion_counts_by_itself() {
    let mut stage = Stage::new();
    stage.leads(2);
    let leader = stage.replica(2);
    stage.report(2, |r| {
        r.role = Role::Leader;
        r.fence_lost = true;
    });
    assert_eq!(stage.cause(), Some(Cause::FenceLost));
    stage.leads(2);
    stage.report(1, |r| {
        r.leader = Some(leader);
        r.leader_silent = true;
    });
    assert_eq!(stage.cause(), None, "one silent follower is no majority");
    stage.report(3, |r| {
        r.leader = Some(leader);
        r.leader_silent = true;
    });
    assert_eq!(stage.cause(), Some(Cause::Unheard));
    stage.leads(2);
    let stalled = Heartbeat { disk_ok: true, wal_age: MS(1_001), partial: true, ..Heartbeat::default() };
    stage.view.heartbeat(NodeId(2), stalled, stage.now);
    assert_eq!(stage.cause(), Some(Cause::Disk));
    stage.leads(2);
    let draining = Heartbeat { disk_ok: true, draining: true, partial: true, ..Heartbeat::default() };
    stage.view.heartbeat(NodeId(2), draining, stage.now);
    assert_eq!(stage.cause(), None, "it goes on until it has handed over");
}

#[test]
fn a_node_is_suspect_when_a_majority_of_all_observers_missed_three_beats() {
    let mut stage = Stage::new();
    stage.leads(2);
    stage.now += MS(1_600);
    assert!(!stage.view.suspect(NodeId(2), stage.now), "this observer alone");
    stage.table(102, &[(2, 1_500)]);
    assert!(stage.view.suspect(NodeId(2), stage.now));
    stage.table(102, &[(2, 300)]);
    assert!(!stage.view.suspect(NodeId(2), stage.now), "another one hears it");
    stage.table(102, &[(2, 1_499)]);
    assert!(!stage.view.suspect(NodeId(2), stage.now), "not yet");
    stage.now += MS(1);
    assert!(stage.view.suspect(NodeId(2), stage.now), "a table ages with its reader's clock");
    stage.now += MS(10_000);
    assert!(!stage.view.suspect(NodeId(2), stage.now), "an old table says nothing");
}

#[test]
fn an_observer_that_was_cut_off_does_not_count_until_the_nodes_could_reconnect() {
    let mut stage = Stage::new();
    stage.table(102, &[(2, 0)]);
    for _ in 0..100 {
        stage.now += MS(100);
        stage.table(103, &[(2, 0)]);
    }
    // This observer misses node 2 too, and observer 102 is back after ten seconds.
    let suspect = (0..16).map(|_| {
        stage.table(102, &[(2, 10_000)]);
        stage.table(103, &[(2, 0)]);
        let suspect = stage.view.suspect(NodeId(2), stage.now);
        stage.now += MS(100);
        suspect
    });
    assert_eq!(suspect.collect::<Vec<_>>().iter().position(|suspect| *suspect), Some(15));
}

#[test]
fn a_lease_holder_that_this_observer_has_not_heard_yet_is_waited_for() {
    let mut stage = Stage::new();
    stage.leases_to(2, Term(4));
    stage.view = ClusterView::new(3, &stage.timing, stage.now);
    assert_eq!(stage.health(), Health::Unknown);
    stage.now += MS(1_600);
    stage.table(102, &[(2, 100)]);
    stage.table(103, &[(2, 100)]);
    assert_eq!(stage.health(), Health::Unknown, "others hear it");
    stage.table(102, &[(2, 1_600)]);
    assert_eq!(stage.cause(), Some(Cause::Silence));
}

#[test]
fn permits_for_one_partition_are_paced_and_reset_by_events() {
    let mut stage = Stage::new();
    let mut arbiter = Arbiter::default();
    let mut issued = Vec::new();
    let start = stage.now;
    let run = |arbiter: &mut Arbiter, stage: &mut Stage, issued: &mut Vec<Duration>, until: u64| {
        while stage.now.since(start) < MS(until) {
            stage.now += MS(10);
            for node in 1..=3 {
                stage.report(node, |_| {});
            }
            let permit = {
                let partition = stage.directory.partition(GROUP).expect("there");
                arbiter.examine(&stage.scene(), partition)
            };
            if let Some(permit) = permit {
                let index = stage.directory.applied().0.next();
                let kind = CommandKind::IssuePermits { death: None, permits: vec![permit] };
                let command =
                    DirectoryCommand { at: LogTime(1), operation: quorate_proto::ids::OperationId::NONE, kind };
                stage.directory.apply(index, Term(1), command).result.expect("taken");
                let newest = stage.directory.partition(GROUP).and_then(|p| p.newest.clone()).expect("issued");
                arbiter.issued(&newest, true, &stage.timing, stage.now);
                issued.push(stage.now.since(start));
            }
        }
    };
    run(&mut arbiter, &mut stage, &mut issued, 9_000);
    let gaps: Vec<u128> = issued.windows(2).map(|w| (w[1] - w[0]).as_millis()).collect();
    assert_eq!(issued[0], MS(10), "the first at once");
    assert!(gaps[0] >= 500 && gaps[1] >= 1_000 && gaps[2..].iter().all(|g| *g >= 2_000), "{gaps:?}");
    arbiter.event(GROUP);
    let before = issued.len();
    run(&mut arbiter, &mut stage, &mut issued, 10_000);
    assert!(issued.len() > before, "an event brings the next one within 500 ms of the last");
    let candidates: BTreeSet<u64> = (1..=3).collect();
    assert!(candidates.contains(&stage.choice(&[]).expect("there")));
}

#[test]
fn a_decision_on_its_way_is_not_undone_by_an_older_report() {
    let mut stage = Stage::new();
    stage.leads(2);
    let mut arbiter = Arbiter::default();
    let hit = arbiter.examine_death(&stage.scene(), NodeId(2), Incarnation(1));
    assert!(matches!(hit.as_slice(), [(GROUP, Some(_))]), "{hit:?}");
    arbiter.set_pending([GROUP], true);
    // The death is not applied yet, so the last report of the dead leader still counts as a leader's.
    let partition = stage.directory.partition(GROUP).expect("there");
    assert_eq!(arbiter.examine(&stage.scene(), partition), None);
    assert_eq!(arbiter.suspicion(GROUP).map(|s| s.cause), Some(Cause::ExitNotice));
}

#[test]
fn a_partition_without_leader_has_been_without_since_it_was_last_served() {
    let mut stage = Stage::new();
    stage.leads(2);
    let served = stage.now;
    stage.now += MS(100);
    stage.report(2, |_| {});
    assert_eq!(stage.view.last_served(GROUP), Some(stage.now), "the end of serving is reported at once");
    stage.now += MS(400);
    stage.report(2, |_| {});
    assert_eq!(stage.view.last_served(GROUP), Some(served + MS(100)));
}

#[test]
fn a_hanging_flush_is_the_cause_also_before_the_release_is_logged() {
    let mut stage = Stage::new();
    stage.leases_to(2, Term(4));
    stage.report(2, |r| r.term = Term(4));
    assert_eq!(stage.cause(), Some(Cause::NoLeader), "it says that it leads no more");
    let since = stage.now - MS(1_050);
    stage.view.record_flush_stall(GROUP, Term(3), since);
    assert_eq!(stage.cause(), Some(Cause::NoLeader), "that was another leadership");
    stage.view.record_flush_stall(GROUP, Term(4), since);
    let Health::Leaderless { cause: Cause::Disk, since: began, .. } = stage.health() else {
        panic!("{:?}", stage.health())
    };
    assert_eq!(began, since);
}

/// The next permit, if one is due, applied to the directory.
fn issue(stage: &mut Stage, arbiter: &mut Arbiter) -> Option<Permit> {
    let permit = arbiter.examine(&stage.scene(), stage.directory.partition(GROUP).expect("there"))?;
    arbiter.issued(&permit, true, &stage.timing, stage.now);
    let kind = CommandKind::IssuePermits { death: None, permits: vec![permit.clone()] };
    let command = DirectoryCommand { at: LogTime(1), operation: quorate_proto::ids::OperationId::NONE, kind };
    let index = stage.directory.applied().0.next();
    stage.directory.apply(index, Term(1), command).result.expect("taken");
    Some(permit)
}

fn node_of(stage: &Stage, permit: &Permit) -> u64 {
    stage.directory.partition(GROUP).and_then(|p| p.node_of(permit.candidate)).expect("a member").get()
}

#[test]
fn a_holder_that_has_no_majority_without_a_voter_with_a_longer_log_is_replaced_at_once_and_only_once() {
    let mut stage = Stage::new();
    let mut arbiter = Arbiter::default();
    let first = issue(&mut stage, &mut arbiter).expect("a first permit");
    let holder = node_of(&stage, &first);
    let other = holder % 3 + 1;
    stage.now += MS(10);
    assert_eq!(issue(&mut stage, &mut arbiter), None, "it may still win");
    stage.report(other, |r| {
        r.refused_epoch = first.epoch;
        r.last_index = LogIndex(11);
    });
    assert_eq!(issue(&mut stage, &mut arbiter), None, "the third may still vote for it");
    let third = 6 - holder - other;
    stage.report(third, |r| r.hears_quorum = false);
    let second = issue(&mut stage, &mut arbiter).expect("no time is lost");
    assert_eq!(node_of(&stage, &second), other);
    stage.now += MS(10);
    assert_eq!(issue(&mut stage, &mut arbiter), None, "the refusal was of the first permit");
}

#[test]
fn a_draining_voter_leads_if_its_log_is_the_longest() {
    let mut stage = Stage::new();
    let mut arbiter = Arbiter::default();
    let other = 2;
    let draining = Heartbeat { disk_ok: true, draining: true, partial: true, ..Heartbeat::default() };
    stage.view.heartbeat(NodeId(other), draining, stage.now);
    let first = issue(&mut stage, &mut arbiter).expect("a first permit");
    let holder = node_of(&stage, &first);
    assert_ne!(holder, other);
    stage.report(6 - holder - other, |r| r.hears_quorum = false);
    stage.report(other, |r| {
        r.refused_epoch = first.epoch;
        r.last_index = LogIndex(11);
    });
    stage.now += MS(500);
    let second = issue(&mut stage, &mut arbiter).expect("the next permit is due");
    assert_eq!(node_of(&stage, &second), other, "nobody else can win");
}

#[test]
fn of_those_that_failed_the_one_that_failed_longest_ago_comes_next() {
    let mut stage = Stage::new();
    stage.report(2, |r| r.last_index = LogIndex(11));
    assert_eq!(stage.choice(&[3, 1, 2]), Some(3), "the longest log may belong to one that reaches nobody");
    assert_eq!(stage.choice(&[2, 3, 1]), Some(2));
}

#[test]
fn a_death_makes_no_better_permit_than_one_that_rests_on_the_leaders_release() {
    let mut stage = Stage::new();
    stage.leases_to(1, Term(3));
    let leader = stage.replica(1);
    for released in [true, false] {
        let mut arbiter = Arbiter::default();
        stage.leads(1);
        stage.report(1, |r| (r.role, r.fence_lost) = (Role::Leader, true));
        let partition = stage.directory.partition(GROUP).expect("there");
        let mut permit = arbiter.examine(&stage.scene(), partition).expect("it lost its fence");
        if released {
            permit.basis.push(Ended::Released { replica: leader, term: Term(3) });
        }
        arbiter.issued(&permit, true, &stage.timing, stage.now);
        assert!(arbiter.knew_the_end(GROUP, stage.now), "issued with the death");
        assert_eq!(arbiter.knew_the_end(GROUP, stage.now + MS(2)), released);
    }
}

#[test]
fn draining_nodes_do_not_pass_a_partition_around() {
    let mut stage = Stage::new();
    let draining = Heartbeat { disk_ok: true, draining: true, partial: true, ..Heartbeat::default() };
    for node in 1..=3 {
        stage.view.heartbeat(NodeId(node), draining.clone(), stage.now);
    }
    let mut arbiter = Arbiter::default();
    let first = arbiter.examine(&stage.scene(), stage.directory.partition(GROUP).expect("there"));
    arbiter.issued(&first.expect("somebody must lead"), true, &stage.timing, stage.now);
    arbiter.urge(GROUP);
    stage.now += MS(10);
    let partition = stage.directory.partition(GROUP).expect("there");
    assert_eq!(arbiter.examine(&stage.scene(), partition), None, "it would be released again at once");
    stage.now += MS(490);
    let partition = stage.directory.partition(GROUP).expect("there");
    assert!(arbiter.examine(&stage.scene(), partition).is_some());
}

#[test]
fn a_node_with_little_room_gets_no_leaders_and_gives_its_own_away() {
    let mut stage = Stage::new();
    let preferred = stage.directory.partition(GROUP).expect("there").replicas[0].1.get();
    let scarce = |stage: &mut Stage, node: u64| {
        let beat = Heartbeat { disk_ok: true, room: Room::Scarce, partial: true, ..Heartbeat::default() };
        stage.view.heartbeat(NodeId(node), beat, stage.now);
    };
    scarce(&mut stage, preferred);
    let other = stage.choice(&[]).expect("somebody");
    assert_ne!(other, preferred);
    let third = (1..=3).find(|node| ![preferred, other].contains(node)).expect("three nodes");
    scarce(&mut stage, other);
    assert_eq!(stage.choice(&[]), Some(third), "even if its log is a little shorter");
    assert_ne!(stage.choice(&[third]), Some(third), "but not for ever, if it cannot win");
    scarce(&mut stage, third);
    assert_eq!(stage.choice(&[]), Some(preferred), "with little room everywhere somebody leads all the same");
}
