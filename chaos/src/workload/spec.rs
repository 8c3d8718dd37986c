//! What a load publishes: topic, producers, keys and payload size.

use std::time::Duration;

/// The default number of record keys per producer.
pub const DEFAULT_KEYS: u32 = 64;

/// The parameters of a load.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    /// Topic name.
    pub topic: String,
    /// Distinguishes this load from others on the same topic.
    pub run_id: u64,
    /// Number of producers.
    pub producers: u32,
    /// Record keys per producer.
    pub keys: u32,
    /// Payload size in bytes.
    pub size: usize,
    /// Give each record a unique idempotency key.
    pub idempotency_keys: bool,
    /// Outcomes within this time after the start are audited, but left out of the latency and the pauses.
    pub warm_up: Duration,
}

impl LoadSpec {
    /// One producer with [`DEFAULT_KEYS`] keys, an idempotency key for each record, and no warm-up.
    #[must_use]
    pub fn one_producer(topic: impl Into<String>, run_id: u64, size: usize) -> Self {
        Self {
            topic: topic.into(),
            run_id,
            producers: 1,
            keys: DEFAULT_KEYS,
            size,
            idempotency_keys: true,
            warm_up: Duration::ZERO,
        }
    }
}
