//! What stands for a checksum that does not fit, beside bytes that were damaged at rest (B6).

use quorate_proto::ids::LogIndex;

/// Where bytes changed, and who knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flaw {
    /// The entry that is hit.
    pub at: LogIndex,
    /// A start sees it by itself.
    plain: bool,
    /// It was found, and word was left for every later start.
    known: bool,
}

impl Flaw {
    pub(crate) fn new(at: LogIndex, plain: bool) -> Self {
        Self { at, plain, known: false }
    }

    /// Somebody reads everything, or (a start) only what is plain. True if that is news.
    pub(crate) fn find(flaw: &mut Option<Self>, everything: bool) -> bool {
        let Some(flaw) = flaw.as_mut().filter(|flaw| !flaw.known && (everything || flaw.plain)) else { return false };
        flaw.known = true;
        true
    }

    pub(crate) fn is_known(flaw: Option<Self>) -> bool {
        flaw.is_some_and(|flaw| flaw.known)
    }
}
