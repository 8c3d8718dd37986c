//! Invariant: while a failed record is unacknowledged, no later record with its key is delivered, even by the next
//! owner. With exclusive keys, this holds for every delivered record.

use std::collections::BTreeMap;

use quorate_proto::ids::{GroupEpoch, Offset};

use super::Cursor;
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "failures keep the order of a key";

/// For each claim, the records that hold back their key.
#[derive(Debug, Default)]
pub struct KeyOrder {
    holding: BTreeMap<(Cursor, GroupEpoch), BTreeMap<Offset, String>>,
}

impl KeyOrder {
    /// The record holds back its key from now on.
    pub fn hold(&mut self, cursor: &Cursor, epoch: GroupEpoch, offset: Offset, key: String) {
        self.holding.entry((cursor.clone(), epoch)).or_default().insert(offset, key);
    }

    /// The record has been acknowledged or dead-lettered.
    pub fn release(&mut self, cursor: &Cursor, epoch: GroupEpoch, offset: Offset) {
        self.holding.entry((cursor.clone(), epoch)).or_default().remove(&offset);
    }

    /// A seek has discarded all failures.
    pub fn clear(&mut self, cursor: &Cursor, epoch: GroupEpoch) {
        self.holding.remove(&(cursor.clone(), epoch));
    }

    /// Checks a delivery.
    ///
    /// # Errors
    /// An earlier record holds back its key.
    pub fn check(
        &self,
        now: Instant,
        cursor: &Cursor,
        epoch: GroupEpoch,
        (offset, key): (Offset, &str),
    ) -> Result<(), Violation> {
        let mut earlier = self.holding.get(&(cursor.clone(), epoch)).into_iter().flat_map(|held| held.range(..offset));
        let Some((first, _)) = earlier.find(|(_, held)| *held == key) else { return Ok(()) };
        Err(Violation::new(
            NAME,
            now,
            format!("{cursor}, {epoch}: {offset} overtook {first}, which also has key {key}"),
        ))
    }
}
