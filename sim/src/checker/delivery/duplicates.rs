//! Invariant: each record is in the log at most once, a duplicate gets the original's offset, and a definitely refused
//! record never appears (protocol I7, W3).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::ids::{Offset, PartitionNo, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "no duplicates";

/// Checks a partition's final log. Every logical record has a unique value; a retry has the same key and value.
///
/// # Errors
/// A value appears twice, or a refused value appears.
pub fn check(
    now: Instant,
    group: RaftGroupId,
    log: &BTreeMap<Offset, Bytes>,
    refused: &BTreeSet<Bytes>,
) -> Result<(), Violation> {
    let mut seen: BTreeMap<&Bytes, Offset> = BTreeMap::new();
    for (offset, value) in log {
        if refused.contains(value) {
            return Err(Violation::new(NAME, now, format!("{group} {offset}: {value:?} was definitely refused")));
        }
        if let Some(first) = seen.insert(value, *offset) {
            return Err(Violation::new(NAME, now, format!("{group} {offset}: {value:?} is also at {first}")));
        }
    }
    Ok(())
}

/// Checks the receipt of a duplicate against the position of the original.
///
/// # Errors
/// They differ.
pub fn check_receipt(
    now: Instant,
    value: &Bytes,
    first: (PartitionNo, Offset),
    reported: (PartitionNo, Option<Offset>),
) -> Result<(), Violation> {
    if reported == (first.0, Some(first.1)) {
        return Ok(());
    }
    let what = format!("{value:?} is at partition {} {}, but its duplicate got {reported:?}", first.0, first.1);
    Err(Violation::new(NAME, now, what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duplicate_and_a_refused_record_are_violations() {
        let value = |text: &'static str| Bytes::from_static(text.as_bytes());
        let log =
            |values: [&'static str; 2]| BTreeMap::from([(Offset(0), value(values[0])), (Offset(1), value(values[1]))]);
        let none = BTreeSet::new();
        assert!(check(Instant(1), RaftGroupId(2), &log(["a/1", "a/2"]), &none).is_ok());
        assert!(check(Instant(1), RaftGroupId(2), &log(["a/1", "a/1"]), &none).is_err());
        assert!(check(Instant(1), RaftGroupId(2), &log(["a/1", "a/2"]), &BTreeSet::from([value("a/2")])).is_err());
        let first = (PartitionNo(0), Offset(3));
        assert!(check_receipt(Instant(1), &value("a/1"), first, (PartitionNo(0), Some(Offset(3)))).is_ok());
        assert!(check_receipt(Instant(1), &value("a/1"), first, (PartitionNo(0), None)).is_err());
    }
}
