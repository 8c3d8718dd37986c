//! Invariant: a producer's records with the same key are in the log in send order (protocol I3, I4).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "per-producer order";

/// Checks a partition's final log. Values are `key/sequence`, with sequences that increase per key in send order.
/// Values in `raced` are exempt: a second producer sent them too before the first got a response.
///
/// # Errors
/// A key's sequence decreases.
///
/// # Panics
/// If a value is not one of the application's.
pub fn check(
    now: Instant,
    group: RaftGroupId,
    log: &BTreeMap<Offset, Bytes>,
    raced: &BTreeSet<Bytes>,
) -> Result<(), Violation> {
    let mut newest: BTreeMap<&str, u64> = BTreeMap::new();
    for (offset, value) in log.iter().filter(|(_, value)| !raced.contains(*value)) {
        let text = std::str::from_utf8(value).expect("the client sends text");
        let (key, sequence) = text.split_once('/').expect("key/sequence");
        let sequence: u64 = sequence.parse().expect("a number");
        if let Some(before) = newest.insert(key, sequence).filter(|before| *before > sequence) {
            return Err(Violation::new(NAME, now, format!("{group} {offset}: {text} after {key}/{before}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decreasing_sequence_is_a_violation_unless_two_producers_raced() {
        let value = |text: &'static str| Bytes::from_static(text.as_bytes());
        let log = BTreeMap::from([(Offset(0), value("a/2")), (Offset(1), value("b/1")), (Offset(2), value("a/1"))]);
        assert!(check(Instant(1), RaftGroupId(2), &log, &BTreeSet::new()).is_err());
        assert!(check(Instant(1), RaftGroupId(2), &log, &BTreeSet::from([value("a/2")])).is_ok());
    }
}
