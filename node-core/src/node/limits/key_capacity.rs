//! Bounds the idempotency keys of all key windows of a node together (protocol I7). Each key costs memory and disk.
//!
//! ```text
//!   node over its limit ─► a length for its longest windows ─► their leaders ─► `config` entry ─► replicas shrink
//! ```
//! All replicas must forget the same keys, so a node can only ask, and repeats that while it has too many. No window
//! shrinks below what its topic guarantees. One that then covers less than 24 h raises the usual alarm.

use std::time::Duration;

use quorate_proto::ids::RaftGroupId;
use quorate_proto::time::BootTime;

/// The interval between two rounds of requests.
const INTERVAL: Duration = Duration::from_secs(1);
/// A round frees 1/16 of the limit, and leaves out windows that would shrink by less than 1/32. That keeps rounds rare.
const SLACK: u64 = 16;

/// The size of one partition's key window.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyWindowSize {
    pub(crate) keys: u64,
    /// The window never shrinks below this.
    pub(crate) min: u64,
}

impl KeyWindowSize {
    /// The most keys that remain after a request to shrink to `length`.
    pub(crate) fn limit_for(self, length: u32) -> u64 {
        self.min.max(length.into())
    }
}

/// Decides which key windows to shrink.
#[derive(Debug, Default)]
pub(crate) struct KeyCapacity {
    last_shrink_request: BootTime,
}

impl KeyCapacity {
    /// If the node's `keys` exceed `max`: the partitions whose windows should shrink, each with the target length.
    pub(crate) fn windows_to_shrink(
        &mut self,
        keys: u64,
        max: u64,
        windows: impl Iterator<Item = (RaftGroupId, KeyWindowSize)>,
        now: BootTime,
    ) -> Vec<(RaftGroupId, u32)> {
        if keys <= max || now.since(self.last_shrink_request) < INTERVAL {
            return Vec::new();
        }
        self.last_shrink_request = now;
        let windows: Vec<_> = windows.collect();
        let length = fair_length(windows.iter().map(|(_, window)| *window), max - max / SLACK).max(1);
        let is_worthwhile = |(_, window): &(RaftGroupId, KeyWindowSize)| {
            let limit = window.limit_for(length);
            window.keys > limit + limit / (2 * SLACK)
        };
        windows.into_iter().filter(is_worthwhile).map(|(group, _)| (group, length)).collect()
    }
}

/// The greatest length at which all windows fit into `capacity` (max-min fairness); 0 if their minimums do not fit.
fn fair_length(windows: impl Iterator<Item = KeyWindowSize> + Clone, capacity: u64) -> u32 {
    let total = |length: u32| windows.clone().map(|window| window.keys.min(window.limit_for(length))).sum::<u64>();
    (0..u32::BITS)
        .rev()
        .fold(0, |length, bit| if total(length | 1 << bit) <= capacity { length | 1 << bit } else { length })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_windows_shrink_but_not_below_their_minimum() {
        let windows = [(1_000, 100), (600, 100), (50, 100), (900, 800)].map(|(keys, min)| KeyWindowSize { keys, min });
        let length = |capacity| fair_length(windows.iter().copied(), capacity);
        assert_eq!([2_550, 2_500, 1_850, 1_050, 1_049].map(length), [u32::MAX, 950, 500, 100, 0]);
    }
}
