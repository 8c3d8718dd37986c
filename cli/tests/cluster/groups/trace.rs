//! `quorate trace`. The retention cases run on the same cluster.

use quorate_chaos::cluster::Cluster;
use quorate_client::{Client, KeyOutcome, KeyTrace, Offset, PartitionNo, Record, StartAt};
use serde_json::{json, Value};

use super::fixture::{next, within, Topic};
use super::retention;
use crate::common::{cluster, kill_nodes, quorate, runtime, until, CommandOutput};

/// The record key of all payments.
const ACCOUNT: &str = "account-7";
const BY_KEY: &str = "trace traced --idempotency-key payment-1";

pub fn run(cluster: &Cluster, command: &str) -> CommandOutput {
    quorate(cluster, &command.split(' ').chain(["--timeout", "60s"]).collect::<Vec<_>>())
}

/// Runs a command that must succeed.
pub fn json(cluster: &Cluster, command: &str) -> Value {
    run(cluster, &format!("{command} --output json")).ok().json()
}

/// Executes a reset, which creates the group if it is missing.
pub fn reset(cluster: &Cluster, group: &str, topic: &str, to: &str) {
    let command = format!("group reset {group} --topic {topic} --to {to}");
    let preview = run(cluster, &format!("{command} --output json")).json();
    let plan = preview["plan"].as_str().unwrap_or_else(|| panic!("{preview}"));
    assert_eq!(json(cluster, &format!("{command} --plan {plan}"))["done"], true);
}

/// Joins `group` as `member`, acknowledges `count` records, and leaves.
pub async fn acknowledge(client: &Client, topic: &str, group: &str, member: &str, count: usize) {
    let builder = client.consumer(topic).group(group).member_name(member).max_unacked(1);
    let mut consumer = builder.start_at(StartAt::Earliest).build().await.expect("joins");
    for _ in 0..count {
        within("a commit", next(&mut consumer).await.ack()).await.expect("committed");
    }
    within("the close", consumer.close()).await.expect("closed");
}

/// The trace of `payment-1`, without the time of the answer.
fn traced(cluster: &Cluster, command: &str) -> Value {
    let mut trace = json(cluster, command);
    assert!(trace["history"]["until_us"].take().as_i64() > trace["committed"]["at_us"].as_i64());
    trace
}

#[test]
fn a_trace_outlives_its_leader_and_retention_waits_for_groups() {
    let (cluster, runtime) = (cluster(), runtime());
    let client = Client::builder().observers(cluster.observers()).client_id("gateway").build();
    let client = runtime.block_on(client).expect("connects");
    let trace = std::thread::scope(|scope| {
        scope.spawn(|| runtime.block_on(retention::the_slowest_group_holds_records_back(&cluster, &client)));
        scope.spawn(|| runtime.block_on(retention::a_trimmed_offset_is_an_error_and_stays(&cluster, &client)));
        runtime.block_on(async {
            let trace = a_trace_has_the_origin_and_each_groups_history(&cluster, &client).await;
            a_record_is_found_by_its_idempotency_key(&cluster, &client, &trace).await;
            a_small_history_reports_its_span(&cluster, &client).await;
            trace
        })
    });
    a_missing_record_is_an_error(&cluster);
    offsets_and_history_survive_repair_and_failover(&cluster, &trace);
}

async fn a_trace_has_the_origin_and_each_groups_history(cluster: &Cluster, client: &Client) -> Value {
    Topic::create(client, "traced", 2).await;
    let producer = client.producer("traced").build().await.expect("a producer");
    let mut partition = PartitionNo(0);
    // The duplicate takes a sequence number, but no offset.
    for key in ["payment-0", "payment-0", "payment-1"] {
        let sent = producer.send(Record::new("10").key(ACCOUNT).idempotency_key(key)).await.expect("buffered");
        partition = sent.await.expect("committed").partition;
    }

    let builder = client.consumer("traced").group("settlement").member_name("worker-1");
    let mut consumer = builder.start_at(StartAt::Earliest).build().await.expect("joins");
    next(&mut consumer).await.ack().await.expect("committed");
    next(&mut consumer).await.nack(std::time::Duration::ZERO, "ledger\nis down").await.expect("committed");
    next(&mut consumer).await.ack().await.expect("committed");
    consumer.close().await.expect("closed");
    reset(cluster, "settlement", "traced", "earliest");
    acknowledge(client, "traced", "settlement", "worker-2", 2).await;

    let mut consumer = client
        .consumer("traced")
        .group("risk")
        .member_name("checker")
        .start_at(StartAt::Earliest)
        .build()
        .await
        .expect("joins");
    next(&mut consumer).await.ack().await.expect("committed");
    next(&mut consumer).await.dead_letter("unknown account").await.expect("committed");
    let command = format!("trace traced --offset {}:1", partition.get());
    until("the dead letter", || (json(cluster, &command)["groups"][0]["state"] == "dead_lettered").then_some(()));
    consumer.close().await.expect("closed");

    let trace = traced(cluster, &command);
    let (published, committed) = (&trace["published"], &trace["committed"]);
    assert_eq!((&published["principal"], &published["client_id"]), (&json!("anonymous@127.0.0.1"), &json!("gateway")));
    assert_eq!(published["producer"]["sequence"], 2, "{trace}");
    assert!(published["at_us"].as_i64() > Some(0) && published["at_us"].as_i64() <= committed["at_us"].as_i64());
    assert!(committed["leader"].as_str().is_some_and(|name| name == format!("node-{}", committed["leader_node"])));
    assert_eq!(trace["history"]["complete"], true);

    let settlement = &trace["groups"][1];
    assert_eq!(settlement["state"], "acknowledged");
    assert_eq!(settlement["deliveries"], json!({ "worker-1": 2, "worker-2": 1 }), "{settlement}");
    let events = settlement["events"].as_array().expect("events").iter();
    let events: Vec<_> =
        events.filter_map(|event| event["event"].as_str()).skip_while(|kind| *kind == "seek").collect();
    assert_eq!(events, ["delivered", "nacked", "delivered", "acked", "reset", "delivered", "acked"]);

    let text = run(cluster, &command).ok().text();
    for expected in ["group risk: dead-lettered", "unknown account", r"ledger\nis down", "acknowledged by worker-2"] {
        assert!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected), "{expected}: {text}");
    }
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    trace
}

async fn a_record_is_found_by_its_idempotency_key(cluster: &Cluster, client: &Client, trace: &Value) {
    assert_eq!(&traced(cluster, &format!("{BY_KEY} --key {ACCOUNT}")), trace);
    assert_eq!(&traced(cluster, BY_KEY), trace, "all partitions are asked");
    let lookup = |key: &'static str| client.key_lookup("traced", key).record_key(ACCOUNT);
    assert!(matches!(lookup("payment-1").trace().await, Ok(KeyTrace::Found(found)) if found.offset == Offset(1)));
    assert!(matches!(lookup("lost").trace().await, Ok(KeyTrace::NotFound(KeyOutcome::NotSeenYet { .. }))));
}

async fn a_small_history_reports_its_span(cluster: &Cluster, client: &Client) {
    json(cluster, "topic create brief --trace-history 100");
    Topic { client: client.clone(), name: "brief" }.publish(0..4).await;
    // Each member's events take a slice of their own.
    for member in ["first", "second", "third", "fourth"] {
        acknowledge(client, "brief", "brief", member, 1).await;
    }
    let trace = json(cluster, "trace brief --offset 0:0");
    assert_eq!(trace["history"]["complete"], false, "{trace}");
    assert!(trace["history"]["since_us"].as_i64() >= trace["committed"]["at_us"].as_i64());
    assert_eq!((&trace["groups"][0]["state"], &trace["groups"][0]["events"]), (&json!("done"), &json!([])));
    assert_eq!(trace["published"]["client_id"], "gateway", "the origin does not depend on the history");
    assert_eq!(json(cluster, "trace brief --offset 0:3")["groups"][0]["state"], "acknowledged");
    assert!(run(cluster, "trace brief --offset 0:0").ok().text().replace('\n', " ").contains("older than that"));

    let preview = run(cluster, "topic alter brief --trace-history 0 --output json").json();
    assert_eq!((&preview["done"], &preview["trace_history_shortened"]), (&json!(false), &json!(true)));
    json(cluster, &format!("topic alter brief --trace-history 0 --plan {}", preview["plan"].as_str().expect("a plan")));
    let is_off = || run(cluster, "trace brief --offset 0:3").ok().text().contains("turned off");
    until("the history is turned off", || is_off().then_some(()));
}

fn a_missing_record_is_an_error(cluster: &Cluster) {
    let failed = |command: &str| {
        let done = run(cluster, &format!("{command} --output json"));
        assert_eq!(done.code(), 1, "{}", done.text());
        done.json()
    };
    assert_eq!(failed("trace traced --offset 0:2")["error"]["reason"], "OFFSET_OUT_OF_RANGE");
    assert_eq!(failed("trace traced --idempotency-key lost")["outcome"], "unknown");
    json(cluster, "resolve traced lost");
    assert_eq!(failed("trace traced --idempotency-key lost")["outcome"], "void");
}

fn offsets_and_history_survive_repair_and_failover(cluster: &Cluster, trace: &Value) {
    let partition = format!("traced/{}", trace["partition"]);
    let leader = || json(cluster, &format!("partition describe {partition}"))["leader"].clone();
    let is_unchanged = || {
        assert_eq!(&traced(cluster, BY_KEY), trace);
        assert_eq!(json(cluster, "group lag settlement")["groups"][0]["lag"], 0);
    };
    // A node other than the one that the trace names.
    let id = trace["committed"]["leader_node"].as_u64().expect("a node ID") % 3 + 1;
    let node = format!("node-{id}");
    run(cluster, &format!("replica replace {partition} --on {node} --wait")).ok();
    until("the new replica leads", || {
        run(cluster, &format!("leader handoff {partition} --to {node}"));
        (leader() == *node).then_some(())
    });
    is_unchanged();
    kill_nodes(cluster, &[id]);
    is_unchanged();
}
