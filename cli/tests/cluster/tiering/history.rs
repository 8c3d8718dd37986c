//! The life of a long history: upload, reads, repair, recovery into another cluster, retention and deletion.

use std::path::Path;

use quorate_chaos::cluster::Cluster;
use quorate_client::StartAt;

use super::fixture::*;
use crate::common::{cluster, quorate, quorate_offline, runtime, until};

/// One object each, which is enough for a page. It lists the offsets 128 to 255.
const RECORDS: u64 = 300;
/// More than the local limit of 1 MiB holds.
const LOCAL: u64 = 20;

#[test]
#[ignore = "long: 300 objects, a repair and a recovery"]
fn a_history_in_the_bucket_is_read_repaired_recovered_and_deleted() {
    let store = tempfile::tempdir().expect("a folder");
    let mut old = with_store(cluster(), store.path(), "segment_bytes = 65536");
    json(&old, "topic create ledger --tiered --local-retention-bytes 1MiB");
    publish(&old, 0..RECORDS);
    let status = wait_for_upload(&old, RECORDS, RECORDS - LOCAL)["tiering"].take();
    assert!(
        status["remote_bytes"].as_u64() > Some(RECORDS * RECORD_BYTES as u64) && status["upload_lag_ms"] == 0,
        "{status}"
    );
    until("every replica deletes its copies", || local_records(&old).iter().all(|held| *held <= LOCAL).then_some(()));
    assert_eq!(files(store.path(), "/pages/").len(), 1);

    every_kind_of_read_reaches_the_bucket(&old);
    a_new_replica_copies_only_the_tail_and_serves_everything(&old);

    let dry_run = ["topic", "recover", TOPIC, "--from", &url(store.path()), "--dry-run", "--output", "json"];
    until("the bucket has the group's offset", || {
        (quorate_offline(&dry_run).ok().json()["partition"][0]["groups"]["audit"] == 150).then_some(())
    });
    for (range, low, end) in [("0=..130", 0, 130), ("0=200..", 200, RECORDS), ("0=7..7", 7, 7)] {
        let part = quorate_offline(&[&dry_run[..], &["--offsets", range]].concat()).ok().json()["partition"][0].take();
        assert!(part["low_watermark"] == low && part["end_offset"] == end, "{range}: {part}");
    }
    old.kill_all();
    // A recovery needs only one copy of each.
    files(store.path(), "/manifests/").iter().for_each(|path| std::fs::remove_file(path).expect("a file"));
    std::fs::write(&files(store.path(), "/pages/")[0], "damaged").expect("writable");
    let old_objects = files(store.path(), "");
    let mut new = with_store(cluster(), store.path(), "");
    let resumed = recovery_keeps_the_offsets(&mut new, store.path());
    retention_and_deletion_remove_the_objects(&new, store.path(), resumed);
    let mut objects = files(store.path(), "");
    objects.retain(|path| old_objects.contains(path) || !path.ends_with("marker"));
    assert_eq!(objects, old_objects, "the other cluster's folder is untouched");
}

#[test]
#[ignore = "long: another recovery"]
fn a_recovered_dead_letter_is_retried_only_if_its_record_was_recovered() {
    let store = tempfile::tempdir().expect("a folder");
    let (mut old, from) = (with_store(cluster(), store.path(), ""), url(store.path()));
    json(&old, "topic create ledger --tiered");
    for offsets in [0..3, 3..4] {
        publish(&old, offsets.clone());
        wait_for_upload(&old, offsets.end, 0);
    }
    runtime().block_on(async {
        let client = old.client().await.unwrap_or_else(|e| panic!("{e}"));
        let mut member =
            client.consumer(TOPIC).group("audit").start_at(StartAt::Earliest).build().await.expect("it joins");
        for _ in 0..4 {
            member.next().await.expect("it is open").expect("a record").dead_letter("bad").await.expect("it is stored");
        }
        member.close().await.expect("it leaves");
    });
    json(&old, "dlq discard audit 1");
    json(&old, "topic alter dlq/audit --tiered");
    for (topic, field) in [(TOPIC, "/partition/0/groups/audit"), ("dlq/audit", "/partition/0/end_offset")] {
        let dry_run = ["topic", "recover", topic, "--from", &from, "--dry-run", "--output", "json"];
        until("the bucket has everything", || (*quorate_offline(&dry_run).json().pointer(field)? == 4).then_some(()));
    }
    old.kill_all();

    let new = with_store(cluster(), store.path(), "");
    json(&new, &format!("topic recover dlq/audit --from {from}"));
    let resumed = next_offset(&json(&new, &format!("topic recover ledger --offsets 0=..3 --from {from}")));
    let redelivered = quorate(&new, &["consume", TOPIC, "--group", "audit", "--until", "end", "--format", "%o"]);
    assert_eq!(redelivered.ok().text(), "0\n2\n");
    publish(&new, resumed..resumed + 1);
    wait_for_upload(&new, resumed + 1, 0);
    assert_reads(&new, "--group audit", resumed..resumed + 1);
    // The dead-letter topic ends in a gap.
    let listed = json(&new, "dlq list audit --all");
    assert!(
        listed["unsettled"] == 3 && listed["dead_letters"].as_array().is_some_and(|all| all.len() == 4),
        "{listed}"
    );
    assert!(quorate(&new, &["dlq", "show", "audit", "4"]).stderr.contains("no such dead letter"));
    assert!(failure(&new, "dlq retry audit --all").1.to_string().contains("STALE_INCARNATION"));
    let again =
        quorate(&new, &["consume", TOPIC, "--group", "audit", "--count", "2", "--timeout", "90s", "--format", "%o"]);
    assert_eq!(again.ok().text(), "0\n2\n");
}

fn every_kind_of_read_reaches_the_bucket(cluster: &Cluster) {
    assert_reads(cluster, "--from earliest", 0..RECORDS);
    assert_reads(cluster, "--group audit --from earliest", 0..150);
    // The time is left out if its record is slow to read.
    let (offset, micros) = until("an outcome with its time", || {
        let outcome = json(cluster, "outcome ledger key-200");
        outcome["offset"].as_u64().zip(outcome["committed_at_us"].as_i64())
    });
    assert_eq!(offset, 200);
    let time = jiff::Timestamp::from_microsecond(micros).expect("a time");
    assert_reads(cluster, &format!("--from {time}"), 200..202);
    crate::kafka::run_clients(cluster, &["test_tiered.py"]);
    let verified = json(cluster, "verify ledger --remote")["partitions"][0].take();
    assert!(verified["from_offset"] == 0 && verified["to_offset"] == RECORDS, "{verified}");
    assert_eq!(verified["digest"], json(cluster, "verify ledger")["partitions"][0]["digest"]);
}

fn a_new_replica_copies_only_the_tail_and_serves_everything(cluster: &Cluster) {
    let follower = follower(cluster);
    json(cluster, &format!("replica replace ledger/0 --on {follower} --wait"));
    // The replaced replica's files may still exist.
    assert!(local_records(cluster).iter().all(|held| *held <= 2 * LOCAL), "{:?}", local_records(cluster));
    hand_off(cluster, follower);
    assert_reads(cluster, "--from 250", 250..RECORDS);
}

/// Returns the first offset after the recovery.
fn recovery_keeps_the_offsets(cluster: &mut Cluster, store: &Path) -> u64 {
    let recovered = json(cluster, &format!("topic recover ledger --from {}", url(store)));
    assert_eq!(recovered["partition"][0]["end_offset"], RECORDS);
    let resumed = next_offset(&recovered);
    assert_eq!(json(cluster, "outcome ledger key-200")["offset"], 200);
    assert!(json(cluster, "group list").to_string().contains("audit"));
    publish(cluster, resumed..resumed + 5);
    restart(cluster);
    assert_reads(cluster, "--group audit --from earliest", (150..RECORDS).chain(resumed..resumed + 5));
    wait_for_upload(cluster, resumed + 5, resumed);
    assert_eq!(json(cluster, "verify ledger --remote")["partitions"][0]["to_offset"], resumed + 5);
    json(cluster, "verify ledger");
    resumed
}

fn retention_and_deletion_remove_the_objects(cluster: &Cluster, store: &Path, resumed: u64) {
    let id = json(cluster, "topic describe ledger")["topic_id"].as_str().expect("an ID").to_owned();
    let segments = || files(store, &format!("{id}/0/segments/"));
    // Late uploads of a deposed leader, one of them within the page, and an interrupted one.
    let orphans = ["00000000000000000005-1-999", "00000000000000000200-1-999", "00000000000000000006-1-999#1"];
    let orphans = orphans.map(|name| segments()[0].with_file_name(name));
    orphans.iter().for_each(|path| std::fs::write(path, "late").expect("writable"));
    assert_reads(cluster, "--from 4", 4..7);
    until("the orphans are deleted", || orphans.iter().all(|path| !path.exists()).then_some(()));

    // This limit falls within the page.
    let alter = "topic alter ledger --retention-bytes 6MiB";
    let (_, preview) = failure(cluster, alter);
    assert!(preview["records_deleted"].as_u64().is_some_and(|records| (205..215).contains(&records)), "{preview}");
    json(cluster, &format!("{alter} --plan {}", preview["plan"].as_str().expect("a token")));
    let low = RECORDS + 5 - 96;
    wait_for(cluster, "the trim", |partition| partition["low_watermark"] == low);
    until("the expired objects are deleted", || {
        let starts_at_low = segments()[0].to_string_lossy().contains(&format!("/{low:020}-"));
        (starts_at_low && files(store, &format!("{id}/0/pages/")).is_empty()).then_some(())
    });
    assert_reads(cluster, "--from earliest", (low..RECORDS).chain(resumed..resumed + 5));

    let plan = json(cluster, "topic delete ledger");
    json(cluster, &format!("topic delete ledger --plan {}", plan["plan"].as_str().expect("a token")));
    until("the purged topic's objects are deleted", || files(store, &id).is_empty().then_some(()));
}
