//! Adding and removing nodes, evening out leaders, and moving an observer, all under audited load (protocol M6).

use quorate_chaos::cluster::process::Signal;
use quorate_chaos::cluster::{Cluster, ClusterView};
use serde_json::Value;

use crate::common::audited_load::under_load;
use crate::common::{binary, cluster, kill_nodes, quorate, runtime, until};

fn json(cluster: &Cluster, command: &str) -> Value {
    quorate(cluster, &command.split(' ').chain(["--output", "json", "--timeout", "100s"]).collect::<Vec<_>>())
        .ok()
        .json()
}

#[track_caller]
fn refused(cluster: &Cluster, command: &str, why: &str) {
    let done = quorate(cluster, &command.split(' ').collect::<Vec<_>>());
    let message = done.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(done.code() != 0 && message.contains(why), "{command}: {message}");
}

/// A figure of each node with this role that is up.
fn per_node(cluster: &Cluster, role: &str, figure: &str) -> Vec<u64> {
    let list = json(cluster, "node list");
    let nodes = list["nodes"].as_array().into_iter().flatten();
    nodes
        .filter(|node| node["role"] == role && node["health"] == "up")
        .filter_map(|node| node[figure].as_u64())
        .collect()
}

fn wait_for(cluster: &Cluster, figure: &str, expected: &[u64]) {
    until(&format!("{figure} {expected:?}"), || (per_node(cluster, "server", figure) == expected).then_some(()));
}

fn wait_until_healthy(cluster: &Cluster) {
    until("a healthy cluster", || (quorate(cluster, &["cluster", "health"]).code() == 0).then_some(()));
}

/// Sends SIGTERM to a data node's supervisor or to an observer, and waits for its exit.
fn stop(cluster: &Cluster, role: &str, id: u64) {
    let find = || async {
        let view = ClusterView::new(&cluster.client().await.ok()?);
        if role == "server" {
            view.supervisor(id).await.ok()
        } else {
            view.pid(role, id).await.ok()
        }
    };
    let process = until("its process", || runtime().block_on(find()).filter(|process| process.is_alive()));
    process.signal(Signal::TERM).expect("our process");
    until("its exit", || (!process.is_alive()).then_some(()));
}

/// Stops one of three data nodes, which `quorate dev` then starts again.
fn restart_node(cluster: &Cluster, id: u64) {
    let incarnation = || {
        let all = per_node(cluster, "server", "incarnation");
        (all.len() == 3).then(|| all[id as usize - 1])
    };
    let before = until("three nodes", incarnation);
    stop(cluster, "server", id);
    until("the restart", || incarnation().filter(|now| *now > before));
}

fn wait_for_output(cluster: &Cluster, node: u64, text: &str) {
    let output = cluster.files().output(&format!("node-{node}"));
    until(text, || std::fs::read_to_string(&output).ok().filter(|all| all.contains(text)));
}

#[test]
#[ignore = "long: six nodes"]
fn three_nodes_become_six_and_three_again_without_a_failed_request() {
    let mut cluster = cluster();
    json(&cluster, "topic create safe --partitions 9");
    json(&cluster, "config set max_concurrent_moves 8");
    refused(&cluster, "node remove node-1", "need 3 fault domains, but only 2 would remain");
    under_load(&mut cluster, 1, |cluster| {
        (4..=6).for_each(|id| cluster.add_node(id).unwrap_or_else(|e| panic!("{e}")));
        wait_for(cluster, "replicas", &[12, 12, 12, 0, 0, 0]);
        let preview = json(cluster, "cluster rebalance");
        assert_eq!((&preview["moves"], &preview["task"]), (&18.into(), &Value::Null), "{preview}");
        let task = json(cluster, "cluster rebalance --execute --wait");
        assert_eq!((&task["state"], &task["moves_done"]), (&"done".into(), &18.into()), "{task}");
        assert_eq!(per_node(cluster, "server", "replicas"), [6; 6]);
        assert_eq!(per_node(cluster, "server", "leaders"), [2; 6]);

        let task = json(cluster, "node remove node-4 node-5 node-6 --wait");
        assert_eq!((&task["state"], &task["moves_done"]), (&"done".into(), &18.into()), "{task}");
        assert_eq!(per_node(cluster, "server", "replicas"), [12; 3]);
        (4..=6).for_each(|id| wait_for_output(cluster, id, "this node was removed from the cluster"));
    });
    wait_until_healthy(&cluster);
    quorate(&cluster, &["verify"]).ok();
    let routes = runtime().block_on(async { cluster.client().await.expect("connects").routes() });
    assert_eq!(routes.nodes.len(), 3);

    // A removed node may join again, but only without its old data.
    std::fs::remove_dir_all(cluster.files().data("node-4")).expect("removable");
    cluster.add_node(4).unwrap_or_else(|e| panic!("{e}"));
    wait_for(&cluster, "id", &[1, 2, 3, 4]);
}

#[test]
#[ignore = "long: moves replicas"]
fn a_removal_honours_pins_can_be_cancelled_and_works_for_a_dead_node() {
    let mut cluster = Cluster::start_with_nodes(binary(), 4).unwrap_or_else(|e| panic!("{e}"));
    json(&cluster, "topic create safe --partitions 5");
    json(&cluster, "config set max_concurrent_moves 1");
    let leader =
        until("a leader", || json(&cluster, "partition describe safe/0")["leader"].as_str().map(str::to_owned));
    until("the pin", || {
        (quorate(&cluster, &["leader", "handoff", "safe/0", "--to", &leader]).code() == 0).then_some(())
    });
    refused(&cluster, &format!("node remove {leader}"), "quorate leader unpin");
    json(&cluster, "leader unpin safe/0");

    under_load(&mut cluster, 1, |cluster| {
        let task = json(cluster, "node remove node-4")["task"]["task"].to_string();
        refused(cluster, "cluster rebalance", &format!("task {task} is already"));
        refused(cluster, "node undrain node-4", "is being removed");
        refused(cluster, "leader handoff safe/0 --to node-4", "is being removed");
        until("a finished move", || (json(cluster, &format!("task show {task}"))["moves_done"] != 0).then_some(()));
        assert_eq!(json(cluster, &format!("task cancel {task}"))["state"], "cancelled");
        let ended = |task: &Value| task["ended_at_us"] != 0;
        until("no running task", || json(cluster, "task list")["tasks"].as_array()?.iter().all(ended).then_some(()));
        let kept = per_node(cluster, "server", "replicas")[3];
        assert!((1..6).contains(&kept), "node-4 keeps the replicas that had not moved: {kept}");

        json(cluster, "config unset max_concurrent_moves");
        kill_nodes(cluster, &[4]);
        wait_for(cluster, "id", &[1, 2, 3]);
        refused(cluster, "cluster rebalance", "cannot take its share");
        json(cluster, "node remove node-4 --wait");
    });
    assert_eq!(per_node(&cluster, "server", "replicas"), [8; 3]);
    wait_until_healthy(&cluster);
    cluster.dev_pid().expect("runs").signal(Signal::CONT).expect("our child");
    until("the refusal", || cluster.dev_output().contains("node-4 was removed").then_some(()));
    cluster.interrupt().expect("stops");
    cluster.restart().expect("`quorate dev` starts without the removed node");
}

#[test]
#[ignore = "long: waits 30 s for a handoff target"]
fn leaders_even_out_after_a_restart_unless_they_are_pinned() {
    let mut cluster = cluster();
    json(&cluster, "topic create safe --partitions 6");
    json(&cluster, "config set leader_balance_delay_s 0");
    under_load(&mut cluster, 1, |cluster| {
        restart_node(cluster, 1);
        assert_eq!(per_node(cluster, "server", "leaders")[0], 0);
        json(cluster, "config set leader_balance_delay_s 1");
        wait_for(cluster, "leaders", &[3, 3, 3]);

        for partition in (0..5).map(|number| format!("safe/{number}")) {
            let pin = || quorate(cluster, &["leader", "handoff", &partition, "--to", "node-2"]).code() == 0;
            until("the pin", || pin().then_some(()));
        }
        wait_for(cluster, "leaders", &[2, 5, 2]);
    });
}

/// Follows "Move an observer" in docs/operations/scaling.md. The new host is another loopback address.
fn move_observer(keep_data: bool) {
    let mut cluster = cluster();
    json(&cluster, "topic create safe --partitions 3");
    under_load(&mut cluster, 1, |cluster| {
        for name in (1..=3).flat_map(|id| [format!("observer-{id}"), format!("node-{id}")]) {
            let (path, ports) = (cluster.files().config(&name), cluster.ports());
            let mut text = std::fs::read_to_string(&path).expect("a configuration");
            for old in [ports.observer(3), ports.observer_peer(3)] {
                text = text.replace(&old.to_string(), &format!("127.0.0.2:{}", old.port()));
            }
            std::fs::write(&path, text).expect("writable");
        }
        for id in [1, 3, 2] {
            stop(cluster, "observer", id);
            if id == 3 && !keep_data {
                std::fs::remove_dir_all(cluster.files().data("observer-3")).expect("removable");
            }
            cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
        }
        for id in 1..=3 {
            wait_until_healthy(cluster);
            restart_node(cluster, id);
        }
        wait_until_healthy(cluster);
        // Without observer 1, nothing is decided unless the moved observer votes.
        stop(cluster, "observer", 1);
        json(cluster, "topic create later --partitions 1");
    });
}

#[test]
#[ignore = "long: restarts processes"]
fn an_observer_moves_to_a_new_host() {
    move_observer(true);
}

#[test]
#[ignore = "long: restarts every process"]
fn a_lost_observer_is_replaced_on_a_new_host() {
    move_observer(false);
}
