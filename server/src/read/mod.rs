//! The read path, outside the consensus core.
//!
//! - [`partition_view`]: each partition's watermarks and fence, and the tail cache that serves up-to-date consumers;
//! - [`catch_up`]: reads from segments, for consumers that are behind the tail cache.

pub mod catch_up;
pub mod partition_view;
