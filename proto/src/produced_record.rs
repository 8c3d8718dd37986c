//! The newest record of a producer (protocol I2, I4), as a partition remembers it and as applications are told.

use bytes::Bytes;

use crate::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Term};
use crate::time::LogTime;
use crate::v1;

/// A committed record with an offset, and who published it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducedRecord {
    /// Where it stands.
    pub offset: Offset,
    /// Leader epoch (Raft term) in which it was committed.
    pub epoch: Term,
    /// When it was appended, by the log's own clock.
    pub log_time: LogTime,
    /// Run and …
    pub producer: ProducerId,
    /// … epoch of the producer that published it …
    pub producer_epoch: ProducerEpoch,
    /// … and its sequence there.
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
    /// A malformed producer id becomes the zero id: nobody publishes with that one.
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
