//! Tests of failure detection (protocol S1) and of the choice of candidates (P2).

mod reachability;

use std::collections::BTreeSet;

use quorate_consensus::directory::{CommandKind, Directory, DirectoryCommand};
use quorate_proto::control::{DiskSpace, Heartbeat, LastHeard, ObserverInfo, RejoinInfo, ReplicaReport, Role};
use quorate_proto::ids::{LogIndex, Ticket};
use quorate_proto::time::LogTime;

use super::*;
use crate::lease::LeaseTable;

mod recovery;

const GROUP: RaftGroupId = RaftGroupId(2);
const MS: fn(u64) -> Duration = Duration::from_millis;

struct Fixture {
    directory: Directory,
    view: ClusterView,
    leases: LeaseTable,
    timing: Timing,
    now: BootTime,
}

impl Fixture {
    /// Three connected nodes that each report a follower.
    fn new() -> Self {
        let directory = crate::fixtures::directory_with_one_partition();
        let timing = Timing::default();
        let now = BootTime(1_000_000_000_000);
        let view = ClusterView::new(3, &timing, now);
        let mut fixture = Self { directory, view, leases: LeaseTable::default(), timing, now };
        for node in 1..=3 {
            fixture.view.session_opened((NodeId(node), Incarnation(1)), Ticket(node), now, |_| true);
            fixture.report(node, |_| {});
        }
        fixture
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
        let heartbeat = Heartbeat { disk_ok: true, reports: vec![report], ..Heartbeat::default() };
        self.view.on_heartbeat(NodeId(node), heartbeat, self.now);
    }

    fn inputs(&self) -> DecisionInputs<'_> {
        DecisionInputs {
            move_slow_leaders: true,
            directory: &self.directory,
            view: &self.view,
            leases: &self.leases,
            timing: &self.timing,
            now: self.now,
            demote_failed_candidates: true,
            require_healthy_target: true,
        }
    }

    /// The node that would get the permit. `failed` lists the failed candidates, oldest failure first.
    fn choice(&self, failed: &[u64]) -> Option<u64> {
        let failed: Vec<ReplicaId> = failed.iter().map(|n| self.replica(*n)).collect();
        let partition = self.directory.partition(GROUP).expect("exists");
        let permit = choose_candidate(
            &self.inputs(),
            partition,
            |r| failed.iter().position(|f| *f == r).map(|at| BootTime(1 + at as u64)),
            |_, _| true,
        )?;
        partition.node_of(permit.candidate).map(NodeId::get)
    }

    fn make_leader(&mut self, node: u64) {
        let replica = self.replica(node);
        for other in 1..=3 {
            self.report(other, |r| {
                r.leader = Some(replica);
                r.role = if other == node { Role::Leader } else { Role::Follower };
                r.serving = other == node;
            });
        }
    }

    /// Records a permit and a lease for this node in the directory.
    fn grant_lease(&mut self, node: u64, term: Term) {
        let replica = self.replica(node);
        let permit =
            choose_candidate(&self.inputs(), self.directory.partition(GROUP).expect("exists"), |_| None, |_, _| true);
        let permit = Permit { candidate: replica, ..permit.expect("three candidates") };
        let lease =
            quorate_consensus::directory::Lease { replica, term, epoch: PermitEpoch(1), incarnation: Incarnation(1) };
        for kind in [
            CommandKind::IssuePermits { death: None, permits: vec![permit] },
            CommandKind::GrantLease { group: GROUP, lease },
        ] {
            let index = self.directory.applied().0.next();
            let command =
                DirectoryCommand { at: LogTime(1), call: None, operation: quorate_proto::ids::OperationId::NONE, kind };
            self.directory.apply(index, Term(1), command).result.expect("applied");
        }
    }

    fn health(&self) -> LeaderHealth {
        let now = self.now;
        assess(&self.inputs(), self.directory.partition(GROUP).expect("exists"), |_| now)
    }

    fn cause(&self) -> Option<Cause> {
        match self.health() {
            LeaderHealth::Leaderless { cause, .. } => Some(cause),
            _ => None,
        }
    }

    fn receive_gossip(&mut self, observer: u64, ages: &[(u64, u64)]) {
        let nodes = ages.iter().map(|(n, age)| (NodeId(*n), Incarnation(1), MS(*age))).collect();
        let observer = ObserverInfo { node: NodeId(observer), ..ObserverInfo::default() };
        let table = LastHeard {
            observer,
            wall: LogTime(1),
            steady_time: LogTime(1),
            nodes,
            rejoin: RejoinInfo::default(),
            denials: Vec::new(),
        };
        self.view.on_gossip(table, self.now);
    }
}

#[test]
fn candidates_are_ordered_by_quorum_term_failure_index_and_place() {
    let mut fixture = Fixture::new();
    let preferred = fixture.directory.partition(GROUP).expect("exists").replicas[0].1.get();
    assert_eq!(fixture.choice(&[]), Some(preferred), "all equal: the preferred one");
    fixture.report(3, |r| r.last_index = LogIndex(11));
    assert_eq!(fixture.choice(&[]), Some(3), "longer log");
    assert_ne!(fixture.choice(&[3]), Some(3), "but not if its permit ran out");
    fixture.report(3, |r| {
        r.last_index = LogIndex(11);
        r.resigned_for_fence = true;
    });
    assert_ne!(fixture.choice(&[]), Some(3), "nor if it resigned for a lost fence");
    fixture.report(2, |r| r.last_term = Term(4));
    assert_eq!(fixture.choice(&[2]), Some(2), "a greater last term goes before that");
    fixture.report(2, |r| {
        r.last_term = Term(4);
        r.hears_quorum = false;
    });
    assert_ne!(fixture.choice(&[]), Some(2), "a replica without quorum contact ranks last");
}

#[test]
fn the_longest_log_outranks_quorum_contact_in_a_joint_configuration() {
    let mut fixture = Fixture::new();
    let apply = |fixture: &mut Fixture, kind| {
        let index = fixture.directory.applied().0.next();
        let command =
            DirectoryCommand { at: LogTime(1), call: None, operation: quorate_proto::ids::OperationId::NONE, kind };
        fixture.directory.apply(index, Term(1), command).result.expect("applied");
    };
    let (group, remove) = (GROUP, fixture.replica(1));
    apply(&mut fixture, CommandKind::BeginChange { group, remove, node: NodeId(1), reason: "a test".to_owned() });
    let task = fixture.directory.partition(GROUP).and_then(|p| p.change).expect("begun").task;
    let hear = |fixture: &mut Fixture| {
        fixture.report(1, |_| {});
        fixture.report(2, |r| (r.last_index, r.hears_quorum) = (LogIndex(12), false));
        fixture.report(3, |r| r.hears_quorum = false);
    };
    hear(&mut fixture);
    assert_eq!(fixture.choice(&[]), Some(1));
    let phase = quorate_proto::control::ChangePhase::Promote;
    apply(&mut fixture, CommandKind::AdvanceChange { group, task, phase, reason: String::new() });
    hear(&mut fixture);
    assert_eq!(fixture.choice(&[]), Some(2));
}

#[test]
fn stale_suspect_or_damaged_replicas_are_no_candidates() {
    let mut fixture = Fixture::new();
    fixture.report(1, |r| r.suspect_log = true);
    fixture.report(2, |r| r.role = Role::Quarantined);
    assert_eq!(fixture.choice(&[]), Some(3));
    fixture.now += MS(701);
    assert_eq!(fixture.choice(&[]), None, "older than 700 ms");
    fixture.report(3, |_| {});
    assert_eq!(fixture.choice(&[]), Some(3));
    let heartbeat = Heartbeat { disk_ok: false, partial: true, ..Heartbeat::default() };
    fixture.view.on_heartbeat(NodeId(3), heartbeat, fixture.now);
    assert_eq!(fixture.choice(&[]), None, "its disk fails");
}

/// B2: the observers keep the earlier position when a restarted node reports a shorter log.
#[test]
fn a_flushed_position_is_kept_until_the_restarted_node_reaches_it() {
    let mut fixture = Fixture::new();
    let reach =
        |fixture: &Fixture| fixture.view.flushed(GROUP, fixture.replica(1), NodeId(1)).expect("reported").index.get();
    let restart = |fixture: &mut Fixture, incarnation: u64, there: bool| {
        let who = (NodeId(1), Incarnation(incarnation));
        fixture.view.session_opened(who, Ticket(10 + incarnation), fixture.now, |_| there);
    };
    restart(&mut fixture, 2, true);
    assert_eq!(reach(&fixture), 10, "it has not reported yet");
    fixture.report(1, |r| r.last_index = LogIndex(4));
    assert_eq!(reach(&fixture), 10);
    restart(&mut fixture, 3, true);
    fixture.report(1, |r| r.last_index = LogIndex(4));
    assert_eq!(reach(&fixture), 10, "over several starts");
    fixture.report(1, |r| r.last_index = LogIndex(12));
    fixture.report(1, |r| r.last_index = LogIndex(11));
    assert_eq!(reach(&fixture), 11, "a leader may truncate the log of a running process");
    restart(&mut fixture, 4, false);
    assert_eq!(fixture.view.flushed(GROUP, fixture.replica(1), NodeId(1)), None, "the partition is deleted");
}

#[test]
fn a_serving_leader_is_healthy() {
    let mut fixture = Fixture::new();
    fixture.make_leader(2);
    assert!(matches!(fixture.health(), LeaderHealth::Healthy(leader) if leader.node == NodeId(2)));
}

#[test]
fn each_cause_of_suspicion_counts_by_itself() {
    let mut fixture = Fixture::new();
    fixture.make_leader(2);
    let leader = fixture.replica(2);
    fixture.report(2, |r| {
        r.role = Role::Leader;
        r.fence_lost = true;
    });
    assert_eq!(fixture.cause(), Some(Cause::FenceLost));
    fixture.make_leader(2);
    fixture.report(1, |r| {
        r.leader = Some(leader);
        r.leader_silent = true;
    });
    assert_eq!(fixture.cause(), None, "one silent follower is no majority");
    fixture.report(3, |r| {
        r.leader = Some(leader);
        r.leader_silent = true;
    });
    assert_eq!(fixture.cause(), Some(Cause::Unheard));
    fixture.make_leader(2);
    let stalled = Heartbeat { disk_ok: true, wal_age: MS(1_001), partial: true, ..Heartbeat::default() };
    fixture.view.on_heartbeat(NodeId(2), stalled, fixture.now);
    assert_eq!(fixture.cause(), Some(Cause::Disk));
    fixture.make_leader(2);
    let draining = Heartbeat { disk_ok: true, draining: true, partial: true, ..Heartbeat::default() };
    fixture.view.on_heartbeat(NodeId(2), draining, fixture.now);
    assert_eq!(fixture.cause(), None, "a draining leader stays healthy until it hands off");
}

#[test]
fn a_node_is_suspected_when_most_observers_miss_three_heartbeats() {
    let mut fixture = Fixture::new();
    fixture.make_leader(2);
    fixture.now += MS(1_600);
    assert!(!fixture.view.is_suspect(NodeId(2), fixture.now), "this observer alone");
    fixture.receive_gossip(102, &[(2, 1_500)]);
    assert!(fixture.view.is_suspect(NodeId(2), fixture.now));
    fixture.receive_gossip(102, &[(2, 300)]);
    assert!(!fixture.view.is_suspect(NodeId(2), fixture.now), "another one hears it");
    fixture.receive_gossip(102, &[(2, 1_499)]);
    assert!(!fixture.view.is_suspect(NodeId(2), fixture.now), "not yet");
    fixture.now += MS(1);
    assert!(fixture.view.is_suspect(NodeId(2), fixture.now), "gossip ages by the receiver's clock");
    fixture.now += MS(10_000);
    assert!(!fixture.view.is_suspect(NodeId(2), fixture.now), "stale gossip is ignored");
}

#[test]
fn a_reconnected_observer_does_not_count_until_nodes_can_reconnect() {
    let mut fixture = Fixture::new();
    fixture.receive_gossip(102, &[(2, 0)]);
    for _ in 0..100 {
        fixture.now += MS(100);
        fixture.receive_gossip(103, &[(2, 0)]);
    }
    // This observer misses node 2 too, and observer 102 is back after ten seconds.
    let suspect = (0..16).map(|_| {
        fixture.receive_gossip(102, &[(2, 10_000)]);
        fixture.receive_gossip(103, &[(2, 0)]);
        let suspect = fixture.view.is_suspect(NodeId(2), fixture.now);
        fixture.now += MS(100);
        suspect
    });
    assert_eq!(suspect.collect::<Vec<_>>().iter().position(|suspect| *suspect), Some(15));
}

#[test]
fn the_arbiter_waits_for_a_lease_holder_that_has_not_reported() {
    let mut fixture = Fixture::new();
    fixture.grant_lease(2, Term(4));
    fixture.view = ClusterView::new(3, &fixture.timing, fixture.now);
    assert_eq!(fixture.health(), LeaderHealth::Unknown);
    fixture.now += MS(1_600);
    fixture.receive_gossip(102, &[(2, 100)]);
    fixture.receive_gossip(103, &[(2, 100)]);
    assert_eq!(fixture.health(), LeaderHealth::Unknown, "others hear it");
    fixture.receive_gossip(102, &[(2, 1_600)]);
    assert_eq!(fixture.cause(), Some(Cause::Silence));
}

#[test]
fn permits_for_one_partition_back_off_until_an_event() {
    let mut fixture = Fixture::new();
    let mut arbiter = Arbiter::default();
    let mut issued = Vec::new();
    let start = fixture.now;
    let run = |arbiter: &mut Arbiter, fixture: &mut Fixture, issued: &mut Vec<Duration>, until: u64| {
        while fixture.now.since(start) < MS(until) {
            fixture.now += MS(10);
            for node in 1..=3 {
                fixture.report(node, |_| {});
            }
            let permit = {
                let partition = fixture.directory.partition(GROUP).expect("exists");
                arbiter.examine(&fixture.inputs(), partition)
            };
            if let Some(permit) = permit {
                let index = fixture.directory.applied().0.next();
                let kind = CommandKind::IssuePermits { death: None, permits: vec![permit] };
                let command = DirectoryCommand {
                    at: LogTime(1),
                    call: None,
                    operation: quorate_proto::ids::OperationId::NONE,
                    kind,
                };
                fixture.directory.apply(index, Term(1), command).result.expect("applied");
                let newest = fixture.directory.partition(GROUP).and_then(|p| p.newest_permit.clone()).expect("issued");
                arbiter.on_permit_applied(&newest, true, &fixture.timing, fixture.now);
                issued.push(fixture.now.since(start));
            }
        }
    };
    run(&mut arbiter, &mut fixture, &mut issued, 9_000);
    let gaps: Vec<u128> = issued.windows(2).map(|w| (w[1] - w[0]).as_millis()).collect();
    assert_eq!(issued[0], MS(10), "the first at once");
    assert!(gaps[0] >= 500 && gaps[1] >= 1_000 && gaps[2..].iter().all(|g| *g >= 2_000), "{gaps:?}");
    arbiter.mark_changed(GROUP);
    let before = issued.len();
    run(&mut arbiter, &mut fixture, &mut issued, 10_000);
    assert!(issued.len() > before, "an event brings the next one within 500 ms of the last");
    let candidates: BTreeSet<u64> = (1..=3).collect();
    assert!(candidates.contains(&fixture.choice(&[]).expect("exists")));
}

#[test]
fn an_older_report_does_not_undo_a_pending_permit() {
    let mut fixture = Fixture::new();
    fixture.make_leader(2);
    let mut arbiter = Arbiter::default();
    let hit = arbiter.examine_death(&fixture.inputs(), NodeId(2), Incarnation(1));
    assert!(matches!(hit.as_slice(), [(GROUP, Some(_))]), "{hit:?}");
    arbiter.set_pending([GROUP], true);
    // The death is not applied yet, so the last report of the dead leader still counts as a leader's.
    let partition = fixture.directory.partition(GROUP).expect("exists");
    assert_eq!(arbiter.examine(&fixture.inputs(), partition), None);
    assert_eq!(arbiter.suspicion(GROUP).map(|s| s.cause), Some(Cause::ExitNotice));
}

#[test]
fn last_served_is_the_time_at_which_serving_ended() {
    let mut fixture = Fixture::new();
    fixture.make_leader(2);
    let served = fixture.now;
    fixture.now += MS(100);
    fixture.report(2, |_| {});
    assert_eq!(fixture.view.last_served(GROUP), Some(fixture.now), "the end of serving is reported at once");
    fixture.now += MS(400);
    fixture.report(2, |_| {});
    assert_eq!(fixture.view.last_served(GROUP), Some(served + MS(100)));
}

#[test]
fn a_hanging_flush_is_the_cause_also_before_the_release_is_logged() {
    let mut fixture = Fixture::new();
    fixture.grant_lease(2, Term(4));
    fixture.report(2, |r| r.term = Term(4));
    assert_eq!(fixture.cause(), Some(Cause::NoLeader), "it says that it leads no more");
    let since = fixture.now - MS(1_050);
    fixture.view.record_flush_stall(GROUP, Term(3), since);
    assert_eq!(fixture.cause(), Some(Cause::NoLeader), "that was another leadership");
    fixture.view.record_flush_stall(GROUP, Term(4), since);
    let LeaderHealth::Leaderless { cause: Cause::Disk, since: began, .. } = fixture.health() else {
        panic!("{:?}", fixture.health())
    };
    assert_eq!(began, since);
}

/// The next permit, if one is due, applied to the directory.
fn issue(fixture: &mut Fixture, arbiter: &mut Arbiter) -> Option<Permit> {
    let permit = arbiter.examine(&fixture.inputs(), fixture.directory.partition(GROUP).expect("exists"))?;
    arbiter.on_permit_applied(&permit, true, &fixture.timing, fixture.now);
    let kind = CommandKind::IssuePermits { death: None, permits: vec![permit.clone()] };
    let command =
        DirectoryCommand { at: LogTime(1), call: None, operation: quorate_proto::ids::OperationId::NONE, kind };
    let index = fixture.directory.applied().0.next();
    fixture.directory.apply(index, Term(1), command).result.expect("applied");
    Some(permit)
}

fn node_of(fixture: &Fixture, permit: &Permit) -> u64 {
    fixture.directory.partition(GROUP).and_then(|p| p.node_of(permit.candidate)).expect("a member").get()
}

#[test]
fn a_candidate_blocked_by_a_longer_log_is_replaced_immediately_once() {
    let mut fixture = Fixture::new();
    let mut arbiter = Arbiter::default();
    let first = issue(&mut fixture, &mut arbiter).expect("a first permit");
    let holder = node_of(&fixture, &first);
    let other = holder % 3 + 1;
    fixture.now += MS(10);
    assert_eq!(issue(&mut fixture, &mut arbiter), None, "it may still win");
    fixture.report(other, |r| {
        r.refused_epoch = first.epoch;
        r.last_index = LogIndex(11);
    });
    assert_eq!(issue(&mut fixture, &mut arbiter), None, "the third may still vote for it");
    let third = 6 - holder - other;
    fixture.report(third, |r| r.hears_quorum = false);
    let second = issue(&mut fixture, &mut arbiter).expect("no time is lost");
    assert_eq!(node_of(&fixture, &second), other);
    fixture.now += MS(10);
    assert_eq!(issue(&mut fixture, &mut arbiter), None, "the refusal was of the first permit");
}

#[test]
fn a_draining_voter_leads_if_its_log_is_the_longest() {
    let mut fixture = Fixture::new();
    let mut arbiter = Arbiter::default();
    let other = 2;
    let draining = Heartbeat { disk_ok: true, draining: true, partial: true, ..Heartbeat::default() };
    fixture.view.on_heartbeat(NodeId(other), draining, fixture.now);
    let first = issue(&mut fixture, &mut arbiter).expect("a first permit");
    let holder = node_of(&fixture, &first);
    assert_ne!(holder, other);
    fixture.report(6 - holder - other, |r| r.hears_quorum = false);
    fixture.report(other, |r| {
        r.refused_epoch = first.epoch;
        r.last_index = LogIndex(11);
    });
    fixture.now += MS(500);
    let second = issue(&mut fixture, &mut arbiter).expect("the next permit is due");
    assert_eq!(node_of(&fixture, &second), other, "no other replica can win");
}

#[test]
fn the_candidate_that_failed_longest_ago_is_retried_first() {
    let mut fixture = Fixture::new();
    fixture.report(2, |r| r.last_index = LogIndex(11));
    assert_eq!(fixture.choice(&[3, 1, 2]), Some(3), "the replica with the longest log may be isolated");
    assert_eq!(fixture.choice(&[2, 3, 1]), Some(2));
}

#[test]
fn a_death_needs_no_new_permit_after_the_leaders_release() {
    let mut fixture = Fixture::new();
    fixture.grant_lease(1, Term(3));
    let leader = fixture.replica(1);
    for released in [true, false] {
        let mut arbiter = Arbiter::default();
        fixture.make_leader(1);
        fixture.report(1, |r| (r.role, r.fence_lost) = (Role::Leader, true));
        let partition = fixture.directory.partition(GROUP).expect("exists");
        let mut permit = arbiter.examine(&fixture.inputs(), partition).expect("it lost its fence");
        if released {
            permit.evidence.push(LeadershipEnd::Released { replica: leader, term: Term(3) });
        }
        arbiter.on_permit_applied(&permit, true, &fixture.timing, fixture.now);
        assert!(arbiter.permit_covers_death(GROUP, fixture.now), "issued with the death");
        assert_eq!(arbiter.permit_covers_death(GROUP, fixture.now + MS(2)), released);
    }
}

#[test]
fn draining_nodes_do_not_pass_a_partition_around() {
    let mut fixture = Fixture::new();
    let draining = Heartbeat { disk_ok: true, draining: true, partial: true, ..Heartbeat::default() };
    for node in 1..=3 {
        fixture.view.on_heartbeat(NodeId(node), draining.clone(), fixture.now);
    }
    let mut arbiter = Arbiter::default();
    let first = arbiter.examine(&fixture.inputs(), fixture.directory.partition(GROUP).expect("exists"));
    arbiter.on_permit_applied(&first.expect("a candidate despite the drains"), true, &fixture.timing, fixture.now);
    arbiter.mark_urgent(GROUP);
    fixture.now += MS(10);
    let partition = fixture.directory.partition(GROUP).expect("exists");
    assert_eq!(arbiter.examine(&fixture.inputs(), partition), None, "it would be released again at once");
    fixture.now += MS(490);
    let partition = fixture.directory.partition(GROUP).expect("exists");
    assert!(arbiter.examine(&fixture.inputs(), partition).is_some());
}

#[test]
fn a_node_low_on_disk_space_ranks_lower_as_a_candidate() {
    let mut fixture = Fixture::new();
    let preferred = fixture.directory.partition(GROUP).expect("exists").replicas[0].1.get();
    let scarce = |fixture: &mut Fixture, node: u64| {
        let heartbeat = Heartbeat { disk_ok: true, disk_space: DiskSpace::Low, partial: true, ..Heartbeat::default() };
        fixture.view.on_heartbeat(NodeId(node), heartbeat, fixture.now);
    };
    scarce(&mut fixture, preferred);
    let other = fixture.choice(&[]).expect("a candidate");
    assert_ne!(other, preferred);
    let third = (1..=3).find(|node| ![preferred, other].contains(node)).expect("three nodes");
    scarce(&mut fixture, other);
    assert_eq!(fixture.choice(&[]), Some(third), "even if its log is a little shorter");
    assert_ne!(fixture.choice(&[third]), Some(third), "but not for ever, if it cannot win");
    scarce(&mut fixture, third);
    assert_eq!(fixture.choice(&[]), Some(preferred), "a leader is chosen even if all disks are low");
}
