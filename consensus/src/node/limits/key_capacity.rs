//! All key windows of a node together have a bound (I7; mission: 200 M keys a node), since each key takes memory and disk.
//!
//! ```text
//!   node over its bound ─► one length to which its longest windows are cut ─► their leaders ─► `config` entry ─► every replica forgets
//! ```
//! Every replica must forget the same keys, so a node only asks, again and again while it has too many. No window is cut below what
//! its topic promises; one that reaches back less than 24 h afterwards raises the usual alarm.

use std::time::Duration;

use quorate_proto::time::BootTime;

use crate::envelope::{Envelope, Lane};
use crate::node::core::NodeCore;
use crate::node::effect::NodeEffect;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::policy::Policy;

/// From one asking to the next.
const EVERY: Duration = Duration::from_secs(1);
/// Cuts free this part of the bound, and none is asked for that frees less than half as much of its window: entries for them are rare.
const SLACK: u64 = 16;

/// Keys of one partition.
#[derive(Clone, Copy, Debug)]
struct Window {
    keys: u64,
    /// It is never cut below.
    least: u64,
}

/// The greatest length at which all fit into `room` (max-min fairness); 0 if what they must keep does not.
fn fair_length(windows: impl Iterator<Item = Window> + Clone, room: u64) -> u32 {
    let total = |length: u32| windows.clone().map(|one| one.keys.min(one.least.max(length.into()))).sum::<u64>();
    (0..u32::BITS)
        .rev()
        .fold(0, |length, bit| if total(length | 1 << bit) <= room { length | 1 << bit } else { length })
}

impl<P: Policy> NodeCore<P> {
    /// While the node remembers too many keys, asks that the longest windows be cut.
    pub(crate) fn bound_key_windows(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        let most = self.config.limits.node_keys_max;
        if self.totals.remembered <= most || now.since(self.cuts_asked) < EVERY {
            return;
        }
        self.cuts_asked = now;
        let live = self.partitions.iter().filter_map(|(group, hosted)| Some((*group, hosted.live()?.key_window())));
        let windows: Vec<_> = live.collect();
        let length = fair_length(windows.iter().map(|(_, window)| *window), most - most / SLACK).max(1);
        for (group, window) in windows {
            let left = window.least.max(length.into());
            if window.keys > left + left / (2 * SLACK) {
                self.counters.key_cuts += 1;
                self.visit(group, now, out, |partition, turn| partition.ask_for_cut(length, turn));
            }
        }
    }
}

impl<P: Policy> PartitionReplica<P> {
    fn key_window(&self) -> Window {
        let keys = self.machine.key_count() as u64;
        // Nothing goes into the log of a deleted topic.
        let least = if self.assignment.deleted { keys } else { self.assignment.retention.keys_kept().least.into() };
        Window { keys, least }
    }

    fn ask_for_cut(&mut self, length: u32, turn: &mut Turn<'_>) {
        if self.leading.is_some() {
            self.cut_keys(length, turn);
        } else if let Some((node, carrier)) = self.replica.leader().and_then(|leader| self.carrier_to(leader)) {
            let envelope = Box::new(Envelope { cut_keys_to: Some(length), ..carrier });
            turn.out.push(NodeEffect::Send { node, lane: Lane::Control, envelope });
        }
    }

    /// A replica has room for so many keys only. One that is behind may ask for what was done.
    pub(crate) fn cut_keys(&mut self, length: u32, turn: &mut Turn<'_>) {
        let Window { keys, least } = self.key_window();
        if keys > least.max(length.into()) {
            self.propose_keys(Some(length), turn);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_windows_are_cut_and_what_is_short_or_promised_is_left() {
        let windows = [(1_000, 100), (600, 100), (50, 100), (900, 800)].map(|(keys, least)| Window { keys, least });
        let length = |room| fair_length(windows.iter().copied(), room);
        assert_eq!([2_550, 2_500, 1_850, 1_050, 1_049].map(length), [u32::MAX, 950, 500, 100, 0]);
    }
}
