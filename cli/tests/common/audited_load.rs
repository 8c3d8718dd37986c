//! An audited load around an operation.

use quorate_chaos::audit::{end_offsets, read_back};
use quorate_chaos::cluster::Cluster;
use quorate_chaos::workload::{LoadSpec, OpenLoop};

use super::runtime;

/// Publishes to the topic `safe` while `act` runs, and audits every record afterwards. No request may fail.
pub fn under_load(cluster: &mut Cluster, run: u64, act: impl FnOnce(&mut Cluster)) {
    let runtime = runtime();
    let (client, load, from) = runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let from = end_offsets(&client, "safe").await.unwrap_or_else(|e| panic!("{e}"));
        let topic = "safe".to_owned();
        let shape = LoadSpec::one_producer(topic, run, 300);
        let load = OpenLoop::start(&client, shape, 300.0, None).await.unwrap_or_else(|e| panic!("{e}"));
        (client, load, from)
    });
    act(cluster);
    let (audit, findings) = runtime.block_on(async {
        let progress = load.stop().await.unwrap_or_else(|e| panic!("{e}"));
        assert!(progress.failures.is_empty(), "no request fails: {:?}", progress.failures);
        println!("longest pause of a partition: {:?}", progress.timeline.longest_gap().length());
        let mut ledger = progress.ledger;
        let reached_end = read_back(&client, "safe", &from, &mut ledger).await.unwrap_or_else(|e| panic!("{e}"));
        assert!(reached_end, "not everything could be read back");
        ledger.close(reached_end)
    });
    println!("{audit:?}");
    assert!(audit.is_clean() && audit.acknowledged > 0, "{audit:?}\n{findings:?}");
}
