//! Slow flushes of the write-ahead logs (protocol B4). Needs root and `mount`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_chaos::cluster::volume::Volume;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_client::admin::FailoverCause;
use quorate_client::Client;
use quorate_ops::dev_layout::{FileLayout, NODES};

use crate::common::{binary, can_mount, runtime};
use crate::load::{audit, client, start_load};

const TOPIC: &str = "slow";

/// Freezes a file system for 200 ms at a time, for 5 s. Returns the longest freeze, including the calls themselves.
fn freeze_repeatedly(volume: &Volume) -> Duration {
    let (started, mut longest) = (Instant::now(), Duration::ZERO);
    while started.elapsed() < Duration::from_secs(5) {
        let frozen_at = Instant::now();
        volume.freeze().expect("frozen");
        std::thread::sleep(Duration::from_millis(200));
        volume.thaw().expect("thawed");
        longest = longest.max(frozen_at.elapsed());
        std::thread::sleep(Duration::from_millis(10));
    }
    longest
}

/// The leader and the term of every partition, and the ID of every process.
async fn leaders_and_processes(client: &Client) -> (Vec<(u64, u64)>, Vec<u32>) {
    let view = ClusterView::new(client);
    let mut leaders = Vec::new();
    for (topic, number) in [(TOPIC, 0), ("orders", 0), ("orders", 1), ("orders", 2)] {
        let partition = view.wait_healthy(topic, number).await.expect("a healthy partition");
        leaders.push((partition.leader_id(), partition.term));
    }
    (leaders, view.nodes().await.expect("the observers answer").iter().map(|node| node.pid).collect())
}

#[test]
#[ignore = "long: needs root"]
fn flushes_of_200_ms_cause_no_failover() {
    let _exclusive = crate::exclusive();
    if !can_mount() {
        return;
    }
    let mount = |files: &FileLayout| {
        let names = (1..=NODES).flat_map(|id| [format!("node-{id}"), format!("observer-{id}")]);
        names.map(|name| Volume::on_disk(&files.data(&name).join("wal"), 1_024).map(Arc::new)).collect()
    };
    let cluster = Cluster::start_on_volumes(binary(), "never", mount).unwrap_or_else(|e| panic!("{e}"));
    runtime().block_on(async {
        let (load, from) = start_load(&cluster, TOPIC, 1, 100.0).await;
        let client = client(&cluster).await;
        let failovers = async || client.admin().unstable().list_failovers(1_000).await.expect("the observers answer");
        let (before, since) = (leaders_and_processes(&client).await, failovers().await.as_of_us);
        // Blocking is harmless here: the load runs on the runtime's worker threads.
        let longest_freeze = std::thread::scope(|scope| {
            let threads: Vec<_> =
                cluster.volumes().iter().map(|volume| scope.spawn(|| freeze_repeatedly(volume))).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).max().expect("six volumes")
        });
        let after = leaders_and_processes(&client).await;
        let mut recorded = failovers().await.failovers;
        recorded.retain(|failover| failover.at_us > since && failover.cause() != FailoverCause::Handoff);
        let stats = load.stop().await.expect("the load stops");
        // If the underlying disk stalls for a second, leaders are right to step down.
        let stable = after == before && recorded.is_empty();
        assert!(stable || longest_freeze >= Duration::from_secs(1), "{before:?}\n{after:?}\n{recorded:?}");
        assert!(stats.failures.is_empty(), "{:?}", stats.failures);
        audit(&cluster, TOPIC, &from, stats).await;
    });
}
