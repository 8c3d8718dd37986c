//! Connects the SDK's producer core directly to a partition state machine, so that weeks can pass instantly. Records
//! must appear exactly once, even if they are delayed, retried, or sent after their producer was evicted (protocol I4,
//! I5, I7).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::core::effect::Effect;
use quorate_client::core::takeover::{Takeover, TakeoverRequest, TakeoverResponse, TakeoverResult};
use quorate_client::core::{PartitionRoute, ProducerConfig, ProducerCore, ProducerIdentity, Record, TopicRoutes};
use quorate_node_core::node::effect::ProducerReport;
use quorate_node_core::partition::{Admission, Applied, InFlight, Partition, PartitionLimits};
use quorate_proto::batch::{BatchOptions, BatchView};
use quorate_proto::entry::{BatchMeta, EntryBuilder, EntryView};
use quorate_proto::hash::named_producer;
use quorate_proto::ids::{LogIndex, NodeId, PartitionNo, ProducerId, RaftGroupId, Term, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::Receipt;
use quorate_sim::model::storage::read;

const TERM: Term = Term(3);
const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const TOPIC: TopicId = TopicId(7);

/// A partition leader with a manual clock.
struct Leader {
    state_machine: Partition,
    log: Vec<Bytes>,
    elapsed: Duration,
}

impl Leader {
    fn new(limits: PartitionLimits) -> Self {
        let state_machine = Partition::with_limits("default/orders/0", (LogIndex(5), Term(1)), limits);
        Self { state_machine, log: Vec::new(), elapsed: Duration::ZERO }
    }

    fn now(&self) -> LogTime {
        LogTime(1_700_000_000_000_000).after(self.elapsed)
    }

    fn apply(&mut self, batch: &Bytes) -> Applied {
        let mut entry = EntryBuilder::new();
        entry.push(BatchMeta::default(), batch.clone());
        let entry = EntryView::parse(entry.finish(self.now())).expect("valid");
        let applied =
            self.state_machine.apply(self.state_machine.applied().0.next(), TERM, &entry).expect("the next entry");
        self.log.extend(applied.entry.batches.iter().flat_map(read).map(|(_, value)| value));
        applied
    }

    fn publish(&mut self, batch: &Bytes) -> Result<Receipt, Refusal> {
        let view = BatchView::parse(batch.clone()).expect("valid");
        match self.state_machine.admit(view.header(), &InFlight::new()) {
            Admission::Append => self.apply(batch).outcomes.remove(0),
            Admission::Duplicate(receipt) => Ok(receipt),
            Admission::Refuse(refusal) => Err(refusal),
        }
    }

    fn describe_producer(&self, producer: ProducerId) -> ProducerReport {
        let (known, remembers_since) =
            (self.state_machine.producer(producer), self.state_machine.producers_evicted_through());
        ProducerReport { state: known, term: TERM, as_of: self.now(), retained_since: remembers_since }
    }

    /// Takes over the producer with this name.
    fn take_over(&mut self, name: &str) -> TakeoverResult {
        let mut one = Takeover::begin(named_producer(TOPIC, name));
        loop {
            let answer = match one.request() {
                TakeoverRequest::Describe(producer) => {
                    TakeoverResponse::Described((&self.describe_producer(producer)).into())
                }
                TakeoverRequest::Fence(batch) => {
                    TakeoverResponse::FenceCommitted(self.publish(&batch).expect("there is no competing process"))
                }
            };
            if let Some(taken) = one.on_response(&answer).expect("there is no competing process") {
                return taken;
            }
        }
    }

    /// Returns true if the log has exactly the first `records` records, in order.
    fn holds(&self, records: u64) -> bool {
        self.log == (0..records).map(value).collect::<Vec<_>>()
    }
}

fn value(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

struct Application {
    core: ProducerCore<()>,
    next: u64,
    /// Every batch that it has sent.
    sent: Vec<Bytes>,
}

impl Application {
    fn new(identity: impl Into<ProducerIdentity>, next: u64) -> Self {
        let route = PartitionRoute { group: RaftGroupId(2), leader: Some(NodeId(1)), epoch: TERM, handed_over: false };
        let routes = TopicRoutes::round_robin(TOPIC, "default/orders", [(PartitionNo(0), route)].into());
        let options = BatchOptions::default();
        let core = ProducerCore::new(ProducerConfig::default(), options, Arc::new(routes), identity, 1);
        Self { core, next, sent: Vec::new() }
    }

    /// Publishes records, every other one with an idempotency key. Returns how many are refused.
    fn publish(&mut self, leader: &mut Leader, records: u64) -> usize {
        let now = BootTime(1_000_000_000) + leader.elapsed;
        let (mut out, mut refused) = (Vec::new(), 0);
        for number in self.next..self.next + records {
            let record = Record::new(value(number)).key("k");
            let record = if number % 2 == 0 { record.idempotency_key(value(number)) } else { record };
            if let Err(over) = self.core.send(now, record, (), &mut out) {
                assert_eq!(over.refusal.reason, Reason::ProducerFenced);
                refused += 1;
            }
        }
        self.next += records;
        self.core.poll(now, &mut out);
        while !out.is_empty() {
            for effect in std::mem::take(&mut out) {
                match effect {
                    Effect::Connect { node } => self.core.on_link_up(node),
                    Effect::Transmit(batch) => {
                        let answer = leader.publish(&batch.batch);
                        self.sent.push(batch.batch);
                        self.core.on_response(now, batch.node, batch.tag, answer, &mut out);
                    }
                    Effect::Complete { outcome, .. } => refused += usize::from(outcome.is_err()),
                    Effect::Stall(_) => {}
                }
            }
            self.core.poll(now, &mut out);
        }
        assert_eq!(self.core.buffered_records(), 0, "every record has its outcome");
        refused
    }

    /// Delivers a duplicate of every batch since `from`, delayed by the maximum delivery timeout.
    fn deliver_duplicates(&self, leader: &mut Leader, from: usize) {
        leader.elapsed += 5 * MINUTE;
        for batch in &self.sent[from..] {
            // The response is dropped.
            let _ = leader.publish(batch);
        }
    }
}

#[test]
fn a_producer_idle_for_longer_than_every_window_creates_no_duplicates() {
    let mut leader = Leader::new(PartitionLimits { keys_min: 5, ..PartitionLimits::default() });
    let mut application = Application::new(ProducerId(5), 0);
    for idle in [Duration::ZERO, 7 * MINUTE, 9 * MINUTE, DAY + MINUTE, 8 * DAY, 60 * DAY] {
        leader.elapsed += idle;
        let from = application.sent.len();
        assert_eq!(application.publish(&mut leader, 20), 0, "after {idle:?}");
        application.deliver_duplicates(&mut leader, from);
        assert!(leader.holds(application.next), "after {idle:?}");
    }
    assert!(leader.state_machine.producers_evicted_through() > LogTime::ZERO, "the producer was evicted");
    assert!(leader.state_machine.key_count() < 20, "keys left the window");
}

#[test]
fn a_producer_evicted_by_others_creates_no_duplicates() {
    let mut leader = Leader::new(PartitionLimits { producers_max: 2, ..PartitionLimits::default() });
    let mut application = Application::new(ProducerId(5), 0);
    for other in 0..4_u128 {
        let from = application.sent.len();
        assert_eq!(application.publish(&mut leader, 20), 0);
        application.deliver_duplicates(&mut leader, from);
        assert!(leader.holds(application.next));
        leader.elapsed += 11 * MINUTE;
        let log = leader.log.len();
        for one in [2 * other, 2 * other + 1] {
            assert_eq!(Application::new(ProducerId(100 + one), 900).publish(&mut leader, 1), 0);
        }
        leader.log.truncate(log);
        assert_eq!(leader.state_machine.producer(ProducerId(5)), None, "the producer was evicted");
        leader.elapsed += 11 * MINUTE;
    }
}

#[test]
fn a_later_session_takes_over_an_evicted_name() {
    let mut leader = Leader::new(PartitionLimits::default());
    let first = leader.take_over("gw-3");
    let mut sleeper = Application::new(first.identity(), 0);
    assert_eq!(sleeper.publish(&mut leader, 10), 0);
    leader.elapsed += 8 * DAY;
    let second = leader.take_over("gw-3");
    assert_eq!(second.last_record, None);
    assert!(second.tracked_since > LogTime::ZERO, "the response reveals that state may have been evicted");
    assert!(second.producer.session() > first.producer.session());
    // The older process was only paused.
    assert_eq!(sleeper.publish(&mut leader, 3), 3);
    assert_eq!(sleeper.publish(&mut leader, 3), 3, "it stays fenced");
    let mut next = Application::new(second.identity(), 10);
    assert_eq!(next.publish(&mut leader, 10), 0);
    assert!(leader.holds(20));
    let third = leader.take_over("gw-3");
    assert_eq!(third.last_record.map(|last| (last.offset.0, last.producer)), Some((19, second.producer)));
}
