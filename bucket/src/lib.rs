//! The object store of tiered storage: S3, a compatible server, or a folder.
//!
//! ```text
//!   <object_store_url>/<cluster ID>/<topic ID>/<partition>/segments/<base offset>-<term>-<job>    entries and index
//!                                                          pages/<base offset>-<term>-<job>       a list of segments
//!                                                          manifests/<term>-<job>                 the committed state
//! ```
//! No object is ever overwritten. `docs/reference/formats.md` specifies their contents.
//!
//! - `connect`: URLs and credentials. `client`: requests, with their timeouts and metrics. `error`: their failures.
//! - `partition`: one partition's manifests and pages.
//! - [`recovery`]: finds a topic in a bucket, and copies it for another cluster.

mod client;
mod connect;
mod error;
mod partition;
pub mod recovery;

#[cfg(test)]
mod tests;

pub use client::Bucket;
pub use error::BucketError;
pub use partition::PartitionFolder;
