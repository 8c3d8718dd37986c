//! A cluster with a `file://` store, and a tiered topic whose records can be checked by their offsets.

use std::ops::Range;
use std::path::{Path, PathBuf};

use quorate_chaos::cluster::Cluster;
use quorate_client::Record;
use quorate_ops::dev_layout::NODES;
use serde_json::Value;

use crate::common::{quorate, runtime, until};

pub const TOPIC: &str = "ledger";
/// Each record fills a segment of the smallest size.
pub const RECORD_BYTES: usize = 64 << 10;

/// Restarts the cluster with this store, short intervals, and these further settings for its data nodes.
pub fn with_store(mut cluster: Cluster, store: &Path, settings: &str) -> Cluster {
    let url = url(store);
    let sweeps = if settings.contains("sweep_interval") { "" } else { "object_store_sweep_interval_s = 2" };
    let node = format!("object_store_url = \"{url}\"\nupload_interval_s = 1\n{sweeps}\n{settings}");
    cluster.kill_all();
    for id in 1..=NODES {
        for (name, lines) in [("node", node.as_str()), ("observer", "deleted_topic_retention_s = 1")] {
            let path = cluster.files().config(&format!("{name}-{id}"));
            let text = std::fs::read_to_string(&path).expect("a configuration");
            std::fs::write(&path, format!("{lines}\n{text}")).expect("writable");
        }
    }
    restart(&mut cluster);
    cluster
}

pub fn restart(cluster: &mut Cluster) {
    cluster.kill_all();
    for (kind, id) in (1..=NODES).flat_map(|id| [("observer", id), ("server", id)]) {
        cluster.start_process(kind, id).unwrap_or_else(|e| panic!("{e}"));
    }
    until("all nodes are up and all partitions are served", || {
        let health = quorate(cluster, &["cluster", "health", "--output", "json"]).json();
        let is_about_the_store = |problem: &Value| problem.to_string().contains("tiered storage");
        (health["status"] != "unavailable" && health["problems"].as_array()?.iter().all(is_about_the_store))
            .then_some(())
    });
}

pub fn url(store: &Path) -> String {
    format!("file://{}", store.display())
}

/// Runs a command, given as one line, and returns its JSON output.
#[track_caller]
pub fn json(cluster: &Cluster, command: &str) -> Value {
    quorate(cluster, &with_json(command)).ok().json()
}

/// Runs a command that must fail, and returns its exit code and JSON output.
#[track_caller]
pub fn failure(cluster: &Cluster, command: &str) -> (i32, Value) {
    let done = quorate(cluster, &with_json(command));
    assert_ne!(done.code(), 0, "{command}");
    (done.code(), done.json())
}

fn with_json(command: &str) -> Vec<&str> {
    command.split(' ').chain(["--output", "json"]).collect()
}

/// Waits until the description of the topic's first partition meets a condition, and returns it.
pub fn wait_for(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    until(what, || Some(json(cluster, "topic describe ledger")["partition"][0].take()).filter(&condition))
}

/// Waits until everything before `end` is uploaded, and the replicas may delete everything before `local_start`.
pub fn wait_for_upload(cluster: &Cluster, end: u64, local_start: u64) -> Value {
    wait_for(cluster, "the upload", |partition| {
        let status = &partition["tiering"];
        status["remote_end"] == end && status["local_start"].as_u64() >= Some(local_start) && status["error"].is_null()
    })
}

/// The offset at which the first partition continues, from the output of `topic recover`.
pub fn next_offset(recovered: &Value) -> u64 {
    recovered["partition"][0]["next_offset"].as_u64().expect("an offset")
}

/// A node that does not lead the topic's first partition.
pub fn follower(cluster: &Cluster) -> &'static str {
    if json(cluster, "partition describe ledger/0")["leader"] == "node-1" {
        "node-2"
    } else {
        "node-1"
    }
}

pub fn hand_off(cluster: &Cluster, node: &str) {
    until("a handoff", || {
        (quorate(cluster, &["leader", "handoff", "ledger/0", "--to", node]).code() == 0).then_some(())
    });
}

/// A value that does not compress.
fn value(offset: u64) -> String {
    let words = (0..RECORD_BYTES as u64 / 16).map(|word| (word + (offset << 20)).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    words.map(|word| format!("{word:016x}")).collect()
}

/// Publishes one entry for each offset, with `key-<offset>` as its idempotency key.
pub fn publish(cluster: &Cluster, offsets: Range<u64>) {
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let producer = client.producer(TOPIC).build().await.expect("the topic exists");
        for offset in offsets {
            let record = Record::new(value(offset)).idempotency_key(format!("key-{offset}"));
            producer.send(record).await.expect("it is queued").await.expect("it is stored");
        }
    });
}

/// Checks that `consume` with these arguments returns exactly the records at these offsets first.
#[track_caller]
pub fn assert_reads(cluster: &Cluster, arguments: &str, offsets: impl Iterator<Item = u64> + Clone) {
    let command =
        format!("consume {TOPIC} {arguments} --count {} --timeout 90s --format %o:%v", offsets.clone().count());
    let text = quorate(cluster, &command.split(' ').collect::<Vec<_>>()).ok().text();
    let found: Vec<_> = text.lines().map(|line| line.split(':').next()).collect();
    assert!(text.lines().eq(offsets.map(|offset| format!("{offset}:{}", value(offset)))), "{arguments}: {found:?}");
}

/// The files below a folder whose path contains `part`, sorted.
pub fn files(folder: &Path, part: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> =
        entries.flat_map(|path| if path.is_dir() { files(&path, part) } else { vec![path] }).collect();
    found.retain(|path| path.to_string_lossy().contains(part));
    found.sort();
    found
}

/// The bytes in each data node's segments, in units of records.
pub fn local_records(cluster: &Cluster) -> [u64; 3] {
    [1, 2, 3].map(|id| {
        let segments = files(&cluster.files().data(&format!("node-{id}")), ".segment");
        segments.iter().flat_map(std::fs::metadata).map(|file| file.len()).sum::<u64>() / RECORD_BYTES as u64
    })
}
