//! Kafka's error codes for Quorate's refusals.

use kafka_protocol::protocol::StrBytes;
use kafka_protocol::ResponseError;
use quorate_proto::refusal::{Reason, Refusal};

/// An error for one part of a request. Only some responses have a field for the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaError {
    /// Decides whether the client retries.
    pub kind: ResponseError,
    /// For humans. Clones share it, because one error can apply to thousands of partitions.
    pub message: StrBytes,
}

impl KafkaError {
    pub(crate) fn new(kind: ResponseError, message: impl Into<String>) -> Self {
        Self { kind, message: StrBytes::from_string(message.into()) }
    }

    pub(crate) fn code(&self) -> i16 {
        self.kind.code()
    }

    pub(crate) fn text(&self) -> Option<StrBytes> {
        Some(self.message.clone())
    }

    fn from_refusal(kind: ResponseError, refusal: &Refusal) -> Self {
        Self::new(kind, format!("{} ({}); {}", refusal.message, refusal.subject, refusal.action))
    }

    /// For a request to a partition that the routes list.
    pub(crate) fn of_partition(refusal: Refusal) -> Self {
        let kind = match refusal.reason {
            // Any other error would tell a producer that it may send the records again under a new sequence number.
            _ if refusal.maybe_applied => ResponseError::RequestTimedOut,
            Reason::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
            Reason::Forbidden | Reason::Unauthenticated => ResponseError::TopicAuthorizationFailed,
            Reason::TooLarge => ResponseError::MessageTooLarge,
            Reason::BadBatch | Reason::WrongPartition | Reason::InvalidArgument => ResponseError::InvalidRecord,
            Reason::StorageFull | Reason::Corrupt | Reason::ObjectStoreUnavailable => ResponseError::KafkaStorageError,
            _ => ResponseError::NotLeaderOrFollower,
        };
        Self::from_refusal(kind, &refusal)
    }

    /// For a batch that was refused.
    pub(crate) fn of_produce(refusal: Refusal) -> Self {
        match refusal.reason {
            // Every client retries this error, and takes it to mean that nothing was stored.
            Reason::Busy | Reason::Degraded | Reason::Quota | Reason::Deadline if refusal.is_definite() => {
                Self::from_refusal(ResponseError::NotEnoughReplicas, &refusal)
            }
            _ => Self::of_partition(refusal),
        }
    }

    /// For a request that manages a topic.
    pub(crate) fn of_topic(refusal: Refusal) -> Self {
        let kind = match refusal.reason {
            Reason::Forbidden | Reason::Unauthenticated => ResponseError::TopicAuthorizationFailed,
            Reason::UnknownTopic => ResponseError::UnknownTopicOrPartition,
            Reason::AlreadyExists => ResponseError::TopicAlreadyExists,
            Reason::InvalidArgument => ResponseError::InvalidConfig,
            _ if is_transient(&refusal) => ResponseError::RequestTimedOut,
            _ => ResponseError::PolicyViolation,
        };
        Self::from_refusal(kind, &refusal)
    }

    /// For a request about a consumer group or its offsets.
    pub(crate) fn of_group(refusal: Refusal) -> Self {
        let kind = match refusal.reason {
            Reason::Forbidden | Reason::Unauthenticated => ResponseError::GroupAuthorizationFailed,
            Reason::UnknownGroup => ResponseError::GroupIdNotFound,
            Reason::GroupActive => ResponseError::NonEmptyGroup,
            Reason::StaleMember => ResponseError::NotCoordinator,
            // The commit is outdated. Every client reports this error as a failed commit.
            Reason::PlanStale => ResponseError::UnknownMemberId,
            Reason::OffsetOutOfRange => ResponseError::OffsetOutOfRange,
            Reason::LimitExceeded => ResponseError::GroupMaxSizeReached,
            Reason::InvalidArgument => ResponseError::InvalidRequest,
            // Never report "no offset" instead: the consumer would reset its position.
            _ => ResponseError::CoordinatorLoadInProgress,
        };
        Self::from_refusal(kind, &refusal)
    }
}

impl From<ResponseError> for KafkaError {
    fn from(kind: ResponseError) -> Self {
        Self::new(kind, kind.to_string())
    }
}

/// The value of an `error_code` field.
pub(crate) fn code_of<T>(result: &Result<T, KafkaError>) -> i16 {
    result.as_ref().err().map_or(0, KafkaError::code)
}

/// The value of an `error_message` field.
pub(crate) fn text_of<T>(result: &Result<T, KafkaError>) -> Option<StrBytes> {
    result.as_ref().err().and_then(KafkaError::text)
}

/// Whether the same call may succeed a moment later, possibly at another leader.
pub(crate) fn is_transient(refusal: &Refusal) -> bool {
    use Reason::{Busy, Deadline, Degraded, Fenced, Handoff, NoLeader, NotLeader, Unreachable};
    matches!(refusal.reason, NotLeader | NoLeader | Fenced | Handoff | Busy | Degraded | Deadline | Unreachable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_outcome_is_never_reported_as_a_definite_refusal() {
        for reason in (0..100).filter_map(|number| Reason::try_from(number).ok()) {
            let refusal = Refusal::new(reason, "what", "subject", "action").with_unknown_outcome();
            assert_eq!(KafkaError::of_produce(refusal).kind, ResponseError::RequestTimedOut, "{reason:?}");
        }
    }
}
