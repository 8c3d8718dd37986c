//! Invariants of consumer groups (protocol G1 to G7). [`GroupCheckers`] passes each observation to the checkers that
//! need it.

pub mod agreement;
pub mod commits;
pub mod dead_letters;
pub mod delivery;
pub mod fencing;
pub mod key_order;
pub mod ownership;
pub mod resets;
pub mod retention;
pub mod stability;

use std::collections::BTreeMap;
use std::fmt;

use quorate_consensus::directory::{ConsumerGroups, Directory, Topic};
use quorate_node_core::partition::Partition;
use quorate_proto::groups::{GroupName, OffsetSet};
use quorate_proto::ids::{GroupEpoch, LogIndex, MemberId, NodeId, Offset, PartitionNo, RaftGroupId};
use quorate_proto::internal::GroupOffsetsState;
use quorate_proto::v1;

use super::Violation;
use crate::time::Instant;

/// One consumer group in one partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// The partition's Raft group.
    pub partition: RaftGroupId,
    /// The consumer group.
    pub group: GroupName,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.group, self.partition)
    }
}

/// A partition's committed state at one index.
#[derive(Debug, Default)]
pub struct Committed {
    /// The low watermark.
    pub low: Offset,
    /// The groups that the partition knows.
    pub groups: BTreeMap<GroupName, GroupOffsetsState>,
}

/// The checkers of consumer groups.
#[derive(Debug, Default)]
pub struct GroupCheckers {
    /// The offset stores by applied index.
    pub agreement: agreement::Stores,
    /// Acknowledged commits.
    pub commits: commits::Commits,
    /// Published dead letters.
    pub dead_letters: dead_letters::DeadLetters,
    /// The records that applications have finished with.
    pub delivery: delivery::Deliveries,
    /// Acknowledged claims.
    pub fencing: fencing::Claims,
    /// The records that hold back their keys.
    pub key_order: key_order::KeyOrder,
    /// Grants.
    pub ownership: ownership::Grants,
    /// Resets and deletions.
    pub resets: resets::Resets,
    /// The members that may lose their session.
    pub stability: stability::Sessions,
    /// The newest state of each partition on any replica.
    newest: BTreeMap<RaftGroupId, Committed>,
    /// The newest directory on any observer.
    directory: (LogIndex, ConsumerGroups),
}

impl GroupCheckers {
    /// Checks a replica's state machine. `until_consumed` is the topic's setting.
    ///
    /// # Errors
    /// An invariant is violated.
    pub fn on_state(
        &mut self,
        now: Instant,
        (partition, node): (RaftGroupId, NodeId),
        state: &Partition,
        until_consumed: bool,
    ) -> Result<(), Violation> {
        if !self.agreement.at(now, partition, node, state.applied().0, state.offsets())? {
            return Ok(());
        }
        let named = |group: GroupOffsetsState| (group.group.parse().expect("the workload uses valid names"), group);
        let groups = state.offsets().to_wire().groups.into_iter().map(named).collect();
        let after = Committed { low: state.low_watermark(), groups };
        let before = self.newest.insert(partition, after).unwrap_or_default();
        let after = &self.newest[&partition];
        self.commits.check(now, partition, after)?;
        for (group, state) in &after.groups {
            let cursor = Cursor { partition, group: group.clone() };
            let replaced = before.groups.get(group).filter(|before| before.reset_epoch != state.reset_epoch);
            if let Some(replaced) = replaced {
                if self.resets.check_kept(now, &cursor, replaced, state)? {
                    self.delivery.on_kept(&cursor, GroupEpoch(state.reset_epoch), &acknowledged(progress(replaced)));
                }
            }
            self.delivery.check(now, &cursor, state)?;
            let was_reset = replaced.is_some();
            let is_current = self.resets.latest(&cursor).get() == state.reset_epoch;
            if until_consumed && is_current && !was_reset {
                retention::check(now, &cursor, before.low..after.low, progress(state))?;
            }
        }
        Ok(())
    }

    /// Checks an observer's directory. `holds` says whether a running member still consumes under a grant.
    ///
    /// # Errors
    /// An invariant is violated.
    pub fn on_directory(
        &mut self,
        now: Instant,
        directory: &Directory,
        topic: &Topic,
        holds: impl Fn(MemberId, PartitionNo, GroupEpoch) -> bool,
    ) -> Result<(), Violation> {
        let (index, groups) = (directory.applied().0, directory.consumer_groups());
        if index <= self.directory.0 {
            return Ok(());
        }
        let (_, previous) = std::mem::replace(&mut self.directory, (index, groups.clone()));
        for (cursor, reset) in self.resets.on_directory(now, topic, &previous, groups)? {
            self.commits.on_rewind(&cursor, reset.epoch, 0);
            self.delivery.on_reset(&cursor, &reset);
            self.dead_letters.on_rewind(&cursor, reset.offset.filter(|_| !reset.undo).unwrap_or_default());
            if reset.offset.is_none() {
                self.fencing.forget(&cursor, reset.epoch);
            }
        }
        for (name, after) in groups.iter() {
            let before = previous.get(name).cloned().unwrap_or_default();
            ownership::check_coordinator(now, name, after)?;
            self.stability.check(now, topic.id, &before, after)?;
            let holds =
                |member, partition, epoch| after.members.contains_key(&member) && holds(member, partition, epoch);
            self.ownership.check(now, (name, topic), &before, after, holds)?;
        }
        Ok(())
    }

    /// All observers have lost their disks, and with them the members (protocol M5).
    pub fn on_directory_lost(&mut self) {
        self.directory = Default::default();
    }

    /// A member is about to send a commit for the first time. `has_offset` is false if its claim found no offset.
    pub fn on_commit_sent(&mut self, cursor: &Cursor, commit: &v1::CommitRequest, has_offset: bool) {
        let epoch = GroupEpoch(commit.epoch);
        self.resets.on_commit_sent(cursor, epoch);
        let Some(to) = commit.seek.map(Offset) else { return };
        self.commits.on_rewind(cursor, epoch, commit.sequence);
        self.delivery.on_finished(cursor, epoch, Offset::ZERO..to);
        if has_offset {
            self.dead_letters.on_rewind(cursor, to);
        }
    }

    /// An operator is about to requeue a record.
    pub fn on_requeue_sent(&mut self, cursor: &Cursor, offset: Offset) {
        self.commits.on_requeue(cursor, offset);
        self.dead_letters.on_requeue(cursor, offset);
    }

    /// The group's newest committed state in the partition.
    #[must_use]
    pub fn newest(&self, cursor: &Cursor) -> Option<&GroupOffsetsState> {
        self.newest.get(&cursor.partition)?.groups.get(&cursor.group)
    }
}

fn progress(state: &GroupOffsetsState) -> &v1::Progress {
    state.progress.as_ref().expect("a stored group has progress")
}

/// The records that have been acknowledged, including requeued ones.
fn acknowledged(progress: &v1::Progress) -> OffsetSet {
    let mut acked = OffsetSet::from_wire(&progress.acked);
    acked.insert_range(Offset::ZERO..Offset(progress.offset.unwrap_or_default()));
    acked
}

/// The first record that needs delivery, now or once it is published. `None` if the group has no offset.
fn first_unacknowledged(progress: &v1::Progress) -> Option<Offset> {
    progress.offset.map(|offset| Offset(progress.requeued.iter().copied().fold(offset, u64::min)))
}

/// The first offset of `part` that is not in `whole`.
fn first_missing(part: &OffsetSet, whole: &OffsetSet) -> Option<Offset> {
    part.ranges().find_map(|range| Some(whole.first_missing_from(range.start)).filter(|offset| *offset < range.end))
}

#[cfg(test)]
mod tests;
