//! Evens out the leaders with planned handoffs, which fail no request (protocol H1, M6).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_proto::ids::{Incarnation, NodeId};
use quorate_proto::time::BootTime;

use super::{layout, Movers, LOOKAHEAD};
use crate::arbiter::DecisionInputs;
use crate::balance::{active_nodes, Move};
use crate::observer::context::Context;

/// No handoff for balance begins while this many are in progress. Drains and pins keep most of their own limit.
const MAX_CONCURRENT: usize = 4;

/// Measures how long the leaders have been uneven. It starts again whenever a node comes, goes or restarts, so that
/// leaders do not follow a node that keeps failing.
#[derive(Debug, Default)]
pub struct ImbalanceTimer {
    processes: Vec<(NodeId, Incarnation)>,
    uneven_since: Option<BootTime>,
}

impl ImbalanceTimer {
    /// Whether two active nodes have differed by two leaders or more for `delay`. Never for a delay of zero.
    pub fn is_overdue(&mut self, inputs: &DecisionInputs<'_>, delay: Duration) -> bool {
        let directory = inputs.directory;
        let mut leaders: BTreeMap<NodeId, usize> = active_nodes(inputs).into_iter().map(|node| (node, 0)).collect();
        for (node, _) in directory.partitions().values().filter_map(|partition| partition.leader(directory.nodes())) {
            leaders.entry(node).and_modify(|count| *count += 1);
        }
        let (most, fewest) = (leaders.values().max(), leaders.values().min());
        let uneven = most.zip(fewest).is_some_and(|(most, fewest)| most - fewest > 1);
        let processes = leaders.keys().filter_map(|node| Some((*node, directory.node(*node)?.incarnation()))).collect();
        if !uneven || delay.is_zero() || processes != self.processes {
            *self = Self { processes, uneven_since: None };
            return false;
        }
        inputs.now.since(*self.uneven_since.get_or_insert(inputs.now)) >= delay
    }
}

/// Begins the handoffs that are possible now. Returns whether the leaders can become more even than they are.
pub fn even_out(ctx: &mut Context<'_>, movers: &mut Movers<'_>, leaving: &BTreeSet<NodeId>) -> bool {
    let mut layout = layout(&ctx.inputs(), leaving, movers.handoffs, movers.repairs);
    let mut uneven = false;
    for Move { group, from, to } in std::iter::from_fn(|| layout.next_leader_move()).take(LOOKAHEAD) {
        uneven = true;
        if movers.handoffs.count() >= MAX_CONCURRENT {
            break;
        }
        let directory = ctx.directory();
        let is_changing = directory.partition(group).is_none_or(|partition| partition.change.is_some());
        if !is_changing && directory.leader_of(group).is_some_and(|(leader, _)| leader == from) {
            movers.handoffs.begin_to_any(ctx, movers.elections, group, &[to]);
        }
    }
    uneven
}
