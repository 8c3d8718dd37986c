//! Lost disks and moved replicas under load (protocol M1, M2, M4). No acknowledged record is lost, and the new replica
//! votes like the old one.

mod sole_survivor;
mod verify;

use quorate_chaos::cluster::process::ProcessId;
use quorate_chaos::cluster::{Cluster, ClusterView, RestartGuard};
use serde_json::Value;

use crate::common::audited_load::under_load;
use crate::common::{self, cluster, pipe, quorate, runtime, until, CommandOutput};

fn describe(cluster: &Cluster) -> Value {
    let done = quorate(cluster, &["partition", "describe", "safe/0", "--output", "json"]);
    serde_json::from_str(done.text().lines().last().unwrap_or_default()).unwrap_or(Value::Null)
}

/// Replica id and state on a node.
fn replica_on(partition: &Value, node: &str) -> Option<(u64, String)> {
    let found = partition["replicas"].as_array()?.iter().find(|r| r["node"] == node)?.clone();
    Some((found["replica"].as_u64()?, found["state"].as_str()?.to_owned()))
}

/// Returns the partition if all three replicas are healthy and caught up.
fn healthy(cluster: &Cluster) -> Option<Value> {
    let now = describe(cluster);
    let replicas = now["replicas"].as_array()?;
    let is_healthy = |r: &Value| (r["state"] == "leader" || r["state"] == "follower") && r["lag"].as_u64() < Some(100);
    (replicas.len() == 3 && !now["leader"].is_null() && replicas.iter().all(is_healthy)).then_some(now)
}

/// Kills a node and its supervisor. They are not restarted while the returned guard is held.
fn kill_host(cluster: &Cluster, id: u64) -> RestartGuard {
    let held = cluster.suspend_restarts();
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        let supervisor = view.supervisor(id).await.unwrap_or_else(|e| panic!("{e}"));
        let node = view.pid("server", id).await.unwrap_or_else(|e| panic!("{e}"));
        kill_starting_supervisors(cluster, id, [supervisor, node]);
        supervisor.kill().and_then(|()| node.kill()).unwrap_or_else(|e| panic!("{e}"));
        until("the processes to be gone", || (!supervisor.is_alive() && !node.is_alive()).then_some(()));
    });
    held
}

/// If a test started a node itself, `quorate dev` tries to start another supervisor every second. Such a supervisor
/// would take over the directory once the `running` processes are killed. Restarts must be suspended.
fn kill_starting_supervisors(cluster: &Cluster, id: u64, running: [ProcessId; 2]) {
    let read =
        |pid: ProcessId, file| std::fs::read_to_string(format!("/proc/{pid}/{file}", pid = pid.0)).unwrap_or_default();
    let (dev, config) = (cluster.dev_pid(), cluster.files().config(&format!("node-{id}")).display().to_string());
    until("quorate dev to be paused", || dev.is_none_or(|dev| read(dev, "status").contains("(stopped)")).then_some(()));
    until("no other supervisor to be starting", || {
        let mut others = cluster.pids();
        others.retain(|pid| Some(*pid) != dev && !running.contains(pid));
        // Between fork and exec it still looks like its parent.
        others.retain(|pid| pid.runs_subcommand("dev") || read(*pid, "cmdline").contains(&config));
        for other in &others {
            // The process may have exited already.
            let _ = other.kill();
        }
        others.is_empty().then_some(())
    });
}

fn pay(cluster: &Cluster, key: &str, payment: &[u8]) -> CommandOutput {
    pipe(cluster.command().args(["produce", "safe", "--idempotency-key", key, "--output", "json"]), payment)
}

/// A replica that was created after these keys were decided gives the same answers as the old ones.
fn keys_are_known_to(cluster: &Cluster, node: &str) {
    until("the handoff", || {
        (quorate(cluster, &["leader", "handoff", "safe/0", "--to", node]).code() == 0).then_some(())
    });
    until("the new leader to be reported", || (describe(cluster)["leader"] == node).then_some(()));
    assert_eq!(pay(cluster, "paid", b"10\n").ok().json()["duplicates"], 1);
    for (key, reason) in [("paid", "KEY_CONFLICT"), ("lost", "KEY_VOID")] {
        let refused = pay(cluster, key, b"20\n");
        assert!(refused.stderr.contains(reason), "{key}: {}", refused.stderr);
    }
    quorate(cluster, &["leader", "unpin", "safe/0"]).ok();
}

#[test]
fn a_wiped_node_is_repaired_and_replicas_move_between_nodes() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    let before = until("a healthy partition", || healthy(&cluster));
    let leader = before["leader"].as_str().expect("a leader").to_owned();
    let victim = (1..=3).find(|id| format!("node-{id}") != leader).expect("a follower");
    let name = format!("node-{victim}");
    let (old, _) = replica_on(&before, &name).expect("hosted");
    pay(&cluster, "paid", b"10\n").ok();
    quorate(&cluster, &["resolve", "safe", "lost"]).ok();

    // The host fails and returns with an empty disk.
    under_load(&mut cluster, 1, |cluster| {
        let _down = kill_host(cluster, victim);
        std::fs::remove_dir_all(cluster.files().data(&name)).expect("removable");
        cluster.start_process("server", victim).unwrap_or_else(|e| panic!("{e}"));
        let task = until("a task that repairs it", || {
            let list = quorate(cluster, &["task", "list", "--output", "json"]);
            let list: Value = serde_json::from_str(list.text().lines().last().unwrap_or_default()).ok()?;
            list["tasks"].as_array()?.iter().find(|t| t["subject"].as_str().is_some_and(|s| s.ends_with("safe/0")))?
                ["task"]
                .as_u64()
        });
        let done = quorate(cluster, &["task", "wait", &task.to_string(), "--timeout", "90s", "--output", "json"]).ok();
        assert_eq!(done.json()["reason"], "its disk was replaced");
    });
    let after = until("a healthy partition", || healthy(&cluster));
    let (new, _) = replica_on(&after, &name).expect("hosted again");
    assert!(new > old, "a replica ID is never reused: {after}");

    // The new replica counts towards the majority: publishing continues without another host.
    let other = (1..=3).find(|id| *id != victim && format!("node-{id}") != leader).expect("the third");
    under_load(&mut cluster, 2, |cluster| {
        let _down = kill_host(cluster, other);
        let reached = describe(cluster)["high_watermark"].as_u64().unwrap_or_default();
        until("acknowledgements with the new replica", || {
            (describe(cluster)["high_watermark"].as_u64()? > reached + 300).then_some(())
        });
        cluster.start_process("server", other).unwrap_or_else(|e| panic!("{e}"));
        until("a healthy partition", || healthy(cluster));
    });

    // Move the leader's replica to a fourth node. The leader hands off before its replica is removed.
    cluster.add_node(4).unwrap_or_else(|e| panic!("{e}"));
    until("node 4", || {
        let list = quorate(&cluster, &["node", "list", "--output", "json"]).json();
        let up = |n: &Value| n["name"] == "node-4" && n["health"] == "up";
        list["nodes"].as_array()?.iter().any(up).then_some(())
    });
    under_load(&mut cluster, 3, |cluster| {
        let leader = describe(cluster)["leader"].as_str().expect("a leader").to_owned();
        let args = ["replica", "move", "safe/0", "--from", &leader, "--to", "node-4", "--wait", "--timeout", "90s"];
        let moved = quorate(cluster, &args).ok().text();
        assert!(moved.contains("done"), "{moved}");
        let now = until("a healthy partition", || healthy(cluster));
        assert_eq!(replica_on(&now, &leader), None, "{now}");
        assert!(replica_on(&now, "node-4").is_some(), "{now}");
        // The old node deletes the moved replica's data.
        let partitions = cluster.files().data(&leader).join("partitions");
        let group = now["raft_group_id"].to_string();
        until("its data to be gone", || (!partitions.join(&group).exists()).then_some(()));
    });

    keys_are_known_to(&cluster, "node-4");

    // A refusal names its cause.
    let refused = quorate(&cluster, &["replica", "move", "safe/0", "--from", "node-9", "--to", "node-4"]);
    assert_ne!(refused.code(), 0);
    assert!(refused.stderr.contains("there is no such data node"), "{}", refused.stderr);
    verify::a_flipped_bit_is_named_by_partition_offsets_and_node(&mut cluster);
}

/// Protocol M2.
#[test]
#[ignore = "long: waits for a repair"]
fn a_lost_hosts_replica_is_replaced_elsewhere_after_30_s() {
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    until("a healthy partition", || healthy(&cluster));
    cluster.add_node(4).unwrap_or_else(|e| panic!("{e}"));
    under_load(&mut cluster, 1, |cluster| {
        let lost = std::time::Instant::now();
        let _down = kill_host(cluster, 2);
        let now = until("a replica on node 4", || healthy(cluster).filter(|now| replica_on(now, "node-4").is_some()));
        assert_eq!(replica_on(&now, "node-2"), None, "{now}");
        // Counted from its last heartbeat.
        assert!(lost.elapsed().as_secs() >= 28, "a host that only restarts keeps its replicas: {:?}", lost.elapsed());
    });
}

/// A snapshot transfer resumes after its receiver is killed. If the replacement is cancelled during the transfer, the
/// old replica returns.
#[test]
#[ignore = "long: waits for a repair"]
fn a_snapshot_transfer_resumes_after_a_kill_and_can_be_cancelled() {
    const PACE: u64 = 3 << 20;
    const ROWS: usize = 160;
    let mut cluster = cluster();
    quorate(&cluster, &["topic", "create", "safe", "--partitions", "1"]).ok();
    until("a healthy partition", || healthy(&cluster));
    cluster.kill_all();
    for id in 1..=3 {
        let file = cluster.files().config(&format!("node-{id}"));
        let text = std::fs::read_to_string(&file).expect("its configuration");
        std::fs::write(&file, format!("snapshot_bytes_per_second = {PACE}\n{text}")).expect("writable");
        cluster
            .start_process("observer", id)
            .and_then(|()| cluster.start_process("server", id))
            .unwrap_or_else(|e| panic!("{e}"));
    }
    let before = until("a healthy partition", || healthy(&cluster));
    // Incompressible text.
    let mut state = 7_u64;
    let mut row = || {
        let mut digits = String::with_capacity(100_001);
        while digits.len() < 100_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            digits.push_str(&format!("{:016x}", state ^ (state >> 29)));
        }
        digits.push('\n');
        digits
    };
    let rows: String = (0..ROWS).map(|_| row()).collect();
    let mut command = cluster.command();
    let done =
        common::pipe(command.args(["produce", "safe", "--format", "lines", "--output", "json"]), rows.as_bytes());
    assert_eq!(done.ok().json()["committed"], ROWS);

    let leader = before["leader"].as_str().expect("a leader").to_owned();
    let victim = (1..=3).find(|id| format!("node-{id}") != leader).expect("a follower");
    let name = format!("node-{victim}");
    let (old, _) = replica_on(&before, &name).expect("hosted");
    quorate(&cluster, &["replica", "replace", "safe/0", "--on", &name]).ok();
    let partitions = cluster.files().data(&name).join("partitions");
    let staged = || {
        let groups = std::fs::read_dir(&partitions).ok()?;
        let chunks = groups.filter_map(|group| Some(group.ok()?.path().join("incoming").join("CHUNKS")));
        chunks.filter_map(|file| std::fs::metadata(file).ok()).map(|file| file.len()).max()
    };
    until("a partial snapshot", || staged().filter(|bytes| *bytes > 600));
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let node = ClusterView::new(&client).pid("server", victim).await.unwrap_or_else(|e| panic!("{e}"));
        node.kill().unwrap_or_else(|e| panic!("{e}"));
    });
    let after = until("a healthy partition with a new replica", || {
        healthy(&cluster).filter(|now| replica_on(now, &name).is_some_and(|(replica, _)| replica > old))
    });
    let sender = (1..=3).find(|id| format!("node-{id}") == leader).expect("one of them");
    let kept = quorate_chaos::measure::metrics::sample(
        &common::scrape(cluster.ports().node_metrics(sender)),
        "quorate_snapshot_resumed_bytes_total",
    );
    println!("bytes not sent again: {kept:?}");
    assert!(kept.unwrap_or_default() >= 1_000_000.0, "{kept:?} {after}");

    // After a cancelled replacement, the old replica is a member again and still has its data.
    let (kept, _) = replica_on(&after, &name).expect("hosted");
    let begun = quorate(&cluster, &["replica", "replace", "safe/0", "--on", &name, "--output", "json"]).ok().json();
    until("the learner to receive data", || staged().filter(|bytes| *bytes > 100));
    until("the task's progress", || {
        let shown = quorate(&cluster, &["task", "show", &begun["task"].to_string()]).ok().text();
        (shown.contains(", copied ") && shown.contains(" MiB")).then_some(())
    });
    let pid = |cluster: &Cluster| {
        runtime().block_on(async {
            let client = cluster.client().await.ok()?;
            ClusterView::new(&client).pid("server", victim).await.ok()
        })
    };
    let before = pid(&cluster).expect("a running process");
    quorate(&cluster, &["task", "cancel", &begun["task"].to_string()]).ok();
    let back = until("the old replica to be healthy", || {
        healthy(&cluster).filter(|now| replica_on(now, &name).is_some_and(|(replica, _)| replica == kept))
    });
    let now = pid(&cluster).expect("a running process");
    assert_ne!(now, before, "the node restarted to reopen its data: {back}");
    let read =
        quorate(&cluster, &["consume", "safe", "--from", "earliest", "--count", &ROWS.to_string(), "--timeout", "60s"]);
    let text = read.ok().text();
    assert!(text == rows, "every row is there, in order: {} of {} bytes", text.len(), rows.len());
}
