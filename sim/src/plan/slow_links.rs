//! Mode `slow-links`: links become lossy, slow or bandwidth-limited for the rest of the run (protocol S4). If they are
//! the leader's links, leadership must move. If the cause is shared or affects one follower, it must stay.

use super::{at, Fault, Plan, Target, MS, REST};
use crate::model::network::{Host, Impairment, Weather};
use crate::rng::Chance;

/// Coverage counters that a batch of runs must hit.
pub(super) const EXERCISES: &[&str] = &["resigned handoff", "resigned slow links", "slow leaders that stayed"];

pub(super) fn draw(chance: &mut Chance) -> Plan {
    let when = chance.between(3_000, 5_000);
    let impairment = match chance.between(0, 2) {
        0 => Impairment::Loss(chance.between(150, 300)),
        1 => Impairment::Delay(MS(chance.between(80, 400))),
        _ => Impairment::Bandwidth(chance.between(500, 1_500)),
    };
    let slow_disk = |id| Fault::SlowDisk { target: Target::Host(Host::Node(id)), extra: MS(200), span: MS(60_000) };
    let faults = match chance.between(0, 5) {
        0 => vec![Fault::SlowLinks { target: None, impairment }],
        1 => vec![Fault::SlowLinks { target: Some(Target::Idle), impairment }],
        2 => (1..=3).map(slow_disk).collect(),
        _ => vec![Fault::SlowLinks { target: Some(Target::Leader), impairment }],
    };
    let stop = at(when + 15_000);
    let faults = faults.into_iter().map(|fault| (at(when), fault)).collect();
    Plan { heal_at: None, stop, end: stop + REST, ..Plan::healing(faults, 0, Weather::CALM) }
}
