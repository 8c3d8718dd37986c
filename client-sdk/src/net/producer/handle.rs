//! [`Producer`], its builder and [`DeliveryFuture`]: the application's handles to the driver task.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use quorate_proto::access::Right;
use quorate_proto::batch::{BatchOptions, ClientTime, Codec};
use quorate_proto::hash::PayloadHash;
use quorate_proto::ids::{PartitionNo, ProducerEpoch, ProducerId, Sequence};
use quorate_proto::limits::{CLOCK_JUMP_THRESHOLD, NAME_MAX};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use tokio::sync::oneshot;

use super::buffer::{Buffer, Full};
use super::driver::{Command, Driver, Mailbox, Outcome, Rejection};
use super::resume::{take_over, ResumePoint, TopicTakeover};
use crate::core::config::{OnGap, OnRefusal, ProducerConfig};
use crate::core::error;
use crate::core::key_outcome::KeyOutcome;
use crate::core::producer::ProducerCore;
use crate::core::receipt::{ProducerStats, Receipt};
use crate::core::record::Record;
use crate::core::takeover::ProducerIdentity;
use crate::net::context::ClientContext;
use crate::net::outcome::key_lookup::{KeyLookup, SendError};
use crate::net::security::needing;

/// Configures a [`Producer`]. Created by [`crate::Client::producer`].
#[derive(Clone, Debug)]
pub struct ProducerBuilder {
    context: Arc<ClientContext>,
    topic: String,
    config: ProducerConfig,
    name: Option<String>,
    on_gap: Option<OnGap>,
    codec: Codec,
}

impl ProducerBuilder {
    pub(crate) fn new(context: Arc<ClientContext>, topic: String) -> Self {
        Self { context, topic, config: ProducerConfig::default(), name: None, on_gap: None, codec: Codec::None }
    }

    /// Gives the producer a stable name, similar to Kafka's `transactional.id`, so that a restarted application can
    /// continue where it stopped ([`Producer::resume`]). Only the newest process with the name can publish. Records of
    /// older ones fail with `PRODUCER_FENCED`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the name is empty or longer than 256 bytes.
    pub fn name(mut self, name: impl Into<String>) -> Result<Self, Refusal> {
        let name = name.into();
        if name.is_empty() || name.len() > NAME_MAX {
            let what = format!("a producer name must be 1 to {NAME_MAX} bytes long, not {}", name.len());
            return Err(Refusal::new(Reason::InvalidArgument, what, self.topic, "choose another name"));
        }
        self.name = Some(name);
        Ok(self)
    }

    /// Sets the maximum time from `send` to a record's outcome, including retries. Default 15 s; range 10 ms to 5 min.
    #[must_use]
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.config.delivery_timeout = timeout;
        self
    }

    /// Sets the maximum number of records that are queued or in flight. Default 65 536.
    #[must_use]
    pub fn max_buffered_records(mut self, records: u32) -> Self {
        self.config.max_buffered_records = records;
        self
    }

    /// Sets the maximum total size of the records that are queued or in flight. Default 32 MiB; range 1.25 MiB to
    /// 1 GiB.
    #[must_use]
    pub fn max_buffered_bytes(mut self, bytes: u32) -> Self {
        self.config.max_buffered_bytes = bytes;
        self
    }

    /// Sets how long a partition may leave records unacknowledged before [`Producer::send`] stops waiting for its share
    /// of the buffer. Default 3 s. With `Duration::MAX`, `send` always waits.
    #[must_use]
    pub fn stuck_after(mut self, silence: Duration) -> Self {
        self.config.stuck_after = silence;
        self
    }

    /// Sets what happens to later records after one is abandoned. Default [`OnGap::HaltKey`]. A named producer must use
    /// [`OnGap::HaltProducer`], because it resumes after its last record and would otherwise skip the gap.
    #[must_use]
    pub fn on_gap(mut self, policy: OnGap) -> Self {
        self.on_gap = Some(policy);
        self
    }

    /// Sets what happens to later records after the partition refuses a single one. Default [`OnRefusal::Continue`].
    #[must_use]
    pub fn on_refusal(mut self, policy: OnRefusal) -> Self {
        self.config.on_refusal = policy;
        self
    }

    /// Sets the maximum size of a batch. Default 256 KiB; range 1 KiB to 1 MiB.
    #[must_use]
    pub fn batch_bytes(mut self, bytes: u32) -> Self {
        self.config.batch_bytes = bytes;
        self
    }

    /// Sets the maximum number of unanswered batches per partition. Default 4; range 1 to 32.
    #[must_use]
    pub fn max_in_flight_batches(mut self, batches: u8) -> Self {
        self.config.max_in_flight_batches = batches;
        self
    }

    /// Sets the compression codec for batches. Default: no compression.
    #[must_use]
    pub fn compression(mut self, codec: Codec) -> Self {
        self.codec = codec;
        self
    }

    /// Waits for the topic's routes (at most 5 s) and starts the producer. An unnamed producer gets a new producer ID
    /// (protocol I1). A named one first fences its earlier sessions in every partition, within the delivery timeout.
    ///
    /// Cancellation: safe, but earlier sessions may already be fenced.
    ///
    /// # Errors
    /// - `UNKNOWN_TOPIC`.
    /// - `INVALID_ARGUMENT`: a setting is out of range, or a named producer has another [`Self::on_gap`] policy. Or
    ///   [`OnRefusal::HaltKey`] is combined with a name or with [`OnGap::Continue`].
    /// - `PRODUCER_FENCED`: a newer process has taken over the name.
    /// - For a named producer, the latest refusal from a partition that has no leader.
    pub async fn build(mut self) -> Result<Producer, Refusal> {
        self.config.on_gap = match (&self.name, self.on_gap) {
            (None, chosen) => chosen.unwrap_or(self.config.on_gap),
            (Some(_), None | Some(OnGap::HaltProducer)) => OnGap::HaltProducer,
            (Some(name), Some(other)) => {
                let what = format!("a named producer must halt when a record is abandoned, but {other:?} was set");
                let action = "remove either `on_gap` or the name";
                return Err(Refusal::new(Reason::InvalidArgument, what, format!("producer {name}"), action));
            }
        };
        // A named producer would skip the halted records when it resumes. An abandoned record may have been refused.
        let lets_records_pass = self.name.is_some() || self.config.on_gap == OnGap::Continue;
        if self.config.on_refusal == OnRefusal::HaltKey && lets_records_pass {
            let what = "`OnRefusal::HaltKey` cannot be combined with a name or with `OnGap::Continue`";
            return Err(Refusal::new(Reason::InvalidArgument, what, self.topic, "remove one of the settings"));
        }
        self.config.validate()?;
        let topic = self.context.topic(&self.topic).await.map_err(|refusal| needing(Right::Publish, refusal))?;
        let (identity, takeover) = match &self.name {
            Some(name) => {
                let (identity, takeover) = take_over(&self.context, &topic, name, self.config.delivery_timeout).await?;
                (identity, Some(takeover))
            }
            None => (ProducerIdentity::from(ProducerId(rand::random())), None),
        };
        let options = BatchOptions { codec: self.codec, ..BatchOptions::default() };
        let core = ProducerCore::new(self.config.clone(), options, Arc::clone(&topic), identity, rand::random());
        let mailbox = Arc::new(Mailbox::new(Buffer::new(self.config, Arc::clone(&topic), core.sticky_partition())));
        let name = Arc::clone(&topic.name);
        let driver = Driver::new(Arc::clone(&self.context), Arc::clone(&mailbox), topic, core);
        tokio::spawn(driver.run());
        Ok(Producer { mailbox, topic: name, id: identity.id(), takeover, context: self.context, warned: Once::new() })
    }
}

/// The error of [`Producer::try_send`]. It returns the record to the caller.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TrySendError {
    /// The record, unchanged.
    pub record: Record,
    /// `BUSY` (the partition's share of the buffer is full), `TOO_LARGE`, or `INVALID_ARGUMENT` (for example, the
    /// producer is closed).
    pub refusal: Refusal,
}

/// An idempotent producer for one topic. It batches and pipelines records, and retries across failovers without
/// duplicating or reordering them within a partition. Share it by reference or in an `Arc`.
///
/// Dropping it without [`Producer::close`] abandons all buffered records and logs their number.
#[derive(Debug)]
pub struct Producer {
    mailbox: Arc<Mailbox>,
    topic: Arc<str>,
    id: ProducerId,
    /// The takeover results, if the producer is named.
    takeover: Option<TopicTakeover>,
    context: Arc<ClientContext>,
    pub(crate) warned: Once,
}

/// Returns this host's wall-clock time in microseconds since the Unix epoch.
fn wall_micros() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
}

impl Producer {
    /// Returns the producer ID.
    #[must_use]
    pub fn id(&self) -> ProducerId {
        self.id
    }

    /// Returns what earlier sessions of a named producer committed. They were fenced when this producer was built, so
    /// the result is final.
    ///
    /// ```no_run
    /// # use quorate_client::{Client, Record};
    /// # async fn run(client: Client, orders: Vec<(String, String)>) -> Result<(), Box<dyn std::error::Error>> {
    /// let producer = client.producer("orders").name("gw-3")?.build().await?;
    /// let before = producer.resume().await?;
    /// let mut pending = Vec::new();
    /// for (line, (account, order)) in (1..).zip(orders) {
    ///     let record = Record::new(order).key(account).position(line);
    ///     if !before.contains(&record)? {
    ///         pending.push(producer.send(record).await?);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// An application that exits on any error and restarts this way publishes each record exactly once. It needs no
    /// idempotency keys and no local state. The restart also settles records whose outcome was unknown.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the producer has no name, or the error from reading the last records. On a secure
    /// cluster, that needs `consume` on the topic.
    pub async fn resume(&self) -> Result<ResumePoint, Refusal> {
        match &self.takeover {
            Some(takeover) => takeover.resume(&self.context).await,
            None => {
                let (what, action) = ("only a named producer can resume", "set a name on the builder");
                Err(Refusal::new(Reason::InvalidArgument, what, &*self.topic, action))
            }
        }
    }

    /// Returns the number of record retries so far, caused by refusals, lost connections or unplanned leader changes.
    #[must_use]
    pub fn retries(&self) -> u64 {
        self.mailbox.retries.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Returns how many of the [`Self::retries`] were for records sent after the release in a planned handoff: to the
    /// old leader, which redirected them, or to its successor before it could serve. A handoff causes no other retries
    /// (protocol H1).
    #[must_use]
    pub fn retries_after_handoff(&self) -> u64 {
        self.mailbox.retries_after_handoff.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Buffers a record and returns a future for its outcome. Waits while the partition's share of the buffer is full,
    /// which provides backpressure. Records from one task enter each partition in the order in which their `send` calls
    /// completed.
    ///
    /// Cancellation: if the future is dropped before it completes, the record is not sent.
    ///
    /// # Errors
    /// Only definite errors, which do not halt the record's key:
    /// - `BUSY` if the share is full, and the partition is stuck ([`ProducerBuilder::stuck_after`]) while another one is
    ///   not. The caller can go on with other keys. To keep the order, it must send this record before later ones with
    ///   its key. This never happens to a record without a key, or with [`OnGap::HaltProducer`].
    /// - `TOO_LARGE`.
    /// - `INVALID_ARGUMENT` if the idempotency key is empty or the producer is closed.
    pub async fn send(&self, record: Record) -> Result<DeliveryFuture, SendError> {
        self.check(&record).map_err(SendError::refused)?;
        // A task that only sends must still yield now and then.
        tokio::task::consume_budget().await;
        let (mut record, _) = match self.offer(record) {
            Ok(delivery) => return Ok(delivery),
            Err(rejected) => rejected,
        };
        let queue = self.mailbox.queue_for(&record);
        let _first = queue.lock().await;
        loop {
            // Register before trying, so that no freed space is missed.
            let space = self.mailbox.space.notified();
            let rejection;
            (record, rejection) = match self.offer(record) {
                Ok(delivery) => return Ok(delivery),
                Err(rejected) => rejected,
            };
            match rejection {
                Rejection::Full(Full::Wait(None)) => space.await,
                Rejection::Full(Full::Wait(Some(until))) => {
                    // Either way, the next attempt decides.
                    let _ = tokio::time::timeout_at(self.context.instant(until).into(), space).await;
                }
                _ => return Err(SendError::refused(self.refusal(rejection))),
            }
        }
    }

    /// Like [`Self::send`], but never waits: it fails with `BUSY` whenever the partition's share of the buffer is full.
    ///
    /// # Errors
    /// [`TrySendError`], which contains the record.
    pub fn try_send(&self, record: Record) -> Result<DeliveryFuture, TrySendError> {
        if let Err(refusal) = self.check(&record) {
            return Err(TrySendError { record, refusal });
        }
        self.offer(record).map_err(|(record, rejection)| TrySendError { record, refusal: self.refusal(rejection) })
    }

    fn check(&self, record: &Record) -> Result<(), Refusal> {
        record.content.check().map_err(|bad| bad.refusal(&*self.topic))?;
        if record.content.idempotency_key.as_ref().is_some_and(bytes::Bytes::is_empty) {
            let action = "use a non-empty idempotency key, or do not set one";
            return Err(Refusal::new(Reason::InvalidArgument, "the idempotency key is empty", &*self.topic, action));
        }
        self.warn_if_future(record.content.key_created_at);
        Ok(())
    }

    /// Buffers the record, or returns it unchanged.
    fn offer(&self, mut record: Record) -> Result<DeliveryFuture, (Record, Rejection)> {
        let given = record.content.timestamp;
        if given == ClientTime::NONE {
            record.content.timestamp = ClientTime(wall_micros());
        }
        let offered = self.mailbox.offer(self.context.now(), record);
        offered.map(|outcome| DeliveryFuture { outcome }).map_err(|(mut record, rejection)| {
            record.content.timestamp = given;
            (record, rejection)
        })
    }

    /// Warns once. The record is still sent, because this host's clock may be the wrong one (W5).
    fn warn_if_future(&self, created_at: LogTime) {
        if created_at == LogTime::ZERO {
            return;
        }
        let ahead = created_at.since(LogTime(wall_micros()));
        if ahead > CLOCK_JUMP_THRESHOLD {
            self.warned.call_once(|| {
                let what = "`key_created_at` is in the future, so a late retry may not be detected as a duplicate";
                tracing::warn!(topic = %self.topic, ?ahead, "{what}; check clocks and time zones");
            });
        }
    }

    fn refusal(&self, rejection: Rejection) -> Refusal {
        match rejection {
            Rejection::Closed => {
                Refusal::new(Reason::InvalidArgument, "the producer is closed", &*self.topic, "create a new producer")
            }
            Rejection::Full(Full::Wait(_)) => {
                let action = "retry when buffered records have completed, or use `send`, which waits";
                Refusal::new(Reason::Busy, "the producer's buffer is full", &*self.topic, action)
            }
            Rejection::Full(Full::Stuck(partition)) => Refusal::new(
                Reason::Busy,
                "not sent, because the partition acknowledges nothing and its share of the producer's buffer is full",
                format!("{}/{}", self.topic, partition.get()),
                "go on with other keys, and send this record again before later ones with its key; see `quorate why`",
            ),
        }
    }

    /// Waits until every record sent before this call has an outcome. Returns false if the timeout expires first.
    ///
    /// Cancellation: safe, nothing is lost.
    pub async fn flush(&self, timeout: Duration) -> bool {
        let (done, waiting) = oneshot::channel();
        if self.mailbox.push(Command::Flush(done)).is_err() {
            return true;
        }
        matches!(tokio::time::timeout(timeout, waiting).await, Ok(Ok(())))
    }

    /// Looks up the outcome of any producer's record in this topic by its idempotency key, without changing anything.
    /// [`crate::Client::key_lookup`] offers more options.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// As [`KeyLookup::outcome`].
    pub async fn outcome(&self, record_key: Option<Bytes>, key: impl Into<Bytes>) -> Result<KeyOutcome, Refusal> {
        self.key_lookup(record_key, key.into()).outcome().await
    }

    /// Makes the outcome of a record in this topic final: it is committed, or its idempotency key is voided.
    ///
    /// Cancellation: safe. The next call reports what was decided.
    ///
    /// # Errors
    /// As [`KeyLookup::resolve`].
    pub async fn resolve(&self, record_key: Option<Bytes>, key: impl Into<Bytes>) -> Result<KeyOutcome, Refusal> {
        self.key_lookup(record_key, key.into()).resolve().await
    }

    fn key_lookup(&self, record_key: Option<Bytes>, key: Bytes) -> KeyLookup {
        let lookup = KeyLookup::new(Arc::clone(&self.context), self.topic.to_string(), key);
        match record_key {
            Some(key) => lookup.record_key(key),
            None => lookup,
        }
    }

    /// Accepts records with this record key again after a gap or a refusal ([`OnGap::HaltKey`],
    /// [`OnRefusal::HaltKey`]).
    pub fn release_key(&self, key: &Bytes) {
        // A closed producer sends nothing, so there is nothing to release.
        let _ = self.mailbox.push(Command::Release(key.clone()));
    }

    /// Accepts all records again after a gap.
    pub fn release_all(&self) {
        let _ = self.mailbox.push(Command::ReleaseAll);
    }

    /// Returns the outcome counts so far.
    #[must_use]
    pub fn stats(&self) -> ProducerStats {
        *self.mailbox.stats.lock()
    }

    /// Flushes for at most `timeout`, abandons the remaining records and returns the final counts. The
    /// [`DeliveryFuture`] of an abandoned record completes as refused or unresolved.
    ///
    /// Cancellation: abandons the remaining records immediately, like dropping the producer.
    pub async fn close(self, timeout: Duration) -> ProducerStats {
        self.flush(timeout).await;
        let (report, reported) = oneshot::channel();
        let what = format!("the producer was closed, and the record did not complete within {timeout:?}");
        let cause = Refusal::new(Reason::Deadline, what, &*self.topic, "close with a longer timeout");
        // The mailbox is still open: only `close` and `drop` end the producer, and both own it.
        let _ = self.mailbox.push(Command::Close(cause, Some(report)));
        match reported.await {
            Ok(report) => report,
            Err(_) => self.stats(),
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let what = "the producer was dropped before the record completed";
        let cause = Refusal::new(Reason::Deadline, what, &*self.topic, "close the producer before dropping it");
        // After `close` the driver is gone already.
        let _ = self.mailbox.push(Command::Close(cause, None));
    }
}

/// A future for the outcome of one record. Dropping it does not cancel the send.
#[derive(Debug)]
#[must_use = "await this to learn whether the record was committed"]
pub struct DeliveryFuture {
    outcome: oneshot::Receiver<Outcome>,
}

impl DeliveryFuture {
    /// Blocks the thread until the outcome is known. Panics if called inside an async runtime.
    ///
    /// # Errors
    /// [`SendError`], as when awaiting the future.
    pub fn wait(self) -> Result<Receipt, SendError> {
        self.outcome.blocking_recv().unwrap_or_else(|_| Err(abandoned()))
    }
}

impl Future for DeliveryFuture {
    type Output = Result<Receipt, SendError>;

    /// Cancellation: safe. The record is still delivered.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // Once a task has used up tokio's budget, a set of these futures would poll all its finished members in vain,
        // again and again, and could overlook the oldest for seconds. Sending uses the budget, so the task still yields.
        let outcome = std::pin::pin!(tokio::task::unconstrained(&mut self.outcome));
        outcome.poll(context).map(|outcome| outcome.unwrap_or_else(|_| Err(abandoned())))
    }
}

/// Builds the error for a record whose runtime was shut down before the producer.
fn abandoned() -> SendError {
    let what = "the client's runtime was shut down while the record was in flight";
    let refusal = Refusal::new(Reason::Unreachable, what, "", "close the producer before shutting down its runtime");
    let record = error::Unresolved {
        refusal: refusal.with_unknown_outcome(),
        partition: PartitionNo::ZERO,
        producer: ProducerId::NONE,
        epoch: ProducerEpoch::ZERO,
        sequence: Sequence::ZERO,
        idempotency_key: None,
        key_created_at: LogTime::ZERO,
        enqueued_at: BootTime::ZERO,
        min_offset: None,
        named: false,
        payload_hash: PayloadHash::NONE,
    };
    SendError::Unresolved(Arc::new(record.into()))
}
