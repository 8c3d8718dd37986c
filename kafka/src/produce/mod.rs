//! Produce and InitProducerId.
//!
//! One Kafka batch becomes one all-or-nothing Quorate batch. It is acknowledged after a majority has flushed it, whatever
//! `acks` says.

mod sequences;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse, TopicName,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::Right;
use quorate_proto::batch::BatchIdentity;
use quorate_proto::ids::{ProducerId, RaftGroupId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::record_exception::Kind;
use quorate_server::broker::{PartitionRef, PublishRequest, Publisher, Receipt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use sequences::{earlier_batch_missing, producer_id, Sequencer, Stored};

use crate::call::{partition_of, Call, FoundTopic};
use crate::error::KafkaError;
use crate::wire::records::{Decoder, ProducedBatch, Stamp};
use crate::wire::Malformed;

/// A connection forgets its producers when it has seen this many combinations of producer, epoch and partition.
const SEQUENCERS_MAX: usize = 32_768;
/// Used for a request whose own timeout is shorter.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Only this many errors in a response have a message.
const MESSAGES_MAX: usize = 16;
/// The first version whose response can name the new leader.
const LEADER_HINT_VERSION: i16 = 10;

/// Assigns a random producer ID. Nothing is stored until the producer's first batch.
pub(crate) fn init_producer_id(request: &InitProducerIdRequest) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    match request.transactional_id {
        Some(_) => response.with_error_code(crate::NO_TRANSACTIONS.code()).with_producer_epoch(-1),
        None => response.with_producer_id((rand::random::<i64>() & i64::MAX).into()),
    }
}

#[derive(Default)]
struct Producer {
    sequencer: Sequencer,
    /// Set when a batch has failed. The next batch then looks the producer up again.
    has_failed: Arc<AtomicBool>,
    /// Receives whether the latest batch was rejected for its idempotency keys, once it has an outcome.
    latest_batch: Option<oneshot::Receiver<bool>>,
}

/// The idempotent producers of one connection. This is only a cache: the partitions detect duplicates.
#[derive(Default)]
pub(crate) struct Producers(HashMap<(Option<RaftGroupId>, ProducerId), Producer>);

/// A batch that the broker has taken.
struct InFlight {
    identity: BatchIdentity,
    outcome: oneshot::Receiver<Result<Receipt, Refusal>>,
}

/// A Produce request whose batches have been submitted.
pub(crate) struct Submitted {
    call: Call,
    arrived_at: Instant,
    topics: Vec<SubmittedTopic>,
}

struct SubmittedTopic {
    name: TopicName,
    topic: FoundTopic,
    partitions: Vec<(i32, Result<InFlight, KafkaError>)>,
}

impl Producers {
    /// Hands the batches of a request to the broker, in order. An error ends the connection.
    pub async fn submit(&mut self, mut call: Call, request: ProduceRequest) -> Result<Submitted, Malformed> {
        let (arrived_at, mut decoder) = (Instant::now(), Decoder::default());
        let timeout = Duration::from_millis(request.timeout_ms.try_into().unwrap_or(0)).max(TIMEOUT_MIN);
        // Nothing that outlives this call may share the memory of the frame.
        let client_id = std::mem::take(&mut call.client_id).to_string();
        let mut publisher = call.broker().publisher(&call.caller);
        let mut topics = Vec::new();
        for data in request.topic_data {
            let topic = match request.acks {
                _ if request.transactional_id.is_some() => Err(crate::NO_TRANSACTIONS.into()),
                -1..=1 => call.topic(Right::Publish, &data.name),
                _ => Err(ResponseError::InvalidRequiredAcks.into()),
            };
            let mut partitions = Vec::new();
            for data in data.partition_data {
                let in_flight = match partition_of(&topic, data.index) {
                    Ok(partition) => {
                        let (client_id, timeout) = (client_id.clone(), Some(timeout));
                        let request = PublishRequest { partition, batch: Bytes::new(), client_id, timeout };
                        let batch = decoder.decode(data.records.unwrap_or_default())?;
                        async { self.submit_batch(&call, &mut publisher, request, batch?).await }.await
                    }
                    Err(error) => Err(error),
                };
                partitions.push((data.index, in_flight));
                tokio::task::consume_budget().await;
            }
            topics.push(SubmittedTopic { name: TopicName(data.name.to_string().into()), topic, partitions });
        }
        drop(publisher);
        Ok(Submitted { call, arrived_at, topics })
    }

    async fn submit_batch(
        &mut self,
        call: &Call,
        publisher: &mut Publisher<'_>,
        request: PublishRequest,
        ProducedBatch { stamp, records }: ProducedBatch,
    ) -> Result<InFlight, KafkaError> {
        if *call.broker().closing().borrow() {
            // The node could still forward the batch, but might exit before it has answered.
            return Err(ResponseError::NotLeaderOrFollower.into());
        }
        let (mut identity, mut tracked) = (BatchIdentity::default(), None);
        if let Some(stamp) = stamp {
            if self.0.len() >= SEQUENCERS_MAX {
                self.0.clear();
            }
            let producer = self.0.entry((request.partition.group, producer_id(stamp))).or_default();
            let timeout = request.timeout.unwrap_or(TIMEOUT_MIN);
            identity = producer.number(call, &request.partition, stamp, records.count(), timeout).await?;
            let (finished, latest_batch) = oneshot::channel();
            producer.latest_batch = Some(latest_batch);
            tracked = Some((Arc::clone(&producer.has_failed), finished));
        }
        let (sender, outcome) = oneshot::channel();
        let on_outcome = move |result: Result<Receipt, Refusal>| {
            if let Some((has_failed, finished)) = tracked {
                let mut exceptions = result.iter().flat_map(|receipt| &receipt.exceptions);
                let is_rejected = exceptions.any(|exception| matches!(exception.kind, Some(Kind::Refused(_))));
                has_failed.fetch_or(result.is_err() || is_rejected, Ordering::Relaxed);
                let _ = finished.send(is_rejected);
            }
            // The connection may have ended.
            let _ = sender.send(result);
        };
        publisher.submit(PublishRequest { batch: records.finish(identity), ..request }, on_outcome).await;
        Ok(InFlight { identity, outcome })
    }
}

impl Producer {
    async fn number(
        &mut self,
        call: &Call,
        partition: &PartitionRef,
        stamp: Stamp,
        count: usize,
        timeout: Duration,
    ) -> Result<BatchIdentity, KafkaError> {
        if self.sequencer.has_run() && !self.has_failed.load(Ordering::Relaxed) {
            return self.sequencer.continue_run(stamp, count);
        }
        // The lookup sees only applied batches.
        if let Some(latest_batch) = self.latest_batch.take() {
            if latest_batch.await == Ok(true) {
                self.sequencer.reject();
            }
        }
        let report = call.broker().describe_producer(&call.caller, partition, producer_id(stamp)).await;
        let state = report.inspect_err(|_| self.sequencer.skip(stamp)).map_err(KafkaError::of_produce)?.state;
        self.has_failed.store(false, Ordering::Relaxed);
        let stored = state.map(|state| Stored { session: state.id.session(), epoch: state.epoch, next: state.next });
        self.sequencer.after_lookup(stored, stamp, count, timeout, Instant::now().into_std())
    }
}

impl Submitted {
    /// Waits for the outcome of every batch.
    pub async fn response(self) -> ProduceResponse {
        let mut response = ProduceResponse::default();
        let (mut leaders, mut errors) = (BTreeMap::new(), 0);
        for SubmittedTopic { name, topic, partitions } in self.topics {
            let mut answers = Vec::new();
            for (index, in_flight) in partitions {
                let mut answer = PartitionProduceResponse::default().with_index(index).with_base_offset(-1);
                let result = async { in_flight?.finish(&mut answer, &mut response.throttle_time_ms).await }.await;
                if let Err(error) = result {
                    metrics::counter!("quorate_kafka_produce_errors_total", "error" => error.kind.to_string())
                        .increment(1);
                    errors += 1;
                    (answer.error_code, answer.error_message) =
                        (error.code(), error.text().filter(|_| errors <= MESSAGES_MAX));
                    let leader = match (&topic, error.kind) {
                        (Ok(topic), ResponseError::NotLeaderOrFollower) => {
                            self.call.cluster().other_leader(topic, index, self.arrived_at).await
                        }
                        _ => None,
                    };
                    if let Some(leader) = leader.filter(|_| self.call.version >= LEADER_HINT_VERSION) {
                        answer.current_leader = LeaderIdAndEpoch::default()
                            .with_leader_id(leader.endpoint.id)
                            .with_leader_epoch(leader.epoch);
                        leaders.insert(leader.endpoint.id, leader.endpoint);
                    }
                }
                answers.push(answer);
            }
            response.responses.push(TopicProduceResponse::default().with_name(name).with_partition_responses(answers));
        }
        let endpoints = leaders.into_values();
        response.with_node_endpoints(
            endpoints
                .map(|at| NodeEndpoint::default().with_node_id(at.id).with_host(at.host).with_port(at.port))
                .collect(),
        )
    }
}

impl InFlight {
    async fn finish(self, answer: &mut PartitionProduceResponse, throttle_ms: &mut i32) -> Result<(), KafkaError> {
        // The sender is dropped if the node stops before it knows the outcome.
        let refusal = match self.outcome.await.map_err(|_| ResponseError::RequestTimedOut)? {
            Ok(receipt) => return apply_receipt(receipt, answer),
            Err(refusal) => refusal,
        };
        Err(match refusal.reason {
            Reason::OutOfSequence if refusal.expected_sequence > Some(self.identity.base_sequence) => {
                ResponseError::OutOfOrderSequenceNumber.into()
            }
            // If the producer was fenced, the lookup before its retry says so.
            Reason::OutOfSequence | Reason::ProducerFenced => earlier_batch_missing(),
            Reason::Quota => {
                let delay = refusal.retry_after.unwrap_or_default().as_millis();
                *throttle_ms = delay.try_into().unwrap_or(i32::MAX).max(*throttle_ms);
                KafkaError::of_produce(refusal)
            }
            _ => KafkaError::of_produce(refusal),
        })
    }
}

fn apply_receipt(receipt: Receipt, answer: &mut PartitionProduceResponse) -> Result<(), KafkaError> {
    if !receipt.offsets_known {
        // Clients take this error for a success without an offset.
        return Err(ResponseError::DuplicateSequenceNumber.into());
    }
    let mut originals = Vec::new();
    for exception in receipt.exceptions {
        match exception.kind {
            Some(Kind::DuplicateOf(offset)) => originals.push(offset),
            Some(Kind::Refused(error)) => answer.record_errors.push(
                BatchIndexAndErrorMessage::default()
                    .with_batch_index(exception.index.cast_signed())
                    .with_batch_index_error_message(Some(
                        format!("{}: {}", error.reason().as_str(), error.message).into(),
                    )),
            ),
            None => {}
        }
    }
    if let Some(first) = answer.record_errors.first() {
        let why = first.batch_index_error_message.as_deref().unwrap_or_default();
        return Err(KafkaError::new(ResponseError::InvalidRecord, format!("no record of the batch was stored: {why}")));
    }
    let is_repeated_whole = originals.len() == receipt.count as usize && originals.is_sorted_by(|a, b| a + 1 == *b);
    answer.base_offset = match originals.first() {
        None => receipt.base_offset.cast_signed(),
        Some(first) if is_repeated_whole => first.cast_signed(),
        // Clients add each record's index to the base offset. No base is right here, so make every sum negative.
        Some(_) => -i64::from(receipt.count),
    };
    Ok(())
}
