//! ListOffsets and OffsetForLeaderEpoch.

use std::time::Duration;

use kafka_protocol::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka_protocol::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::Right;
use quorate_proto::ids::Offset;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_server::broker::{FetchFormat, FetchPayload, FetchRequest, ListedOffset, OffsetSpec, PartitionRef};

use crate::call::{partition_of, Call, NamedPartitions};
use crate::cluster::leader_epoch;
use crate::error::KafkaError;
use crate::wire::records::timestamp;
use crate::{concurrently, in_order};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
/// A search by time starts this long before the requested time, in case the producer's clock was ahead.
const CLOCK_SKEW_MS: i64 = 1_000;
/// A search by time makes at most this many reads of this many bytes.
const SEARCH_READS_MAX: usize = 32;
const SEARCH_READ_BYTES: usize = 1 << 20;
const LEADER_EPOCH_VERSION: i16 = 4;

pub(crate) async fn list_offsets(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let (mut named, mut topics) = (NamedPartitions::default(), Vec::new());
    for wanted in request.topics {
        let topic = call.topic(Right::Describe, &wanted.name);
        let parts: Vec<_> =
            wanted.partitions.into_iter().map(|part| (named.add(&topic, part.partition_index), part)).collect();
        let partitions = concurrently(parts, |(partition, wanted)| async move {
            let answer = async { list_offset(call, partition?, wanted.timestamp).await }.await;
            let failed = |error: KafkaError| ListOffsetsPartitionResponse::default().with_error_code(error.code());
            answer.unwrap_or_else(failed).with_partition_index(wanted.partition_index)
        });
        topics.push(ListOffsetsTopicResponse::default().with_partitions(partitions.await).with_name(wanted.name));
    }
    ListOffsetsResponse::default().with_topics(topics)
}

async fn list_offset(
    call: &Call,
    partition: PartitionRef,
    time_ms: i64,
) -> Result<ListOffsetsPartitionResponse, KafkaError> {
    let spec = match time_ms {
        LATEST => OffsetSpec::Latest,
        EARLIEST | EARLIEST_LOCAL => OffsetSpec::Earliest,
        0.. => OffsetSpec::AtTime(LogTime((time_ms - CLOCK_SKEW_MS).max(0).saturating_mul(1_000))),
        _ => return Err(ResponseError::UnsupportedVersion.into()),
    };
    let ListedOffset { offset, term, .. } = look_up(call, &partition, spec).await?;
    let found = match spec {
        OffsetSpec::AtTime(_) => search(call, partition, offset, time_ms).await.map_err(KafkaError::of_partition)?,
        _ => Some((offset, -1)),
    };
    let answer = ListOffsetsPartitionResponse::default();
    let Some((offset, time_ms)) = found else { return Ok(answer) };
    let epoch = if call.version >= LEADER_EPOCH_VERSION { leader_epoch(term.get()) } else { -1 };
    Ok(answer.with_offset(offset.get().cast_signed()).with_timestamp(time_ms).with_leader_epoch(epoch))
}

async fn look_up(call: &Call, partition: &PartitionRef, spec: OffsetSpec) -> Result<ListedOffset, KafkaError> {
    call.broker().list_offset(&call.caller, partition, spec).await.map_err(KafkaError::of_partition)
}

/// Finds the first record from `offset` on whose timestamp is at least `time_ms`, and returns its offset and timestamp.
///
/// Kafka searches by the producer's timestamp, but the index has only the log time. A record is appended after it is
/// created, so the index gives a lower bound. If the search is cut short, its last record is returned: the consumer then
/// starts too early, but skips nothing.
async fn search(
    call: &Call,
    partition: PartitionRef,
    offset: Offset,
    time_ms: i64,
) -> Result<Option<(Offset, i64)>, Refusal> {
    let (max_bytes, format) = (SEARCH_READ_BYTES, FetchFormat::Records);
    let mut request = FetchRequest { partition, offset, max_bytes, min_bytes: 0, max_wait: Duration::ZERO, format };
    let mut last = None;
    for _ in 0..SEARCH_READS_MAX {
        let response = match call.broker().fetch(&call.caller, &request).await {
            // A caller that may only describe the topic gets the lower bound.
            Err(refusal) if refusal.reason == Reason::Forbidden => return Ok(Some((offset, time_ms))),
            result => result?,
        };
        let FetchPayload::Records(records) = response.payload else { break };
        for record in &records {
            last = Some((record.offset, timestamp(record)));
            if timestamp(record) >= time_ms {
                return Ok(last);
            }
        }
        if response.next_offset >= response.readable_end {
            return Ok(None);
        }
        request.offset = response.next_offset;
        drop((records, response.reservation));
        tokio::task::yield_now().await;
    }
    Ok(last)
}

/// Consumers read only committed records, so no epoch ends before their position. Every epoch is reported to end at the
/// high watermark.
pub(crate) async fn epoch_ends(call: &Call, request: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
    let topics = in_order(request.topics, |wanted| async move {
        let topic = &call.topic(Right::Describe, &wanted.topic);
        let partitions = concurrently(wanted.partitions, |wanted| async move {
            let answer = EpochEndOffset::default().with_partition(wanted.partition);
            match async { look_up(call, &partition_of(topic, wanted.partition)?, OffsetSpec::Latest).await }.await {
                Ok(end) => {
                    answer.with_leader_epoch(wanted.leader_epoch).with_end_offset(end.offset.get().cast_signed())
                }
                Err(error) => answer.with_error_code(error.code()),
            }
        });
        OffsetForLeaderTopicResult::default().with_partitions(partitions.await).with_topic(wanted.topic)
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.await)
}
