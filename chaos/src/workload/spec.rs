//! What a load publishes: topic, producers, keys and payload size.

/// Keys per producer of drills and benchmarks.
pub const DEFAULT_KEYS: u32 = 64;

/// What to publish.
#[derive(Clone, Debug)]
pub struct LoadSpec {
    /// Topic.
    pub topic: String,
    /// Names the run within the topic.
    pub run_id: u64,
    /// Producer objects.
    pub producers: u32,
    /// Keys of each.
    pub keys: u32,
    /// Bytes of each payload.
    pub size: usize,
    /// Give each record an idempotency key of its own.
    pub idempotency_keys: bool,
}

impl LoadSpec {
    /// One producer with [`DEFAULT_KEYS`] keys, and an idempotency key for each record.
    #[must_use]
    pub fn one_producer(topic: impl Into<String>, run_id: u64, size: usize) -> Self {
        Self { topic: topic.into(), run_id, producers: 1, keys: DEFAULT_KEYS, size, idempotency_keys: true }
    }
}
