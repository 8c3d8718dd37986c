//! Planned handoffs, drains and graceful shutdowns under load (protocol H1, H2). No request fails, and no record is
//! lost.

use std::time::Duration;

use futures::stream::{self, StreamExt};
use quorate_chaos::audit::{end_offsets, read_back};
use quorate_chaos::bench::{failover, FailoverSettings, Fault, Target};
use quorate_chaos::cluster::fault::Injection;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::workload::{LoadSpec, OpenLoop};
use quorate_client::admin::TopicSpec;
use quorate_client::PartitionNo;
use quorate_proto::v1;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::subscribe_request::Kind as Ask;
use quorate_proto::v1::subscribe_response::Kind as Pushed;
use serde_json::Value;

use crate::common::{self, cluster, quorate, runtime};
use crate::load::{audit, client, processes_of, start_load, wait_for_acks, MAX_GAP};

#[test]
fn handoffs_under_load_fail_and_resend_no_request() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let settings = FailoverSettings::new(Fault::Handoff, 5);
    let reported = |text: &str| println!("{text}");
    let run = failover(Target::running(cluster.access().expect("readable")), &settings, &reported);
    let report = runtime().block_on(run).unwrap_or_else(|e| panic!("{e}"));
    println!("{}", report.summary());
    assert!(report.audit.is_clean(), "{:?}\n{:?}", report.audit, report.findings);
    let figures = report.failover.expect("figures");
    // Only requests that were sent after the release are redirected to the new leader (protocol H1).
    assert_eq!((figures.failed, figures.resent - figures.resent_after_release), (0, 0), "{figures:?}");
    assert_eq!(figures.phases_sum_ms.iter().flatten().count(), 5, "every handoff is recorded: {figures:?}");
    let slo = quorate(&cluster, &["slo"]).ok().text();
    assert!(slo.contains("handoff"), "{slo}");
}

/// Protocol H2. The delays hit the target at different steps of the handoff.
#[test]
#[ignore = "long: repeated faults"]
fn a_handoff_survives_a_killed_or_paused_target() {
    let _exclusive = crate::exclusive();
    for (kill, delay_ms) in [(true, 5), (true, 12), (false, 5), (false, 12)] {
        // A new cluster each time: a node is no valid target for 30 s after a fault.
        let cluster = cluster();
        runtime().block_on(async {
            let (load, from) = start_load(&cluster, "moved", 1, 500.0).await;
            wait_for_acks(&load).await;
            let client = client(&cluster).await;
            let (admin, view) = (client.admin(), ClusterView::new(&client));
            let target = view.leader("moved", 0).await.expect("a leader") % 3 + 1;
            let (name, host) = (format!("node-{target}"), processes_of(&view, [target]).await);
            let fault = if kill { Injection::Kill(host[1..].to_vec()) } else { Injection::Pause(host) };
            let inject = async {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                fault.inject(None).expect("our processes");
            };
            let (handoff, ()) = tokio::join!(admin.handoff("moved", PartitionNo(0), &name), inject);
            println!("{fault:?} after {delay_ms} ms: {:?}", handoff.map(|partition| partition.leader));
            wait_for_acks(&load).await;
            fault.undo(None).expect("our processes");
            let stats = load.stop().await.expect("the load stops");
            assert!(stats.failures.is_empty(), "no request fails: {:?}", stats.failures);
            assert!(stats.timeline.longest_gap().length() < MAX_GAP, "{:?}", stats.timeline.longest_gap());
            audit(&cluster, "moved", &from, stats).await;
        });
    }
}

fn leaders(cluster: &Cluster, node: &str) -> u64 {
    let list = quorate(cluster, &["node", "list", "--output", "json"]).ok().json();
    let found = list["nodes"].as_array().and_then(|nodes| nodes.iter().find(|n| n["name"] == node)).cloned();
    found.unwrap_or(Value::Null)["leaders"].as_u64().unwrap_or_else(|| panic!("no {node} in {list}"))
}

#[test]
fn drain_and_sigterm_hand_off_leaders_under_load() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let runtime = runtime();
    let (load, from, view) = runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        client.admin().create_topic(TopicSpec::new("drained").partitions(6)).await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        for partition in 0..6 {
            view.wait_healthy("drained", partition).await.unwrap_or_else(|e| panic!("{e}"));
        }
        let from = end_offsets(&client, "drained").await.unwrap_or_else(|e| panic!("{e}"));
        let topic = "drained".to_owned();
        let shape = LoadSpec::one_producer(topic, 9, 200);
        let load = OpenLoop::start(&client, shape, 400.0, None).await.unwrap_or_else(|e| panic!("{e}"));
        (load, from, view)
    });
    assert!(leaders(&cluster, "node-1") > 0);
    let drained = quorate(&cluster, &["node", "drain", "node-1", "--output", "json"]).ok().json();
    assert_eq!(drained["node"]["leaders"], 0, "{drained}");
    assert_eq!(leaders(&cluster, "node-1"), 0);
    let refused = quorate(&cluster, &["leader", "handoff", "drained/0", "--to", "node-1", "--output", "json"]);
    assert_ne!(refused.code(), 0);
    let refused = refused.json();
    assert_eq!(refused["error"]["reason"], "REFUSED_UNSAFE", "{refused}");
    assert!(refused.to_string().contains("the target is being drained"), "{refused}");
    quorate(&cluster, &["node", "undrain", "node-1"]).ok();

    // On SIGTERM the node hands off its leaders and exits, and its supervisor restarts it.
    let pid = runtime.block_on(view.pid("server", 2)).unwrap_or_else(|e| panic!("{e}"));
    assert!(leaders(&cluster, "node-2") > 0);
    let mut unread = runtime.block_on(subscribed(&cluster, &view, 2));
    pid.signal(quorate_chaos::cluster::process::Signal::TERM).expect("the node runs");
    common::until("the node to come back", || runtime.block_on(view.pid("server", 2)).is_ok_and(|now| now != pid));
    // The node did not wait for the subscriber that reads nothing.
    let last = runtime.block_on(async {
        let mut last = None;
        while let Ok(Some(message)) = unread.message().await {
            last = message.kind;
        }
        last
    });
    assert!(matches!(last, Some(Pushed::GoingAway(_) | Pushed::Error(_))), "the stream ends with a notice: {last:?}");

    let progress = runtime.block_on(async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        load.stop().await.unwrap_or_else(|e| panic!("{e}"))
    });
    assert!(progress.failures.is_empty(), "no request fails: {:?}", progress.failures);
    let mut ledger = progress.ledger;
    let reached_end = runtime.block_on(async {
        let reader = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        read_back(&reader, "drained", &from, &mut ledger).await.unwrap_or_else(|e| panic!("{e}"))
    });
    let (audit, findings) = ledger.close(reached_end);
    println!("{audit:?}");
    assert!(audit.is_clean() && reached_end && audit.acknowledged > 0, "{audit:?}\n{findings:?}");
}

/// An open subscription to the end of a partition that this node leads.
async fn subscribed(cluster: &Cluster, view: &ClusterView, node: u64) -> tonic::Streaming<v1::SubscribeResponse> {
    let mut led = None;
    for partition in 0..6 {
        let found = view.partition("drained", partition).await.unwrap_or_else(|e| panic!("{e}"));
        led = led.or((found.leader_id() == node).then_some(found));
    }
    let led = led.expect("it leads one");
    let partition =
        v1::Partition { topic: led.topic, partition: led.partition.get(), raft_group_id: led.raft_group_id };
    let start = v1::FetchRequest { partition: Some(partition), offset: led.high_watermark.get(), ..Default::default() };
    let asks = [Ask::Start(start), Ask::CreditBytes(1 << 30)].map(|kind| v1::SubscribeRequest { kind: Some(kind) });
    let address = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.ports().node(node)));
    let channel = address.expect("an address").connect().await.unwrap_or_else(|e| panic!("{e}"));
    let mut client = LogClient::new(channel);
    let answers = client.subscribe(stream::iter(asks).chain(stream::pending())).await;
    answers.unwrap_or_else(|e| panic!("{e}")).into_inner()
}

#[test]
fn a_leader_can_be_pinned_and_unhealthy_targets_are_refused() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let before = quorate(&cluster, &["partition", "describe", "orders/0", "--output", "json"]).ok().json();
    let to = if before["leader"] == "node-2" { "node-3" } else { "node-2" };
    let moved = quorate(&cluster, &["leader", "handoff", "orders/0", "--to", to, "--output", "json"]).ok().json();
    assert_eq!(moved["leader"], to, "{moved}");
    let after = quorate(&cluster, &["partition", "describe", "orders/0", "--output", "json"]).ok().json();
    assert_eq!((&after["leader"], &after["pinned_to"]), (&Value::from(to), &Value::from(to)), "{after}");
    quorate(&cluster, &["leader", "unpin", "orders/0"]).ok();
    let after = quorate(&cluster, &["partition", "describe", "orders/0", "--output", "json"]).ok().json();
    assert_eq!(after["pinned_to"], Value::Null);
    let again = quorate(&cluster, &["leader", "handoff", "orders/0", "--to", to, "--no-pin", "--output", "json"]);
    assert_eq!(again.json()["error"]["reason"], "INVALID_ARGUMENT", "it leads already");
    let stays = quorate(&cluster, &["leader", "handoff", "orders/0", "--to", to]).ok();
    assert!(stays.text().contains("is already the leader, pinned there"), "{}", stays.text());

    // A node is refused as a target while it is down, and for a while afterwards.
    let refusal = || {
        let refused = quorate(&cluster, &["leader", "handoff", "orders/0", "--to", "node-1"]);
        assert_ne!(refused.code(), 0, "{}", refused.text());
        refused.stderr
    };
    common::kill_nodes(&cluster, &[1]);
    common::until("node 1 is reported down", || {
        let list = quorate(&cluster, &["node", "list", "--output", "json"]).json();
        list["nodes"].as_array()?.iter().any(|node| node["name"] == "node-1" && node["health"] != "up").then_some(())
    });
    common::until("a refusal of the dead node", || refusal().contains("the target is not fit to lead").then_some(()));
    cluster.dev_pid().expect("runs").signal(quorate_chaos::cluster::process::Signal::CONT).expect("our child");
    common::until("a refusal of the restarted node", || refusal().contains("the target had a fault").then_some(()));
}
