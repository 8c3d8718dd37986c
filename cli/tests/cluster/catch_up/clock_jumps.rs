//! Continues the catch-up test: the observers' wall clocks jump (protocol W5), records expire by age, and a deleted
//! topic is purged. The host's clock is not changed; the observers read an offset from a file.

use std::time::{Duration, Instant};

use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_client::Record;
use quorate_proto::time::LogTime;
use serde_json::Value;

use super::retention::json;
use crate::common::{pipe, quorate, runtime, scrape, until};
use quorate_chaos::measure::metrics::sample;

const TOPIC: &str = "clocks";
const BUSY: &str = "busy";
const ROWS: usize = 40;
const HOUR: i64 = 3_600;
/// Retention is checked every 10 s, so any deletion would have happened within this time.
const RETENTION_CHECK_TIME: Duration = Duration::from_secs(12);

/// Offsets the wall clocks of all observers by `seconds`.
fn set_clocks(cluster: &Cluster, seconds: i64) {
    let (file, temporary) = (cluster.files().root.join("wall-clock"), cluster.files().root.join("wall-clock.new"));
    // Write atomically, because a partial number would be a different offset.
    std::fs::write(&temporary, seconds.to_string())
        .and_then(|()| std::fs::rename(&temporary, &file))
        .expect("writable");
}

fn clock_offset(cluster: &Cluster) -> i64 {
    std::fs::read_to_string(cluster.files().root.join("wall-clock")).expect("set").parse().expect("seconds")
}

/// Restarts each observer with a clock that the test controls, and with a 3 s retention of deleted topics.
pub fn restart_observers_with_fake_clocks(cluster: &mut Cluster) {
    set_clocks(cluster, 0);
    let file = cluster.files().root.join("wall-clock");
    for id in 1..=3 {
        let old = runtime().block_on(async {
            let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
            ClusterView::new(&client).pid("observer", id).await.unwrap_or_else(|e| panic!("{e}"))
        });
        old.kill().expect("an observer");
        until("the observer to exit", || (!old.is_alive()).then_some(()));
        let path = cluster.files().config(&format!("observer-{id}"));
        let text = std::fs::read_to_string(&path).expect("a configuration");
        let more = format!("drill_wall_clock_file = \"{}\"\ndeleted_topic_retention_s = 3\n", file.display());
        std::fs::write(&path, more + &text).expect("writable");
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
        until("the observer to be back", || {
            let nodes = quorate(cluster, &["node", "list", "--output", "json"]).json();
            let back = |n: &Value| n["role"] == "observer" && n["health"] == "up" && n["pid"] != old.0;
            let observers = nodes["nodes"].as_array()?.iter().filter(|n| back(n)).count();
            (observers == 3 && describe(cluster, "away")["authoritative"] == true).then_some(())
        });
    }
}

fn start(cluster: &mut Cluster, kind: &str) {
    (1..=3).for_each(|id| cluster.start_process(kind, id).unwrap_or_else(|e| panic!("{e}")));
}

fn wait_for_all_nodes(cluster: &Cluster) {
    until("every node to be back", || {
        let listed = quorate(cluster, &["node", "list", "--output", "json"]);
        let nodes: Value = serde_json::from_str(&listed.text()).ok()?;
        let up = nodes["nodes"].as_array()?.iter().filter(|node| node["health"] == "up").count();
        (up == 6 && nodes["authoritative"] == true).then_some(())
    });
}

/// Waits until the observers report the time of their clocks, and accepts it.
fn accept_time(cluster: &Cluster) {
    let plan = until("the observers to show the time that was set", || {
        let output = quorate(cluster, &["cluster", "accept-time", "--output", "json"]);
        let preview: Value = serde_json::from_str(&output.text()).ok()?;
        let ahead = preview["cluster_time_us"].as_i64()? / 1_000_000 - unix_seconds().cast_signed();
        preview["plan"].as_str().filter(|_| (ahead - clock_offset(cluster)).abs() < 60).map(str::to_owned)
    });
    assert_eq!(json(cluster, &["cluster", "accept-time", "--plan", &plan])["done"], true);
}

fn describe(cluster: &Cluster, topic: &str) -> Value {
    quorate(cluster, &["partition", "describe", &format!("{topic}/0"), "--output", "json"]).json()
}

/// Returns the numbers of committed and of duplicate rows.
fn publish(cluster: &Cluster, topic: &str, from: usize, to: usize) -> (Value, Value) {
    let rows: String = (from..to).map(|n| format!("{n},payment\n")).collect();
    let args =
        ["produce", topic, "--format", "csv", "--key-field", "1", "--idempotency-field", "1", "--output", "json"];
    let done = pipe(cluster.command().args(args), rows.as_bytes()).ok().json();
    (done["committed"].clone(), done["duplicates"].clone())
}

fn unix_seconds() -> u64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970").as_secs()
}

/// The alarm of `docs/runbooks/clock-jump.md`.
fn expiry_paused(cluster: &Cluster) -> [bool; 3] {
    [1, 2, 3].map(|id| sample(&scrape(cluster.ports().node_metrics(id)), "quorate_expiry_paused") > Some(0.0))
}

/// The low watermark from the leader's last report.
fn low(cluster: &Cluster, topic: &str) -> Option<u64> {
    describe(cluster, topic)["low_watermark"].as_u64()
}

/// Log time continues as before, and nothing expires, until an operator accepts the new time.
pub fn clock_jumps_pause_expiry_until_accepted(cluster: &Cluster) {
    // Records that are too old after each step, and a topic that is used all the time.
    quorate(cluster, &["topic", "create", TOPIC, "--retention-age", "1min", "--retention-bytes", "1GiB"]).ok();
    quorate(cluster, &["topic", "create", BUSY]).ok();
    assert_eq!(publish(cluster, TOPIC, 0, ROWS), (ROWS.into(), 0.into()));
    assert_eq!(publish(cluster, BUSY, 0, ROWS), (ROWS.into(), 0.into()));
    assert_eq!(expiry_paused(cluster), [false; 3]);
    let runtime = runtime();
    let producer = runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        client.producer(BUSY).build().await.unwrap_or_else(|e| panic!("{e}"))
    });
    let send = || {
        let sent = async { producer.send(Record::new("still here").key("k")).await?.await };
        runtime.block_on(sent).unwrap_or_else(|e| panic!("{e}"))
    };
    // Valid for an hour, by a correct clock.
    let send_soon = || {
        let made = unix_seconds();
        let at = |seconds: u64| LogTime(i64::try_from(made + seconds).expect("fits") * 1_000_000);
        let record = Record::new("soon").key("k").idempotency_key(made.to_string()).key_created_at(at(0));
        let sent = async { producer.send(record.not_after(at(3_600))).await?.await };
        let receipt = runtime.block_on(sent).unwrap_or_else(|e| panic!("{e}"));
        let skew = receipt.log_time.0 / 1_000_000 - i64::try_from(made).expect("fits");
        assert!(skew.abs() < 60, "log time is {skew} s off");
    };
    let first = send();
    send_soon();
    let mut off = 0;
    for step in [25 * HOUR, -26 * HOUR, 8 * 24 * HOUR] {
        off += step;
        set_clocks(cluster, off);
        until("the alarm on every node", || (expiry_paused(cluster) == [true; 3]).then_some(()));
        assert_eq!(publish(cluster, BUSY, 0, ROWS), (ROWS.into(), ROWS.into()), "{step} s: keys stay");
        send_soon();
    }
    let stepped = Instant::now();
    while stepped.elapsed() < RETENTION_CHECK_TIME {
        publish(cluster, BUSY, 0, ROWS);
    }
    assert_eq!((low(cluster, TOPIC), expiry_paused(cluster)), (Some(0), [true; 3]), "no record was deleted");

    let preview = json(cluster, &["cluster", "accept-time"]);
    let now = unix_seconds();
    let ahead = preview["cluster_time_us"].as_i64().expect("a time") / 1_000_000 - now.cast_signed();
    assert!((ahead - off).abs() < 60, "{ahead} s ahead, set by {off} s: {preview}");
    assert_eq!((&preview["done"], expiry_paused(cluster)), (&false.into(), [true; 3]), "a preview changes nothing");
    let plan = preview["plan"].as_str().expect("a token");
    assert_eq!(json(cluster, &["cluster", "accept-time", "--plan", plan])["done"], true);
    until("the end of the alarm", || (expiry_paused(cluster) == [false; 3]).then_some(()));
    // The same producer continues, whether or not its state has expired.
    assert!(send().offset > first.offset);
}

/// A step below the clock-jump threshold is applied without an alarm.
pub fn records_expire_by_age(cluster: &Cluster) {
    set_clocks(cluster, clock_offset(cluster) + 240);
    until("records older than a minute to expire", || (low(cluster, TOPIC) == Some(ROWS as u64)).then_some(()));
    assert_eq!(expiry_paused(cluster), [false; 3]);
    assert_eq!(publish(cluster, TOPIC, 0, ROWS), (ROWS.into(), ROWS.into()), "their keys are remembered");
}

pub fn a_deleted_topic_is_purged(cluster: &Cluster) {
    let group = describe(cluster, TOPIC)["raft_group_id"].as_u64().expect("a group").to_string();
    let folder = |id| cluster.files().data(&format!("node-{id}")).join("partitions").join(&group);
    let folders = || [1, 2, 3].map(|id| folder(id).exists());
    assert_eq!(folders(), [true; 3]);
    let plan = json(cluster, &["topic", "delete", TOPIC])["plan"].as_str().expect("a token").to_owned();
    json(cluster, &["topic", "delete", TOPIC, "--plan", &plan]);
    until("its data to be gone on every node", || (folders() == [false; 3]).then_some(()));
    let restored = quorate(cluster, &["topic", "restore", TOPIC, "--output", "json"]);
    assert_eq!(restored.json()["error"]["reason"], "UNKNOWN_TOPIC");
    assert!(describe(cluster, BUSY)["leader"].is_string(), "other topics are unaffected");
}

/// No running process sees this step. The processes detect it by comparing with their stored time.
pub fn a_clock_jump_during_a_full_outage_is_detected(cluster: &mut Cluster) {
    const NEW: &str = "made-since";
    let off = clock_offset(cluster);
    cluster.kill_all();
    set_clocks(cluster, off + 8 * 24 * HOUR);
    start(cluster, "observer");
    start(cluster, "server");
    wait_for_all_nodes(cluster);
    assert_eq!(publish(cluster, BUSY, 0, ROWS), (ROWS.into(), ROWS.into()), "keys stay");
    until("the alarm on every node", || (expiry_paused(cluster) == [true; 3]).then_some(()));
    quorate(cluster, &["topic", "create", NEW]).ok();
    for topic in [BUSY, NEW] {
        let sent = runtime().block_on(async {
            let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
            let producer = client.producer(topic).build().await.unwrap_or_else(|e| panic!("{e}"));
            producer.send(Record::new("when").key("k")).await?.await
        });
        let stamped = sent.unwrap_or_else(|e| panic!("{e}")).log_time.0 / 1_000_000;
        let skew = stamped - unix_seconds().cast_signed() - off;
        assert!(skew.abs() < 60, "log time of {topic} is {skew} s off");
    }
}

/// No partition log records this step, so each partition must detect that it missed one.
pub fn a_jump_accepted_while_nodes_are_down_deletes_nothing(cluster: &mut Cluster) {
    const DAY: &str = "kept-for-a-day";
    quorate(cluster, &["topic", "create", DAY, "--retention-age", "24h", "--retention-bytes", "1GiB"]).ok();
    publish(cluster, DAY, 0, ROWS);
    accept_time(cluster);
    until("the end of the alarm", || (expiry_paused(cluster) == [false; 3]).then_some(()));
    cluster.kill_all();
    set_clocks(cluster, clock_offset(cluster) + 8 * 24 * HOUR);
    start(cluster, "observer");
    accept_time(cluster);
    start(cluster, "server");
    wait_for_all_nodes(cluster);
    let back = Instant::now();
    while back.elapsed() < RETENTION_CHECK_TIME {
        publish(cluster, BUSY, 0, ROWS);
    }
    assert_eq!(publish(cluster, DAY, 0, ROWS), (ROWS.into(), ROWS.into()), "keys stay");
    assert_eq!(low(cluster, DAY), Some(0), "no record was deleted");
    until("the end of the alarm", || (expiry_paused(cluster) == [false; 3]).then_some(()));
}
