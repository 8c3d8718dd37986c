//! The object store of tiered storage: S3, a compatible server, or a folder.
//!
//! ```text
//!   <object_store_url>/<cluster ID>/<topic ID>/<partition>/segments/<base offset>-<term>-<job>    entries and index
//!                                                          pages/<base offset>-<term>-<job>       a list of segments
//!                                                          manifests/<term>-<job>                 the committed state
//!                                                          keys/0-<number>                        keys to be recovered
//!                                                          spare-pages/, spare-manifests/, …      their second copies
//! ```
//! No object ever gets another content while a topic uses it. `docs/reference/formats.md` specifies their contents.
//!
//! - `connect`: URLs and credentials. `client`: requests, with their timeouts and metrics. `error`: their failures.
//! - `retry`: repeats the requests of long commands.
//! - `partition`: one partition's manifests and pages.
//! - [`recovery`]: finds a topic in a bucket, and copies it for another cluster.

mod client;
mod connect;
mod error;
mod partition;
pub mod recovery;
mod retry;

#[cfg(test)]
mod tests;

pub use client::Bucket;
pub use error::BucketError;
pub use partition::PartitionFolder;
