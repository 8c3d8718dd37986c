//! The arguments and the settings of topics.

use std::time::Duration;

use quorate_proto::control::{Retention, RetentionChange};
use quorate_proto::enums::Partitioner;

/// A topic for [`Admin::create_topic`](crate::Admin::create_topic), such as `TopicSpec::new("orders").partitions(3)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSpec {
    pub(super) name: String,
    pub(super) partitions: u32,
    pub(super) partitioner: Partitioner,
    pub(super) options: TopicOptions,
}

impl TopicSpec {
    /// A topic with one partition and unlimited retention. `name` is `name` or `namespace/name`.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), partitions: 1, partitioner: Partitioner::default(), options: TopicOptions::new() }
    }

    /// Sets the number of partitions.
    #[must_use]
    pub fn partitions(mut self, count: u32) -> Self {
        self.partitions = count;
        self
    }

    /// Sets how keys map to partitions, for good. Choose [`Partitioner::Murmur2`] if Kafka clients publish to the topic
    /// too, so that a key has one partition.
    #[must_use]
    pub fn partitioner(mut self, partitioner: Partitioner) -> Self {
        self.partitioner = partitioner;
        self
    }

    /// Sets the settings that differ from the defaults.
    #[must_use]
    pub fn options(mut self, options: TopicOptions) -> Self {
        self.options = options;
        self
    }
}

/// Settings to give to a topic. The others keep their default, or in
/// [`Admin::alter_topic`](crate::Admin::alter_topic) their value. [`TopicSettings`] describes each setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOptions(pub(super) RetentionChange);

impl TopicOptions {
    /// Sets nothing.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// At least one minute, or `None` for no limit.
    #[must_use]
    pub fn retention_age(mut self, age: Option<Duration>) -> Self {
        self.0.age = Some(age);
        self
    }

    /// At least 1 MiB, or `None` for no limit.
    #[must_use]
    pub fn retention_bytes(mut self, bytes: Option<u64>) -> Self {
        self.0.bytes = Some(bytes);
        self
    }

    /// Off by default.
    #[must_use]
    pub fn retain_until_consumed(mut self, is_on: bool) -> Self {
        self.0.until_consumed = Some(is_on);
        self
    }

    /// From 10 000 to 10 000 000. Default 1 000 000.
    #[must_use]
    pub fn keys_min(mut self, keys: u32) -> Self {
        self.0.keys = Some(keys);
        self
    }

    /// At most 8 MiB, or 0 for no history. Default 1 MiB.
    #[must_use]
    pub fn trace_history_bytes(mut self, bytes: u64) -> Self {
        self.0.trace_bytes = Some(bytes);
        self
    }

    /// Off by default. The data nodes need an object store.
    #[must_use]
    pub fn tiered(mut self, is_on: bool) -> Self {
        self.0.tiered = Some(is_on);
        self
    }

    /// `None`, the default, means no limit.
    #[must_use]
    pub fn local_retention_age(mut self, age: Option<Duration>) -> Self {
        self.0.local_age = Some(age);
        self
    }

    /// `None`, the default, means no limit.
    #[must_use]
    pub fn local_retention_bytes(mut self, bytes: Option<u64>) -> Self {
        self.0.local_bytes = Some(bytes);
        self
    }
}

#[doc(hidden)]
impl From<RetentionChange> for TopicOptions {
    fn from(change: RetentionChange) -> Self {
        Self(change)
    }
}

#[doc(hidden)]
impl From<Retention> for TopicOptions {
    fn from(retention: Retention) -> Self {
        Self(Some(retention.into()).into())
    }
}

/// The settings of a topic. Each applies per partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicSettings {
    /// Records older than this, in log time, are deleted.
    pub retention_age: Option<Duration>,
    /// The oldest records are deleted while the partition is larger than this.
    pub retention_bytes: Option<u64>,
    /// The two limits never delete a record that a consumer group of the topic has not acknowledged.
    pub retain_until_consumed: bool,
    /// The partition retains at least this many idempotency keys, regardless of their age.
    pub keys_min: u32,
    /// The size of the delivery history that [`crate::Client::trace`] reads.
    pub trace_history_bytes: u64,
    /// Sealed segments are uploaded to the object store. The two limits cover local and remote records together.
    pub tiered: bool,
    /// The replicas delete their copies of uploaded records that are older than this.
    pub local_retention_age: Option<Duration>,
    /// The replicas delete their oldest uploaded records while they hold more than this.
    pub local_retention_bytes: Option<u64>,
    #[doc(hidden)]
    pub retention: Retention,
}

#[doc(hidden)]
impl From<Retention> for TopicSettings {
    fn from(retention: Retention) -> Self {
        Self {
            retention_age: retention.age,
            retention_bytes: retention.bytes,
            retain_until_consumed: retention.until_consumed,
            keys_min: retention.key_window_limits().min,
            trace_history_bytes: retention.trace_history_bytes(),
            tiered: retention.tiered,
            local_retention_age: retention.local_age,
            local_retention_bytes: retention.local_bytes,
            retention,
        }
    }
}
