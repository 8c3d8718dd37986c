//! Mode `rebuild`: all observers lose their disks at once, and the directory is rebuilt from the data nodes' cached
//! copies while those nodes crash and restart (protocol M5). One node may have been replaced after a long absence. If
//! only that node is reachable, its stale copy must not restore the old state.

use quorate_consensus::replica::ObserverLoss;

use super::{at, Fault, Plan, Target, MS};
use crate::model::network::{Host, Weather};
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &[
    "directories lost",
    "rebuilds refused",
    "rebuilds that wait for a node",
    "plans executed",
    "directories rebuilt",
    "replicas moved",
    "exit notices",
];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let mut faults = Vec::new();
    let mut t = chance.between(3_000, 4_500);
    if chance.one_in(300) {
        let old = Target::Host(Host::Node(chance.between(1, 3)));
        let away = chance.between(5_000, 6_500);
        faults.push((at(t), Fault::Isolate { target: old, span: MS(away + 300) }));
        t += away;
        faults.push((at(t), Fault::HearOnly { target: old, span: MS(chance.between(1_500, 4_000)) }));
    } else if chance.one_in(500) {
        // Only the replicas have seen the newest permits.
        faults.push((at(t - chance.between(10, 900)), crash(chance, Target::Leader)));
    }
    faults.push((at(t), Fault::LoseObservers { down: MS(chance.between(200, 1_500)) }));
    for _ in 0..chance.between(0, 3) {
        let when = at(t + chance.between(0, 9_000));
        let target = Target::Host(Host::Node(chance.between(1, 4)));
        let span = MS(chance.between(100, 3_000));
        faults.push((
            when,
            match chance.between(0, 3) {
                0 | 1 => crash(chance, target),
                2 => Fault::Isolate { target, span },
                _ => Fault::Pause { target, span, inside: false },
            },
        ));
    }
    let loss = if chance.one_in(500) { ObserverLoss::ReadIndex } else { ObserverLoss::Stop };
    // Allow time for the observers to start, old leases and permits to expire, and the operator to review the plan.
    Plan { spare: true, loss, ..Plan::healing(faults, t + 11_000, Weather::CALM) }
}

fn crash(chance: &mut Chance, target: Target) -> Fault {
    Fault::Crash { target, down: MS(chance.between(50, 3_000)), notice: chance.one_in(700) }
}
