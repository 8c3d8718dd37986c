//! Tiered storage (protocol T1 to T5). The tests stand in for the object store, and answer each job by hand.

use bytes::Bytes;
use quorate_proto::control::{Assignment, Retention};
use quorate_proto::ids::{Offset, TopicId};
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::internal::{Extent, Manifest};
use quorate_proto::refusal::Reason;
use quorate_proto::tiering::{JobId, ObjectName};

use super::harness::{assignment, batch, Cluster, GROUP};
use crate::node::retention::{ClosedSegment, SegmentSurvey};
use crate::node::tiering::{Finding, JobFailure, JobResult, Sweep, TieringJob};
use crate::node::{NodeEvent, NodeLimits};

/// Takes the one job that the node has started.
fn take_job(cluster: &mut Cluster, node: u64) -> (JobId, TieringJob) {
    let jobs = &mut cluster.nodes.get_mut(&node).unwrap().jobs;
    assert_eq!(jobs.len(), 1, "{jobs:?}");
    jobs.remove(0)
}

fn finish(cluster: &mut Cluster, node: u64, id: JobId, result: JobResult) {
    cluster.event(node, NodeEvent::TieringJobFinished { group: GROUP, id, result: Box::new(result) });
    cluster.advance(300);
}

fn write_manifest(cluster: &mut Cluster, node: u64) -> Manifest {
    let (id, TieringJob::WriteManifest(manifest)) = take_job(cluster, node) else { panic!("a manifest is due") };
    finish(cluster, node, id, Ok(None));
    *manifest
}

/// Finishes the first two jobs of a new leader.
fn take_over(cluster: &mut Cluster, node: u64) -> Sweep {
    write_manifest(cluster, node);
    let (id, TieringJob::Sweep(sweep)) = take_job(cluster, node) else { panic!("a sweep is due") };
    finish(cluster, node, id, Ok(None));
    sweep
}

/// Takes the upload that node 1 has started, and describes an object of 10 records for it.
fn take_upload(cluster: &mut Cluster) -> (JobId, Extent) {
    let (id, TieringJob::Upload(Offset(base))) = take_job(cluster, 1) else { panic!("an upload is due") };
    (id, Extent { term: id.term.get(), sequence: id.sequence, base, end: base + 10, bytes: 1_000, ..Extent::default() })
}

fn upload(cluster: &mut Cluster) -> Extent {
    let (id, extent) = take_upload(cluster);
    finish(cluster, 1, id, Ok(Some(Change::Append(extent.clone()))));
    extent
}

/// Answers a survey that node 1 requested at `upload_start`: four sealed segments of 10 records and 1 000 bytes.
fn survey(cluster: &mut Cluster, upload_start: u64) {
    let newest = cluster.cluster_time();
    let survey = SegmentSurvey {
        bytes: 4_000,
        closed: (1..=4).map(|n| ClosedSegment { end: Offset(n * 10), bytes: 1_000, newest }).collect(),
        sealed_end: Offset(40),
        upload_start: Offset(upload_start),
        not_uploaded: Some((newest, 4_000 - upload_start * 100)),
        ..SegmentSurvey::default()
    };
    cluster.event(1, NodeEvent::SegmentsSurveyed { group: GROUP, survey });
    cluster.advance(300);
}

/// Node 1 leads a tiered partition with 40 records, and has started the first upload.
fn uploading(limits: Retention) -> Cluster {
    let retention = Retention { tiered: true, ..limits };
    let mut cluster = Cluster::hosting(&NodeLimits::default(), |id| Assignment { retention, ..assignment(id) });
    cluster.elect(1);
    cluster.publish(1, batch(0, 0, 40));
    take_over(&mut cluster, 1);
    survey(&mut cluster, 0);
    cluster
}

fn error(cluster: &Cluster) -> String {
    cluster.report(1).tiering.expect("the leader reports on tiering").error
}

#[test]
fn replicas_delete_only_what_the_log_records_as_uploaded() {
    let mut cluster = uploading(Retention { local_bytes: Some(1_000), ..Retention::default() });
    assert_eq!(cluster.nodes[&1].remote_log.local_start(), Offset::ZERO);
    upload(&mut cluster);
    survey(&mut cluster, 10);
    for node in cluster.nodes.values() {
        assert_eq!((node.remote_log.local_start(), node.view.low_watermark), (Offset(10), Offset::ZERO));
        assert!(node.checkpoint.is_some(), "a checkpoint lets storage delete the segments");
    }
    assert!(cluster.nodes[&2].jobs.is_empty(), "a follower does not use the store");
    cluster.kill(2);
    cluster.restart(2);
    cluster.advance(300);
    assert_eq!(cluster.nodes[&2].remote_log, cluster.nodes[&1].remote_log);
}

#[test]
fn a_new_leader_deletes_local_segments_only_after_a_sweep_has_found_their_objects() {
    for (tail_intact, local_start) in [(None, 0), (Some(false), 0), (Some(true), 10)] {
        let mut cluster = uploading(Retention { local_bytes: Some(1_000), ..Retention::default() });
        upload(&mut cluster);
        cluster.kill(1);
        cluster.restart(1);
        cluster.advance(1_600);
        cluster.elect(1);
        survey(&mut cluster, 10);
        assert_eq!(cluster.nodes[&1].remote_log.local_start(), Offset::ZERO, "no sweep has run");
        write_manifest(&mut cluster, 1);
        let (id, TieringJob::Sweep(_)) = take_job(&mut cluster, 1) else { panic!("a sweep is due") };
        finish(&mut cluster, 1, id, Err(JobFailure { error: "missing".to_owned(), is_damage: true, tail_intact }));
        survey(&mut cluster, 10);
        assert_eq!(cluster.nodes[&1].remote_log.local_start(), Offset(local_start), "{tail_intact:?}");
        assert!(cluster.report(1).tiering.expect("the leader reports on tiering").damaged);
    }
}

#[test]
fn known_damage_outlives_its_leader_and_keeps_the_local_copies_until_the_object_is_verified() {
    let mut cluster = uploading(Retention { local_bytes: Some(1_000), ..Retention::default() });
    upload(&mut cluster);
    let examine = |cluster: &mut Cluster, finding| {
        cluster.event(1, NodeEvent::ObjectsExamined { group: GROUP, finding });
        cluster.advance(300);
    };
    examine(&mut cluster, Finding::Damaged(Offset(0)..Offset(10)));
    cluster.kill(1);
    cluster.restart(1);
    cluster.advance(1_600);
    cluster.elect(1);
    take_over(&mut cluster, 1);
    survey(&mut cluster, 10);
    assert!(error(&cluster).contains("offsets 0..10") && cluster.report(1).tiering.unwrap().damaged);
    assert_eq!(cluster.nodes[&1].remote_log.local_start(), Offset::ZERO);
    assert_eq!(cluster.report(1).stored_bytes, 4_000);

    examine(&mut cluster, Finding::Intact(Offset(0)..Offset(10)));
    survey(&mut cluster, 10);
    assert_eq!((error(&cluster), cluster.nodes[&1].remote_log.local_start()), (String::new(), Offset(10)));
}

#[test]
fn an_outage_is_reported_and_delays_only_the_uploads() {
    let mut cluster = uploading(Retention::default());
    for _ in 0..2 {
        let (id, _) = take_job(&mut cluster, 1);
        finish(&mut cluster, 1, id, Err("down".into()));
    }
    assert!(cluster.nodes[&1].jobs.is_empty(), "the retry waits");
    assert_eq!(error(&cluster), "down");
    let ticket = cluster.publish(1, batch(0, 40, 1));
    cluster.advance(3_000);
    assert_eq!(cluster.receipt(1, ticket).base_offset, 40);
    write_manifest(&mut cluster, 1);
    let (id, TieringJob::Delete(_)) = take_job(&mut cluster, 1) else { panic!("the old manifest is obsolete") };
    finish(&mut cluster, 1, id, Err("denied".into()));
    assert_eq!(upload(&mut cluster).base, 0, "a denied deletion does not hold up the uploads");
    assert_eq!(error(&cluster), "denied");
}

#[test]
fn an_upload_of_an_earlier_term_is_dropped_and_swept() {
    let mut cluster = uploading(Retention::default());
    let (late, extent) = take_upload(&mut cluster);
    cluster.kill(1);
    cluster.restart(1);
    cluster.advance(1_600);
    cluster.elect(1);
    let sweep = take_over(&mut cluster, 1);
    survey(&mut cluster, 0);
    let (id, newer) = take_upload(&mut cluster);
    assert_eq!(id.sequence, late.sequence, "only the term tells the two jobs apart");
    finish(&mut cluster, 1, late, Ok(Some(Change::Append(extent.clone()))));
    assert_eq!(cluster.nodes[&1].remote_log.end(), None);
    let names = [extent.name(), newer.name(), sweep.manifest];
    assert_eq!(names.map(|name| sweep.is_garbage(name, |_| false)), [true, false, false]);
}

#[test]
fn an_expired_object_is_deleted_only_after_a_manifest_without_it() {
    let mut cluster = uploading(Retention { bytes: Some(3_500), ..Retention::default() });
    let extent = upload(&mut cluster);
    survey(&mut cluster, 0);
    assert_eq!(cluster.nodes[&1].view.low_watermark, Offset::ZERO, "an older survey must not count the upload twice");
    let not_uploaded = Some((cluster.cluster_time(), 3_500));
    let grown = SegmentSurvey { upload_start: Offset(10), not_uploaded, ..SegmentSurvey::default() };
    cluster.event(1, NodeEvent::SegmentsSurveyed { group: GROUP, survey: grown });
    cluster.settle();
    assert_eq!(write_manifest(&mut cluster, 1).extents.len(), 1);
    assert_eq!(write_manifest(&mut cluster, 1).extents.len(), 0);
    let (_, TieringJob::Delete(names)) = take_job(&mut cluster, 1) else { panic!("a deletion is due") };
    assert!(names.contains(&extent.name()), "{names:?}");
}

#[test]
fn a_lost_page_expires_and_its_segments_are_swept() {
    let retention = Retention { bytes: Some(1_000), ..Retention::default() };
    let mut cluster = Cluster::hosting(&NodeLimits::default(), |id| Assignment {
        recovered_from: Some(TopicId(77)),
        retention,
        ..assignment(id)
    });
    cluster.elect(1);
    let page = |base| Extent { base, end: base + 10, bytes: 1_000, page_segments: 2, ..Extent::default() };
    let manifest = Manifest { end: 20, extents: vec![page(0), page(10)], ..Manifest::default() };
    let (id, _) = take_job(&mut cluster, 1);
    finish(&mut cluster, 1, id, Ok(Some(Change::Recover(manifest))));
    take_over(&mut cluster, 1);
    let (id, TieringJob::Unfold(_)) = take_job(&mut cluster, 1) else { panic!("the first page is unfolded") };
    finish(&mut cluster, 1, id, Err("missing".into()));
    survey(&mut cluster, 0);
    assert_eq!(write_manifest(&mut cluster, 1).low_watermark, 10);
    let (id, _) = take_job(&mut cluster, 1);
    finish(&mut cluster, 1, id, Ok(None));
    let (_, TieringJob::Sweep(sweep)) = take_job(&mut cluster, 1) else { panic!("a sweep is due") };
    let is_garbage = |base| sweep.is_garbage(ObjectName::Segment(Offset(base), JobId::default()), |_| true);
    assert_eq!([5, 15].map(is_garbage), [true, false]);
}

#[test]
fn a_recovered_partition_refuses_clients_until_its_history_is_loaded() {
    let mut cluster = Cluster::hosting(&NodeLimits::default(), |id| Assignment {
        recovered_from: Some(TopicId(77)),
        ..assignment(id)
    });
    cluster.nodes.get_mut(&2).unwrap().auto_checkpoint = false;
    cluster.elect(1);
    let (publish, read) = (cluster.publish(1, batch(0, 0, 1)), cluster.read(1));
    assert_eq!(cluster.refusal(1, publish).reason, Reason::ObjectStoreUnavailable);
    assert_eq!(cluster.read_answer(1, read).unwrap().unwrap_err().reason, Reason::ObjectStoreUnavailable);
    assert!(cluster.nodes[&1].view.recovering);

    let digest = Bytes::from(vec![7; 32]);
    let extent = Extent { base: 10, end: 30, digest: digest.clone(), ..Extent::default() };
    let manifest = Manifest { low_watermark: 10, end: 30, extents: vec![extent.clone()], ..Manifest::default() };
    let resumed = manifest.resume_offset().get();
    let (id, TieringJob::Recover) = take_job(&mut cluster, 1) else { panic!("the recovery comes first") };
    finish(&mut cluster, 1, id, Ok(Some(Change::Recover(manifest))));
    let ticket = cluster.publish(1, batch(0, 0, 1));
    let sweep = take_over(&mut cluster, 1);
    assert_eq!(cluster.receipt(1, ticket).base_offset, resumed);
    assert_eq!([ObjectName::RECOVERY, extent.name()].map(|name| sweep.is_garbage(name, |_| false)), [true, false]);
    assert!(sweep.is_in_tail(&extent), "it is the newest object that is not local, in spite of the gap");

    // Node 2 has no checkpoint, so it replays the entry. Node 3 starts from its checkpoint.
    for (id, start) in [(2, Some((Offset(resumed), digest))), (3, None)] {
        cluster.kill(id);
        cluster.restart(id);
        cluster.advance(500);
        let node = &cluster.nodes[&id];
        assert_eq!((node.view.recovering, &node.segments_start), (false, &start));
        assert_eq!((cluster.offsets(id), cluster.digest(id)), (vec![(resumed, resumed + 1)], cluster.digest(1)));
    }
}
