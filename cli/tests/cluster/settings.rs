//! Cluster settings change the behaviour of running processes, survive restarts, and can be removed.

use quorate_chaos::cluster::{Cluster, ClusterView};

use crate::common::{cluster_with_config, pipe, quorate, runtime, until};

/// The value and the first word of the source that each process reports.
fn run(cluster: &Cluster, command: &[&str]) -> Vec<String> {
    let done = quorate(cluster, &[&["config"], command, &["--output", "json"]].concat());
    let describe = |one: &serde_json::Value| {
        let source = one["source"].as_str().and_then(|source| source.split(' ').next()).unwrap_or_default();
        format!("{} from {source}", one["value"].as_str().unwrap_or("none"))
    };
    done.json()["values"].as_array().into_iter().flatten().map(describe).collect()
}

#[test]
fn a_setting_overrides_the_files_until_it_is_unset() {
    const QUOTA: &str = "principal_bytes_per_second";
    let cluster = cluster_with_config("principal_bytes_per_second = 500000000");
    assert_eq!(run(&cluster, &["get", QUOTA]), ["500000000 from file"; 3]);
    assert_eq!(run(&cluster, &["get", "memory.tail_cache_bytes"]), ["67108864 from default"; 3]);

    let publish = |timeout| {
        let arguments = ["produce", "orders", "--key", "k", "--timeout", timeout];
        pipe(cluster.command().args(arguments), &[b'x'; 100_000]).code()
    };
    assert_eq!(run(&cluster, &["set", QUOTA, "1KiB"]), ["1024 from cluster"; 3]);
    assert_eq!(publish("60s"), 0, "the first request always fits");
    assert_ne!(publish("1s"), 0, "the next one must wait for 100 s");

    let node = runtime().block_on(async {
        ClusterView::new(&cluster.client().await.expect("connects")).pid("server", 1).await.expect("runs")
    });
    node.kill().expect("our process");
    until("its exit", || (!node.is_alive()).then_some(()));
    until("the setting after the restart", || {
        (run(&cluster, &["get", QUOTA]) == ["1024 from cluster"; 3]).then_some(())
    });

    assert_eq!(run(&cluster, &["unset", QUOTA]), ["500000000 from file"; 3]);
    assert_eq!((publish("60s"), publish("60s")), (0, 0));

    // The change of a setting is logged at the level `info`.
    assert_eq!(run(&cluster, &["set", "log_filter", "warn"]), ["warn from cluster"; 6]);
    run(&cluster, &["set", "consumer_bytes_per_second", "123456789"]);
    assert_eq!(run(&cluster, &["unset", "log_filter"]), ["info from default"; 6]);
    run(&cluster, &["set", "consumer_bytes_per_second", "987654321"]);
    let log = std::fs::read_to_string(cluster.files().log("node-2")).expect("a log");
    assert!(log.contains("987654321") && !log.contains("123456789"), "{log}");

    for (key, value) in [("segment_bytes", "1MiB"), ("log_filter", "verbose"), ("max_concurrent_moves", "0")] {
        let refused = quorate(&cluster, &["config", "set", key, value]);
        assert_eq!(refused.code(), 2, "{key}: {}", refused.stderr);
    }
    assert!(quorate(&cluster, &["audit", "show"]).ok().text().contains("config unset"));
}
