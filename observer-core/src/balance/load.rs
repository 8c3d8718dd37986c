//! What each node holds of one kind, replicas or leaders, and the search for a move that evens it out.

use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Moves a partition's replica or leadership. All three are indexes into the layout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub from: usize,
    pub to: usize,
    pub partition: usize,
}

/// The partitions of each node.
#[derive(Clone, Debug)]
pub(super) struct Load {
    held: Vec<BTreeSet<usize>>,
    /// The counts by node and topic.
    by_topic: Vec<Vec<i32>>,
}

impl Load {
    pub fn new(nodes: usize, topics: usize) -> Self {
        Self { held: vec![BTreeSet::new(); nodes], by_topic: vec![vec![0; topics]; nodes] }
    }

    pub fn add(&mut self, node: usize, partition: usize, topic: usize) {
        self.held[node].insert(partition);
        self.by_topic[node][topic] += 1;
    }

    pub fn apply(&mut self, Step { from, to, partition }: Step, topic: usize) {
        self.held[from].remove(&partition);
        self.by_topic[from][topic] -= 1;
        self.add(to, partition, topic);
    }

    pub fn count(&self, node: usize) -> usize {
        self.held[node].len()
    }

    pub fn held_by(&self, node: usize) -> impl Iterator<Item = usize> + '_ {
        self.held[node].iter().copied()
    }

    /// How many more of the topic's partitions `from` holds than `to`.
    pub fn topic_excess(&self, from: usize, to: usize, topic: usize) -> i32 {
        self.by_topic[from][topic] - self.by_topic[to][topic]
    }

    /// The next move among `nodes`, or `None` if they are as even as they can be. `choose(from, to)` returns the
    /// partition to move between two nodes, if one may move.
    ///
    /// A move helps if its source holds at least two more than its target. If no such pair has a partition in common,
    /// the load can still pass through other nodes. This then returns the first move of the shortest such chain, like
    /// an augmenting path in a flow network.
    pub fn next_step(&self, nodes: &[usize], choose: impl Fn(usize, usize) -> Option<usize>) -> Option<Step> {
        let step = |from, to| Some(Step { from, to, partition: choose(from, to)? });
        let pairs = || nodes.iter().flat_map(|from| nodes.iter().map(move |to| (*from, *to)));
        let helps = |from, to| self.count(from) >= self.count(to) + 2;
        let mut uneven: Vec<(usize, usize)> = pairs().filter(|(from, to)| helps(*from, *to)).collect();
        if uneven.is_empty() {
            return None;
        }
        uneven.sort_by_key(|(from, to)| (Reverse(self.count(*from)), self.count(*to)));
        if let Some(direct) = uneven.into_iter().find_map(|(from, to)| step(from, to)) {
            return Some(direct);
        }
        // A breadth-first search from all sources at once. A chain is its first step and the node that it has reached.
        let steps: Vec<Step> =
            pairs().filter(|(from, to)| from != to).filter_map(|(from, to)| step(from, to)).collect();
        let mut chains: Vec<(Step, usize)> = steps.iter().map(|first| (*first, first.to)).collect();
        let mut seen: BTreeSet<(usize, usize)> = chains.iter().map(|(first, end)| (first.from, *end)).collect();
        while !chains.is_empty() {
            let extensions = |(first, end): (Step, usize)| {
                steps.iter().filter(move |next| next.from == end).map(move |next| (first, next.to))
            };
            let longer = chains.into_iter().flat_map(extensions);
            chains = longer.filter(|(first, end)| seen.insert((first.from, *end))).collect();
            if let Some((first, _)) = chains.iter().find(|(first, end)| helps(first.from, *end)) {
                return Some(*first);
            }
        }
        None
    }
}
