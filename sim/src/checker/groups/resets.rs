//! Invariant: a reset, an undo or a deletion applies to all its partitions or none (protocol G3). It happens only in
//! an empty group, each partition's next owner finds its offset, and in the end every partition has applied it. A move
//! forwards keeps the acknowledgements.

use std::collections::{BTreeMap, BTreeSet};

use quorate_consensus::directory::{ConsumerGroups, Topic};
use quorate_proto::ids::{GroupEpoch, Offset};
use quorate_proto::internal::GroupOffsetsState;
use quorate_proto::v1;

use super::{acknowledged, first_missing, progress, Cursor};
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "resets are atomic";

/// What a reset, an undo or a deletion means for one partition.
#[derive(Clone, Copy, Debug)]
pub struct Reset {
    /// Its epoch.
    pub epoch: GroupEpoch,
    /// The new committed offset.
    pub offset: Option<Offset>,
    /// It reverses the previous reset.
    pub undo: bool,
    /// It only skips this record.
    pub skip: Option<Offset>,
    /// The epoch of the reset before it.
    pub previous: GroupEpoch,
}

#[derive(Debug, Default)]
struct Ledger {
    resets: BTreeMap<GroupEpoch, Reset>,
    /// The committed offsets after the resets that have kept acknowledgements.
    landed: BTreeMap<GroupEpoch, Offset>,
    /// The group does not exist.
    is_deleted: bool,
    /// The highest epoch with which a commit has been sent.
    committed_with: GroupEpoch,
}

/// The resets that the observers have committed.
#[derive(Debug, Default)]
pub struct Resets {
    ledgers: BTreeMap<Cursor, Ledger>,
}

impl Resets {
    /// Records and returns the resets that happened between two states of the directory.
    ///
    /// # Errors
    /// A group was reset although it had members.
    pub fn on_directory(
        &mut self,
        now: Instant,
        topic: &Topic,
        before: &ConsumerGroups,
        after: &ConsumerGroups,
    ) -> Result<Vec<(Cursor, Reset)>, Violation> {
        let all = before.iter().chain(after.iter()).filter(|(_, group)| group.topics.contains_key(&topic.id));
        let mut new = Vec::new();
        for name in all.map(|(name, _)| name).collect::<BTreeSet<_>>() {
            let used = after.get(name).and_then(|group| group.topics.get(&topic.id));
            for (number, partition) in topic.groups.iter().enumerate() {
                let directive = used.map(|used| &used.directives[number]);
                let epoch = directive.map_or_else(|| after.epoch_of(name, topic.id), |directive| directive.reset_epoch);
                let cursor = Cursor { partition: *partition, group: name.clone() };
                let is_new = epoch > self.latest(&cursor);
                let ledger = self.ledgers.entry(cursor.clone()).or_default();
                ledger.is_deleted = used.is_none();
                if !is_new {
                    continue;
                }
                let mut groups = before.get(name).zip(after.get(name)).into_iter();
                if groups.any(|(old, new)| old.members.keys().any(|id| new.members.contains_key(id))) {
                    return Err(Violation::new(NAME, now, format!("{name} was reset although it had members")));
                }
                let reset = Reset {
                    epoch,
                    offset: directive.and_then(|directive| directive.offset),
                    undo: directive.is_some_and(|directive| directive.undo),
                    skip: directive.and_then(|directive| directive.skip),
                    previous: directive.map(|directive| directive.previous_epoch).unwrap_or_default(),
                };
                ledger.resets.insert(epoch, reset);
                new.push((cursor, reset));
            }
        }
        Ok(new)
    }

    /// The epoch of the latest reset or deletion, or zero.
    #[must_use]
    pub fn latest(&self, cursor: &Cursor) -> GroupEpoch {
        self.ledgers.get(cursor).and_then(|ledger| ledger.resets.keys().next_back().copied()).unwrap_or_default()
    }

    /// The numbers of resets, undos and deletions, summed over the partitions.
    #[must_use]
    pub fn counts(&self) -> [u64; 3] {
        let all = self.ledgers.values().flat_map(|ledger| ledger.resets.values());
        let kinds = all.map(|reset| {
            if reset.undo {
                1
            } else if reset.offset.is_some() {
                0
            } else {
                2
            }
        });
        [0, 1, 2].map(|kind| kinds.clone().filter(|of| *of == kind).count() as u64)
    }

    /// Checks the states of a group just before and after a partition has applied a reset. Returns true if the reset
    /// had to keep the acknowledgements.
    ///
    /// # Errors
    /// It has lost one.
    pub fn check_kept(
        &mut self,
        now: Instant,
        cursor: &Cursor,
        before: &GroupOffsetsState,
        after: &GroupOffsetsState,
    ) -> Result<bool, Violation> {
        let Some(ledger) = self.ledgers.get_mut(cursor) else { return Ok(false) };
        let Some(reset) = ledger.resets.get(&GroupEpoch(after.reset_epoch)).copied() else { return Ok(false) };
        let is_forward = progress(before).offset.is_some_and(|offset| Some(Offset(offset)) < reset.offset);
        if reset.undo || reset.previous.get() != before.reset_epoch || !(is_forward || reset.skip.is_some()) {
            return Ok(false);
        }
        let mut expected = acknowledged(progress(before));
        if let Some(offset) = first_missing(&expected, &acknowledged(progress(after))) {
            return Err(Violation::new(NAME, now, format!("{cursor}: {reset:?} lost the acknowledgement of {offset}")));
        }
        let skipped = reset.skip.map_or(Offset::ZERO..reset.offset.unwrap_or_default(), |record| record..record.next());
        expected.insert_range(skipped);
        ledger.landed.insert(reset.epoch, expected.first_missing_from(Offset::ZERO));
        Ok(true)
    }

    /// A member is about to send a commit, which may move the offset.
    pub fn on_commit_sent(&mut self, cursor: &Cursor, epoch: GroupEpoch) {
        let ledger = self.ledgers.entry(cursor.clone()).or_default();
        ledger.committed_with = ledger.committed_with.max(epoch);
    }

    /// Checks the offset that a claim has found. Returns true if it is the first one after a reset.
    ///
    /// # Errors
    /// It is the first one, and not the reset's.
    pub fn check_claim(
        &self,
        now: Instant,
        cursor: &Cursor,
        grant: v1::Grant,
        found: Option<Offset>,
    ) -> Result<bool, Violation> {
        let epoch = GroupEpoch(grant.reset_epoch);
        let untouched = self.ledgers.get(cursor).filter(|ledger| ledger.committed_with < epoch);
        let reset = untouched.and_then(|ledger| ledger.resets.get(&epoch));
        let landed = untouched.and_then(|ledger| ledger.landed.get(&epoch).copied());
        let expected = |reset: &Reset| {
            let is_first_skipped = reset.skip.is_some() && reset.skip == reset.offset;
            landed.or(if is_first_skipped { reset.offset.map(Offset::next) } else { reset.offset })
        };
        match reset {
            Some(reset) if expected(reset) != found => {
                Err(Violation::new(NAME, now, format!("{cursor}: the first claim after {reset:?} found {found:?}")))
            }
            reset => Ok(reset.is_some()),
        }
    }

    /// Checks a group's state at the end of a run.
    ///
    /// # Errors
    /// The partition's latest reset is not the directory's.
    pub fn check_applied(
        &self,
        now: Instant,
        cursor: &Cursor,
        state: Option<&GroupOffsetsState>,
    ) -> Result<(), Violation> {
        let is_deleted = self.ledgers.get(cursor).is_some_and(|ledger| ledger.is_deleted);
        let (latest, applied) = (self.latest(cursor), state.map(|state| GroupEpoch(state.reset_epoch)));
        if if is_deleted { applied.is_none() } else { applied.unwrap_or_default() == latest } {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{cursor} has applied reset {applied:?}, and the latest is {latest}")))
    }
}
