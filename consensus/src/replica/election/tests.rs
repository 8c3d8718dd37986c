//! The vote gate's tables, without a replica.

use std::time::Duration;

use quorate_proto::control::{LeadershipEnd, Permit};
use quorate_proto::ids::{Incarnation, PermitEpoch, ReplicaId, Term};
use quorate_proto::time::BootTime;

use super::acks::LeaderAcks;
use super::permits::Permits;
use crate::replica::leadership::ended::EndedLeaderships;

const WINDOW: Duration = Duration::from_millis(1350);

fn at(ms: u64) -> BootTime {
    BootTime(ms * 1_000_000)
}

fn permit(epoch: u64, candidate: u64) -> Permit {
    Permit {
        group: quorate_proto::ids::RaftGroupId(9),
        epoch: PermitEpoch(epoch),
        candidate: ReplicaId(candidate),
        candidate_incarnation: Incarnation(1),
        config_version: quorate_proto::ids::ConfigVersion(1),
        evidence: Vec::new(),
        predecessors_ended: false,
        open_holders: Vec::new(),
        flushed: Vec::new(),
        kind: quorate_proto::control::PermitKind::Normal,
        handoff: None,
    }
}

#[test]
fn every_acknowledged_leader_must_have_ended_or_be_silent() {
    let (mut acks, mut ended) = (LeaderAcks::default(), EndedLeaderships::default());
    acks.record(ReplicaId(1), Term(3), Incarnation(1), at(1000));
    acks.record(ReplicaId(2), Term(4), Incarnation(1), at(1500));
    let candidate = (ReplicaId(3), Incarnation(1), Term(5));
    let wait = acks.wait(at(2000), WINDOW, &ended, ReplicaId(9), candidate);
    assert_eq!(wait, Duration::from_millis(850) + Duration::from_nanos(1));
    ended.record(LeadershipEnd::Released { replica: ReplicaId(2), term: Term(4) });
    let wait = acks.wait(at(2000), WINDOW, &ended, ReplicaId(9), candidate);
    assert_eq!(wait, Duration::from_millis(350) + Duration::from_nanos(1), "the older leader still counts");
    ended.record(LeadershipEnd::Dead { replica: ReplicaId(1), incarnation: Incarnation(1) });
    assert!(acks.wait(at(2000), WINDOW, &ended, ReplicaId(9), candidate).is_zero());
}

#[test]
fn exactly_f_plus_d_of_silence_is_not_enough() {
    let (mut acks, ended) = (LeaderAcks::default(), EndedLeaderships::default());
    acks.record(ReplicaId(1), Term(3), Incarnation(1), at(1000));
    let candidate = (ReplicaId(3), Incarnation(1), Term(5));
    assert!(!acks.wait(at(2350), WINDOW, &ended, ReplicaId(9), candidate).is_zero());
    assert!(acks.wait(BootTime(2_350_000_001), WINDOW, &ended, ReplicaId(9), candidate).is_zero());
}

#[test]
fn a_death_or_release_does_not_cover_later_incarnations_or_terms() {
    let mut ended = EndedLeaderships::default();
    ended.record(LeadershipEnd::Dead { replica: ReplicaId(1), incarnation: Incarnation(4) });
    ended.record(LeadershipEnd::Released { replica: ReplicaId(2), term: Term(7) });
    assert!(ended.contains(ReplicaId(1), Term(9), Incarnation(4)));
    assert!(!ended.contains(ReplicaId(1), Term(9), Incarnation(5)));
    assert!(ended.contains(ReplicaId(2), Term(6), Incarnation(1)));
    assert!(!ended.contains(ReplicaId(2), Term(8), Incarnation(1)));
}

#[test]
fn a_leader_may_be_reelected_at_once_only_in_the_same_incarnation() {
    let (mut acks, ended) = (LeaderAcks::default(), EndedLeaderships::default());
    acks.record(ReplicaId(1), Term(3), Incarnation(1), at(1000));
    let me = ReplicaId(9);
    assert!(acks.wait(at(1100), WINDOW, &ended, me, (ReplicaId(1), Incarnation(1), Term(4))).is_zero());
    assert!(!acks.wait(at(1100), WINDOW, &ended, me, (ReplicaId(1), Incarnation(1), Term(3))).is_zero());
    assert!(!acks.wait(at(1100), WINDOW, &ended, me, (ReplicaId(1), Incarnation(2), Term(4))).is_zero());
}

#[test]
fn a_permit_is_clear_once_all_earlier_holders_stood_down() {
    let mut permits = Permits::default();
    let (me, other) = ((ReplicaId(1), Incarnation(1)), (ReplicaId(2), Incarnation(4)));
    let mut own = permit(7, 1);
    assert!(!permits.is_clear(&own, me), "an empty list of holders proves nothing");
    own.open_holders = vec![me, other];
    assert!(!permits.is_clear(&own, me));
    assert!(permits.stand_down(other.0, other.1, PermitEpoch(6)));
    assert!(!permits.is_clear(&own, me), "the holder did not know of this permit");
    assert!(permits.stand_down(other.0, Incarnation(5), PermitEpoch(7)));
    assert!(!permits.is_clear(&own, me), "the stand-down is from another incarnation");
    let mut permits = Permits::default();
    assert!(
        permits.stand_down(other.0, other.1, PermitEpoch(8)) && !permits.stand_down(other.0, other.1, PermitEpoch(7))
    );
    assert!(permits.is_clear(&own, me));
    let theirs = Permit { open_holders: vec![other], ..permit(7, 3) };
    assert!(!permits.is_clear(&theirs, me), "a stand-down counts only for the candidate");
    assert!(
        permits.is_clear(&Permit { open_holders: vec![me], ..theirs }, me),
        "the only earlier holder is this process"
    );
}

#[test]
fn a_permit_is_unusable_once_expired_spent_or_superseded() {
    let valid = Duration::from_secs(5);
    let mut permits = Permits::default();
    assert!(permits.record(&permit(3, 1), at(0), ReplicaId(1), Incarnation(1)));
    assert!(!permits.record(&permit(3, 1), at(4000), ReplicaId(1), Incarnation(1)), "received again");
    assert!(permits.usable(at(4999), valid, true).is_some());
    assert!(permits.usable(at(5000), valid, true).is_none());
    assert!(permits.record(&permit(4, 1), at(5000), ReplicaId(1), Incarnation(1)));
    permits.spend(PermitEpoch(4));
    assert!(permits.usable(at(5001), valid, true).is_none());
    assert_eq!(permits.check_epoch(PermitEpoch(4), true), Err("spent"));
    assert!(permits.record(&permit(5, 1), at(6000), ReplicaId(1), Incarnation(1)));
    assert!(permits.record(&permit(6, 2), at(6001), ReplicaId(1), Incarnation(1)));
    assert!(permits.usable(at(6002), valid, true).is_none(), "a newer permit names another replica");
    assert_eq!(permits.check_epoch(PermitEpoch(5), true), Err("permit"));
}
