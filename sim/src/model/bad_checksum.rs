//! A marker that stands in for the checksum mismatch of corrupt stored data (protocol B6).

use quorate_proto::ids::LogIndex;

/// The location of a corruption, and whether it was detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// The corrupt entry.
    pub at: LogIndex,
    /// The startup checks detect it.
    plain: bool,
    /// It was detected and recorded for all later starts.
    known: bool,
}

impl Flaw {
    pub(crate) fn new(at: LogIndex, plain: bool) -> Self {
        Self { at, plain, known: false }
    }

    /// Runs a full scrub, or only the startup checks. Returns true if that detects the corruption for the first time.
    pub(crate) fn find(flaw: &mut Option<Self>, everything: bool) -> bool {
        let Some(flaw) = flaw.as_mut().filter(|flaw| !flaw.known && (everything || flaw.plain)) else { return false };
        flaw.known = true;
        true
    }

    pub(crate) fn is_known(flaw: Option<Self>) -> bool {
        flaw.is_some_and(|flaw| flaw.known)
    }
}
