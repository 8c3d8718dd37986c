//! Invariant: an acknowledged record stays in the log at the acknowledged offset (protocol W1).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::ids::{Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "no acknowledged record is lost";

/// All acknowledged records, each with the time of its first acknowledgement.
#[derive(Debug, Default)]
pub struct AcknowledgedRecords {
    by_offset: BTreeMap<(RaftGroupId, Offset), (Bytes, Instant)>,
    /// Records that were acknowledged without an offset.
    without_offset: BTreeMap<(RaftGroupId, Bytes), Instant>,
}

impl AcknowledgedRecords {
    /// Records an acknowledgement. `offset` is `None` if the receipt had none.
    ///
    /// # Errors
    /// The offset was acknowledged for another record.
    pub fn acknowledged(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        offset: Option<Offset>,
        value: &Bytes,
    ) -> Result<(), Violation> {
        let Some(offset) = offset else {
            self.without_offset.entry((group, value.clone())).or_insert(now);
            return Ok(());
        };
        let (first, _) = self.by_offset.entry((group, offset)).or_insert_with(|| (value.clone(), now));
        if first == value {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{group} {offset} was acknowledged for {first:?} and for {value:?}")))
    }

    /// Returns a partition's acknowledged records with their offsets.
    pub fn records(&self, group: RaftGroupId) -> impl Iterator<Item = (Offset, &Bytes)> {
        let range = (group, Offset::ZERO)..=(group, Offset(u64::MAX));
        self.by_offset.range(range).map(|((_, offset), (value, _))| (*offset, value))
    }

    /// When the record at `offset` was first acknowledged.
    #[must_use]
    pub fn first_acknowledged_at(&self, group: RaftGroupId, offset: Offset) -> Option<Instant> {
        self.by_offset.get(&(group, offset)).map(|(_, at)| *at)
    }

    /// Compares the acknowledgements with a partition's final log.
    ///
    /// # Errors
    /// An acknowledged record is missing or at another offset.
    pub fn check(&self, now: Instant, group: RaftGroupId, log: &BTreeMap<Offset, Bytes>) -> Result<(), Violation> {
        for ((_, offset), (value, _)) in self.by_offset.iter().filter(|((of, _), _)| *of == group) {
            match log.get(offset) {
                Some(found) if found == value => {}
                found => {
                    let what = format!("{group} {offset}: {value:?} was acknowledged, the log holds {found:?}");
                    return Err(Violation::new(NAME, now, what));
                }
            }
        }
        let mut missing =
            self.without_offset.keys().filter(|(of, value)| *of == group && !log.values().any(|v| v == value));
        match missing.next() {
            Some((_, value)) => {
                Err(Violation::new(NAME, now, format!("{group}: {value:?} was acknowledged and is not in the log")))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G: RaftGroupId = RaftGroupId(2);

    #[test]
    fn an_acknowledged_record_must_stay_at_its_offset() {
        let (a, b) = (Bytes::from_static(b"k1/1"), Bytes::from_static(b"k1/2"));
        let mut records = AcknowledgedRecords::default();
        assert!(records.acknowledged(Instant(1), G, Some(Offset(0)), &a).is_ok());
        assert!(records.acknowledged(Instant(2), G, Some(Offset(0)), &b).is_err());
        assert!(records.check(Instant(3), G, &BTreeMap::from([(Offset(0), a.clone())])).is_ok());
        assert!(records.check(Instant(3), G, &BTreeMap::from([(Offset(0), b.clone())])).is_err());
        assert!(records.acknowledged(Instant(4), G, None, &b).is_ok());
        assert!(records.check(Instant(5), G, &BTreeMap::from([(Offset(0), a.clone())])).is_err(), "b is missing");
        assert!(records.check(Instant(5), G, &BTreeMap::from([(Offset(0), a), (Offset(7), b)])).is_ok());
    }
}
