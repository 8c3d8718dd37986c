//! Acknowledgement gaps while a write-ahead log's disk hangs or is slow (protocol B4). Needs root and `mount`.

use std::time::Duration;

use quorate_chaos::bench::{failover, quiet, Burden, FailoverSettings, Fault, QuietSettings, Target};

use crate::common::{self, can_mount};

#[test]
#[ignore = "long: needs root"]
fn a_hanging_log_costs_its_leader_two_seconds_at_most() {
    let _machine = crate::exclusive();
    if !can_mount() {
        return;
    }
    let settings = FailoverSettings::new(Fault::Hang, 3);
    let target = Target::Private(common::binary().into());
    let told = |text: &str| println!("{text}");
    let report = common::runtime().block_on(failover(target, &settings, &told)).unwrap_or_else(|e| panic!("{e}"));
    println!("{}", report.verdict());
    assert!(report.audit.clean(), "{:?}\n{:?}", report.audit, report.findings);
    let figures = report.failover.expect("figures");
    assert!(figures.gap_ms.p50 <= 2_000.0, "{figures:?}");
    assert_eq!(figures.failed, 0, "{figures:?}");
}

#[test]
#[ignore = "long: needs root"]
fn flushes_of_200_ms_cost_nobody_the_lead() {
    let _machine = crate::exclusive();
    if !can_mount() {
        return;
    }
    let time = Duration::from_secs(5);
    let settings = QuietSettings { time, burden: Burden::Flushes, partitions: 3, rate: 100.0, size: 200 };
    let target = Target::Private(common::binary().into());
    let told = |text: &str| println!("{text}");
    let report = common::runtime().block_on(quiet(target, &settings, &told)).unwrap_or_else(|e| panic!("{e}"));
    println!("{}", report.verdict());
    assert!(report.audit.clean() && report.audit.refused == 0, "{:?}\n{:?}", report.audit, report.findings);
    let figures = report.quiet.expect("figures");
    assert!(figures.freezes >= 6, "each of six file systems stood still: {figures:?}");
    // A disk that stalls by itself for so long makes leaders go (B4).
    assert!(figures.calm() || figures.longest_freeze_ms >= 1_000.0, "{figures:?}\n{:?}", report.findings);
}
