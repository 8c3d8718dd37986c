//! `quorate bench`, run as briefly as possible: it completes, and its audit is clean.

use serde_json::Value;

use crate::common::quorate_offline;
use crate::load::MAX_GAP;

/// Runs a benchmark on a private cluster. Exit code 0 means that the audit is clean.
fn bench(args: &str) -> Value {
    let args: Vec<&str> = ["bench", "--private", "--output", "json"].into_iter().chain(args.split(' ')).collect();
    let report = quorate_offline(&args).ok().json();
    assert!(report["audit"]["acknowledged"].as_u64() > Some(0), "{report}");
    report
}

/// Measures one fault that moves a leader.
fn failover(args: &str) -> Value {
    let report = bench(&format!("failover --repeat 1 --rate 500 {args}"));
    let gap = report["gap_ms"]["max"].as_f64().expect("a number");
    assert!(report["repeats"] == 1 && gap < MAX_GAP.as_secs_f64() * 1e3, "{report}");
    assert!(report["phases_sum_ms"][0].is_number(), "the observers recorded it: {report}");
    report
}

#[test]
#[ignore = "long: another benchmark"]
fn publish_and_steady_report_throughput_and_latency() {
    let _exclusive = crate::exclusive();
    for args in ["publish --in-flight 16 --seconds 1", "steady --rate 200 --seconds 1"] {
        let report = bench(args);
        assert!(
            report["msgs_per_s"].as_f64() > Some(0.0) && report["latency_ms"]["p99"].as_f64() > Some(0.0),
            "{report}"
        );
    }
}

#[test]
#[ignore = "long: another benchmark"]
fn consume_reports_throughput_and_end_to_end_latency_for_each_number_of_groups() {
    let _exclusive = crate::exclusive();
    let report = bench("consume --in-flight 64 --rate 200 --groups 1,5 --seconds 1 --partitions 2");
    assert!(report["consume_msgs_per_s"].as_f64() > Some(0.0), "{report}");
    let latency = &report["end_to_end"][1];
    assert!(latency["groups"] == 5 && latency["latency_ms"]["p99"].as_f64() > Some(0.0), "{report}");
    // Four more groups received the last 200 records.
    let published = report["audit"]["acknowledged"].as_u64().expect("a count");
    assert_eq!(report["delivery_audit"]["read"], published + 4 * 200, "{report}");
}

#[test]
#[ignore = "long: another benchmark"]
fn bench_measures_a_leader_killed_with_the_observer_leader() {
    let _exclusive = crate::exclusive();
    assert!(failover("--fault kill-with-observer-leader")["phases_ms"]["elected"].is_number());
}

#[test]
fn bench_measures_a_paused_leader_host() {
    let _exclusive = crate::exclusive();
    assert!(failover("--fault pause")["phases_ms"]["elected"].is_number());
}

#[test]
#[ignore = "long: another benchmark"]
fn bench_measures_five_simultaneous_handoffs() {
    let _exclusive = crate::exclusive();
    assert_eq!(failover("--fault handoff --partitions 5")["failed"], 0);
}

#[test]
#[ignore = "long: another benchmark"]
fn all_partitions_fail_over_when_their_leader_node_is_killed() {
    let _exclusive = crate::exclusive();
    assert_eq!(failover("--fault kill --partitions 10")["failed"], 0);
}

#[test]
fn wal_size_requires_private_before_or_after_the_subcommand() {
    let _exclusive = crate::exclusive();
    for args in [["bench", "--wal-size=production", "steady"], ["bench", "steady", "--wal-size=production"]] {
        let done = quorate_offline(&args);
        assert!(done.code() == 2 && done.stderr.contains("add --private"), "{}", done.stderr);
    }
}
