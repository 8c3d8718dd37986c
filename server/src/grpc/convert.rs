//! Conversions between `quorate.v1` messages and the broker's types.

use std::time::Duration;

use bytes::Bytes;
use quorate_node_core::partition::KeyStatus;
use quorate_proto::batch::{BatchBuilder, BatchIdentity, BatchOptions, ClientTime, Priority, Record};
use quorate_proto::ids::{Offset, PartitionNo, ProducerEpoch, ProducerId, RaftGroupId, Sequence};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{self, list_offsets_request::At, publish_request::Payload, publish_response};

use crate::broker::{
    Broker, FetchFormat, FetchRequest, KeyOutcome, LogRecord, OffsetSpec, PartitionRef, PublishRequest, Receipt,
};

/// Applies to a fetch that sets no `max_bytes`.
const DEFAULT_FETCH_BYTES: usize = 1 << 20;

fn subject(partition: &PartitionRef) -> String {
    format!("{}/{}", partition.topic, partition.partition.get())
}

fn invalid(partition: &PartitionRef, what: &str, action: &str) -> Refusal {
    Refusal::new(Reason::InvalidArgument, what, subject(partition), action)
}

/// The partition that a request addresses. Refuses a request that is meant for another cluster.
pub(super) fn partition(
    broker: &Broker,
    cluster_id: &str,
    partition: Option<v1::Partition>,
) -> Result<PartitionRef, Refusal> {
    broker.check_cluster(cluster_id)?;
    let v1::Partition { topic, partition, raft_group_id } = partition.ok_or_else(|| {
        let what = "the request has no partition";
        Refusal::new(Reason::InvalidArgument, what, broker.node().to_string(), "set the field `partition`")
    })?;
    Ok(PartitionRef {
        topic,
        partition: PartitionNo(partition),
        group: (raft_group_id != 0).then_some(RaftGroupId(raft_group_id)),
    })
}

/// On the wire, zero selects the default.
pub(super) fn timeout(deadline_ms: u32) -> Option<Duration> {
    (deadline_ms != 0).then(|| Duration::from_millis(deadline_ms.into()))
}

/// Does not check the cluster ID, because a stream checks it only in its first request.
pub(super) fn publish_request(broker: &Broker, request: v1::PublishRequest) -> Result<PublishRequest, Refusal> {
    let partition = partition(broker, "", request.partition)?;
    let batch = match request.payload {
        Some(Payload::Batch(batch)) => batch,
        Some(Payload::Records(records)) => build_batch(records, &partition)?,
        None => {
            let what = "the request has neither a batch nor records";
            return Err(invalid(&partition, what, "set `batch` or `records`"));
        }
    };
    Ok(PublishRequest { partition, batch, client_id: request.client_id, timeout: timeout(request.deadline_ms) })
}

/// Encodes the `records` form, which exists for clients that have only the `.proto` files.
fn build_batch(records: v1::Records, partition: &PartitionRef) -> Result<Bytes, Refusal> {
    if records.records.is_empty() {
        return Err(invalid(partition, "the request has no records", "send at least one record"));
    }
    let priority = match records.priority() {
        v1::Priority::Normal => Priority::Normal,
        v1::Priority::Low => Priority::Low,
        v1::Priority::Core => Priority::Core,
    };
    let identity = if records.producer_id.is_empty() {
        // Without a producer ID, only idempotency keys protect a retry.
        BatchIdentity { producer: ProducerId::NONE, epoch: ProducerEpoch::ZERO, base_sequence: Sequence::ZERO }
    } else {
        BatchIdentity {
            producer: producer_id(&records.producer_id, partition)?,
            epoch: ProducerEpoch(records.producer_epoch),
            base_sequence: Sequence(records.base_sequence),
        }
    };
    let mut builder = BatchBuilder::new(BatchOptions { priority, ..BatchOptions::default() });
    for record in records.records {
        let record = Record {
            key: record.key,
            value: record.value,
            value_is_null: record.value_is_null,
            headers: record.headers,
            idempotency_key: Some(record.idempotency_key).filter(|key| !key.is_empty()),
            timestamp: ClientTime(record.timestamp_us),
            key_created_at: LogTime(record.key_created_at_us),
            not_after: LogTime(record.not_after_us),
        };
        builder.push(&record).map_err(|bad| bad.refusal(subject(partition)))?;
    }
    Ok(builder.finish(identity))
}

pub(super) fn producer_id(bytes: &[u8], partition: &PartitionRef) -> Result<ProducerId, Refusal> {
    ProducerId::from_slice(bytes).filter(|id| *id != ProducerId::NONE).ok_or_else(|| {
        let what = format!("a producer ID must be 16 bytes, not all zero; the request has {} bytes", bytes.len());
        invalid(partition, &what, "set `producer_id` to 16 random bytes")
    })
}

pub(super) fn publish_response(tag: u64, result: Result<Receipt, Refusal>) -> v1::PublishResponse {
    let result = match result {
        Ok(receipt) => publish_response::Result::Receipt(receipt),
        Err(refusal) => publish_response::Result::Error(refusal.into()),
    };
    v1::PublishResponse { tag, result: Some(result) }
}

/// Tells the client of a stream that the node is closing.
pub(super) fn going_away() -> v1::GoingAway {
    v1::GoingAway { reason: "the node is closing".to_owned(), leader_node: 0 }
}

pub(super) fn fetch_request(broker: &Broker, request: v1::FetchRequest) -> Result<FetchRequest, Refusal> {
    Ok(FetchRequest {
        partition: partition(broker, &request.cluster_id, request.partition)?,
        offset: Offset(request.offset),
        max_bytes: if request.max_bytes == 0 { DEFAULT_FETCH_BYTES } else { request.max_bytes as usize },
        min_bytes: request.min_bytes as usize,
        max_wait: Duration::from_millis(request.max_wait_ms.into()),
        format: if request.as_records { FetchFormat::Records } else { FetchFormat::Batches },
    })
}

pub(super) fn records(records: Vec<LogRecord>) -> v1::Records {
    let convert = |LogRecord { offset, log_time, record }| v1::Record {
        key: record.key,
        value: record.value,
        value_is_null: record.value_is_null,
        headers: record.headers,
        idempotency_key: record.idempotency_key.unwrap_or_default(),
        timestamp_us: record.timestamp.0,
        key_created_at_us: record.key_created_at.0,
        not_after_us: record.not_after.0,
        offset: offset.get(),
        log_time_us: log_time.0,
    };
    v1::Records { records: records.into_iter().map(convert).collect(), ..v1::Records::default() }
}

pub(super) fn offset_spec(at: Option<At>, partition: &PartitionRef) -> Result<OffsetSpec, Refusal> {
    match at {
        Some(At::Earliest(_)) => Ok(OffsetSpec::Earliest),
        Some(At::Latest(_)) => Ok(OffsetSpec::Latest),
        Some(At::LogTimeUs(time)) => Ok(OffsetSpec::AtTime(LogTime(time))),
        Some(At::LastBytes(bytes)) => Ok(OffsetSpec::LastBytes(bytes)),
        None => {
            let what = "the request does not specify an offset";
            Err(invalid(partition, what, "set `earliest`, `latest`, `log_time_us` or `last_bytes`"))
        }
    }
}

pub(super) fn outcome_response(KeyOutcome { report, committed_at }: KeyOutcome) -> v1::OutcomeResponse {
    let mut response = v1::OutcomeResponse {
        as_of_us: report.as_of.0,
        retained_since_us: report.retained_since.0,
        lost_through_us: report.lost_through.0,
        ..v1::OutcomeResponse::default()
    };
    let outcome = match report.outcome {
        KeyStatus::Committed(offset, payload) => {
            let (term, log_time) = committed_at.unwrap_or_default();
            (response.offset, response.epoch, response.log_time_us) = (offset.get(), term.get(), log_time.0);
            response.payload_hash = payload.0;
            v1::KeyOutcome::Committed
        }
        KeyStatus::Void => v1::KeyOutcome::Void,
        KeyStatus::Unseen => v1::KeyOutcome::NotSeenYet,
        KeyStatus::Evicted => v1::KeyOutcome::OutsideWindow,
        KeyStatus::MayBeLost => v1::KeyOutcome::MayBeLost,
    };
    response.set_outcome(outcome);
    response
}
