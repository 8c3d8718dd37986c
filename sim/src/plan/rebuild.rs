//! Mode `rebuild`: all observers lose their disks at once, and the directory is rebuilt from the data nodes' cached
//! copies while those nodes crash and restart (protocol M5). One node may have been replaced after a long absence. If
//! only that node is reachable, its stale copy must not restore the old state.

use quorate_consensus::replica::ObserverLoss;

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &[
    "directories lost",
    "rebuilds refused",
    "rebuilds that wait for a node",
    "plans executed",
    "directories rebuilt",
    "replicas moved",
    "exit notices",
];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let mut faults = Vec::new();
    let mut t = rng.between(3_000, 4_500);
    if rng.per_mille(300) {
        let old = Target::Host(Host::Node(rng.between(1, 3)));
        let away = rng.between(5_000, 6_500);
        faults.push((at(t), Fault::Isolate { target: old, duration: MS(away + 300) }));
        t += away;
        faults.push((at(t), Fault::ObserversReachOnly { target: old, duration: MS(rng.between(1_500, 4_000)) }));
    } else if rng.per_mille(500) {
        // Only the replicas have seen the newest permits.
        faults.push((at(t - rng.between(10, 900)), crash(rng, Target::Leader)));
    }
    faults.push((at(t), Fault::LoseObservers { down: MS(rng.between(200, 1_500)) }));
    for _ in 0..rng.between(0, 3) {
        let when = at(t + rng.between(0, 9_000));
        let target = Target::Host(Host::Node(rng.between(1, 4)));
        let duration = MS(rng.between(100, 3_000));
        faults.push((
            when,
            match rng.between(0, 3) {
                0 | 1 => crash(rng, target),
                2 => Fault::Isolate { target, duration },
                _ => Fault::Pause { target, duration, mid_iteration: false },
            },
        ));
    }
    let loss = if rng.per_mille(500) { ObserverLoss::ReadIndex } else { ObserverLoss::Stop };
    // Allow time for the observers to start, old leases and permits to expire, and the operator to review the plan.
    Plan { spare: true, observer_loss: loss, ..Plan::healing(faults, t + 11_000, LinkConditions::HEALTHY) }
}

fn crash(rng: &mut SimRng, target: Target) -> Fault {
    Fault::Crash { target, down: MS(rng.between(50, 3_000)), notice: rng.per_mille(700) }
}
