//! One of each fault of the timelines that `faults.rs` and `handoff.rs` leave out, by the command that measures them: it
//! comes back, leaves a record, and the audit finds everything in its place. How long it takes is measured with many
//! repeats by `make timelines`; here a gap must only be far below the next slower mechanism, the replicas' own time-out
//! of 12 s.

use quorate_chaos::bench::NeighboursFigures;
use quorate_chaos::network;
use serde_json::Value;

use crate::common::{alone, skipped};

/// Of one repeat, ms.
const GAP: f64 = 6_000.0;

fn measured(args: &[&str]) -> Value {
    let mut all = vec!["bench"];
    all.extend(args);
    all.extend(["--repeat", "1", "--rate", "500", "--output", "json"]);
    let done = alone(&all);
    println!("{}", done.stderr);
    assert_eq!(done.code(), 0, "{}\n{}", done.text(), done.stderr);
    let report = done.json();
    println!("{}: {} ms, {} resent", report["settings"]["fault"], report["gap_ms"]["all"], report["resent"]);
    assert_eq!(report["repeats"], 1, "{report}");
    let gap = report["gap_ms"]["max"].as_f64().unwrap_or(f64::MAX);
    assert!(gap < GAP, "{gap} ms: {report}");
    assert!(report["audit"]["acknowledged"].as_u64() > Some(0), "{report}");
    report
}

/// A leader moved: its record has phases.
fn failover(fault: &str) -> Value {
    let report = measured(&["failover", "--fault", fault]);
    assert!(report["phases_ms"]["elected"].is_number(), "{report}");
    report
}

/// Faults of networks, on hosts that can be cut off; says so where they cannot.
fn cut(fault: &str) {
    match network::unavailable() {
        None => drop(failover(fault)),
        Some(why) => {
            skipped(&why);
            let refused = alone(&["bench", "failover", "--fault", fault, "--repeat", "1"]);
            assert_eq!(refused.code(), 1);
            assert!(refused.stderr.contains(&why), "{}", refused.stderr);
        }
    }
}

#[test]
#[ignore = "long: another benchmark"]
fn the_observer_leader_killed_with_a_leader() {
    let _machine = crate::exclusive();
    failover("kill-with-observer-leader");
}

#[test]
fn a_paused_leader_host() {
    let _machine = crate::exclusive();
    failover("pause");
}

#[test]
#[ignore = "long: needs root"]
fn a_leader_host_cut_off() {
    let _machine = crate::exclusive();
    cut("cut");
}

#[test]
#[ignore = "long: needs root"]
fn a_leader_host_that_hears_nobody() {
    let _machine = crate::exclusive();
    cut("deaf");
}

#[test]
#[ignore = "long: needs root"]
fn a_leader_host_whose_words_are_lost() {
    let _machine = crate::exclusive();
    cut("mute");
}

#[test]
#[ignore = "long: needs root"]
fn a_leader_host_cut_off_from_the_observers_only() {
    let _machine = crate::exclusive();
    cut("cut-observers");
}

#[test]
#[ignore = "long: another benchmark"]
fn five_partitions_handed_over_at_once() {
    let _machine = crate::exclusive();
    assert_eq!(measured(&["handoff", "--partitions", "5"])["failed"], 0);
}

/// Case 28.
#[test]
#[ignore = "long: another benchmark"]
fn a_handoff_whose_target_dies_or_stops() {
    let _machine = crate::exclusive();
    for fault in ["kill", "pause"] {
        assert_eq!(measured(&["handoff", "--target-fault", fault])["failed"], 0, "{fault}");
    }
}

#[test]
#[ignore = "long: another benchmark"]
fn everything_restarted_at_once() {
    let _machine = crate::exclusive();
    let report = measured(&["failover", "--fault", "restart-all", "--partitions", "5"]);
    assert_eq!(report["failed"], 0, "{report}");
}

/// The benchmarks of loads, each as short as it can be: they run, and the audit is clean. So short, they may miss their objectives.
fn loaded(args: &[&str]) -> Value {
    let all: Vec<&str> = ["bench"].into_iter().chain(args.iter().copied()).chain(["--output", "json"]).collect();
    let done = alone(&all);
    assert!([0, 11].contains(&done.code()), "{}\n{}", done.text(), done.stderr);
    let report = done.json();
    assert!(report["audit"]["acknowledged"].as_u64() > Some(0), "{report}");
    report
}

#[test]
#[ignore = "long: another benchmark"]
fn producers_do_not_ask_in_step_while_there_is_no_majority() {
    let _machine = crate::exclusive();
    let report = loaded(&["outage", "--producers", "50", "--outage", "2.5", "--seconds", "1"]);
    let most = ["refused_most_during", "refused_most_after"].map(|field| report[field].as_f64().expect("a number"));
    // 50 producers with 4 records under way each: none of them may be refused twice within a tenth of a second.
    assert!(most.iter().all(|most| *most <= 200.0), "{report}");
    // All of them together every tenth of a second would be 1 250 at least.
    assert!(report["refused"].as_f64().is_some_and(|refused| refused <= 400.0), "{report}");
}

#[test]
#[ignore = "long: another benchmark"]
fn a_flood_beside_a_quiet_partition() {
    let _machine = crate::exclusive();
    let report = loaded(&["neighbours", "--producers", "2", "--in-flight", "64", "--stuck", "3", "--seconds", "1"]);
    assert!(["flood_msgs_per_s", "behind_mb_s"].iter().all(|field| report[field].as_f64() > Some(0.0)), "{report}");
    assert!(report["node_memory_mb"].as_f64() <= Some(NeighboursFigures::MEMORY_MB), "{report}");
}

/// Case 29.
#[test]
#[ignore = "long: another benchmark"]
fn a_partition_is_served_while_another_one_of_its_node_is_stuck() {
    let _machine = crate::exclusive();
    let report = loaded(&["stuck", "--rate", "100", "--in-flight", "512", "--rounds", "1", "--seconds", "6"]);
    let [stuck, quiet] = [&report["stuck_for_ms"], &report["stuck_p99_ms"][0]].map(|ms| ms.as_f64().expect("a number"));
    assert!(stuck > 5_000.0 && quiet < 5_000.0, "{report}");
}

#[test]
#[ignore = "long: another benchmark"]
fn readers_at_different_speeds() {
    let _machine = crate::exclusive();
    let report = loaded(&[
        "catch-up",
        "--backlog",
        "64MiB",
        "--readers",
        "32",
        "--uneven",
        "--cached",
        "--seconds=0.3",
        "--rounds=2",
    ]);
    assert_eq!(report["evicted_mb"], 0.0, "{report}");
}

#[test]
#[ignore = "long: needs root"]
fn publishing_with_and_without_segments_on_its_disk() {
    let _machine = crate::exclusive();
    if let Some(why) = quorate_chaos::volume::unavailable() {
        return skipped(&why);
    }
    let report = loaded(&["write-back", "--rate", "100", "--rounds", "1", "--seconds", "1"]);
    assert!(
        ["with_segments", "without_segments"].iter().all(|of| report[of]["p99_ms"].as_f64() > Some(0.0)),
        "{report}"
    );
}

#[test]
#[ignore = "long: another benchmark"]
fn the_cost_of_keys() {
    let _machine = crate::exclusive();
    let report = loaded(&["keys", "--remembered", "2000", "--rounds", "1", "--seconds", "1"]);
    assert!(
        report["cost_of_keys"].as_f64() > Some(0.0) && report["keys_remembered"].as_u64() >= Some(2_000),
        "{report}"
    );
}

#[test]
#[ignore = "long: another benchmark"]
fn many_partitions_at_rest_and_without_their_leader() {
    let _machine = crate::exclusive();
    let short = ["--partitions", "20", "--rounds", "1", "--seconds", "1", "--kills", "1", "--rate", "100"];
    let report = loaded(&[&["partitions", "--stored", "8MiB"], &short[..]].concat());
    assert_eq!(report["dead_node_served_ms"]["all"].as_array().map(Vec::len), Some(1), "{report}");
}

#[test]
fn the_size_of_the_log_is_for_a_private_cluster_on_either_side_of_the_verb() {
    let _machine = crate::exclusive();
    for args in [["bench", "--wal-size=production", "keys"], ["bench", "keys", "--wal-size=production"]] {
        let done = alone(&args);
        assert!(done.code() == 2 && done.stderr.contains("add --private"), "{}", done.stderr);
    }
}
