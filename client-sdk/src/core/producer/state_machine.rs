//! [`ProducerCore`]: assigns records to partitions and routes events to the partition queues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::batch::BatchOptions;
use quorate_proto::ids::{NodeId, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::links::Links;
use super::partition_queue::{Lane, Queued};
use super::shared::{Halted, Shared};
use crate::core::backoff::Jitter;
use crate::core::config::ProducerConfig;
use crate::core::effect::{Effect, Tag};
use crate::core::error::SendError;
use crate::core::receipt::CloseReport;
use crate::core::record::Record;
use crate::core::routes::{PartitionRoute, TopicRoutes};
use crate::core::takeover::{taken_over, Identity};

/// A record that `send` did not accept, returned with its token.
#[derive(Debug)]
pub struct NotAdmitted<T> {
    /// The record, unchanged.
    pub record: Record,
    /// The token, unchanged.
    pub token: T,
    /// `BUSY` (the buffer is full), `TOO_LARGE`, or `INVALID_ARGUMENT` (the producer is closed).
    pub refusal: Refusal,
}

/// An idempotent producer for one topic, without IO. The same seed and calls always give the same effects.
///
/// Call [`Self::poll`] after each burst of events, and again at [`Self::next_deadline`]. `T` is a token that is
/// returned with the record's outcome. Every accepted record gets exactly one outcome.
///
/// Guarantees, under any failures and leader changes:
/// - Records enter each partition in the order of `send`, at most once.
/// - `Ok` means committed. A definite error means that the record is never committed. Any other error is unresolved.
///
/// The producer stops by itself only if another process takes over its name. All records then fail with
/// `PRODUCER_FENCED`.
#[derive(Debug)]
pub struct ProducerCore<T> {
    lanes: BTreeMap<PartitionNo, Lane<T>>,
    routes: Arc<TopicRoutes>,
    shared: Shared,
    /// Partitions to process in the next `poll`.
    ready: BTreeSet<PartitionNo>,
    timers: BTreeSet<(BootTime, PartitionNo)>,
    /// The sticky partition: it receives all records without keys until a batch is formed.
    sticky: PartitionNo,
    closed: Option<Arc<Refusal>>,
}

impl<T> ProducerCore<T> {
    /// Creates a producer for the topic of `routes`. `identity` is a new ID of 128 random bits (protocol I1) or comes
    /// from a takeover ([`crate::core::TakeoverResult::identity`]). `seed` seeds the retry jitter.
    #[must_use]
    pub fn new(
        config: ProducerConfig,
        options: BatchOptions,
        routes: Arc<TopicRoutes>,
        identity: impl Into<Identity>,
        seed: u64,
    ) -> Self {
        let identity = identity.into();
        let lane = |(no, route): (&PartitionNo, &PartitionRoute)| (*no, Lane::new(*no, *route, identity.epoch));
        let lanes = routes.partitions.iter().map(lane).collect();
        let sticky = routes.partitions.keys().next().copied().unwrap_or_default();
        let shared = Shared {
            config,
            options,
            identity,
            taken_over: false,
            topic: Arc::clone(&routes.name),
            jitter: Jitter::new(seed),
            links: Links::default(),
            routes_live: true,
            totals: CloseReport::default(),
            waiting: 0,
            bytes: 0,
            halted: Halted::default(),
            serials: BTreeMap::new(),
            next_serial: 1,
            incident: None,
        };
        Self { lanes, routes, shared, ready: BTreeSet::new(), timers: BTreeSet::new(), sticky, closed: None }
    }

    /// Adds a record to the buffer.
    ///
    /// # Errors
    /// [`EnqueueError`] returns the record. The producer is unchanged.
    pub fn send(
        &mut self,
        now: BootTime,
        record: Record,
        token: T,
        out: &mut Vec<Effect<T>>,
    ) -> Result<(), NotAdmitted<T>> {
        let size = record.size();
        if let Err(refusal) = self.may_admit(&record, size) {
            return Err(NotAdmitted { record, token, refusal });
        }
        let size = u32::try_from(size).expect("records are at most 1 MiB");
        self.shared.waiting += 1;
        self.shared.bytes += size as usize;
        if self.shared.halted.contains(record.record_key()) {
            let refusal = self.shared.halted_refusal();
            self.shared.resolve(token, size, Err(SendError::refused(refusal)), out);
            return Ok(());
        }
        let keys = (record.content.key.as_deref(), record.content.idempotency_key.as_deref());
        let partition = self.routes.partition_of(keys.0, keys.1).unwrap_or(self.sticky);
        let lane = self.lanes.get_mut(&partition).expect("every slot has a partition with a route");
        let deadline = now + self.shared.config.deadline;
        lane.queue.push_back(Queued { record, token: Some(token), size, deadline });
        self.ready.insert(partition);
        Ok(())
    }

    fn may_admit(&self, record: &Record, size: usize) -> Result<(), Refusal> {
        if let Some(closed) = &self.closed {
            return Err(Refusal::clone(closed));
        }
        record.content.check().map_err(|bad| bad.refusal(&*self.shared.topic))?;
        let config = &self.shared.config;
        let full = self.shared.waiting >= config.max_in_flight
            || (self.shared.waiting > 0 && self.shared.bytes + size > config.max_bytes as usize);
        if !full {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::Busy,
            "the producer's buffer is full",
            format!("{}: {} records, {} bytes buffered", self.shared.topic, self.shared.waiting, self.shared.bytes),
            "wait for buffered records to complete, then retry",
        ))
    }

    /// Applies new routes for the topic.
    pub fn on_routes(&mut self, routes: Arc<TopicRoutes>, out: &mut Vec<Effect<T>>) {
        let epoch = self.shared.identity.epoch;
        for (no, route) in &routes.partitions {
            let lane = self.lanes.entry(*no).or_insert_with(|| Lane::new(*no, *route, epoch));
            lane.on_route(*route, &mut self.shared, out);
            if !lane.is_idle() {
                self.ready.insert(*no);
            }
        }
        self.routes = routes;
    }

    /// Sets whether the routes are current. Pass false while no observer is connected.
    pub fn on_routes_live(&mut self, live: bool) {
        self.shared.routes_live = live;
    }

    /// Reports that the link to `node` is up.
    pub fn on_link_up(&mut self, node: NodeId) {
        self.ready.extend(self.shared.links.on_up(node));
    }

    /// Reports that the link to `node` was lost or could not be opened.
    pub fn on_link_lost(&mut self, now: BootTime, node: NodeId, why: &str, out: &mut Vec<Effect<T>>) {
        self.shared.links.on_lost(now, node, &mut self.shared.jitter);
        for (no, lane) in &mut self.lanes {
            lane.on_link_lost(now, node, why, &mut self.shared, out);
            if !lane.is_idle() {
                self.ready.insert(*no);
            }
        }
    }

    /// Reports that the node is shutting down. Nothing more is sent to it until the next route update. Batches in
    /// flight get a response or fail with the link.
    pub fn on_going_away(&mut self, now: BootTime, node: NodeId) {
        for (no, lane) in &mut self.lanes {
            if lane.target.node() == Some(node) {
                lane.target.on_going_away(now, node);
                self.ready.insert(*no);
            }
        }
    }

    /// Handles a publish response. Stale responses and unknown tags are ignored.
    pub fn on_response(
        &mut self,
        now: BootTime,
        node: NodeId,
        tag: Tag,
        answer: Result<v1::Receipt, Refusal>,
        out: &mut Vec<Effect<T>>,
    ) {
        self.shared.links.on_answer(node);
        let Some(partition) = self.shared.serials.get(&tag.serial()).copied() else { return };
        let Some(lane) = self.lanes.get_mut(&partition) else { return };
        match answer {
            Ok(receipt) => lane.on_receipt(now, tag, receipt, &mut self.shared, out),
            Err(refusal) => lane.on_refusal(now, tag, refusal, &mut self.shared, out),
        }
        self.ready.insert(partition);
    }

    /// Transmits what can be sent and expires overdue records. Call it after every burst of events.
    pub fn pump(&mut self, now: BootTime, out: &mut Vec<Effect<T>>) {
        if std::mem::take(&mut self.shared.taken_over) {
            self.abort(taken_over(self.shared.identity.id), out);
            self.ready.extend(self.lanes.keys());
        }
        while let Some((at, partition)) = self.timers.first().copied() {
            if at > now {
                break;
            }
            self.timers.remove(&(at, partition));
            if let Some(lane) = self.lanes.get_mut(&partition) {
                lane.timer = None;
            }
            self.ready.insert(partition);
        }
        self.shared.links.retry(now, out);
        for partition in std::mem::take(&mut self.ready) {
            self.pump_lane(now, partition, out);
        }
        if self.shared.halted.all && !self.shared.halted.swept {
            self.shared.halted.swept = true;
            for lane in self.lanes.values_mut() {
                lane.sweep(&mut self.shared, out);
            }
        }
        self.shared.report_incident(now, out);
    }

    fn pump_lane(&mut self, now: BootTime, partition: PartitionNo, out: &mut Vec<Effect<T>>) {
        let Some(lane) = self.lanes.get_mut(&partition) else { return };
        let queued = lane.queue.len();
        lane.pump(now, &mut self.shared, out);
        let closed_a_batch = lane.queue.len() < queued;
        let timer = lane.deadline(now);
        if timer != lane.timer {
            if let Some(old) = lane.timer {
                self.timers.remove(&(old, partition));
            }
            if let Some(at) = timer {
                self.timers.insert((at, partition));
            }
            lane.timer = timer;
        }
        if partition == self.sticky && (closed_a_batch || lane.target.node().is_none()) {
            self.move_on();
        }
    }

    /// Moves the sticky partition to the next one that has a leader, round-robin.
    fn move_on(&mut self) {
        let after = self.lanes.range((std::ops::Bound::Excluded(self.sticky), std::ops::Bound::Unbounded));
        let before = self.lanes.range(..=self.sticky);
        let led = after.chain(before).find(|(_, lane)| lane.target.node().is_some());
        if let Some((no, _)) = led {
            self.sticky = *no;
        }
    }

    /// Returns when [`Self::poll`] must be called if no event arrives before.
    #[must_use]
    pub fn next_deadline(&self) -> Option<BootTime> {
        let lanes = self.timers.first().map(|(at, _)| *at);
        let rest = [lanes, self.shared.links.deadline(), self.shared.incident_deadline()];
        rest.into_iter().flatten().min()
    }

    /// Accepts records with this key again after a gap.
    pub fn release(&mut self, key: &Bytes) {
        self.shared.halted.release(key);
    }

    /// Accepts all records again after a gap.
    pub fn release_all(&mut self) {
        self.shared.halted = Halted::default();
    }

    /// Stops accepting records. Buffered records are still delivered.
    pub fn close(&mut self) {
        let refusal = Refusal::new(
            Reason::InvalidArgument,
            "the producer is closed",
            &*self.shared.topic,
            "create a new producer",
        );
        self.closed.get_or_insert_with(|| Arc::new(refusal));
    }

    /// Fails every buffered record: as unresolved if it may be applied, otherwise as refused.
    pub fn abort(&mut self, why: Refusal, out: &mut Vec<Effect<T>>) {
        let why = Arc::new(why);
        self.closed = Some(Arc::clone(&why));
        for lane in self.lanes.values_mut() {
            lane.abort(&why, &mut self.shared, out);
        }
    }

    /// Returns the outcome counts so far.
    #[must_use]
    pub fn totals(&self) -> CloseReport {
        self.shared.totals
    }

    /// Returns the number of records without an outcome.
    #[must_use]
    pub fn waiting(&self) -> u32 {
        self.shared.waiting
    }

    /// Returns the total size of the records without an outcome, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.shared.bytes
    }

    /// Returns the topic's full name.
    #[must_use]
    pub fn topic(&self) -> &Arc<str> {
        &self.shared.topic
    }
}
