//! Invariant: a named producer that is killed and resumes gets every record of its source into the log (protocol I4).
//! Other checkers cover duplicates and order.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "a resumed producer leaves no gap";

/// Checks that the logs contain all records of `source`, each of which already has an outcome.
///
/// # Errors
/// A record is missing.
pub fn check<'a>(
    now: Instant,
    mut source: impl Iterator<Item = &'a Bytes>,
    in_log: &BTreeSet<Bytes>,
) -> Result<(), Violation> {
    match source.find(|value| !in_log.contains(*value)) {
        Some(value) => Err(Violation::new(NAME, now, format!("{value:?} was skipped"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_record_is_a_gap() {
        let values = ["k1/1", "k1/2", "k1/3"].map(|value| Bytes::from_static(value.as_bytes()));
        let in_log = BTreeSet::from([values[0].clone(), values[2].clone()]);
        assert!(check(Instant(1), values.iter(), &in_log).is_err());
        assert!(check(Instant(1), [&values[0], &values[2]].into_iter(), &in_log).is_ok());
    }
}
