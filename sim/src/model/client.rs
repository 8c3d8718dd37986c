//! The simulated application: the SDK's production producer core, and a ledger of the outcomes that it reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::core::effect::{DeliveryResult, Effect};
use quorate_client::core::producer::ProducerCore;
use quorate_client::core::routes::TopicRoutes;
use quorate_client::core::{OnGap, OnRefusal, ProducerConfig, ProducerIdentity, Record, SourceProgress};
use quorate_proto::batch::BatchOptions;
use quorate_proto::ids::{NodeId, Offset, PartitionNo, ProducerId, RaftGroupId, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};

use crate::rng::SimRng;
use crate::time::{HostClock, Instant};

/// Number of distinct record keys.
const KEYS: u64 = 8;

/// Delivery timeout of a named producer. Many failovers take longer, so the application often restarts.
const NAMED_DELIVERY_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Share of the records that have expired when they are sent, per mille, if the producer halts on refusals.
const EXPIRED_PER_MILLE: u64 = 40;

/// A record that the application sent.
#[derive(Clone, Debug)]
pub struct SentRecord {
    /// Its unique value: `key/sequence`.
    pub value: Bytes,
    /// Its idempotency key, if it has one.
    pub idempotency_key: Option<Bytes>,
    /// Creation time of the idempotency key.
    pub key_created_at: LogTime,
    /// When it was passed to the producer.
    pub at: Instant,
}

/// The application.
#[derive(Debug)]
pub struct Client {
    /// Its monotonic clock.
    pub clock: HostClock,
    /// Offset of its wall clock from the initial time base, in microseconds. Its wall clock is always correct.
    pub wall_offset_us: i64,
    /// Maximum batch size, in bytes.
    pub batch_bytes: u32,
    /// Its delivery timeout, if not the default.
    pub delivery_timeout: Option<Duration>,
    /// Its producer's policy for refused records.
    pub on_refusal: OnRefusal,
    /// Values that were sent after their expiry time, so that the partition refuses them.
    pub expired: BTreeSet<Bytes>,
    /// Number of most recent records that may be replayed or looked up.
    pub recent: usize,
    /// The producer core, once the topic's routes are known.
    pub producer: Option<ProducerCore<u64>>,
    /// A second producer that replays recent records with idempotency keys.
    pub replay_producer: Option<ProducerCore<u64>>,
    /// Number of replay producers created so far.
    pub replays: u64,
    /// Every record by token.
    pub sent: Vec<SentRecord>,
    /// Position of each acknowledged record, by idempotency key.
    pub keyed: BTreeMap<Bytes, (PartitionNo, Offset)>,
    /// Values that were definitely refused.
    pub refused: BTreeSet<Bytes>,
    /// When each value was first passed to a producer.
    pub first_sent_at: BTreeMap<Bytes, Instant>,
    /// Values that were replayed before the first producer got a response.
    pub raced: BTreeSet<Bytes>,
    /// Values that were resolved before being sent, with the creation time of the idempotency key that they will get.
    resolved_early: BTreeMap<Bytes, LogTime>,
    /// Time of the newest acknowledgement, by partition.
    pub last_ack: BTreeMap<PartitionNo, Instant>,
    /// Send time of the newest acknowledged record, by partition.
    pub last_ack_sent: BTreeMap<PartitionNo, Instant>,
    /// Longest time between two acknowledgements of a partition, since the first fault.
    pub pauses: BTreeMap<PartitionNo, Duration>,
    /// Longest time between two acknowledgements.
    pub longest_gap: Duration,
    /// Number of acknowledged records.
    pub acknowledged: u64,
    /// Number of records with an unknown outcome.
    pub unresolved: u64,
    /// Indexes of the records that have an outcome.
    pub completed: BTreeSet<usize>,
    /// Number of acknowledged replays.
    pub duplicates: u64,
    /// The producer is named. The application exits on any error, and its next session resumes.
    pub named: bool,
    /// An error occurred, so the application must exit.
    pub failed: bool,
    /// The successive topics with the same name that it published to, each with the groups of its partitions.
    pub topics: Vec<(TopicId, Vec<RaftGroupId>)>,
    /// The topic that each record was published to.
    pub sent_to: BTreeMap<Bytes, TopicId>,
    next_sequence: BTreeMap<u64, u64>,
    replayed: Vec<Replayed>,
}

/// A replayed record, with the position of the original if it was acknowledged.
type Replayed = (SentRecord, Option<(PartitionNo, Offset)>);

/// Default for [`Client::recent`].
const RECENT: usize = 60;

/// A record's outcome, for the checkers.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The record.
    pub sent: SentRecord,
    /// The outcome that the SDK reported.
    pub outcome: DeliveryResult,
    /// Whether it came from the replay producer.
    pub is_replay: bool,
    /// Partition and offset of the original, if this is a replay of an acknowledged record.
    pub original: Option<(PartitionNo, Offset)>,
}

impl Client {
    /// Creates an application that has sent nothing.
    #[must_use]
    pub fn new(clock: HostClock) -> Self {
        Self {
            clock,
            wall_offset_us: 0,
            batch_bytes: 1 << 10,
            delivery_timeout: None,
            on_refusal: OnRefusal::Continue,
            expired: BTreeSet::new(),
            recent: RECENT,
            producer: None,
            replay_producer: None,
            replays: 0,
            sent: Vec::new(),
            keyed: BTreeMap::new(),
            refused: BTreeSet::new(),
            first_sent_at: BTreeMap::new(),
            raced: BTreeSet::new(),
            resolved_early: BTreeMap::new(),
            last_ack: BTreeMap::new(),
            last_ack_sent: BTreeMap::new(),
            pauses: BTreeMap::new(),
            longest_gap: Duration::ZERO,
            acknowledged: 0,
            unresolved: 0,
            completed: BTreeSet::new(),
            duplicates: 0,
            named: false,
            failed: false,
            topics: Vec::new(),
            sent_to: BTreeMap::new(),
            next_sequence: BTreeMap::new(),
            replayed: Vec::new(),
        }
    }

    /// Applies new routes. The first routes create the producer.
    pub fn on_routes(&mut self, routes: Arc<TopicRoutes>, rng: &mut SimRng, out: &mut Vec<Effect<u64>>) {
        if self.topics.last().is_none_or(|(id, _)| *id != routes.id) {
            self.topics.push((routes.id, routes.partitions.values().map(|route| route.group).collect()));
        }
        match &mut self.producer {
            Some(producer) => producer.on_routes(Arc::clone(&routes), out),
            None if self.named => {}
            None => {
                self.producer = Some(self.new_producer(Arc::clone(&routes), ProducerId(rng.next_u128()).into(), rng))
            }
        }
        if let Some(again) = &mut self.replay_producer {
            again.on_routes(routes, out);
        }
    }

    /// Returns the group of a partition of the current topic.
    #[must_use]
    pub fn group_of(&self, partition: PartitionNo) -> Option<RaftGroupId> {
        self.topics.last()?.1.get(partition.0 as usize).copied()
    }

    /// Aborts the producer because the topic was deleted. Every record gets an outcome.
    pub fn abort_producer(&mut self, out: &mut Vec<Effect<u64>>) {
        if let Some(mut producer) = self.producer.take() {
            producer
                .abort(Refusal::new(Reason::UnknownTopic, "the topic was deleted", "sim", "use another topic"), out);
        }
    }

    fn new_producer(
        &self,
        routes: Arc<TopicRoutes>,
        identity: ProducerIdentity,
        rng: &mut SimRng,
    ) -> ProducerCore<u64> {
        let on_gap = if self.named { OnGap::HaltProducer } else { OnGap::default() };
        let usual = ProducerConfig { batch_bytes: self.batch_bytes, on_gap, ..ProducerConfig::default() };
        let deadline =
            if self.named { NAMED_DELIVERY_TIMEOUT } else { self.delivery_timeout.unwrap_or(usual.delivery_timeout) };
        let config = ProducerConfig { delivery_timeout: deadline, on_refusal: self.on_refusal, ..usual };
        ProducerCore::new(config, BatchOptions::default(), routes, identity, rng.next_u64())
    }

    /// Kills the process, which loses all producer state.
    pub fn kill(&mut self) {
        self.producer = None;
        self.failed = false;
    }

    /// Starts the next session of a named producer, and sends all source records that are not in the log. Returns the
    /// numbers of skipped and sent records.
    ///
    /// # Errors
    /// The log's records do not match the source.
    pub fn resume(
        &mut self,
        now: Instant,
        routes: Arc<TopicRoutes>,
        identity: ProducerIdentity,
        progress: &SourceProgress,
        rng: &mut SimRng,
        out: &mut Vec<Effect<u64>>,
    ) -> Result<(u64, u64), Refusal> {
        let clock = self.clock.read(now);
        let mut producer = self.new_producer(routes, identity, rng);
        let (mut skipped, mut again) = (0, 0);
        for (token, index) in (0..).zip(0..self.sent.len()) {
            let record = self.record(index);
            if progress.contains(&record)? {
                self.completed.insert(index);
                skipped += 1;
                continue;
            }
            self.completed.remove(&index);
            self.refused.remove(record.value());
            producer.send(clock, record, token, out).map_err(|full| full.refusal)?;
            again += 1;
        }
        self.producer = Some(producer);
        Ok((skipped, again))
    }

    /// Builds a source record, identically in every session.
    fn record(&self, index: usize) -> Record {
        let SentRecord { value, idempotency_key, key_created_at: created_at, .. } = &self.sent[index];
        let mut record = Record::new(value.clone()).key(record_key(value));
        if let Some(key) = idempotency_key {
            record = record.idempotency_key(key.clone()).key_created_at(*created_at);
        }
        if self.expired.contains(value) {
            record = record.not_after(LogTime(1));
        }
        if self.named {
            record = record.position(index as u64);
        }
        record
    }

    /// Returns the position, record key and payload of the record with this value.
    #[must_use]
    pub fn content(&self, value: &Bytes) -> Option<(u64, Bytes, Bytes)> {
        let index = self.sent.iter().rposition(|sent| sent.value == *value)?;
        Some((index as u64, record_key(value).into(), value.clone()))
    }

    /// Returns the values with the same record key that were sent after this one, so far.
    #[must_use]
    pub fn sent_after(&self, value: &Bytes) -> Vec<Bytes> {
        let later = self.sent.iter().rev().map(|sent| &sent.value).take_while(|later| *later != value);
        later.filter(|later| record_key(later) == record_key(value)).cloned().collect()
    }

    /// Sends one new record.
    pub fn send(&mut self, now: Instant, rng: &mut SimRng, out: &mut Vec<Effect<u64>>) {
        let clock = self.clock.read(now);
        if self.producer.is_none() {
            return;
        }
        let key = rng.between(0, KEYS - 1);
        let sequence = self.next_sequence.entry(key).or_default();
        let value = Bytes::from(format!("k{key}/{sequence}"));
        let ahead = self.resolved_early.remove(&value);
        // An application that abandons records needs idempotency keys to resolve them.
        let keyed = rng.per_mille(500) | ahead.is_some() | self.delivery_timeout.is_some();
        let idempotency_key = keyed.then(|| Bytes::from(format!("id-{key}-{sequence}")));
        *sequence += 1;
        // A record with an idempotency key could be replayed without its expiry time.
        if self.on_refusal == OnRefusal::HaltKey && !keyed && rng.per_mille(EXPIRED_PER_MILLE) {
            self.expired.insert(value.clone());
        }
        let index = self.sent.len();
        self.first_sent_at.insert(value.clone(), now);
        if let Some((topic, _)) = self.topics.last() {
            self.sent_to.insert(value.clone(), *topic);
        }
        let created_at = ahead.unwrap_or_else(|| now.wall(self.wall_offset_us));
        self.sent.push(SentRecord { value, idempotency_key, key_created_at: created_at, at: now });
        let (record, token) = (self.record(index), index as u64);
        let Some(producer) = &mut self.producer else { return };
        if let Err(full) = producer.send(clock, record, token, out) {
            // Backpressure: the record was not accepted, so it must never appear in the log.
            self.refused.insert(full.record.value().clone());
            self.completed.insert(self.sent.len() - 1);
        }
    }

    /// Picks a recent record to look up, and returns it with its record key. If future records are allowed, half of the
    /// picks are a key's next record, which has not been sent yet.
    pub fn pick(&mut self, now: Instant, allow_future: bool, rng: &mut SimRng) -> Option<(String, SentRecord)> {
        if allow_future && rng.per_mille(500) {
            let key = rng.between(0, KEYS - 1);
            let sequence = self.next_sequence.get(&key).copied().unwrap_or_default();
            let idempotency_key = Some(Bytes::from(format!("id-{key}-{sequence}")));
            let value = Bytes::from(format!("k{key}/{sequence}"));
            let created_at = *self.resolved_early.entry(value.clone()).or_insert_with(|| now.wall(self.wall_offset_us));
            return Some((
                format!("k{key}"),
                SentRecord { value, idempotency_key, key_created_at: created_at, at: Instant::default() },
            ));
        }
        let recent = &self.sent[self.sent.len().saturating_sub(self.recent)..];
        let sent = (!recent.is_empty()).then(|| rng.pick(recent).clone())?;
        Some((record_key(&sent.value), sent))
    }

    /// Creates a new replay producer that resends some recent records with idempotency keys, acknowledged or not.
    pub fn replay(&mut self, now: Instant, routes: Arc<TopicRoutes>, rng: &mut SimRng, out: &mut Vec<Effect<u64>>) {
        if self.replay_producer.as_ref().is_some_and(|again| again.buffered_records() > 0) {
            return;
        }
        let clock = self.clock.read(now);
        let mut again = self.new_producer(routes, ProducerId(rng.next_u128()).into(), rng);
        let recent = &self.sent[self.sent.len().saturating_sub(self.recent)..];
        let picked = recent.iter().filter(|sent| sent.idempotency_key.is_some() && !self.refused.contains(&sent.value));
        let picked: Vec<SentRecord> = picked.filter(|_| rng.per_mille(400)).cloned().collect();
        self.replays += 1;
        self.replayed.clear();
        for (token, sent) in (0..).zip(picked) {
            let key = sent.idempotency_key.clone().expect("only those were picked");
            let first = self.keyed.get(&key).copied();
            if first.is_none() {
                self.raced.insert(sent.value.clone());
            }
            let record = Record::new(sent.value.clone()).key(record_key(&sent.value)).idempotency_key(key);
            let record = record.key_created_at(sent.key_created_at);
            again.send(clock, record, token, out).expect("a few records fit");
            self.replayed.push((sent, first));
        }
        self.replay_producer = Some(again);
    }

    /// Removes the outcomes from `effects` and records them. The flag is set for the effects of the replay producer.
    pub fn take_outcomes(&mut self, now: Instant, effects: &mut Vec<Effect<u64>>, is_replay: bool) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        let mut rest = Vec::with_capacity(effects.len());
        for effect in effects.drain(..) {
            match effect {
                Effect::Complete { token, outcome, .. } => {
                    let index = usize::try_from(token).expect("tokens are indexes");
                    deliveries.push(if is_replay {
                        self.on_replay_outcome(index, outcome)
                    } else {
                        self.on_outcome(now, index, outcome)
                    });
                }
                other => rest.push(other),
            }
        }
        *effects = rest;
        deliveries
    }

    fn on_outcome(&mut self, now: Instant, index: usize, outcome: DeliveryResult) -> Delivery {
        let sent = self.sent[index].clone();
        self.completed.insert(index);
        match &outcome {
            Ok(receipt) => {
                self.acknowledged += 1;
                let newest = self.last_ack.values().max().copied().unwrap_or(now);
                self.longest_gap = self.longest_gap.max(now.since(newest));
                let before = self.last_ack.insert(receipt.partition, now).unwrap_or(now);
                let pause = self.pauses.entry(receipt.partition).or_default();
                *pause = now.since(before).max(*pause);
                let of = self.last_ack_sent.entry(receipt.partition).or_default();
                *of = (*of).max(sent.at);
                if let (Some(key), Some(offset)) = (&sent.idempotency_key, receipt.offset) {
                    self.keyed.insert(key.clone(), (receipt.partition, offset));
                }
            }
            Err(_) if self.named => self.failed = true,
            Err(error) if error.is_definite() => {
                // A replayed copy may still be committed.
                if !self.raced.contains(&sent.value) {
                    self.refused.insert(sent.value.clone());
                }
            }
            Err(_) => self.unresolved += 1,
        }
        if let (Err(_), Some(producer), false) = (&outcome, &mut self.producer, self.named) {
            // This application tolerates gaps, so it continues with the key.
            producer.release_all();
        }
        Delivery { sent, outcome, is_replay: false, original: None }
    }

    fn on_replay_outcome(&mut self, index: usize, outcome: DeliveryResult) -> Delivery {
        let (sent, copy_of) = self.replayed[index].clone();
        self.duplicates += u64::from(outcome.is_ok());
        Delivery { sent, outcome, is_replay: true, original: copy_of }
    }

    /// Returns the earliest deadline of both producers, on the client's clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<BootTime> {
        [&self.producer, &self.replay_producer].into_iter().flatten().filter_map(ProducerCore::next_deadline).min()
    }

    /// Returns the number of records without an outcome.
    #[must_use]
    pub fn buffered_records(&self) -> u32 {
        [&self.producer, &self.replay_producer].into_iter().flatten().map(ProducerCore::buffered_records).sum()
    }

    /// Describes the records without an outcome, for a violation message.
    #[must_use]
    pub fn describe_buffered(&self) -> String {
        let [first, second] = [&self.producer, &self.replay_producer]
            .map(|producer| producer.as_ref().map_or(0, |p| p.buffered_records()));
        let own = self.sent.iter().enumerate().filter(|(index, _)| !self.completed.contains(index));
        let own: Vec<String> = own.map(|(_, sent)| format!("{:?} of {}", sent.value, sent.at)).collect();
        format!("{first} of the first producer ({}), {second} of the second", own.join(", "))
    }

    /// Reports to both producers that the link to `node` came up or was lost.
    pub fn on_link(&mut self, now: Instant, node: NodeId, up: bool, out: &mut [Vec<Effect<u64>>; 2]) {
        let clock = self.clock.read(now);
        for (producer, out) in [&mut self.producer, &mut self.replay_producer].into_iter().zip(out) {
            let Some(producer) = producer else { continue };
            if up {
                producer.on_link_up(node);
            } else {
                producer.on_link_lost(clock, node, "the connection broke", out);
            }
        }
    }
}

/// Extracts the record key from a value of the form `key/sequence`.
pub(crate) fn record_key(value: &Bytes) -> String {
    let text = std::str::from_utf8(value).expect("text");
    text.split('/').next().expect("key/sequence").to_owned()
}
