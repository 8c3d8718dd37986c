//! Invariants of the replicated log: Raft's safety properties, offsets, digests, watermarks and log time.

pub mod digests;
pub mod leader_completeness;
pub mod log_matching;
pub mod log_time;
pub mod low_watermarks;
pub mod offsets;
pub mod replica_logs;
