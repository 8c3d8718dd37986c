//! Plans the moves that even out replicas and leaders, or that empty nodes (protocol M6).
//!
//! A [`Layout`] is a copy of the placement on which moves are tried. The observer leader plans a few moves ahead in
//! each round, and a preview runs the same steps to the end. The load of a node is its number of replicas or leaders.
//! Among equal moves, the one that spreads its topic best is chosen.
//!
//! - `capture`: builds a layout from the directory and the nodes' reports.
//! - `load`: what each node holds, and the search for the next move.

mod capture;
mod load;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use quorate_proto::ids::{NodeId, RaftGroupId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::NodeShare;

pub use capture::{active_nodes, unavailable_node};
use load::{Load, Step};

/// Moves one replica, or one leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub group: RaftGroupId,
    /// The node that loses it.
    pub from: NodeId,
    /// The node that gets it.
    pub to: NodeId,
}

/// The expected result of a rebalance or a removal.
#[derive(Clone, Debug)]
pub struct Preview {
    /// Each node's share, before and after.
    pub nodes: Vec<NodeShare>,
    /// The number of replicas to copy.
    pub moves: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    /// It gives and takes.
    Active,
    /// It is drained or unavailable, and keeps what it has.
    Passive,
    /// It gives everything.
    Leaving,
}

#[derive(Clone, Debug)]
struct Node {
    id: NodeId,
    name: String,
    fault_domain: String,
    role: Role,
    /// The idempotency keys that it can still guarantee (protocol I7).
    free_keys: u64,
    /// The bytes that it can store before it refuses publishes (protocol B5).
    free_bytes: u64,
}

/// Nodes and topics are named by their index in the layout.
#[derive(Clone, Debug)]
struct Partition {
    group: RaftGroupId,
    topic: usize,
    /// The members' nodes, as they will be after the change in progress.
    nodes: Vec<usize>,
    leader: Option<usize>,
    pin: Option<usize>,
    /// The idempotency keys that each replica guarantees.
    keys: u64,
    /// The size of each replica.
    bytes: u64,
    /// Nodes whose disk was too small for it.
    too_small: Vec<usize>,
    /// No change or handoff is in progress or planned, and it has a leader.
    idle: bool,
}

/// The placement of all replicas and leaders.
#[derive(Clone, Debug)]
pub struct Layout {
    nodes: Vec<Node>,
    partitions: Vec<Partition>,
    replicas: Load,
    leaders: Load,
}

impl Layout {
    fn new(nodes: Vec<Node>, partitions: Vec<Partition>) -> Self {
        let topics = partitions.iter().map(|partition| partition.topic + 1).max().unwrap_or(0);
        let (mut replicas, mut leaders) = (Load::new(nodes.len(), topics), Load::new(nodes.len(), topics));
        for (index, partition) in partitions.iter().enumerate() {
            partition.nodes.iter().for_each(|node| replicas.add(*node, index, partition.topic));
            if let Some(node) = partition.leader {
                leaders.add(node, index, partition.topic);
            }
        }
        Self { nodes, partitions, replicas, leaders }
    }

    /// Plans the next move of a replica, and applies it to the layout. If nodes are leaving, it is a move off one of
    /// them. Otherwise it reduces the difference between the nodes. `None` if no such move is possible.
    pub fn next_replica_move(&mut self) -> Option<Move> {
        let step = match self.with_role(Role::Leaving).next() {
            Some(_) => self.next_evacuation(),
            None => self.replicas.next_step(&self.active(), |from, to| self.best_replica(from, to)),
        }?;
        let Step { from, to, partition: index } = step;
        let partition = &mut self.partitions[index];
        partition.nodes.retain(|node| *node != from);
        if partition.leader == Some(from) {
            // The leader hands off to another member first (protocol M4).
            let members = partition.nodes.iter().copied();
            partition.leader = members.min_by_key(|node| (self.nodes[*node].role, self.leaders.count(*node)));
            if let Some(to) = partition.leader {
                self.leaders.apply(Step { to, ..step }, partition.topic);
            }
        }
        partition.nodes.push(to);
        self.nodes[to].free_keys -= partition.keys;
        self.nodes[from].free_keys = self.nodes[from].free_keys.saturating_add(partition.keys);
        self.nodes[to].free_bytes -= partition.bytes;
        self.nodes[from].free_bytes = self.nodes[from].free_bytes.saturating_add(partition.bytes);
        self.replicas.apply(step, partition.topic);
        Some(self.planned(step))
    }

    /// Plans the next handoff that reduces the difference between the nodes, and applies it to the layout.
    pub fn next_leader_move(&mut self) -> Option<Move> {
        let step = self.leaders.next_step(&self.active(), |from, to| self.best_leader(from, to))?;
        let partition = &mut self.partitions[step.partition];
        partition.leader = Some(step.to);
        self.leaders.apply(step, partition.topic);
        Some(self.planned(step))
    }

    /// Plans all moves. The time grows with the square of the number of partitions, so call it off the event loop.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if a replica of a leaving node fits nowhere.
    pub fn preview(mut self) -> Result<Preview, Refusal> {
        let before = self.clone();
        // A replica may pass through several nodes, but not through more than there are.
        let limit = self.partitions.len() * self.nodes.len() * quorate_consensus::directory::REPLICATION_FACTOR;
        let moves = std::iter::from_fn(|| self.next_replica_move()).take(limit).count();
        if let Some(node) = self.with_role(Role::Leaving).find(|node| self.replicas.count(*node) > 0) {
            let what = format!(
                "{} of its replicas fit on no other node: the nodes of the right fault domain are down, drained, \
                 short of disk space or at their `node_keys_max`",
                self.replicas.count(node)
            );
            let action = "see `quorate node list`, and start, undrain or add a node first";
            return Err(Refusal::new(Reason::RefusedUnsafe, what, self.nodes[node].name.clone(), action));
        }
        std::iter::from_fn(|| self.next_leader_move()).take(limit).for_each(drop);
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let share = |(index, node): (usize, &Node)| NodeShare {
            name: node.name.clone(),
            fault_domain: node.fault_domain.clone(),
            replicas: number(before.replicas.count(index)),
            replicas_after: number(self.replicas.count(index)),
            leaders: number(before.leaders.count(index)),
            leaders_after: number(self.leaders.count(index)),
        };
        Ok(Preview { nodes: self.nodes.iter().enumerate().map(share).collect(), moves: number(moves) })
    }

    fn planned(&mut self, Step { from, to, partition }: Step) -> Move {
        let partition = &mut self.partitions[partition];
        partition.idle = false;
        Move { group: partition.group, from: self.nodes[from].id, to: self.nodes[to].id }
    }

    fn with_role(&self, role: Role) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(move |node| self.nodes[*node].role == role)
    }

    fn active(&self) -> Vec<usize> {
        self.with_role(Role::Active).collect()
    }

    /// A move from a leaving node to the least loaded node that can take any of its replicas. The fullest leaving node
    /// goes first, so that they all send at the same time.
    fn next_evacuation(&self) -> Option<Step> {
        let (mut leaving, mut targets) = (self.with_role(Role::Leaving).collect::<Vec<_>>(), self.active());
        leaving.sort_by_key(|node| Reverse(self.replicas.count(*node)));
        targets.sort_by_key(|node| self.replicas.count(*node));
        let mut pairs = targets.into_iter().flat_map(|to| leaving.iter().map(move |from| (*from, to)));
        pairs.find_map(|(from, to)| Some(Step { from, to, partition: self.best_replica(from, to)? }))
    }

    /// The partition whose replica is best moved between two nodes. A follower is preferred, as it needs no handoff.
    fn best_replica(&self, from: usize, to: usize) -> Option<usize> {
        let target = &self.nodes[to];
        let may_move = |partition: &Partition| {
            let mut others = partition.nodes.iter().filter(|node| **node != from);
            let shares_domain = others.any(|node| self.nodes[*node].fault_domain == target.fault_domain);
            let pinned = partition.pin == Some(from) && self.nodes[from].role != Role::Leaving;
            let fits = partition.keys <= target.free_keys && partition.bytes <= target.free_bytes;
            !shares_domain && !pinned && fits && !partition.too_small.contains(&to)
        };
        let candidates = self.replicas.held_by(from).filter(|index| may_move(&self.partitions[*index]));
        candidates.max_by_key(|index| {
            let partition = &self.partitions[*index];
            (partition.idle, self.replicas.topic_excess(from, to, partition.topic), partition.leader != Some(from))
        })
    }

    /// The partition whose leadership is best moved between two nodes.
    fn best_leader(&self, from: usize, to: usize) -> Option<usize> {
        let may_move = |partition: &Partition| partition.pin.is_none() && partition.nodes.contains(&to);
        let candidates = self.leaders.held_by(from).filter(|index| may_move(&self.partitions[*index]));
        candidates.max_by_key(|index| {
            let partition = &self.partitions[*index];
            (partition.idle, self.leaders.topic_excess(from, to, partition.topic))
        })
    }
}
