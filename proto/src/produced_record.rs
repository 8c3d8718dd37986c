//! A producer's latest record in a partition, as `DescribeProducer` returns it (protocol I2, I4).

use bytes::Bytes;

use crate::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Term};
use crate::time::LogTime;
use crate::v1;

/// A committed record, with the producer that published it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducedRecord {
    /// The record's offset.
    pub offset: Offset,
    /// Leader epoch (Raft term) in which it was committed.
    pub epoch: Term,
    /// The log time at which it was appended.
    pub log_time: LogTime,
    /// The producer's ID, including its session number.
    pub producer: ProducerId,
    /// The producer's epoch.
    pub producer_epoch: ProducerEpoch,
    /// The record's sequence number.
    pub sequence: Sequence,
}

impl From<ProducedRecord> for v1::ProducedRecord {
    fn from(record: ProducedRecord) -> Self {
        Self {
            offset: record.offset.0,
            epoch: record.epoch.0,
            log_time_us: record.log_time.0,
            producer_id: Bytes::copy_from_slice(&record.producer.to_bytes()),
            producer_epoch: record.producer_epoch.0,
            sequence: record.sequence.0,
        }
    }
}

impl From<&v1::ProducedRecord> for ProducedRecord {
    /// A malformed producer ID becomes [`ProducerId::NONE`], which matches no producer.
    fn from(record: &v1::ProducedRecord) -> Self {
        Self {
            offset: Offset(record.offset),
            epoch: Term(record.epoch),
            log_time: LogTime(record.log_time_us),
            producer: ProducerId::from_slice(&record.producer_id).unwrap_or_default(),
            producer_epoch: ProducerEpoch(record.producer_epoch),
            sequence: Sequence(record.sequence),
        }
    }
}
