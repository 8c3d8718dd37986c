//! Tests of failover records: the phases add up even if points are missing or out of order.

use quorate_proto::control::{LastServed, PermitKind};
use quorate_proto::ids::{ConfigVersion, Incarnation, ReplicaId, Term};

use super::*;
use crate::arbiter::Cause;

const MS: fn(u64) -> Duration = Duration::from_millis;

fn permit(epoch: u64) -> Permit {
    Permit {
        group: RaftGroupId(2),
        epoch: PermitEpoch(epoch),
        candidate: ReplicaId(1),
        candidate_incarnation: Incarnation(1),
        config_version: ConfigVersion(1),
        evidence: Vec::new(),
        predecessors_ended: false,
        open_holders: Vec::new(),
        flushed: Vec::new(),
        kind: PermitKind::Normal,
        handoff: None,
    }
}

fn view(started: BootTime) -> ClusterView {
    ClusterView::new(3, &quorate_consensus::timing::Timing::default(), started)
}

fn finished(failovers: &mut Failovers, directory: &Directory, view: &ClusterView, now: BootTime) -> Vec<Failover> {
    failovers.take_records(&RecordBuilder {
        directory,
        view,
        stalls: &Stalls::default(),
        time: LogTime(10_000_000),
        now,
    })
}

#[test]
fn phases_add_up_even_if_the_winning_permit_precedes_the_death() {
    let t = BootTime(1_000_000_000_000);
    let suspicion = Suspicion { cause: Cause::Silence, old_leader: None, last_healthy: t, detected_at: t + MS(300) };
    let directory = crate::fixtures::directory_with_one_partition();
    let mut failovers = Failovers::default();
    failovers.on_permit(&permit(1), suspicion, &directory, t + MS(310));
    failovers.on_death(RaftGroupId(2), suspicion, &directory, t + MS(400));
    failovers.on_permit(&permit(2), suspicion, &directory, t + MS(405));
    let lease = Lease { replica: ReplicaId(1), term: Term(3), epoch: PermitEpoch(1), incarnation: Incarnation(1) };
    failovers.on_lease(RaftGroupId(2), NodeId(1), lease, DirectoryVersion(9), t + MS(420));
    failovers.on_routes_pushed(DirectoryVersion(8), t + MS(421));
    let timings = FailoverTimings {
        group: RaftGroupId(2),
        term: Term(3),
        permit_epoch: PermitEpoch(1),
        elected: MS(100),
        noop_committed: MS(105),
        lease: MS(112),
        first_ack: MS(130),
        last_served: None,
    };
    failovers.on_election_timings(timings);
    let progress = failovers.progress[&RaftGroupId(2)].clone();
    assert!(progress.routes_pushed.is_none(), "an older version does not count");
    failovers.on_routes_pushed(DirectoryVersion(9), t + MS(422));
    let records = finished(&mut failovers, &directory, &view(t), t + MS(500));
    let [record] = records.as_slice() else { panic!("one record") };
    let sum: u64 = record.phases.iter().map(|p| p.duration_us).sum();
    assert_eq!(sum, 440_000, "{:?}", record.phases);
    assert_eq!(record.at_us, 9_500_000);
    assert_eq!(record.phases[2].duration_us, 0, "the permit came before the death");
}

#[test]
fn a_false_alarm_is_recorded_as_withdrawn_after_its_permit_expires() {
    let t = BootTime(1_000_000_000_000);
    let directory = crate::fixtures::directory_with_one_partition();
    let node = directory.partition(RaftGroupId(2)).expect("there").replicas[0].1;
    let was = Some(crate::arbiter::Leader { node, replica: ReplicaId(1), term: Term(3) });
    let suspicion = Suspicion { cause: Cause::Silence, old_leader: was, last_healthy: t, detected_at: t + MS(1_500) };
    let mut view = view(t);
    let mut failovers = Failovers::default();
    failovers.on_permit(&permit(1), suspicion, &directory, t + MS(1_510));
    view.session_opened((node, Incarnation(1)), quorate_proto::ids::Ticket(1), t + MS(1_600), |_| true);
    failovers.withdraw(RaftGroupId(2), t + MS(1_600));
    assert!(
        finished(&mut failovers, &directory, &view, t + MS(6_000)).is_empty(),
        "the permit may still elect a leader"
    );
    let at = t + MS(1_600) + RECORD_TIMEOUT;
    view.on_heartbeat(node, quorate_proto::control::Heartbeat::default(), at);
    let records = finished(&mut failovers, &directory, &view, at);
    let [record] = records.as_slice() else { panic!("one record") };
    assert!(record.withdrawn && record.new_term == 3 && record.new_leader_node == node.get(), "{record:?}");
    assert_eq!(record.old_process(), OldProcess::Alive);
    let sum: u64 = record.phases.iter().map(|p| p.duration_us).sum();
    assert_eq!(sum, 1_600_000, "{:?}", record.phases);
    assert!(finished(&mut failovers, &directory, &view, at + RECORD_TIMEOUT).is_empty(), "once");
}

#[test]
fn a_new_suspicion_after_a_false_alarm_starts_a_new_failover() {
    let t = BootTime(1_000_000_000_000);
    let directory = crate::fixtures::directory_with_one_partition();
    let suspicion = Suspicion { cause: Cause::Silence, old_leader: None, last_healthy: t, detected_at: t + MS(300) };
    let mut failovers = Failovers::default();
    failovers.on_permit(&permit(1), suspicion, &directory, t + MS(310));
    failovers.withdraw(RaftGroupId(2), t + MS(320));
    let later = Suspicion { last_healthy: t + MS(60_000), detected_at: t + MS(60_300), ..suspicion };
    failovers.on_permit(&permit(2), later, &directory, t + MS(60_310));
    let progress = &failovers.progress[&RaftGroupId(2)];
    assert_eq!(
        (progress.suspicion.last_healthy, progress.withdrawn),
        (later.last_healthy, None),
        "no state of the first suspicion is left"
    );
    let records = finished(&mut failovers, &directory, &view(t), t + MS(60_311));
    assert!(matches!(records.as_slice(), [record] if record.withdrawn), "the false alarm is recorded: {records:?}");
    let lease = Lease { replica: ReplicaId(1), term: Term(4), epoch: PermitEpoch(2), incarnation: Incarnation(1) };
    failovers.on_lease(RaftGroupId(2), NodeId(1), lease, DirectoryVersion(9), t + MS(60_320));
    failovers.withdraw(RaftGroupId(2), t + MS(60_330));
    let records = finished(&mut failovers, &directory, &view(t), t + MS(60_320) + RECORD_TIMEOUT);
    assert!(matches!(records.as_slice(), [record] if !record.withdrawn && record.new_term == 4), "{records:?}");
}

/// The target of a handoff serves under the lease in its permit. It may therefore report its first acknowledgement
/// before its own lease is applied.
#[test]
fn timings_that_arrive_before_the_lease_are_kept() {
    let t = BootTime(1_000_000_000_000);
    let directory = crate::fixtures::directory_with_one_partition();
    let suspicion = Suspicion { cause: Cause::Handoff, old_leader: None, last_healthy: t, detected_at: t };
    let mut failovers = Failovers::default();
    failovers.on_permit(&permit(7), suspicion, &directory, t);
    let timings = |term, epoch| FailoverTimings {
        group: RaftGroupId(2),
        term: Term(term),
        permit_epoch: PermitEpoch(epoch),
        elected: MS(6),
        noop_committed: MS(10),
        lease: MS(0),
        first_ack: MS(13),
        last_served: None,
    };
    failovers.on_election_timings(timings(3, 6));
    failovers.on_election_timings(timings(4, 7));
    failovers.on_election_timings(timings(3, 6));
    assert!(finished(&mut failovers, &directory, &view(t), t + MS(14)).is_empty(), "no lease is granted yet");
    let lease = Lease { replica: ReplicaId(1), term: Term(4), epoch: PermitEpoch(7), incarnation: Incarnation(1) };
    failovers.on_lease(RaftGroupId(2), NodeId(1), lease, DirectoryVersion(9), t + MS(20));
    failovers.on_routes_pushed(DirectoryVersion(9), t + MS(20));
    let records = finished(&mut failovers, &directory, &view(t), t + MS(21));
    let [record] = records.as_slice() else { panic!("one record: {records:?}") };
    let named = |name: &str| record.phases.iter().find(|p| p.name().as_str() == name).map(|p| p.duration_us);
    assert_eq!((named("elected"), named("first_acknowledgement")), (Some(6_000), Some(3_000)), "{:?}", record.phases);
}

#[test]
fn a_failover_is_recorded_even_if_the_next_one_supersedes_it() {
    let t = BootTime(1_000_000_000_000);
    let directory = crate::fixtures::directory_with_one_partition();
    let first = Suspicion { cause: Cause::Handoff, old_leader: None, last_healthy: t, detected_at: t };
    let mut failovers = Failovers::default();
    failovers.on_permit(&permit(7), first, &directory, t);
    let lease = Lease { replica: ReplicaId(1), term: Term(4), epoch: PermitEpoch(7), incarnation: Incarnation(1) };
    failovers.on_lease(RaftGroupId(2), NodeId(1), lease, DirectoryVersion(9), t + MS(20));
    let next = Suspicion { last_healthy: t + MS(900), detected_at: t + MS(900), ..first };
    failovers.on_permit(&permit(8), next, &directory, t + MS(900));
    let records = finished(&mut failovers, &directory, &view(t), t + MS(901));
    assert!(matches!(records.as_slice(), [record] if record.new_term == 4), "{records:?}");
}

/// The old leader was last seen healthy 400 ms before the permit. `last_us` is relative to the permit.
#[test]
fn a_failover_begins_when_the_old_leader_last_served() {
    let t = BootTime(1_000_000_000_000);
    let began = |cause: Cause, last_us: i64, waited: bool| {
        let suspicion = Suspicion { cause, old_leader: None, last_healthy: t, detected_at: t + MS(390) };
        let directory = crate::fixtures::directory_with_one_partition();
        let mut failovers = Failovers::default();
        failovers.on_permit(&permit(1), suspicion, &directory, t + MS(400));
        let lease = Lease { replica: ReplicaId(1), term: Term(3), epoch: PermitEpoch(1), incarnation: Incarnation(1) };
        failovers.on_lease(RaftGroupId(2), NodeId(1), lease, DirectoryVersion(9), t + MS(410));
        failovers.on_routes_pushed(DirectoryVersion(9), t + MS(410));
        failovers.on_election_timings(FailoverTimings {
            group: RaftGroupId(2),
            term: Term(3),
            permit_epoch: PermitEpoch(1),
            elected: MS(5),
            noop_committed: MS(7),
            lease: MS(10),
            first_ack: MS(20),
            last_served: Some(LastServed { last_us, waited }),
        });
        let records = finished(&mut failovers, &directory, &view(t), t + MS(500));
        let [record] = records.as_slice() else { panic!("one record: {records:?}") };
        let sum: u64 = record.phases.iter().map(|p| p.duration_us).sum();
        assert_eq!(record.at_us, 10_000_000 - 80_000 - i64::try_from(sum).expect("short"), "{record:?}");
        sum / 1_000
    };
    assert_eq!(began(Cause::Silence, -300_000, false), 320, "it served after its last heartbeat");
    assert_eq!(began(Cause::Silence, -450_000, false), 470, "its last heartbeat came after its last record");
    assert_eq!(began(Cause::Silence, -950_000, false), 420, "the partition was idle");
    assert_eq!(began(Cause::Unheard, -900_000, true), 920, "publishes waited while the node still sent heartbeats");
    assert_eq!(
        began(Cause::Unheard, -650_000, false),
        670,
        "the node kept sending for 230 ms after it stopped receiving"
    );
    assert_eq!(began(Cause::Handoff, 3_000, false), 17, "it served until after the permit");
    assert_eq!(began(Cause::ExitNotice, -470_000, false), 490, "the session broke 70 ms after the process died");
    assert_eq!(began(Cause::ExitNotice, -900_000, false), 420, "the partition was idle");
    assert_eq!(began(Cause::Released, -1_700_000, false), 1_720, "the leader was already fenced");
    assert_eq!(began(Cause::Disk, -300_000, true), 420, "the followers commit entries that the leader cannot flush");
}
