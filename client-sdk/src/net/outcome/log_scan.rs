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
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{self, fetch_response::Payload};
use tokio::time::Instant;

use crate::core::consumer_record::corrupt;
use crate::core::error::Unresolved;
use crate::core::key_outcome::KeyOutcome;
use crate::core::routes::TopicRoutes;
use crate::core::start_at::StartAt;
use crate::core::takeover::{fence_batch, TakeoverRequest, TakeoverResponse};
use crate::net::consumer::fetch_call::{parse_batches, NO_BATCHES};
use crate::net::consumer::stream::FETCH_BYTES_MIN;
use crate::net::context::ClientContext;
use crate::net::leader_client::{deadline_after, CallError, LeaderClient};
use crate::net::takeover::send_takeover_request;

/// Delay before retrying a fence while a later epoch's batch is uncommitted.
const FENCE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// How long producer state is certain to exist. It is kept for ten minutes of log time (I5), which can jump by five.
const PRODUCER_STATE_MIN_AGE: Duration = Duration::from_secs(4 * 60);

/// Searches a topic's log for unresolved records.
#[derive(Clone, Debug)]
pub(crate) struct LogScan {
    context: Arc<ClientContext>,
    topic: Arc<TopicRoutes>,
}

impl LogScan {
    pub(crate) fn new(context: &Arc<ClientContext>, topic: &Arc<TopicRoutes>) -> Self {
        Self { context: Arc::clone(context), topic: Arc::clone(topic) }
    }

    /// Makes the outcome of `record` final. Cancellation: safe.
    pub(crate) async fn resolve(&self, record: &Unresolved, timeout: Duration) -> Result<KeyOutcome, Refusal> {
        let partition = record.partition;
        match self.decide(record, deadline_after(timeout)).await {
            Ok(outcome) => Ok(outcome),
            Err(CallError::TimedOut(why)) => Ok(KeyOutcome::Indeterminate { partition, cause: why }),
            // Retention has deleted that part of the log, so the outcome cannot be determined.
            Err(CallError::Refused(why)) if why.reason == Reason::OffsetOutOfRange => {
                Ok(KeyOutcome::Indeterminate { partition, cause: why })
            }
            Err(CallError::Refused(refusal)) => Err(refusal),
        }
    }

    async fn decide(&self, record: &Unresolved, deadline: Instant) -> Result<KeyOutcome, CallError> {
        let partition = record.partition;
        let leader = LeaderClient::new(Arc::clone(&self.context), &self.topic, partition);
        let mut leader = leader.map_err(CallError::Refused)?;
        if let Some((offset, batch)) = self.scan(&mut leader, record, deadline).await? {
            let epoch_and_time = Some((batch.prefix().epoch, batch.prefix().log_time));
            return Ok(KeyOutcome::Committed { partition, offset, epoch_and_time });
        }
        // The outcome of any key tells when the partition last lost records (I9).
        let cluster_id = leader.cluster_id();
        let request = v1::OutcomeRequest { idempotency_key: "-".into(), cluster_id, ..v1::OutcomeRequest::default() };
        let response = leader.call(remaining(deadline), |mut log, partition| {
            let request = v1::OutcomeRequest { partition: Some(partition), ..request.clone() };
            async move { log.outcome(request).await }
        });
        let response = response.await?;
        let lost_through = LogTime(response.lost_through_us);
        let age = self.context.now().since(record.enqueued_at) + CLOCK_JUMP_THRESHOLD;
        if lost_through > LogTime::ZERO && LogTime(response.as_of_us).since(lost_through) <= age {
            return Ok(KeyOutcome::MayBeLost { partition, lost_through });
        }
        Ok(KeyOutcome::Voided { partition })
    }

    async fn scan(
        &self,
        leader: &mut LeaderClient,
        record: &Unresolved,
        deadline: Instant,
    ) -> Result<Option<(Offset, StoredBatchView)>, CallError> {
        let earliest = leader.offset(StartAt::Earliest, remaining(deadline)).await?;
        let mut from = record.min_offset.unwrap_or(earliest);
        // Whether the scan covers every offset that the record can have. A later deletion makes the fetch fail, and a
        // gap may be where the record was.
        let mut range_retained = record.min_offset.is_some() || earliest == Offset::ZERO;
        let mut fenced = false;
        loop {
            let end = leader.offset(StartAt::Latest, remaining(deadline)).await?;
            while from < end {
                let (batches, next) = read(leader, from, remaining(deadline)).await?;
                for batch in batches {
                    range_retained &= batch.base_offset() <= from;
                    from = batch.end_offset();
                    match ScanResult::of(record, &batch) {
                        ScanResult::Found(offset) => return Ok(Some((offset, batch))),
                        ScanResult::Refused => return Ok(None),
                        ScanResult::LaterEpoch if range_retained => return Ok(None),
                        ScanResult::LaterEpoch => return Err(deleted(leader)),
                        ScanResult::Continue => {}
                    }
                }
                range_retained &= next <= from;
                from = next;
            }
            if fenced {
                return if range_retained {
                    Ok(None)
                } else {
                    self.check_producer_state(leader, record, deadline).await
                };
            }
            if record.named {
                let action = "restart the producer with the same name and call `resume`";
                return Err(CallError::TimedOut(indeterminate(leader, "the record is not in the log yet", action)));
            }
            self.fence(leader, record, deadline).await?;
            fenced = true;
        }
    }

    /// Fences the record's epoch. On return, all its appended batches are committed and no more can be appended.
    async fn fence(&self, leader: &mut LeaderClient, record: &Unresolved, deadline: Instant) -> Result<(), CallError> {
        let client_id = &self.context.client_id;
        let batch = fence_batch(record.producer, ProducerEpoch(record.epoch.0.saturating_add(1)));
        loop {
            if let TakeoverResponse::FenceCommitted(_) =
                send_takeover_request(leader, client_id, TakeoverRequest::Fence(batch.clone()), deadline).await?
            {
                return Ok(());
            }
            // A batch of a later epoch has been appended after this epoch's batches, but it may not commit.
            if let TakeoverResponse::Described(known) =
                send_takeover_request(leader, client_id, TakeoverRequest::Describe(record.producer), deadline).await?
            {
                if known.producer_epoch > record.epoch.0 {
                    return Ok(());
                }
            }
            tokio::time::sleep(FENCE_RETRY_DELAY).await;
        }
    }

    /// Decides from the partition's producer state, because a part of the log is missing.
    async fn check_producer_state<T>(
        &self,
        leader: &mut LeaderClient,
        record: &Unresolved,
        deadline: Instant,
    ) -> Result<Option<T>, CallError> {
        let response = send_takeover_request(
            leader,
            &self.context.client_id,
            TakeoverRequest::Describe(record.producer),
            deadline,
        )
        .await?;
        let own = (record.epoch.0, record.sequence.0);
        let before = |newest: &v1::ProducedRecord| (newest.producer_epoch, newest.sequence) < own;
        let never = matches!(&response, TakeoverResponse::Described(known) if known.newest.as_ref().is_none_or(before));
        if never && self.context.now().since(record.enqueued_at) < PRODUCER_STATE_MIN_AGE {
            return Ok(None);
        }
        Err(deleted(leader))
    }
}

fn deleted(leader: &LeaderClient) -> CallError {
    let what = "the record could have been in a gap, or in a part of the log that retention has deleted";
    CallError::TimedOut(indeterminate(leader, what, "use idempotency keys for records that must be resolvable later"))
}

fn indeterminate(leader: &LeaderClient, what: &str, action: &str) -> Refusal {
    Refusal::new(Reason::OffsetOutOfRange, what, leader.subject(), action).with_unknown_outcome()
}

fn remaining(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

async fn read(
    leader: &mut LeaderClient,
    from: Offset,
    timeout: Duration,
) -> Result<(Vec<StoredBatchView>, Offset), CallError> {
    let cluster_id = leader.cluster_id();
    let response = leader.call(timeout, |mut log, partition| {
        let request = v1::FetchRequest {
            partition: Some(partition),
            offset: from.get(),
            max_wait_ms: 50,
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MIN,
            as_records: false,
            cluster_id: cluster_id.clone(),
        };
        async move { log.fetch(request).await }
    });
    let response = response.await?;
    let batches = match response.payload {
        None => Ok(Vec::new()),
        Some(Payload::Batches(stored)) => parse_batches(stored),
        Some(Payload::Records(_)) => Err(NO_BATCHES.to_owned()),
    };
    let batches = batches.map_err(|what| CallError::Refused(corrupt(leader.partition, &what)))?;
    Ok((batches, Offset(response.next_offset)))
}

/// The result of checking one batch for the record.
#[derive(Debug, PartialEq, Eq)]
enum ScanResult {
    Found(Offset),
    /// The batch contains the record, but the partition refused it.
    Refused,
    /// The batch is from a later epoch, so the record cannot follow.
    LaterEpoch,
    Continue,
}

impl ScanResult {
    fn of(record: &Unresolved, batch: &StoredBatchView) -> Self {
        let identity = batch.batch().header().identity;
        let first = identity.base_sequence.0;
        let own = identity.producer == record.producer && identity.epoch == record.epoch;
        let within = own && (first..first + u64::from(batch.prefix().count)).contains(&record.sequence.0);
        if !within {
            let later = identity.producer == record.producer && identity.epoch > record.epoch;
            return if later { Self::LaterEpoch } else { Self::Continue };
        }
        let at = u32::try_from(record.sequence.0 - first).expect("the index is within a batch");
        if batch.is_suppressed(at) {
            return Self::Refused;
        }
        let before = (0..at).filter(|index| !batch.is_suppressed(*index)).count() as u64;
        Self::Found(Offset(batch.base_offset().get() + before))
    }
}
