//! Invariant: a key that is committed or voided keeps that outcome, and every later lookup reports it (protocol I8).
//!
//! Every logical record has a unique value and one idempotency key, so the value identifies the key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_node_core::partition::KeyStatus;
use quorate_proto::ids::{Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "key outcomes are final";
/// Checker name: a recovered partition has a wrong answer about a key of the lost cluster (protocol T6, I9).
pub const ACROSS_RECOVERY: &str = "key outcomes hold across a recovery";
/// The lost cluster had voided these keys. Each is in a key object of its own.
pub const RECOVERED_VOIDS: [&str; 2] = ["void-1", "void-2"];
/// The lost cluster had acknowledged a record with this key, and had not uploaded it.
pub const LOST_KEY: &str = "lost";

/// Checks the answer about [`LOST_KEY`] or one of [`RECOVERED_VOIDS`]. `None` for any other key.
#[must_use]
pub fn check_across_recovery(now: Instant, key: &[u8], status: KeyStatus) -> Option<Result<(), Violation>> {
    let is_void = RECOVERED_VOIDS.iter().any(|void| void.as_bytes() == key);
    let expected = if is_void { KeyStatus::Void } else { KeyStatus::MayBeLost };
    let wrong = || Violation::new(ACROSS_RECOVERY, now, format!("{expected:?} is reported as {status:?}"));
    let is_true = status == expected || status == KeyStatus::Evicted;
    (is_void || key == LOST_KEY.as_bytes()).then(|| is_true.then_some(()).ok_or_else(wrong))
}

/// A record's outcome as reported to a client, by a lookup or a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportedOutcome {
    /// Committed at this offset.
    Committed(Offset),
    /// Not in the log, and never will be.
    Void,
    /// Not committed so far.
    Unseen,
}

/// The first final outcome reported for each record, and when it was reported.
#[derive(Debug, Default)]
pub struct KeyOutcomes {
    decided: BTreeMap<(RaftGroupId, Bytes), (ReportedOutcome, Instant)>,
}

impl KeyOutcomes {
    /// Records the outcome reported for `value` to a request that started at `began`.
    ///
    /// # Errors
    /// It contradicts an earlier final outcome, or misses one that was reported before the request started.
    pub fn reported(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        value: &Bytes,
        (began, reported): (Instant, ReportedOutcome),
    ) -> Result<(), Violation> {
        let key = (group, value.clone());
        let Some((first, since)) = self.decided.get(&key).copied() else {
            if reported != ReportedOutcome::Unseen {
                self.decided.insert(key, (reported, now));
            }
            return Ok(());
        };
        let overlaps = reported == ReportedOutcome::Unseen && began <= since;
        if reported == first || overlaps {
            return Ok(());
        }
        let what =
            format!("{group} {value:?}: {first:?} since {since}, but a request started at {began} got {reported:?}");
        Err(Violation::new(NAME, now, what))
    }

    /// Compares the reported outcomes with a partition's final log.
    ///
    /// # Errors
    /// A voided record is in the log, or a committed one is not at its reported offset.
    pub fn check(&self, now: Instant, group: RaftGroupId, log: &BTreeMap<Offset, Bytes>) -> Result<(), Violation> {
        let there: BTreeSet<&Bytes> = log.values().collect();
        for ((_, value), (reported, since)) in self.decided.iter().filter(|((of, _), _)| *of == group) {
            let kept = match reported {
                ReportedOutcome::Committed(offset) => log.get(offset) == Some(value),
                ReportedOutcome::Void => !there.contains(value),
                ReportedOutcome::Unseen => true,
            };
            if !kept {
                let what = format!("{group} {value:?}: {reported:?} was reported at {since}, but the log disagrees");
                return Err(Violation::new(NAME, now, what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G: RaftGroupId = RaftGroupId(2);
    const AT: fn(u64) -> Instant = Instant;

    #[test]
    fn a_final_outcome_cannot_change_or_become_unseen() {
        let (paid, lost) = (Bytes::from_static(b"k1/1"), Bytes::from_static(b"k1/2"));
        let mut outcomes = KeyOutcomes::default();
        let mut tell =
            |at, value: &Bytes, began, reported| outcomes.reported(AT(at), G, value, (AT(began), reported)).is_ok();
        assert!(tell(10, &paid, 5, ReportedOutcome::Unseen));
        assert!(tell(20, &paid, 12, ReportedOutcome::Committed(Offset(0))));
        assert!(tell(30, &paid, 15, ReportedOutcome::Unseen), "concurrent with the first response");
        assert!(!tell(30, &paid, 21, ReportedOutcome::Unseen));
        assert!(
            !tell(30, &paid, 15, ReportedOutcome::Void) && !tell(30, &paid, 15, ReportedOutcome::Committed(Offset(1)))
        );
        assert!(
            tell(40, &lost, 35, ReportedOutcome::Void) && !tell(50, &lost, 35, ReportedOutcome::Committed(Offset(3)))
        );
    }

    #[test]
    fn reported_outcomes_must_match_the_log() {
        let (paid, lost) = (Bytes::from_static(b"k1/1"), Bytes::from_static(b"k1/2"));
        let mut outcomes = KeyOutcomes::default();
        outcomes.reported(AT(1), G, &paid, (AT(0), ReportedOutcome::Committed(Offset(0)))).expect("first");
        outcomes.reported(AT(1), G, &lost, (AT(0), ReportedOutcome::Void)).expect("first");
        let log = |values: &[&Bytes]| -> BTreeMap<Offset, Bytes> {
            (0..).zip(values).map(|(offset, value)| (Offset(offset), (*value).clone())).collect()
        };
        assert!(outcomes.check(AT(2), G, &log(&[&paid])).is_ok());
        assert!(outcomes.check(AT(2), G, &log(&[&paid, &lost])).is_err(), "a voided record is in the log");
        assert!(outcomes.check(AT(2), G, &log(&[])).is_err());
    }
}
