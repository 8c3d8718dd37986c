//! A write-ahead log that lost flushed records must not help to elect a leader that lacks them (protocol B2).

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quorate_chaos::cluster::Cluster;
use serde_json::Value;

use crate::common::{cluster, describe_partition, pipe, quorate, until, wait_for_partition};

fn start(cluster: &mut Cluster, observers: bool, nodes: &[u64]) {
    if observers {
        for id in 1..=3 {
            cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
        }
    }
    for id in nodes {
        cluster.start_process("server", *id).unwrap_or_else(|e| panic!("{e}"));
    }
}

fn describe(cluster: &Cluster) -> Value {
    describe_partition(cluster, "safe/0")
}

/// A leader that never returns stays listed until its death is proven. Tests that expect no leader therefore need a
/// known one.
fn move_leader_to_node_1(cluster: &Cluster) {
    wait_for_partition(cluster, "safe/0", "led by node-1", |p| {
        let led = p["leader"] == "node-1";
        if !led && !p["leader"].is_null() {
            // The handoff may be refused at first; the next iteration retries.
            let _ = quorate(cluster, &["leader", "handoff", "safe/0", "--to", "node-1"]);
        }
        led
    });
}

fn publish(cluster: &Cluster, from: usize, to: usize) {
    let rows: String = (from..to).map(|n| format!("account-{},row {n}\n", n % 7)).collect();
    let args = ["produce", "safe", "--format", "csv", "--key-field", "1", "--idempotency-field", "2"];
    let mut command = cluster.command();
    let done = pipe(command.args(args).args(["--output", "json"]), rows.as_bytes()).ok().json();
    assert_eq!(done["committed"], to - from, "{done}");
}

fn newest_log(cluster: &Cluster) -> PathBuf {
    let wal = cluster.files().root.join("node-1").join("wal");
    let files = std::fs::read_dir(&wal).unwrap_or_else(|e| panic!("{}: {e}", wal.display()));
    let paths = files.map(|file| file.expect("a file").path());
    paths.filter(|path| path.extension().is_some_and(|ext| ext == "raftlog")).max().expect("a log file")
}

/// Length without the zeros that are preallocated behind the records.
fn used_bytes(log: &PathBuf) -> u64 {
    let bytes = std::fs::read(log).unwrap_or_else(|e| panic!("{}: {e}", log.display()));
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at as u64 + 1)
}

/// Two replicas acknowledge records while the third is down. Then one of the two is damaged and the other is down. The
/// stale replica and the damaged one form a majority, but must wait for the intact one.
fn what_was_acknowledged_survives(damage: impl Fn(&Cluster, &PathBuf, u64)) {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 50);
    cluster.kill_all();
    let log = newest_log(&cluster);
    let before = used_bytes(&log);

    start(&mut cluster, true, &[1, 2]);
    wait_for_partition(&cluster, "safe/0", "nodes 1 and 2 lead it", |p| {
        !p["leader"].is_null() && p["authoritative"] == true
    });
    publish(&cluster, 50, 150);
    let led = describe(&cluster);
    let (epoch, term) = (led["permit_epoch"].as_u64().expect("a leader"), led["term"].as_u64().expect("in a term"));
    cluster.kill_all();
    assert!(used_bytes(&log) > before, "the log grew in the same file");
    damage(&cluster, &log, before);

    start(&mut cluster, true, &[1, 3]);
    wait_for_partition(&cluster, "safe/0", "two elections were tried", |p| {
        p["permit_epoch"].as_u64() >= Some(epoch + 2)
    });
    let now = describe(&cluster);
    // The previous leader may still be listed with its old term, because no observer saw its lease end.
    let elected = !now["leader"].is_null() && now["term"].as_u64() != Some(term);
    assert!(!elected, "a majority that lacks acknowledged records must not elect: {now}");
    let output = std::fs::read_to_string(cluster.files().root.join("logs").join("node-1.log")).unwrap_or_default();
    assert!(output.contains("lost flushed entries"), "the event is logged: {output}");

    start(&mut cluster, false, &[2]);
    wait_for_partition(&cluster, "safe/0", "a leader that has everything", |p| {
        !p["leader"].is_null() && p["authoritative"] == true
    });
    let read = quorate(&cluster, &["consume", "safe", "--from", "earliest", "--count", "150", "--timeout", "30s"]).ok();
    let mut rows: Vec<String> = read.text().lines().map(str::to_owned).collect();
    rows.sort_unstable();
    rows.dedup();
    assert_eq!(rows.len(), 150, "every acknowledged record is there, once");
    publish(&cluster, 150, 160);
}

#[test]
fn acknowledged_records_survive_a_corrupt_wal() {
    what_was_acknowledged_survives(|_, log, before| {
        let file = OpenOptions::new().write(true).open(log).expect("the log file");
        file.write_all_at(b"ZZZZ", before + 4).expect("writable");
    });
}

#[test]
#[ignore = "long: another kind of damage"]
fn acknowledged_records_survive_a_truncated_wal() {
    what_was_acknowledged_survives(|_, log, before| {
        OpenOptions::new().write(true).open(log).and_then(|file| file.set_len(before)).expect("the log file");
    });
}

#[test]
#[ignore = "long: another kind of damage"]
fn acknowledged_records_survive_a_deleted_wal() {
    what_was_acknowledged_survives(|_, log, _| {
        std::fs::remove_dir_all(log.parent().expect("its folder")).expect("removable");
    });
}

/// Every node had a disk error, so no replica may vote alone. With all three present, the longest log is complete.
#[test]
#[ignore = "long: another kind of damage"]
fn replicas_with_suspect_logs_elect_only_when_all_are_present() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 100);
    move_leader_to_node_1(&cluster);
    cluster.kill_all();
    for id in 1..=3 {
        let marker = cluster.files().root.join(format!("node-{id}")).join("SUSPECT");
        std::fs::write(&marker, "a test's disk error").unwrap_or_else(|e| panic!("{}: {e}", marker.display()));
    }
    start(&mut cluster, true, &[1, 2]);
    wait_for_partition(&cluster, "safe/0", "two nodes are up", |p| {
        let up = |r: &&Value| r["state"] != "down" && r["state"] != "unknown";
        p["replicas"].as_array().is_some_and(|all| all.iter().filter(up).count() == 2)
    });
    assert!(describe(&cluster)["leader"].is_null(), "two of three suspect logs prove nothing");
    start(&mut cluster, false, &[3]);
    wait_for_partition(&cluster, "safe/0", "a leader by all-replica recovery", |p| {
        !p["leader"].is_null() && p["authoritative"] == true
    });
    publish(&cluster, 100, 110);
    let read = quorate(&cluster, &["consume", "safe", "--from", "earliest", "--count", "110", "--timeout", "30s"]).ok();
    assert_eq!(read.text().lines().count(), 110);
}

/// Two logs are suspect and the third is gone. No replica may lead until an operator chooses one.
#[test]
fn break_glass_needs_a_plan_and_is_audited() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 100);
    move_leader_to_node_1(&cluster);
    let break_glass = |cluster: &Cluster, more: &[&str]| {
        let args = ["partition", "break-glass", "safe/0", "--node", "node-2", "--output", "json"];
        quorate(cluster, &[&args[..], more].concat())
    };
    let refused = break_glass(&cluster, &[]);
    assert_eq!(refused.json()["error"]["reason"], "REFUSED_UNSAFE", "a leader serves");
    cluster.kill_all();
    for id in 1..=2 {
        let marker = cluster.files().root.join(format!("node-{id}")).join("SUSPECT");
        std::fs::write(&marker, "a test's disk error").unwrap_or_else(|e| panic!("{}: {e}", marker.display()));
    }
    start(&mut cluster, true, &[1, 2]);
    let plan = until("a plan", || {
        let preview = break_glass(&cluster, &[]);
        preview.status.success().then(|| preview.json()).ok_or(preview.stderr)
    });
    assert_eq!(plan["done"], false);
    let effect = plan["effect"].to_string();
    assert!(effect.contains("node-2: log up to") && effect.contains("node-3: log unknown"), "{effect}");
    assert!(describe(&cluster)["leader"].is_null(), "a preview changes nothing");
    let stale = break_glass(&cluster, &["--plan", "0000-00"]);
    assert_eq!(stale.json()["error"]["reason"], "PLAN_STALE");
    let token = plan["plan"].as_str().expect("a token").to_owned();
    let done = break_glass(&cluster, &["--plan", &token]).ok().json();
    assert_eq!(done["done"], true, "{done}");
    wait_for_partition(&cluster, "safe/0", "the named node leads", |p| {
        p["leader"] == "node-2" && p["authoritative"] == true
    });
    publish(&cluster, 100, 110);
    let audit = quorate(&cluster, &["audit", "show"]).ok().text();
    assert!(audit.contains("partition break-glass") && audit.contains("safe/0"), "{audit}");
}

/// A WAL with damage in an older file cannot be opened. The node keeps it, and catches up from the other replicas.
#[test]
#[ignore = "long: another kind of damage"]
fn an_unreadable_wal_is_set_aside_and_its_replicas_catch_up() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    // Write enough to fill more than one WAL file.
    let filling = "x".repeat(400_000);
    let rows: String = (0..60).map(|n| format!("account-{},row {n},{filling}\n", n % 7)).collect();
    let args = ["produce", "safe", "--format", "csv", "--key-field", "1", "--idempotency-field", "2"];
    let mut command = cluster.command();
    let done = pipe(command.args(args).args(["--output", "json"]), rows.as_bytes()).ok().json();
    assert_eq!(done["committed"], 60, "{done}");
    cluster.kill_all();
    let newest = newest_log(&cluster);
    let files = std::fs::read_dir(newest.parent().expect("its folder")).expect("readable");
    let logs = files.map(|file| file.expect("a file").path()).filter(|path| path.extension() == newest.extension());
    let oldest = logs.min().expect("a log file");
    assert_ne!(oldest, newest);
    let file = OpenOptions::new().write(true).open(&oldest).expect("the log file");
    file.write_all_at(&vec![0; 2 << 20], 4 << 20).expect("writable");

    start(&mut cluster, true, &[1, 2, 3]);
    wait_for_partition(&cluster, "safe/0", "three replicas that vote", |p| {
        let is_healthy = |r: &Value| r["state"] == "leader" || r["state"] == "follower";
        p["replicas"].as_array().is_some_and(|all| all.len() == 3 && all.iter().all(is_healthy))
    });
    let root = cluster.files().root.clone();
    let output = std::fs::read_to_string(root.join("logs").join("node-1.log")).unwrap_or_default();
    assert!(output.contains("damaged and set aside"), "the event is logged: {output}");
    let wal = root.join("node-1").join("wal");
    let kept =
        std::fs::read_dir(&wal).expect("readable").flatten().map(|entry| entry.path()).find(|path| path.is_dir());
    let kept = kept.expect("the damaged log is kept").join(oldest.file_name().expect("its name"));
    assert!(kept.exists(), "{}", kept.display());
    publish(&cluster, 60, 70);
    let read = quorate(&cluster, &["consume", "safe", "--from", "earliest", "--count", "70", "--timeout", "30s"]).ok();
    assert_eq!(read.text().lines().count(), 70);
}

/// The write-ahead log disks of all nodes are missing at startup. The partitions wait for them, and do not start empty.
#[test]
#[ignore = "long: another kind of damage"]
fn partitions_wait_for_unmounted_wal_disks() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    publish(&cluster, 0, 100);
    cluster.kill_all();
    let root = cluster.files().root.clone();
    let log = |id: u64, name: &str| root.join(format!("node-{id}")).join(name);
    let rename = |from: &str, to: &str| {
        for id in 1..=3 {
            std::fs::rename(log(id, from), log(id, to)).unwrap_or_else(|e| panic!("node {id}, {from}: {e}"));
        }
    };
    rename("wal", "unmounted");
    start(&mut cluster, true, &[1, 2, 3]);
    let why = |cluster: &Cluster| quorate(cluster, &["why", "safe/0", "--output", "json"]).text().to_lowercase();
    until("`why` to ask for an operator", || {
        assert!(describe(&cluster)["state"] != "serving", "the partition restarted empty");
        let answer = why(&cluster);
        answer.contains("needs_operator").then_some(()).ok_or(answer)
    });
    cluster.kill_all();
    rename("wal", "empty");
    rename("unmounted", "wal");
    start(&mut cluster, true, &[1, 2, 3]);
    wait_for_partition(&cluster, "safe/0", "a leader that has everything", |p| {
        !p["leader"].is_null() && p["authoritative"] == true
    });
    let read = quorate(&cluster, &["consume", "safe", "--from", "earliest", "--count", "100", "--timeout", "30s"]).ok();
    assert_eq!(read.text().lines().count(), 100);
    publish(&cluster, 100, 110);
}
