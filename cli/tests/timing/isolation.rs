//! Overload stays contained: retries do not multiply, and one partition or reader does not starve the others.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use quorate_chaos::cluster::fault::Injection;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::measure::metrics::sample;
use quorate_chaos::workload::{closed_loop, LoadSpec, OpenLoop};
use quorate_client::{Client, Offset, PartitionNo, StartAt};
use quorate_ops::dev_layout::NODES;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::{self, subscribe_request::Kind};
use tokio::time::sleep;

use crate::common::{cluster, eventually, peak_memory_mib, runtime, scrape};
use crate::load::{audit, client, prepare_topic, processes_of, start_load, wait_for_acks};

/// Longest time that a record of an unaffected partition may wait, during a fault or a flood of 6 s beside it.
const MAX_QUIET_LATENCY: Duration = Duration::from_secs(1);

/// The sum of a metric over the three data nodes; `None` if no node has it.
fn total(cluster: &Cluster, metric: &str) -> Option<f64> {
    (1..=NODES).filter_map(|id| sample(&scrape(cluster.ports().node_metrics(id)), metric)).reduce(|a, b| a + b)
}

async fn pause(view: &ClusterView, nodes: impl IntoIterator<Item = u64>, duration: Duration) {
    let fault = Injection::Pause(processes_of(view, nodes).await);
    fault.inject(None).expect("our processes");
    sleep(duration).await;
    fault.undo(None).expect("our processes");
}

/// Reads these offsets in order. After each MiB it sleeps for `delay`.
async fn read(client: &Client, topic: &str, offsets: std::ops::Range<u64>, delay: Duration) {
    let mut consumer = client.consumer(topic).start_at(StartAt::Offset(Offset(offsets.start)));
    if !delay.is_zero() {
        // Prefetching would hide the reader's speed from the node.
        consumer = consumer.prefetch_bytes(0);
    }
    let (mut consumer, mut bytes) = (consumer.build().await.expect("a consumer"), 0);
    for offset in offsets {
        let record = consumer.next().await.expect("a record").expect("readable");
        assert_eq!(record.offset, Offset(offset));
        bytes += record.value.len();
        if bytes >= 1 << 20 {
            bytes = 0;
            sleep(delay).await;
        }
    }
}

#[test]
#[ignore = "long: saturates the machine"]
fn producers_back_off_while_there_is_no_majority_and_resume_afterwards() {
    const PRODUCERS: u32 = 50;
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    runtime().block_on(async {
        let clients = join_all((0..PRODUCERS).map(|_| client(&cluster))).await;
        let from = prepare_topic(&clients[0], "outage").await;
        let view = ClusterView::new(&clients[0]);
        let leader = view.leader("outage", 0).await.expect("a leader");
        let shape = LoadSpec { producers: PRODUCERS, ..LoadSpec::one_producer("outage", 1, 200) };
        let outage = async {
            let published = async || view.partition("outage", 0).await.is_ok_and(|now| now.high_watermark.get() > 0);
            eventually("the first records", published).await;
            pause(&view, (1..=NODES).filter(|id| *id != leader), Duration::from_millis(2_500)).await;
        };
        let (load, ()) = tokio::join!(closed_loop(&clients, shape, 4, Duration::from_secs(6)), outage);
        let stats = load.expect("the producers start").stats;
        // 200 records are in flight. If all producers retried every 100 ms, there would be at least 1 250 refusals.
        let refused = total(&cluster, "quorate_publish_refused_total").unwrap_or(0.0);
        assert!(refused <= 400.0, "{refused} refusals");
        assert!(stats.failures.is_empty(), "every record is acknowledged in the end: {:?}", stats.failures);
        audit(&cluster, "outage", &from, stats).await;
    });
}

#[test]
#[ignore = "long: saturates the machine"]
fn a_flooded_partition_leaves_others_served_in_bounded_memory() {
    /// The memory budget of 512 MiB, plus a fifth.
    const MAX_MEMORY_MIB: u64 = 614;
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    runtime().block_on(async {
        let (quiet, quiet_from) = start_load(&cluster, "quiet", 1, 200.0).await;
        let (flooder, reader) = (client(&cluster).await, client(&cluster).await);
        let from = prepare_topic(&flooder, "flooded").await;
        let view = ClusterView::new(&reader);
        let leader = cluster.ports().node(view.leader("flooded", 0).await.expect("a leader"));
        let partition = Some(v1::Partition { topic: "flooded".to_owned(), partition: 0, raft_group_id: 0 });
        let mut stuck = Vec::new();
        for _ in 0..3 {
            let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{leader}")).expect("an address");
            let start = Kind::Start(v1::FetchRequest { partition: partition.clone(), ..Default::default() });
            let requests = [start, Kind::CreditBytes(1 << 30)].map(|kind| v1::SubscribeRequest { kind: Some(kind) });
            let mut log = LogClient::new(endpoint.connect().await.expect("it listens"));
            stuck.push(log.subscribe(stream::iter(requests).chain(stream::pending())).await.expect("subscribed"));
        }
        let shape = LoadSpec { producers: 2, ..LoadSpec::one_producer("flooded", 2, 1_024) };
        let meanwhile = async {
            wait_for_acks(&quiet).await;
            let end = reader.list_offset("flooded", PartitionNo(0), StartAt::Latest).await.expect("a leader").0;
            assert!(end > 0, "the flood has started");
            join_all((0..4).map(|_| read(&reader, "flooded", 0..end, Duration::ZERO))).await;
        };
        let flood = closed_loop(std::slice::from_ref(&flooder), shape, 64, Duration::from_secs(6));
        let (flood, ()) = tokio::join!(flood, meanwhile);
        for id in 1..=NODES {
            let memory = peak_memory_mib(view.pid("server", id).await.expect("a node process"));
            assert!(memory <= MAX_MEMORY_MIB, "node-{id} used {memory} MiB");
        }
        let quiet = quiet.stop().await.expect("the load stops");
        println!("quiet partition: {:?}", quiet.latency.summary());
        assert!(quiet.worst_latency < MAX_QUIET_LATENCY, "a quiet record waited for {:?}", quiet.worst_latency);
        assert!(quiet.failures.is_empty(), "{:?}", quiet.failures);
        audit(&cluster, "quiet", &quiet_from, quiet).await;
        audit(&cluster, "flooded", &from, flood.expect("the producers start").stats).await;
    });
}

/// Both partitions have the same leader node. The followers of one of them are on two added nodes, which are paused.
#[test]
#[ignore = "long: moves replicas"]
fn a_stuck_partition_does_not_block_others_on_its_node() {
    const ADDED: [u64; 2] = [NODES + 1, NODES + 2];
    let _exclusive = crate::exclusive();
    let (mut cluster, runtime) = (cluster(), runtime());
    let client = runtime.block_on(client(&cluster));
    // Create the topics first, so that their replicas are on the first three nodes.
    let [_, stuck_from] = ["quiet", "stuck"].map(|topic| runtime.block_on(prepare_topic(&client, topic)));
    ADDED.into_iter().try_for_each(|id| cluster.add_node(id)).expect("two more nodes");
    runtime.block_on(async {
        let (admin, view) = (client.admin(), ClusterView::new(&client));
        let leader = view.leader("stuck", 0).await.expect("a leader");
        for (old, new) in (1..=NODES).filter(|id| *id != leader).zip(ADDED) {
            let (from, to) = (format!("node-{old}"), format!("node-{new}"));
            // The observers refuse until the new node is up and the previous move has finished.
            eventually("a move", async || admin.replace_replica("stuck", PartitionNo(0), &from, &to).await.is_ok())
                .await;
            let moved =
                async || view.partition("stuck", 0).await.is_ok_and(|p| p.replicas.iter().all(|r| r.node.get() != old));
            eventually("the end of the move", moved).await;
        }
        for topic in ["quiet", "stuck"] {
            eventually("the shared leader", async || {
                view.wait_healthy(topic, 0).await.is_ok_and(|partition| partition.leader_id() == leader)
                    || admin.pin_leader(topic, PartitionNo(0), &format!("node-{leader}")).await.is_ok()
            })
            .await;
        }
        let (quiet, quiet_from) = start_load(&cluster, "quiet", 1, 100.0).await;
        let stuck =
            OpenLoop::start(&client, LoadSpec::one_producer("stuck", 2, 4_096), 200.0, None).await.expect("a producer");
        wait_for_acks(&stuck).await;
        pause(&view, ADDED, Duration::from_secs(6)).await;
        wait_for_acks(&stuck).await;

        let quiet = quiet.stop().await.expect("the load stops");
        let stuck = stuck.stop().await.expect("the load stops");
        let stuck_gap = stuck.timeline.longest_gap().length();
        println!("stuck for {stuck_gap:?}; quiet partition: {:?}", quiet.latency.summary());
        assert!(stuck_gap > Duration::from_secs(5), "the partition was stuck for only {stuck_gap:?}");
        assert!(quiet.worst_latency < MAX_QUIET_LATENCY, "a quiet record waited for {:?}", quiet.worst_latency);
        assert!(quiet.failures.is_empty(), "{:?}", quiet.failures);
        audit(&cluster, "quiet", &quiet_from, quiet).await;
        audit(&cluster, "stuck", &stuck_from, stuck).await;
    });
}

#[test]
#[ignore = "long: saturates the machine"]
fn readers_at_different_speeds_do_not_evict_each_others_blocks() {
    const READERS: u32 = 32;
    /// Records of 1 KiB for each reader: 64 MiB in all.
    const EACH: u64 = 2_048;
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    runtime().block_on(async {
        let client = client(&cluster).await;
        let from = prepare_topic(&client, "backlog").await;
        let shape = LoadSpec { idempotency_keys: false, ..LoadSpec::one_producer("backlog", 1, 1_024) };
        let fill = OpenLoop::start(&client, shape, 1e6, Some(EACH * u64::from(READERS))).await.expect("a producer");
        let stats = fill.wait().await.expect("the backlog is written");
        assert!(stats.failures.is_empty(), "{:?}", stats.failures);
        let reader = |number: u32| {
            let start = EACH * u64::from(number);
            read(&client, "backlog", start..start + EACH, Duration::from_secs(1) * number / READERS)
        };
        join_all((0..READERS).map(reader)).await;
        assert_eq!(total(&cluster, "quorate_catch_up_evicted_bytes_total"), Some(0.0));
        audit(&cluster, "backlog", &from, stats).await;
    });
}
