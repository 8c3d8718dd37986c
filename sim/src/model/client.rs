//! The simulated application: the SDK's production producer core, and a ledger of the outcomes that it reported.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_client::core::effect::{Effect, Outcome};
use quorate_client::core::producer::ProducerCore;
use quorate_client::core::routes::TopicRoutes;
use quorate_client::core::{Identity, OnGap, ProducerConfig, Progress, Record};
use quorate_proto::batch::BatchOptions;
use quorate_proto::ids::{GroupId, NodeId, Offset, PartitionNo, ProducerId, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};

use crate::rng::Chance;
use crate::time::{HostClock, Instant};

/// Number of distinct record keys.
const KEYS: u64 = 8;

/// Delivery timeout of a named producer. Many failovers take longer, so the application often restarts.
const IMPATIENT: Duration = Duration::from_millis(1_500);

/// A record that the application sent.
#[derive(Clone, Debug)]
pub struct Sent {
    /// Its unique value: `key/sequence`.
    pub value: Bytes,
    /// Its idempotency key, if it has one.
    pub idempotency_key: Option<Bytes>,
    /// Creation time of the idempotency key.
    pub made: LogTime,
    /// When it was passed to the producer.
    pub at: Instant,
}

/// The application.
#[derive(Debug)]
pub struct Client {
    /// Its monotonic clock.
    pub clock: HostClock,
    /// Offset of its wall clock from the initial time base, in microseconds. Its wall clock is always correct.
    pub wall_off: i64,
    /// Maximum batch size, in bytes.
    pub batch_bytes: u32,
    /// Its delivery timeout, if not the default.
    pub deadline: Option<Duration>,
    /// Number of most recent records that may be replayed or looked up.
    pub recent: usize,
    /// The producer core, once the topic's routes are known.
    pub producer: Option<ProducerCore<u64>>,
    /// A second producer that replays recent records with idempotency keys.
    pub again: Option<ProducerCore<u64>>,
    /// Number of replay producers created so far.
    pub replays: u64,
    /// Every record by token.
    pub sent: Vec<Sent>,
    /// Position of each acknowledged record, by idempotency key.
    pub keyed: BTreeMap<Bytes, (PartitionNo, Offset)>,
    /// Values that were definitely refused.
    pub refused: BTreeSet<Bytes>,
    /// When each value was first passed to a producer.
    pub began: BTreeMap<Bytes, Instant>,
    /// Values that were replayed before the first producer got a response.
    pub raced: BTreeSet<Bytes>,
    /// Values that were resolved before being sent, with the creation time of the idempotency key that they will get.
    ahead: BTreeMap<Bytes, LogTime>,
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
    pub answered: BTreeSet<usize>,
    /// Number of acknowledged replays.
    pub duplicates: u64,
    /// The producer is named. The application exits on any error, and its next session resumes.
    pub named: bool,
    /// An error occurred, so the application must exit.
    pub failed: bool,
    /// The successive topics with the same name that it published to, each with the groups of its partitions.
    pub topics: Vec<(TopicId, Vec<GroupId>)>,
    /// The topic that each record was published to.
    pub sent_to: BTreeMap<Bytes, TopicId>,
    next: BTreeMap<u64, u64>,
    replayed: Vec<Replayed>,
}

/// A replayed record, with the position of the original if it was acknowledged.
type Replayed = (Sent, Option<(PartitionNo, Offset)>);

/// Default for [`Client::recent`].
const RECENT: usize = 60;

/// A record's outcome, for the checkers.
#[derive(Clone, Debug)]
pub struct Told {
    /// The record.
    pub sent: Sent,
    /// The outcome that the SDK reported.
    pub outcome: Outcome,
    /// Whether it came from the replay producer.
    pub copy: bool,
    /// Partition and offset of the original, if this is a replay of an acknowledged record.
    pub copy_of: Option<(PartitionNo, Offset)>,
}

impl Client {
    /// Creates an application that has sent nothing.
    #[must_use]
    pub fn new(clock: HostClock) -> Self {
        Self {
            clock,
            wall_off: 0,
            batch_bytes: 1 << 10,
            deadline: None,
            recent: RECENT,
            producer: None,
            again: None,
            replays: 0,
            sent: Vec::new(),
            keyed: BTreeMap::new(),
            refused: BTreeSet::new(),
            began: BTreeMap::new(),
            raced: BTreeSet::new(),
            ahead: BTreeMap::new(),
            last_ack: BTreeMap::new(),
            last_ack_sent: BTreeMap::new(),
            pauses: BTreeMap::new(),
            longest_gap: Duration::ZERO,
            acknowledged: 0,
            unresolved: 0,
            answered: BTreeSet::new(),
            duplicates: 0,
            named: false,
            failed: false,
            topics: Vec::new(),
            sent_to: BTreeMap::new(),
            next: BTreeMap::new(),
            replayed: Vec::new(),
        }
    }

    /// Applies new routes. The first routes create the producer.
    pub fn on_routes(&mut self, routes: Arc<TopicRoutes>, chance: &mut Chance, out: &mut Vec<Effect<u64>>) {
        if self.topics.last().is_none_or(|(id, _)| *id != routes.id) {
            self.topics.push((routes.id, routes.partitions.values().map(|route| route.group).collect()));
        }
        match &mut self.producer {
            Some(producer) => producer.on_routes(Arc::clone(&routes), out),
            None if self.named => {}
            None => self.producer = Some(self.make(Arc::clone(&routes), ProducerId(chance.id()).into(), chance)),
        }
        if let Some(again) = &mut self.again {
            again.on_routes(routes, out);
        }
    }

    /// Returns the group of a partition of the current topic.
    #[must_use]
    pub fn group_of(&self, partition: PartitionNo) -> Option<GroupId> {
        self.topics.last()?.1.get(partition.0 as usize).copied()
    }

    /// Aborts the producer because the topic was deleted. Every record gets an outcome.
    pub fn leave_topic(&mut self, out: &mut Vec<Effect<u64>>) {
        if let Some(mut producer) = self.producer.take() {
            producer
                .abort(Refusal::new(Reason::UnknownTopic, "the topic was deleted", "sim", "use another topic"), out);
        }
    }

    fn make(&self, routes: Arc<TopicRoutes>, identity: Identity, chance: &mut Chance) -> ProducerCore<u64> {
        let on_gap = if self.named { OnGap::HaltProducer } else { OnGap::default() };
        let usual = ProducerConfig { batch_bytes: self.batch_bytes, on_gap, ..ProducerConfig::default() };
        let deadline = if self.named { IMPATIENT } else { self.deadline.unwrap_or(usual.deadline) };
        let config = ProducerConfig { deadline, ..usual };
        ProducerCore::new(config, BatchOptions::default(), routes, identity, chance.word())
    }

    /// Kills the process, which loses all producer state.
    pub fn die(&mut self) {
        self.producer = None;
        self.failed = false;
    }

    /// Starts the next session of a named producer, and sends all source records that are not in the log. Returns the
    /// numbers of skipped and sent records.
    ///
    /// # Errors
    /// The log's records do not match the source.
    pub fn go_on(
        &mut self,
        now: Instant,
        routes: Arc<TopicRoutes>,
        identity: Identity,
        progress: &Progress,
        chance: &mut Chance,
        out: &mut Vec<Effect<u64>>,
    ) -> Result<(u64, u64), Refusal> {
        let clock = self.clock.read(now);
        let mut producer = self.make(routes, identity, chance);
        let (mut skipped, mut again) = (0, 0);
        for (token, index) in (0..).zip(0..self.sent.len()) {
            let record = self.record(index);
            if progress.has(&record)? {
                self.answered.insert(index);
                skipped += 1;
                continue;
            }
            self.answered.remove(&index);
            self.refused.remove(record.value());
            producer.send(clock, record, token, out).map_err(|full| full.refusal)?;
            again += 1;
        }
        self.producer = Some(producer);
        Ok((skipped, again))
    }

    /// Builds a source record, identically in every session.
    fn record(&self, index: usize) -> Record {
        let Sent { value, idempotency_key, made, .. } = &self.sent[index];
        let mut record = Record::new(value.clone()).key(record_key(value));
        if let Some(key) = idempotency_key {
            record = record.idempotency_key(key.clone()).key_created_at(*made);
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

    /// Sends one new record.
    pub fn send(&mut self, now: Instant, chance: &mut Chance, out: &mut Vec<Effect<u64>>) {
        let clock = self.clock.read(now);
        if self.producer.is_none() {
            return;
        }
        let key = chance.between(0, KEYS - 1);
        let sequence = self.next.entry(key).or_default();
        let value = Bytes::from(format!("k{key}/{sequence}"));
        let ahead = self.ahead.remove(&value);
        // An application that abandons records needs idempotency keys to resolve them.
        let keyed = chance.one_in(500) | ahead.is_some() | self.deadline.is_some();
        let idempotency_key = keyed.then(|| Bytes::from(format!("id-{key}-{sequence}")));
        *sequence += 1;
        let index = self.sent.len();
        self.began.insert(value.clone(), now);
        if let Some((topic, _)) = self.topics.last() {
            self.sent_to.insert(value.clone(), *topic);
        }
        let made = ahead.unwrap_or_else(|| now.wall(self.wall_off));
        self.sent.push(Sent { value, idempotency_key, made, at: now });
        let (record, token) = (self.record(index), index as u64);
        let Some(producer) = &mut self.producer else { return };
        if let Err(full) = producer.send(clock, record, token, out) {
            // Backpressure: the record was not accepted, so it must never appear in the log.
            self.refused.insert(full.record.value().clone());
            self.answered.insert(self.sent.len() - 1);
        }
    }

    /// Picks a recent record to look up, and returns it with its record key. If future records are allowed, half of the
    /// picks are a key's next record, which has not been sent yet.
    pub fn pick(&mut self, now: Instant, coming: bool, chance: &mut Chance) -> Option<(String, Sent)> {
        if coming && chance.one_in(500) {
            let key = chance.between(0, KEYS - 1);
            let sequence = self.next.get(&key).copied().unwrap_or_default();
            let idempotency_key = Some(Bytes::from(format!("id-{key}-{sequence}")));
            let value = Bytes::from(format!("k{key}/{sequence}"));
            let made = *self.ahead.entry(value.clone()).or_insert_with(|| now.wall(self.wall_off));
            return Some((format!("k{key}"), Sent { value, idempotency_key, made, at: Instant::default() }));
        }
        let recent = &self.sent[self.sent.len().saturating_sub(self.recent)..];
        let sent = (!recent.is_empty()).then(|| chance.pick(recent).clone())?;
        Some((record_key(&sent.value), sent))
    }

    /// Creates a new replay producer that resends some recent records with idempotency keys, acknowledged or not.
    pub fn replay(&mut self, now: Instant, routes: Arc<TopicRoutes>, chance: &mut Chance, out: &mut Vec<Effect<u64>>) {
        if self.again.as_ref().is_some_and(|again| again.waiting() > 0) {
            return;
        }
        let clock = self.clock.read(now);
        let mut again = self.make(routes, ProducerId(chance.id()).into(), chance);
        let recent = &self.sent[self.sent.len().saturating_sub(self.recent)..];
        let picked = recent.iter().filter(|sent| sent.idempotency_key.is_some() && !self.refused.contains(&sent.value));
        let picked: Vec<Sent> = picked.filter(|_| chance.one_in(400)).cloned().collect();
        self.replays += 1;
        self.replayed.clear();
        for (token, sent) in (0..).zip(picked) {
            let key = sent.idempotency_key.clone().expect("only those were picked");
            let first = self.keyed.get(&key).copied();
            if first.is_none() {
                self.raced.insert(sent.value.clone());
            }
            let record = Record::new(sent.value.clone()).key(record_key(&sent.value)).idempotency_key(key);
            let record = record.key_created_at(sent.made);
            again.send(clock, record, token, out).expect("a few records fit");
            self.replayed.push((sent, first));
        }
        self.again = Some(again);
    }

    /// Removes the outcomes from `effects` and records them. The flag is set for the effects of the replay producer.
    pub fn settle(&mut self, now: Instant, effects: &mut Vec<Effect<u64>>, copies: bool) -> Vec<Told> {
        let mut told = Vec::new();
        let mut rest = Vec::with_capacity(effects.len());
        for effect in effects.drain(..) {
            match effect {
                Effect::Resolve { token, outcome, .. } => {
                    let index = usize::try_from(token).expect("tokens are indexes");
                    told.push(if copies { self.told_copy(index, outcome) } else { self.told(now, index, outcome) });
                }
                other => rest.push(other),
            }
        }
        *effects = rest;
        told
    }

    fn told(&mut self, now: Instant, index: usize, outcome: Outcome) -> Told {
        let sent = self.sent[index].clone();
        self.answered.insert(index);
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
            Err(error) if error.decisive() => {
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
        Told { sent, outcome, copy: false, copy_of: None }
    }

    fn told_copy(&mut self, index: usize, outcome: Outcome) -> Told {
        let (sent, copy_of) = self.replayed[index].clone();
        self.duplicates += u64::from(outcome.is_ok());
        Told { sent, outcome, copy: true, copy_of }
    }

    /// Returns the earliest deadline of both producers, on the client's clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<BootTime> {
        [&self.producer, &self.again].into_iter().flatten().filter_map(ProducerCore::next_deadline).min()
    }

    /// Returns the number of records without an outcome.
    #[must_use]
    pub fn waiting(&self) -> u32 {
        [&self.producer, &self.again].into_iter().flatten().map(ProducerCore::waiting).sum()
    }

    /// Describes the records without an outcome, for a violation message.
    #[must_use]
    pub fn waits_for(&self) -> String {
        let [first, second] =
            [&self.producer, &self.again].map(|producer| producer.as_ref().map_or(0, |p| p.waiting()));
        let own = self.sent.iter().enumerate().filter(|(index, _)| !self.answered.contains(index));
        let own: Vec<String> = own.map(|(_, sent)| format!("{:?} of {}", sent.value, sent.at)).collect();
        format!("{first} of the first producer ({}), {second} of the second", own.join(", "))
    }

    /// Reports to both producers that the link to `node` came up or was lost.
    pub fn on_link(&mut self, now: Instant, node: NodeId, up: bool, out: &mut [Vec<Effect<u64>>; 2]) {
        let clock = self.clock.read(now);
        for (producer, out) in [&mut self.producer, &mut self.again].into_iter().zip(out) {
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
