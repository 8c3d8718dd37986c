//! Invariant: a commit that arrives after a claim with a higher epoch was acknowledged is refused (protocol G1).

use std::collections::BTreeMap;

use quorate_proto::ids::GroupEpoch;

use super::Cursor;
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "no stale commit";

/// The highest acknowledged claims.
#[derive(Debug, Default)]
pub struct Claims {
    highest: BTreeMap<Cursor, GroupEpoch>,
    /// Claims below this epoch belong to a deleted group, whose fence is deleted with it.
    deleted_at: BTreeMap<Cursor, GroupEpoch>,
}

impl Claims {
    /// A leader has answered a claim with success.
    pub fn on_claimed(&mut self, cursor: &Cursor, epoch: GroupEpoch) {
        self.highest.insert(cursor.clone(), epoch.max(self.highest(cursor)));
    }

    /// The group was deleted at `epoch`.
    pub fn forget(&mut self, cursor: &Cursor, epoch: GroupEpoch) {
        self.deleted_at.insert(cursor.clone(), epoch);
    }

    /// The epoch of the highest acknowledged claim, or zero.
    #[must_use]
    pub fn highest(&self, cursor: &Cursor) -> GroupEpoch {
        self.highest.get(cursor).copied().unwrap_or_default()
    }

    /// Checks a successful commit. `fence` was [`Self::highest`] when the commit arrived.
    ///
    /// # Errors
    /// The commit's epoch is lower.
    pub fn check(&self, now: Instant, cursor: &Cursor, epoch: GroupEpoch, fence: GroupEpoch) -> Result<(), Violation> {
        if epoch >= fence || self.deleted_at.get(cursor) > Some(&fence) {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{cursor} accepted a commit of {epoch} after the claim of {fence}")))
    }
}
