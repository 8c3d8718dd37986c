//! Effects: the actions that the producer core asks its driver to perform.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ids::{NodeId, PartitionNo, RaftGroupId};
use quorate_proto::refusal::Refusal;

use super::error::SendError;
use super::receipt::Receipt;

/// Correlation ID of one attempt to publish one batch. The server echoes it in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestTag(pub u64);

impl RequestTag {
    /// Combines the batch serial with the attempt number modulo 256. The delivery timeout expires before a response can
    /// be 256 attempts old.
    pub(super) fn new(serial: u64, attempt: u8) -> Self {
        Self(serial << 8 | u64::from(attempt))
    }

    pub(super) fn serial(self) -> u64 {
        self.0 >> 8
    }

    pub(super) fn attempt(self) -> u8 {
        (self.0 & 0xff) as u8
    }
}

impl fmt::Display for RequestTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tag {}", self.0)
    }
}

/// The final result of sending a record.
pub type DeliveryResult = Result<Receipt, SendError>;

/// A batch to send to `node`, after all batches emitted for that node before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// Destination. Its link is up.
    pub node: NodeId,
    /// Correlation ID that the response will carry.
    pub tag: RequestTag,
    /// Topic, as `namespace/name`.
    pub topic: Arc<str>,
    /// Partition number.
    pub partition: PartitionNo,
    /// Raft group of the partition, which identifies its incarnation.
    pub group: RaftGroupId,
    /// The encoded batch.
    pub batch: Bytes,
    /// Number of records in the batch.
    pub record_count: u32,
    /// Time that remains until the client stops waiting for the response.
    pub timeout: Duration,
    /// Whether this is a retry.
    pub is_retry: bool,
    /// Whether this retries an attempt that was sent after the old leader released its lease in a handoff, either to
    /// that leader or to its successor (protocol H1).
    pub sent_after_release: bool,
}

/// A period in which publishing is stalled. Logged when it begins, every 10 s, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StallEvent {
    /// A request was refused or a connection was lost. No record has failed yet.
    Started {
        /// The first affected partition.
        partition: PartitionNo,
        /// The failure.
        cause: Arc<Refusal>,
    },
    /// Publishing is still stalled.
    Ongoing {
        /// Time since the stall began.
        duration: Duration,
        /// Number of partitions that make no progress.
        partitions: usize,
        /// Number of buffered records.
        buffered_records: u32,
        /// The latest failure.
        cause: Arc<Refusal>,
    },
    /// Every affected partition has acknowledged a batch or has nothing left to send.
    Ended {
        /// Duration of the stall.
        duration: Duration,
    },
}

/// An action for the driver. Effects must be executed in order.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<T> {
    /// Open a link to the node, then call `on_link_up` or `on_link_lost`.
    Connect {
        /// The node to connect to.
        node: NodeId,
    },
    /// Send a batch. If the link is down, drop the batch and call `on_link_lost`.
    Transmit(Transmit),
    /// Deliver a record's outcome. The record no longer counts against the buffer limits.
    Complete {
        /// The token that was passed to `send`.
        token: T,
        /// Buffer space that the record occupied, in bytes.
        size: u32,
        /// The record's outcome.
        outcome: DeliveryResult,
    },
    /// Log a change of a publishing stall.
    Stall(StallEvent),
}
