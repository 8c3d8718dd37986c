//! Idempotency keys on disk.
//!
//! - `runs`: append-only files with every key in apply order. They are the source of truth;
//! - `index`: a rebuildable lookup structure for the keys that do not fit in memory.

pub(super) mod index;
pub(super) mod runs;
