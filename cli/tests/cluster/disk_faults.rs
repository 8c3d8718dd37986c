//! Hanging disks (protocol B4), full disks (protocol B5) and failing disks. Most tests need root and `mount`, and are
//! skipped without them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_chaos::cluster::volume::Volume;
use quorate_chaos::cluster::Cluster;
use quorate_chaos::measure::metrics::sample;
use quorate_ops::dev_layout::{FileLayout, NODES};
use serde_json::Value;

use crate::common::{self, can_mount, pipe, quorate, until};

/// Size of a node's data directory in MiB. `quorate dev` uses thresholds of 128 and 64 MiB, and 16 MiB of ballast.
const DATA: u64 = 320;

pub fn on_small_disks() -> Cluster {
    let mount = |files: &FileLayout| {
        (1..=NODES).map(|id| Volume::in_memory(&files.data(&format!("node-{id}")), DATA, 4_000).map(Arc::new)).collect()
    };
    Cluster::start_on_volumes(common::binary(), "never", mount).unwrap_or_else(|e| panic!("{e}"))
}

fn nodes(cluster: &Cluster) -> Value {
    let done = quorate(cluster, &["node", "list", "--output", "json"]);
    serde_json::from_str(done.text().lines().last().unwrap_or_default()).unwrap_or(Value::Null)
}

fn disk_of(cluster: &Cluster, node: u64) -> String {
    let list = nodes(cluster);
    let found = list["nodes"].as_array().and_then(|nodes| {
        nodes.iter().find(|n| n["role"] == "server" && n["id"] == node).and_then(|n| n["disk"].as_str())
    });
    found.unwrap_or("unknown").to_owned()
}

fn leader(cluster: &Cluster) -> Value {
    common::describe_partition(cluster, "safe/0")
}

fn rows(from: usize, to: usize) -> String {
    (from..to).map(|n| format!("account-{},row {n}\n", n % 7)).collect()
}

fn try_publish(cluster: &Cluster, from: usize, to: usize, timeout: &str) -> common::CommandOutput {
    let args = ["produce", "safe", "--format", "csv", "--key-field", "1", "--idempotency-field", "2"];
    let mut command = cluster.command();
    pipe(command.args(args).args(["--output", "json", "--timeout", timeout]), rows(from, to).as_bytes())
}

fn publish(cluster: &Cluster, from: usize, to: usize) {
    let done = try_publish(cluster, from, to, "60s").ok().json();
    assert_eq!(done["committed"], to - from, "{done}");
}

/// Fills the volume with one file, and returns its path.
fn fill(volume: &Volume) -> PathBuf {
    let path = volume.path().join("filler");
    let mut file = std::fs::File::create(&path).expect("a file");
    let block = vec![1_u8; 1 << 20];
    while std::io::Write::write_all(&mut file, &block).is_ok() {}
    let free = free_bytes(volume.path());
    assert!(free < 1 << 20, "{free} bytes are left");
    path
}

fn free_bytes(path: &Path) -> u64 {
    let system = rustix::fs::statvfs(path).expect("a file system");
    system.f_bavail * system.f_frsize
}

fn read_all(cluster: &Cluster, count: usize) {
    let count_text = count.to_string();
    let args = ["consume", "safe", "--from", "earliest", "--count", &count_text, "--timeout", "30s"];
    let read = quorate(cluster, &args).ok();
    let mut lines: Vec<String> = read.text().lines().map(str::to_owned).collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(lines.len(), count, "every acknowledged record is there, once");
}

fn node_pids(cluster: &Cluster) -> Vec<Value> {
    let list = nodes(cluster);
    let all = list["nodes"].as_array().cloned().unwrap_or_default();
    all.into_iter().filter(|n| n["role"] == "server").map(|n| n["pid"].clone()).collect()
}

#[test]
#[ignore = "long: needs root"]
fn one_full_disk_is_tolerated_and_all_full_disks_refuse_publishes() {
    if !can_mount() {
        return;
    }
    let mut cluster = on_small_disks();
    quorate(&cluster, &["topic", "create", "safe", "--keys", "10000", "--partitions", "1"]).ok();
    publish(&cluster, 0, 50);
    let pids = node_pids(&cluster);
    let ballast = |node: u64| cluster_dir(&cluster, node).join("ballast").join("bytes");
    let ballasts: Vec<PathBuf> = (1..=NODES).map(ballast).collect();
    until("the ballasts", || ballasts.iter().all(|path| path.exists()));

    let first = leader(&cluster)["leader"].as_str().expect("a leader").to_owned();
    let number: usize = first.trim_start_matches("node-").parse().expect("node-<number>");
    let full = fill(&cluster.volumes()[number - 1]);
    publish(&cluster, 50, 100);
    until("the full disk is reported", || disk_of(&cluster, number as u64) == "disk full");
    until("another leader", || leader(&cluster)["leader"].as_str().is_some_and(|now| now != first));
    publish(&cluster, 100, 150);
    let text = quorate(&cluster, &["partition", "describe", "safe/0"]).ok().text();
    assert!(text.contains("disk full"), "{text}");

    let others: Vec<PathBuf> = (1..=3).filter(|n| *n != number).map(|n| fill(&cluster.volumes()[n - 1])).collect();
    until("all full", || (1..=NODES).all(|node| disk_of(&cluster, node) == "disk full"));
    let refused = try_publish(&cluster, 150, 151, "3s");
    assert!(!refused.status.success(), "{refused:?}");
    assert!(refused.stderr.contains("STORAGE_FULL") || refused.text().contains("STORAGE_FULL"), "{refused:?}");
    read_all(&cluster, 150);
    assert!(ballasts.iter().all(|path| !path.exists()), "the ballasts were released");

    for path in others.iter().chain([&full]) {
        std::fs::remove_file(path).expect("removable");
    }
    publish(&cluster, 150, 200);
    until("free space on all nodes", || (1..=NODES).all(|node| disk_of(&cluster, node).is_empty()));
    until("ballasts again", || ballasts.iter().all(|path| path.exists()));
    read_all(&cluster, 200);
    assert_eq!(node_pids(&cluster), pids, "nothing was restarted");

    // With completely full disks the cluster starts, elects, serves reads and refuses publishes. It resumes when space
    // is freed.
    cluster.kill_all();
    let fillers: Vec<PathBuf> = cluster.volumes().iter().map(|volume| fill(volume)).collect();
    for id in 1..=NODES {
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
        cluster.start_process("server", id).unwrap_or_else(|e| panic!("{e}"));
    }
    until("a leader on full disks", || {
        let now = leader(&cluster);
        !now["leader"].is_null() && now["authoritative"] == true
    });
    read_all(&cluster, 200);
    let refused = try_publish(&cluster, 200, 201, "3s");
    assert!(refused.stderr.contains("STORAGE_FULL") || refused.text().contains("STORAGE_FULL"), "{refused:?}");
    for path in fillers {
        std::fs::remove_file(path).expect("removable");
    }
    publish(&cluster, 200, 250);
    read_all(&cluster, 250);
}

/// Protocol B5 on observers: their log must accept permits and leases even on a full disk, because elections depend on
/// it.
#[test]
#[ignore = "long: needs root"]
fn observers_with_full_disks_refuse_topics_but_still_elect_leaders() {
    if !can_mount() {
        return;
    }
    let mount = |files: &FileLayout| {
        let place = |id| files.data(&format!("observer-{id}"));
        (1..=NODES).map(|id| Volume::in_memory(&place(id), DATA, 4_000).map(Arc::new)).collect()
    };
    let mut cluster = Cluster::start_on_volumes(common::binary(), "never", mount).unwrap_or_else(|e| panic!("{e}"));
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 50);
    let ballasts: Vec<PathBuf> = cluster.volumes().iter().map(|volume| volume.path().join("ballast/bytes")).collect();
    until("the ballasts", || ballasts.iter().all(|path| path.exists()));
    let leads = |node: &&Value| node["role"] == "observer" && node["state"] == "leader";
    let observer_leader = || nodes(&cluster)["nodes"].as_array()?.iter().find(leads)?["id"].as_u64();
    let first = until("an observer leader", observer_leader);
    fill(&cluster.volumes()[first as usize - 1]);
    until("another observer leader", || observer_leader().is_some_and(|now| now != first));
    until("its ballast is released", || !ballasts[first as usize - 1].exists());
    std::fs::remove_file(cluster.volumes()[first as usize - 1].path().join("filler")).expect("removable");
    until("its ballast again", || ballasts.iter().all(|path| path.exists()));

    cluster.kill_all();
    let fillers: Vec<PathBuf> = cluster.volumes().iter().map(|volume| fill(volume)).collect();
    for (id, kind) in (1..=NODES).flat_map(|id| [(id, "observer"), (id, "server")]) {
        cluster.start_process(kind, id).unwrap_or_else(|e| panic!("{e}"));
    }
    publish(&cluster, 50, 100);
    let another = || quorate(&cluster, &["topic", "create", "another", "--output", "json"]);
    assert_eq!(another().json()["error"]["reason"], "STORAGE_FULL");
    fillers.iter().for_each(|path| std::fs::remove_file(path).expect("removable"));
    until("topic creation to succeed", || another().code() == 0);
    read_all(&cluster, 100);
}

/// Starts a cluster with `folder` (`wal` or `partitions`) of each node on its own file system, and publishes 50
/// records. Also returns the leader's name and node ID.
fn cluster_on_volumes(folder: &str) -> (Cluster, String, usize) {
    let volumes = |files: &FileLayout| {
        let place = |id| files.data(&format!("node-{id}")).join(folder);
        (1..=NODES).map(|id| Volume::on_disk(&place(id), 512).map(Arc::new)).collect()
    };
    let cluster = Cluster::start_on_volumes(common::binary(), "never", volumes).unwrap_or_else(|e| panic!("{e}"));
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 50);
    let first = leader(&cluster)["leader"].as_str().expect("a leader").to_owned();
    let number: usize = first.trim_start_matches("node-").parse().expect("node-<number>");
    (cluster, first, number)
}

fn why_json(cluster: &Cluster) -> String {
    quorate(cluster, &["why", "safe/0", "--output", "json"]).text()
}

/// A flush that hangs for 30 s ends the process (protocol B4). The process can only exit once the disk responds.
#[test]
#[ignore = "long: needs root"]
fn a_hanging_disk_makes_its_node_exit_with_status_75() {
    if !can_mount() {
        return;
    }
    let (cluster, first, number) = cluster_on_volumes("wal");
    let volume = &cluster.volumes()[number - 1];
    volume.freeze().unwrap_or_else(|e| panic!("{e}"));
    publish(&cluster, 50, 100);
    until("another leader", || leader(&cluster)["leader"].as_str().is_some_and(|now| now != first));
    until("the alarm", || why_json(&cluster).contains("wal-stalled"));
    until("the node's exit message", || cluster.logs().contains("exiting with status 75"));
    volume.thaw().unwrap_or_else(|e| panic!("{e}"));
    until("its supervisor to see it", || cluster.logs().contains("Some(75)"));
    until("the node again", || disk_of(&cluster, number as u64).is_empty());
    read_all(&cluster, 100);
}

/// Only the disk with segments and keys hangs (protocol B4). The write-ahead log still accepts records, but they could
/// not be read.
#[test]
#[ignore = "long: needs root"]
fn a_hanging_segment_disk_moves_the_leaders_away() {
    if !can_mount() {
        return;
    }
    let (cluster, first, number) = cluster_on_volumes("partitions");
    let volume = &cluster.volumes()[number - 1];
    volume.freeze().unwrap_or_else(|e| panic!("{e}"));
    publish(&cluster, 50, 100);
    until("another leader", || leader(&cluster)["leader"].as_str().is_some_and(|now| now != first));
    volume.thaw().unwrap_or_else(|e| panic!("{e}"));
    until("the node to recover", || disk_of(&cluster, number as u64).is_empty());
    publish(&cluster, 100, 150);
    read_all(&cluster, 150);
}

/// Flushes exceed the threshold of degraded mode (0.5 s), but not that of a stall (1 s).
#[test]
#[ignore = "long: needs root"]
fn slow_flushes_cause_degraded_mode_until_they_end() {
    if !can_mount() {
        return;
    }
    let (cluster, ..) = cluster_on_volumes("wal");
    let metric = |node| sample(&common::scrape(cluster.ports().node_metrics(node)), "quorate_degraded") > Some(0.0);
    let (mut published, mut described, mut measured) = (50, false, false);
    until("degraded mode in `partition describe`, the metric and the log", || {
        // Gauges are updated once per second, so vary the phase.
        std::thread::sleep(Duration::from_millis(published as u64 % 4 * 110));
        cluster.volumes().iter().for_each(|volume| volume.freeze().unwrap_or_else(|e| panic!("{e}")));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(Duration::from_millis(850));
                cluster.volumes().iter().for_each(|volume| volume.thaw().unwrap_or_else(|e| panic!("{e}")));
            });
            let publisher = scope.spawn(|| publish(&cluster, published, published + 1));
            while !publisher.is_finished() {
                described |= leader(&cluster)["shed_priorities"] == "low priority";
                measured |= (1..=NODES).any(metric);
            }
        });
        published += 1;
        described && measured && cluster.logs().contains("degraded mode")
    });
    until("the end of degraded mode", || leader(&cluster)["shed_priorities"].is_null() && !(1..=NODES).any(metric));
    read_all(&cluster, published);
}

#[test]
#[ignore = "long: needs root"]
fn a_failed_disk_makes_its_node_exit_with_status_74() {
    if !can_mount() {
        return;
    }
    let (cluster, first, number) = cluster_on_volumes("wal");
    cluster.volumes()[number - 1].fail().unwrap_or_else(|e| panic!("{e}"));
    publish(&cluster, 50, 100);
    until("another leader", || leader(&cluster)["leader"].as_str().is_some_and(|now| now != first));
    until("the alarm", || why_json(&cluster).contains("exited with status 74"));
    read_all(&cluster, 100);
}

fn cluster_dir(cluster: &Cluster, node: u64) -> PathBuf {
    cluster.files().data(&format!("node-{node}"))
}

#[test]
#[ignore = "long: needs root"]
fn running_out_of_inodes_counts_as_a_full_disk() {
    if !can_mount() {
        return;
    }
    let cluster = on_small_disks();
    quorate(&cluster, &["topic", "create", "safe", "--keys", "10000", "--partitions", "1"]).ok();
    publish(&cluster, 0, 10);
    let first = leader(&cluster)["leader"].as_str().expect("a leader").to_owned();
    let number: u64 = first.trim_start_matches("node-").parse().expect("node-<number>");
    let many = cluster_dir(&cluster, number).join("many");
    std::fs::create_dir(&many).expect("a directory");
    let made = (0..8_000).take_while(|n| std::fs::File::create(many.join(n.to_string())).is_ok()).count();
    println!("{made} files took every inode");
    until("the full disk is shown", || disk_of(&cluster, number) == "disk full");
    until("another leader", || leader(&cluster)["leader"].as_str().is_some_and(|now| now != first));
    publish(&cluster, 10, 60);
    std::fs::remove_dir_all(&many).expect("removable");
    until("free inodes", || disk_of(&cluster, number).is_empty());
    read_all(&cluster, 60);
}

/// The first segment of the test's partition on a node.
fn segment(cluster: &Cluster, node: u64) -> PathBuf {
    let mut folders = vec![cluster_dir(cluster, node).join("partitions")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ext| ext == "segment") {
                return path;
            }
        }
    }
    panic!("node {node} has no segment")
}

fn state_of(cluster: &Cluster, node: u64) -> String {
    let now = leader(cluster);
    let replicas = now["replicas"].as_array().cloned().unwrap_or_default();
    let found = replicas.iter().find(|r| r["node"] == format!("node-{node}"));
    found.and_then(|r| r["state"].as_str()).unwrap_or("unknown").to_owned()
}

#[test]
#[ignore = "long: waits for a repair"]
fn a_flipped_bit_in_a_segment_is_quarantined_and_repaired() {
    use std::os::unix::fs::FileExt;
    let cluster = common::cluster_with_config("scrub.interval_s = 1");
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 200);
    until("a leader", || leader(&cluster)["authoritative"] == true && !leader(&cluster)["leader"].is_null());
    publish(&cluster, 200, 250);
    let first = leader(&cluster)["leader"].as_str().expect("a leader").to_owned();
    let number: u64 = first.trim_start_matches("node-").parse().expect("node-<number>");
    let file = std::fs::File::options().read(true).write(true).open(segment(&cluster, number)).expect("the segment");
    let mut byte = [0];
    file.read_exact_at(&mut byte, 300).expect("readable");
    file.write_all_at(&[byte[0] ^ 4], 300).expect("writable");

    // A reader gets every record: from this replica up to the damage, and then from another one.
    read_all(&cluster, 250);
    until("the damage is found", || state_of(&cluster, number) == "quarantined");
    until("another leader", || leader(&cluster)["leader"].as_str().is_some_and(|now| now != first));
    publish(&cluster, 250, 300);
    read_all(&cluster, 300);
    let log = std::fs::read_to_string(cluster.files().log(&first)).expect("a log");
    assert!(log.contains("damaged at byte"), "the log names the file and position: {log}");

    // The repair from the other two replicas is automatic (protocol M2).
    let is_healthy = |state: &str| state == "leader" || state == "follower";
    until("the replica is repaired", || {
        let now = leader(&cluster);
        let replicas = now["replicas"].as_array().cloned().unwrap_or_default();
        replicas.len() == 3 && replicas.iter().all(|r| r["state"].as_str().is_some_and(is_healthy))
    });
    publish(&cluster, 300, 310);
    read_all(&cluster, 310);
}
