//! [`ConsumerRecord`], and its decoding from fetched batches.

use bytes::Bytes;
use quorate_proto::batch::{StoredBatchView, StoredRecords};
use quorate_proto::ids::{Offset, PartitionNo, Term};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

/// A committed record read from a partition.
///
/// Its bytes share the buffer of the fetch response, which can be several MiB. To keep a few records for a long time,
/// copy them with [`detached`](Self::detached).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerRecord {
    /// The record's partition.
    pub partition: PartitionNo,
    /// The record's offset.
    pub offset: Offset,
    /// Record key.
    pub key: Option<Bytes>,
    /// Record value.
    pub value: Bytes,
    /// The value is null rather than empty, as in a Kafka tombstone.
    pub value_is_null: bool,
    /// Headers, in the order in which the producer added them. A value of `None` is null.
    pub headers: Vec<(String, Option<Bytes>)>,
    /// Idempotency key.
    pub idempotency_key: Option<Bytes>,
    /// The producer's timestamp, like Kafka's `CreateTime`.
    pub timestamp: LogTime,
    /// When the idempotency key was created, if the producer gave a time.
    pub key_created_at: Option<LogTime>,
    /// The expiry time, if the producer gave one.
    pub not_after: Option<LogTime>,
    /// Log time at which the record was appended, like Kafka's `LogAppendTime`.
    pub log_time: LogTime,
    /// Leader epoch (Raft term) in which the record was committed.
    pub leader_epoch: Term,
}

impl ConsumerRecord {
    /// Returns a copy that owns its bytes and does not keep the fetch response in memory.
    #[must_use]
    pub fn detached(&self) -> Self {
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        Self {
            key: self.key.as_ref().map(own),
            value: own(&self.value),
            headers: self.headers.iter().map(|(name, value)| (name.clone(), value.as_ref().map(own))).collect(),
            idempotency_key: self.idempotency_key.as_ref().map(own),
            ..self.clone()
        }
    }
}

pub(crate) fn header_pair(header: quorate_proto::v1::Header) -> (String, Option<Bytes>) {
    (header.name, (!header.is_null).then_some(header.value))
}

/// Read position within a fetched chunk.
#[derive(Debug)]
pub(crate) struct ChunkCursor {
    pub(crate) partition: PartitionNo,
    /// Records below this offset were already delivered or were not requested.
    from: Offset,
    /// Batches not yet decoded, in reverse order.
    batches: Vec<StoredBatchView>,
    records: Option<(StoredRecords, LogTime, Term)>,
}

impl ChunkCursor {
    pub(crate) fn new(partition: PartitionNo, from: Offset, mut batches: Vec<StoredBatchView>) -> Self {
        batches.reverse();
        Self { partition, from, batches, records: None }
    }
}

impl Iterator for ChunkCursor {
    type Item = Result<ConsumerRecord, Refusal>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((records, log_time, epoch)) = &mut self.records {
                for read in records.by_ref() {
                    let (offset, record) = match read {
                        Ok(read) => read,
                        Err(bad) => return Some(Err(corrupt(self.partition, &bad.to_string()))),
                    };
                    if offset < self.from {
                        continue;
                    }
                    return Some(Ok(ConsumerRecord {
                        partition: self.partition,
                        offset,
                        key: record.key,
                        value: record.value,
                        value_is_null: record.value_is_null,
                        headers: record.headers.into_iter().map(header_pair).collect(),
                        idempotency_key: record.idempotency_key,
                        timestamp: LogTime(record.timestamp.0),
                        key_created_at: Some(record.key_created_at).filter(|at| *at != LogTime::ZERO),
                        not_after: Some(record.not_after).filter(|at| *at != LogTime::ZERO),
                        log_time: *log_time,
                        leader_epoch: *epoch,
                    }));
                }
            }
            let batch = self.batches.pop()?;
            match batch.records() {
                Ok(records) => self.records = Some((records, batch.prefix().log_time, batch.prefix().epoch)),
                Err(bad) => return Some(Err(corrupt(self.partition, &bad.to_string()))),
            }
        }
    }
}

pub(crate) fn corrupt(partition: PartitionNo, what: &str) -> Refusal {
    Refusal::new(
        Reason::Corrupt,
        format!("stored records cannot be read: {what}"),
        partition.to_string(),
        "continue from a later offset and report this to an operator; replicas can be repaired from each other",
    )
}
