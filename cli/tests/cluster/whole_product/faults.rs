//! Kills, pauses, and the loss of the whole cluster. At most one process is down at a time.

use quorate_chaos::cluster::process::{ProcessId, Signal};
use quorate_chaos::cluster::ClusterView;
use rand::Rng;

use super::ledger::Key;
use super::records;
use super::world::{World, TOPIC};
use crate::common::until;

/// Kills a data node, which its supervisor restarts, or an observer.
pub fn kill(world: &mut World) {
    let role = if world.rng.random_bool(0.7) { "server" } else { "observer" };
    let (id, victim) = choose_victim(world, role);
    victim.kill().expect("a running process");
    if role == "observer" {
        until("the observer has exited", || (!victim.is_alive()).then_some(()));
        world.cluster.start_process(role, id).unwrap_or_else(|e| panic!("{e}"));
    }
}

/// Health must not stay green while a data node hangs.
pub fn pause(world: &mut World) {
    let (_, victim) = choose_victim(world, "server");
    victim.signal(Signal::STOP).expect("a running process");
    until("health reports the node", || (world.run("cluster health").code() != 0).then_some(()));
    // Its supervisor may have replaced it meanwhile.
    let _ = victim.signal(Signal::CONT);
}

/// Loses the cluster right after a publish, and recovers the topic into a new one.
pub fn recover(world: &mut World) {
    let id = world.json(&format!("topic describe {TOPIC}"))["topic_id"].as_str().expect("an ID").to_owned();
    let recover = format!("topic recover {TOPIC} --id {id} --from {}", world.store_url());
    until("every partition has a manifest", || (world.run(&format!("{recover} --dry-run")).code() == 0).then_some(()));
    records::publish(world);
    world.replace_cluster();
    let report = world.json(&recover);
    let partitions = report["partition"].as_array().expect("a list");
    let ends: Vec<u64> = partitions.iter().map(|one| one["end_offset"].as_u64().expect("an offset")).collect();
    world.ledger.recovered(&ends);
    records::read(world);
    let lost = world.ledger.keys.iter().filter(|(_, (truth, _))| *truth == Key::Lost);
    if let Some((key, _)) = lost.max_by_key(|(_, (_, created_at))| *created_at) {
        let key = key.clone();
        records::check_outcome(world, "resolve", &key, true);
    }
}

pub fn wait_until_healthy(world: &mut World) {
    until("the cluster is healthy", || {
        let health = world.run("cluster health");
        (health.code() == 0).then_some(()).ok_or_else(|| health.text())
    });
}

fn choose_victim(world: &mut World, role: &str) -> (u64, ProcessId) {
    let id = world.rng.random_range(1..=3);
    // Right after a kill, the observers may not have noticed it yet.
    until("every process runs", || {
        let processes = world.runtime.block_on(ClusterView::new(&world.client).processes());
        processes.is_ok_and(|all| all.iter().filter(|one| one.role != "supervisor").count() == 6).then_some(())
    });
    wait_until_healthy(world);
    let victim = world.runtime.block_on(ClusterView::new(&world.client).pid(role, id));
    (id, victim.unwrap_or_else(|e| panic!("{e}")))
}
