//! Asking what became of a message, and deciding it (protocol I8).

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::PartitionNo;
use quorate_proto::limits::TIME_LEAP;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1;
use tokio::time::Instant;

use super::inner::Inner;
use super::leader::{LeaderPath, Unanswered};
use super::place::Place;
use crate::core::error;
use crate::core::fate::KeyOutcome;
use crate::core::routes::TopicRoutes;

/// How long a question looks for an answer.
const LIMIT: Duration = Duration::from_secs(15);

/// One message, named by its idempotency key. Made by [`super::Client::key`].
///
/// Both questions follow the leader through failovers, and may be repeated and cancelled at any time.
#[derive(Clone, Debug)]
pub struct KeyLookup {
    inner: Arc<Inner>,
    topic: String,
    /// The topic that the message was sent to, if that is known: a namesake made since knows nothing of it (case 18).
    sent_to: Option<Arc<TopicRoutes>>,
    key: Bytes,
    record_key: Option<Bytes>,
    partition: Option<PartitionNo>,
    made: Made,
    limit: Duration,
}

/// When the key was made. The earlier of the two counts: the application's clock may be ahead.
#[derive(Clone, Copy, Debug, Default)]
struct Made {
    /// So the application says; zero: it does not.
    at: LogTime,
    /// Its message was first sent after this instant of the client's own clock, if that is known.
    here: Option<BootTime>,
}

impl KeyLookup {
    pub(crate) fn new(inner: Arc<Inner>, topic: String, key: Bytes) -> Self {
        let made = Made::default();
        Self { inner, topic, sent_to: None, key, record_key: None, partition: None, made, limit: LIMIT }
    }

    /// Record key of the message. It chose the partition: without it another one may be asked, which knows nothing of the
    /// message.
    #[must_use]
    pub fn record_key(mut self, key: impl Into<Bytes>) -> Self {
        self.record_key = Some(key.into());
        self
    }

    /// Asks this partition, whatever the keys say.
    #[must_use]
    pub fn partition(mut self, partition: PartitionNo) -> Self {
        self.partition = Some(partition);
        self
    }

    /// When the idempotency key was made, or a time before the message was first sent. A partition that has forgotten
    /// keys can tell younger ones from those by this only. A time more than 5 minutes in the future counts as none.
    #[must_use]
    pub fn created_at(mut self, at: LogTime) -> Self {
        self.made.at = at;
        self
    }

    /// How long an answer is waited for. 15 s.
    #[must_use]
    pub fn within(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// What became of the message? Only looks; linearizable.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INVALID_ARGUMENT`, and other refusals that no leader would answer differently.
    pub async fn outcome(&self) -> Result<KeyOutcome, Refusal> {
        let mut path = self.path().await?;
        let until = Instant::now() + self.limit;
        let answer = match self.made(&mut path, until).await {
            Ok(made) => self.look(&mut path, made, until).await,
            Err(why) => Err(why),
        };
        told(path.partition, answer)
    }

    async fn look(
        &self,
        path: &mut LeaderPath,
        made: LogTime,
        until: Instant,
    ) -> Result<v1::OutcomeResponse, Unanswered> {
        let request = v1::OutcomeRequest {
            partition: None,
            idempotency_key: self.key.clone(),
            key_created_at_us: made.0,
            cluster_id: path.cluster_id(),
        };
        let answer = path.ask(until.saturating_duration_since(Instant::now()), |mut log, partition| {
            let request = v1::OutcomeRequest { partition: Some(partition), ..request.clone() };
            async move { log.outcome(request).await }
        });
        answer.await
    }

    /// By the cluster's time, and not later than it was: a partition that forgot a copy must not take its key for a younger
    /// one. That is what a leader says of now, less what has passed here since, less what cluster time may leap unnoticed
    /// (W5); or what this host's wall clock showed then, if that is less: a host that was stopped for a day knows nothing
    /// of it at first.
    async fn made(&self, path: &mut LeaderPath, until: Instant) -> Result<LogTime, Unanswered> {
        let Made { at, here: Some(since) } = self.made else { return Ok(self.made.at) };
        let now = self.look(path, LogTime::ZERO, until).await?.as_of_us;
        let passed = self.inner.now().since(since) + TIME_LEAP;
        let made = LogTime(now.saturating_sub(i64::try_from(passed.as_micros()).unwrap_or(i64::MAX)).max(0));
        let made = made.min(self.inner.wall(since));
        Ok(if at == LogTime::ZERO { made } else { made.min(at) })
    }

    /// Decides what became of the message: it is committed, or it is void from here on, and late copies are refused
    /// `KEY_VOID`. Never answers [`KeyOutcome::NotSeenYet`].
    ///
    /// Cancellation: safe; it may have been decided all the same, and the next call tells.
    ///
    /// # Errors
    /// As [`Self::outcome`]; `UNSUPPORTED_VERSION` while the cluster is not finalized after an upgrade.
    pub async fn resolve(&self) -> Result<KeyOutcome, Refusal> {
        let (answer, partition) = self.decide().await?;
        told(partition, answer)
    }

    async fn decide(&self) -> Result<(Result<v1::OutcomeResponse, Unanswered>, PartitionNo), Refusal> {
        let mut path = self.path().await?;
        let until = Instant::now() + self.limit;
        let made = match self.made(&mut path, until).await {
            Ok(made) => made,
            Err(why) => return Ok((Err(why), path.partition)),
        };
        let request = v1::ResolveRequest {
            partition: None,
            idempotency_key: self.key.clone(),
            key_created_at_us: made.0,
            cluster_id: path.cluster_id(),
            deadline_ms: 0,
            client_id: self.inner.client_id.clone(),
        };
        let answer = path.ask(until.saturating_duration_since(Instant::now()), |mut log, partition| {
            let left = until.saturating_duration_since(Instant::now()).as_millis();
            let deadline_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
            let request = v1::ResolveRequest { partition: Some(partition), deadline_ms, ..request.clone() };
            async move { log.resolve(request).await }
        });
        let answer = answer.await;
        Ok((answer, path.partition))
    }

    /// What the other partitions of the topic say, asked side by side: for who does not know the record key.
    ///
    /// Cancellation: safe.
    ///
    /// # Errors
    /// As [`Self::outcome`].
    pub async fn elsewhere(&self) -> Result<Vec<KeyOutcome>, Refusal> {
        let asked = self.others().await?.into_iter().map(|lookup| async move { lookup.outcome().await });
        futures::future::try_join_all(asked).await
    }

    /// [`Self::resolve`] in the other partitions of the topic: for who does not know the record key, and wants to be sure that no copy
    /// is committed anywhere.
    ///
    /// Cancellation: as for that.
    ///
    /// # Errors
    /// As [`Self::resolve`].
    pub async fn resolve_elsewhere(&self) -> Result<Vec<KeyOutcome>, Refusal> {
        let asked = self.others().await?.into_iter().map(|lookup| async move { lookup.resolve().await });
        futures::future::try_join_all(asked).await
    }

    async fn others(&self) -> Result<Vec<Self>, Refusal> {
        let (topic, own) = self.place().await?;
        let others = topic.partitions.keys().filter(|partition| **partition != own);
        Ok(others.map(|partition| self.clone().partition(*partition)).collect())
    }

    async fn path(&self) -> Result<LeaderPath, Refusal> {
        let (topic, partition) = self.place().await?;
        LeaderPath::new(Arc::clone(&self.inner), &topic, partition)
    }

    /// The partition to ask.
    async fn place(&self) -> Result<(Arc<TopicRoutes>, PartitionNo), Refusal> {
        if self.key.is_empty() {
            let action = "name the message by the idempotency key that it was published with";
            return Err(Refusal::new(Reason::InvalidArgument, "the idempotency key is empty", &*self.topic, action));
        }
        let topic = match &self.sent_to {
            Some(topic) => Arc::clone(topic),
            None => self.inner.topic_within(&self.topic, self.limit).await?,
        };
        let by_keys = topic.partition_of(self.record_key.as_deref(), Some(&self.key));
        Ok((topic, self.partition.or(by_keys).unwrap_or_default()))
    }
}

fn told(partition: PartitionNo, answer: Result<v1::OutcomeResponse, Unanswered>) -> Result<KeyOutcome, Refusal> {
    match answer {
        Ok(answer) => Ok(KeyOutcome::read(partition, &answer)),
        Err(Unanswered::Late(why)) => Ok(KeyOutcome::Indeterminate { partition, why: why.of_unknown_fate() }),
        Err(Unanswered::Refused(refusal)) => Err(refusal),
    }
}

/// Why a record was not acknowledged; one of unknown fate can be resolved.
pub type SendError = error::SendError<Unresolved>;

/// A record whose fate the client does not know, with the way to find it out. Reads as [`error::Unresolved`].
#[derive(Clone, Debug)]
pub struct Unresolved {
    record: Arc<error::Unresolved>,
    way: Option<Way>,
}

/// By what a record is asked for.
#[derive(Clone, Debug)]
enum Way {
    Key(Box<KeyLookup>),
    Place(Place),
}

impl Unresolved {
    pub(crate) fn new(record: Arc<error::Unresolved>, inner: &Arc<Inner>, topic: &Arc<TopicRoutes>) -> Self {
        let Some(key) = record.idempotency_key.clone() else {
            let way = Some(Way::Place(Place::new(inner, topic)));
            return Self { record, way };
        };
        let mut lookup = KeyLookup::new(Arc::clone(inner), topic.name.to_string(), key).partition(record.partition);
        lookup.sent_to = Some(Arc::clone(topic));
        // Nothing of this record was in the log before it was admitted.
        lookup.made = Made { at: record.key_created_at, here: Some(record.admitted) };
        Self { record, way: Some(Way::Key(Box::new(lookup))) }
    }

    /// Decides what became of the record: committed, or never from here on. `NotSeenYet` is never answered; `OutsideWindow`, which
    /// decides nothing, where the partition has forgotten keys that are hardly older: of the last 5 minutes before it. What was
    /// sent under the same key long before is only taken into account if the record says when its key was made.
    ///
    /// A record without idempotency key is looked for in the log, from the last one on that was acknowledged before it: that may
    /// take a while where much was published since. `Indeterminate` if retention may have deleted it, and for a *named* producer
    /// if it is not there yet: its next run decides that, and [`super::Producer::resume`] tells. What the producer still repeats
    /// in the same batch may end as unresolved, too.
    ///
    /// Cancellation: safe; the next call tells what was decided.
    ///
    /// # Errors
    /// `KEY_CONFLICT`: another message has the record's key, so this one is not in the log and never will be. `INVALID_ARGUMENT` for a
    /// record whose client is gone, `UNKNOWN_TOPIC` while its topic is deleted (also if another has its name), as [`KeyLookup::resolve`] else.
    pub async fn resolve(&self, limit: Duration) -> Result<KeyOutcome, Refusal> {
        match &self.way {
            Some(Way::Key(lookup)) => {
                let (answer, partition) = lookup.as_ref().clone().within(limit).decide().await?;
                self.is_own(partition, &answer)?;
                told(partition, answer)
            }
            Some(Way::Place(place)) => place.resolve(&self.record, limit).await,
            None => Err(Refusal::new(
                Reason::InvalidArgument,
                "the client of this record was shut down before the record was sent, or while it was",
                self.partition.to_string(),
                "ask a new client for the record's idempotency key",
            )),
        }
    }

    /// Under the record's key another message may stand: this one is then not in the log, and never will be.
    fn is_own(&self, partition: PartitionNo, answer: &Result<v1::OutcomeResponse, Unanswered>) -> Result<(), Refusal> {
        let Ok(answer) = answer else { return Ok(()) };
        if answer.outcome() != v1::KeyOutcome::Committed || [0, self.record.payload.0].contains(&answer.payload_hash) {
            return Ok(());
        }
        let what = "the idempotency key was used before, with another payload: this message is not in the log";
        let action = "compare the two messages; a new one needs a new key";
        Err(Refusal::new(Reason::KeyConflict, what, format!("{partition}, offset {}", answer.offset), action))
    }

    /// The record's key, to ask in another way; `None` without idempotency key.
    #[must_use]
    pub fn key(&self) -> Option<&KeyLookup> {
        match &self.way {
            Some(Way::Key(lookup)) => Some(lookup),
            _ => None,
        }
    }
}

impl From<error::Unresolved> for Unresolved {
    /// One that cannot be asked for.
    fn from(record: error::Unresolved) -> Self {
        Self { record: Arc::new(record), way: None }
    }
}

impl Deref for Unresolved {
    type Target = error::Unresolved;

    fn deref(&self) -> &error::Unresolved {
        &self.record
    }
}

impl AsRef<Refusal> for Unresolved {
    fn as_ref(&self) -> &Refusal {
        &self.record.refusal
    }
}

impl fmt::Display for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.record, f)
    }
}
