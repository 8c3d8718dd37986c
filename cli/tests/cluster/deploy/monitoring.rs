//! The alert rules and the dashboard, against the book and against a real Prometheus.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command};

use quorate_chaos::cluster::{Cluster, LaunchOptions};
use quorate_client::Record;
use quorate_ops::dev_layout::ReservedPorts;
use serde_json::Value;

use super::{deploy, has_programs, output, read, text, workspace};
use crate::common::{binary, kill_nodes, pipe, quorate, runtime, until};
use crate::security::fixture::User;

const ALERTS: &str = "prometheus/alerts.yaml";
const DASHBOARD: &str = "grafana/quorate.json";

/// The queries of all panels, with Grafana's variables filled in.
fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read(&deploy(DASHBOARD))).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let fill =
        |query: &str| query.replace("$cluster", "prod").replace("$topic", ".*").replace("$__rate_interval", "5m");
    let queries: Vec<String> = targets.map(|target| fill(target["expr"].as_str().expect("a query"))).collect();
    assert!(queries.len() > 30, "{queries:?}");
    queries
}

#[test]
fn alerts_and_dashboard_use_only_metrics_that_exist() {
    let reference = read(&workspace().join("docs/reference/metrics.md"));
    let queries = read(&deploy(ALERTS)) + &dashboard_queries().join("\n");
    let words = queries.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    // `quorate_docs` is a label.
    for series in words.filter(|word| word.starts_with("quorate_") && *word != "quorate_docs") {
        let metric = ["_bucket", "_sum", "_count"].iter().find_map(|end| series.strip_suffix(end)).unwrap_or(series);
        assert!(reference.contains(&format!("| `{metric}` |")), "{series} is not in the reference");
    }
}

#[test]
fn every_alert_links_to_a_runbook_and_is_in_the_book() {
    let (rules, page) = (read(&deploy(ALERTS)), read(&workspace().join("docs/operations/monitoring.md")));
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    for alert in &alerts {
        let name = alert.lines().next().expect("a name");
        let url = alert.lines().find_map(|line| line.trim().strip_prefix("runbook_url: ")).expect(name);
        let runbook = url.trim_matches('\'').rsplit("}}/").next().expect("a path");
        // The book's own test checks that the link resolves.
        let row = page.lines().find(|line| line.starts_with(&format!("| `{name}` |"))).expect(name);
        assert!(row.contains(&format!("(../{runbook})")), "{name}: the book does not link to {runbook}");
    }
    assert_eq!(page.matches("\n| `Quorate").count(), alerts.len(), "the book lists an alert that does not exist");
}

#[test]
#[ignore = "long: needs promtool"]
fn promtool_accepts_the_alerts_and_passes_their_tests() {
    if has_programs(&["promtool"]) {
        output(Command::new("promtool").args(["check", "rules", "--lint-fatal"]).arg(deploy(ALERTS))).ok();
        output(Command::new("promtool").args(["test", "rules"]).arg(deploy("prometheus/alerts.test.yaml"))).ok();
    }
}

/// A Prometheus server with the example configuration, which scrapes a secure cluster every 5 s. That is also the
/// timeout of a scrape, and a failed one restarts the wait of an alert.
struct Prometheus {
    server: Child,
    address: String,
    _ports: ReservedPorts,
    _folder: tempfile::TempDir,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Self {
        User::new(cluster, "prometheus");
        quorate(cluster, &["acl", "grant", "prometheus", "describe", "--cluster"]).ok();
        let mut config = read(&deploy("prometheus/prometheus.yaml"))
            .replace("15s", "5s")
            .replace("alerts.yaml", text(&deploy(ALERTS)))
            .replace("/etc/prometheus/quorate", text(&cluster.files().certificates("prometheus")));
        for id in 1..=3 {
            config = config.replace(&format!("10.0.0.1{id}:9101"), &cluster.ports().observer_metrics(id).to_string());
            config = config.replace(&format!("10.0.0.2{id}:9301"), &cluster.ports().node_metrics(id).to_string());
        }
        let (folder, ports) = (tempfile::tempdir().expect("a folder"), ReservedPorts::find().expect("ports"));
        std::fs::write(folder.path().join("prometheus.yml"), config).expect("writable");
        output(Command::new("promtool").args(["check", "config", "prometheus.yml"]).current_dir(&folder)).ok();
        let address = ports.ports.node(1).to_string();
        let server = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address", &address])
            .current_dir(&folder)
            .stderr(File::create(folder.path().join("log")).expect("a log"))
            .spawn()
            .expect("it starts");
        Self { server, address, _ports: ports, _folder: folder }
    }

    /// The series that have a number. There are none while the server starts.
    fn query(&self, query: &str) -> Vec<Value> {
        let (url, query) = (format!("http://{}/api/v1/query", self.address), format!("query={query}"));
        let answer =
            output(Command::new("curl").args(["--silent", "--noproxy", "*", "--data-urlencode", &query, &url]));
        let Ok(answer) = serde_json::from_slice::<Value>(&answer.stdout) else { return Vec::new() };
        let series = answer["data"]["result"].as_array().unwrap_or_else(|| panic!("{query}: {answer}"));
        series.iter().filter(|series| series["value"][1] != "NaN").cloned().collect()
    }

    fn wait_for(&self, query: &str) {
        until(query, || self.query(query).pop());
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn kcat(cluster: &Cluster, certificates: &Path, args: &str) -> Command {
    let mut command = Command::new("kcat");
    command.current_dir(certificates).args(["-b", &cluster.ports().bootstrap_servers(), "-X", "security.protocol=SSL"]);
    for setting in ["ssl.ca.location=ca.pem", "ssl.certificate.location=cert.pem", "ssl.key.location=key.pem"] {
        command.args(["-X", setting]);
    }
    command.args(args.split(' '));
    command
}

/// Causes the events whose series do not exist before the first one.
fn cause_traffic_and_errors(cluster: &Cluster) {
    runtime().block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let mut producers = Vec::new();
        for _ in 0..2 {
            let producer = client.producer("orders").name("twin").expect("a valid name").build().await.expect("built");
            producer.send(Record::new("one").key("k")).await.expect("queued").await.expect("stored");
            producers.push(producer);
        }
        let late = producers[0].send(Record::new("late").key("k")).await.expect("queued");
        assert!(late.await.is_err(), "the second producer has fenced the first");
    });
    quorate(cluster, &["consume", "orders", "--group", "billing", "--from", "earliest", "--count", "1"]).ok();

    let [admin, reader] = ["admin", "prometheus"].map(|user| cluster.files().certificates(user));
    pipe(&mut kcat(cluster, &admin, "-P -t orders"), b"two\n").ok();
    output(&mut kcat(cluster, &admin, "-G shipping -X auto.offset.reset=earliest -c 1 orders")).ok();
    assert_ne!(pipe(&mut kcat(cluster, &reader, "-P -t orders"), b"forbidden\n").code(), 0);
    // HTTP is a failed handshake without TLS, and a malformed Kafka request with it.
    for scheme in ["http", "https"] {
        let url = format!("{scheme}://{}", cluster.ports().node_kafka(1));
        output(Command::new("curl").args(["--insecure", "--noproxy", "*", "--max-time", "10", &url]));
    }
}

#[test]
#[ignore = "long: needs Prometheus, and an alert waits for 60 s"]
fn prometheus_answers_every_dashboard_query_and_alerts_on_a_killed_node() {
    if !has_programs(&["prometheus", "promtool", "kcat", "curl"]) {
        return;
    }
    let store = tempfile::tempdir().expect("a folder");
    let environment = vec![("QUORATE_OBJECT_STORE_URL", format!("file://{}", text(store.path())))];
    let launch = LaunchOptions { secure: true, environment, ..binary().into() };
    let cluster = Cluster::start_with(launch, "never").unwrap_or_else(|e| panic!("{e}"));
    quorate(&cluster, &["topic", "create", "ledger", "--tiered"]).ok();
    let prometheus = Prometheus::start(&cluster);
    prometheus.wait_for("sum(up) == 6");

    // Kill a leader, so that there is a failover to show.
    quorate(&cluster, &["leader", "handoff", "orders/0", "--to", "node-2", "--no-pin"]);
    kill_nodes(&cluster, &[2]);
    cause_traffic_and_errors(&cluster);
    prometheus.wait_for(r#"ALERTS{alertstate="firing", alertname="QuorateNodeDown", node="node-2", cluster="prod"}"#);
    prometheus.wait_for(r#"ALERTS{alertstate="firing", alertname="QuorateProcessDown"}"#);
    let firing = prometheus.query(r#"ALERTS{alertstate="firing"}"#);
    assert_eq!(firing.len(), 2, "no other alert may fire: {firing:?}");

    let mut empty = dashboard_queries();
    empty.retain(|query| prometheus.query(query).is_empty());
    assert!(empty.is_empty(), "queries without data:\n{}", empty.join("\n"));
}
