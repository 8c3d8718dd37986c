//! Invariant: an acknowledged commit never goes back (protocol G2). Its acknowledgements and delivery counts are in
//! every later state of the partition, and later owners respect them. Only a seek, a reset or a requeue undoes them.

use std::collections::{BTreeMap, BTreeSet};

use quorate_proto::groups::OffsetSet;
use quorate_proto::ids::{GroupEpoch, Offset, RaftGroupId};
use quorate_proto::v1;

use super::{acknowledged, first_missing, progress, Committed, Cursor};
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "commits never go back";

/// What the acknowledged commits of one claim have said.
#[derive(Debug, Default)]
struct Promises {
    acked: OffsetSet,
    /// The delivery counts of the records that are not in `acked`.
    attempts: BTreeMap<Offset, u32>,
}

#[derive(Debug, Default)]
struct Ledger {
    claims: BTreeMap<GroupEpoch, Promises>,
    /// Epoch and sequence number of the latest seek or reset that may have been applied.
    rewound_at: (GroupEpoch, u64),
    requeued: BTreeSet<Offset>,
}

/// The acknowledged commits.
#[derive(Debug, Default)]
pub struct Commits {
    ledgers: BTreeMap<Cursor, Ledger>,
}

impl Commits {
    /// A leader has answered a commit with success.
    pub fn on_committed(&mut self, cursor: &Cursor, commit: &v1::CommitRequest) {
        let (ledger, epoch) = (self.ledgers.entry(cursor.clone()).or_default(), GroupEpoch(commit.epoch));
        if (epoch, commit.sequence) < ledger.rewound_at {
            return;
        }
        let Promises { acked, attempts } = ledger.claims.entry(epoch).or_default();
        let delivered =
            commit.delivered.iter().flat_map(|range| (range.start..range.end).map(|at| (at, range.attempt)));
        for (offset, attempt) in delivered.chain(commit.nacks.iter().map(|nack| (nack.offset, nack.attempt))) {
            let count = attempts.entry(Offset(offset)).or_default();
            *count = attempt.max(*count);
        }
        commit.acks.iter().for_each(|range| acked.insert_range(Offset(range.start)..Offset(range.end)));
        attempts.retain(|offset, _| !acked.contains(*offset));
    }

    /// A seek or a reset may undo all commits before this epoch and sequence number.
    pub fn on_rewind(&mut self, cursor: &Cursor, epoch: GroupEpoch, sequence: u64) {
        let ledger = self.ledgers.entry(cursor.clone()).or_default();
        ledger.rewound_at = ledger.rewound_at.max((epoch, sequence));
        ledger.claims.retain(|claim, _| *claim > epoch);
    }

    /// The record may be delivered again, with a new count.
    pub fn on_requeue(&mut self, cursor: &Cursor, offset: Offset) {
        self.ledgers.entry(cursor.clone()).or_default().requeued.insert(offset);
    }

    /// Checks a partition's newest state.
    ///
    /// # Errors
    /// It lacks a part of an acknowledged commit.
    pub fn check(&self, now: Instant, partition: RaftGroupId, state: &Committed) -> Result<(), Violation> {
        let none = v1::Progress::default();
        for (cursor, ledger) in self.ledgers.iter().filter(|(cursor, _)| cursor.partition == partition) {
            let stored = state.groups.get(&cursor.group).map_or(&none, progress);
            let acked = acknowledged(stored);
            let is_counted = |offset: Offset, attempt: u32| {
                let covers = |range: &&v1::DeliveredRange| (range.start..range.end).contains(&offset.get());
                acked.contains(offset) || stored.delivered.iter().find(covers).is_some_and(|r| r.attempt >= attempt)
            };
            for (epoch, promises) in &ledger.claims {
                let uncounted = promises.attempts.iter().find(|(offset, attempt)| !is_counted(**offset, **attempt));
                let lost = match (first_missing(&promises.acked, &acked), uncounted) {
                    (Some(offset), _) => format!("the acknowledgement of {offset}"),
                    (None, Some((offset, attempt))) => format!("delivery {attempt} of {offset}"),
                    (None, None) => continue,
                };
                return Err(Violation::new(NAME, now, format!("{cursor} lacks {lost}, committed in {epoch}")));
            }
        }
        Ok(())
    }

    /// Checks a delivery to the owner with `epoch`.
    ///
    /// # Errors
    /// An earlier owner has committed the record's acknowledgement, or this attempt.
    pub fn check_delivery(
        &self,
        now: Instant,
        cursor: &Cursor,
        epoch: GroupEpoch,
        (offset, attempt): (Offset, u32),
    ) -> Result<(), Violation> {
        let Some(ledger) = self.ledgers.get(cursor).filter(|ledger| !ledger.requeued.contains(&offset)) else {
            return Ok(());
        };
        let forbids =
            |promises: &Promises| promises.acked.contains(offset) || promises.attempts.get(&offset) >= Some(&attempt);
        let Some((earlier, _)) = ledger.claims.range(..epoch).find(|(_, promises)| forbids(promises)) else {
            return Ok(());
        };
        let what = format!("{cursor}: delivery {attempt} of {offset} in {epoch} ignores a commit of {earlier}");
        Err(Violation::new(NAME, now, what))
    }
}
