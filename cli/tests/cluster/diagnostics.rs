//! Deployment faults, and how the cluster reports them.

use std::net::TcpStream;

use quorate_chaos::cluster::process::Signal;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::measure::metrics::sample;
use quorate_ops::dev_layout::PortLayout;
use rustix::process::{getrlimit, prlimit, setrlimit, Pid, Resource, Rlimit};

use crate::common::{cluster, kill_nodes, pipe, quorate, runtime, scrape, until};

/// Waits until `why` has a remark with this text. Returns the remark.
fn remark(cluster: &Cluster, words: &str) -> String {
    until(words, || {
        let answer = quorate(cluster, &["why", "--output", "json"]).json();
        let mut texts = answer["remarks"].as_array()?.iter().filter_map(|remark| remark["text"].as_str());
        texts.find(|text| text.contains(words)).map(str::to_owned)
    })
}

fn produce(cluster: &Cluster, topic: &str) {
    let rows: String = (0..100).map(|row| format!("{row},x\n")).collect();
    pipe(cluster.command().args(["produce", topic, "--format", "csv", "--key-field", "1"]), rows.as_bytes()).ok();
}

fn pid(cluster: &Cluster, node: u64) -> u32 {
    let find = async { ClusterView::new(&cluster.client().await?).pid("server", node).await };
    runtime().block_on(find).unwrap_or_else(|e| panic!("{e}")).0
}

#[test]
fn idle_connections_do_not_lock_clients_out_and_are_reported() {
    let cluster = cluster();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("the soft limit can be raised");
    let node = Pid::from_raw(pid(&cluster, 1) as i32);
    prlimit(node, Resource::Nofile, Rlimit { current: Some(256), maximum: Some(256) }).expect("our own process");
    let ports = cluster.ports();
    let flood = [ports.node(1), ports.node_peer(1), ports.node_metrics(1)].into_iter().cycle().take(600);
    let _silent: Vec<TcpStream> = flood.map(|address| TcpStream::connect(address).expect("connects")).collect();

    assert!(remark(&cluster, "client connections").starts_with("node-1 has reached its limit of 128"));
    let page = scrape(ports.node_metrics(1));
    assert!(sample(&page, "quorate_connections_refused_total") > Some(0.0), "{page}");
    produce(&cluster, "orders");
    let open = || sample(&scrape(ports.node_metrics(1)), "quorate_connections");
    until("the silent connections are closed", || open().filter(|open| *open < 20.0));
    assert!(!cluster.logs().contains("Too many open files"), "{}", cluster.logs());
}

#[test]
fn a_duplicate_node_id_is_reported_and_displaces_no_process() {
    let mut cluster = cluster();
    let (ports, before) = (cluster.ports(), pid(&cluster, 2));
    let original = std::fs::read_to_string(cluster.files().config("node-2")).expect("a configuration");
    // The first has an empty data directory, the second a copy of the real one.
    for id in [4, 5] {
        let name = format!("node-{id}");
        let mut config = original.replace("/node-2", &format!("/{name}"));
        for address in [PortLayout::node, PortLayout::node_peer, PortLayout::node_metrics, PortLayout::node_kafka] {
            config = config.replace(&address(ports, 2).to_string(), &address(ports, id).to_string());
        }
        std::fs::write(cluster.files().config(&name), config).expect("writable");
        if id == 5 {
            let paths = ["node-2", &name].map(|name| cluster.files().data(name));
            assert!(std::process::Command::new("cp").arg("-r").args(paths).status().expect("cp runs").success());
        }
        cluster.start_process("server", id).unwrap_or_else(|e| panic!("{e}"));
        let output = remark(&cluster, &ports.node_peer(id).to_string());
        assert!(output.starts_with("two processes claim node 2"), "{output}");
        assert!(output.contains(&format!("the one at {} runs", ports.node_peer(2))), "{output}");
        produce(&cluster, "orders");
        assert!(!quorate(&cluster, &["why"]).text().contains("empty disk"));
        assert_eq!(pid(&cluster, 2), before);
    }
}

#[test]
fn a_returning_node_gets_a_new_topic_and_deletion_removes_its_metrics() {
    let cluster = cluster();
    kill_nodes(&cluster, &[3]);
    until("node-3 is reported down", || quorate(&cluster, &["why"]).text().contains("node-3").then_some(()));
    quorate(&cluster, &["topic", "create", "payments", "--partitions", "3"]).ok();
    produce(&cluster, "payments");
    cluster.dev_pid().expect("runs").signal(Signal::CONT).expect("our child");
    let metrics = cluster.ports().node_metrics(3);
    until("node-3 has every record", || {
        let page = quorate_chaos::measure::metrics::scrape(metrics).ok()?;
        (sample(&page, "quorate_high_watermark") == Some(100.0)).then_some(())
    });

    let preview = quorate(&cluster, &["topic", "delete", "payments", "--output", "json"]).json();
    quorate(&cluster, &["topic", "delete", "payments", "--plan", preview["plan"].as_str().expect("a plan")]).ok();
    until("the topic's series are gone", || (!scrape(metrics).contains("payments")).then_some(()));
    assert!(scrape(metrics).contains("topic=\"default/orders\""));
}
