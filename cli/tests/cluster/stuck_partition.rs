//! A producer keeps publishing to the healthy partitions while others have no majority.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quorate_chaos::cluster::process::Signal;
use quorate_chaos::cluster::Cluster;
use quorate_client::{DeliveryFuture, OnGap, Producer, Reason, Record};

use crate::common::{binary, kill_nodes, pipe, quorate, runtime};

const PARTITIONS: u32 = 4;
const BUFFER_RECORDS: u32 = 256;
/// The records for each partition. They would fill the buffer several times.
const ROUNDS: usize = 1_000;
/// Much longer than the test, so that no timeout frees the buffer.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(300);
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn one_task_keeps_publishing_while_a_partition_has_no_majority() {
    let cluster = Cluster::start_with_nodes(binary(), 4).unwrap_or_else(|e| panic!("{e}"));
    quorate(&cluster, &["topic", "create", "payments", "--partitions", &PARTITIONS.to_string()]).ok();
    let runtime = runtime();
    let client = runtime.block_on(cluster.client()).unwrap_or_else(|e| panic!("{e}"));
    let builder = client.producer("payments").max_buffered_records(BUFFER_RECORDS).delivery_timeout(DELIVERY_TIMEOUT);
    // A batch that was in flight to a killed node is abandoned. Halting its key would empty the partition's queue.
    let producer = runtime.block_on(builder.on_gap(OnGap::Continue).build()).expect("the topic exists");
    let keys = runtime.block_on(key_of_each_partition(&producer));

    let (victims, is_stuck) = choose_victims(&cluster);
    kill_nodes(&cluster, &victims);
    let (stuck, refused) = runtime.block_on(async {
        let publishing = tokio::time::timeout(LIMIT, publish(&producer, &keys, &is_stuck));
        publishing.await.expect("the stuck partitions have stopped the healthy ones")
    });
    assert!(refused > ROUNDS / 2, "{} buffered, {refused} refused", stuck.len());
    let keyless = runtime.block_on(async { tokio::time::timeout(LIMIT, publish_without_keys(&producer)).await });
    keyless.expect("records without a key went to a stuck partition");
    let stuck_key = &keys[is_stuck.iter().position(|is_stuck| *is_stuck).expect("a stuck partition")];
    no_row_passes_one_that_did_not_fit(&cluster, stuck_key);

    // What the producer has buffered for the stuck partitions is delivered when they return.
    cluster.dev_pid().expect("runs").signal(Signal::CONT).expect("our child");
    let outcomes = runtime.block_on(join_all(stuck));
    assert!(outcomes.iter().any(Result::is_ok), "{outcomes:?}");
    assert!(
        outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).all(|error| error.maybe_applied()),
        "{outcomes:?}"
    );
}

/// The rows exceed the partition's half of the default buffer.
fn no_row_passes_one_that_did_not_fit(cluster: &Cluster, key: &str) {
    let rows = ("x".repeat(1_000_000) + "\n").repeat(20);
    let arguments = ["produce", "payments", "--key", key, "--keep-going", "--timeout", "10s"];
    let done = pipe(cluster.command().args(arguments), rows.as_bytes());
    let report = done.text() + &done.stderr;
    assert!(report.contains("has the same record key and failed"), "{report}");
}

async fn key_of_each_partition(producer: &Producer) -> Vec<String> {
    let mut keys = BTreeMap::new();
    for key in (0..).map(|number: u32| number.to_string()) {
        let receipt = producer.send(Record::new("").key(key.clone())).await.expect("queued").await.expect("stored");
        keys.insert(receipt.partition, key);
        if keys.len() == PARTITIONS as usize {
            break;
        }
    }
    keys.into_values().collect()
}

/// Two nodes that have the majority of some partitions, but not of all. Also returns which partitions those are.
fn choose_victims(cluster: &Cluster) -> ([u64; 2], Vec<bool>) {
    let topic = quorate(cluster, &["topic", "describe", "payments", "--output", "json"]).ok().json();
    let partitions = topic["partition"].as_array().expect("a list");
    let stuck_by = |nodes: [u64; 2]| -> Vec<bool> {
        let replicas = partitions.iter().map(|partition| partition["replicas"].to_string());
        replicas.map(|replicas| nodes.iter().all(|node| replicas.contains(&format!("node-{node}")))).collect()
    };
    let mut choices = [[1, 2], [1, 3], [2, 4]].into_iter().map(|nodes| (nodes, stuck_by(nodes)));
    choices.find(|(_, stuck)| stuck.contains(&true) && stuck.contains(&false)).unwrap_or_else(|| panic!("{topic}"))
}

/// Sends to every partition in turn, and waits for the receipts of the healthy ones.
/// Returns the outstanding records, and the number that `send` has refused.
async fn publish(producer: &Producer, keys: &[String], is_stuck: &[bool]) -> (Vec<DeliveryFuture>, usize) {
    let mut healthy = Vec::new();
    let mut stuck = Vec::new();
    let mut refused = 0;
    for (key, is_stuck) in keys.iter().zip(is_stuck).cycle().take(ROUNDS * keys.len()) {
        loop {
            match producer.send(Record::new("").key(key.clone())).await {
                Ok(pending) if *is_stuck => stuck.push(pending),
                Ok(pending) => healthy.push(pending),
                Err(error) => {
                    assert!(error.reason() == Reason::Busy && error.is_definite(), "{error}");
                    if !is_stuck {
                        // On a loaded machine, a failover can take as long as the producer waits.
                        tokio::time::sleep(Duration::from_millis(10)).await;
                        continue;
                    }
                    refused += 1;
                }
            }
            break;
        }
    }
    try_join_all(healthy).await.expect("the healthy partitions commit");
    (stuck, refused)
}

async fn publish_without_keys(producer: &Producer) {
    let mut keyless = Vec::new();
    for _ in 0..ROUNDS {
        keyless.push(producer.send(Record::new("")).await.expect("a record without a key is never refused"));
    }
    try_join_all(keyless).await.expect("they are committed");
}
