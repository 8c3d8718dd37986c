//! Disaster recovery: finds a topic in a bucket, and copies it into another cluster's folder (protocol T5, T6).
//!
//! The source is only read. So a recovery can be rehearsed against the bucket of a running cluster, and the recovered
//! topic does not depend on the source afterwards.
//!
//! - `source`: lists the topics, and selects their manifests.
//! - `copy`: copies a partition, and extracts its key window.
//! - `attempt`: lets the next attempt continue with the copies of a failed one.

mod attempt;
mod copy;
mod error;
mod source;

pub use attempt::Attempt;
pub use copy::{KeyReader, PartitionCopy};
pub use error::RecoveryError;
pub use source::{list_topics, StoredTopic};
