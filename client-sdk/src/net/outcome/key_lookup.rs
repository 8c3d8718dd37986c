//! Looks up or resolves the outcome of a record by its idempotency key (protocol I8).

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::access::Right;
use quorate_proto::ids::PartitionNo;
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1;
use tokio::time::Instant;

use super::log_scan::LogScan;
use crate::core::error;
use crate::core::key_outcome::KeyOutcome;
use crate::core::routes::TopicRoutes;
use crate::net::context::ClientContext;
use crate::net::leader_client::{deadline_after, CallError, LeaderClient};
use crate::net::security::needing;
use crate::net::trace::{trace, KeyTrace};

/// Default timeout of a lookup.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// A query for the record with a given idempotency key. Created by [`crate::Client::key_lookup`].
///
/// [`Self::outcome`] and [`Self::resolve`] follow the leader through failovers. Both can be retried or cancelled at any
/// time.
#[derive(Clone, Debug)]
pub struct KeyLookup {
    context: Arc<ClientContext>,
    topic: String,
    /// The topic that the record was sent to, if known. A re-created topic with the same name must not be queried.
    sent_to: Option<Arc<TopicRoutes>>,
    key: Bytes,
    record_key: Option<Bytes>,
    partition: Option<PartitionNo>,
    key_creation: KeyCreation,
    timeout: Duration,
}

/// When the key was created. The earlier of the two times is used, because the application's clock may be ahead.
#[derive(Clone, Copy, Debug, Default)]
struct KeyCreation {
    /// The time given by the application; zero if none.
    declared: LogTime,
    /// A time on the client's monotonic clock before the record was first sent, if known.
    enqueued_at: Option<BootTime>,
}

impl KeyLookup {
    pub(crate) fn new(context: Arc<ClientContext>, topic: String, key: Bytes) -> Self {
        let created_at = KeyCreation::default();
        Self {
            context,
            topic,
            sent_to: None,
            key,
            record_key: None,
            partition: None,
            key_creation: created_at,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Sets the record key, which determines the partition. If the record had a key and it is not set here, the lookup
    /// may query the wrong partition.
    #[must_use]
    pub fn record_key(mut self, key: impl Into<Bytes>) -> Self {
        self.record_key = Some(key.into());
        self
    }

    /// Queries this partition, regardless of the keys.
    #[must_use]
    pub fn partition(mut self, partition: PartitionNo) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets when the idempotency key was created, or any time before the record was first sent. A partition that has
    /// evicted keys or lost records needs this to tell whether the key can be among them. A time more than 5 minutes in
    /// the future is ignored.
    #[must_use]
    pub fn created_at(mut self, at: LogTime) -> Self {
        self.key_creation.declared = at;
        self
    }

    /// Sets the timeout, including the wait for a leader. Default 15 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Looks up the record's outcome. This is a linearizable read and changes nothing. A timeout gives
    /// [`KeyOutcome::Indeterminate`].
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INVALID_ARGUMENT`, or another permanent refusal.
    pub async fn outcome(&self) -> Result<KeyOutcome, Refusal> {
        self.outcome_from(&mut self.leader_client().await?, deadline_after(self.timeout)).await
    }

    /// Looks up the record as [`Self::outcome`] does, and traces it if it is committed.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// As [`Self::outcome`] and [`crate::Client::trace`].
    pub async fn trace(&self) -> Result<KeyTrace, Refusal> {
        let mut leader = self.leader_client().await?;
        let deadline = deadline_after(self.timeout);
        match self.outcome_from(&mut leader, deadline).await? {
            KeyOutcome::Committed { offset, .. } => {
                let left = deadline.saturating_duration_since(Instant::now());
                Ok(KeyTrace::Found(Box::new(trace(&mut leader, offset, left).await?)))
            }
            outcome => Ok(KeyTrace::NotFound(outcome)),
        }
    }

    async fn outcome_from(&self, leader: &mut LeaderClient, deadline: Instant) -> Result<KeyOutcome, Refusal> {
        let response = match self.key_creation(leader, deadline).await {
            Ok(created_at) => self.query(leader, created_at, deadline).await,
            Err(why) => Err(why),
        };
        into_outcome(leader.partition, response)
    }

    async fn query(
        &self,
        leader: &mut LeaderClient,
        created_at: LogTime,
        deadline: Instant,
    ) -> Result<v1::OutcomeResponse, CallError> {
        let request = v1::OutcomeRequest {
            partition: None,
            idempotency_key: self.key.clone(),
            key_created_at_us: created_at.0,
            cluster_id: leader.cluster_id(),
        };
        let response = leader.call(deadline.saturating_duration_since(Instant::now()), |mut log, partition| {
            let request = v1::OutcomeRequest { partition: Some(partition), ..request.clone() };
            async move { log.outcome(request).await }
        });
        response.await
    }

    /// Returns a lower bound for the key's creation time, in cluster time. It must not be too late: a partition that
    /// has evicted a copy would then treat the key as inside its window.
    ///
    /// The bound is the leader's current time, minus the locally elapsed time, minus the largest undetected clock jump
    /// (W5). The local wall-clock time is used if it is earlier, because a paused host may not count the pause.
    async fn key_creation(&self, leader: &mut LeaderClient, deadline: Instant) -> Result<LogTime, CallError> {
        let KeyCreation { declared: at, enqueued_at: Some(since) } = self.key_creation else {
            return Ok(self.key_creation.declared);
        };
        let now = self.query(leader, LogTime::ZERO, deadline).await?.as_of_us;
        let passed = self.context.now().since(since) + CLOCK_JUMP_THRESHOLD;
        let created_at = LogTime(now.saturating_sub(i64::try_from(passed.as_micros()).unwrap_or(i64::MAX)).max(0));
        let created_at = created_at.min(self.context.wall_time_at(since));
        Ok(if at == LogTime::ZERO { created_at } else { created_at.min(at) })
    }

    /// Makes the record's outcome final. If the record is not committed, its key is voided and late copies are refused
    /// with `KEY_VOID`. Never returns [`KeyOutcome::NotSeenYet`].
    ///
    /// Cancellation: safe. The key may still have been voided; the next call reports that.
    ///
    /// # Errors
    /// As [`Self::outcome`].
    pub async fn resolve(&self) -> Result<KeyOutcome, Refusal> {
        let (response, partition) = self.send_resolve().await?;
        into_outcome(partition, response)
    }

    async fn send_resolve(&self) -> Result<(Result<v1::OutcomeResponse, CallError>, PartitionNo), Refusal> {
        let mut leader = self.leader_client().await?;
        let deadline = deadline_after(self.timeout);
        let created_at = match self.key_creation(&mut leader, deadline).await {
            Ok(created_at) => created_at,
            Err(why) => return Ok((Err(why), leader.partition)),
        };
        let request = v1::ResolveRequest {
            partition: None,
            idempotency_key: self.key.clone(),
            key_created_at_us: created_at.0,
            cluster_id: leader.cluster_id(),
            deadline_ms: 0,
            client_id: self.context.client_id.clone(),
        };
        let response = leader.call(deadline.saturating_duration_since(Instant::now()), |mut log, partition| {
            let left = deadline.saturating_duration_since(Instant::now()).as_millis();
            let deadline_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
            let request = v1::ResolveRequest { partition: Some(partition), deadline_ms, ..request.clone() };
            async move { log.resolve(request).await }
        });
        let response = response.await;
        Ok((response, leader.partition))
    }

    /// Runs [`Self::outcome`] concurrently on all other partitions of the topic. Use it if the record key is unknown.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// As [`Self::outcome`].
    pub async fn outcome_in_other_partitions(&self) -> Result<Vec<KeyOutcome>, Refusal> {
        let lookups = self.other_partitions().await?.into_iter().map(|lookup| async move { lookup.outcome().await });
        futures::future::try_join_all(lookups).await
    }

    /// Runs [`Self::resolve`] on all other partitions of the topic. Use it if the record key is unknown and no copy may
    /// commit in any partition.
    ///
    /// Cancellation: as [`Self::resolve`].
    ///
    /// # Errors
    /// As [`Self::resolve`].
    pub async fn resolve_in_other_partitions(&self) -> Result<Vec<KeyOutcome>, Refusal> {
        let lookups = self.other_partitions().await?.into_iter().map(|lookup| async move { lookup.resolve().await });
        futures::future::try_join_all(lookups).await
    }

    async fn other_partitions(&self) -> Result<Vec<Self>, Refusal> {
        let (topic, own) = self.locate().await?;
        let others = topic.partitions.keys().filter(|partition| **partition != own);
        Ok(others.map(|partition| self.clone().partition(*partition)).collect())
    }

    async fn leader_client(&self) -> Result<LeaderClient, Refusal> {
        let (topic, partition) = self.locate().await?;
        LeaderClient::new(Arc::clone(&self.context), &topic, partition)
    }

    /// Returns the topic and the partition to query.
    async fn locate(&self) -> Result<(Arc<TopicRoutes>, PartitionNo), Refusal> {
        if self.key.is_empty() {
            let action = "pass the idempotency key that the record was published with";
            return Err(Refusal::new(Reason::InvalidArgument, "the idempotency key is empty", &*self.topic, action));
        }
        let topic = match &self.sent_to {
            Some(topic) => Arc::clone(topic),
            None => self
                .context
                .topic_with_timeout(&self.topic, self.timeout)
                .await
                .map_err(|refusal| needing(Right::Publish, refusal))?,
        };
        let by_keys = topic.partition_of(self.record_key.as_deref(), Some(&self.key));
        Ok((topic, self.partition.or(by_keys).unwrap_or_default()))
    }
}

fn into_outcome(
    partition: PartitionNo,
    response: Result<v1::OutcomeResponse, CallError>,
) -> Result<KeyOutcome, Refusal> {
    match response {
        Ok(response) => Ok(KeyOutcome::from_response(partition, &response)),
        Err(CallError::TimedOut(why)) => Ok(KeyOutcome::Indeterminate { partition, cause: why.with_unknown_outcome() }),
        Err(CallError::Refused(refusal)) => Err(refusal),
    }
}

/// Why a record was not acknowledged. If its outcome is unknown, [`Unresolved::resolve`] determines it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SendError {
    /// The cluster or the client refused the record. This is definite: this send will never put it in the log.
    #[error("{0}")]
    Refused(Arc<Refusal>),
    /// The record may be in the log. Either the client abandoned it without a response, or the partition no longer
    /// knows whether an earlier copy was applied.
    #[error("{0}")]
    Unresolved(Arc<Unresolved>),
}

impl SendError {
    pub(crate) fn new(error: error::SendError, context: &Arc<ClientContext>, topic: &Arc<TopicRoutes>) -> Self {
        match error {
            error::SendError::Refused(refusal) => Self::Refused(refusal),
            error::SendError::Unresolved(record) => Self::Unresolved(Arc::new(Unresolved::new(record, context, topic))),
        }
    }

    /// Creates a definite error from a refusal.
    #[must_use]
    pub fn refused(refusal: Refusal) -> Self {
        Self::Refused(Arc::new(refusal))
    }

    /// Returns the stable error code.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.refusal().reason
    }

    /// Returns the details: what failed, on which object, whether it may have been applied, and what to do.
    #[must_use]
    pub fn refusal(&self) -> &Refusal {
        match self {
            Self::Refused(refusal) => refusal,
            Self::Unresolved(unresolved) => unresolved.refusal(),
        }
    }

    /// Returns true if the record is not in the log and never will be. The opposite of [`Self::maybe_applied`].
    #[must_use]
    pub fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns true if the record may be in the log.
    #[must_use]
    pub fn maybe_applied(&self) -> bool {
        !self.is_definite()
    }

    /// Returns true if sending the record again may succeed. If [`Self::maybe_applied`] is also true, a retry is only
    /// safe with an idempotency key.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.maybe_applied() || self.refusal().is_retriable()
    }
}

/// A record whose outcome is unknown, with the means to resolve it.
#[derive(Clone, Debug)]
pub struct Unresolved {
    record: Arc<error::Unresolved>,
    resolver: Option<Resolver>,
}

/// How an unresolved record is looked up.
#[derive(Clone, Debug)]
enum Resolver {
    ByKey(Box<KeyLookup>),
    ByLogScan(LogScan),
}

impl Unresolved {
    fn new(record: Arc<error::Unresolved>, context: &Arc<ClientContext>, topic: &Arc<TopicRoutes>) -> Self {
        let Some(key) = record.idempotency_key.clone() else {
            let resolver = Some(Resolver::ByLogScan(LogScan::new(context, topic)));
            return Self { record, resolver };
        };
        let mut lookup = KeyLookup::new(Arc::clone(context), topic.name.to_string(), key).partition(record.partition);
        lookup.sent_to = Some(Arc::clone(topic));
        // No copy from this send can be older than the time at which it was buffered.
        lookup.key_creation = KeyCreation { declared: record.key_created_at, enqueued_at: Some(record.enqueued_at) };
        Self { record, resolver: Some(Resolver::ByKey(Box::new(lookup))) }
    }

    /// Makes the record's outcome final: committed, or never to be committed. Never returns `NotSeenYet`.
    ///
    /// Returns `OutsideWindow`, which decides nothing, if the partition has evicted keys from the 5 minutes before the
    /// record, and `MayBeLost` if it has lost records since then. A much earlier send with the same idempotency key is
    /// considered only if `key_created_at` is set.
    ///
    /// Without an idempotency key, the client scans the log from the last acknowledged record, which can take a while
    /// on a busy partition. The result is `Indeterminate` if retention may have deleted the record. It is also
    /// `Indeterminate` if a named producer's record is not in the log yet: the next session decides that, and
    /// [`crate::Producer::resume`] reports it. Records that the producer is still retrying in the same batch may
    /// become unresolved too.
    ///
    /// Cancellation: safe. The next call reports what was decided.
    ///
    /// # Errors
    /// - `KEY_CONFLICT`: a different record has this idempotency key, so this one will never be in the log.
    /// - `INVALID_ARGUMENT`: the client's runtime was shut down.
    /// - `UNKNOWN_TOPIC`: the topic was deleted, even if another topic now has its name.
    /// - `FORBIDDEN`: the record has no idempotency key, and the search of the log needs `consume` on the topic.
    /// - Any error of [`KeyLookup::resolve`].
    pub async fn resolve(&self, timeout: Duration) -> Result<KeyOutcome, Refusal> {
        match &self.resolver {
            Some(Resolver::ByKey(lookup)) => {
                let (response, partition) = lookup.as_ref().clone().timeout(timeout).send_resolve().await?;
                self.check_payload(partition, &response)?;
                into_outcome(partition, response)
            }
            Some(Resolver::ByLogScan(scan)) => scan.resolve(&self.record, timeout).await,
            None => Err(Refusal::new(
                Reason::InvalidArgument,
                "the client was shut down before or while the record was sent",
                self.partition.to_string(),
                "look up the record's idempotency key with a new client",
            )),
        }
    }

    /// Fails with `KEY_CONFLICT` if the committed record with this idempotency key has a different payload.
    fn check_payload(
        &self,
        partition: PartitionNo,
        response: &Result<v1::OutcomeResponse, CallError>,
    ) -> Result<(), Refusal> {
        let Ok(response) = response else { return Ok(()) };
        if response.outcome() != v1::KeyOutcome::Committed
            || [0, self.record.payload_hash.0].contains(&response.payload_hash)
        {
            return Ok(());
        }
        let what = "the idempotency key was already used with a different payload; this record is not in the log";
        let action = "compare the two records; a new record needs a new idempotency key";
        Err(Refusal::new(Reason::KeyConflict, what, format!("{partition}, offset {}", response.offset), action))
    }

    /// Returns why the record was abandoned.
    #[must_use]
    pub fn refusal(&self) -> &Refusal {
        &self.record.refusal
    }

    /// Returns the partition that the record was sent to.
    #[must_use]
    pub fn partition(&self) -> PartitionNo {
        self.record.partition
    }

    /// Returns the record's idempotency key.
    #[must_use]
    pub fn idempotency_key(&self) -> Option<&Bytes> {
        self.record.idempotency_key.as_ref()
    }

    /// Returns the lookup for the record's idempotency key; `None` if it has no such key.
    #[must_use]
    pub fn key_lookup(&self) -> Option<&KeyLookup> {
        match &self.resolver {
            Some(Resolver::ByKey(lookup)) => Some(lookup),
            _ => None,
        }
    }
}

#[doc(hidden)]
impl From<error::Unresolved> for Unresolved {
    /// Wraps a record that has no client and therefore cannot be resolved.
    fn from(record: error::Unresolved) -> Self {
        Self { record: Arc::new(record), resolver: None }
    }
}

#[doc(hidden)]
impl Deref for Unresolved {
    type Target = error::Unresolved;

    fn deref(&self) -> &error::Unresolved {
        &self.record
    }
}

impl fmt::Display for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.record, f)
    }
}
