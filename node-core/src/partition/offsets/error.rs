//! Why an operation on a group's offsets is refused.

use std::time::Duration;

use quorate_proto::groups::BadName;
use quorate_proto::ids::{GroupEpoch, Offset};
use quorate_proto::refusal::{Reason, Refusal};

use super::LogBounds;

/// The retry delay for a condition that the cluster resolves by itself.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A refused operation. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OffsetsError {
    /// The caller's epoch is not that of the current claim (protocol G1).
    #[error("the member no longer owns the partition: it has {given}, and the partition is at {current}")]
    Fenced {
        /// The caller's epoch.
        given: GroupEpoch,
        /// The partition's epoch.
        current: GroupEpoch,
    },
    /// The claim was released or never made, or the group was deleted.
    #[error("the member has no active claim on the partition")]
    NotClaimed,
    /// The grant's proof is wrong (protocol G1).
    #[error("the observers have not issued this grant")]
    NotGranted,
    /// A later commit of the claim has been applied.
    #[error("the claim has had a commit with a higher sequence number")]
    Superseded,
    /// A Kafka client outside the group would reverse a move that it has not seen (protocol G7).
    #[error("the committed offset was moved to {0} after the client had read it")]
    MovedMeanwhile(Offset),
    /// The group, or its latest reset, has not reached the partition yet (protocol G3).
    #[error("the partition does not know of the group or of its latest reset yet")]
    NotYetKnown,
    /// The record cannot be requeued before its dead letter is acknowledged (protocol G4).
    #[error("the record is still being moved to the dead-letter topic")]
    DeadLetterPending,
    /// The group has no committed offset.
    #[error("the group has no committed offset in the partition")]
    NoOffset,
    /// The offset is not in the log.
    #[error("{0} is out of range: the log starts at {low} and ends at {high}", low = .1.low.get(), high = .1.high.get())]
    OutOfRange(Offset, LogBounds),
    /// The offset is between the watermarks, but has no record (protocol R3).
    #[error("no record has {0}: it is in a gap that a recovery has left")]
    InGap(Offset),
    /// A limit would be exceeded: what it counts, and its value.
    #[error("too many {0}: the limit is {1}")]
    Limit(&'static str, usize),
    /// A name is invalid.
    #[error(transparent)]
    Name(#[from] BadName),
    /// Another field is invalid.
    #[error("{0}")]
    Invalid(&'static str),
}

impl OffsetsError {
    /// The refusal for the client. `subject` names the partition and the group.
    #[must_use]
    pub fn refusal(self, subject: String) -> Refusal {
        let (reason, action) = match self {
            Self::Fenced { .. } | Self::NotClaimed | Self::NotGranted | Self::Superseded => {
                (Reason::StaleMember, "stop reading the partition; its next owner gets the unacknowledged records")
            }
            Self::MovedMeanwhile(_) => (Reason::PlanStale, "read the committed offset again, and continue from it"),
            Self::NotYetKnown | Self::DeadLetterPending => (Reason::Busy, "retry after the given delay"),
            Self::NoOffset => (Reason::NoOffset, "choose a start position, or run `quorate group reset`"),
            Self::OutOfRange(..) => (Reason::OffsetOutOfRange, "use an offset within the log"),
            Self::InGap(_) => (Reason::OffsetOutOfRange, "if a record had this offset before the recovery, it is lost"),
            Self::Limit(..) => (Reason::LimitExceeded, "send less, or settle older records first"),
            Self::Invalid(_) => (Reason::InvalidArgument, "correct the request"),
            Self::Name(bad) => {
                let mut refusal = Refusal::from(bad);
                refusal.subject = subject;
                return refusal;
            }
        };
        let mut refusal = Refusal::new(reason, self.to_string(), subject, action);
        refusal.retry_after = (reason == Reason::Busy).then_some(RETRY_DELAY);
        refusal
    }
}
