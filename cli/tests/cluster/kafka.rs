//! Real Kafka clients. The test cases are in `kafka/clients/`; this module gives them their clusters.

use std::path::Path;
use std::process::Command;

use quorate_chaos::cluster::{Cluster, LaunchOptions};
use quorate_client::admin::{Partitioner, TopicSpec};
use quorate_client::{LogTime, Record, StartAt};

use crate::common::{binary, cluster, cluster_with_config, pytest, runtime};

/// Runs `kafka/clients/run.py` with these arguments for pytest, and returns its output.
pub fn run_clients(cluster: &Cluster, args: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").join("kafka/clients/run.py");
    let mut command = Command::new("python3");
    // The folder is kept between runs, so the clients are installed once.
    command.arg(script).arg("--tools").arg(Path::new(env!("CARGO_TARGET_TMPDIR")).join("kafka-clients")).args(args);
    command.env("QUORATE", binary()).env("QUORATE_DATA", &cluster.files().root);
    command.env("QUORATE_OBSERVERS", cluster.observers().join(","));
    command.env("KAFKA_BOOTSTRAP", cluster.ports().bootstrap_servers());
    let done = pytest(&mut command);
    assert!(done.status.success(), "{}\n{}\n{}", done.text(), done.stderr, cluster.logs());
    done.text()
}

#[test]
fn confluent_kafka_produces_consumes_and_administers() {
    run_clients(&cluster(), &["test_records.py", "test_admin.py", "test_protocol.py"]);
}

#[test]
fn confluent_kafka_consumes_in_groups() {
    run_clients(&cluster(), &["test_groups.py"]);
}

#[test]
#[ignore = "long: repeated kills"]
fn confluent_kafka_loses_and_repeats_nothing_when_nodes_are_killed() {
    run_clients(&cluster(), &["test_faults.py"]);
}

#[test]
#[ignore = "long: restarts nodes"]
fn confluent_kafka_commits_without_an_error_when_its_coordinator_is_stopped() {
    run_clients(&cluster(), &["test_restart.py::test_no_commit_fails_when_the_coordinator_is_stopped"]);
}

#[test]
fn the_quota_and_the_advertised_address_apply_to_kafka_clients() {
    let settings = "principal_bytes_per_second = 100000\nkafka.advertise = \"kafka.example:19092\"";
    run_clients(&cluster_with_config(settings), &["test_settings.py"]);
}

fn secure_cluster() -> Cluster {
    Cluster::start_with(LaunchOptions { secure: true, ..binary().into() }, "never").unwrap_or_else(|e| panic!("{e}"))
}

#[test]
#[ignore = "long: every way to authenticate"]
fn kafka_clients_authenticate_and_are_authorized() {
    run_clients(&secure_cluster(), &["test_security.py"]);
}

#[test]
#[ignore = "long: installs four more clients"]
fn other_kafka_clients_log_in() {
    run_clients(&secure_cluster(), &["test_other_logins.py"]);
}

#[test]
#[ignore = "long: installs four more clients"]
fn other_kafka_clients_work() {
    run_clients(&cluster(), &["test_other_clients.py"]);
}

#[test]
#[ignore = "long: takes minutes"]
fn the_integration_suite_of_kafka_python_fails_only_where_the_book_says() {
    run_clients(&cluster(), &["test_upstream_suite.py"]);
}

#[test]
fn records_pass_unchanged_between_the_sdk_and_a_kafka_client() {
    let (cluster, runtime) = (cluster(), runtime());
    let client = runtime.block_on(cluster.client()).unwrap_or_else(|e| panic!("{e}"));
    runtime.block_on(async {
        let admin = client.admin();
        let created = admin.create_topic(TopicSpec::new("echo").partitioner(Partitioner::Murmur2));
        created.await.expect("the topic is new");
        let producer = client.producer("echo").build().await.expect("the topic exists");
        let headers = Record::new(&b"\xff\x00"[..]).header("h", "1").null_header("h").header("h", "");
        for record in [Record::null().key("k"), Record::new("").key(""), headers] {
            producer
                .send(record.timestamp(LogTime(1_234_000)))
                .await
                .expect("it is queued")
                .await
                .expect("it is stored");
        }
    });
    // It checks these three records, and appends copies of them.
    run_clients(&cluster, &["test_echo.py"]);
    runtime.block_on(async {
        let mut consumer = client.consumer("echo").start_at(StartAt::Earliest).build().await.expect("it exists");
        let mut contents = Vec::new();
        for _ in 0..6 {
            let record = consumer.next().await.expect("a record").expect("no error");
            contents.push((record.key, record.value, record.value_is_null, record.headers, record.timestamp));
        }
        assert_eq!(contents[..3], contents[3..]);
    });
}
