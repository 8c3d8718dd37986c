//! Invariant: the low watermark depends only on the log. It is equal on all replicas at the same index and never
//! decreases (protocol W6).

use std::collections::BTreeMap;

use quorate_proto::ids::{LogIndex, NodeId, Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "low watermarks are equal";

/// Low watermark by applied index.
#[derive(Debug, Default)]
pub struct LowWatermarks {
    seen: BTreeMap<(RaftGroupId, LogIndex), (Offset, NodeId)>,
}

impl LowWatermarks {
    /// Records a replica's low watermark at an applied index. Returns true if it is higher than any before.
    ///
    /// # Errors
    /// Another replica has a different one at that index, or the watermark decreases along the log.
    pub fn at(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        node: NodeId,
        (index, low): (LogIndex, Offset),
    ) -> Result<bool, Violation> {
        if let Some((first, by)) = self.seen.get(&(group, index)) {
            if *first == low {
                return Ok(false);
            }
            let what = format!("{group} {index}: {low} on {node}, {first} on {by}");
            return Err(Violation::new(NAME, now, what));
        }
        let before = self.seen.range((group, LogIndex::ZERO)..(group, index)).next_back().map(|(_, (low, _))| *low);
        let after = self.seen.range((group, index)..=(group, LogIndex(u64::MAX))).next().map(|(_, (low, _))| *low);
        if before.is_some_and(|before| before > low) || after.is_some_and(|after| after < low) {
            let what = format!("{group} {index}: {low} on {node}, between {before:?} and {after:?}");
            return Err(Violation::new(NAME, now, what));
        }
        self.seen.insert((group, index), (low, node));
        Ok(after.is_none() && low > before.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_differing_or_decreasing_low_watermark_is_a_violation() {
        let mut seen = LowWatermarks::default();
        let mut at = |node, index, low| {
            seen.at(Instant(1), RaftGroupId(2), NodeId(node), (LogIndex(index), Offset(low))).map_err(|_| ())
        };
        assert_eq!(at(1, 6, 0), Ok(false));
        assert_eq!(at(1, 9, 4), Ok(true));
        assert_eq!(at(2, 9, 4), Ok(false));
        assert_eq!(at(3, 9, 0), Err(()));
        assert_eq!(at(2, 8, 5), Err(()));
        assert_eq!(at(2, 10, 3), Err(()));
    }
}
