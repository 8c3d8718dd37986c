//! Mode `read-index`: with `observer_loss = "read_index"`, the observers are down for longer than any lease (protocol
//! L6). A leader with a quorum keeps serving, no new leader can be elected, and two never serve at once.

use quorate_consensus::replica::ObserverLoss;

use super::{at, usually, Fault, Plan, Target, DRIFT_PPM, MS};
use crate::model::network::{Host, LinkConditions};
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["no observer majority", "served without a lease", "reads served", "fence closed", "resigned contact"];

/// Leases last at most 7.75 s. A leader that serves after this many ms does so without observers.
const LEASE: u64 = 8_000;

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let begin = rng.between(3_000, 4_500);
    let undisturbed = rng.per_mille(400);
    let lasting = LEASE + rng.between(1_500, 5_000);
    let first = rng.between(1, 3);
    let gone = rng.between(2, 3);
    let observer = |n: u64| Target::Host(Host::Observer((first + n - 1) % 3 + 1));
    let mut faults = Vec::new();
    for n in 0..gone {
        let down = MS(lasting + if undisturbed { 60_000 } else { rng.between(0, 500) });
        faults.push((at(begin + rng.between(0, 300)), Fault::Crash { target: observer(n), down, notice: false }));
    }
    if undisturbed {
        // The leader must keep serving to the end.
        let stop = at(begin + lasting);
        return Plan {
            faults,
            heal_at: None,
            stop,
            end: stop + super::DRAIN_TIME,
            conditions: LinkConditions::HEALTHY,
            drift_ppm: DRIFT_PPM,
            observer_loss: ObserverLoss::ReadIndex,
            ..Plan::healing(Vec::new(), 0, LinkConditions::HEALTHY)
        };
    }
    for _ in 0..rng.between(1, 3) {
        let when = at(begin + rng.between(500, lasting));
        let (down, duration) = (MS(rng.between(50, 3_000)), MS(rng.between(100, 4_000)));
        let target = if rng.per_mille(500) { Target::Leader } else { Target::Host(Host::Node(rng.between(1, 3))) };
        faults.push((
            when,
            match rng.between(0, 4) {
                0 => Fault::Crash { target, down, notice: rng.per_mille(600) },
                1 => Fault::Pause { target, duration, mid_iteration: rng.per_mille(500) },
                2 => Fault::Isolate { target, duration },
                3 => Fault::Cut { from: target, to: Target::SecondFollower, duration: Some(duration) },
                _ => Fault::Terminate { target, down },
            },
        ));
    }
    let plan = Plan::healing(faults, begin + lasting + 1_500, usually(rng, LinkConditions::LOSSY));
    Plan { observer_loss: ObserverLoss::ReadIndex, ..plan }
}
