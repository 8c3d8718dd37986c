//! Publishes the order file while the leader is killed. Every row arrives once and in order per key, and a second run
//! adds nothing.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_client::admin::ReplicaState;

use crate::common::{cluster, order_file, order_rows, quorate, runtime, split_rows, CommandOutput};

const PRODUCE: [&str; 6] = ["--format", "csv", "--key-field", "3", "--idempotency-field", "{3}:{line}"];

fn consume_all(cluster: &Cluster, count: usize) -> Vec<(u32, u64, Vec<u8>)> {
    let count = count.to_string();
    let args =
        ["consume", "orders", "--from", "earliest", "--count", &count, "--timeout", "60s", "--format", "%p %o %v"];
    let read = quorate(cluster, &args).ok();
    let parse = |line: &[u8]| {
        let mut parts = line.splitn(3, |&b| b == b' ');
        let mut number = || -> u64 {
            std::str::from_utf8(parts.next().expect("a part")).expect("digits").parse().expect("a number")
        };
        let (partition, offset) = (u32::try_from(number()).expect("small"), number());
        (partition, offset, parts.next().expect("a value").to_vec())
    };
    split_rows(&read.stdout).into_iter().map(parse).collect()
}

/// Partitions are read concurrently, so only the order within each is fixed.
fn sorted_by_offset(mut read: Vec<(u32, u64, Vec<u8>)>) -> Vec<(u32, u64, Vec<u8>)> {
    read.sort();
    read
}

fn order_id(row: &[u8]) -> Vec<u8> {
    row.split(|&b| b == b',').nth(2).expect("an order id").to_vec()
}

/// Checks that every row was read once, byte for byte, and in file order for each order ID.
fn check_rows(read: &[(u32, u64, Vec<u8>)]) {
    let rows = split_rows(order_rows());
    assert_eq!(read.len(), rows.len());
    let mut expected: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
    for row in &rows {
        expected.entry(order_id(row)).or_default().push(row.to_vec());
    }
    let mut found: BTreeMap<Vec<u8>, Vec<Vec<u8>>> = BTreeMap::new();
    let mut ends: BTreeMap<u32, u64> = BTreeMap::new();
    for (partition, offset, row) in read {
        let end = ends.entry(*partition).or_default();
        assert_eq!(offset, end, "offsets have no gap and no repeat in partition {partition}");
        *end += 1;
        found.entry(order_id(row)).or_default().push(row.clone());
    }
    assert_eq!(found, expected);
}

#[test]
fn all_rows_arrive_once_and_in_order_across_a_failover() {
    let cluster = cluster();
    let file = order_file(&cluster);
    let file = file.to_str().expect("a path");
    let rows = split_rows(order_rows()).len();

    // Publish 200 rows per second, and kill the leader of partition 0 after a third of the rows.
    let mut args = vec!["produce", "orders", "--file", file, "--rate", "200", "--output", "json"];
    args.extend(PRODUCE);
    let mut command = cluster.command();
    let child = command.args(&args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary runs");
    let killed = runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        loop {
            let topic = client.admin().describe_topic("orders").await.unwrap_or_else(|e| panic!("{e}"));
            let published: u64 = topic.partitions.iter().map(|p| p.high_watermark.get()).sum();
            if published >= rows as u64 / 3 {
                break;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
        let leader = view.leader("orders", 0).await.unwrap_or_else(|e| panic!("{e}"));
        let pid = view.pid("server", leader).await.unwrap_or_else(|e| panic!("{e}"));
        pid.kill().expect("the leader's process");
        leader
    });
    let done = CommandOutput::from(child.wait_with_output().expect("ends")).ok();
    let verdict = done.json();
    assert_eq!(verdict["schema"], "quorate.produce.v1");
    assert_eq!(verdict["rows"], rows, "{}", done.stderr);
    assert_eq!(verdict["committed"], rows);
    assert_eq!(verdict["failed"], 0);
    assert_eq!(verdict["unresolved"], 0);
    let first = consume_all(&cluster, rows);
    check_rows(&first);

    // The failover is recorded with its phases.
    let slo = quorate(&cluster, &["slo", "--output", "json"]).ok().json();
    let failovers = slo["failovers"].as_array().expect("a list").clone();
    let of_orders: Vec<_> =
        failovers.iter().filter(|f| f["topic"].as_str().is_some_and(|t| t.ends_with("orders"))).collect();
    assert!(of_orders.iter().any(|f| f["old_leader_id"] == killed), "{slo}");
    assert!(of_orders.iter().all(|f| !f["phases"].as_array().expect("phases").is_empty()), "{slo}");

    // The same run again: nothing is added, everything is a duplicate.
    let mut args = vec!["produce", "orders", "--file", file, "--output", "json"];
    args.extend(PRODUCE);
    let again = quorate(&cluster, &args).ok().json();
    assert_eq!(again["committed"], rows);
    assert_eq!(again["duplicates"], rows);
    assert!(sorted_by_offset(consume_all(&cluster, rows)) == sorted_by_offset(first.clone()), "the log changed");
    // Use linearizable end offsets, because `topic describe` may be 500 ms behind.
    let ends: u64 = runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let ends = quorate_chaos::audit::end_offsets(&client, "orders").await.unwrap_or_else(|e| panic!("{e}"));
        ends.iter().map(|(_, end)| end.0).sum()
    });
    assert_eq!(ends, rows as u64, "nothing was added");

    // The text summary, and the original offsets in the receipts.
    let mut args = vec!["produce", "orders", "--file", file];
    args.extend(PRODUCE);
    let text = quorate(&cluster, &args).ok().text();
    assert_eq!(text.lines().count(), 1, "one line: {text}");
    for word in [format!("{rows} rows"), format!("{rows} committed"), format!("{rows} duplicates")] {
        assert!(text.contains(&word), "{word} is missing: {text}");
    }
    duplicates_name_their_originals(&cluster, &first);
    consume_exits_when_its_pipe_closes(&cluster);
    consume_starts_at_a_time(&cluster, rows);
    a_restarted_node_is_a_follower_again(&cluster, killed);
}

/// Like `consume … | head -1`: the consumer must notice the closed pipe although no further record arrives.
fn consume_exits_when_its_pipe_closes(cluster: &Cluster) {
    let mut command = cluster.command();
    let mut reader =
        command.args(["consume", "orders", "--from", "earliest"]).stdout(Stdio::piped()).spawn().expect("runs");
    let mut text = BufReader::new(reader.stdout.take().expect("piped"));
    for _ in split_rows(order_rows()) {
        assert!(text.read_until(b'\n', &mut Vec::new()).expect("readable") > 0, "the consumer exited early");
    }
    assert!(reader.try_wait().expect("our child").is_none(), "the consumer waits for more records");
    drop(text);
    assert!(reader.wait().expect("our child").success());
}

/// Offsets and times of partition 0 from `from` on.
fn times(cluster: &Cluster, from: &str, count: usize) -> Vec<(u64, String)> {
    let (count, timeout) = (count.to_string(), "60s");
    let args = ["consume", "orders", "--partition", "0", "--from", from, "--count", &count, "--timeout", timeout];
    let text = quorate(cluster, &[&args[..], &["--format", "%o %T"]].concat()).ok().text();
    let parse = |line: &str| {
        let (offset, time) = line.split_once(' ').expect("two parts");
        (offset.parse().expect("an offset"), time.to_owned())
    };
    text.lines().map(parse).collect()
}

/// `--from TIME` starts at the first record whose log time is at or after that time.
fn consume_starts_at_a_time(cluster: &Cluster, rows: usize) {
    let end = runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let ends = quorate_chaos::audit::end_offsets(&client, "orders").await.unwrap_or_else(|e| panic!("{e}"));
        ends.into_iter().find(|(partition, _)| partition.0 == 0).map_or(0, |(_, end)| end.0)
    });
    let all = times(cluster, "earliest", usize::try_from(end).expect("few"));
    assert!(all.len() > rows / 10 && all.first().map(|(_, time)| time) < all.last().map(|(_, time)| time));
    for (_, time) in all.iter().step_by(all.len() / 7) {
        let right = all.iter().find(|(_, other)| other >= time).expect("itself at the latest");
        assert_eq!(&times(cluster, time, 1)[0], right, "from {time}");
    }
    // A time before all records, and a time in the future.
    assert_eq!(times(cluster, "2h", 1)[0], all[0]);
    let args = ["consume", "orders", "--from", "2999-01-01T00:00:00Z", "--until", "end"];
    assert_eq!(quorate(cluster, &args).ok().text(), "");
}

fn duplicates_name_their_originals(cluster: &Cluster, first: &[(u32, u64, Vec<u8>)]) {
    let rows = split_rows(order_rows());
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let producer = client.producer("orders").build().await.unwrap_or_else(|e| panic!("{e}"));
        for (line, row) in rows.iter().enumerate() {
            let key = order_id(row);
            let mut identity = key.clone();
            identity.extend_from_slice(format!(":{}", line + 1).as_bytes());
            let record = quorate_client::Record::new(row.to_vec()).key(key).idempotency_key(identity);
            let pending = producer.send(record).await.unwrap_or_else(|e| panic!("{e}"));
            let receipt = pending.await.unwrap_or_else(|e| panic!("{e}"));
            let original = receipt.duplicate_of.expect("a duplicate");
            let place = first.iter().find(|(p, o, _)| (*p, *o) == (receipt.partition.0, original.0));
            assert_eq!(place.map(|(_, _, found)| found.as_slice()), Some(*row), "line {}", line + 1);
        }
    });
}

fn a_restarted_node_is_a_follower_again(cluster: &Cluster, node: u64) {
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        let description = view.wait_healthy("orders", 0).await.unwrap_or_else(|e| panic!("{e}"));
        let replica = description.replicas.iter().find(|r| r.node.get() == node).expect("it still hosts its replica");
        assert_eq!(replica.state, ReplicaState::Follower, "its supervisor started it again: {description:?}");
    });
}

#[test]
fn a_reused_key_with_another_payload_is_a_conflict() {
    let cluster = cluster();
    let file = cluster.files().root.join("conflict.csv");
    std::fs::write(&file, "1,a\n1,b\n2,c").expect("writes");
    let file = file.to_str().expect("a path");
    let args = ["produce", "orders", "--file", file, "--format", "csv", "--key-field", "1", "--idempotency-field", "1"];
    let done = quorate(&cluster, &args);
    assert_eq!(done.code(), 1);
    assert!(done.stderr.contains("line 2") && done.stderr.contains("KEY_CONFLICT"), "{}", done.stderr);
    assert!(done.text().contains("3 rows, 2 committed"), "{}", done.text());
    // A row without its key column is not published; the others are.
    let file = cluster.files().root.join("short.csv");
    std::fs::write(&file, "a,1\nb\nc,3\n").expect("writes");
    let file = file.to_str().expect("a path");
    let done = quorate(&cluster, &["produce", "orders", "--file", file, "--format", "csv", "--key-field", "2"]);
    assert_eq!(done.code(), 1);
    assert!(done.stderr.contains("line 2") && done.stderr.contains("no column 2"), "{}", done.stderr);
    assert!(done.text().contains("3 rows, 2 committed"), "{}", done.text());
    output_forms_are_as_documented(&cluster);
}

fn output_forms_are_as_documented(cluster: &Cluster) {
    let nodes = quorate(cluster, &["node", "list", "--output", "json"]).ok().json();
    let list = nodes["nodes"].as_array().expect("a list");
    assert_eq!(list.len(), 6, "{nodes}");
    for node in list {
        for field in ["name", "id", "role", "address", "pid", "incarnation", "health", "leaders", "replicas", "version"]
        {
            assert!(!node[field].is_null(), "{field} is missing: {node}");
        }
        assert!(std::path::Path::new(&format!("/proc/{}", node["pid"])).exists(), "{node}");
    }
    // The observers list their clients and versions, which include this command.
    let own =
        |of: &serde_json::Value| of["client_ids"].as_array().is_some_and(|ids| ids.contains(&"quorate-cli".into()));
    let clients = nodes["clients"].as_array().expect("a list").iter().find(|of| own(of)).expect("this command");
    assert_eq!((&clients["version"], &clients["protocol_version"]), (&env!("CARGO_PKG_VERSION").into(), &1.into()));
    let partition = quorate(cluster, &["partition", "describe", "orders/0", "--output", "json"]).ok().json();
    for field in [
        "topic",
        "partition",
        "raft_group_id",
        "leader",
        "epoch",
        "term",
        "replicas",
        "lease_remaining_ms",
        "high_watermark",
        "digest",
    ] {
        assert!(partition.get(field).is_some(), "{field} is missing: {partition}");
    }
    let leader = partition["leader"].as_str().expect("a name");
    assert!(list.iter().any(|node| node["name"] == leader), "the leader is given by its node's name");
    assert_eq!(partition["replicas"].as_array().map(Vec::len), Some(3));
    for args in [
        &["node", "list"][..],
        &["topic", "list"],
        &["topic", "describe", "orders"],
        &["partition", "describe", "orders/1"],
    ] {
        let text = quorate(cluster, args).ok().text();
        assert!(text.lines().all(|line| line.chars().count() <= 80), "80 columns: {text}");
    }
    quorate(cluster, &["topic", "create", "payments", "--partitions", "2"]).ok();
    let twice = quorate(cluster, &["topic", "create", "payments", "--partitions", "2", "--output", "json"]);
    assert_eq!((twice.code(), &twice.json()["error"]["reason"]), (1, &"ALREADY_EXISTS".into()));
    let topics = quorate(cluster, &["topic", "list", "--output", "json"]).ok().json();
    assert_eq!(topics["topics"].as_array().map(Vec::len), Some(2));
    let nowhere = quorate(cluster, &["consume", "nothing", "--count", "1", "--timeout", "20s", "--output", "json"]);
    assert_eq!((nowhere.code(), &nowhere.json()["error"]["reason"]), (1, &"UNKNOWN_TOPIC".into()));
}
