//! When to refresh a partition's gauges. On a node with hundreds of partitions, idle ones are refreshed less often.

use quorate_node_core::node::effect::View;

/// Idle partitions that are refreshed per round, on average.
const IDLE_PER_ROUND: usize = 200;
/// Every partition is refreshed within this many rounds of one second, well within a scrape interval of 15 s.
const MAX_ROUNDS: usize = 5;

/// One partition's refresh state.
#[derive(Debug, Default)]
pub struct RefreshSchedule {
    /// The view at the last refresh, and whether the partition was serving.
    state: Option<(View, bool)>,
    /// Rounds since then.
    age: usize,
}

impl RefreshSchedule {
    /// Counts a round, and returns whether to refresh in it. `partitions` is the number on this node.
    pub fn is_due(&mut self, view: View, serving: bool, partitions: usize) -> bool {
        self.age += 1;
        let max_age = partitions.div_ceil(IDLE_PER_ROUND).min(MAX_ROUNDS);
        let due = self.state != Some((view, serving)) || self.age >= max_age;
        if due {
            *self = Self { state: Some((view, serving)), age: 0 };
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::Offset;

    use super::*;

    #[test]
    fn changed_partitions_refresh_at_once_and_idle_ones_within_five_rounds() {
        let refreshes = |partitions: usize| {
            let mut schedule = RefreshSchedule::default();
            let mut round = |(end, serves)| {
                let view = View { high_watermark: Offset(end), ..View::default() };
                if schedule.is_due(view, serves, partitions) {
                    'x'
                } else {
                    '.'
                }
            };
            [(0, true); 7].into_iter().chain([(1, true), (1, false), (1, false)]).map(&mut round).collect::<String>()
        };
        assert_eq!(refreshes(200), "xxxxxxxxxx");
        assert_eq!(refreshes(1_000), "x....x.xx.");
        assert_eq!(refreshes(10_000), refreshes(1_000));
    }
}
