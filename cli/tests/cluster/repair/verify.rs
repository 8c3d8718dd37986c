//! Continues the repair test: `quorate verify` reads the disks and locates a flipped bit.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use quorate_chaos::cluster::Cluster;
use serde_json::Value;

use super::{describe, healthy, kill_host};
use crate::common::{quorate, quorate_offline, scrape, until, CommandOutput};
use quorate_chaos::measure::metrics::sample;

/// Files below a directory, with their lengths and the time of their last change.
fn files(dir: &Path) -> Vec<(PathBuf, u64, std::time::SystemTime)> {
    let entries = std::fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
    let mut found: Vec<_> = entries
        .flat_map(|entry| {
            let path = entry.expect("readable").path();
            let about = std::fs::metadata(&path).expect("it is there");
            if about.is_dir() {
                files(&path)
            } else {
                vec![(path, about.len(), about.modified().expect("known"))]
            }
        })
        .collect();
    found.sort();
    found
}

/// Flips a bit of a record in the middle of the partition's longest segment on a node.
fn flip(cluster: &Cluster, node: &str) {
    let partitions = cluster.files().data(node).join("partitions");
    let segments = files(&partitions).into_iter().filter(|(path, ..)| path.extension().is_some_and(|e| e == "segment"));
    let (path, length, _) = segments.max_by_key(|(_, length, _)| *length).expect("a segment");
    let file = std::fs::File::options().read(true).write(true).open(path).expect("writable");
    let mut middle = vec![0; 32 << 10];
    file.read_exact_at(&mut middle, length / 2).expect("a long segment");
    let batch = middle.windows(4).position(|bytes| bytes == b"QBAT").expect("a batch");
    // Skip the batch header.
    let at = batch + 150;
    file.write_all_at(&[middle[at] ^ 4], length / 2 + at as u64).expect("writable");
}

/// The only difference, which concerns a few of the partition's records.
fn only(differences: &Value, end: u64) -> Value {
    let all = differences.as_array().unwrap_or_else(|| panic!("{differences}"));
    assert_eq!(all.len(), 1, "{differences}");
    let (from, to) = (all[0]["from_offset"].as_u64().expect("from"), all[0]["to_offset"].as_u64().expect("to"));
    assert!(from < to && to <= end && to - from < end / 2, "{differences}, {end} records");
    assert!(all[0]["message"].as_str().is_some_and(|what| what.contains("at byte")), "{differences}");
    all[0].clone()
}

pub fn a_flipped_bit_is_named_by_partition_offsets_and_node(cluster: &mut Cluster) {
    let before = until("a healthy partition", || healthy(cluster));
    let end = before["high_watermark"].as_u64().expect("records");
    let leader = before["leader"].as_str().expect("a leader");
    let victim = (1..=3).find(|id| {
        let name = format!("node-{id}");
        name != leader && before["replicas"].as_array().into_iter().flatten().any(|r| r["node"] == name.as_str())
    });
    let victim = victim.expect("a follower");
    let name = format!("node-{victim}");
    let dir = cluster.files().data(&name);
    let offline = || -> CommandOutput {
        quorate_offline(&["verify", "--data-dir", &dir.display().to_string(), "--output", "json"])
    };
    let of_safe = |found: &Value| -> Value {
        let partitions = found["partitions"].as_array().into_iter().flatten();
        partitions.into_iter().find(|p| p["topic"] == "default/safe").unwrap_or_else(|| panic!("{found}")).clone()
    };

    let in_use = offline();
    assert!(in_use.code() == 1 && in_use.stderr.contains("in use by process"), "{}", in_use.stderr);
    let _down = kill_host(cluster, victim);
    // The last thread of a killed process may still run. Only the free lock proves that it has stopped writing.
    let found = until("the lock to be free", || Some(offline()).filter(|done| done.code() == 0)).json();
    let untouched = files(&dir);
    assert_eq!((&found["schema"], &found["intact"]), (&"quorate.verify_directory.v1".into(), &true.into()), "{found}");
    assert!(of_safe(&found)["digest"].is_string(), "{found}");
    let counted = |name: &str| of_safe(&found)[name].as_u64().expect("a number");
    assert!(
        counted("to_offset") + counted("records_in_log") >= end,
        "every record is in the files or in the log: {found}"
    );
    flip(cluster, &name);
    let damaged = offline();
    assert_eq!(damaged.code(), 12, "{}", damaged.text());
    only(&of_safe(&damaged.json())["differences"], end);
    flip(cluster, &name);
    offline().ok();
    let names = |files: &[(PathBuf, u64, _)]| -> Vec<(PathBuf, u64)> {
        files.iter().map(|(path, length, _)| (path.clone(), *length)).collect()
    };
    let now = files(&dir);
    assert_eq!(names(&untouched), names(&now), "no file is created, truncated or removed");
    let changed = untouched.iter().zip(&now).filter(|(before, after)| before.2 != after.2).count();
    assert_eq!(changed, 1, "only this test modified a file");
    cluster.start_process("server", victim).unwrap_or_else(|e| panic!("{e}"));
    until("a healthy partition", || healthy(cluster));

    let online = || quorate(cluster, &["verify", "safe/0", "--output", "json"]);
    // The observers may not have noticed the outage, so only the node's own answer proves that it is back.
    let all = |done: &CommandOutput| of_safe(&done.json())["complete"] == true;
    let found = until("every replica to be read", || Some(online()).filter(all)).ok().json();
    assert_eq!(found["identical"], true, "{found}");
    let partition = of_safe(&found);
    assert_eq!(partition["compared_to"], describe(cluster)["high_watermark"], "to the very end: {partition}");
    // Only checkpointed data is repaired from other replicas. Newer data is rewritten from the WAL.
    let uncovered = || sample(&scrape(cluster.ports().node_metrics(victim)), "quorate_uncheckpointed_bytes");
    until("a checkpoint", || (uncovered() == Some(0.0)).then_some(()));
    flip(cluster, &name);
    let damaged = online();
    assert_eq!(damaged.code(), 12, "{}", damaged.text());
    let difference = only(&of_safe(&damaged.json())["differences"], end);
    assert_eq!(difference["nodes"], serde_json::json!([name]), "{difference}");
    // The node confirms the damage, and quarantines the replica for repair.
    until("the damaged replica to be quarantined", || {
        let now = describe(cluster);
        let state = |r: &Value| r["node"] == name.as_str() && r["state"] == "quarantined";
        now["replicas"].as_array()?.iter().any(state).then_some(())
    });
}
