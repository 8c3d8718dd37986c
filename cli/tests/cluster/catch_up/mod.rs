//! A node catches up by snapshot, and readers catch up from segments. The same cluster then tests retention, topic
//! deletion and clock jumps.

mod clock_jumps;
mod retention;

use std::time::Duration;

use quorate_chaos::cluster::process::Signal;
use quorate_chaos::cluster::Cluster;
use quorate_chaos::measure::metrics::sample;
use serde_json::Value;

use crate::common::{cluster, describe_partition, kill_nodes, pipe, quorate, scrape, until, wait_for_partition};

const TOPIC: &str = "away";
const PARTITION: &str = "away/0";
/// More than a partition's checkpoint bound (8 MiB) and the log kept for followers (4 MiB) together.
const MISSED: usize = 16_000;
/// The leader keeps its whole log for a follower until this long after its last message.
const LOG_RETAINED_FOR: Duration = Duration::from_secs(60);
const BEFORE: usize = 50;

fn row(n: usize) -> String {
    format!("{n:07},{}", "payment ".repeat(128))
}

fn publish(cluster: &Cluster, from: usize, to: usize) {
    let rows: String = (from..to).map(|n| row(n) + "\n").collect();
    let args = ["produce", TOPIC, "--format", "csv", "--key-field", "1", "--idempotency-field", "1"];
    let mut command = cluster.command();
    let done = pipe(command.args(args).args(["--output", "json"]), rows.as_bytes()).ok().json();
    assert_eq!(done["committed"], to - from, "{done}");
}

fn describe(cluster: &Cluster) -> Value {
    describe_partition(cluster, PARTITION)
}

fn replica(partition: &Value, id: u64) -> &Value {
    let replicas = partition["replicas"].as_array().map(Vec::as_slice).unwrap_or_default();
    replicas.iter().find(|r| r["node_id"] == id).unwrap_or(&Value::Null)
}

/// A target is refused for 30 s after its last fault (protocol H1), so this retries.
fn hand_off(cluster: &Cluster, to: &str) {
    until("the handoff", || {
        let done = quorate(cluster, &["leader", "handoff", PARTITION, "--to", to, "--no-pin"]);
        assert!(done.code() == 0 || done.stderr.contains("fault"), "{}", done.stderr);
        done.status.success().then_some(()).ok_or(done.stderr)
    });
}

#[test]
#[ignore = "long: waits for retention and clock jumps"]
fn a_node_far_behind_catches_up_by_snapshot_and_can_lead() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", TOPIC, "--partitions", "1"]).ok();
    publish(&cluster, 0, BEFORE);
    let led =
        wait_for_partition(&cluster, PARTITION, "a leader", |p| !p["leader"].is_null() && p["authoritative"] == true);
    let victim = (1..=3).find(|id| replica(&led, *id)["state"] == "follower").expect("a follower");
    let name = format!("node-{victim}");
    kill_nodes(&cluster, &[victim]);
    std::thread::sleep(LOG_RETAINED_FOR);
    publish(&cluster, BEFORE, BEFORE + MISSED);
    let behind =
        wait_for_partition(&cluster, PARTITION, "the node is reported down", |p| replica(p, victim)["state"] == "down");
    assert!(!behind["leader"].is_null(), "two replicas keep a leader: {behind}");

    cluster.dev_pid().expect("runs").signal(Signal::CONT).expect("our child");
    wait_for_partition(&cluster, PARTITION, "a caught-up follower", |p| {
        let last = p["replicas"].as_array().into_iter().flatten().filter_map(|r| r["last_index"].as_u64()).max();
        let back = replica(p, victim);
        back["state"] == "follower"
            && back["lag"] == 0
            && back["last_index"].as_u64() == last
            && p["authoritative"] == true
    });
    let page = scrape(cluster.ports().node_metrics(victim));
    assert_eq!(sample(&page, "quorate_snapshots_installed_total"), Some(1.0), "not from the log: {page}");
    let output = std::fs::read_to_string(cluster.files().log(&name)).unwrap_or_default();
    assert!(output.contains("snapshot installed"), "the event is logged: {output}");

    hand_off(&cluster, &name);
    let now = wait_for_partition(&cluster, PARTITION, "the node becomes the leader", |p| p["leader"] == name.as_str());
    assert_eq!(replica(&now, victim)["state"], "leader", "{now}");
    let count = (BEFORE + MISSED).to_string();
    let read = quorate(&cluster, &["consume", TOPIC, "--from", "earliest", "--count", &count, "--timeout", "60s"]).ok();
    let mut rows: Vec<String> = read.text().lines().map(str::to_owned).collect();
    rows.sort_unstable();
    let wanted: Vec<String> = (0..BEFORE + MISSED).map(row).collect();
    assert!(rows == wanted, "{} rows read, {} wanted, each once and byte for byte", rows.len(), wanted.len());
    // The following checks reuse this cluster and its 16 MB of records.
    retention::retention_deletes_records_but_keeps_their_keys(&cluster);
    retention::a_deleted_topic_is_separate_from_its_recreation_and_can_be_restored(&cluster);
    retention::the_key_window_has_its_configured_size(&cluster);
    a_backlog_is_read_during_publishing(&cluster);
    all_replicas_are_identical(&cluster);
    clock_jumps::restart_observers_with_fake_clocks(&mut cluster);
    clock_jumps::clock_jumps_pause_expiry_until_accepted(&cluster);
    clock_jumps::records_expire_by_age(&cluster);
    clock_jumps::a_deleted_topic_is_purged(&cluster);
    clock_jumps::a_clock_jump_during_a_full_outage_is_detected(&mut cluster);
    clock_jumps::a_jump_accepted_while_nodes_are_down_deletes_nothing(&mut cluster);
}

/// One replica was restored from a snapshot and old records were deleted. The rest is identical on all three disks.
fn all_replicas_are_identical(cluster: &Cluster) {
    let found = quorate(cluster, &["verify", "--output", "json"]).ok().json();
    assert_eq!((&found["schema"], &found["identical"]), (&"quorate.verify.v1".into(), &true.into()), "{found}");
    let topic = format!("default/{TOPIC}");
    let partition = found["partitions"].as_array().into_iter().flatten().find(|p| p["topic"] == topic.as_str());
    let partition = partition.unwrap_or_else(|| panic!("{found}"));
    assert!(partition["from_offset"].as_u64() > Some(0), "trimmed: {partition}");
    assert_eq!(partition["compared_to"], partition["to_offset"], "{partition}");
    for replica in partition["replicas"].as_array().expect("three") {
        assert!(replica["digest"] == partition["digest"] && replica["bytes_read"].as_u64() > Some(0), "{partition}");
    }
}

/// Several readers read a backlog that has left the tail cache, while publishing continues.
fn a_backlog_is_read_during_publishing(cluster: &Cluster) {
    let mut args = vec!["bench", "catch-up", "--backlog", "32MiB", "--readers", "3", "--rate", "300", "--seconds", "1"];
    args.extend(["--output", "json"]);
    let waits = |id| sample(&scrape(cluster.ports().node_metrics(id)), "quorate_catch_up_misses_total").unwrap_or(0.0);
    let behind = || (1..=3).map(waits).sum::<f64>();
    let before = behind();
    let report = quorate(cluster, &args).ok().json();
    for fault in ["lost", "duplicate", "reordered", "phantom", "corrupt", "unconfirmed"] {
        assert_eq!(report["audit"][fault], 0, "{fault}: {report}");
    }
    for part in ["baseline_latency_ms", "latency_ms"] {
        assert!(report[part]["p99"].as_f64() > Some(0.0), "{part}: {report}");
    }
    assert!(report["catch_up_mb_s"].as_f64() > Some(0.0), "{report}");
    assert!(behind() > before, "from the segments, not from the tail cache: {report}");
}
