//! Upper bounds of everything that is written or accepted, each with its reason.

use std::time::Duration;

/// One record as encoded: key, idempotency key, headers and payload with their lengths.
pub const RECORD_MAX: usize = 1 << 20;

/// A record key, and also an idempotency key.
pub const KEY_MAX: usize = 64 << 10;

/// Headers of one record.
pub const HEADERS_MAX: usize = 256;

/// A whole record batch as encoded: a stock gRPC client's 4 MiB receive limit holds with room for its frame.
pub const BATCH_MAX: usize = 3 << 20;

/// Records section after decompression: a batch that is opened for a client without a decoder fits the same limit.
pub const UNCOMPRESSED_MAX: usize = 3 << 20;

/// Uncompressed size ÷ compressed size: more than this is a decompression bomb.
pub const COMPRESSION_RATIO_MAX: usize = 16;

/// Records in a batch: bounds the table, the bitmap and the answer to one publish.
pub const BATCH_RECORDS_MAX: usize = 32_768;

/// Batches gathered into one Raft entry; a larger batch is an entry of its own.
pub const ENTRY_GATHER: usize = 512 << 10;

/// Batches in one Raft entry: bounds the metadata.
pub const ENTRY_BATCHES_MAX: usize = 4_096;

/// A Raft entry's payload: the largest batch, or a full gathering, with its metadata.
pub const ENTRY_MAX: usize = 4 << 20;

/// A principal or client id in an entry; longer ones are cut by whoever makes the entry.
pub const NAME_MAX: usize = 256;

/// Topic name and namespace, each.
pub const TOPIC_NAME_MAX: usize = 200;

/// Remembered results of a producer (I2).
pub const PRODUCER_RESULTS: usize = 64;

/// Runs of exceptional outcomes that one producer's remembered results may hold; older results go first. Bounds
/// what a producer of many refused or repeated records can occupy.
pub const PRODUCER_OUTCOME_RUNS: usize = 4_096;

/// Remembered results of all producers of a partition, each run of exceptional outcomes counted like one more. Beyond it the
/// longest idle producers' results go. They stand in the machine's state, which is written as a whole again and again.
pub const PARTITION_RESULTS: usize = 200_000;

/// Producers of a partition (I5).
pub const PRODUCERS_MAX: usize = 100_000;

/// Idle producer state is forgotten after this much log time (I5).
pub const PRODUCER_IDLE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Producer state younger than this is never evicted (I5). The SDK raises its epoch after 8 min of idleness.
pub const PRODUCER_SAFE: Duration = Duration::from_secs(600);

/// Age of the key window in log time (I7).
pub const KEY_WINDOW: Duration = Duration::from_secs(24 * 3600);

/// The window never shrinks below this many keys, whatever their age, unless its topic says another number.
pub const KEYS_MIN: usize = 1_000_000;

/// The window never grows beyond this many keys, however young they are.
pub const KEYS_MAX: usize = 10_000_000;

/// Fewest keys that a topic may have its partitions remember: a producer that sends again has some thousand in flight.
pub const KEYS_FEWEST: u32 = 10_000;

/// Keys that all partitions of one node remember together, unless its configuration says otherwise.
pub const NODE_KEYS_MAX: u64 = 200_000_000;

/// Keys that a partition keeps whole in memory, unless its node's configuration says otherwise; older ones are in the key index.
pub const KEYS_IN_MEMORY: usize = 3 << 19;

/// So many partitions of a node may do so at once; more share that.
pub const PARTITIONS_WITH_ALL_KEYS: usize = 3;

/// Shortest age for which a topic may keep its records. A number without its unit would else delete nearly everything.
pub const RETENTION_AGE_MIN: Duration = Duration::from_secs(60);

/// Smallest size to which a topic may bound a partition.
pub const RETENTION_BYTES_MIN: u64 = 1 << 20;

/// A deleted topic can be restored for so long.
pub const DELETED_KEPT: Duration = Duration::from_secs(72 * 3600);

/// Cluster time that leaps by more than this stops ageing until an operator accepts it (W5).
pub const TIME_LEAP: Duration = Duration::from_secs(300);
