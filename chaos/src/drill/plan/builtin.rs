//! The plans that ship with the binary (`chaos/plans/`), and the plan of the weekly job.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::{Abort, ClusterKind, Fault, FaultKind, Load, Objectives, Plan, Target};
use crate::Error;

/// The plan name in the weekly job's reports.
pub const WEEKLY: &str = "weekly";

/// Share of weekly runs that kill an observer as well.
const OBSERVER_CHANCE: f64 = 1.0 / 3.0;

macro_rules! plan_files {
    ($($name:literal),* $(,)?) => {
        [$(include_str!(concat!("../../../plans/", $name, ".toml"))),*]
    };
}

/// The built-in plans with their TOML text, in the order in which `chaos run all` runs them.
///
/// # Panics
/// A built-in plan is invalid, which a unit test rules out.
pub fn builtin() -> impl Iterator<Item = (Plan, &'static str)> {
    let files = plan_files![
        "replica-killed",
        "leader-killed",
        "leader-and-observer-killed",
        "consumer-killed",
        "consumer-and-leader-killed",
        "kafka-leader-killed",
        "everything-killed",
        "leader-paused",
        "full-cut",
        "one-way-cut",
        "zone-lost",
        "packet-loss",
        "delay-200ms",
        "delay-1000ms",
        "flapping-link",
        "disk-full",
        "disk-hang",
        "disk-wiped",
        "flipped-bit",
        "power-cut",
        "object-store-down",
        "leader-killed-during-upload",
        "two-observers-lost",
        "rolling-restart",
        "handoff-storm",
    ];
    files.into_iter().map(|text| (Plan::parse(text).expect("built-in plans are valid"), text))
}

/// The weekly job's plan: kill one random data node and, in one run of three, a random observer with it. If the
/// load has consumers, one of them is killed too.
///
/// The seed decides whether an observer is killed. `down_for` is the time before the victims are started again.
///
/// # Errors
/// A setting is out of range. The message names its key.
pub fn weekly(
    seed: u64,
    cluster: ClusterKind,
    down_for: Duration,
    (load, objectives, abort): (Load, Objectives, Abort),
) -> Result<Plan, Error> {
    let mut targets = vec![Target::RandomNode];
    // Use a separate random stream, so that this choice does not correlate with the choice of victims.
    if StdRng::seed_from_u64(!seed).random_bool(OBSERVER_CHANCE) {
        targets.push(Target::RandomObserver);
    }
    let mut description =
        "A random data node, and sometimes an observer, is killed with SIGKILL under load.".to_owned();
    if load.consumers > 0 {
        targets.push(Target::Consumer);
        description += " So is a consumer.";
    }
    let objectives = Objectives {
        max_effect_gap: objectives.max_effect_gap.or((load.consumers > 0).then_some(Duration::from_secs(5))),
        max_gap: objectives.max_gap.or(Some(Duration::from_secs(2))),
        max_failed_records: objectives.max_failed_records.or(Some(0)),
        max_redundancy: objectives.max_redundancy.or(Some(Duration::from_secs(120))),
        ..objectives
    };
    let plan = Plan {
        name: WEEKLY.to_owned(),
        description,
        seed: Some(seed),
        cluster,
        allow_majority: false,
        load,
        faults: vec![Fault::new(FaultKind::Kill, targets, down_for)],
        objectives,
        abort,
    };
    plan.validate()?;
    Ok(plan)
}
