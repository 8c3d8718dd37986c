//! Records without idempotency key: found in the log, or proven absent, by their place in their producer's order (protocol I4).
//!
//! It is looked for from the last record on that was acknowledged before it. If it is not there, a *fence* follows: a batch of the
//! next epoch, which the producer leaves free. Behind that nothing of the record's epoch is added to the log any more, so what stands
//! before it is the answer.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::batch::StoredBatchView;
use quorate_proto::ids::{Offset, ProducerEpoch};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, fetch_response::Payload};
use tokio::time::Instant;

use super::consumer::FETCH_BYTES;
use super::fetch::{batches, NO_BATCHES};
use super::fetcher::corrupt;
use super::inner::Inner;
use super::leader::{LeaderPath, Unanswered};
use super::resume::ask;
use super::start::StartAt;
use crate::core::error::Unresolved;
use crate::core::fate::KeyOutcome;
use crate::core::routes::TopicRoutes;
use crate::core::takeover::{fence, Answer, Question};

/// Until what is on its way into the log is there.
const AGAIN: Duration = Duration::from_millis(20);
/// No producer is forgotten within ten minutes of its last record (I5), by the log's clock, which may step by five.
const REMEMBERED: Duration = Duration::from_secs(4 * 60);

/// Where records of a topic are looked for.
#[derive(Clone, Debug)]
pub(super) struct Place {
    inner: Arc<Inner>,
    topic: Arc<TopicRoutes>,
}

impl Place {
    pub(super) fn new(inner: &Arc<Inner>, topic: &Arc<TopicRoutes>) -> Self {
        Self { inner: Arc::clone(inner), topic: Arc::clone(topic) }
    }

    /// Decides what became of `record`. Cancellation: safe.
    pub(super) async fn resolve(&self, record: &Unresolved, limit: Duration) -> Result<KeyOutcome, Refusal> {
        let partition = record.partition;
        match self.decide(record, Instant::now() + limit).await {
            Ok(Some((offset, batch))) => {
                let at = Some((batch.prefix().epoch, batch.prefix().log_time));
                Ok(KeyOutcome::Committed { partition, offset, at })
            }
            Ok(None) => Ok(KeyOutcome::Voided { partition }),
            Err(Unanswered::Late(why)) => Ok(KeyOutcome::Indeterminate { partition, why }),
            // Whoever reads that part of the log finds nothing any more, whatever was there.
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
        // Retention has deleted nothing of where the record may stand. (What it deletes from here on, nobody can read.)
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
                let action = "start the producer anew by its name: `resume` tells";
                return Err(Unanswered::Late(undecided(&path, "the record is not in the log yet", action)));
            }
            self.fence(&mut path, record, until).await?;
            fenced = true;
        }
    }

    /// Nothing of the record's epoch is added to the log any more, and all that was is committed.
    async fn fence(&self, path: &mut LeaderPath, record: &Unresolved, until: Instant) -> Result<(), Unanswered> {
        let me = &self.inner.client_id;
        let batch = fence(record.producer, ProducerEpoch(record.epoch.0.saturating_add(1)));
        loop {
            if let Answer::Fenced(_) = ask(path, me, Question::Fence(batch.clone()), until).await? {
                return Ok(());
            }
            // A later epoch is on its way into the log, behind whatever there is of this one. It may not get there.
            if let Answer::Known(known) = ask(path, me, Question::Known(record.producer), until).await? {
                if known.producer_epoch > record.epoch.0 {
                    return Ok(());
                }
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// The log was read from its beginning, which is not the first one any more: what the partition remembers must do.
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
    let what = "retention has deleted the part of the log where the record would stand";
    Unanswered::Late(undecided(path, what, "publish with idempotency keys what must be decided later"))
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

/// What a batch says of a record.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    Here(Offset),
    /// It holds the record, which was refused.
    Refused,
    /// Nothing of the record's epoch follows.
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
        let at = u32::try_from(record.sequence.0 - first).expect("a batch has fewer records");
        if batch.is_suppressed(at) {
            return Self::Refused;
        }
        let before = (0..at).filter(|index| !batch.is_suppressed(*index)).count() as u64;
        Self::Here(Offset(batch.base_offset().get() + before))
    }
}
