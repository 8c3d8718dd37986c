//! Storage IDs: the numbers under which replicas' data are kept in the WAL and in `partitions/`.
//!
//! A partition's initial replicas use their group ID, since a node hosts only one of them. A replica that joins later
//! gets an ID of its own, so that the replica it replaces stays untouched until it is promoted (protocol M1).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;
use quorate_proto::control::Assignment;
use quorate_proto::ids::{RaftGroupId, ReplicaId};

/// Set in the IDs of replicas that joined later. Group IDs never reach it.
const JOINED_BIT: u64 = 1 << 63;
/// The position of the bits that count how often the replica started over because its log was lost.
const RESTART_COUNT_SHIFT: u32 = 56;

#[derive(Debug, Default)]
struct Inner {
    by_replica: BTreeMap<(RaftGroupId, ReplicaId), RaftGroupId>,
    /// The group of each ID, until its files are deleted.
    owners: BTreeMap<RaftGroupId, RaftGroupId>,
    /// The replica of each group that is hosted now, or was last.
    current: BTreeMap<RaftGroupId, ReplicaId>,
    /// IDs of files whose log is lost.
    orphaned: BTreeSet<RaftGroupId>,
}

/// All storage IDs of a node. Shared with the threads that receive snapshots.
#[derive(Clone, Debug, Default)]
pub struct StorageIds {
    inner: Arc<RwLock<Inner>>,
}

impl StorageIds {
    /// Registers a replica whose data were found at startup.
    pub fn recovered(&self, group: RaftGroupId, replica: ReplicaId, storage_id: RaftGroupId) {
        let mut inner = self.inner.write();
        inner.by_replica.insert((group, replica), storage_id);
        inner.owners.insert(storage_id, group);
    }

    /// Marks IDs whose files the WAL does not know. They are not reused, because the WAL's disk may merely be
    /// unmounted.
    pub fn mark_orphaned(&self, storage_ids: impl IntoIterator<Item = RaftGroupId>) {
        let mut inner = self.inner.write();
        inner.orphaned.extend(storage_ids);
    }

    /// Makes a replica the hosted one of its group, and returns its ID.
    pub fn assign(&self, assignment: &Assignment) -> RaftGroupId {
        let (group, replica) = (assignment.group, assignment.replica);
        let joins = assignment.change.is_some_and(|change| change.add == replica);
        let mut inner = self.inner.write();
        inner.current.insert(group, replica);
        let alternatives =
            (0..64).map(|times| RaftGroupId(JOINED_BIT | (times << RESTART_COUNT_SHIFT) | replica.get()));
        let first = (!joins).then_some(group);
        let fresh = first
            .into_iter()
            .chain(alternatives)
            .find(|storage_id| !inner.orphaned.contains(storage_id))
            .unwrap_or(group);
        let storage_id = *inner.by_replica.entry((group, replica)).or_insert(fresh);
        inner.owners.insert(storage_id, group);
        storage_id
    }

    /// The ID of the group's hosted replica, or the group ID if there is none.
    #[must_use]
    pub fn current(&self, group: RaftGroupId) -> RaftGroupId {
        let inner = self.inner.read();
        let storage_id = inner.current.get(&group).and_then(|replica| inner.by_replica.get(&(group, *replica)));
        storage_id.copied().unwrap_or(group)
    }

    /// The ID of this replica, if it is the hosted one.
    #[must_use]
    pub fn hosted(&self, group: RaftGroupId, replica: ReplicaId) -> Option<RaftGroupId> {
        let inner = self.inner.read();
        let current = inner.current.get(&group) == Some(&replica);
        inner.by_replica.get(&(group, replica)).copied().filter(|_| current)
    }

    /// The group whose hosted replica has this ID. `None` if that replica has been replaced.
    #[must_use]
    pub fn group(&self, storage_id: RaftGroupId) -> Option<RaftGroupId> {
        let inner = self.inner.read();
        let group = *inner.owners.get(&storage_id)?;
        (*inner.by_replica.get(&(group, *inner.current.get(&group)?))? == storage_id).then_some(group)
    }

    /// The group that this ID belongs to, even if its replica has been replaced or is being deleted.
    #[must_use]
    pub fn owner(&self, storage_id: RaftGroupId) -> Option<RaftGroupId> {
        self.inner.read().owners.get(&storage_id).copied()
    }

    /// The files of this ID have been deleted.
    pub fn on_removed(&self, storage_id: RaftGroupId) {
        let mut inner = self.inner.write();
        if !inner.by_replica.values().any(|used| *used == storage_id) {
            inner.owners.remove(&storage_id);
        }
    }

    /// Forgets a replica, and returns its ID if it has data.
    pub fn retire(&self, group: RaftGroupId, replica: ReplicaId) -> Option<RaftGroupId> {
        let mut inner = self.inner.write();
        if inner.current.get(&group) == Some(&replica) {
            inner.current.remove(&group);
        }
        inner.by_replica.remove(&(group, replica))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::control::{ChangePhase, MembershipChange};
    use quorate_proto::ids::{ConfigVersion, NodeId, PartitionNo, TaskId, TopicId};

    use super::*;

    fn assignment(replica: u64, joins: bool) -> Assignment {
        let change = MembershipChange {
            task: TaskId(1),
            add: ReplicaId(replica),
            node: NodeId(1),
            remove: ReplicaId(1),
            phase: ChangePhase::Learn,
        };
        Assignment {
            partition_count: 1,
            partitioner: quorate_proto::slot::Partitioner::Xxh3,
            recovered_from: None,
            lost_through: Default::default(),
            group: RaftGroupId(7),
            replica: ReplicaId(replica),
            topic: "default/orders".into(),
            topic_id: TopicId(9),
            partition: PartitionNo(0),
            members: Vec::new(),
            config_version: ConfigVersion(1),
            change: joins.then_some(change),
            retention: Default::default(),
            deleted: false,
            consumer_groups: Vec::new(),
        }
    }

    #[test]
    fn a_replacement_replica_gets_its_own_storage_id() {
        let storage_ids = StorageIds::default();
        assert_eq!(storage_ids.assign(&assignment(1, false)), RaftGroupId(7));
        assert_eq!(storage_ids.group(RaftGroupId(7)), Some(RaftGroupId(7)));
        let joined = storage_ids.assign(&assignment(12, true));
        assert_ne!(joined, RaftGroupId(7));
        assert_eq!((storage_ids.current(RaftGroupId(7)), storage_ids.group(joined)), (joined, Some(RaftGroupId(7))));
        assert_eq!(storage_ids.hosted(RaftGroupId(7), ReplicaId(12)), Some(joined));
        assert_eq!(storage_ids.hosted(RaftGroupId(7), ReplicaId(1)), None, "the old replica accepts no snapshots");
        assert_eq!(storage_ids.group(RaftGroupId(7)), None, "late notices for the old replica are dropped");
        assert_eq!(storage_ids.retire(RaftGroupId(7), ReplicaId(1)), Some(RaftGroupId(7)));
        assert_eq!(storage_ids.retire(RaftGroupId(7), ReplicaId(1)), None);
        assert_eq!(storage_ids.current(RaftGroupId(7)), joined);
    }

    #[test]
    fn the_storage_ids_of_orphaned_files_are_not_reused() {
        let storage_ids = StorageIds::default();
        storage_ids.mark_orphaned([RaftGroupId(7), RaftGroupId(JOINED_BIT | 1)]);
        let alternatives = storage_ids.assign(&assignment(1, false));
        assert!(![RaftGroupId(7), RaftGroupId(JOINED_BIT | 1)].contains(&alternatives));
        assert_eq!(
            (storage_ids.current(RaftGroupId(7)), storage_ids.group(alternatives)),
            (alternatives, Some(RaftGroupId(7)))
        );
    }

    #[test]
    fn a_replica_keeps_its_storage_id_across_restarts() {
        let storage_ids = StorageIds::default();
        storage_ids.recovered(RaftGroupId(7), ReplicaId(12), RaftGroupId(JOINED_BIT | 12));
        assert_eq!(storage_ids.assign(&assignment(12, false)), RaftGroupId(JOINED_BIT | 12));
    }
}
