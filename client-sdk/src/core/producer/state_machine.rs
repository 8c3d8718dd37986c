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
use super::partition_queue::{PartitionQueue, QueuedRecord};
use super::shared::{HaltedKeys, ProducerState};
use crate::core::backoff::Jitter;
use crate::core::config::ProducerConfig;
use crate::core::effect::{Effect, RequestTag};
use crate::core::error::SendError;
use crate::core::receipt::ProducerStats;
use crate::core::record::Record;
use crate::core::routes::{PartitionRoute, TopicRoutes};
use crate::core::takeover::{superseded_error, ProducerIdentity};

/// A record that `send` did not accept, returned with its token.
#[derive(Debug)]
pub struct EnqueueError<T> {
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
    partitions: BTreeMap<PartitionNo, PartitionQueue<T>>,
    routes: Arc<TopicRoutes>,
    shared: ProducerState,
    /// Partitions to process in the next `poll`.
    ready: BTreeSet<PartitionNo>,
    timers: BTreeSet<(BootTime, PartitionNo)>,
    /// The sticky partition: it receives all records without keys until the next `poll`.
    sticky_partition: PartitionNo,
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
        identity: impl Into<ProducerIdentity>,
        seed: u64,
    ) -> Self {
        let identity = identity.into();
        let queue = |(number, route): (&PartitionNo, &PartitionRoute)| {
            (*number, PartitionQueue::new(*number, *route, identity.epoch))
        };
        let lanes = routes.partitions.iter().map(queue).collect();
        let sticky = routes.partitions.keys().next().copied().unwrap_or_default();
        let shared = ProducerState {
            config,
            options,
            identity,
            taken_over: false,
            topic: Arc::clone(&routes.name),
            jitter: Jitter::new(seed),
            links: Links::default(),
            routes_live: true,
            stats: ProducerStats::default(),
            buffered_records: 0,
            buffered_bytes: 0,
            halted: HaltedKeys::default(),
            batch_partitions: BTreeMap::new(),
            next_serial: 1,
            stall: None,
        };
        Self {
            partitions: lanes,
            routes,
            shared,
            ready: BTreeSet::new(),
            timers: BTreeSet::new(),
            sticky_partition: sticky,
            closed: None,
        }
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
    ) -> Result<(), EnqueueError<T>> {
        self.send_preferring(self.sticky_partition, now, record, token, out)
    }

    /// The partition for the next records without a key.
    #[cfg(any(test, feature = "net"))]
    pub(crate) fn sticky_partition(&self) -> PartitionNo {
        self.sticky_partition
    }

    /// Like [`Self::send`], but a record without a key goes to `preferred`, which must be a partition of the topic.
    pub(crate) fn send_preferring(
        &mut self,
        preferred: PartitionNo,
        now: BootTime,
        record: Record,
        token: T,
        out: &mut Vec<Effect<T>>,
    ) -> Result<(), EnqueueError<T>> {
        let size = record.size();
        if let Err(refusal) = self.check_enqueue(&record, size) {
            return Err(EnqueueError { record, token, refusal });
        }
        let size = u32::try_from(size).expect("records are at most 1 MiB");
        self.shared.buffered_records += 1;
        self.shared.buffered_bytes += size as usize;
        if self.shared.halted.contains(record.record_key()) {
            let refusal = self.shared.halted_refusal();
            self.shared.complete(token, size, Err(SendError::refused(refusal)), out);
            return Ok(());
        }
        let keys = (record.content.key.as_deref(), record.content.idempotency_key.as_deref());
        let partition = self.routes.partition_of(keys.0, keys.1).unwrap_or(preferred);
        let queue = self.partitions.get_mut(&partition).expect("every slot has a partition with a route");
        let deadline = now + self.shared.config.delivery_timeout;
        queue.queue.push_back(QueuedRecord { record, token: Some(token), size, deadline });
        self.ready.insert(partition);
        Ok(())
    }

    fn check_enqueue(&self, record: &Record, size: usize) -> Result<(), Refusal> {
        if let Some(closed) = &self.closed {
            return Err(Refusal::clone(closed));
        }
        record.content.check().map_err(|bad| bad.refusal(&*self.shared.topic))?;
        let config = &self.shared.config;
        let full = self.shared.buffered_records >= config.max_buffered_records
            || (self.shared.buffered_records > 0
                && self.shared.buffered_bytes + size > config.max_buffered_bytes as usize);
        if !full {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::Busy,
            "the producer's buffer is full",
            format!(
                "{}: {} records, {} bytes buffered",
                self.shared.topic, self.shared.buffered_records, self.shared.buffered_bytes
            ),
            "wait for buffered records to complete, then retry",
        ))
    }

    /// Applies new routes for the topic.
    pub fn on_routes(&mut self, routes: Arc<TopicRoutes>, out: &mut Vec<Effect<T>>) {
        let epoch = self.shared.identity.epoch;
        for (number, route) in &routes.partitions {
            let queue = self.partitions.entry(*number).or_insert_with(|| PartitionQueue::new(*number, *route, epoch));
            queue.on_route(*route, &mut self.shared, out);
            if !queue.is_idle() {
                self.ready.insert(*number);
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
    pub fn on_link_lost(&mut self, now: BootTime, node: NodeId, cause: &str, out: &mut Vec<Effect<T>>) {
        self.shared.links.on_lost(now, node, &mut self.shared.jitter);
        for (number, queue) in &mut self.partitions {
            queue.on_link_lost(now, node, cause, &mut self.shared, out);
            if !queue.is_idle() {
                self.ready.insert(*number);
            }
        }
    }

    /// Reports that the node is shutting down. Nothing more is sent to it until the next route update. Batches in
    /// flight get a response or fail with the link.
    pub fn on_going_away(&mut self, now: BootTime, node: NodeId) {
        for (number, queue) in &mut self.partitions {
            if queue.leader.node() == Some(node) {
                queue.leader.on_going_away(now, node);
                self.ready.insert(*number);
            }
        }
    }

    /// Handles a publish response. Stale responses and unknown tags are ignored.
    pub fn on_response(
        &mut self,
        now: BootTime,
        node: NodeId,
        tag: RequestTag,
        response: Result<v1::Receipt, Refusal>,
        out: &mut Vec<Effect<T>>,
    ) {
        self.shared.links.on_response(node);
        let Some(partition) = self.shared.batch_partitions.get(&tag.serial()).copied() else { return };
        let Some(queue) = self.partitions.get_mut(&partition) else { return };
        match response {
            Ok(receipt) => queue.on_receipt(now, tag, receipt, &mut self.shared, out),
            Err(refusal) => queue.on_refusal(now, tag, refusal, &mut self.shared, out),
        }
        self.ready.insert(partition);
    }

    /// Transmits what can be sent and expires overdue records. Call it after every burst of events.
    pub fn poll(&mut self, now: BootTime, out: &mut Vec<Effect<T>>) {
        if std::mem::take(&mut self.shared.taken_over) {
            self.abort(superseded_error(self.shared.identity.id), out);
            self.ready.extend(self.partitions.keys());
        }
        while let Some((at, partition)) = self.timers.first().copied() {
            if at > now {
                break;
            }
            self.timers.remove(&(at, partition));
            if let Some(queue) = self.partitions.get_mut(&partition) {
                queue.timer = None;
            }
            self.ready.insert(partition);
        }
        self.shared.links.retry(now, out);
        for partition in std::mem::take(&mut self.ready) {
            self.poll_partition(now, partition, out);
        }
        if self.shared.halted.all && !self.shared.halted.queues_drained {
            self.shared.halted.queues_drained = true;
            for queue in self.partitions.values_mut() {
                queue.fail_halted(&mut self.shared, out);
            }
        }
        self.choose_sticky_partition(now);
        self.shared.report_stall(now, out);
    }

    fn poll_partition(&mut self, now: BootTime, partition: PartitionNo, out: &mut Vec<Effect<T>>) {
        let Some(queue) = self.partitions.get_mut(&partition) else { return };
        queue.poll(now, &mut self.shared, out);
        let timer = queue.deadline(now);
        if timer != queue.timer {
            if let Some(old) = queue.timer {
                self.timers.remove(&(old, partition));
            }
            if let Some(at) = timer {
                self.timers.insert((at, partition));
            }
            queue.timer = timer;
        }
    }

    /// Keeps the sticky partition while it is idle. Otherwise moves to the next idle one, round-robin, or else to the one
    /// whose records have waited least. So a stuck partition gets no more records while another one works.
    fn choose_sticky_partition(&mut self, now: BootTime) {
        let current = self.sticky_partition;
        let mut best = None;
        for (number, queue) in self.partitions.range(current..).chain(self.partitions.range(..current)) {
            let rank = queue.rank(now);
            if Some(rank) > best {
                best = Some(rank);
                self.sticky_partition = *number;
            }
            if rank == PartitionQueue::<T>::BEST_RANK {
                break;
            }
        }
    }

    /// Returns when [`Self::poll`] must be called if no event arrives before.
    #[must_use]
    pub fn next_deadline(&self) -> Option<BootTime> {
        let lanes = self.timers.first().map(|(at, _)| *at);
        let rest = [lanes, self.shared.links.deadline(), self.shared.stall_report_deadline()];
        rest.into_iter().flatten().min()
    }

    /// Accepts records with this key again after a gap.
    pub fn release_key(&mut self, key: &Bytes) {
        self.shared.halted.release(key);
    }

    /// Accepts all records again after a gap.
    pub fn release_all(&mut self) {
        self.shared.halted = HaltedKeys::default();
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
    pub fn abort(&mut self, cause: Refusal, out: &mut Vec<Effect<T>>) {
        let cause = Arc::new(cause);
        self.closed = Some(Arc::clone(&cause));
        for queue in self.partitions.values_mut() {
            queue.abort(&cause, &mut self.shared, out);
        }
    }

    /// Returns the outcome counts so far.
    #[must_use]
    pub fn stats(&self) -> ProducerStats {
        self.shared.stats
    }

    /// Returns the number of records without an outcome.
    #[must_use]
    pub fn buffered_records(&self) -> u32 {
        self.shared.buffered_records
    }

    /// Returns the total size of the records without an outcome, in bytes.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.shared.buffered_bytes
    }

    /// Returns the topic's full name.
    #[must_use]
    pub fn topic(&self) -> &Arc<str> {
        &self.shared.topic
    }
}
