//! Resolves a record that has no idempotency key by searching the log for its producer ID, epoch and sequence (protocol
//! I4).
//!
//! The scan starts at the last record acknowledged before it. If the record is not found, the client publishes a
//! *fence*: a batch of the next epoch, which the producer leaves unused. No batch of the record's epoch can be appended
//! after the fence, so a scan up to the fence gives the final outcome.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::batch::StoredBatchView;
use quorate_proto::ids::{Offset, ProducerEpoch};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, fetch_response::Payload};
use tokio::time::Instant;

use crate::core::error::Unresolved;
use crate::core::key_outcome::KeyOutcome;
use crate::core::routes::TopicRoutes;
use crate::core::takeover::{fence, Answer, Question};
use crate::net::consumer::fetch_call::{batches, NO_BATCHES};
use crate::net::consumer::fetcher::corrupt;
use crate::net::consumer::stream::FETCH_BYTES;
use crate::net::context::Inner;
use crate::net::producer::resume::ask;
use crate::net::routing::leader_client::{LeaderPath, Unanswered};
use crate::net::start_at::StartAt;

/// Delay before retrying a fence while a later epoch's batch is uncommitted.
const AGAIN: Duration = Duration::from_millis(20);
/// How long producer state is certain to exist. It is kept for ten minutes of log time (I5), which can jump by five.
const REMEMBERED: Duration = Duration::from_secs(4 * 60);

/// Searches a topic's log for unresolved records.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    inner: Arc<Inner>,
    topic: Arc<TopicRoutes>,
}

impl Place {
    pub(crate) fn new(inner: &Arc<Inner>, topic: &Arc<TopicRoutes>) -> Self {
        Self { inner: Arc::clone(inner), topic: Arc::clone(topic) }
    }

    /// Makes the outcome of `record` final. Cancellation: safe.
    pub(crate) async fn resolve(&self, record: &Unresolved, limit: Duration) -> Result<KeyOutcome, Refusal> {
        let partition = record.partition;
        match self.decide(record, Instant::now() + limit).await {
            Ok(Some((offset, batch))) => {
                let at = Some((batch.prefix().epoch, batch.prefix().log_time));
                Ok(KeyOutcome::Committed { partition, offset, at })
            }
            Ok(None) => Ok(KeyOutcome::Voided { partition }),
            Err(Unanswered::Late(why)) => Ok(KeyOutcome::Indeterminate { partition, why }),
            // Retention has deleted that part of the log, so the outcome cannot be determined.
            Err(Unanswered::Refused(why)) if why.reason == Reason::OffsetOutOfRange => {
                Ok(KeyOutcome::Indeterminate { partition, why })
            }
            Err(Unanswered::Refused(refusal)) => Err(refusal),
        }
    }

    async fn decide(
        &self,
        record: &Unresolved,
        until: Instant,
    ) -> Result<Option<(Offset, StoredBatchView)>, Unanswered> {
        let path = LeaderPath::new(Arc::clone(&self.inner), &self.topic, record.partition);
        let mut path = path.map_err(Unanswered::Refused)?;
        let earliest = path.offset(StartAt::Earliest, left(until)).await?;
        let mut from = record.after.unwrap_or(earliest);
        // Whether the scan covers every offset that the record can have. A later deletion makes the fetch fail.
        let whole = record.after.is_some() || earliest == Offset::ZERO;
        let mut fenced = false;
        loop {
            let end = path.offset(StartAt::Latest, left(until)).await?;
            while from < end {
                let (batches, next) = read(&mut path, from, left(until)).await?;
                for batch in batches {
                    match Found::of(record, &batch) {
                        Found::Here(offset) => return Ok(Some((offset, batch))),
                        Found::Refused => return Ok(None),
                        Found::Later if whole => return Ok(None),
                        Found::Later => return Err(deleted(&path)),
                        Found::GoOn => {}
                    }
                }
                from = next;
            }
            if fenced {
                return if whole { Ok(None) } else { self.was_never_there(&mut path, record, until).await };
            }
            if record.named {
                let action = "restart the producer with the same name and call `resume`";
                return Err(Unanswered::Late(undecided(&path, "the record is not in the log yet", action)));
            }
            self.fence(&mut path, record, until).await?;
            fenced = true;
        }
    }

    /// Fences the record's epoch. On return, all its appended batches are committed and no more can be appended.
    async fn fence(&self, path: &mut LeaderPath, record: &Unresolved, until: Instant) -> Result<(), Unanswered> {
        let me = &self.inner.client_id;
        let batch = fence(record.producer, ProducerEpoch(record.epoch.0.saturating_add(1)));
        loop {
            if let Answer::Fenced(_) = ask(path, me, Question::Fence(batch.clone()), until).await? {
                return Ok(());
            }
            // A batch of a later epoch has been appended after this epoch's batches, but it may not commit.
            if let Answer::Known(known) = ask(path, me, Question::Known(record.producer), until).await? {
                if known.producer_epoch > record.epoch.0 {
                    return Ok(());
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Decides from the partition's producer state, because retention has deleted the start of the log.
    async fn was_never_there<T>(
        &self,
        path: &mut LeaderPath,
        record: &Unresolved,
        until: Instant,
    ) -> Result<Option<T>, Unanswered> {
        let answer = ask(path, &self.inner.client_id, Question::Known(record.producer), until).await?;
        let own = (record.epoch.0, record.sequence.0);
        let before = |newest: &v1::ProducedRecord| (newest.producer_epoch, newest.sequence) < own;
        let never = matches!(&answer, Answer::Known(known) if known.newest.as_ref().is_none_or(before));
        if never && self.inner.now().since(record.admitted) < REMEMBERED {
            return Ok(None);
        }
        Err(deleted(path))
    }
}

fn deleted(path: &LeaderPath) -> Unanswered {
    let what = "retention has deleted the part of the log that could contain the record";
    Unanswered::Late(undecided(path, what, "use idempotency keys for records that must be resolvable later"))
}

fn undecided(path: &LeaderPath, what: &str, action: &str) -> Refusal {
    Refusal::new(Reason::OffsetOutOfRange, what, path.subject(), action).of_unknown_fate()
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}

async fn read(
    path: &mut LeaderPath,
    from: Offset,
    limit: Duration,
) -> Result<(Vec<StoredBatchView>, Offset), Unanswered> {
    let cluster_id = path.cluster_id();
    let answer = path.ask(limit, |mut log, partition| {
        let request = v1::FetchRequest {
            partition: Some(partition),
            offset: from.get(),
            max_wait_ms: 50,
            min_bytes: 1,
            max_bytes: FETCH_BYTES,
            as_records: false,
            cluster_id: cluster_id.clone(),
        };
        async move { log.fetch(request).await }
    });
    let answer = answer.await?;
    let batches = match answer.payload {
        None => Ok(Vec::new()),
        Some(Payload::Batches(stored)) => batches(stored),
        Some(Payload::Records(_)) => Err(NO_BATCHES.to_owned()),
    };
    let batches = batches.map_err(|what| Unanswered::Refused(corrupt(path.partition, &what)))?;
    Ok((batches, Offset(answer.next_offset)))
}

/// The result of checking one batch for the record.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    Here(Offset),
    /// The batch contains the record, but the partition refused it.
    Refused,
    /// The batch is from a later epoch, so the record cannot follow.
    Later,
    GoOn,
}

impl Found {
    fn of(record: &Unresolved, batch: &StoredBatchView) -> Self {
        let identity = batch.batch().header().identity;
        let first = identity.base_sequence.0;
        let own = identity.producer == record.producer && identity.epoch == record.epoch;
        let within = own && (first..first + u64::from(batch.prefix().count)).contains(&record.sequence.0);
        if !within {
            let later = identity.producer == record.producer && identity.epoch > record.epoch;
            return if later { Self::Later } else { Self::GoOn };
        }
        let at = u32::try_from(record.sequence.0 - first).expect("the index is within a batch");
        if batch.is_suppressed(at) {
            return Self::Refused;
        }
        let before = (0..at).filter(|index| !batch.is_suppressed(*index)).count() as u64;
        Self::Here(Offset(batch.base_offset().get() + before))
    }
}
