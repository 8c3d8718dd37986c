//! Which partitions a node looks at, and when. One at rest costs its messages and little else.
//!
//! ```text
//!   event ─► the partition handles it ─► something is left for the end of the turn ─► looked at again then
//!                                    └─► nothing is ─► ticked when time alone gives it something to do
//! ```

use std::collections::{BTreeSet, VecDeque};

use quorate_proto::ids::GroupId;
use quorate_proto::time::BootTime;

use crate::node::partition_replica::PartitionReplica;
use crate::policy::Policy;

/// What is to be done, by partition.
#[derive(Debug, Default)]
pub(crate) struct Agenda {
    /// Something is left for the end of this turn.
    pub(crate) touched: Vec<GroupId>,
    /// They wait for room in the node's window, each once.
    pub(crate) line: VecDeque<GroupId>,
    /// When each live partition wants its next tick, by group: looked through from end to end a hundred times a second.
    ticks: Vec<(GroupId, BootTime)>,
    /// They have writes that are not flushed yet (B4).
    writing: BTreeSet<GroupId>,
    /// Their leases wait for a proof that the log can be written (L4).
    pub(crate) unproven: BTreeSet<GroupId>,
    /// The observers must hear of them at once (P2).
    pub(crate) reports: Vec<GroupId>,
}

impl Agenda {
    /// Those that want a tick now.
    pub(crate) fn due(&self, now: BootTime) -> Vec<GroupId> {
        self.ticks.iter().filter(|(_, at)| *at <= now).map(|(group, _)| *group).collect()
    }

    /// When the next one wants a tick.
    pub(crate) fn next(&self) -> BootTime {
        self.ticks.iter().map(|(_, at)| *at).min().unwrap_or(BootTime::MAX)
    }

    /// The partition has handled everything of this turn: when its next tick is due.
    pub(crate) fn settle<P: Policy>(&mut self, partition: &mut PartitionReplica<P>, now: BootTime) -> BootTime {
        partition.touched = false;
        if std::mem::take(&mut partition.report_now) {
            self.reports.push(partition.group());
        }
        let due = partition.due(now);
        partition.next_tick = due;
        match self.ticks.binary_search_by_key(&partition.group(), |(group, _)| *group) {
            Ok(at) => self.ticks[at].1 = due,
            Err(at) => self.ticks.insert(at, (partition.group(), due)),
        }
        due
    }

    /// Whether it has unflushed writes.
    pub(crate) fn writes(&mut self, group: GroupId, writes: bool) {
        if writes {
            self.writing.insert(group);
        } else {
            self.writing.remove(&group);
        }
    }

    /// All that have unflushed writes.
    pub(crate) fn writing(&self) -> impl Iterator<Item = GroupId> + '_ {
        self.writing.iter().copied()
    }

    /// It is not live here any more.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.ticks.retain(|(known, _)| *known != group);
        self.writing.remove(&group);
        self.line.retain(|waits| *waits != group);
    }
}
