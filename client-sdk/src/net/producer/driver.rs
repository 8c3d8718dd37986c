//! The task that runs a [`ProducerCore`] on tokio. There is one per producer, and it wakes once per burst of events.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::SelectAll;
use futures::{FutureExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::access::Right;
use quorate_proto::ids::{NodeId, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use tokio::sync::{oneshot, watch, Notify};

use super::buffer::{Buffer, Exit, Full};
use super::publish_stream::{Link, LinkEvent, LinkSender, Loss};
use super::telemetry::Telemetry;
use crate::core::effect::{self, Effect, RequestTag, Transmit};
use crate::core::producer::ProducerCore;
use crate::core::receipt::{ProducerStats, Receipt};
use crate::core::record::Record;
use crate::core::routes::TopicRoutes;
use crate::net::context::ClientContext;
use crate::net::outcome::key_lookup::SendError;
use crate::net::routing::route_watch::RouteState;
use crate::net::security::needing;
use crate::net::topic_wait::Missing;
use crate::net::transport::channels::Purpose;

/// A record's outcome, as the application sees it.
pub(crate) type Outcome = Result<Receipt, SendError>;

/// Delivers a record's outcome to the application.
pub(crate) type OutcomeSender = oneshot::Sender<Outcome>;

/// A command from the producer handle to its driver. Commands are processed in order.
pub(crate) enum Command {
    /// The record has its space in this partition's share of the buffer.
    Send(Record, PartitionNo, OutcomeSender),
    Flush(oneshot::Sender<()>),
    Release(Bytes),
    ReleaseAll,
    /// The last command: fail all buffered records and report the totals.
    Close(Refusal, Option<oneshot::Sender<ProducerStats>>),
}

/// Why [`Mailbox::offer`] has not taken a record.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rejection {
    Closed,
    Full(Full),
}

/// State shared by a producer handle and its driver.
#[derive(Debug)]
pub(crate) struct Mailbox {
    inbox: Mutex<Inbox>,
    wake: Notify,
    /// Notified when a record that did not fit may fit now.
    pub(super) space: Notify,
    pub(crate) stats: Mutex<ProducerStats>,
    /// Number of records in retried batches.
    pub(crate) retries: AtomicU64,
    /// Number of those records that were sent after the old leader's release in a handoff.
    pub(crate) retries_after_handoff: AtomicU64,
}

struct Inbox {
    commands: Vec<Command>,
    buffer: Buffer,
    /// For each partition, and for records without a key: the queue of the senders that wait for space.
    waiting: BTreeMap<Option<PartitionNo>, Arc<tokio::sync::Mutex<()>>>,
    /// The driver has been notified and has not yet taken the commands.
    woken: bool,
    closed: bool,
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inbox").field("items", &self.commands.len()).field("closed", &self.closed).finish()
    }
}

impl Mailbox {
    pub(super) fn new(buffer: Buffer) -> Self {
        let inbox = Inbox { commands: Vec::new(), buffer, waiting: BTreeMap::new(), woken: false, closed: false };
        Self {
            inbox: Mutex::new(inbox),
            wake: Notify::new(),
            space: Notify::new(),
            stats: Mutex::default(),
            retries: AtomicU64::new(0),
            retries_after_handoff: AtomicU64::new(0),
        }
    }

    /// Queues a command, or returns it if the producer is closed. Wakes the driver once per burst.
    pub(crate) fn push(&self, command: Command) -> Result<(), Command> {
        let inbox = self.inbox.lock();
        if inbox.closed {
            return Err(command);
        }
        self.enqueue(inbox, command);
        Ok(())
    }

    /// Queues a record if the buffer has space for it. Otherwise returns it.
    pub(super) fn offer(
        &self,
        now: BootTime,
        record: Record,
    ) -> Result<oneshot::Receiver<Outcome>, (Record, Rejection)> {
        let bytes = record.size();
        let (sender, outcome) = oneshot::channel();
        let mut inbox = self.inbox.lock();
        if inbox.closed {
            return Err((record, Rejection::Closed));
        }
        let keyed = inbox.buffer.partition_of(&record);
        match inbox.buffer.reserve(now, keyed, bytes) {
            Ok(partition) => self.enqueue(inbox, Command::Send(record, partition, sender)),
            Err(full) => return Err((record, Rejection::Full(full))),
        }
        Ok(outcome)
    }

    /// The queue in which a sender waits with this record. Only its first sender listens to [`Self::space`].
    pub(super) fn queue_for(&self, record: &Record) -> Arc<tokio::sync::Mutex<()>> {
        let mut inbox = self.inbox.lock();
        let keyed = inbox.buffer.partition_of(record);
        Arc::clone(inbox.waiting.entry(keyed).or_default())
    }

    fn enqueue(&self, mut inbox: MutexGuard<'_, Inbox>, command: Command) {
        inbox.closed = matches!(command, Command::Close(..));
        inbox.commands.push(command);
        let wake = !std::mem::replace(&mut inbox.woken, true);
        drop(inbox);
        if wake {
            self.wake.notify_one();
        }
    }

    /// Frees the space of completed records, and wakes the senders that may fit now.
    fn release(&self, now: BootTime, completed: &mut Vec<(PartitionNo, usize, Exit)>, sticky_partition: PartitionNo) {
        let mut inbox = self.inbox.lock();
        let has_changed = inbox.buffer.set_sticky_partition(sticky_partition) || !completed.is_empty();
        for (partition, bytes, exit) in completed.drain(..) {
            inbox.buffer.release(now, partition, bytes, exit);
        }
        drop(inbox);
        if has_changed {
            self.space.notify_waiters();
        }
    }

    /// Rejects further commands and drops the queued ones.
    fn close(&self) {
        let mut inbox = self.inbox.lock();
        inbox.closed = true;
        let left = std::mem::take(&mut inbox.commands);
        drop(inbox);
        drop(left);
        self.space.notify_waiters();
    }

    fn take(&self, into: &mut Vec<Command>) {
        let mut inbox = self.inbox.lock();
        inbox.woken = false;
        std::mem::swap(&mut inbox.commands, into);
    }
}

/// Links a record to the future that awaits its outcome.
pub(crate) struct Token {
    sender: OutcomeSender,
    /// The share of the buffer that the record counts against.
    partition: PartitionNo,
    /// Number of flushes requested before the record was sent.
    generation: u64,
}

pub(crate) struct Driver {
    context: Arc<ClientContext>,
    mailbox: Arc<Mailbox>,
    routes: watch::Receiver<RouteState>,
    topic: Arc<TopicRoutes>,
    core: ProducerCore<Token>,
    links: SelectAll<Link>,
    senders: BTreeMap<NodeId, LinkSender>,
    /// Destination and send time of each attempt in flight.
    sent: BTreeMap<RequestTag, (NodeId, BootTime)>,
    /// The records of this burst whose space has yet to be freed, with their sizes.
    completed: Vec<(PartitionNo, usize, Exit)>,
    generation: u64,
    /// Number of records without an outcome, by flush generation.
    outstanding: BTreeMap<u64, u64>,
    flushes: VecDeque<(u64, oneshot::Sender<()>)>,
    /// Number of records without an outcome when the producer stopped.
    abandoned: u32,
    /// The topic has left the routes, and the observers are being asked why.
    missing: Option<BoxFuture<'static, Missing>>,
    /// The topic is gone, access is denied or the client is too old, so all further records fail.
    has_failed: bool,
    telemetry: Telemetry,
}

impl Drop for Driver {
    /// Also runs if the runtime shuts down or the task panics. Senders would otherwise wait forever.
    fn drop(&mut self) {
        self.mailbox.close();
    }
}

impl Driver {
    pub(crate) fn new(
        context: Arc<ClientContext>,
        mailbox: Arc<Mailbox>,
        topic: Arc<TopicRoutes>,
        core: ProducerCore<Token>,
    ) -> Self {
        let mut routes = context.routes.clone();
        routes.mark_changed();
        let telemetry = Telemetry::new(&topic.name);
        Self {
            context,
            mailbox,
            routes,
            topic,
            core,
            links: SelectAll::new(),
            senders: BTreeMap::new(),
            sent: BTreeMap::new(),
            completed: Vec::new(),
            generation: 0,
            outstanding: BTreeMap::new(),
            flushes: VecDeque::new(),
            abandoned: 0,
            missing: None,
            has_failed: false,
            telemetry,
        }
    }

    /// Runs until the producer is closed or dropped.
    pub(crate) async fn run(mut self) {
        let mut commands = Vec::new();
        let mut effects = Vec::new();
        let timer = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(timer);
        let mut armed: Option<BootTime> = None;
        loop {
            let due = self.core.next_deadline();
            if due != armed {
                if let Some(at) = due {
                    timer.as_mut().reset(self.context.instant(at).into());
                }
                armed = due;
            }
            tokio::select! {
                () = self.mailbox.wake.notified() => {}
                Some(event) = self.links.next(), if !self.links.is_empty() => self.on_link(event, &mut effects),
                Ok(()) = self.routes.changed() => self.on_routes(&mut effects),
                Some(why) = OptionFuture::from(self.missing.as_mut()) => self.on_missing(why, &mut effects),
                () = &mut timer, if armed.is_some() => armed = None,
            }
            // Process all other ready events in the same burst.
            while let Some(Some(event)) = self.links.next().now_or_never() {
                self.on_link(event, &mut effects);
            }
            self.mailbox.take(&mut commands);
            let mut ended = None;
            for command in commands.drain(..) {
                self.on_command(command, &mut ended, &mut effects);
            }
            self.core.poll(self.context.now(), &mut effects);
            self.execute(&mut effects);
            if let Some(report) = ended {
                self.finish(report);
                return;
            }
        }
    }

    fn on_command(
        &mut self,
        command: Command,
        ended: &mut Option<Option<oneshot::Sender<ProducerStats>>>,
        effects: &mut Vec<Effect<Token>>,
    ) {
        match command {
            Command::Send(record, partition, sender) => {
                let token = Token { sender, partition, generation: self.generation };
                *self.outstanding.entry(self.generation).or_default() += 1;
                if let Err(refused) = self.core.send_preferring(partition, self.context.now(), record, token, effects) {
                    // The handle has checked capacity and size, so the core must have been aborted.
                    let outcome = Err(crate::core::SendError::refused(refused.refusal));
                    self.complete(refused.token, refused.record.size(), outcome);
                }
            }
            Command::Flush(done) => {
                self.flushes.push_back((self.generation, done));
                self.generation += 1;
            }
            Command::Release(key) => self.core.release_key(&key),
            Command::ReleaseAll => self.core.release_all(),
            Command::Close(why, report) => {
                self.abandoned = self.core.buffered_records();
                self.core.abort(why, effects);
                *ended = Some(report);
            }
        }
    }

    fn on_link(&mut self, event: LinkEvent, effects: &mut Vec<Effect<Token>>) {
        let now = self.context.now();
        match event {
            LinkEvent::Up(node) => {
                tracing::debug!(%node, "connected");
                self.core.on_link_up(node);
            }
            LinkEvent::Lost(node, Loss { why, denial }) => {
                tracing::debug!(%node, %why, "connection lost");
                self.senders.remove(&node);
                self.sent.retain(|_, (to, _)| *to != node);
                self.telemetry.connections_lost.increment(1);
                // The batches in flight may have been appended before the denial, so they become unresolved.
                denial.into_iter().for_each(|denial| self.fail(denial, effects));
                self.core.on_link_lost(now, node, &why, effects);
            }
            LinkEvent::Response(node, response) => {
                let tag = RequestTag(response.tag);
                if let Some((_, sent)) = self.sent.remove(&tag) {
                    self.telemetry.batch_latency.record(now.since(sent).as_secs_f64());
                }
                match response.result {
                    Some(v1::publish_response::Result::Receipt(receipt)) => {
                        self.core.on_response(now, node, tag, Ok(receipt), effects);
                    }
                    Some(v1::publish_response::Result::Error(error)) => {
                        let mut refusal = Refusal::from(error);
                        if refusal.reason == Reason::Unauthenticated {
                            // The node is about to end the stream. Its end shows whether there is a new token.
                            refusal.reason = Reason::Busy;
                        }
                        tracing::debug!(%node, %tag, %refusal, leader = ?refusal.leader, "batch refused");
                        self.telemetry.refusals.increment(1);
                        self.core.on_response(now, node, tag, Err(refusal), effects);
                    }
                    Some(v1::publish_response::Result::GoingAway(_)) => self.core.on_going_away(now, node),
                    None => tracing::warn!(%node, %tag, "ignored a response without a result"),
                }
            }
        }
    }

    fn on_routes(&mut self, effects: &mut Vec<Effect<Token>>) {
        let state = self.routes.borrow_and_update().clone();
        self.core.on_routes_live(state.connected_observers > 0);
        if let Some(refusal) = state.version_refusal() {
            self.fail(refusal.clone(), effects);
        }
        match state.table.topics.get(&self.topic.id) {
            Some(topic) if *topic != self.topic => {
                tracing::debug!(partitions = ?topic.partitions, "new routes");
                self.topic = Arc::clone(topic);
                self.core.on_routes(Arc::clone(topic), effects);
            }
            Some(_) => {}
            None if self.has_failed || self.missing.is_some() => {}
            None => {
                let mut asking = Arc::clone(&self.context).why_missing(Arc::clone(&self.topic)).boxed();
                match (&mut asking).now_or_never() {
                    Some(why) => self.on_missing(why, effects),
                    None => self.missing = Some(asking),
                }
            }
        }
    }

    fn on_missing(&mut self, why: Missing, effects: &mut Vec<Effect<Token>>) {
        self.missing = None;
        match why {
            Missing::Deleted => {
                let action = "use another topic, or create a new producer if the topic was re-created";
                self.fail(
                    Refusal::new(Reason::UnknownTopic, "the topic was deleted", &*self.topic.name, action),
                    effects,
                );
            }
            Missing::Denied(refusal) => self.fail(needing(Right::Publish, refusal), effects),
            Missing::Temporarily => {}
        }
    }

    /// Fails the buffered records and all later ones. The first cause is kept.
    fn fail(&mut self, cause: Refusal, effects: &mut Vec<Effect<Token>>) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.core.abort(cause, effects);
        }
    }

    fn execute(&mut self, effects: &mut Vec<Effect<Token>>) {
        for effect in effects.drain(..) {
            match effect {
                Effect::Connect { node } => self.connect(node),
                Effect::Transmit(batch) => self.transmit(batch),
                Effect::Complete { token, size, outcome } => self.complete(token, size as usize, outcome),
                Effect::Stall(incident) => self.telemetry.log_stall(&incident),
            }
        }
        if !self.completed.is_empty() {
            let totals = self.core.stats();
            self.telemetry.record_stats(&totals);
            *self.mailbox.stats.lock() = totals;
        }
        self.mailbox.release(self.context.now(), &mut self.completed, self.core.sticky_partition());
        self.finish_flushes();
        self.telemetry.buffered.set(self.core.buffered_bytes() as f64);
    }

    fn connect(&mut self, node: NodeId) {
        let table = self.context.table();
        let address = table.nodes.get(&node).map(|info| info.address.clone()).unwrap_or_default();
        let log = if address.is_empty() {
            Err("the routes have no address for this node".to_owned())
        } else {
            self.context.channels.log(Purpose::Publish, &address)
        };
        let (link, sender) = Link::open(node, address, log);
        self.senders.insert(node, sender);
        self.links.push(link);
    }

    fn transmit(&mut self, batch: Transmit) {
        let Some(sender) = self.senders.get(&batch.node) else { return };
        self.telemetry.batches.increment(1);
        if batch.is_retry {
            self.telemetry.retries.increment(1);
            self.mailbox.retries.fetch_add(u64::from(batch.record_count), Ordering::Relaxed);
            let late = if batch.sent_after_release { batch.record_count } else { 0 };
            self.mailbox.retries_after_handoff.fetch_add(u64::from(late), Ordering::Relaxed);
        }
        self.sent.insert(batch.tag, (batch.node, self.context.now()));
        let request = v1::PublishRequest {
            tag: batch.tag.0,
            partition: Some(v1::Partition {
                topic: batch.topic.to_string(),
                partition: batch.partition.get(),
                raft_group_id: batch.group.get(),
            }),
            deadline_ms: u32::try_from(batch.timeout.as_millis()).unwrap_or(u32::MAX).max(1),
            cluster_id: self.context.table().cluster.to_string(),
            client_id: self.context.client_id.clone(),
            payload: Some(v1::publish_request::Payload::Batch(batch.batch)),
        };
        // A closed link reports its loss in a separate event.
        let _ = sender.send(request);
    }

    fn complete(&mut self, token: Token, size: usize, outcome: effect::DeliveryResult) {
        // These refusals of single records come with a receipt for their batch.
        let is_answered = outcome.as_ref().err().is_none_or(|error| {
            matches!(error.reason(), Reason::KeyConflict | Reason::KeyVoid | Reason::KeyTooOld | Reason::Expired)
        });
        self.completed.push((token.partition, size, if is_answered { Exit::Answered } else { Exit::Abandoned }));
        if let Some(count) = self.outstanding.get_mut(&token.generation) {
            *count -= 1;
            if *count == 0 {
                self.outstanding.remove(&token.generation);
            }
        }
        let outcome = outcome.map_err(|error| SendError::new(error, &self.context, &self.topic));
        // The application may have dropped the future.
        let _ = token.sender.send(outcome);
    }

    fn finish_flushes(&mut self) {
        let open = self.outstanding.first_key_value().map_or(u64::MAX, |(generation, _)| *generation);
        while self.flushes.front().is_some_and(|(generation, _)| *generation < open) {
            if let Some((_, done)) = self.flushes.pop_front() {
                let _ = done.send(());
            }
        }
    }

    fn finish(mut self, report: Option<oneshot::Sender<ProducerStats>>) {
        self.finish_flushes();
        let totals = self.core.stats();
        *self.mailbox.stats.lock() = totals;
        if self.abandoned > 0 {
            let (topic, records) = (&self.topic.name, self.abandoned);
            tracing::warn!(%topic, records, "producer stopped; abandoning its buffered records");
        }
        if let Some(report) = report {
            let _ = report.send(totals);
        }
    }
}
