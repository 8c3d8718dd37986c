//! The offsets of consumer groups in a replicated partition (protocol G1 to G3).

use quorate_proto::control::{Assignment, Assignments, Retention, SessionDown};
use quorate_proto::groups::{GrantKey, GroupDirective};
use quorate_proto::ids::{GroupEpoch, Offset, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::harness::{assignment, assignments, batch, Cluster, GROUP};
use crate::node::retention::{ClosedSegment, SegmentSurvey};
use crate::node::{NodeEvent, OffsetsCall, OffsetsRequest, OffsetsResponse};

const NAME: &str = "settlement";

fn registered() -> GroupDirective {
    GroupDirective { grant_key: GrantKey(7), ..GroupDirective::new(NAME.parse().unwrap()) }
}

fn claim(epoch: u64, reset_epoch: u64) -> OffsetsCall {
    let grant = v1::Grant { partition: 0, epoch, reset_epoch, proof: 0 };
    let GroupDirective { grant_key, group, .. } = registered();
    let grant = Some(v1::Grant { proof: grant_key.proof(&group, assignment(1).topic_id, &grant), ..grant });
    OffsetsCall::Claim(v1::ClaimRequest { group: NAME.into(), grant, member: "a".into(), ..Default::default() })
}

fn seek(epoch: u64, to: Option<u64>) -> OffsetsCall {
    OffsetsCall::Commit(v1::CommitRequest { group: NAME.into(), epoch, seek: to, ..Default::default() })
}

fn describe(reset_epoch: u64) -> OffsetsCall {
    OffsetsCall::Describe(v1::DescribeOffsetsRequest { group: NAME.into(), reset_epoch, ..Default::default() })
}

impl Cluster {
    /// A partition with 45 records, which the group has claimed with epoch 5.
    fn with_claim() -> Self {
        let mut cluster = Self::with_leader();
        cluster.publish(1, batch(0, 0, 45));
        cluster.assign_group(2, &registered(), Retention::default());
        cluster.call(1, claim(5, 0)).unwrap();
        cluster
    }

    fn assign_group(&mut self, version: u64, directive: &GroupDirective, retention: Retention) {
        for id in 1..=3 {
            let replicas = vec![Assignment { consumer_groups: vec![directive.clone()], retention, ..assignment(id) }];
            self.observer_sends(id, SessionDown::Assignments(Assignments { replicas, ..assignments(id, version) }));
        }
        self.settle();
    }

    fn send_call(&mut self, id: u64, call: OffsetsCall) -> Ticket {
        let ticket = self.nodes[&id].offsets.keys().next_back().copied().unwrap_or_default().next();
        let request = OffsetsRequest { ticket, group: GROUP, principal: "test".into(), call };
        self.event(id, NodeEvent::Offsets(Box::new(request)));
        ticket
    }

    fn call(&mut self, id: u64, call: OffsetsCall) -> Result<OffsetsResponse, Refusal> {
        let ticket = self.send_call(id, call);
        self.settle();
        self.nodes[&id].offsets[&ticket].clone().map(|report| report.response)
    }

    /// Reports four closed segments of 10 records to the leader. Returns its low watermark afterwards.
    fn trim_segments(&mut self) -> Offset {
        let newest = self.cluster_time();
        let closed = (1..=4).map(|n| ClosedSegment { end: Offset(n * 10), bytes: 1_000, newest }).collect();
        let survey = SegmentSurvey { bytes: 4_500, closed, oldest: Some(newest), ..SegmentSurvey::default() };
        self.event(1, NodeEvent::SegmentsSurveyed { group: GROUP, survey });
        self.settle();
        self.nodes[&1].view.low_watermark
    }

    fn refused(&mut self, id: u64, call: OffsetsCall) -> Reason {
        self.call(id, call).unwrap_err().reason
    }

    fn committed_offset(&mut self, id: u64, reset_epoch: u64) -> Option<u64> {
        let Ok(OffsetsResponse::Describe(described, _)) = self.call(id, describe(reset_epoch)) else { panic!() };
        described.progress.unwrap().offset
    }
}

#[test]
fn a_commit_is_answered_only_after_a_majority_has_it() {
    let mut cluster = Cluster::with_claim();
    cluster.blocked_links.extend([(1, 2), (1, 3)]);
    let ticket = cluster.send_call(1, seek(5, Some(7)));
    cluster.advance(300);
    assert!(!cluster.nodes[&1].offsets.contains_key(&ticket));
    cluster.advance(3_000);
    assert!(cluster.nodes[&1].offsets[&ticket].as_ref().unwrap_err().maybe_applied, "the leader has stepped down");
    assert!(cluster.call(1, seek(5, None)).is_err(), "not even an empty commit is answered");
}

#[test]
fn offsets_and_claims_survive_a_restart_and_a_failover() {
    let mut cluster = Cluster::with_claim();
    cluster.call(1, seek(5, Some(7))).unwrap();
    assert_eq!(cluster.refused(2, describe(0)), Reason::NotLeader);
    cluster.kill(2);
    cluster.restart(2);
    cluster.advance(500);
    cluster.kill(1);
    cluster.advance(2_000);
    cluster.elect(2);
    assert_eq!(cluster.committed_offset(2, 0), Some(7));
    assert_eq!(cluster.refused(2, seek(4, Some(9))), Reason::StaleMember);
    cluster.call(2, seek(5, Some(9))).unwrap();
}

#[test]
fn a_claim_waits_for_its_reset_to_reach_the_leader() {
    let mut cluster = Cluster::with_claim();
    cluster.call(1, seek(5, Some(40))).unwrap();
    assert_eq!((cluster.refused(1, claim(9, 8)), cluster.refused(1, describe(8))), (Reason::Busy, Reason::Busy));
    let reset = GroupDirective { reset_epoch: GroupEpoch(8), offset: Some(Offset(3)), ..registered() };
    cluster.assign_group(3, &reset, Retention::default());
    let Ok(OffsetsResponse::Claim(claimed)) = cluster.call(1, claim(9, 8)) else { panic!("the claim succeeds") };
    assert_eq!(claimed.progress.unwrap().offset, Some(3));
}

#[test]
fn an_idle_leader_applies_a_deletion_and_refuses_old_grants() {
    let mut cluster = Cluster::with_claim();
    cluster.call(1, seek(5, Some(40))).unwrap();
    let deleted = GroupDirective { reset_epoch: GroupEpoch(8), deleted: true, ..registered() };
    cluster.assign_group(3, &deleted, Retention::default());
    cluster.advance(300);
    assert_eq!(cluster.committed_offset(1, 0), None);
    assert_eq!(cluster.refused(1, claim(5, 0)), Reason::StaleMember);
}

#[test]
fn invalid_requests_are_refused_without_an_entry() {
    let mut cluster = Cluster::with_claim();
    let last_index = cluster.report(1).last_index;
    let OffsetsCall::Claim(valid) = claim(6, 0) else { unreachable!() };
    let forged = valid.grant.map(|grant| v1::Grant { epoch: u64::MAX, ..grant });
    let claims = [
        (v1::ClaimRequest { grant: forged, ..valid.clone() }, Reason::StaleMember),
        (v1::ClaimRequest { group: "a b".into(), ..valid.clone() }, Reason::InvalidArgument),
        (v1::ClaimRequest { member: String::new(), ..valid.clone() }, Reason::InvalidArgument),
        (v1::ClaimRequest { grant: None, ..valid.clone() }, Reason::InvalidArgument),
        (v1::ClaimRequest { group: "unregistered".into(), ..valid }, Reason::Busy),
    ];
    for (claim, reason) in claims {
        assert_eq!(cluster.refused(1, OffsetsCall::Claim(claim)), reason);
    }
    let metadata = Some("m".repeat(5_000));
    let large = v1::CommitRequest { group: NAME.into(), epoch: 5, metadata, ..Default::default() };
    assert_eq!(cluster.refused(1, OffsetsCall::Commit(large)), Reason::LimitExceeded);
    assert_eq!(cluster.refused(1, OffsetsCall::Trace(Offset(45))), Reason::OffsetOutOfRange);
    cluster.call(1, seek(5, None)).unwrap();
    assert_eq!(cluster.report(1).last_index, last_index);
}

#[test]
fn retention_until_consumed_keeps_the_segments_that_a_group_needs() {
    let mut cluster = Cluster::with_claim();
    let retention = Retention { bytes: Some(1), until_consumed: true, ..Retention::default() };
    cluster.assign_group(3, &registered(), retention);
    assert_eq!(cluster.trim_segments(), Offset::ZERO, "the group has no offset yet");
    cluster.call(1, seek(5, Some(25))).unwrap();
    assert_eq!(cluster.trim_segments(), Offset(20));
    cluster.assign_group(4, &registered(), Retention { until_consumed: false, ..retention });
    assert_eq!((cluster.trim_segments(), cluster.committed_offset(1, 0)), (Offset(40), Some(25)));
}

#[test]
fn retention_until_consumed_respects_a_seek_or_requeue_that_is_in_flight() {
    let requeue = OffsetsCall::Requeue(v1::RequeueRequest { group: NAME.into(), offset: 15, ..Default::default() });
    for call in [seek(5, Some(15)), requeue] {
        let mut cluster = Cluster::with_claim();
        let retention = Retention { bytes: Some(1), until_consumed: true, ..Retention::default() };
        cluster.assign_group(3, &registered(), retention);
        cluster.call(1, seek(5, Some(45))).unwrap();
        cluster.blocked_links.extend([(1, 2), (1, 3)]);
        let ticket = cluster.send_call(1, call);
        cluster.settle();
        cluster.trim_segments();
        cluster.blocked_links.clear();
        cluster.advance(500);
        assert!(cluster.nodes[&1].offsets[&ticket].is_ok());
        assert_eq!(cluster.trim_segments(), Offset(10));
    }
}
