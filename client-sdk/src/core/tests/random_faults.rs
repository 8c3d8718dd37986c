//! Property test with random refusals, lost links, elections and delays: order is kept, no record is duplicated, and
//! every outcome is correct.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;

use super::super::backoff::Jitter;
use super::super::OnGap;
use super::model::Partition;
use super::*;

const PARTITIONS: u32 = 2;
const NODES: u64 = 3;

#[derive(Default)]
struct Wire {
    up: bool,
    requests: VecDeque<Transmit>,
    responses: VecDeque<(Transmit, Result<v1::Receipt, Refusal>)>,
}

struct World {
    core: ProducerCore<u64>,
    now: BootTime,
    random: Jitter,
    effects: Vec<Effect<u64>>,
    wires: BTreeMap<NodeId, Wire>,
    connecting: Vec<NodeId>,
    /// Requests on lost connections that the node may still read.
    orphaned_requests: Vec<Transmit>,
    partitions: Vec<Partition>,
    leader: u64,
    term: u64,
    /// Route updates in flight.
    route_updates: VecDeque<Arc<TopicRoutes>>,
    outcomes: BTreeMap<u64, DeliveryResult>,
    /// Number of records submitted so far; also the next record's ID.
    submitted: u64,
}

impl World {
    fn new(seed: u64, on_gap: OnGap) -> Self {
        let config =
            ProducerConfig { on_gap, batch_bytes: 1_024, delivery_timeout: ms(6_000), ..ProducerConfig::default() };
        let core = ProducerCore::new(config, BatchOptions::default(), routes(PARTITIONS, 1, 1), ProducerId(5), seed);
        Self {
            core,
            now: BootTime(1_000_000_000),
            random: Jitter::new(seed),
            effects: Vec::new(),
            wires: (1..=NODES).map(|n| (NodeId(n), Wire::default())).collect(),
            connecting: Vec::new(),
            orphaned_requests: Vec::new(),
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            leader: 1,
            term: 1,
            route_updates: VecDeque::new(),
            outcomes: BTreeMap::new(),
            submitted: 0,
        }
    }

    fn draw(&mut self, below: u64) -> u64 {
        self.random.next_u64() % below
    }

    fn run_effects(&mut self) {
        self.core.poll(self.now, &mut self.effects);
        for effect in std::mem::take(&mut self.effects) {
            match effect {
                Effect::Connect { node } => self.connecting.push(node),
                Effect::Transmit(batch) => {
                    let wire = self.wires.get_mut(&batch.node).expect("a node");
                    assert!(wire.up, "a batch for a link that is down");
                    wire.requests.push_back(batch);
                }
                Effect::Complete { token, outcome, .. } => {
                    assert!(self.outcomes.insert(token, outcome).is_none(), "record {token} has two outcomes");
                }
                Effect::Stall(_) => {}
            }
        }
        for (node, wire) in &self.wires {
            assert!(wire.requests.len() + wire.responses.len() <= 64, "{node}: unbounded");
        }
    }

    /// Returns the response of `node` to a request.
    fn serve(&mut self, node: NodeId, request: &Transmit, fault_free: bool) -> Result<v1::Receipt, Refusal> {
        if node.get() != self.leader {
            let hint = (self.draw(2) == 0).then_some(NodeId(self.leader));
            return Err(refusal(Reason::NotLeader).with_leader(hint));
        }
        let partition = &mut self.partitions[request.partition.get() as usize];
        match if fault_free { 99 } else { self.random.next_u64() % 20 } {
            0 => Err(refusal(Reason::Busy).retry_after(ms(20))),
            1 => Err(refusal(Reason::Fenced)),
            2 => Err(refusal(Reason::Fenced).with_unknown_outcome()),
            3 => {
                // Appended, but leadership ended before the response.
                let _ = partition.publish(&request.batch);
                Err(refusal(Reason::NoLeader).with_unknown_outcome())
            }
            _ => partition.publish(&request.batch),
        }
    }

    fn step(&mut self) {
        match self.draw(16) {
            0..=2 => self.submit(),
            3..=5 => self.deliver_request(),
            6..=8 => self.deliver_response(),
            9 => self.connect(),
            10 if self.draw(4) == 0 => self.break_link(),
            11 if self.draw(6) == 0 => self.elect(),
            12 => self.push(),
            13 => self.now += ms(self.random.next_u64() % 200),
            14 => self.deliver_orphan(),
            15 if self.draw(20) == 0 => self.now += ms(3_000),
            _ => self.now += ms(1),
        }
        self.run_effects();
    }

    fn submit(&mut self) {
        for _ in 0..=self.draw(4) {
            let key = Bytes::from(format!("key {}", self.draw(5)));
            let id = self.submitted;
            let record = Record::new(Bytes::copy_from_slice(&id.to_be_bytes())).key(key);
            if self.core.send(self.now, record, id, &mut self.effects).is_ok() {
                self.submitted += 1;
            }
        }
    }

    fn random_node(&mut self) -> NodeId {
        NodeId(1 + self.draw(NODES))
    }

    fn deliver_request(&mut self) {
        let node = self.random_node();
        let Some(request) = self.wires.get_mut(&node).and_then(|wire| wire.requests.pop_front()) else { return };
        let answer = self.serve(node, &request, false);
        self.wires.get_mut(&node).expect("a node").responses.push_back((request, answer));
    }

    fn deliver_response(&mut self) {
        let node = self.random_node();
        let Some((request, answer)) = self.wires.get_mut(&node).and_then(|wire| wire.responses.pop_front()) else {
            return;
        };
        self.core.on_response(self.now, node, request.tag, answer, &mut self.effects);
    }

    fn connect(&mut self) {
        if self.connecting.is_empty() {
            return;
        }
        let node = self.connecting.remove(0);
        if self.draw(3) == 0 {
            self.core.on_link_lost(self.now, node, "refused", &mut self.effects);
        } else {
            self.wires.get_mut(&node).expect("a node").up = true;
            self.core.on_link_up(node);
        }
    }

    fn break_link(&mut self) {
        let node = self.random_node();
        let wire = self.wires.get_mut(&node).expect("a node");
        if wire.up {
            self.orphaned_requests.extend(std::mem::take(wire).requests);
            self.core.on_link_lost(self.now, node, "reset", &mut self.effects);
        }
    }

    /// The leader reads a request from a connection that the client has abandoned.
    fn deliver_orphan(&mut self) {
        if self.orphaned_requests.is_empty() {
            return;
        }
        let at = self.draw(self.orphaned_requests.len() as u64) as usize;
        let request = self.orphaned_requests.remove(at);
        if request.node.get() == self.leader {
            let _ = self.partitions[request.partition.get() as usize].publish(&request.batch);
        }
    }

    fn elect(&mut self) {
        self.term += 1;
        if self.draw(2) == 0 {
            self.route_updates.push_back(routes(PARTITIONS, 0, self.term));
            self.term += 1;
        }
        self.leader = 1 + self.draw(NODES);
        self.route_updates.push_back(routes(PARTITIONS, self.leader, self.term));
    }

    fn push(&mut self) {
        if let Some(routes) = self.route_updates.pop_front() {
            self.core.on_routes(routes, &mut self.effects);
        }
    }

    /// Stops injecting faults and runs until every record has an outcome.
    fn heal(&mut self) {
        self.core.release_all();
        for _ in 0..20_000 {
            self.push();
            while let Some(node) = self.connecting.pop() {
                self.wires.get_mut(&node).expect("a node").up = true;
                self.core.on_link_up(node);
            }
            for node in (1..=NODES).map(NodeId) {
                let wire = self.wires.get_mut(&node).expect("a node");
                for (request, answer) in std::mem::take(&mut wire.responses) {
                    self.core.on_response(self.now, node, request.tag, answer, &mut self.effects);
                }
                for request in std::mem::take(&mut self.wires.get_mut(&node).expect("a node").requests) {
                    let answer = self.serve(node, &request, true);
                    self.core.on_response(self.now, node, request.tag, answer, &mut self.effects);
                }
            }
            self.run_effects();
            if self.core.buffered_records() == 0 {
                return;
            }
            if self.wires.values().all(|wire| wire.requests.is_empty()) && self.connecting.is_empty() {
                let at = self.core.next_deadline().expect("a timer is pending");
                assert!(at > self.now || self.core.buffered_records() == 0, "a deadline in the past would spin");
                self.now = self.now.max(at);
                self.run_effects();
            }
        }
        panic!("{} records have no outcome", self.core.buffered_records());
    }

    fn check(&mut self) {
        // Late requests from lost connections must not change the result.
        while !self.orphaned_requests.is_empty() {
            self.deliver_orphan();
        }
        assert_eq!(self.outcomes.len() as u64, self.submitted, "every record has its outcome");
        let mut found = BTreeMap::new();
        for (no, partition) in self.partitions.iter().enumerate() {
            assert!(partition.log.windows(2).all(|pair| pair[0] < pair[1]), "order or uniqueness: {:?}", partition.log);
            for (offset, id) in partition.log.iter().enumerate() {
                assert!(found.insert(*id, (no as u32, offset as u64)).is_none(), "record {id} is duplicated");
            }
        }
        for (id, outcome) in &self.outcomes {
            match outcome {
                Ok(receipt) => {
                    let place = (receipt.partition.get(), receipt.offset.expect("known").get());
                    assert_eq!(found.get(id), Some(&place), "record {id} is not at its acknowledged offset");
                }
                Err(error) if error.is_definite() => {
                    assert_eq!(found.get(id), None, "record {id} was refused: {error}");
                }
                Err(_) => {}
            }
        }
    }
}

fn run(seed: u64, steps: usize, on_gap: OnGap) -> World {
    let mut world = World::new(seed, on_gap);
    for _ in 0..steps {
        world.step();
    }
    world.heal();
    world.check();
    world
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn order_identity_and_outcomes_hold_under_any_faults(seed in any::<u64>(), halt in any::<bool>()) {
        run(seed, 600, if halt { OnGap::HaltKey } else { OnGap::Continue });
    }
}

#[test]
fn random_faults_produce_every_kind_of_outcome() {
    let worlds: Vec<World> = (0..60).map(|seed| run(seed, 600, OnGap::Continue)).collect();
    let count = |pick: fn(&DeliveryResult) -> bool| -> usize {
        worlds.iter().flat_map(|world| world.outcomes.values()).filter(|outcome| pick(outcome)).count()
    };
    assert!(count(Result::is_ok) > 1_000);
    assert!(count(|outcome| outcome.as_ref().is_err_and(|error| error.maybe_applied())) > 20);
    assert!(count(|outcome| outcome.as_ref().is_err_and(|error| error.is_definite())) > 20);
    assert!(worlds.iter().any(|world| world.term > 5));
}

#[test]
fn a_seed_reproduces_its_run() {
    let trace = |world: World| (world.now, format!("{:?}", world.outcomes));
    assert_eq!(trace(run(42, 600, OnGap::HaltKey)), trace(run(42, 600, OnGap::HaltKey)));
}
