//! Errors for records that were not acknowledged.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_proto::hash::PayloadHash;
use quorate_proto::ids::{Offset, PartitionNo, ProducerEpoch, ProducerId, Sequence};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};

/// Why a record has no receipt. Applications get a variant that can resolve the record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The cluster or the client refused the record. This is definite: this send will never put it in the log.
    #[error("{0}")]
    Refused(Arc<Refusal>),
    /// The record may be in the log. Either the client abandoned it without a response, or the partition no longer
    /// knows whether an earlier copy was applied.
    #[error("{0}")]
    Unresolved(Arc<Unresolved>),
}

impl SendError {
    /// Creates a definite error from a refusal.
    #[must_use]
    pub fn refused(refusal: Refusal) -> Self {
        Self::Refused(Arc::new(refusal))
    }

    /// Returns the stable error code.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.refusal().reason
    }

    /// Returns the details: what failed, on which object, whether it may have been applied, and what to do.
    #[must_use]
    pub fn refusal(&self) -> &Refusal {
        match self {
            Self::Refused(refusal) => refusal,
            Self::Unresolved(unresolved) => &unresolved.refusal,
        }
    }

    /// Returns true if the record is not in the log and never will be. The opposite of [`Self::maybe_applied`].
    #[must_use]
    pub fn is_definite(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns true if the record may be in the log.
    #[must_use]
    pub fn maybe_applied(&self) -> bool {
        !self.is_definite()
    }
}

/// Identifies a record whose outcome is unknown.
///
/// The producer bumps its epoch after abandoning a record. The outcome is therefore final once the partition commits
/// any batch of a later epoch: the record is in the log, or it never will be (protocol I4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unresolved {
    /// Why the record was abandoned. `maybe_applied` is set.
    pub refusal: Refusal,
    /// The partition that the record was sent to.
    pub partition: PartitionNo,
    /// Producer ID.
    pub producer: ProducerId,
    /// Producer epoch.
    pub epoch: ProducerEpoch,
    /// Sequence number. Together with the producer ID and epoch, it identifies the record.
    pub sequence: Sequence,
    /// The record's idempotency key, by which the outcome can be looked up.
    pub idempotency_key: Option<Bytes>,
    /// Hash of the record key and value. Distinguishes this record from another one with the same idempotency key.
    pub payload_hash: PayloadHash,
    /// Creation time of the idempotency key; zero if the application gave none.
    pub key_created_at: LogTime,
    /// When the producer buffered the record, on the client's monotonic clock.
    pub enqueued_at: BootTime,
    /// Lower bound for the record's offset, if it is in the log. `None` if no bound is known.
    pub min_offset: Option<Offset>,
    /// Whether the producer is named. If so, its next session decides the outcome ([`super::TakeoverResult`]).
    pub named: bool,
}

impl fmt::Display for Unresolved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} [{}, producer {}, {}, {}]",
            self.refusal, self.partition, self.producer, self.epoch, self.sequence
        )
    }
}
