//! Matches applied entries with the requests that were proposed in them.

use std::collections::VecDeque;

use quorate_proto::ids::{LogIndex, Term};

/// Entries that this leader proposed and has not applied yet, in log order. `T` identifies an entry's requests.
#[derive(Debug)]
pub(crate) struct Proposals<T>(VecDeque<((Term, LogIndex), T)>);

impl<T> Default for Proposals<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Proposals<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn oldest(&self) -> Option<&T> {
        self.0.front().map(|(_, requests)| requests)
    }

    pub(crate) fn push(&mut self, position: (Term, LogIndex), requests: T) {
        self.0.push_back((position, requests));
    }

    /// The entry at `position` was applied. `None` if it is not one of these; an entry of another term never is.
    pub(crate) fn take_applied(&mut self, position: (Term, LogIndex)) -> Option<T> {
        self.0.front().filter(|(oldest, _)| *oldest == position)?;
        self.0.pop_front().map(|(_, requests)| requests)
    }

    /// Leadership ended, so the outcome of all of them is unknown (W4).
    pub(crate) fn abandon(&mut self) -> impl Iterator<Item = T> + '_ {
        self.0.drain(..).map(|(_, requests)| requests)
    }
}
