//! Upgrades: a rolling restart, the cluster's feature level, and files that a newer release wrote.

use std::path::{Path, PathBuf};

use quorate_chaos::audit::read_back;
use quorate_chaos::cluster::Cluster;
use quorate_chaos::group::{Behaviour, EventKind};
use quorate_chaos::measure::metrics::sample;
use quorate_client::{Offset, PartitionNo};
use quorate_proto::file_header::{FileHeader, FileKind};

use crate::common::group::{GroupTest, TOPIC};
use crate::common::{binary, cluster, kill_nodes, order_file, order_rows, quorate, runtime, scrape, split_rows, until};

/// `kafka/clients/test_restart.py` restarts the processes and checks the Kafka clients. This checks the native ones.
#[test]
#[ignore = "long: restarts all six processes"]
fn no_request_fails_in_a_rolling_restart() {
    const PARTITIONS: u32 = 4;
    let (cluster, runtime) = (Cluster::start_with(binary(), "1s").unwrap_or_else(|e| panic!("{e}")), runtime());
    let mut test = runtime.block_on(GroupTest::start_at_rate(&cluster, PARTITIONS, &[Behaviour::default(); 2], 400.0));
    let kafka = ["--capture=no", "test_restart.py::test_no_request_fails_in_a_rolling_restart"];
    println!("{}", crate::kafka::run_clients(&cluster, &kafka));
    runtime.block_on(async {
        let stats = test.stop_load_with_stats().await;
        let pauses = (0..PARTITIONS).map(|partition| stats.timeline.partition(partition).longest());
        for gap in pauses {
            println!("the SDK's longest pause in a partition: {:.1?}, after {:.1?}", gap.length(), gap.from);
        }
        println!("{}", quorate(&cluster, &["slo"]).text());
        assert!(stats.failures.is_empty(), "{:?}", stats.failures);

        let (group, findings) = test.group.finish(&stats.ledger, test.group.drain().await).await;
        assert!(group.violations(true).is_empty(), "{group:?}\n{findings:#?}");
        assert_eq!((group.fenced, group.redelivered), (0, 0));
        assert!(!test.group.events().iter().any(|event| matches!(event.kind, EventKind::Lost(_))));

        let mut ledger = stats.ledger;
        let start = (0..PARTITIONS).map(|partition| (PartitionNo(partition), Offset(0))).collect();
        let reached_end = read_back(&test.client, TOPIC, &start, &mut ledger).await.expect("readable");
        let (audit, findings) = ledger.close(reached_end);
        println!("{audit:?}");
        assert!(audit.is_clean() && reached_end && audit.acknowledged > 0, "{audit:?}\n{findings:?}");
    });
}

#[test]
fn finalize_reports_feature_level_one_and_can_be_repeated() {
    let cluster = cluster();
    // The observers refuse until they have heard from every process.
    let finalize =
        || Some(quorate(&cluster, &["cluster", "finalize", "--output", "json"])).filter(|done| done.code() == 0);
    assert_eq!(until("a finalized cluster", finalize).json()["feature_level"], 1);
    let text = quorate(&cluster, &["cluster", "finalize"]).ok().text();
    assert!(text.contains("feature level 1"), "{text}");
}

/// Any segment file of a data node.
fn segment(cluster: &Cluster, node: u64) -> PathBuf {
    let partitions = cluster.files().data(&format!("node-{node}")).join("partitions");
    let inside = |dir: &Path| -> Vec<PathBuf> {
        std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("readable").path()).collect()
    };
    let generations = inside(&partitions).into_iter().flat_map(|group| inside(&group));
    let mut files = generations.flat_map(|generation| inside(&generation));
    files.find(|file| file.extension().is_some_and(|ext| ext == "segment")).expect("a segment")
}

#[test]
#[ignore = "long: waits for a checkpoint"]
fn a_newer_file_format_is_refused_and_left_unchanged() {
    let mut cluster = cluster();
    let file = order_file(&cluster).display().to_string();
    quorate(&cluster, &["produce", "orders", "--file", &file, "--format", "csv", "--key-field", "3"]).ok();
    let mut rows = split_rows(order_rows());
    // A node reads only the segments that a checkpoint covers. It rewrites the others from its write-ahead log.
    let metric = |name| sample(&scrape(cluster.ports().node_metrics(1)), name);
    until("every record on node-1", || (metric("quorate_high_watermark") == Some(rows.len() as f64)).then_some(()));
    until("data after the last checkpoint", || (metric("quorate_uncheckpointed_bytes") > Some(0.0)).then_some(()));
    until("a checkpoint", || (metric("quorate_uncheckpointed_bytes") == Some(0.0)).then_some(()));
    kill_nodes(&cluster, &[1]);

    let path = segment(&cluster, 1);
    let mut bytes = std::fs::read(&path).expect("readable");
    let newer = FileHeader { version: 2, ..FileHeader::current(FileKind::Segment) }.encode();
    bytes[..newer.len()].copy_from_slice(&newer);
    std::fs::write(&path, &bytes).expect("writable");
    cluster.start_process("server", 1).unwrap_or_else(|e| panic!("{e}"));
    until("the refusal", || {
        let logs = cluster.logs();
        (logs.contains("has format version 2") && logs.contains("use a newer version")).then_some(())
    });

    let read = quorate(&cluster, &["consume", "orders", "--until", "end", "--timeout", "60s"]).ok();
    let mut stored = split_rows(&read.stdout);
    rows.sort_unstable();
    stored.sort_unstable();
    assert!(stored == rows, "the other nodes serve every record");
    assert!(std::fs::read(&path).expect("still there") == bytes, "the file was changed");
}
