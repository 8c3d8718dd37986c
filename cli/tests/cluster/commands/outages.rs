//! What the commands do while processes are frozen or gone. These checks share a cluster of their own.

use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_chaos::cluster::process::Signal;
use quorate_chaos::cluster::Cluster;

use super::{assert_fails, command_on, Running};
use crate::common::{binary, cluster, kill_nodes, quorate, skip, until, CommandOutput};

#[test]
fn an_outage_is_reported_and_fails_the_command() {
    let mut cluster = cluster();
    every_address_of_a_name_is_tried(&cluster);
    let consumer = Running::start(command_on(&cluster, "consume orders"));
    let mut producer = Running::start(command_on(&cluster, "produce orders --output json"));
    producer.write("before\n");
    assert_eq!(consumer.next_line(), "before");

    kill_nodes(&cluster, &[1, 2, 3]);
    producer.write("during\n");
    let warning = consumer.error_line("cannot read orders/");
    assert!(warning.contains("from 127.0.0.1:"), "{warning}");
    consumer.signal(Signal::INT);
    assert_fails(&consumer.finish(), 1, "cannot read orders/");
    the_timeout_bounds_the_whole_command(&cluster);
    // The input stays open. The producer must stop anyway, so that no later row overtakes the failed one.
    assert_fails(&producer.finish(), 1, "later rows must not overtake it; last line processed: 2");

    cluster.kill_all();
    a_separate_wal_dir_is_asked_for(&cluster);
}

/// The first address of the name accepts connections and never answers, as a frozen observer does.
fn every_address_of_a_name_is_tried(cluster: &Cluster) {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success()) {
        return skip("no mount namespace for a private /etc/hosts");
    }
    let port = cluster.ports().observer(1).port();
    let Ok(_frozen) = TcpListener::bind(("::1", port)) else { return skip("no IPv6 loopback address") };
    let hosts = cluster.files().root.join("hosts");
    std::fs::write(&hosts, "::1 observers.test\n127.0.0.1 observers.test\n").expect("writable");
    let script = format!(r#"mount --bind "$0" /etc/hosts && exec "$1" topic list --observers observers.test:{port}"#);
    let listed = Command::new("unshare").args(["-rm", "sh", "-c", &script]).arg(hosts).arg(binary()).output();
    assert!(CommandOutput::from(listed.expect("runs")).ok().text().contains("orders"));
}

fn the_timeout_bounds_the_whole_command(cluster: &Cluster) {
    /// The shortest of the default limits that would apply without `--timeout`.
    const DEFAULT_LIMIT: Duration = Duration::from_secs(3);
    for line in ["consume orders", "resolve orders k", "produce orders --producer p --allow-empty"] {
        until(line, || {
            let started = Instant::now();
            let done =
                CommandOutput::from(command_on(cluster, line).args(["--timeout", "500ms"]).output().expect("runs"));
            assert_ne!(done.code(), 0, "{line}");
            (started.elapsed() < DEFAULT_LIMIT).then_some(())
        });
    }
}

fn a_separate_wal_dir_is_asked_for(cluster: &Cluster) {
    let (data, wal) = (cluster.files().data("node-1"), cluster.files().root.join("separate-wal"));
    std::fs::rename(data.join("wal"), &wal).expect("movable");
    let verify = ["verify", "--data-dir", data.to_str().expect("a path"), "--wal-dir", wal.to_str().expect("a path")];
    assert_fails(&quorate(cluster, &verify[..3]), 2, "--wal-dir");
    until("the directory to be unlocked", || (quorate(cluster, &verify).code() == 0).then_some(()));
}
