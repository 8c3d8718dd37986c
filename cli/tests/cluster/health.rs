//! `cluster health`, `client list`, `debug bundle`, the HTTP probes and JSON logs.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::commands::{run, shared};
use crate::common::{cluster, kill_nodes, pipe, quorate, quorate_offline, runtime, until, CommandOutput};
use crate::security::fixture;

/// The status code and the body of a probe. `None` if nothing listens.
fn probe(address: SocketAddr, path: &str) -> Option<(u16, String)> {
    let (mut socket, mut response) = (TcpStream::connect(address).ok()?, String::new());
    socket.write_all(format!("GET {path} HTTP/1.1\r\nhost: node\r\n\r\n").as_bytes()).ok()?;
    socket.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.trim().to_owned()))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

/// The contents of all files of an archive.
fn unpack(archive: &Path) -> String {
    CommandOutput::from(Command::new("tar").arg("-xzOf").arg(archive).output().expect("tar runs")).ok().text()
}

#[test]
fn health_and_probes_follow_the_loss_of_a_node_and_of_the_observers() {
    let mut cluster = cluster();
    let (ports, files) = (cluster.ports(), cluster.files().clone());
    let healthy = quorate(&cluster, &["cluster", "health", "--wait", "2m"]).ok().text();
    assert!(healthy.starts_with("The cluster is healthy.") && healthy.contains("3 of 3 served"), "{healthy}");
    for address in [ports.node_metrics(1), ports.observer_metrics(1)] {
        until("readiness", || probe(address, "/readyz").filter(|answer| *answer == (200, "ok".to_owned())));
    }

    kill_nodes(&cluster, &[2]);
    let degraded = until("the failover", || {
        let health = quorate(&cluster, &["cluster", "health", "--output", "json"]);
        (health.json()["status"] == "degraded" && health.json()["data_nodes"]["up"] == 2).then_some(health)
    });
    assert!(degraded.code() == 10 && degraded.text().contains("\"node-2: "), "{}", degraded.text());
    let archive = files.root.join("degraded.tar.gz");
    let written = quorate(&cluster, &["debug", "bundle", "--out", text(&archive), "--output", "json"]).ok().json();
    assert!(written["missing"]["metrics/node-2.prom"].is_string(), "{written}");

    cluster.kill_all();
    let down = quorate(&cluster, &["cluster", "health", "--timeout", "200ms", "--output", "json"]);
    assert_eq!((down.code(), &down.json()["status"]), (10, &"unavailable".into()));

    // Alone, a data node is live but not ready.
    let settings = std::fs::read_to_string(files.config("node-1")).expect("a configuration");
    std::fs::write(files.config("node-1"), format!("log_format = \"json\"\n{settings}")).expect("writable");
    std::fs::write(files.log("node-1"), "").expect("writable");
    cluster.start_process("server", 1).unwrap_or_else(|e| panic!("{e}"));
    let unready = (503, "no observer is connected".to_owned());
    until("the verdict", || probe(ports.node_metrics(1), "/readyz").filter(|answer| *answer == unready));
    assert_eq!(probe(ports.node_metrics(1), "/livez"), Some((200, "ok".to_owned())));
    cluster.kill_all();
    let log = std::fs::read_to_string(files.log("node-1")).expect("a log");
    assert!(!log.is_empty());
    for line in log.lines() {
        let event: Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
        assert!(["timestamp", "level", "message"].iter().all(|field| event[field].is_string()), "{line}");
    }
}

#[test]
fn client_list_names_a_connected_client() {
    let (cluster, runtime) = (shared(), runtime());
    let builder = quorate_client::Client::builder().observers(cluster.observers()).client_id("a-listed-client");
    let _client = runtime.block_on(builder.build()).unwrap_or_else(|e| panic!("{e}"));
    until("the client", || run("client list").ok().text().contains("a-listed-client").then_some(()));
    assert_eq!(run("client list --output json").ok().json()["schema"], "quorate.clients.v1");
}

#[test]
fn a_debug_bundle_has_state_and_metrics_but_no_records_or_secrets() {
    let (cluster, folder) = (fixture::shared(), tempfile::tempdir().expect("a folder"));
    let feed = |line: &str, input: &str| pipe(cluster.command().args(line.split(' ')), input.as_bytes()).ok();
    quorate(cluster, &["topic", "create", "bundled", "--keys", "10000"]).ok();
    feed("produce bundled --key private-key --idempotency-key private-id --header h=private-header", "private-value\n");
    quorate(cluster, &["consume", "bundled", "--group", "bundled-readers", "--from", "earliest", "--count", "1"]).ok();
    feed("user create bundled --password-stdin", "private-password\n");

    let archive = folder.path().join("bundle.tar.gz");
    let [node, observer] = ["node-1", "observer-1"].map(|name| cluster.files().config(name));
    let local = ["--server-config", text(&node), "--observer-config", text(&observer)];
    let args = [&["debug", "bundle", "--out", text(&archive), "--output", "json"][..], &local].concat();
    let written = quorate(cluster, &args).ok().json();
    let files = written["files"].as_array().expect("a list");
    for name in ["health.json", "metrics/node-3.prom", "config/observer-1.json", "logs/node-1.log"] {
        assert!(files.contains(&name.into()), "{name}: {written}");
    }
    let contents = unpack(&archive);
    for wanted in ["bundled-readers", "quorate_publish_records_total", "tls.key_file"] {
        assert!(contents.contains(wanted), "{wanted} is missing");
    }
    assert!(!contents.contains("private-") && !contents.contains("PRIVATE KEY"));
    assert_eq!(quorate(cluster, &args).code(), 1, "it overwrites nothing");
}

#[test]
fn a_debug_bundle_without_a_cluster_has_the_local_files() {
    let folder = tempfile::tempdir().expect("a folder");
    let [archive, log] = ["bundle.tar.gz", "node.log"].map(|name| folder.path().join(name));
    std::fs::write(&log, "the last words\n").expect("writable");
    let nowhere = ["--observers", "127.0.0.1:1", "--timeout", "200ms"];
    let args = [&["debug", "bundle", "--out", text(&archive), "--log", text(&log)][..], &nowhere].concat();
    assert!(quorate_offline(&args).ok().text().contains("These parts are missing"));
    assert!(unpack(&archive).contains("the last words"));
}
