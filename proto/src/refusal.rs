//! Refusals, the errors that clients receive. Each says what happened, to what, whether it was applied, and what to do.

use std::fmt;
use std::time::Duration;

pub use crate::enums::Reason;
use crate::ids::{NodeId, PartitionNo, Sequence};

/// A refused request. `reason` is stable, and the texts are for humans.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Refusal {
    /// The reason code, documented in `docs/errors/<REASON>.md`.
    pub reason: Reason,
    /// What happened.
    pub message: String,
    /// What the error refers to, such as a partition, a node or an offset.
    pub subject: String,
    /// The outcome is unknown: the request may have been applied.
    pub maybe_applied: bool,
    /// What to do next.
    pub action: String,
    /// How long to wait before retrying.
    pub retry_after: Option<Duration>,
    /// The current leader's node, if known.
    pub leader: Option<NodeId>,
    /// For `OUT_OF_SEQUENCE`: the sequence number that the partition expects next.
    #[doc(hidden)]
    pub expected_sequence: Option<Sequence>,
    /// How long ago the refusing node stopped leading the partition (protocol H1, F3).
    #[doc(hidden)]
    pub released_ago: Option<Duration>,
    /// For `WRONG_PARTITION`: the partition that the record belongs to.
    pub expected_partition: Option<PartitionNo>,
}

impl Refusal {
    /// A refusal of a request that was not applied.
    pub fn new(
        reason: Reason,
        message: impl Into<String>,
        subject: impl Into<String>,
        action: impl Into<String>,
    ) -> Self {
        Self {
            reason,
            message: message.into(),
            subject: subject.into(),
            maybe_applied: false,
            action: action.into(),
            retry_after: None,
            leader: None,
            expected_sequence: None,
            released_ago: None,
            expected_partition: None,
        }
    }

    /// Marks the outcome as unknown.
    #[must_use]
    pub fn with_unknown_outcome(mut self) -> Self {
        self.maybe_applied = true;
        self
    }

    /// Sets the delay before a retry.
    #[must_use]
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.retry_after = Some(delay);
        self
    }

    /// Sets the current leader's node.
    #[must_use]
    #[doc(hidden)]
    pub fn with_leader(mut self, leader: Option<NodeId>) -> Self {
        self.leader = leader;
        self
    }

    /// Sets how long ago the refusing node stopped leading.
    #[must_use]
    #[doc(hidden)]
    pub fn released_ago(mut self, ago: Option<Duration>) -> Self {
        self.released_ago = ago;
        self
    }

    /// Whether this attempt was not applied and never will be. The opposite of [`Self::maybe_applied`].
    #[must_use]
    pub fn is_definite(&self) -> bool {
        !self.maybe_applied
    }

    /// Whether the same request may succeed later. If [`Self::maybe_applied`] is set, a retry of a record is only safe
    /// with an idempotency key.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        self.maybe_applied
            || matches!(
                self.reason,
                Reason::NotLeader
                    | Reason::NoLeader
                    | Reason::Fenced
                    | Reason::Handoff
                    | Reason::Busy
                    | Reason::Degraded
                    | Reason::ObjectStoreUnavailable
                    | Reason::Quota
                    | Reason::StorageFull
                    | Reason::Deadline
                    | Reason::Unreachable
                    | Reason::RefusedUnsafe
            )
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.maybe_applied { "may have been applied" } else { "not applied" };
        write!(f, "{}: {} ({}); {outcome}; {}", self.reason.as_str(), self.message, self.subject, self.action)
    }
}

impl std::error::Error for Refusal {}

#[doc(hidden)]
impl From<Refusal> for crate::v1::Error {
    fn from(refusal: Refusal) -> Self {
        Self {
            reason: refusal.reason.into(),
            message: refusal.message,
            subject: refusal.subject,
            maybe_applied: refusal.maybe_applied,
            action: refusal.action,
            retry_after_ms: refusal.retry_after.map_or(0, |d| u32::try_from(d.as_millis()).unwrap_or(u32::MAX).max(1)),
            leader_node: refusal.leader.map_or(0, NodeId::get),
            expected_sequence: refusal.expected_sequence.map_or(0, Sequence::get),
            expected_partition: refusal.expected_partition.map(PartitionNo::get),
            released_ago_us: refusal.released_ago.map_or(0, |ago| u64::try_from(ago.as_micros()).unwrap_or(u64::MAX)),
        }
    }
}

#[doc(hidden)]
impl From<crate::v1::Error> for Refusal {
    fn from(error: crate::v1::Error) -> Self {
        let reason = error.reason();
        Self {
            reason,
            message: error.message,
            subject: error.subject,
            maybe_applied: error.maybe_applied,
            action: error.action,
            retry_after: (error.retry_after_ms > 0).then(|| Duration::from_millis(error.retry_after_ms.into())),
            leader: NodeId(error.leader_node).non_zero(),
            expected_sequence: (reason == Reason::OutOfSequence).then_some(Sequence(error.expected_sequence)),
            expected_partition: error.expected_partition.map(PartitionNo),
            released_ago: (error.released_ago_us > 0).then(|| Duration::from_micros(error.released_ago_us)),
        }
    }
}
