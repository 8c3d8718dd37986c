//! Commands for an existing topic: alter, delete, restore, purge, and count down a grace period.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::RetentionChange;
use quorate_proto::ids::TopicId;
use quorate_proto::internal as wire;
use quorate_proto::internal::directory_command::Kind;
use quorate_proto::time::LogTime;

use super::schema::{required_field, CommandError};

/// A command for an existing topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicCommand {
    /// Changes the topic's retention.
    Alter {
        /// The topic.
        topic: TopicId,
        /// The settings to change.
        change: RetentionChange,
        /// The time until a setting that keeps less is enforced. Zero enforces it at once.
        grace_period: Duration,
    },
    /// Hides the topic from clients, and starts its grace period.
    Delete {
        /// The topic.
        topic: TopicId,
        /// The time until the topic's data is purged.
        grace_period: Duration,
    },
    /// Restores a deleted topic.
    Restore {
        /// The topic.
        topic: TopicId,
    },
    /// Permanently removes a deleted topic.
    Purge {
        /// The topic.
        topic: TopicId,
    },
    /// Counts down a grace period. At its end, a deleted topic is purged, or pending settings are enforced.
    AdvanceGracePeriod {
        /// The topic.
        topic: TopicId,
        /// The start of the grace period. The command is ignored if another one has begun since.
        started: LogTime,
        /// The time that has passed since the last such command.
        elapsed: Duration,
    },
}

/// A duration in whole milliseconds, as it is encoded.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn id(topic: TopicId) -> Bytes {
    Bytes::copy_from_slice(&topic.to_bytes())
}

impl TopicCommand {
    /// The topic that the command concerns.
    #[must_use]
    pub fn topic(&self) -> TopicId {
        match self {
            Self::Alter { topic, .. }
            | Self::Delete { topic, .. }
            | Self::Restore { topic, .. }
            | Self::Purge { topic }
            | Self::AdvanceGracePeriod { topic, .. } => *topic,
        }
    }

    pub(super) fn to_wire(&self) -> Kind {
        match self {
            Self::Alter { topic, change, grace_period } => Kind::AlterTopic(wire::AlterTopic {
                topic_id: id(*topic),
                settings: Some((*change).into()),
                grace_period_ms: millis(*grace_period),
            }),
            Self::Delete { topic, grace_period } => {
                Kind::DeleteTopic(wire::DeleteTopic { topic_id: id(*topic), keep_ms: millis(*grace_period) })
            }
            Self::Restore { topic } => Kind::RestoreTopic(wire::RestoreTopic { topic_id: id(*topic) }),
            Self::Purge { topic } => Kind::PurgeTopic(wire::PurgeTopic { topic_id: id(*topic) }),
            Self::AdvanceGracePeriod { topic, started, elapsed } => {
                Kind::AdvanceGracePeriod(wire::AdvanceGracePeriod {
                    topic_id: id(*topic),
                    by_ms: millis(*elapsed),
                    started_at_us: started.0,
                })
            }
        }
    }

    pub(super) fn from_wire(raw: Kind) -> Result<Self, CommandError> {
        let topic = |bytes: &Bytes, message| required_field(TopicId::from_slice(bytes), message, "topic_id");
        Ok(match raw {
            Kind::AlterTopic(raw) => Self::Alter {
                topic: topic(&raw.topic_id, "AlterTopic")?,
                change: RetentionChange::from(raw.settings),
                grace_period: Duration::from_millis(raw.grace_period_ms),
            },
            Kind::DeleteTopic(raw) => Self::Delete {
                topic: topic(&raw.topic_id, "DeleteTopic")?,
                grace_period: Duration::from_millis(raw.keep_ms),
            },
            Kind::RestoreTopic(raw) => Self::Restore { topic: topic(&raw.topic_id, "RestoreTopic")? },
            Kind::PurgeTopic(raw) => Self::Purge { topic: topic(&raw.topic_id, "PurgeTopic")? },
            Kind::AdvanceGracePeriod(raw) => Self::AdvanceGracePeriod {
                topic: topic(&raw.topic_id, "AdvanceGracePeriod")?,
                started: LogTime(raw.started_at_us),
                elapsed: Duration::from_millis(raw.by_ms),
            },
            _ => return Err(CommandError::UnknownKind),
        })
    }
}
