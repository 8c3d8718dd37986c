//! Expiry of records and idempotency keys. The leader proposes an entry, so all replicas drop the same data.
//!
//! - `segments`: trims the log by age and size (protocol W6).
//! - `key_window`: sets the number of idempotency keys that are remembered (I7).
//! - `clock_jumps`: pauses expiry after a clock jump, and resumes it when an operator accepts the new time (W5).

pub(crate) mod clock_jumps;
pub(crate) mod key_window;
pub(crate) mod segments;

pub use segments::{ClosedSegment, SegmentSurvey, SURVEY_SEGMENTS_MAX};
