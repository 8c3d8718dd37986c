//! `quorate bench`, run as briefly as possible: it completes, and its audit is clean.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_chaos::cluster::process::{descendants, ProcessId, Signal};
use quorate_chaos::cluster::{Cluster, LaunchOptions};
use serde_json::Value;

use crate::common::{binary, quorate, quorate_offline, runtime};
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
    let report = bench("consume --in-flight 64 --rate 200 --groups 1,5 --seconds 1 --warm-up 0 --partitions 2");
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
#[ignore = "long: another benchmark"]
fn tiered_catch_up_reads_its_whole_backlog_from_the_store() {
    let _exclusive = crate::exclusive();
    let report = bench("catch-up --tiered --backlog 16MiB --rate 100 --seconds 0.2 --warm-up 0");
    let figure = |name: &str| report["tiered"][name].as_f64().unwrap_or_else(|| panic!("no {name}: {report}"));
    assert!(figure("store_read_bytes") >= f64::from(16 << 20), "{report}");
    assert!(figure("plain_get_mb_s") > 0.0 && (256.0..2_048.0).contains(&figure("requests_per_gib")), "{report}");
}

#[test]
fn store_latency_requires_an_s3_server() {
    let _exclusive = crate::exclusive();
    let done = quorate_offline(&["bench", "catch-up", "--tiered", "--store-latency", "50ms"]);
    assert!(done.code() == 2 && done.stderr.contains("endpoint=http://"), "{}", done.stderr);
}

#[test]
#[ignore = "long: another benchmark"]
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
#[ignore = "long: every benchmark"]
fn benchmarks_run_on_a_secure_cluster_and_clean_up_and_a_ladder_stops_at_overload() {
    let _exclusive = crate::exclusive();
    let cluster = Cluster::start_with(LaunchOptions { secure: true, ..binary().into() }, "never").expect("starts");
    let out = cluster.files().root.join("results");
    let args = ["bench", "all", "--quick", "--output", "json", "--out", out.to_str().expect("UTF-8")];
    let suite = quorate(&cluster, &args).ok().json();
    let runs = suite["runs"].as_array().expect("a list");
    let run = |name: &str| runs.iter().find(|run| run["name"] == name).unwrap_or_else(|| panic!("no {name}: {suite}"));
    assert!(run("failover-kill")["skipped"].is_string(), "{suite}");
    assert!(run("ladder")["report"]["ladder"]["steps"][0]["rate"] == 200.0, "{suite}");
    for report in ["producers", "large", "soak"].map(|name| &run(name)["report"]) {
        let audit = &report["audit"];
        assert!(audit["acknowledged"].as_u64() > Some(0) && audit["read"] == audit["acknowledged"], "{report}");
        assert!(report["settings"]["secure"] == true && report["busiest_threads"][0].is_object(), "{report}");
    }
    let node = &run("soak")["report"]["soak"]["processes"][0];
    // Only the node's metrics have the flushes.
    assert!(node.to_string().contains("slowest_flush"), "{node}");
    assert!(node["samples"][0]["memory_mib"].as_f64() > Some(0.0), "{node}");

    let page = std::fs::read_to_string(out.join("index.html")).expect("a page");
    assert!(
        ["Rate ladder", "<polyline", "audit clean", "Publish p99, 200 B"].iter().all(|text| page.contains(text)),
        "{page}"
    );
    assert!(["<script", "<link", "src=", "url(", "NaN"].iter().all(|text| !page.contains(text)), "{page}");

    let ladder = "bench ladder --output json --rates 900000,950000 --size 16KiB --seconds 0.1 --warm-up 0";
    let ladder = &quorate(&cluster, &ladder.split(' ').collect::<Vec<_>>()).ok().json()["ladder"];
    assert!(ladder["steps"][0]["sustained"] == false && ladder["skipped_rates"][0] == 950_000.0, "{ladder}");

    let left = runtime().block_on(async {
        let admin = cluster.client().await.expect("connects").admin();
        format!("{:?} {:?}", admin.list_topics().await.expect("lists"), admin.list_groups().await.expect("lists"))
    });
    assert!(!left.contains("bench-"), "{left}");
}

#[test]
#[ignore = "long: another benchmark"]
fn all_benchmarks_include_the_faults_on_private_clusters() {
    let _exclusive = crate::exclusive();
    let out = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("bench-all");
    quorate_offline(&["bench", "all", "--private", "--quick", "--out", out.to_str().expect("UTF-8")]).ok();
    assert!(std::fs::read_to_string(out.join("index.html")).expect("a page").contains("Planned handoff"));
}

#[test]
#[ignore = "long: another benchmark"]
fn an_interrupted_soak_reports_a_pause_with_its_evidence() {
    let _exclusive = crate::exclusive();
    let args = "bench soak --private --output json --rate 200 --size 8KiB --retention-bytes 1MiB --warm-up 0";
    let mut command = Command::new(binary());
    command.args(args.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    let mut child = command.spawn().expect("starts");
    let mut progress = BufReader::new(child.stderr.take().expect("piped")).lines().map_while(Result::ok);
    assert!(progress.any(|line| line.starts_with("publishing")), "the load starts");

    // The sleeps are the load's schedule: it runs, the benchmark stalls, and it runs again.
    let soak = ProcessId(child.id());
    for (millis, signal) in [(1_200, Signal::STOP), (400, Signal::CONT)] {
        std::thread::sleep(Duration::from_millis(millis));
        soak.signal(signal).expect("our own child");
    }
    std::thread::sleep(Duration::from_millis(500));
    let cluster = descendants(soak);
    // As Ctrl-C does, signal the whole process group.
    let group = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process_group(group, Signal::INT).expect("our own child");
    let output = child.wait_with_output().expect("exits");
    assert!(output.status.success(), "{:?}", progress.collect::<Vec<_>>());
    assert!(!cluster.iter().any(|process| process.is_alive()), "the private cluster has stopped");

    let report: Value = serde_json::from_slice(&output.stdout).expect("a report");
    let pauses = report["soak"]["pauses"].as_array().expect("a list");
    let pause = pauses.iter().find(|pause| pause["client_stall_ms"].as_f64() > Some(300.0));
    let pause = pause.unwrap_or_else(|| panic!("the stall was not found: {report}"));
    assert!(pause["wal"][0]["flush"]["above_ms"].is_number(), "{pause}");
    assert!(report["group"]["lag"] == 0 && report["audit"]["read"].as_u64() > Some(0), "{report}");
}

#[test]
#[ignore = "long: another benchmark"]
fn a_soak_audits_the_records_that_retention_has_deleted() {
    let _exclusive = crate::exclusive();
    let report = bench("soak --rate 200 --size 8KiB --retention-bytes 1MiB --duration 35s");
    assert!(report["soak"]["deleted_records"].as_u64() > Some(0), "{report}");
    assert_eq!(report["audit"]["read"], report["audit"]["acknowledged"]);
}

#[test]
fn wal_size_requires_private_before_or_after_the_subcommand() {
    let _exclusive = crate::exclusive();
    for args in [["bench", "--wal-size=production", "steady"], ["bench", "steady", "--wal-size=production"]] {
        let done = quorate_offline(&args);
        assert!(done.code() == 2 && done.stderr.contains("add --private"), "{}", done.stderr);
    }
}
