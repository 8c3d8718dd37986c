//! Mode `tiering`: a tiered topic runs in the scenario of another mode, while the object store is slow, is down or
//! denies deletions (protocol T1 to T5). Every retained record must stay readable, and no orphan may remain.

use quorate_node_core::node::TieringLimits;
use quorate_proto::control::Retention;

use super::{at, Fault, Mode, Plan, Target, MS};
use crate::model::object_store::StoreFault;
use crate::rng::SimRng;
use crate::time::Instant;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "segments uploaded",
    "uploads from inside a segment",
    "pages written",
    "pages read",
    "objects deleted",
    "orphans swept",
    "deletions denied",
    "jobs that land after their failure",
    "jobs that land after their term",
    "jobs that land after their process",
    "replicas that rely on the bucket",
    "recoveries applied",
    "lookups of a lost cluster's keys",
    "refused OBJECT_STORE_UNAVAILABLE",
    "buckets that caught up",
    "trims",
    "resigned handoff",
    "snapshots installed",
    "membership changes finished",
];

const SCENARIOS: [Mode; 4] = [Mode::Generic, Mode::Handoff, Mode::Repair, Mode::Move];
/// Time after the last record for uploads, retention and a last sweep, in milliseconds.
const CATCH_UP_MS: u64 = 14_000;

/// The settings of a run with a tiered topic.
#[derive(Clone, Debug)]
pub struct Tiering {
    /// The topic's settings.
    pub retention: Retention,
    /// The nodes' settings.
    pub limits: TieringLimits,
    /// Set if the topic is recovered from an empty history. The store is down until this time.
    pub recover_at: Option<Instant>,
}

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let scenario = *rng.pick(&SCENARIOS);
    let mut plan = Plan::draw(scenario, rng);
    // Segments are rolled by log time, which a step of the wall clock can stall for longer than a run.
    plan.faults.retain(|(_, fault)| !matches!(fault, Fault::WallStep { .. }));
    let heal = plan.heal_at.expect("these scenarios heal").since(Instant::default()).as_secs() * 1_000;
    for _ in 0..rng.between(1, 4) {
        let fault = *rng.pick(&[StoreFault::Slow, StoreFault::Down, StoreFault::DeniesDeletes]);
        let duration = MS(rng.between(300, 5_000));
        plan.faults.push((at(rng.between(3_000, heal)), Fault::ObjectStore { fault, duration }));
    }
    let recover_at = rng.per_mille(250).then(|| at(rng.between(3_000, 4_000)));
    if let Some(when) = recover_at {
        let crash = Fault::Crash { target: Target::Leader, down: MS(rng.between(50, 500)), notice: true };
        plan.faults.push((when + MS(rng.between(0, 500)), crash));
    }
    let (age, bytes) = *rng.pick(&[(None, None), (Some(MS(4_000)), None), (None, Some(12 << 10))]);
    let (local_age, local_bytes) = *rng.pick(&[(Some(MS(1_000)), None), (None, Some(2 << 10))]);
    let retention = Retention { tiered: true, age, bytes, local_age, local_bytes, ..Retention::default() };
    let limits = TieringLimits {
        roll_interval: MS(rng.between(400, 1_200)),
        retry_delay: MS(100),
        sweep_interval: MS(1_500),
        page_segments: *rng.pick(&[2, 3, 5]),
    };
    Plan {
        tiering: Some(Tiering { retention, limits, recover_at }),
        scenario: Some(scenario),
        overloaded: false,
        end: plan.stop + MS(CATCH_UP_MS),
        ..plan
    }
}
