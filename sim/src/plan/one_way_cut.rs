//! Mode `one-way-cut`: one direction is cut for the rest of the run. The other nodes must serve again within the
//! failover objective.

use super::{at, Fault, Plan, Target, DRIFT_PPM};
use crate::model::network::LinkConditions;
use crate::rng::SimRng;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] =
    &["cut messages", "resigned contact", "resigned lease", "fence closed", "elections"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let when = rng.between(3_000, 5_000);
    let one_way = |inbound, peers_only| Fault::OneWay { target: Target::Leader, inbound, peers_only };
    let (fault, served_by) = match rng.between(0, 6) {
        0 => (one_way(true, true), 8_000),
        1 => (one_way(false, true), 8_000),
        2 => (one_way(true, false), 8_000),
        3 => (one_way(false, false), 8_000),
        4 | 5 => (Fault::CutObservers { target: Target::Leader, duration: None }, 13_000),
        _ => {
            let (inbound, peers_only) = (rng.per_mille(500), rng.per_mille(500));
            (Fault::OneWay { target: Target::FirstFollower, inbound, peers_only }, 8_000)
        }
    };
    let stop = at(when + served_by);
    Plan {
        faults: vec![(at(when), fault)],
        heal_at: None,
        stop,
        end: stop + super::DRAIN_TIME,
        conditions: LinkConditions::HEALTHY,
        drift_ppm: DRIFT_PPM,
        ..Plan::healing(Vec::new(), 0, LinkConditions::HEALTHY)
    }
}
