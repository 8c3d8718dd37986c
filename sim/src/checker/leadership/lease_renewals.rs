//! Invariant: only the current observer leader renews leases. A deposed one must not renew from memory (protocol L3).

use std::collections::BTreeMap;

use quorate_proto::ids::{NodeId, RaftGroupId, Term};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "only the observer leader renews leases";

/// The observer leaders and their lease grants.
#[derive(Debug, Default)]
pub struct Renewals {
    /// When each term's leader first committed an entry. No older leader can confirm its leadership after that.
    leaders: BTreeMap<Term, Instant>,
    /// When each observer first granted a lease. The first grant is backed by a commit.
    first: BTreeMap<(NodeId, RaftGroupId, Term), Instant>,
}

impl Renewals {
    /// Records that an observer leads in `term`.
    pub fn leads(&mut self, now: Instant, term: Term) {
        self.leaders.entry(term).or_insert(now);
    }

    /// Checks a grant of a lease (partition and term) by an observer that believes it leads. The closure tells whether
    /// the lease was requested after a given instant.
    ///
    /// # Errors
    /// The grant is a renewal, and a newer observer leader existed when it was requested.
    pub fn granted(
        &mut self,
        now: Instant,
        (observer, term): (NodeId, Term),
        lease: (RaftGroupId, Term),
        requested_after: impl Fn(Instant) -> bool,
    ) -> Result<(), Violation> {
        if *self.first.entry((observer, lease.0, lease.1)).or_insert(now) == now {
            return Ok(());
        }
        match self.leaders.range(term.next()..).next() {
            Some((newer, since)) if requested_after(*since) => {
                let what =
                    format!("{observer}, of {term}, renews {} in {}: {newer} began at {since} s", lease.0, lease.1);
                Err(Violation::new(NAME, now, what))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deposed_observer_may_not_renew_leases_requested_later() {
        let (old, lease) = ((NodeId(1), Term(2)), (RaftGroupId(2), Term(5)));
        let mut renewals = Renewals::default();
        renewals.leads(Instant(10), Term(2));
        assert!(renewals.granted(Instant(11), old, lease, |_| true).is_ok());
        assert!(renewals.granted(Instant(12), old, lease, |_| true).is_ok(), "it leads");
        renewals.leads(Instant(20), Term(3));
        assert!(renewals.granted(Instant(21), old, lease, |since| since < Instant(15)).is_ok(), "requested earlier");
        assert!(renewals.granted(Instant(22), old, lease, |since| since < Instant(21)).is_err());
    }
}
