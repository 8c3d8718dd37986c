//! What each refusal reason implies about the outcome of the request. A test checks this against `docs/errors/`.

use crate::refusal::{Reason, Refusal};

/// Whether a request that is refused for a given reason may have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImpliedOutcome {
    /// It was not applied.
    NotApplied,
    /// It may have been applied.
    Unknown,
    /// Either is possible, and the refusal's `maybe_applied` says which.
    Either,
}

impl ImpliedOutcome {
    /// Whether a refusal may have this value of `maybe_applied`.
    #[must_use]
    pub const fn allows(self, maybe_applied: bool) -> bool {
        match self {
            Self::NotApplied => !maybe_applied,
            Self::Unknown => maybe_applied,
            Self::Either => true,
        }
    }
}

/// All reasons, in the order of their numbers.
pub fn all() -> impl Iterator<Item = Reason> {
    // The numbers are consecutive from 1, so the first gap is the end.
    (1..).map_while(|number| Reason::try_from(number).ok())
}

/// The outcome that a refusal for this reason implies.
#[must_use]
pub const fn implied_outcome(reason: Reason) -> ImpliedOutcome {
    match reason {
        // The request was refused on arrival, or was in flight when the leadership, connection or deadline ended (W4).
        Reason::NotLeader | Reason::NoLeader | Reason::Handoff | Reason::Deadline | Reason::Unreachable => {
            ImpliedOutcome::Either
        }
        // If the sequence or key is older than the retained state, an earlier attempt may have been applied (I3, I5,
        // I7).
        Reason::OutOfSequence | Reason::KeyTooOld => ImpliedOutcome::Either,
        // The results of earlier epochs are not retained (I4).
        Reason::ProducerFenced => ImpliedOutcome::Unknown,
        Reason::Unknown => ImpliedOutcome::Either,
        _ => ImpliedOutcome::NotApplied,
    }
}

/// True if the refusal's `maybe_applied` is one that its reason can have.
#[must_use]
pub fn is_consistent(refusal: &Refusal) -> bool {
    implied_outcome(refusal.reason).allows(refusal.maybe_applied)
}
