//! Complete snapshots that wait for the core to install or refuse them.

use std::collections::BTreeMap;

use quorate_proto::ids::{LogIndex, RaftGroupId};

use crate::storage::checkpoint::Checkpoint;

/// For each group and log index: the newest copy, and the number of copies that have arrived. The core hears of each
/// one, and either refuses them all or installs one.
#[derive(Debug, Default)]
pub(crate) struct StagedSnapshots(BTreeMap<(RaftGroupId, LogIndex), (Checkpoint, u32)>);

impl StagedSnapshots {
    /// Adds a snapshot. Returns the earlier copy at the same index, which is now obsolete.
    pub fn put(&mut self, group: RaftGroupId, checkpoint: Checkpoint) -> Option<Checkpoint> {
        let at = (group, checkpoint.log_index());
        let (earlier, count) = self.0.remove(&at).unzip();
        self.0.insert(at, (checkpoint, count.unwrap_or(0) + 1));
        earlier
    }

    /// Records a refusal by the core. Returns the copy to delete, unless another copy at this index may still be
    /// installed.
    pub fn refuse(&mut self, group: RaftGroupId, index: LogIndex) -> Option<Checkpoint> {
        let (_, count) = self.0.get_mut(&(group, index))?;
        *count -= 1;
        let none_left = *count == 0;
        none_left.then(|| self.0.remove(&(group, index))).flatten().map(|(checkpoint, _)| checkpoint)
    }

    pub fn get(&self, group: RaftGroupId, index: LogIndex) -> Option<&Checkpoint> {
        self.0.get(&(group, index)).map(|(checkpoint, _)| checkpoint)
    }

    /// Records that the snapshot at `index` is installed. Returns the older snapshots, which are now obsolete.
    pub fn installed(&mut self, group: RaftGroupId, index: LogIndex) -> Vec<Checkpoint> {
        let mut later = self.0.split_off(&(group, index));
        later.remove(&(group, index));
        let earlier = self.0.split_off(&(group, LogIndex::ZERO));
        self.0.append(&mut later);
        earlier.into_values().map(|(checkpoint, _)| checkpoint).collect()
    }

    /// Forgets the snapshots of a deleted group.
    pub fn forget(&mut self, group: RaftGroupId) {
        self.0.retain(|(staged, _), _| *staged != group);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: RaftGroupId = RaftGroupId(7);

    fn copy(index: u64, generation: u64) -> Checkpoint {
        Checkpoint { index, generation, ..Checkpoint::default() }
    }

    #[test]
    fn a_refusal_keeps_a_copy_that_arrived_later() {
        let mut staged = StagedSnapshots::default();
        assert!(staged.put(GROUP, copy(40, 1)).is_none());
        assert_eq!(staged.put(GROUP, copy(40, 2)).map(|c| c.generation), Some(1));
        assert!(staged.refuse(GROUP, LogIndex(40)).is_none());
        assert_eq!(staged.get(GROUP, LogIndex(40)).map(|c| c.generation), Some(2));
        assert_eq!(staged.refuse(GROUP, LogIndex(40)).map(|c| c.generation), Some(2));
        assert!(staged.refuse(GROUP, LogIndex(40)).is_none());
    }

    #[test]
    fn installing_a_snapshot_makes_older_ones_of_its_group_obsolete() {
        let mut staged = StagedSnapshots::default();
        for (group, index) in [(6, 1), (7, 1), (7, 2), (7, 3), (7, 4), (8, 1)] {
            staged.put(RaftGroupId(group), copy(index, index));
        }
        let useless: Vec<u64> = staged.installed(GROUP, LogIndex(3)).iter().map(|c| c.index).collect();
        assert_eq!(useless, [1, 2]);
        let left: Vec<(RaftGroupId, u64)> = staged.0.keys().map(|(group, index)| (*group, index.0)).collect();
        assert_eq!(left, [(RaftGroupId(6), 1), (GROUP, 4), (RaftGroupId(8), 1)]);
        staged.forget(GROUP);
        assert!(staged.get(GROUP, LogIndex(4)).is_none());
    }
}
