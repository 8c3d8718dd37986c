//! Invariant: every record is delivered (protocol G2, G4). A record counts as acknowledged only if an application has
//! acknowledged it, its dead letter is stored, or a seek or a reset has skipped it. Once the faults have ended, every
//! group consumes all records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{GroupEpoch, Offset};
use quorate_proto::internal::GroupOffsetsState;

use super::resets::Reset;
use super::{acknowledged, first_missing, first_unacknowledged, progress, Cursor};
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "every record is delivered";
/// The name of the check at the end of a run.
pub const DRAINS: &str = "groups drain";

/// The records that need no further delivery.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// By the epoch of the claim or reset that finished them.
    finished: BTreeMap<Cursor, BTreeMap<GroupEpoch, OffsetSet>>,
    undos: BTreeSet<GroupEpoch>,
}

impl Deliveries {
    /// The owner with `epoch` has acknowledged, dead-lettered or skipped these records.
    pub fn on_finished(&mut self, cursor: &Cursor, epoch: GroupEpoch, offsets: Range<Offset>) {
        self.finished.entry(cursor.clone()).or_default().entry(epoch).or_default().insert_range(offsets);
    }

    /// The observers have committed a reset.
    pub fn on_reset(&mut self, cursor: &Cursor, reset: &Reset) {
        self.on_finished(cursor, reset.epoch, Offset::ZERO..reset.offset.unwrap_or_default());
        reset.skip.into_iter().for_each(|record| self.on_finished(cursor, reset.epoch, record..record.next()));
        self.undos.extend(reset.undo.then_some(reset.epoch));
    }

    /// The reset with `epoch` has kept these acknowledgements, which were checked before.
    pub fn on_kept(&mut self, cursor: &Cursor, epoch: GroupEpoch, acked: &OffsetSet) {
        acked.ranges().for_each(|range| self.on_finished(cursor, epoch, range));
    }

    /// Checks a group's newest state.
    ///
    /// # Errors
    /// It counts a record as acknowledged that has not been finished since the latest reset.
    pub fn check(&self, now: Instant, cursor: &Cursor, state: &GroupOffsetsState) -> Result<(), Violation> {
        // An undo brings earlier acknowledgements back.
        let since = Some(GroupEpoch(state.reset_epoch)).filter(|reset| !self.undos.contains(reset)).unwrap_or_default();
        let claims = self.finished.get(cursor).into_iter().flat_map(|claims| claims.range(since..));
        let mut finished = OffsetSet::default();
        claims.flat_map(|(_, offsets)| offsets.ranges()).for_each(|range| finished.insert_range(range));
        let Some(offset) = first_missing(&acknowledged(progress(state)), &finished) else { return Ok(()) };
        Err(Violation::new(NAME, now, format!("{cursor} has passed {offset}, which no application acknowledged")))
    }
}

/// Whether the group has acknowledged all records below `end`.
#[must_use]
pub fn is_drained(state: Option<&GroupOffsetsState>, end: Offset) -> bool {
    state.and_then(|state| first_unacknowledged(progress(state))) >= Some(end)
}

/// Checks a group's state at the end of a run.
///
/// # Errors
/// A record below `end` is unacknowledged.
pub fn check_drained(
    now: Instant,
    cursor: &Cursor,
    state: Option<&GroupOffsetsState>,
    end: Offset,
) -> Result<(), Violation> {
    if is_drained(state, end) {
        return Ok(());
    }
    Err(Violation::new(DRAINS, now, format!("{cursor} has not reached {end}: {state:?}")))
}
