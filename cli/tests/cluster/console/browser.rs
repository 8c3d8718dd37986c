//! The console in Chromium. The test cases are in `console/browser/`; this module gives them their clusters.

use std::path::Path;
use std::process::Command;

use quorate_chaos::cluster::Cluster;
use quorate_client::admin::TopicSpec;
use quorate_client::{GroupConsumer, Record, StartAt};
use quorate_testing::has_programs;

use crate::common::{binary, cluster, pytest, quorate, runtime, until};
use crate::security::fixture::separate;

fn run_browser(cluster: &Cluster, file: &str) {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let mut command = Command::new("python3");
    // The folder is kept between runs. It has the tools, and a screenshot of every page.
    let tools = Path::new(env!("CARGO_TARGET_TMPDIR")).join("console-browser");
    command.arg(workspace.join("console/browser/run.py")).arg("--tools").arg(tools).arg(file);
    command.env("QUORATE", binary()).env("QUORATE_OBSERVERS", cluster.observers().join(","));
    let scheme = if cluster.files().is_secure() { "https" } else { "http" };
    if cluster.files().is_secure() {
        command.env("QUORATE_PROFILE", cluster.files().admin_profile());
    }
    command.env("CONSOLE", format!("{scheme}://{}", cluster.ports().observer_console(1)));
    let done = pytest(&mut command);
    assert!(done.status.success(), "{}\n{}", done.text(), done.stderr);
}

/// Gives the group `refunds` one dead letter, which the CLI cannot do. The member must live until it is published.
async fn add_dead_letter(cluster: &Cluster) -> GroupConsumer {
    let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
    client.admin().create_topic(TopicSpec::new("refunds")).await.expect("a new topic");
    let producer = client.producer("refunds").build().await.expect("a producer");
    producer.send(Record::new("refund 17")).await.expect("buffered").await.expect("committed");
    let member = client.consumer("refunds").group("refunds").start_at(StartAt::Earliest);
    let mut member = member.build().await.expect("joins");
    let delivery = member.next().await.expect("the stream continues").expect("a delivery");
    delivery.dead_letter("<b>no such account</b>").await.expect("committed");
    member
}

#[test]
#[ignore = "long: drives Chromium"]
fn an_operator_uses_the_console_in_chromium() {
    if has_programs(&["chromium"]) {
        let cluster = cluster();
        let runtime = runtime();
        let member = runtime.block_on(add_dead_letter(&cluster));
        let list = || quorate(&cluster, &["dlq", "list", "refunds", "--output", "json"]).json();
        until("the dead letter", || (list()["unsettled"] == 1).then_some(()));
        drop((member, runtime));
        run_browser(&cluster, "test_operator.py");
    }
}

#[test]
#[ignore = "long: drives Chromium"]
fn a_user_logs_in_to_the_console_in_chromium() {
    if has_programs(&["chromium"]) {
        run_browser(&separate(), "test_login.py");
    }
}
