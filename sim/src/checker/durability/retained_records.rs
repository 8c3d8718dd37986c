//! Invariant: a replica stores every record from its low to its high watermark, as it was first applied on any replica
//! (protocol W1, W6). Retention, restarts, snapshots and repairs leave no holes.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::ids::{NodeId, Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "retained records are readable";

/// Compares the records in a replica's segments, in order, with `log`: all records applied on any replica.
///
/// # Errors
/// A record is missing or differs.
pub fn check(
    now: Instant,
    group: RaftGroupId,
    node: NodeId,
    (low, high): (Offset, Offset),
    held: &[(Offset, Bytes)],
    log: &BTreeMap<Offset, Bytes>,
) -> Result<(), Violation> {
    let mut readable = held.iter().skip_while(|(offset, _)| *offset < low);
    for (offset, value) in log.range(low..high) {
        match readable.next() {
            Some((at, found)) if at == offset && found == value => {}
            found => {
                let what =
                    format!("{node} has {found:?} where {group} has {offset} {value:?}, readable {low} to {high}");
                return Err(Violation::new(NAME, now, what));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hole_above_the_low_watermark_is_a_violation_and_one_below_is_not() {
        let value = |n: u64| Bytes::from(vec![u8::try_from(n).expect("small")]);
        let log: BTreeMap<Offset, Bytes> = (0..6).map(|n| (Offset(n), value(n))).collect();
        let held: Vec<_> = (2..6).map(|n| (Offset(n), value(n))).collect();
        let check =
            |low, held: &[_]| check(Instant(1), RaftGroupId(2), NodeId(1), (Offset(low), Offset(6)), held, &log);
        assert!(check(2, &held).is_ok() && check(4, &held).is_ok());
        assert!(check(1, &held).is_err(), "1 is gone");
        assert!(check(2, &held[..3]).is_err(), "5 is missing");
        let other = [&held[..3], &[(Offset(5), value(9))]].concat();
        assert!(check(2, &other).is_err());
    }
}
