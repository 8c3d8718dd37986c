//! Tests of the producer core: individual rules, and random faults against a model of the cluster.

mod gaps;
pub(crate) mod model;
mod named_producers;
mod pipeline;
mod random_faults;
mod retry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::batch::{BatchIdentity, BatchOptions, BatchView};
use quorate_proto::ids::{NodeId, PartitionNo, ProducerId, RaftGroupId, Term, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::config::ProducerConfig;
use super::effect::{DeliveryResult, Effect, Transmit};
use super::producer::ProducerCore;
use super::record::Record;
use super::routes::{PartitionRoute, TopicRoutes};

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn routes(partitions: u32, leader: u64, epoch: u64) -> Arc<TopicRoutes> {
    let route = |n: u32| PartitionRoute {
        group: RaftGroupId(u64::from(n) + 2),
        leader: NodeId(leader).non_zero(),
        epoch: Term(epoch),
        handed_over: false,
    };
    let partitions: BTreeMap<_, _> = (0..partitions).map(|n| (PartitionNo(n), route(n))).collect();
    Arc::new(TopicRoutes::round_robin(TopicId(7), "default/orders", partitions))
}

fn refusal(reason: Reason) -> Refusal {
    Refusal::new(reason, "test", "test", "test")
}

fn receipt(base: u64) -> v1::Receipt {
    v1::Receipt { base_offset: base, epoch: 1, durable_on: vec![1, 2], ..v1::Receipt::default() }
}

fn identity(batch: &Transmit) -> BatchIdentity {
    BatchView::parse(batch.batch.clone()).expect("valid").header().identity
}

fn values(batch: &Transmit) -> Vec<String> {
    let view = BatchView::parse(batch.batch.clone()).expect("valid");
    let records = view.records().expect("opens");
    records.map(|record| String::from_utf8(record.expect("valid").value.to_vec()).expect("text")).collect()
}

/// A producer core with a manually advanced clock.
struct Harness {
    core: ProducerCore<u64>,
    now: BootTime,
    effects: Vec<Effect<u64>>,
    outcomes: BTreeMap<u64, DeliveryResult>,
    next_token: u64,
}

impl Harness {
    fn new(config: ProducerConfig) -> Self {
        let core = ProducerCore::new(config, BatchOptions::default(), routes(1, 1, 1), ProducerId(5), 11);
        Self { core, now: BootTime(1_000_000_000), effects: Vec::new(), outcomes: BTreeMap::new(), next_token: 0 }
    }

    /// Creates a harness whose link to node 1 is up and whose first batch is acknowledged.
    fn established(config: ProducerConfig) -> Self {
        let mut harness = Self::new(config);
        harness.send("k", "first");
        harness.poll();
        harness.link_up(1);
        let sent = harness.sent();
        harness.respond(&sent[0], Ok(receipt(0)));
        harness.poll();
        harness
    }

    fn send(&mut self, key: &str, value: &str) -> u64 {
        self.send_record(Record::new(value.to_owned()).key(key.to_owned()))
    }

    fn send_record(&mut self, record: Record) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        self.core.send(self.now, record, token, &mut self.effects).expect("admitted");
        token
    }

    fn poll(&mut self) {
        self.core.poll(self.now, &mut self.effects);
    }

    fn link_up(&mut self, node: u64) {
        self.core.on_link_up(NodeId(node));
        self.poll();
    }

    fn link_lost(&mut self, node: u64) {
        self.core.on_link_lost(self.now, NodeId(node), "reset", &mut self.effects);
        self.poll();
    }

    fn route(&mut self, leader: u64, epoch: u64) {
        self.core.on_routes(routes(1, leader, epoch), &mut self.effects);
        self.poll();
    }

    /// Pushes the route that follows a planned handoff.
    fn handed_over(&mut self, leader: u64, epoch: u64) {
        let mut routes = TopicRoutes::clone(&routes(1, leader, epoch));
        routes.partitions.values_mut().for_each(|route| route.handed_over = true);
        self.core.on_routes(Arc::new(routes), &mut self.effects);
        self.poll();
    }

    fn respond(&mut self, batch: &Transmit, answer: Result<v1::Receipt, Refusal>) {
        self.core.on_response(self.now, batch.node, batch.tag, answer, &mut self.effects);
        self.poll();
    }

    fn advance(&mut self, duration: Duration) {
        self.now += duration;
        self.poll();
    }

    /// Moves to the next deadline.
    fn advance_to_deadline(&mut self) -> bool {
        let Some(at) = self.core.next_deadline() else { return false };
        self.now = self.now.max(at);
        self.poll();
        true
    }

    /// Returns the batches sent since the last call, and collects outcomes in `outcomes`.
    fn sent(&mut self) -> Vec<Transmit> {
        let mut sent = Vec::new();
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Transmit(batch) => sent.push(batch),
                Effect::Complete { token, outcome, .. } => {
                    assert!(self.outcomes.insert(token, outcome).is_none(), "record {token} has two outcomes");
                }
                Effect::Connect { .. } | Effect::Stall(_) => {}
            }
        }
        sent
    }

    fn connects(&mut self) -> usize {
        let before = self.effects.len();
        self.effects.retain(|effect| !matches!(effect, Effect::Connect { .. }));
        before - self.effects.len()
    }

    fn outcome(&mut self, token: u64) -> Option<DeliveryResult> {
        let sent = self.sent();
        assert!(sent.is_empty(), "unexpected batches: {sent:?}");
        self.outcomes.get(&token).cloned()
    }
}
