//! [`ConsumerRecord`], and its decoding from fetched batches.

use std::ops::Range;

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

/// Read position within a fetched chunk. It yields the records in a range of offsets.
#[derive(Debug)]
pub(crate) struct ChunkCursor {
    pub(crate) partition: PartitionNo,
    /// The offsets that have not been read. Those without a record in the batches are gaps (protocol R3).
    unread: Range<Offset>,
    /// Batches not yet decoded, in reverse order.
    batches: Vec<StoredBatchView>,
    records: Option<(StoredRecords, LogTime, Term)>,
    /// The end of the batch that is being decoded.
    batch_end: Offset,
}

impl ChunkCursor {
    /// `offsets` lies between the fetch's offset and the response's next offset.
    pub(crate) fn new(partition: PartitionNo, offsets: Range<Offset>, mut batches: Vec<StoredBatchView>) -> Self {
        batches.reverse();
        Self { partition, unread: offsets, batches, records: None, batch_end: Offset::ZERO }
    }

    pub(crate) fn unread(&self) -> &Range<Offset> {
        &self.unread
    }

    /// Crosses the gap at the read position, if there is one.
    pub(crate) fn skip_gap(&mut self) -> Option<Range<Offset>> {
        let Range { start, end } = self.unread;
        if start < self.batch_end {
            return None;
        }
        let next_batch = self.batches.iter().rev().find(|batch| batch.end_offset() > batch.base_offset().max(start));
        self.unread.start = next_batch.map_or(end, |batch| batch.base_offset().min(end)).max(start);
        Some(start..self.unread.start).filter(|gap| !gap.is_empty())
    }
}

impl Iterator for ChunkCursor {
    type Item = Result<ConsumerRecord, Refusal>;

    fn next(&mut self) -> Option<Self::Item> {
        self.skip_gap();
        if self.unread.is_empty() {
            return None;
        }
        loop {
            if let Some((records, log_time, epoch)) = &mut self.records {
                for read in records.by_ref() {
                    let (offset, record) = match read {
                        Ok(read) => read,
                        Err(bad) => return Some(Err(corrupt(self.partition, &bad.to_string()))),
                    };
                    if offset < self.unread.start {
                        continue;
                    }
                    self.unread.start = offset.next();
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
            self.batch_end = batch.end_offset();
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
