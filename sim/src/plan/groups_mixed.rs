//! Mode `groups-mixed`: consumer groups run in the scenario of another mode, so that they meet every kind of fault. It
//! is a mode of its own, because the consumers would change what each seed of the other modes does.

use super::consumers::Consumers;
use super::{Mode, Plan, HEALTHY_PERIOD};
use crate::rng::SimRng;
use crate::time::Instant;

/// Coverage counters that a batch of runs must hit.
pub(super) const REQUIRED_COVERAGE: &[&str] = &["partitions lost", "dead letters stored", "group resets"];

pub(super) fn draw(rng: &mut SimRng) -> Plan {
    let others: Vec<Mode> =
        Mode::ALL.into_iter().filter(|m| !matches!(m, Mode::Groups | Mode::GroupsMixed | Mode::Tiering)).collect();
    let scenario = *rng.pick(&others);
    let plan = Plan::draw(scenario, rng);
    let end = plan.stop.since(Instant::default() + HEALTHY_PERIOD).as_secs() * 1_000;
    let mut consumers = Consumers::draw(rng, end, 10_000);
    // A rebuilt directory may lack the latest reset (protocol M5).
    if end > 4_000 && scenario != Mode::Rebuild && rng.per_mille(400) {
        let t = rng.between(3_500, end);
        consumers.administer(rng, t);
    }
    Plan { consumers: Some(consumers), scenario: Some(scenario), ..plan }
}
