//! Results that a producer returns to the application.

use std::sync::Arc;

use quorate_proto::ids::{NodeId, Offset, PartitionNo, Term};
use quorate_proto::time::LogTime;

/// Acknowledges a committed record, like Kafka's `RecordMetadata`. The record is flushed on a majority of the replicas,
/// and its position in the log is permanent (protocol W1).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The record's partition.
    pub partition: PartitionNo,
    /// The record's offset; for a duplicate, the offset of the original. `None` only if a retry was acknowledged after
    /// the partition had dropped the batch's offsets. The record is committed in that case too.
    pub offset: Option<Offset>,
    /// Leader epoch (Raft term) in which the record was committed.
    pub leader_epoch: Term,
    /// Log time at which the record was appended (protocol W5).
    pub log_time: LogTime,
    /// Nodes known to have flushed the record when it was committed.
    pub durable_on: Arc<[NodeId]>,
    /// Offset of the original, if this record was dropped because its idempotency key was already used with the same
    /// payload. The client's own retries do not set this.
    pub duplicate_of: Option<Offset>,
}

/// Counts of a producer's record outcomes since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerStats {
    /// Acknowledged records, including duplicates.
    pub committed: u64,
    /// Acknowledged records that were dropped as duplicates.
    pub duplicates: u64,
    /// Records that were refused or never sent. They are not in the log.
    pub refused: u64,
    /// Records whose outcome is unknown.
    pub unresolved: u64,
}
