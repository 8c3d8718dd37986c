//! What a recovery keeps of keys, voids, acknowledgements and dead letters, and what it says of the rest (T6, I9).

use std::time::Duration;

use quorate_chaos::cluster::Cluster;
use quorate_client::dedup::{Dedup, MemoryStore};
use quorate_client::StartAt;
use serde_json::Value;

use super::fixture::*;
use crate::common::{cluster, pipe, quorate, quorate_offline, runtime, until};

#[test]
fn a_recovery_keeps_the_promises_and_says_what_may_have_been_lost() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = folder.path().join("store");
    let away = folder.path().join("away");
    std::fs::create_dir(&store).expect("a new folder");
    let mut old = with_store(cluster(), &store, "");
    let inbox = Dedup::new(MemoryStore::new(100));
    json(&old, "topic create ledger --tiered");
    (0..5).for_each(|number| drop(pay(&old, &format!("p{number}"))));
    assert_eq!(json(&old, "resolve ledger voided")["outcome"], "void");
    runtime().block_on(fail_some(&old));
    json(&old, "dlq discard settle 1");
    let recover = format!("topic recover ledger --from {}", url(&store));
    until("the bucket has everything so far", || {
        let command = format!("{recover} --dry-run --output json");
        let found = quorate_offline(&command.split(' ').collect::<Vec<_>>()).json()["partition"][0].take();
        (found["end_offset"] == 5 && found["voids"] == 1 && found["dead_letters_redelivered"] == 1).then_some(())
    });

    std::fs::rename(&store, &away).expect("renames");
    let before_loss = jiff::Timestamp::now();
    pay(&old, "lost");
    assert_eq!(runtime().block_on(process(&old, &inbox, 2)), [("p0".into(), true), ("lost".into(), true)]);
    old.kill_all();
    std::fs::rename(&away, &store).expect("renames");

    let mut new = with_store(cluster(), &store, "");
    let report = quorate(&new, &recover.split(' ').collect::<Vec<_>>()).ok().text();
    assert!(report.contains("May have been lost") && report.contains("1 unsettled dead letter:"), "{report}");
    for command in ["outcome", "resolve"] {
        for created_at in [String::new(), format!(" --created-at {before_loss}")] {
            let (code, answer) = failure(&new, &format!("{command} ledger lost{created_at}"));
            assert_eq!((code, answer["outcome"].as_str()), (3, Some("may_be_lost")));
        }
    }
    assert_eq!(failure(&new, "trace ledger --idempotency-key lost").1["outcome"], "may_be_lost");
    let history = json(&new, "trace ledger --idempotency-key p0")["history"].take();
    assert!(history["complete"] == false && history["lost_through_us"].is_i64(), "{history}");
    assert_eq!(json(&new, &format!("resolve ledger later --created-at {}", jiff::Timestamp::now()))["outcome"], "void");

    restart(&mut new);
    assert_eq!(pay(&new, "p3")["duplicates"], 1);
    assert!(pay(&new, "voided").to_string().contains("KEY_VOID"));
    assert_eq!(pay(&new, "lost")["duplicates"], 0);
    // The unsettled dead letter comes back. Neither the discarded one nor the acknowledged records do.
    let mut processed = runtime().block_on(process(&new, &inbox, 3));
    processed.sort();
    assert_eq!(processed, [("lost".into(), false), ("p0".into(), false), ("p1".into(), true)]);
    assert_eq!(json(&new, "group describe settle")["partitions"][0]["lag"], 0);

    a_second_recovery_uses_other_offsets(&new, &recover);
    a_recreated_topic_does_not_void_the_keys_of_its_predecessor(&new);
}

fn a_recreated_topic_does_not_void_the_keys_of_its_predecessor(cluster: &Cluster) {
    for is_purged in [false, true] {
        let id = json(cluster, "topic describe ledger")["topic_id"].as_str().expect("an ID").to_owned();
        let plan = json(cluster, "topic delete ledger");
        json(cluster, &format!("topic delete ledger --plan {}", plan["plan"].as_str().expect("a token")));
        if is_purged {
            until("the purge", || (!json(cluster, "topic list --deleted").to_string().contains(&id)).then_some(()));
        }
        json(cluster, "topic create ledger");
        assert_eq!(failure(cluster, "resolve ledger p3").1["outcome"], "may_be_lost");
    }
}

fn a_second_recovery_uses_other_offsets(new: &Cluster, recover: &str) {
    let used = json(new, "outcome ledger lost")["offset"].as_u64().expect("an offset");
    let own = json(new, "topic describe ledger")["topic_id"].take();
    let listed = json(new, &recover.replace(" ledger", ""))["topics"].take();
    let source = listed.as_array().into_iter().flatten().find(|topic| topic["topic_id"] != own).expect("the source");
    let again = json(new, &format!("{recover} --as again --id {}", source["topic_id"].as_str().expect("an ID")));
    assert!(next_offset(&again) > used + 100_000, "{again}");
}

/// Publishes a record whose value and keys are all `key`, and returns the summary.
fn pay(cluster: &Cluster, key: &str) -> Value {
    let arguments = ["produce", TOPIC, "--key", key, "--idempotency-key", key, "--output", "json"];
    pipe(cluster.command().args(arguments), key.as_bytes()).json()
}

/// Leaves `p0` unacknowledged, dead-letters `p1` and `p2`, and acknowledges the others.
async fn fail_some(cluster: &Cluster) {
    let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
    let mut member = client.consumer(TOPIC).group("settle").start_at(StartAt::Earliest).build().await.expect("joins");
    let first = member.next().await.expect("it is open").expect("a record");
    for _ in 1..5 {
        let delivery = member.next().await.expect("it is open").expect("a record");
        match delivery.offset.get() {
            1 | 2 => delivery.dead_letter("bad").await.expect("it is stored"),
            _ => drop(delivery.ack()),
        }
    }
    drop(first);
    member.close().await.expect("it leaves");
}

/// Consumes this many records. Returns each value, and whether its effect ran.
async fn process(cluster: &Cluster, inbox: &Dedup<MemoryStore>, count: usize) -> Vec<(String, bool)> {
    let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
    let mut member = client.consumer(TOPIC).group("settle").build().await.expect("it joins");
    let mut processed = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(Duration::from_secs(60), member.next()).await;
        let delivery = next.expect("a delivery in time").expect("it is open").expect("a record");
        let effect = inbox.run(&delivery, || async { Ok::<_, std::io::Error>(()) }).await.expect("it is marked");
        processed.push((String::from_utf8_lossy(&delivery.value).into_owned(), effect.is_some()));
        delivery.ack();
    }
    member.close().await.expect("it leaves");
    processed
}
