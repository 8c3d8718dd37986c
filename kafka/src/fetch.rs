//! Fetch: one long poll over many partitions.
//!
//! There are no fetch sessions (KIP-227), so every request lists all its partitions. There are no transactions, so both
//! isolation levels read the same records.
//!
//! Kafka's response has no next offset. If a read ends in a gap, a made-up marker therefore moves the client across it.
//!
//! Clients keep their position when a topic is re-created, and would skip the new topic's first records. A client that
//! is reading a topic when it is deleted is therefore told that its offset is out of range.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, PartitionData};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::ResponseError;
use quorate_proto::access::Right;
use quorate_proto::ids::Offset;
use quorate_server::broker::{self, FetchFormat, FetchPayload, PartitionRef, Watermarks};
use quorate_server::limits::ResponseReservation;
use tokio::time::{sleep_until, timeout_at, Instant};

use crate::call::{Call, FoundTopic, NamedPartitions};
use crate::error::KafkaError;
use crate::positions::{FetchKey, Source};
use crate::wire::records;

/// The most bytes of records in a response, unless its only record is larger.
const RESPONSE_MAX: usize = 16 << 20;
/// A response is sent once it has this many bytes, even if the client would wait for more.
const MIN_BYTES_MAX: usize = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Partitions that are read at the same time.
const CONCURRENT_READS: usize = 16;
/// Once a response has records, it waits this long for further reads. They may be waiting for the memory that it holds.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(200);
const TOPIC_ID_VERSION: i16 = 13;
/// The first version whose response can name the new leader and its address.
const LEADER_HINT_VERSION: i16 = 16;

/// The progress of a request in one partition.
struct Cursor {
    index: i32,
    key: FetchKey,
    partition: Result<PartitionRef, KafkaError>,
    /// Set once the partition has accepted the client's position, in this request or in the one that it continues.
    source: Option<Source>,
    /// The next record to add.
    offset: Offset,
    max_bytes: usize,
    watermarks: Watermarks,
    batches: Vec<u8>,
    /// The next record does not fit.
    is_full: bool,
}

impl Cursor {
    fn refresh(&mut self, call: &Call) {
        let Ok(partition) = &self.partition else { return };
        match call.broker().watermarks(&call.caller, partition) {
            Ok(found) if (found.low..=found.high).contains(&self.offset) => {
                self.watermarks = found;
                if self.source.is_none() {
                    let probe = call.broker().deletion_probe(&call.caller, partition);
                    self.source = probe.map(|probe| Source { partition: partition.clone(), probe });
                }
            }
            Ok(found) => (self.watermarks, self.partition) = (found, Err(ResponseError::OffsetOutOfRange.into())),
            Err(refusal) => self.partition = Err(KafkaError::of_partition(refusal)),
        }
    }

    /// The error to answer with. Without one, the connection remembers where the client continues.
    fn finish(&mut self, call: &Call) -> Option<ResponseError> {
        // Records that were read before an error are valid. The next fetch reports the error.
        let error = self.partition.as_ref().err().filter(|_| self.batches.is_empty()).map(|error| error.kind);
        // Offset 0 is right for any topic.
        match self.source.take().filter(|_| self.offset > Offset::ZERO) {
            Some(source) if error.is_none() => call.positions.lock().on_fetched(self.key, source, self.offset),
            Some(source) if source.probe.is_deleted() => return Some(ResponseError::OffsetOutOfRange),
            _ => {}
        }
        error
    }

    /// The read that would add to the response, if any.
    fn next_read(&self, bytes_left: usize) -> Option<broker::FetchRequest> {
        let partition = self.partition.as_ref().ok().filter(|_| !self.is_full && self.offset < self.watermarks.high)?;
        Some(broker::FetchRequest {
            partition: partition.clone(),
            offset: self.offset,
            max_bytes: self.capacity(bytes_left).max(1),
            min_bytes: 0,
            max_wait: Duration::ZERO,
            format: FetchFormat::Records,
        })
    }

    fn capacity(&self, bytes_left: usize) -> usize {
        self.max_bytes.saturating_sub(self.batches.len()).min(bytes_left)
    }
}

/// A response that is being filled.
struct Collector<'a> {
    call: &'a Call,
    cursors: Vec<Cursor>,
    requested_bytes: usize,
    /// At most `requested_bytes`, and less when memory is short.
    max_bytes: usize,
    bytes: usize,
    reservations: Vec<ResponseReservation>,
}

impl Collector<'_> {
    async fn long_poll(&mut self, min_bytes: usize, deadline: Instant) {
        let (call, mut closing) = (self.call, self.call.broker().closing());
        loop {
            self.cursors.iter_mut().for_each(|cursor| cursor.refresh(call));
            self.read_available().await;
            let has_ended = |cursor: &Cursor| cursor.partition.is_err() || cursor.offset < cursor.watermarks.high;
            if self.bytes >= min_bytes || self.cursors.is_empty() || self.cursors.iter().any(has_ended) {
                return;
            }
            let watched =
                self.cursors.iter().filter_map(|cursor| Some((cursor.partition.as_ref().ok()?, cursor.offset)));
            let mut changes: FuturesUnordered<_> =
                watched.map(|(partition, end)| call.broker().wait_for_records(&call.caller, partition, end)).collect();
            tokio::select! {
                biased;
                () = sleep_until(deadline) => return,
                _ = closing.wait_for(|closing| *closing) => return,
                _ = changes.next() => {}
            }
        }
    }

    /// Reads once from each partition that has records, in the order of the request, until the response is full.
    async fn read_available(&mut self) {
        let (call, mut next, mut give_up_at) = (self.call, 0, None);
        let (mut reads, mut promised) = (FuturesUnordered::new(), 0);
        if self.bytes == 0 {
            // The whole response gets the share of the node's memory that a single read would.
            self.max_bytes = call.caller.connection.responses.reserve(self.requested_bytes as u64).bytes();
        }
        loop {
            // The first read runs alone, so that the exemption from the limits goes to the first partition in order.
            let concurrent = if self.bytes == 0 { 1 } else { CONCURRENT_READS };
            while next < self.cursors.len() && reads.len() < concurrent {
                let bytes_left = self.max_bytes.saturating_sub(self.bytes + promised);
                if bytes_left == 0 {
                    break;
                }
                if let Some(request) = self.cursors[next].next_read(bytes_left) {
                    promised += request.max_bytes;
                    reads.push(
                        async move { (next, request.max_bytes, call.broker().fetch(&call.caller, &request).await) },
                    );
                }
                next += 1;
            }
            let finished = match give_up_at {
                Some(deadline) => timeout_at(deadline, reads.next()).await.ok().flatten(),
                None => reads.next().await,
            };
            let Some((position, requested, result)) = finished else { return };
            promised -= requested;
            match result {
                Ok(response) => self.add(position, requested, response),
                Err(refusal) => self.cursors[position].partition = Err(KafkaError::of_partition(refusal)),
            }
            if self.bytes > 0 && *give_up_at.get_or_insert(Instant::now() + STRAGGLER_TIMEOUT) < Instant::now() {
                return;
            }
            // A read from the tail cache never waits, and would keep other connections from running.
            tokio::task::consume_budget().await;
        }
    }

    fn add(&mut self, position: usize, requested: usize, response: broker::FetchResponse) {
        let FetchPayload::Records(found) = response.payload else { return };
        let cursor = &mut self.cursors[position];
        let before = cursor.batches.len();
        let limit = requested.min(self.max_bytes.saturating_sub(self.bytes));
        // The first record of a response is exempt from the limits, so that a consumer always advances (KIP-74).
        let count = records::encode(&found, limit, self.bytes == 0, &mut cursor.batches);
        cursor.offset = found[..count].last().map_or(cursor.offset, |last| last.offset.next());
        cursor.is_full = count < found.len();
        if !cursor.is_full && cursor.offset < response.next_offset {
            let added = cursor.batches.len() - before;
            cursor.is_full = self.bytes + added > 0 && added + records::GAP_MARKER_LEN > limit;
            if !cursor.is_full {
                records::encode_gap_marker(response.next_offset, &mut cursor.batches);
                cursor.offset = response.next_offset;
            }
        }
        cursor.watermarks = Watermarks { low: response.low_watermark, high: response.high_watermark };
        self.bytes += cursor.batches.len() - before;
        self.reservations.extend((count > 0).then_some(response.reservation));
    }
}

/// Returns the response, and the memory to hold until it has been written.
pub(crate) async fn fetch(call: &Call, request: FetchRequest) -> (FetchResponse, Vec<ResponseReservation>) {
    if request.session_id != 0 {
        return (FetchResponse::default().with_error_code(ResponseError::FetchSessionIdNotFound.code()), Vec::new());
    }
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or(0);
    let max_bytes = size(request.max_bytes).clamp(1, RESPONSE_MAX);
    let mut collector = Collector {
        call,
        cursors: Vec::new(),
        requested_bytes: max_bytes,
        max_bytes,
        bytes: 0,
        reservations: Vec::new(),
    };
    let (mut topics, mut named) = (Vec::<FoundTopic>::new(), NamedPartitions::default());
    for wanted in &request.topics {
        let topic = match call.version {
            TOPIC_ID_VERSION.. => call.topic_by_id(Right::Consume, wanted.topic_id),
            _ => call.topic(Right::Consume, &wanted.topic),
        };
        let name = xxhash_rust::xxh3::xxh3_64(wanted.topic.as_bytes());
        for part in &wanted.partitions {
            let key = (name, wanted.topic_id, part.partition);
            let offset = Offset(part.fetch_offset.cast_unsigned());
            let found = named.add(&topic, part.partition);
            // A position belongs to the partition that it came from, whichever has that name now.
            let source = call.positions.lock().take_source(&key, offset);
            collector.cursors.push(Cursor {
                index: part.partition,
                key,
                partition: source.as_ref().map_or(found, |source| Ok(source.partition.clone())),
                source,
                offset,
                max_bytes: size(part.partition_max_bytes),
                watermarks: Watermarks { low: Offset(u64::MAX), high: Offset(u64::MAX) },
                batches: Vec::new(),
                is_full: false,
            });
        }
        topics.push(topic);
    }
    let wait = Duration::from_millis(size(request.max_wait_ms) as u64).min(WAIT_MAX);
    collector.long_poll(size(request.min_bytes).min(MIN_BYTES_MAX), Instant::now() + wait).await;

    let (mut response, mut leaders, read_at) = (FetchResponse::default(), BTreeMap::new(), Instant::now());
    let mut cursors = collector.cursors.into_iter();
    for (wanted, topic) in request.topics.into_iter().zip(topics) {
        let mut answers = Vec::new();
        for mut cursor in cursors.by_ref().take(wanted.partitions.len()) {
            let error = cursor.finish(call);
            // Watermarks that were never read become -1.
            let mut answer = PartitionData::default()
                .with_partition_index(cursor.index)
                .with_error_code(error.map_or(0, |error| error.code()))
                .with_high_watermark(cursor.watermarks.high.get().cast_signed())
                .with_last_stable_offset(cursor.watermarks.high.get().cast_signed())
                .with_log_start_offset(cursor.watermarks.low.get().cast_signed())
                .with_records(Some(cursor.batches.into()));
            if let (Ok(topic), Some(ResponseError::NotLeaderOrFollower)) = (&topic, error) {
                let leader = call.cluster().other_leader(topic, cursor.index, read_at).await;
                if let Some(leader) = leader.filter(|_| call.version >= LEADER_HINT_VERSION) {
                    answer.current_leader =
                        LeaderIdAndEpoch::default().with_leader_id(leader.endpoint.id).with_leader_epoch(leader.epoch);
                    leaders.insert(leader.endpoint.id, leader.endpoint);
                }
            }
            answers.push(answer);
        }
        let answer = FetchableTopicResponse::default().with_topic(wanted.topic).with_topic_id(wanted.topic_id);
        response.responses.push(answer.with_partitions(answers));
    }
    for at in leaders.into_values() {
        response.node_endpoints.push(NodeEndpoint::default().with_node_id(at.id).with_host(at.host).with_port(at.port));
    }
    (response, collector.reservations)
}
