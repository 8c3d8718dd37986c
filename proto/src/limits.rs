//! Size limits and time windows that all components agree on. Sizes are in bytes.

use std::time::Duration;

/// Maximum size of an encoded record, including its keys and headers.
pub const RECORD_MAX: usize = 1 << 20;

/// Maximum length of a record key or an idempotency key.
pub const KEY_MAX: usize = 64 << 10;

/// Maximum number of headers per record.
pub const HEADERS_MAX: usize = 256;

/// Maximum size of an encoded batch. It fits within the default 4 MiB receive limit of gRPC clients.
pub const BATCH_MAX: usize = 3 << 20;

/// Maximum size of a records section after decompression, so that a decoded batch fits within the same limit.
pub const UNCOMPRESSED_MAX: usize = 3 << 20;

/// Maximum ratio of uncompressed to compressed size. It guards against decompression bombs.
pub const COMPRESSION_RATIO_MAX: usize = 16;

/// Maximum number of records per batch. It bounds the descriptor table, the bitmap and the receipt.
pub const BATCH_RECORDS_MAX: usize = 32_768;

/// A leader combines batches into one Raft entry up to this size. A larger batch gets an entry of its own.
pub const ENTRY_TARGET_BYTES: usize = 512 << 10;

/// Maximum number of batches per Raft entry. It bounds the metadata.
pub const ENTRY_BATCHES_MAX: usize = 4_096;

/// Maximum size of a Raft entry's payload, including its metadata.
pub const ENTRY_MAX: usize = 4 << 20;

/// Maximum length of a principal or client ID in an entry. Longer ones are truncated.
pub const NAME_MAX: usize = 256;

/// Maximum length of a topic name, and of a namespace.
pub const TOPIC_NAME_MAX: usize = 200;

/// The number of batch results retained per producer, for answering retries (protocol I2).
pub const PRODUCER_RESULTS: usize = 64;

/// Maximum number of runs of duplicate or refused records in one producer's retained results. The oldest results are
/// evicted first.
pub const PRODUCER_OUTCOME_RUNS: usize = 4_096;

/// Maximum number of retained results per partition, counting each run of duplicate or refused records as one more. The
/// results of the longest-idle producers are evicted first. This bounds the size of every checkpoint.
pub const PARTITION_RESULTS: usize = 200_000;

/// Maximum number of producers per partition (I5).
pub const PRODUCERS_MAX: usize = 100_000;

/// The state of an idle producer expires after this much log time (I5).
pub const PRODUCER_EXPIRY: Duration = Duration::from_secs(7 * 24 * 3600);

/// Producer state younger than this is never evicted (I5). The SDK increases its epoch after 8 minutes of idleness.
pub const PRODUCER_MIN_RETENTION: Duration = Duration::from_secs(600);

/// How long idempotency keys are retained, in log time (I7).
pub const KEY_WINDOW: Duration = Duration::from_secs(24 * 3600);

/// The default minimum size of a key window, in keys. These are retained regardless of their age.
pub const KEYS_MIN: usize = 1_000_000;

/// The maximum size of a key window, in keys.
pub const KEYS_MAX: usize = 10_000_000;

/// The lowest minimum that a topic may configure. A retrying producer has a few thousand keys in flight.
pub const KEYS_MIN_FLOOR: u32 = 10_000;

/// The default limit on the keys of all partitions of a node.
pub const NODE_KEYS_MAX: u64 = 200_000_000;

/// The default number of keys that a partition holds fully in memory. Older keys are in the key index.
pub const KEYS_IN_MEMORY: usize = 3 << 19;

/// A node's memory budget for keys is this many times [`KEYS_IN_MEMORY`], shared by all its partitions.
pub const IN_MEMORY_KEY_WINDOWS: usize = 3;

/// The lowest retention age that a topic may configure. It guards against a value in the wrong unit.
pub const RETENTION_AGE_MIN: Duration = Duration::from_secs(60);

/// The lowest retention size that a topic may configure.
pub const RETENTION_BYTES_MIN: u64 = 1 << 20;

/// How long a deleted topic can be restored, by default.
pub const DELETED_TOPIC_RETENTION: Duration = Duration::from_secs(72 * 3600);

/// A larger jump of cluster time pauses expiry until an operator accepts it (W5).
pub const CLOCK_JUMP_THRESHOLD: Duration = Duration::from_secs(300);
