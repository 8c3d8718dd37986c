//! All observers lose their disks (protocol M5). The directory is rebuilt from the data nodes, and the same client
//! continues.

use quorate_chaos::audit::{end_offsets, read_back};
use quorate_chaos::cluster::ClusterView;
use quorate_chaos::workload::{LoadSpec, OpenLoop};
use quorate_client::admin::TopicSpec;
use serde_json::Value;

use crate::common::{self, cluster, quorate, runtime, until};

#[test]
#[ignore = "long: loses all observers"]
fn a_lost_directory_is_rebuilt_from_the_data_nodes() {
    let mut cluster = cluster();
    let runtime = runtime();
    let rebuild = |cluster: &quorate_chaos::cluster::Cluster, more: &[&str]| {
        let args = ["observer", "rebuild", "--from-nodes", "--output", "json"];
        quorate(cluster, &[&args[..], more].concat())
    };
    quorate(&cluster, &["topic", "create", "keyed", "--partitions", "2"]).ok();
    let keyed = ["produce", "keyed", "--key", "k", "--idempotency-key", "payment-1", "--output", "json"];
    let publish = |cluster: &quorate_chaos::cluster::Cluster| {
        let mut command = cluster.command();
        common::pipe(command.args(keyed), b"one payment")
    };
    assert_eq!(publish(&cluster).ok().json()["committed"], 1);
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
    until("a steady load", || (acknowledged() > 300).then_some(()));
    let refused = rebuild(&cluster, &[]);
    assert_eq!(refused.json()["error"]["reason"], "REFUSED_UNSAFE", "the observers have a directory");
    let before = quorate(&cluster, &["partition", "describe", "load/0", "--output", "json"]).ok().json();

    // Kill all observers at once, and delete their data.
    let observers: Vec<Value> = quorate(&cluster, &["node", "list", "--output", "json"]).ok().json()["nodes"]
        .as_array()
        .cloned()
        .unwrap_or_default()
        .into_iter()
        .filter(|node| node["role"] == "observer")
        .collect();
    for node in &observers {
        let pid = u32::try_from(node["pid"].as_u64().unwrap_or_default()).unwrap_or_default();
        let pid = quorate_chaos::cluster::process::ProcessId(pid);
        pid.kill().expect("an observer");
        until("the observer to exit", || (!pid.is_alive()).then_some(()));
    }
    for id in 1..=3 {
        std::fs::remove_dir_all(cluster.files().data(&format!("observer-{id}"))).expect("removable");
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
    }

    // They start with an empty directory, and refuse changes while the data nodes know another one.
    let why = until("the remark", || {
        let text = quorate(&cluster, &["why"]).text();
        text.contains("lost their directory").then_some(text)
    });
    assert!(why.contains("observers-rebuild.md"), "{why}");
    let made = quorate(&cluster, &["topic", "create", "other", "--partitions", "1", "--output", "json"]);
    assert_eq!(made.json()["error"]["reason"], "NEEDS_OPERATOR", "{}", made.text());

    // A plan is offered once the leases have expired. The preview changes nothing.
    let plan = until("a plan", || {
        let preview = rebuild(&cluster, &[]);
        (preview.code() == 0).then(|| preview.json())
    });
    println!("plan: {plan}");
    let effect = plan["effect"].to_string();
    assert!(effect.contains("3 nodes") && effect.contains("load/0"), "{effect}");
    let stale = rebuild(&cluster, &["--plan", "0000-00"]);
    assert_eq!(stale.json()["error"]["reason"], "PLAN_STALE");
    let stopped = acknowledged();
    let done = until("the rebuild", || {
        // A new report may invalidate the plan, so fetch a fresh token each time.
        let token = rebuild(&cluster, &[]).json()["plan"].as_str().unwrap_or_default().to_owned();
        let done = rebuild(&cluster, &["--plan", &token]);
        (done.code() == 0).then(|| done.json())
    });
    assert_eq!(done["done"], true);
    until("the same client continues", || (acknowledged() > stopped + 300).then_some(()));

    let after = quorate(&cluster, &["partition", "describe", "load/0", "--output", "json"]).ok().json();
    println!("before {before}\nafter {after}");
    assert_eq!(after["raft_group_id"], before["raft_group_id"]);
    assert!(after["permit_epoch"].as_u64() > before["permit_epoch"].as_u64(), "{after}");
    assert!(after["epoch"].as_u64() >= before["epoch"].as_u64(), "{after}");
    let again = publish(&cluster).ok().json();
    assert_eq!(again["duplicates"], 1, "the duplicate is detected: {again}");
    quorate(&cluster, &["topic", "create", "other", "--partitions", "1"]).ok();
    let audit = quorate(&cluster, &["audit", "show"]).ok().text();
    assert!(audit.contains("observer rebuild"), "{audit}");
    let refused = rebuild(&cluster, &[]);
    assert_eq!(refused.json()["error"]["reason"], "REFUSED_UNSAFE", "a second rebuild is refused");
    runtime.block_on(async {
        let progress = load.stop().await.unwrap_or_else(|e| panic!("{e}"));
        let reader = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let mut ledger = progress.ledger;
        let reached_end = read_back(&reader, "load", &from, &mut ledger).await.unwrap_or_else(|e| panic!("{e}"));
        let (audit, findings) = ledger.close(reached_end);
        println!("{audit:?}");
        assert!(audit.is_clean() && reached_end, "{audit:?}\n{findings:?}");
    });
}
