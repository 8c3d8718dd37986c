//! Segments: the append-only files that hold a partition's applied entries.
//!
//! - format: `frame` (one entry), `index` (the sparse offset and time index);
//! - storage thread: `writer`;
//! - reader threads: `block` (verified ranges of entries), `buffers` (their memory), `drop_behind` (page cache).

pub(super) mod block;
pub(super) mod buffers;
mod drop_behind;
pub(super) mod frame;
pub(super) mod index;
pub(super) mod writer;
