//! Invariant: all owners publish a record's dead letter under the same ID, so that it is stored once (protocol G4). Each
//! seek or reset to before the record allows one more.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::ids::Offset;

use super::Cursor;
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "one dead letter per record";

#[derive(Debug, Default)]
struct Ledger {
    ids: BTreeMap<Offset, BTreeSet<u64>>,
    /// The targets of the seeks and resets.
    rewinds: Vec<Offset>,
    requeued: BTreeSet<Offset>,
}

/// The dead letters. This also stands in for the dead-letter topics, which deduplicate by ID.
#[derive(Debug, Default)]
pub struct DeadLetters {
    ledgers: BTreeMap<Cursor, Ledger>,
}

impl DeadLetters {
    /// The records from `to` on may be delivered, and fail, once more.
    pub fn on_rewind(&mut self, cursor: &Cursor, to: Offset) {
        self.ledgers.entry(cursor.clone()).or_default().rewinds.push(to);
    }

    /// The record may fail any number of times, because the network can repeat the requeue.
    pub fn on_requeue(&mut self, cursor: &Cursor, offset: Offset) {
        self.ledgers.entry(cursor.clone()).or_default().requeued.insert(offset);
    }

    /// Stores a dead letter. Returns false if it is a duplicate.
    ///
    /// # Errors
    /// The record already has a dead letter with another ID.
    pub fn store(&mut self, now: Instant, cursor: &Cursor, offset: Offset, id: u64) -> Result<bool, Violation> {
        let ledger = self.ledgers.entry(cursor.clone()).or_default();
        let ids = ledger.ids.entry(offset).or_default();
        let is_new = ids.insert(id);
        let allowed = 1 + ledger.rewinds.iter().filter(|to| **to <= offset).count();
        if ids.len() <= allowed || ledger.requeued.contains(&offset) {
            return Ok(is_new);
        }
        Err(Violation::new(NAME, now, format!("{cursor}: {offset} has the dead letters {ids:x?}")))
    }

    /// The last record that has a dead letter.
    #[must_use]
    pub fn last(&self, cursor: &Cursor) -> Option<Offset> {
        self.ledgers.get(cursor)?.ids.keys().next_back().copied()
    }
}
