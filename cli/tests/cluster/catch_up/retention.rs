//! Continues the catch-up test, whose topic holds 16 MB: old records are deleted, and the topic is deleted and
//! restored.

use std::path::{Path, PathBuf};

use quorate_chaos::cluster::Cluster;
use serde_json::Value;

use super::{describe, publish, BEFORE, MISSED, TOPIC};
use crate::common::{pipe, quorate, until};

/// More than the 4 MiB retention limit, so that the old rows are deleted.
const MORE: usize = 6_000;
/// The earlier rows are all in one segment, which is larger than this.
const OLD_BYTES: u64 = 16 << 20;

pub fn json(cluster: &Cluster, args: &[&str]) -> Value {
    quorate(cluster, &[args, &["--output", "json"]].concat()).ok().json()
}

fn refused(cluster: &Cluster, args: &[&str]) -> Value {
    let done = quorate(cluster, &[args, &["--output", "json"]].concat());
    assert_ne!(done.code(), 0, "{}", done.text());
    done.json()["error"].clone()
}

/// Offset and value of the first `count` records.
fn first(cluster: &Cluster, count: usize) -> Vec<(u64, String)> {
    let count = count.to_string();
    let args = ["consume", TOPIC, "--from", "earliest", "--count", &count, "--timeout", "60s", "--format", "%o %v"];
    let text = quorate(cluster, &args).ok().text();
    let parse = |line: &str| {
        let (offset, value) = line.split_once(' ').expect("two parts");
        (offset.parse().expect("an offset"), value.to_owned())
    };
    text.lines().map(parse).collect()
}

/// The segments of each data node, with their lengths.
fn segments(cluster: &Cluster) -> [Vec<(PathBuf, u64)>; 3] {
    fn below(dir: &Path) -> Vec<(PathBuf, u64)> {
        let entries = std::fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok).map(|entry| entry.path());
        let found = entries.flat_map(|path| {
            if path.is_dir() {
                return below(&path);
            }
            let length = std::fs::metadata(&path).map_or(0, |found| found.len());
            vec![(path, length)]
        });
        found.filter(|(path, _)| path.extension().is_some_and(|found| found == "segment")).collect()
    }
    [1, 2, 3].map(|id| below(&cluster.files().data(&format!("node-{id}"))))
}

pub fn retention_deletes_records_but_keeps_their_keys(cluster: &Cluster) {
    let old = |(_, length): &&(PathBuf, u64)| *length > OLD_BYTES;
    assert!(segments(cluster).iter().all(|node| node.iter().any(|segment| old(&segment))), "one on every node");
    assert!(refused(cluster, &["topic", "alter", TOPIC, "--retention-bytes", "4KiB"])["message"]
        .as_str()
        .is_some_and(|text| text.contains("1048576")));
    let alter = ["topic", "alter", TOPIC, "--retention-bytes", "4MiB", "--output", "json"];
    let preview = quorate(cluster, &alter).json();
    let plan = preview["plan"].as_str().expect("the change deletes records");
    let altered = quorate(cluster, &[&alter[..], &["--plan", plan]].concat()).ok().json();
    assert_eq!((&altered["retention_bytes"], &altered["retention_age_ms"]), (&(4 << 20).into(), &Value::Null));
    let oldest = until("the oldest record is reported", || describe(cluster)["oldest_record_us"].as_i64());
    // The active segment is too large for the new limit, so it is sealed and gets an index file.
    until("the old segment is closed on every node", || {
        let closed = |(path, _): &(PathBuf, u64)| path.with_extension("index").exists();
        segments(cluster).iter().all(|node| node.iter().filter(old).all(closed)).then_some(())
    });
    // It is deleted once enough newer data exists.
    publish(cluster, BEFORE + MISSED, BEFORE + MISSED + MORE);
    until("the old records are gone, and their files on every node", || {
        let now = describe(cluster);
        let gone = now["low_watermark"].as_u64() > Some(0) && now["oldest_record_us"].as_i64() > Some(oldest);
        (gone && segments(cluster).iter().all(|node| node.iter().filter(old).count() == 0)).then_some(())
    });

    let low = until("the low watermark is stable", || {
        let low = describe(cluster)["low_watermark"].as_u64()?;
        (first(cluster, 1)[0].0 == low).then_some(low)
    });
    let gone = refused(cluster, &["consume", TOPIC, "--from", "0", "--count", "1", "--timeout", "60s"]);
    assert_eq!(gone["reason"], "OFFSET_OUT_OF_RANGE");
    assert!(gone["message"].as_str().is_some_and(|text| text.contains(&low.to_string())), "{gone}, earliest {low}");
    // The records are deleted, but their keys still detect duplicates.
    let rows: String = (0..BEFORE).map(|n| super::row(n) + "\n").collect();
    let args = ["produce", TOPIC, "--format", "csv", "--key-field", "1", "--idempotency-field", "1"];
    let again = pipe(cluster.command().args(args).args(["--output", "json"]), rows.as_bytes()).ok().json();
    assert_eq!((&again["committed"], &again["duplicates"]), (&BEFORE.into(), &BEFORE.into()));
}

/// Publishes one row per number, with that number as its idempotency key.
fn publish_keyed(cluster: &Cluster, topic: &str, numbers: std::ops::Range<u32>) -> Value {
    let rows: String = numbers.map(|n| format!("{n},x\n")).collect();
    let args = ["produce", topic, "--format", "csv", "--idempotency-field", "1", "--output", "json"];
    pipe(cluster.command().args(args), rows.as_bytes()).ok().json()
}

/// The size of the key window (protocol I7), and the limit that `topic create` enforces.
pub fn the_key_window_has_its_configured_size(cluster: &Cluster) {
    let wide = refused(cluster, &["topic", "create", "wide", "--partitions", "300"]);
    assert!(wide["message"].as_str().is_some_and(|text| text.contains("--keys ")), "{wide}");
    let text = quorate(cluster, &["topic", "create", "few", "--keys", "10000"]).ok().text();
    assert!(text.contains("10000 to 100000 per partition"), "{text}");
    assert_eq!(json(cluster, &["topic", "describe", "few"])["keys_memory_bytes"]["max"], 100_000 * (9 + 36));
    // The leader appends the window size to the log soon after its first heartbeats.
    publish_keyed(cluster, "few", 0..100_000);
    until("the oldest keys are forgotten", || {
        let described = json(cluster, &["partition", "describe", "few/0"]);
        let next = described["high_watermark"].as_u64().and_then(|end| u32::try_from(end).ok())?;
        publish_keyed(cluster, "few", next..next + 100);
        (described["key_window_shortened"] == true && described["keys_since_us"].is_i64()).then_some(())
    });
    let end = json(cluster, &["partition", "describe", "few/0"])["high_watermark"].as_u64().expect("published");
    let end = u32::try_from(end).expect("fits in 32 bits");
    assert_eq!(publish_keyed(cluster, "few", end - 10..end)["duplicates"], 10);
    assert_eq!(publish_keyed(cluster, "few", 0..10)["duplicates"], 0, "evicted keys count as new");
}

fn delete(cluster: &Cluster) {
    let preview = json(cluster, &["topic", "delete", TOPIC]);
    assert!(preview["done"] == false && preview["effect"].as_array().is_some_and(|lines| lines.len() > 3), "{preview}");
    assert_eq!(refused(cluster, &["topic", "delete", TOPIC, "--plan", "0000-00"])["reason"], "PLAN_STALE");
    let plan = preview["plan"].as_str().expect("a token");
    assert_eq!(json(cluster, &["topic", "delete", TOPIC, "--plan", plan])["done"], true);
}

pub fn a_deleted_topic_is_separate_from_its_recreation_and_can_be_restored(cluster: &Cluster) {
    let before = first(cluster, 3);
    delete(cluster);
    let read = ["consume", TOPIC, "--from", "earliest", "--count", "1", "--timeout", "20s"];
    assert_eq!(refused(cluster, &read)["reason"], "UNKNOWN_TOPIC");
    let listed = json(cluster, &["topic", "list", "--deleted"]);
    let id = listed["topics"][0]["topic_id"].as_str().expect("it can be restored").to_owned();
    quorate(cluster, &["topic", "create", TOPIC]).ok();
    // The re-created topic has its own keys and offsets.
    publish(cluster, 0, 3);
    assert_eq!(first(cluster, 3), (0..3).map(|n| (n as u64, super::row(n))).collect::<Vec<_>>());
    assert_eq!(refused(cluster, &["topic", "restore", TOPIC])["reason"], "ALREADY_EXISTS");
    delete(cluster);
    let ambiguous = refused(cluster, &["topic", "restore", TOPIC]);
    assert!(ambiguous["message"].as_str().is_some_and(|text| text.contains(&id)), "{ambiguous}");
    json(cluster, &["topic", "restore", TOPIC, "--id", &id]);
    assert_eq!(first(cluster, 3), before, "the restored topic has its records");
    let fresh = 10 * (BEFORE + MISSED);
    publish(cluster, fresh, fresh + 1);
    let audit = json(cluster, &["audit", "show"]);
    let verbs: Vec<&str> =
        audit["records"].as_array().expect("records").iter().filter_map(|r| r["operation"].as_str()).collect();
    let verbs: Vec<&str> =
        verbs.into_iter().filter(|verb| verb.starts_with("topic") && *verb != "topic create").collect();
    assert_eq!(verbs, ["topic alter", "topic delete", "topic delete", "topic restore"]);
}
