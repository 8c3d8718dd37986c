//! Whose gauges are refreshed in a round: those of partitions at rest less often, where there are hundreds.

use quorate_consensus::node::effect::View;

/// So many partitions at rest are looked at in a round, in the mean, …
const AT_REST: usize = 200;
/// … but each within so many rounds: well within the 15 s from one scrape to the next.
const ROUNDS_MOST: usize = 5;

/// Rounds from one look at a partition at rest to the next, on a node with so many partitions.
pub(crate) fn rounds(partitions: usize) -> usize {
    partitions.div_ceil(AT_REST).min(ROUNDS_MOST)
}

/// What a partition's gauges were last refreshed for.
#[derive(Debug, Default)]
pub(crate) struct Shown {
    /// Its view, and whether it served.
    state: Option<(View, bool)>,
    /// Rounds since.
    age: usize,
}

impl Shown {
    /// One more round: whether they are refreshed in it.
    pub(crate) fn is_due(&mut self, view: View, serves: bool, rounds: usize) -> bool {
        self.age += 1;
        let due = self.state != Some((view, serves)) || self.age >= rounds;
        if due {
            *self = Self { state: Some((view, serves)), age: 0 };
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::Offset;

    use super::*;

    #[test]
    fn what_changes_is_shown_at_once_and_what_rests_within_five_rounds() {
        let looks = |partitions: usize| {
            let mut shown = Shown::default();
            let mut look = |(end, serves)| {
                let view = View { high_watermark: Offset(end), ..View::default() };
                if shown.is_due(view, serves, rounds(partitions)) {
                    'x'
                } else {
                    '.'
                }
            };
            [(0, true); 7].into_iter().chain([(1, true), (1, false), (1, false)]).map(&mut look).collect::<String>()
        };
        assert_eq!(looks(200), "xxxxxxxxxx");
        assert_eq!(looks(1_000), "x....x.xx.");
        assert_eq!(looks(10_000), looks(1_000));
    }
}
