//! `min_client_version`.

use std::time::Duration;

use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_client::admin::TopicSpec;
use quorate_client::{Client, ConnectErrorKind, Reason, Record, Refusal, StartAt};

use crate::common::{cluster, order_file, quorate, runtime, until};
use crate::{console, kafka};

/// Far beyond the test's duration, so that a client that only times out fails the test.
const NEVER: Duration = Duration::from_secs(300);
const LIMIT: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_readable(text: &str) {
    let version = format!("the client has version {}", env!("CARGO_PKG_VERSION"));
    for part in ["UNSUPPORTED_VERSION", &version, "at least 99.0.0", "upgrade the client"] {
        assert!(text.contains(part), "no `{part}` in: {text}");
    }
}

/// Restarts an observer with a minimum that no client meets.
fn raise_minimum(cluster: &mut Cluster, id: u64) {
    let path = cluster.files().config(&format!("observer-{id}"));
    let text = std::fs::read_to_string(&path).expect("a configuration");
    std::fs::write(&path, format!("min_client_version = \"99.0.0\"\n{text}")).expect("writable");
    let old = runtime().block_on(async {
        let client = cluster.client().await.expect("an observer admits the client");
        ClusterView::new(&client).pid("observer", id).await.expect("it runs")
    });
    old.kill().expect("it runs");
    until("the exit", || (!old.is_alive()).then_some(()));
    cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
    quorate(cluster, &["cluster", "health", "--wait", "60s"]).ok();
}

#[test]
fn older_applications_are_refused_and_the_operators_tools_keep_working() {
    let (mut cluster, runtime) = (cluster(), runtime());
    let (producer, mut consumer, mut member) = runtime.block_on(async {
        let client = cluster.client().await.expect("there is no minimum yet");
        client.admin().create_topic(TopicSpec::new("versions")).await.expect("a new topic");
        (
            client.producer("versions").delivery_timeout(NEVER).build().await.expect("a producer"),
            client.consumer("versions").build().await.expect("a consumer"),
            client.consumer("versions").group("old").start_at(StartAt::Earliest).build().await.expect("a member"),
        )
    });
    let publish = async || producer.send(Record::new("x")).await?.await;
    raise_minimum(&mut cluster, 1);
    raise_minimum(&mut cluster, 2);
    runtime.block_on(publish()).expect("one observer still admits the client");
    raise_minimum(&mut cluster, 3);

    let refusals = async {
        let builder = Client::builder().observers(cluster.observers()).connect_timeout(NEVER);
        let ConnectErrorKind::Refused(connect) = builder.build().await.expect_err("too old").kind else {
            panic!("the error is not a refusal")
        };
        let consume = loop {
            let Err(refusal) = consumer.next().await.expect("an error comes first") else { continue };
            break refusal;
        };
        let consume_in_group = loop {
            let Err(refusal) = member.next().await.expect("an error comes first") else { continue };
            break refusal;
        };
        let send = publish().await.expect_err("too old");
        assert!(send.is_definite(), "{send}");
        [connect, consume, consume_in_group, send.refusal().clone()]
    };
    let refusals: [Refusal; 4] =
        runtime.block_on(async { tokio::time::timeout(LIMIT, refusals).await }).expect("no call keeps retrying");
    for refusal in refusals {
        assert_eq!(refusal.reason, Reason::UnsupportedVersion);
        assert_readable(&refusal.to_string());
    }
    let file = order_file(&cluster).display().to_string();
    for command in [&["produce", "versions", "--file", &file][..], &["consume", "versions", "--until", "end"]] {
        let refused = quorate(&cluster, command);
        assert_eq!(refused.code(), 1, "{}", refused.stderr);
        assert_readable(&refused.stderr);
    }

    quorate(&cluster, &["topic", "create", "afterwards"]).ok();
    console::http::wait_for_topic(&cluster, "afterwards");
    // This creates a topic, so it passes only if the Kafka listeners still get routes.
    kafka::run_clients(&cluster, &["test_groups.py::test_members_share_the_partitions[range]"]);
}

#[test]
fn the_minimum_is_a_cluster_setting() {
    let cluster = cluster();
    let file = order_file(&cluster).display().to_string();
    let produce = || quorate(&cluster, &["produce", "orders", "--file", &file]);
    assert_eq!(quorate(&cluster, &["config", "set", "min_client_version", "1.4"]).code(), 2);
    let shown = quorate(&cluster, &["config", "set", "min_client_version", "99.0.0"]).ok().text();
    assert_eq!(shown.matches("observer-").count(), 3, "{shown}");
    assert_readable(&produce().stderr);
    quorate(&cluster, &["config", "unset", "min_client_version"]).ok();
    produce().ok();
}
