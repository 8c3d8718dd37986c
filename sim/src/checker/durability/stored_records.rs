//! Invariant: at the end of a run, every acknowledged record is still stored intact on a majority of the partition's
//! members (protocol M1, B6).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "acknowledged records are still stored";

/// Checks the acknowledged records against `disks`, the intact stored records of each surviving member.
///
/// # Errors
/// A record is on fewer than a majority of the `members`.
pub fn check<'a>(
    now: Instant,
    group: RaftGroupId,
    acknowledged: impl Iterator<Item = (Offset, &'a Bytes)>,
    disks: &[BTreeMap<Offset, Bytes>],
    members: usize,
) -> Result<(), Violation> {
    for (offset, value) in acknowledged {
        let holds = disks.iter().filter(|disk| disk.get(&offset) == Some(value)).count();
        if holds * 2 <= members {
            let what =
                format!("{group} {offset}: {value:?} was acknowledged, and {holds} of {members} members have it");
            return Err(Violation::new(NAME, now, what));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_on_one_disk_of_three_is_a_violation() {
        let value = Bytes::from_static(b"a/1");
        let (full, empty) = (BTreeMap::from([(Offset(0), value.clone())]), BTreeMap::new());
        let ask = |disks: &[BTreeMap<Offset, Bytes>]| {
            check(Instant(1), RaftGroupId(2), [(Offset(0), &value)].into_iter(), disks, 3).is_ok()
        };
        assert!(ask(&[full.clone(), full.clone()]));
        assert!(!ask(&[full, empty]));
    }
}
