//! Observers lose or corrupt their logs under load (protocol B2, M1). They never help to elect a leader that lacks a
//! committed change, and they rejoin automatically.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_chaos::audit::{end_offsets, read_back};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::workload::{LoadSpec, OpenLoop};
use quorate_client::admin::TopicSpec;
use serde_json::Value;

use crate::common::{cluster, quorate, runtime, until};

const POLL: Duration = Duration::from_millis(50);

/// `node list`, observers only: (number, pid, state).
fn observers(cluster: &Cluster) -> Vec<(u64, u32, String)> {
    let done = quorate(cluster, &["node", "list", "--output", "json", "--timeout", "3s"]);
    let Ok(list) = serde_json::from_str::<Value>(done.text().lines().last().unwrap_or_default()) else {
        return Vec::new();
    };
    let all = list["nodes"].as_array().cloned().unwrap_or_default();
    let observer = all.iter().filter(|node| node["role"] == "observer" && node["health"] == "up");
    observer
        .map(|node| {
            let number = |key: &str| node[key].as_u64().unwrap_or_default();
            let state = node["state"].as_str().unwrap_or_default().to_owned();
            (number("id"), u32::try_from(number("pid")).unwrap_or_default(), state)
        })
        .collect()
}

fn leader(cluster: &Cluster) -> Option<u64> {
    observers(cluster).into_iter().find(|(_, _, state)| state == "leader").map(|(id, ..)| id)
}

fn kill(cluster: &Cluster, id: u64) {
    let pid = until("its process", || observers(cluster).into_iter().find(|(o, ..)| *o == id).map(|(_, pid, _)| pid));
    let pid = quorate_chaos::cluster::process::ProcessId(pid);
    pid.kill().expect("an observer");
    until("the observer to exit", || (!pid.is_alive()).then_some(()));
    // Its threads close the listeners a moment later.
    let ports = cluster.ports();
    for port in [ports.observer(id), ports.observer_peer(id)] {
        until("its port", || std::net::TcpListener::bind(port).ok().map(drop));
    }
}

fn wait_for_three_voters(cluster: &Cluster) {
    until("three observers that vote", || {
        let all = observers(cluster);
        let votes = |state: &str| state == "leader" || state == "follower";
        let one = all.iter().filter(|(_, _, state)| state == "leader").count() == 1;
        (all.len() == 3 && one && all.iter().all(|(_, _, state)| votes(state))).then_some(())
    });
}

fn data_dir(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.files().data(&format!("observer-{id}"))
}

fn dev_output(cluster: &Cluster, id: u64) -> String {
    std::fs::read_to_string(cluster.files().log(&format!("observer-{id}"))).unwrap_or_default()
}

fn newest_log(cluster: &Cluster, id: u64) -> PathBuf {
    let files = std::fs::read_dir(data_dir(cluster, id).join("wal")).expect("its log");
    let paths = files.map(|file| file.expect("a file").path());
    paths.filter(|path| path.extension().is_some_and(|ext| ext == "raftlog")).max().expect("a log file")
}

/// Length without the zeros that are preallocated behind the records.
fn used_bytes(log: &PathBuf) -> u64 {
    let bytes = std::fs::read(log).unwrap_or_else(|e| panic!("{}: {e}", log.display()));
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at as u64 + 1)
}

fn create(cluster: &Cluster, topic: &str) {
    until(topic, || {
        let done = quorate(cluster, &["topic", "create", topic, "--partitions", "1", "--timeout", "5s"]);
        (done.code() == 0 || done.stderr.contains("ALREADY_EXISTS")).then_some(())
    });
}

/// Damages an observer's disk. The last argument is an earlier length of its log.
type Damage = fn(&Cluster, u64, u64);

/// Damages an observer twice under load. The first time, the other two continue. The second time, it forms a majority
/// with an observer that missed a committed change, and they must not elect a leader.
fn damaged(damage: Damage, words: &str) {
    let mut cluster = cluster();
    let runtime = runtime();
    let (load, from) = runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        client.admin().create_topic(TopicSpec::new("load")).await.unwrap_or_else(|e| panic!("{e}"));
        ClusterView::new(&client).wait_healthy("load", 0).await.unwrap_or_else(|e| panic!("{e}"));
        let from = end_offsets(&client, "load").await.unwrap_or_else(|e| panic!("{e}"));
        let shape = LoadSpec::one_producer("load", 1, 200);
        let load = OpenLoop::start(&client, shape, 200.0, None).await.unwrap_or_else(|e| panic!("{e}"));
        (load, from)
    });
    let acknowledged = || load.tracker.stats().ledger.acknowledged();
    let wait_for_acks = |more: u64| {
        let before = acknowledged();
        until("publishing continues", || (acknowledged() >= before + more).then_some(()));
    };
    wait_for_acks(200);

    // It rejoins automatically, and then forms a majority with one other observer.
    let first = until("a leader", || leader(&cluster));
    let (victim, third) = (first % 3 + 1, (first + 1) % 3 + 1);
    let before = used_bytes(&newest_log(&cluster, victim));
    create(&cluster, "early");
    kill(&cluster, victim);
    damage(&cluster, victim, before);
    let lines = dev_output(&cluster, victim).lines().count();
    cluster.start_process("observer", victim).unwrap_or_else(|e| panic!("{e}"));
    for what in [words, "is trusted again"] {
        until(what, || dev_output(&cluster, victim).lines().skip(lines).any(|line| line.contains(what)).then_some(()));
    }
    wait_for_three_voters(&cluster);
    until("no marker", || (!data_dir(&cluster, victim).join("SUSPECT").exists()).then_some(()));
    kill(&cluster, third);
    wait_for_acks(400);
    let worst = load.tracker.stats().timeline.longest_gap();
    println!("{words}: longest gap while it was replaced: {worst:?}");

    // Only the leader and the victim know the next change; then the leader dies, and the victim is damaged.
    let before = used_bytes(&newest_log(&cluster, victim));
    create(&cluster, "precious");
    let leads = until("a leader", || leader(&cluster));
    let other = if leads == victim { first } else { leads };
    kill(&cluster, other);
    kill(&cluster, victim);
    damage(&cluster, victim, before);
    let lines = dev_output(&cluster, victim).lines().count();
    cluster.start_process("observer", victim).unwrap_or_else(|e| panic!("{e}"));
    cluster.start_process("observer", third).unwrap_or_else(|e| panic!("{e}"));
    let waits = format!("observer {other} has not answered");
    until("the victim waits for the intact observer", || {
        dev_output(&cluster, victim).lines().skip(lines).any(|line| line.contains(&waits)).then_some(())
    });
    let quiet = Instant::now();
    while quiet.elapsed() < Duration::from_secs(4) {
        assert_eq!(leader(&cluster), None, "a majority that lacks a committed change must not elect");
        std::thread::sleep(POLL);
    }
    cluster.start_process("observer", other).unwrap_or_else(|e| panic!("{e}"));
    wait_for_three_voters(&cluster);
    let topics = quorate(&cluster, &["topic", "list"]).ok().text();
    assert!(topics.contains("precious") && topics.contains("early"), "{topics}");
    wait_for_acks(400);
    runtime.block_on(async {
        let progress = load.stop().await.unwrap_or_else(|e| panic!("{e}"));
        let reader = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let mut ledger = progress.ledger;
        let reached_end = read_back(&reader, "load", &from, &mut ledger).await.unwrap_or_else(|e| panic!("{e}"));
        let (audit, findings) = ledger.close(reached_end);
        println!("{words}: {audit:?}");
        assert!(audit.is_clean() && reached_end, "{audit:?}\n{findings:?}");
    });
}

#[test]
fn an_observer_rejoins_safely_with_an_empty_disk() {
    damaged(
        |cluster, id, _| std::fs::remove_dir_all(data_dir(cluster, id)).expect("removable"),
        "this observer has no log",
    );
}

#[test]
#[ignore = "long: another kind of damage"]
fn an_observer_rejoins_safely_after_its_log_is_deleted() {
    damaged(
        |cluster, id, _| std::fs::remove_dir_all(data_dir(cluster, id).join("wal")).expect("removable"),
        "the log is missing",
    );
}

#[test]
#[ignore = "long: another kind of damage"]
fn an_observer_rejoins_safely_with_a_truncated_log() {
    let cut: Damage = |cluster, id, before| {
        let log = newest_log(cluster, id);
        assert!(used_bytes(&log) > before, "the log grew in the same file");
        OpenOptions::new().write(true).open(log).and_then(|file| file.set_len(before)).expect("the log file");
    };
    damaged(cut, "flushes are missing");
}

#[test]
#[ignore = "long: another kind of damage"]
fn an_observer_rejoins_safely_with_a_corrupt_log() {
    let flip: Damage = |cluster, id, before| {
        let file = OpenOptions::new().write(true).open(newest_log(cluster, id)).expect("the log file");
        file.write_all_at(b"ZZZZ", before + 4).expect("writable");
    };
    damaged(flip, "the write-ahead log lost flushed entries");
}

/// Every observer had a disk error, so no log is trusted. Once all three are present, the most up-to-date log wins.
#[test]
#[ignore = "long: another kind of damage"]
fn observers_with_suspect_logs_elect_only_when_all_are_present() {
    let mut cluster = cluster();
    create(&cluster, "precious");
    cluster.kill_all();
    for id in 1..=3 {
        std::fs::write(data_dir(&cluster, id).join("SUSPECT"), "suspect: a test's disk error").expect("writable");
        cluster.start_process("server", id).unwrap_or_else(|e| panic!("{e}"));
    }
    for id in [1, 2] {
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
    }
    until("observer 1 waits for observer 3", || {
        dev_output(&cluster, 1).contains("observer 3 has not answered").then_some(())
    });
    assert_eq!(leader(&cluster), None, "two of three suspect logs prove nothing");
    cluster.start_process("observer", 3).unwrap_or_else(|e| panic!("{e}"));
    wait_for_three_voters(&cluster);
    assert!(quorate(&cluster, &["topic", "list"]).ok().text().contains("precious"));
}
