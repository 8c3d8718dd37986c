//! Detecting damaged and lost data.
//!
//! - `scrub`: verifies the checksums of all files in the background (protocol B6);
//! - `verify`: recomputes a partition's digest chain, for `quorate verify`;
//! - `extent`: finds the newest entry in the segments, to detect a WAL that has lost entries (protocol B2).

pub(super) mod extent;
pub(super) mod scrub;
pub(super) mod verify;
