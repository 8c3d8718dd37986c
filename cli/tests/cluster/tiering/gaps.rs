//! Every kind of reader crosses the gaps that recoveries leave (protocol R3, T5).
//!
//! The topic is recovered twice, so that it has a gap between its records and another one at its end.

use std::path::Path;

use quorate_chaos::cluster::Cluster;
use quorate_client::dedup::DedupKey;
use quorate_client::{Client, Offset, PartitionNo, StartAt};

use super::fixture::*;
use crate::common::{cluster, pipe, quorate, runtime, scrape, until};
use crate::console::http;

const PARTITION: PartitionNo = PartitionNo(0);

/// The offsets at which the two gaps end. The source had 5 records, of which the last 2 are lost.
#[derive(Clone, Copy)]
struct Gaps {
    middle: u64,
    end: u64,
}

impl Gaps {
    fn offsets(self) -> [u64; 5] {
        [0, 1, 2, self.middle, self.middle + 1]
    }
}

#[test]
fn every_kind_of_reader_crosses_a_gap() {
    let store = tempfile::tempdir().expect("a folder");
    let (mut cluster, gaps) = recovered_twice(store.path());
    a_reserved_namespace_is_refused(&cluster, store.path());
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        the_sdk_reads_to_the_end(&client, gaps).await;
        a_copy_has_the_origin_of_its_source(&client).await;
    });
    the_command_line_reads_and_counts(&cluster, gaps);
    the_console_pages_across_the_gaps(&cluster, gaps);
    let python = crate::python::run_python(&cluster, &["--drain", "--topic", "default/ledger"], "").ok();
    assert_eq!(numbers(&python.text()), gaps.offsets());
    crate::kafka::run_clients(&cluster, &["test_gaps.py"]);
    a_group_has_no_lag_in_a_gap(&cluster, gaps);
    a_new_replica_and_a_restart_keep_the_gaps(&mut cluster, gaps);
    retention_passes_the_gaps(&cluster, gaps);
}

#[test]
#[ignore = "long: installs four more clients"]
fn other_kafka_clients_cross_a_gap() {
    let store = tempfile::tempdir().expect("a folder");
    crate::kafka::run_clients(&recovered_twice(store.path()).0, &["test_other_gaps.py"]);
}

/// Recovers `source` as `first`, and that as `ledger`.
fn recovered_twice(store: &Path) -> (Cluster, Gaps) {
    let cluster = with_store(cluster(), store, "");
    let from = url(store);
    let upload = |topic: &str, rows: &str, end: u64| {
        pipe(cluster.command().args(["produce", topic]), rows.as_bytes()).ok();
        let dry_run = format!("topic recover {topic} --from {from} --dry-run --output json");
        until("the upload", || {
            let found = quorate(&cluster, &dry_run.split(' ').collect::<Vec<_>>());
            (found.code() == 0 && found.json()["partition"][0]["end_offset"] == end).then_some(())
        });
    };
    json(&cluster, "topic create source --tiered");
    upload("source", "a\nb\nc\n", 3);
    upload("source", "lost\nlost\n", 5);
    let first = json(&cluster, &format!("topic recover source --as first --offsets 0=..3 --from {from}"));
    assert_eq!(first["partition"][0]["known_lost_records"], 2);
    let middle = next_offset(&first);
    upload("first", "d\ne\n", middle + 2);
    let end = next_offset(&json(&cluster, &format!("topic recover first --as ledger --from {from}")));
    (cluster, Gaps { middle, end })
}

fn numbers(lines: &str) -> Vec<u64> {
    lines.lines().map(|line| line.parse().expect("a number")).collect()
}

#[track_caller]
fn consume(cluster: &Cluster, arguments: &str) -> Vec<u64> {
    let command = format!("consume ledger {arguments} --format %o --timeout 90s");
    numbers(&quorate(cluster, &command.split(' ').collect::<Vec<_>>()).ok().text())
}

fn a_reserved_namespace_is_refused(cluster: &Cluster, store: &Path) {
    let from = url(store);
    for command in
        [&["topic", "create", "_system/a"][..], &["topic", "recover", "source", "--as", "_system/a", "--from", &from]]
    {
        let refused = quorate(cluster, command);
        assert!(refused.code() != 0 && refused.stderr.contains("reserved"), "{}", refused.stderr);
    }
    json(cluster, "topic create _schemas");
}

async fn the_sdk_reads_to_the_end(client: &Client, gaps: Gaps) {
    let log = client.partition_offsets(TOPIC, PARTITION).await.expect("it is served");
    assert_eq!((log.readable_end.get(), log.records_in(log.low_watermark..log.high_watermark)), (gaps.end, 5));
    let mut consumer =
        client.consumer(TOPIC).end_partition_at(PARTITION, log.readable_end).build().await.expect("it exists");
    let mut offsets = Vec::new();
    while let Some(record) = consumer.next().await {
        offsets.push(record.expect("a record").offset.get());
    }
    assert_eq!(offsets, gaps.offsets());
    assert_eq!([consumer.position(PARTITION), consumer.readable_end(PARTITION)], [Some(Offset(gaps.end)); 2]);
}

async fn a_copy_has_the_origin_of_its_source(client: &Client) {
    let mut identities = Vec::new();
    for topic in ["source", TOPIC] {
        let mut member =
            client.consumer(topic).group("inbox").start_at(StartAt::Earliest).build().await.expect("joins");
        let delivery = member.next().await.expect("it is open").expect("a record");
        identities.push((DedupKey::from(&delivery), delivery.origin_id()));
        delivery.dead_letter("bad").await.expect("it is stored");
        member.close().await.expect("it leaves");
    }
    assert_eq!(identities[0], identities[1], "an inbox table recognises the recovered record");
    let mut letters = client.consumer("dlq/inbox").build().await.expect("it exists");
    for (_, origin) in identities {
        let key = letters.next().await.expect("it is open").expect("a record").idempotency_key.expect("a key");
        assert!(key.starts_with(format!("dlq/{origin}/0/0/").as_bytes()), "{key:?}");
    }
    let mut producers = Vec::new();
    for topic in ["source", TOPIC] {
        let producer = client.producer(topic).name("gateway").expect("a name").build().await.expect("it takes over");
        // The first 4 bytes are the session.
        producers.push(producer.id().to_bytes()[4..].to_vec());
    }
    assert_eq!(producers[0], producers[1]);
}

fn the_command_line_reads_and_counts(cluster: &Cluster, gaps: Gaps) {
    assert_eq!(consume(cluster, "--until end"), gaps.offsets());
    assert_eq!(consume(cluster, "--count 4"), gaps.offsets()[..4]);
    assert_eq!(consume(cluster, "--from=-3 --until end"), gaps.offsets()[2..]);
    assert_eq!(consume(cluster, "--from 4 --until end"), gaps.offsets()[3..]);
    assert_eq!(consume(cluster, "--until 1000"), gaps.offsets()[..3]);
    assert!(consume(cluster, &format!("--from {} --until end", gaps.end - 1)).is_empty());

    json(cluster, &format!("trace ledger --offset 0:{}", gaps.middle));
    let traced = quorate(cluster, &["trace", TOPIC, "--offset", "0:3"]);
    assert!(traced.code() != 0 && traced.stderr.contains("gap"), "{}{}", traced.text(), traced.stderr);
    assert_eq!(json(cluster, "verify ledger")["partitions"][0]["to_offset"], gaps.end);
    assert_eq!(json(cluster, "verify ledger --remote")["partitions"][0]["to_offset"], gaps.middle + 2);
    assert_eq!(failure(cluster, "topic alter ledger --retention-age 1min").1["records_stored"], 5);
    until("the plan counts the records", || {
        json(cluster, "topic delete ledger")["effect"].to_string().contains(" 5 records").then_some(())
    });
}

fn the_console_pages_across_the_gaps(cluster: &Cluster, gaps: Gaps) {
    http::wait_for_topic(cluster, TOPIC);
    let listed = |query: &str| -> Vec<u64> {
        let page = http::get(cluster, &format!("/topics/default/ledger/messages{query}"));
        assert!(page.starts_with("HTTP/1.1 200") && !page.contains("Newer</a>"), "{page}");
        let links = page.split(">0 @ ").skip(1);
        links.map(|rest| rest.split('<').next().and_then(|offset| offset.parse().ok()).expect("an offset")).collect()
    };
    assert_eq!(listed(""), gaps.offsets());
    assert_eq!(listed("?by=offset&at=3"), gaps.offsets()[3..]);
    assert!(http::get(cluster, "/topics/default/ledger/0/3").contains("gap"));
}

fn a_group_has_no_lag_in_a_gap(cluster: &Cluster, gaps: Gaps) {
    let assert_lag = |expected: u64| {
        let progress = json(cluster, "group describe audit")["partitions"][0].take();
        assert_eq!(progress["lag"], expected, "{progress}");
        let is_current = |line: &str| {
            line.starts_with("quorate_group_lag_records{")
                && line.contains("group=\"audit\"")
                && line.ends_with(&format!(" {expected}"))
        };
        until("the lag is exported", || {
            (1..=3).any(|node| scrape(cluster.ports().node_metrics(node)).lines().any(is_current)).then_some(())
        });
        progress["offset"].as_u64()
    };
    assert_eq!(consume(cluster, "--group audit --count 2"), gaps.offsets()[..2]);
    assert_lag(3);
    assert_eq!(consume(cluster, "--group audit --until end"), gaps.offsets()[2..]);
    assert_eq!(assert_lag(0), Some(gaps.end));
    let reset = |to: u64| {
        let command = format!("group reset audit --topic ledger --to {to}");
        let preview = json(cluster, &command);
        json(cluster, &format!("{command} --plan {}", preview["plan"].as_str().expect("a token")));
        preview["partitions"][0]["redelivered"].as_u64()
    };
    assert_eq!(reset(gaps.middle + 2), Some(0));
    assert_lag(0);
    assert_eq!(reset(1), Some(4));
}

fn a_new_replica_and_a_restart_keep_the_gaps(cluster: &mut Cluster, gaps: Gaps) {
    pipe(cluster.command().args(["produce", TOPIC]), b"f\n").ok();
    let follower = follower(cluster);
    json(cluster, &format!("replica replace ledger/0 --on {follower} --wait"));
    restart(cluster);
    hand_off(cluster, follower);
    assert_eq!(consume(cluster, "--from=-2 --until end"), [gaps.middle + 1, gaps.end]);
    wait_for_upload(cluster, gaps.end + 1, gaps.end);
    json(cluster, "verify ledger");
    assert_eq!(json(cluster, "verify ledger --remote")["partitions"][0]["to_offset"], gaps.end + 1);
}

fn retention_passes_the_gaps(cluster: &Cluster, gaps: Gaps) {
    let more = gaps.end + 1..gaps.end + 21;
    publish(cluster, more.clone());
    let alter = "topic alter ledger --retention-bytes 1MiB";
    let (_, preview) = failure(cluster, alter);
    json(cluster, &format!("{alter} --plan {}", preview["plan"].as_str().expect("a token")));
    wait_for(cluster, "the trim", |partition| partition["low_watermark"].as_u64() > Some(gaps.end));
    assert_eq!(consume(cluster, "--until end").last(), Some(&(more.end - 1)));
    // The group is at offset 1, behind both gaps.
    let progress = json(cluster, "group describe audit")["partitions"][0].take();
    let [lag, deleted] = ["lag", "deleted_unread"].map(|field| progress[field].as_u64().expect("a count"));
    assert!(lag + deleted == 25 && deleted >= 5, "{progress}");
}
