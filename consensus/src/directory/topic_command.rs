//! Commands for an existing topic: alter, delete, restore, and count down the grace period.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::RetentionChange;
use quorate_proto::ids::TopicId;
use quorate_proto::internal as wire;
use quorate_proto::internal::directory_command::Kind;

use super::schema::{required_field, CommandError};

/// One of them. What operators ask for leaves an audit record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicCommand {
    /// Records are kept for another time.
    Alter {
        /// Which topic.
        topic: TopicId,
        /// What changes.
        change: RetentionChange,
        /// Who asked.
        principal: String,
    },
    /// Nobody sees it any more. Its data stay for a while.
    Delete {
        /// Which topic.
        topic: TopicId,
        /// For so long.
        grace_period: Duration,
        /// Who asked.
        principal: String,
        /// What was shown before it was done.
        effect: String,
    },
    /// It is there again, as it was.
    Restore {
        /// Which topic.
        topic: TopicId,
        /// Who asked.
        principal: String,
    },
    /// So much of the time for which a deleted topic's data stay has passed; they go when none is left.
    AdvanceGracePeriod {
        /// Which topic.
        topic: TopicId,
        /// How much.
        elapsed: Duration,
    },
}

/// On the wire and on disk.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn id(topic: TopicId) -> Bytes {
    Bytes::copy_from_slice(&topic.to_bytes())
}

impl TopicCommand {
    /// Which topic.
    #[must_use]
    pub fn topic(&self) -> TopicId {
        match self {
            Self::Alter { topic, .. }
            | Self::Delete { topic, .. }
            | Self::Restore { topic, .. }
            | Self::AdvanceGracePeriod { topic, .. } => *topic,
        }
    }

    pub(super) fn to_wire(&self) -> Kind {
        match self {
            Self::Alter { topic, change, principal } => Kind::AlterTopic(wire::AlterTopic {
                topic_id: id(*topic),
                retention_age_ms: change.age.map(|age| age.map_or(0, millis)),
                retention_bytes: change.bytes.map(|bytes| bytes.unwrap_or(0)),
                keys_min: change.keys,
                principal: principal.clone(),
            }),
            Self::Delete { topic, grace_period, principal, effect } => Kind::DeleteTopic(wire::DeleteTopic {
                topic_id: id(*topic),
                keep_ms: millis(*grace_period),
                principal: principal.clone(),
                effect: effect.clone(),
            }),
            Self::Restore { topic, principal } => {
                Kind::RestoreTopic(wire::RestoreTopic { topic_id: id(*topic), principal: principal.clone() })
            }
            Self::AdvanceGracePeriod { topic, elapsed: by } => {
                Kind::AgeDeletedTopic(wire::AgeDeletedTopic { topic_id: id(*topic), by_ms: millis(*by) })
            }
        }
    }

    pub(super) fn from_wire(raw: Kind) -> Result<Self, CommandError> {
        let topic = |bytes: &Bytes, message| required_field(TopicId::from_slice(bytes), message, "topic_id");
        Ok(match raw {
            Kind::AlterTopic(raw) => Self::Alter {
                topic: topic(&raw.topic_id, "AlterTopic")?,
                change: RetentionChange::from_numbers(raw.retention_age_ms, raw.retention_bytes, raw.keys_min),
                principal: raw.principal,
            },
            Kind::DeleteTopic(raw) => Self::Delete {
                topic: topic(&raw.topic_id, "DeleteTopic")?,
                grace_period: Duration::from_millis(raw.keep_ms),
                principal: raw.principal,
                effect: raw.effect,
            },
            Kind::RestoreTopic(raw) => {
                Self::Restore { topic: topic(&raw.topic_id, "RestoreTopic")?, principal: raw.principal }
            }
            Kind::AgeDeletedTopic(raw) => Self::AdvanceGracePeriod {
                topic: topic(&raw.topic_id, "AgeDeletedTopic")?,
                elapsed: Duration::from_millis(raw.by_ms),
            },
            _ => return Err(CommandError::UnknownKind),
        })
    }
}
