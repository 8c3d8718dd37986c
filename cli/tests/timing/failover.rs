//! Failover gaps under an open-loop load, each with an exact audit.
//!
//! Each limit is far below the next slower mechanism, such as a timeout instead of an exit notice. So a missed limit
//! means that a mechanism failed, and not that the machine is slow. The tests use the median of three faults.

use std::time::Duration;

use quorate_chaos::bench::{failover, FailoverSettings, Fault, Report, Target};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::workload::LoadStats;
use quorate_ops::dev_layout::NODES;

use crate::common::{self, cluster, cluster_with_config, quorate, runtime};
use crate::load::{audit, start_load, wait_for_load};

fn inject(cluster: &Cluster, fault: Fault) -> Report {
    let settings = FailoverSettings::new(fault, 3);
    let target = Target::running(cluster.access().expect("readable"));
    let reported = |text: &str| println!("{text}");
    let report = runtime().block_on(failover(target, &settings, &reported)).unwrap_or_else(|e| panic!("{e}"));
    println!("{}", report.summary());
    assert!(report.audit.is_clean(), "{:?}\n{:?}", report.audit, report.findings);
    assert_eq!(report.audit.unconfirmed, 0, "{:?}", report.audit);
    report
}

#[test]
fn a_killed_leader_fails_over_in_500_ms_with_recorded_phases() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let report = inject(&cluster, Fault::Kill);
    let figures = report.failover.expect("figures");
    assert!(figures.gap_ms.p50 <= 500.0, "{figures:?}");
    assert_eq!(figures.failed, 0, "no record fails in half a second");
    for phase in ["permit", "elected", "noop_committed", "lease", "first_acknowledgement"] {
        assert!(figures.phases_ms.contains_key(phase), "{phase} is missing: {figures:?}");
    }
    assert_eq!(figures.phases_sum_ms.iter().flatten().count(), 3, "every failover is recorded: {figures:?}");
    let pairs = figures.phases_sum_ms.iter().flatten().zip(&figures.gap_ms.all);
    assert!(pairs.filter(|(phases, gap)| (*phases - *gap).abs() <= 20.0).count() >= 2, "{figures:?}");
    let text = quorate(&cluster, &["slo"]).ok().text();
    assert!(text.contains("noop committed"), "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    let slo = quorate(&cluster, &["slo", "--output", "json"]).ok().json();
    let causes = slo["summary"]["causes"].as_array().cloned().unwrap_or_default();
    let killed = causes.iter().find(|cause| cause["cause"] == "exit_notice").unwrap_or_else(|| panic!("{slo}"));
    assert!(killed["count"].as_u64() >= Some(3), "{slo}");
    let spread = &killed["total_ms"];
    assert!(spread["p50"].as_f64() <= spread["max"].as_f64() && spread["p99"] == spread["max"], "{slo}");
    assert_eq!(slo["summary"]["false_failovers"], 0, "a proven death is not a false failover: {slo}");
}

#[test]
#[ignore = "long: repeated faults"]
fn a_leader_killed_with_its_supervisor_fails_over_in_2_s() {
    let _exclusive = crate::exclusive();
    let cluster = cluster();
    let figures = inject(&cluster, Fault::KillWithSupervisor).failover.expect("figures");
    assert!(figures.gap_ms.p50 <= 2_000.0, "{figures:?}");
}

#[test]
#[ignore = "long: repeated faults"]
fn a_killed_observer_does_not_interrupt_publishing() {
    let _exclusive = crate::exclusive();
    let cluster = Cluster::start_with(common::binary(), "2s").unwrap_or_else(|e| panic!("{e}"));
    for fault in [Fault::Observer, Fault::ObserverLeader] {
        let figures = inject(&cluster, fault).failover.expect("figures");
        assert!(figures.gap_ms.p50 <= 100.0, "{}: {figures:?}", fault.name());
        assert_eq!(figures.failed, 0, "{}", fault.name());
    }
}

#[test]
fn publishing_stops_without_an_observer_majority_and_resumes_with_one() {
    let _exclusive = crate::exclusive();
    let mut cluster = cluster();
    let runtime = runtime();
    let (load, from) = runtime.block_on(start_load(&cluster, "leases", 1, 200.0));
    let seen = |progress: &LoadStats| progress.ledger.acknowledged();
    runtime.block_on(wait_for_load(&load, "a steady load", |p| seen(p) > 200));
    runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        for id in [1, 2] {
            let pid = view.pid("observer", id).await.unwrap_or_else(|e| panic!("{e}"));
            pid.kill().expect("an observer");
        }
    });
    let dead_at = load.tracker.now();
    // When the leases expire, acknowledgements stop. A 2 s gap proves that.
    let still = Duration::from_secs(2);
    runtime.block_on(wait_for_load(&load, "lease expiry", |p| {
        let last = p.timeline.last_ack().unwrap_or_default();
        load.tracker.now().saturating_sub(last) > still
    }));
    let stopped_at = load.tracker.stats().timeline.last_ack().unwrap_or_default();
    let served = stopped_at.saturating_sub(dead_at);
    println!("served for {served:?} after two observers died");
    assert!(served <= Duration::from_secs(8), "leases of 8 s end: {served:?}");
    // In the meantime, a new client gets a typed error.
    let args = ["produce", "leases", "--key", "k", "--idempotency-key", "typed", "--timeout", "2s", "--output", "json"];
    let refused = quorate(&cluster, &[&args[..], &["--allow-empty"]].concat());
    assert!(refused.code() == 1 || refused.code() == 3, "{refused:?}");
    let typed = ["NO_LEADER", "FENCED", "NOT_LEADER", "DEADLINE", "UNREACHABLE"];
    assert!(typed.iter().any(|reason| refused.stderr.contains(reason)), "{}", refused.stderr);

    cluster.start_process("observer", 1).unwrap_or_else(|e| panic!("{e}"));
    let back_at = load.tracker.now();
    let before = seen(&load.tracker.stats());
    runtime.block_on(wait_for_load(&load, "the same client resuming", |p| seen(p) > before));
    let elapsed = load.tracker.now().saturating_sub(back_at);
    println!("resumed {elapsed:?} after one observer was started");
    assert!(elapsed <= Duration::from_secs(3), "{elapsed:?}");
    runtime.block_on(wait_for_load(&load, "a steady load again", |p| seen(p) > before + 200));
    let progress = runtime.block_on(load.stop()).unwrap_or_else(|e| panic!("{e}"));
    runtime.block_on(audit(&cluster, "leases", &from, progress));
}

#[test]
#[ignore = "long: repeated faults"]
fn read_index_leaders_serve_without_observers_but_are_not_replaced() {
    let _exclusive = crate::exclusive();
    let mut cluster = cluster_with_config("observer_loss = \"read_index\"");
    let runtime = runtime();
    let (load, from) = runtime.block_on(start_load(&cluster, "unleased", 1, 200.0));
    let seen = |progress: &LoadStats| progress.ledger.acknowledged();
    runtime.block_on(wait_for_load(&load, "a steady load", |p| seen(p) > 200));
    let (first, observers) = runtime.block_on(async {
        let client = cluster.client().await.unwrap_or_else(|e| panic!("{e}"));
        let view = ClusterView::new(&client);
        let leader = view.partition("unleased", 0).await.unwrap_or_else(|e| panic!("{e}")).leader_id();
        let mut observers = Vec::new();
        for id in 1..=NODES {
            observers.push(view.pid("observer", id).await.unwrap_or_else(|e| panic!("{e}")));
        }
        ((leader, view.pid("server", leader).await.unwrap_or_else(|e| panic!("{e}"))), observers)
    });
    for observer in observers {
        observer.kill().expect("an observer");
    }
    let dead_at = load.tracker.now();
    // Well after the last lease (8 s) has expired.
    let beyond = dead_at + Duration::from_secs(12);
    runtime.block_on(wait_for_load(&load, "acknowledgements without leases", |p| {
        p.timeline.last_ack().is_some_and(|at| at > beyond)
    }));
    assert!(load.tracker.stats().failures.is_empty(), "{:?}", load.tracker.stats().failures);

    // Without observers there are no permits, so a leader that dies has no successor. Its restarted process must wait
    // too.
    first.1.kill().expect("the leader");
    let killed_at = load.tracker.now();
    let last = load.tracker.stats().timeline.last_ack().unwrap_or_default();
    runtime
        .block_on(wait_for_load(&load, "three seconds", |_| load.tracker.now() > killed_at + Duration::from_secs(3)));
    let after = load.tracker.stats().timeline.last_ack().unwrap_or_default();
    assert!(after < last + Duration::from_secs(1), "acknowledged at {after:?}, but the leader died at {last:?}");

    for id in [1, 2] {
        cluster.start_process("observer", id).unwrap_or_else(|e| panic!("{e}"));
    }
    let before = seen(&load.tracker.stats());
    runtime.block_on(wait_for_load(&load, "progress under a new leader", |p| seen(p) > before + 200));
    let progress = runtime.block_on(load.stop()).unwrap_or_else(|e| panic!("{e}"));
    runtime.block_on(audit(&cluster, "unleased", &from, progress));
}

#[test]
#[ignore = "long: repeated faults"]
fn ten_full_cluster_kills_lose_nothing_and_restarts_stay_fast() {
    let _exclusive = crate::exclusive();
    let mut cluster = cluster();
    let runtime = runtime();
    let mut starts = Vec::new();
    for round in 0..10 {
        let (load, from) = runtime.block_on(start_load(&cluster, "kills", round, 500.0));
        runtime.block_on(wait_for_load(&load, "a steady load", |p| p.ledger.acknowledged() > 300));
        cluster.kill_all();
        let started = std::time::Instant::now();
        cluster.restart().unwrap_or_else(|e| panic!("round {round}: {e}"));
        starts.push(started.elapsed());
        let progress = runtime.block_on(load.stop()).unwrap_or_else(|e| panic!("{e}"));
        runtime.block_on(audit(&cluster, "kills", &from, progress));
    }
    println!("starts: {starts:?}");
    let middle = |part: &[Duration]| {
        let mut sorted = part.to_vec();
        sorted.sort();
        sorted[sorted.len() / 2]
    };
    let (first, last) = (middle(&starts[..5]), middle(&starts[5..]));
    // A start time that grew with the stored data would multiply, which exceeds the noise.
    assert!(last < first * 2 + Duration::from_secs(1), "start time grows: {starts:?}");
}
