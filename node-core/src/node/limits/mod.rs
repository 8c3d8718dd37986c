//! Node-wide limits, and how the partitions share them.
//!
//! - `load`: what the replicas use in total, and the per-partition bounds that follow from it.
//! - `fair_share`: the part of a queue that a partition or a priority may fill.
//! - `drain_rate`: the measured throughput behind the retry delay of `BUSY`.
//! - `wal_window`: the bound on unflushed entries.
//! - `key_capacity`: the bound on idempotency keys.

pub(crate) mod drain_rate;
pub(crate) mod fair_share;
pub(crate) mod key_capacity;
pub(crate) mod load;
pub(crate) mod wal_window;
