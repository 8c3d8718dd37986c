//! A marker that stands in for the checksum mismatch of corrupt stored data (protocol B6).

use quorate_proto::ids::LogIndex;

/// The location of a corruption, and whether it was detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadChecksum {
    /// The corrupt entry.
    pub at: LogIndex,
    /// The startup checks detect it.
    visible_at_startup: bool,
    /// It was detected and recorded for all later starts.
    detected: bool,
}

impl BadChecksum {
    pub(crate) fn new(at: LogIndex, visible_at_startup: bool) -> Self {
        Self { at, visible_at_startup, detected: false }
    }

    /// Runs a full scrub, or only the startup checks. Returns true if that detects the corruption for the first time.
    pub(crate) fn detect(marker: &mut Option<Self>, full_scrub: bool) -> bool {
        let Some(marker) =
            marker.as_mut().filter(|marker| !marker.detected && (full_scrub || marker.visible_at_startup))
        else {
            return false;
        };
        marker.detected = true;
        true
    }

    pub(crate) fn is_detected(marker: Option<Self>) -> bool {
        marker.is_some_and(|marker| marker.detected)
    }
}
