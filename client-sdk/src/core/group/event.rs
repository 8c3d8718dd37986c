//! What a group consumer tells the application about itself.

use std::fmt;

use quorate_proto::ids::{GroupEpoch, Offset, PartitionNo};
use quorate_proto::refusal::Refusal;

/// A change in a group consumer. Each `Assigned` is eventually followed by `Revoked` or `Lost`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupEvent {
    /// The member has claimed the partition (protocol G1), and has committed a start offset if it needed one.
    Assigned {
        /// The partition.
        partition: PartitionNo,
        /// The fencing epoch of its deliveries.
        epoch: GroupEpoch,
        /// The committed offset; `None` if the group has none.
        offset: Option<Offset>,
    },
    /// The partition delivers nothing more. Acknowledge its outstanding deliveries, so that it can move.
    Revoking {
        /// The partition.
        partition: PartitionNo,
    },
    /// The member has committed its acknowledgements and released the partition.
    Revoked {
        /// The partition.
        partition: PartitionNo,
    },
    /// The member lost the partition without releasing it. Records whose acknowledgement was not committed are
    /// delivered again.
    Lost {
        /// The partition.
        partition: PartitionNo,
    },
    /// For 1 s, a limit has kept the partition from delivering new records.
    Stalled {
        /// The partition.
        partition: PartitionNo,
        /// The limit.
        reason: StallReason,
    },
    /// A stalled partition can deliver new records again.
    Resumed {
        /// The partition.
        partition: PartitionNo,
    },
    /// The group had no offset in the partition, and the `start_at` policy was applied.
    Started {
        /// The partition.
        partition: PartitionNo,
        /// The committed offset now.
        offset: Offset,
    },
    /// Retention deleted records that the group had not acknowledged, and the `on_out_of_range` policy was applied.
    Skipped {
        /// The partition.
        partition: PartitionNo,
        /// The committed offset before.
        from: Offset,
        /// The committed offset now.
        to: Offset,
    },
    /// A delivery has exceeded `max_processing`.
    Slow {
        /// The record's partition.
        partition: PartitionNo,
        /// The record's offset.
        offset: Offset,
    },
    /// A record has been stored in the dead-letter topic.
    DeadLettered {
        /// The record's partition.
        partition: PartitionNo,
        /// The record's offset.
        offset: Offset,
    },
    /// A dead letter could not be published. The consumer keeps trying, and holds back the record's key meanwhile.
    DeadLetterDelayed {
        /// The record's partition.
        partition: PartitionNo,
        /// The record's offset.
        offset: Offset,
        /// The first failure.
        cause: Box<Refusal>,
    },
    /// The application read events too slowly, so the oldest were discarded.
    Missed {
        /// The number of discarded events.
        count: u64,
    },
}

/// The limit that keeps a partition from delivering new records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StallReason {
    /// The application has `max_unacked` deliveries of the partition.
    MaxUnacked,
    /// 10 000 deliveries wait for a commit.
    Uncommitted,
    /// 255 records have failed and are not yet acknowledged.
    FailedRecords,
    /// 10 000 records are held back or unacknowledged.
    HeldRecords,
    /// Held-back records fill their part of `buffer_bytes`.
    HeldBytes,
}

impl fmt::Display for StallReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::MaxUnacked => "the application has too many unacknowledged deliveries",
            Self::Uncommitted => "too many deliveries wait for a commit",
            Self::FailedRecords => "too many records have failed",
            Self::HeldRecords => "too many records are held back",
            Self::HeldBytes => "held-back records fill the buffer",
        })
    }
}

/// The state of a partition that the member owns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition.
    pub partition: PartitionNo,
    /// The fencing epoch of its deliveries.
    pub epoch: GroupEpoch,
    /// The committed offset: all earlier records are durably acknowledged. `None` if the group has no offset.
    pub committed: Option<Offset>,
    /// The string stored with the committed offset.
    pub metadata: String,
    /// The offset after the partition's last record, as of the latest response.
    pub high_watermark: Offset,
    /// Whether a record below `high_watermark`, or a requeued one, has yet to be read from the log.
    pub has_unread: bool,
    /// The number of deliveries that the application has.
    pub outstanding: usize,
    /// The number of records that wait for a retry, for an earlier record with their key, or to be dead-lettered.
    pub held: usize,
}
