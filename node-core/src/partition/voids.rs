//! The void keys of the key window (protocol T6). No segment holds them, so each manifest lists them for a recovery.

use std::collections::VecDeque;

use quorate_proto::hash::KeyHash;
use quorate_proto::internal::VoidKeys;
use quorate_proto::time::LogTime;

/// The list holds at most this many voids, which take 2.5 MB in a checkpoint or a manifest.
const VOIDS_MAX: usize = 100_000;

/// The newest voids of one partition, with their log times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voids {
    /// Oldest first.
    keys: VecDeque<(KeyHash, LogTime)>,
    dropped_through: LogTime,
}

impl Voids {
    pub(super) fn push(&mut self, key: KeyHash, time: LogTime) {
        self.keys.push_back((key, time));
        if self.keys.len() > VOIDS_MAX {
            self.dropped_through = self.keys.pop_front().map_or(time, |(_, oldest)| oldest);
        }
    }

    /// The key window has evicted keys up to this log time.
    pub(super) fn evict_through(&mut self, time: LogTime) {
        while self.keys.pop_front_if(|(_, voided_at)| *voided_at <= time).is_some() {}
    }

    /// The latest void.
    #[must_use]
    pub fn newest(&self) -> Option<KeyHash> {
        self.keys.back().map(|(key, _)| *key)
    }

    /// The list for a checkpoint or a manifest. `None` if there is nothing to store.
    #[must_use]
    pub fn to_wire(&self) -> Option<VoidKeys> {
        (*self != Self::default()).then(|| VoidKeys {
            hashes: self.keys.iter().flat_map(|(key, _)| key.0.to_le_bytes()).collect(),
            times_us: self.keys.iter().map(|(_, time)| time.0).collect(),
            dropped_through_us: self.dropped_through.0,
        })
    }
}

impl From<VoidKeys> for Voids {
    fn from(stored: VoidKeys) -> Self {
        Self { keys: stored.iter().collect(), dropped_through: LogTime(stored.dropped_through_us) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_list_says_how_far_back_it_is_complete() {
        let mut voids = Voids::default();
        (1..=VOIDS_MAX as u32 + 2).for_each(|number| voids.push(KeyHash(number.into()), LogTime(number.into())));
        voids.evict_through(LogTime(4));
        let stored = voids.to_wire().unwrap();
        assert_eq!(stored.dropped_through_us, 2);
        assert_eq!(stored.iter().next(), Some((KeyHash(5), LogTime(5))));
        assert_eq!(Voids::from(stored), voids);
    }
}
