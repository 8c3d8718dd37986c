//! The replicas that this node hosts, outside the core: their read views, files and key index.
//!
//! The core names a replica by its Raft group. The WAL and the storage name it by its storage ID
//! ([`StorageIds`]). This part translates in both directions, and drops notices about replicas that have been replaced.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node_core::node::effect::{AppliedEntry, View};
use quorate_node_core::node::{NodeCore, NodeEvent};
use quorate_proto::control::Assignment;
use quorate_proto::ids::{LogIndex, PersistId, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::BootTime;
use raft::eraftpb::ConfState;

use crate::node::metrics::{LagSample, PartitionMetrics, RefreshSchedule};
use crate::read::partition_view::{PartitionView, PartitionViews, TailCacheBudget};
use crate::storage::{
    checkpoint_index, Checkpoint, IncomingTransfers, KeyIndex, KeyNotice, SnapshotFile, StorageHandle, StorageIds,
    StorageNotice, CHECKPOINT_KEY,
};

/// The core hears about a replica's storage queue once it is longer than this.
const REPORTED_BACKLOG_BYTES: u64 = 8 << 20;

struct HostedReplica {
    view: Arc<PartitionView>,
    metrics: PartitionMetrics,
    refresh: RefreshSchedule,
    /// The newest snapshot that was built for the core, kept until the core sends it.
    snapshot: Option<(Checkpoint, Vec<SnapshotFile>)>,
    /// The WAL write that makes an installed snapshot durable. The older files are deleted after it.
    install_write: Option<PersistId>,
    /// WAL writes of checkpoints, with their indexes. Files that a checkpoint omits are deleted after its write.
    checkpoint_writes: VecDeque<(PersistId, LogIndex)>,
    /// The core's last information is that the storage queue is long.
    backlog_reported: bool,
    /// The key window was shorter than promised at the last refresh.
    key_window_short: bool,
}

/// The replicas of one shard.
pub struct HostedReplicas {
    replicas: BTreeMap<RaftGroupId, HostedReplica>,
    /// Storage IDs whose files are being deleted.
    deleting: BTreeSet<RaftGroupId>,
    storage_ids: StorageIds,
    storage: StorageHandle,
    key_index: KeyIndex,
    incoming_snapshots: IncomingTransfers,
    views: Arc<PartitionViews>,
    tail_budget: Arc<TailCacheBudget>,
}

impl HostedReplicas {
    /// Starts without replicas. The core opens them, including those that were recovered from disk.
    pub fn new(
        storage_ids: StorageIds,
        storage: StorageHandle,
        key_index: KeyIndex,
        incoming_snapshots: IncomingTransfers,
        tail_cache_bytes: u64,
    ) -> Self {
        Self {
            replicas: BTreeMap::new(),
            deleting: BTreeSet::new(),
            storage_ids,
            storage,
            key_index,
            incoming_snapshots,
            views: Arc::default(),
            tail_budget: TailCacheBudget::new(tail_cache_bytes),
        }
    }

    /// An empty set for another shard. It shares the storage, the read views and the tail cache's budget.
    pub fn for_another_shard(&self) -> Self {
        Self {
            replicas: BTreeMap::new(),
            deleting: BTreeSet::new(),
            storage_ids: self.storage_ids.clone(),
            storage: self.storage.clone(),
            key_index: self.key_index.clone(),
            incoming_snapshots: self.incoming_snapshots.clone(),
            views: Arc::clone(&self.views),
            tail_budget: Arc::clone(&self.tail_budget),
        }
    }

    /// The views through which the broker reads.
    pub fn views(&self) -> Arc<PartitionViews> {
        Arc::clone(&self.views)
    }

    /// The storage thread. It takes storage IDs.
    pub fn storage(&self) -> &StorageHandle {
        &self.storage
    }

    /// The key index. It takes storage IDs.
    pub fn key_index(&self) -> &KeyIndex {
        &self.key_index
    }

    /// The storage ID of the group's hosted replica.
    pub fn storage_id(&self, group: RaftGroupId) -> RaftGroupId {
        self.storage_ids.current(group)
    }

    /// The group of the hosted replica with this storage ID. `None` if that replica has been replaced.
    pub fn group(&self, storage_id: RaftGroupId) -> Option<RaftGroupId> {
        self.storage_ids.group(storage_id)
    }

    /// The read view of a hosted replica.
    pub fn view(&self, group: RaftGroupId) -> Option<&Arc<PartitionView>> {
        self.replicas.get(&group).map(|replica| &replica.view)
    }

    /// The metrics of a hosted replica.
    pub fn metrics(&self, group: RaftGroupId) -> Option<&PartitionMetrics> {
        self.replicas.get(&group).map(|replica| &replica.metrics)
    }

    /// Bytes in all tail caches.
    pub fn tail_cache_bytes(&self) -> u64 {
        self.tail_budget.used()
    }

    /// Whether the files of a replaced replica are still being deleted.
    pub fn is_deleting(&self) -> bool {
        !self.deleting.is_empty()
    }

    /// The groups that are receiving a snapshot, with the bytes received so far.
    pub fn incoming_snapshots(&self) -> impl Iterator<Item = (RaftGroupId, u64)> + '_ {
        self.incoming_snapshots.bytes().into_iter().filter_map(|(id, bytes)| Some((self.group(id)?, bytes)))
    }

    /// Starts to host a replica, in place of any other replica of its group.
    pub fn open(&mut self, assignment: Assignment) {
        let group = assignment.group;
        if self.hosts(group, assignment.replica) {
            return;
        }
        tracing::info!(
            %group, replica = %assignment.replica, topic = %assignment.topic, partition = %assignment.partition,
            "hosting a replica"
        );
        let storage_id = self.storage_ids.assign(&assignment);
        self.storage.open(storage_id);
        let metrics = PartitionMetrics::register(&assignment);
        let view = Arc::new(PartitionView::new(assignment, storage_id, Arc::clone(&self.tail_budget)));
        if !view.assignment.deleted {
            self.views.insert(&view);
        }
        let replica = HostedReplica {
            view,
            metrics,
            refresh: RefreshSchedule::default(),
            snapshot: None,
            install_write: None,
            checkpoint_writes: VecDeque::new(),
            backlog_reported: false,
            key_window_short: false,
        };
        self.replicas.insert(group, replica);
    }

    fn hosts(&self, group: RaftGroupId, replica: ReplicaId) -> bool {
        self.replicas.get(&group).is_some_and(|hosted| hosted.view.assignment.replica == replica)
    }

    /// Deletes the data of a replica whose replacement has been promoted.
    pub fn retire(&mut self, group: RaftGroupId, replica: ReplicaId) {
        if self.hosts(group, replica) {
            if let Some(hosted) = self.replicas.remove(&group) {
                self.views.remove(&hosted.view);
            }
        }
        if let Some(storage_id) = self.storage_ids.retire(group, replica) {
            tracing::info!(%group, %replica, "the replica was replaced: deleting its data");
            self.deleting.insert(storage_id);
            self.storage.remove(storage_id);
        }
    }

    /// The files of a retired replica are gone.
    pub fn on_removed(&mut self, storage_id: RaftGroupId) {
        self.deleting.remove(&storage_id);
        self.storage_ids.on_removed(storage_id);
    }

    /// Adds applied entries to the tail cache and the segments. Returns an event if the storage queue is long.
    pub fn append(&mut self, group: RaftGroupId, entries: Vec<AppliedEntry>) -> Option<NodeEvent> {
        let replica = self.replicas.get_mut(&group)?;
        replica.view.append(&entries);
        let queued = &replica.view.storage_queue_bytes;
        self.storage.append(self.storage_ids.current(group), entries, queued);
        let bytes = queued.load(Ordering::Relaxed);
        (bytes > REPORTED_BACKLOG_BYTES).then(|| {
            replica.backlog_reported = true;
            NodeEvent::StorageBacklog { group, bytes }
        })
    }

    /// Shows readers a replica's new watermarks and role.
    pub fn set_view(&mut self, group: RaftGroupId, view: View) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        replica.metrics.set_exported(&replica.view.assignment, !view.deleted);
        // A deleted topic gives up its name, because a new topic may take it.
        match (replica.view.view().deleted, view.deleted) {
            (false, true) => self.views.remove(&replica.view),
            (true, false) => self.views.insert(&replica.view),
            _ => {}
        }
        replica.view.set_view(view);
    }

    /// Moves the fence that readers check (protocol F1).
    pub fn set_serve_until(&self, group: RaftGroupId, until: BootTime) {
        if let Some(replica) = self.replicas.get(&group) {
            replica.view.set_serve_until(until);
        }
    }

    /// Replaces a replica's files with a received snapshot.
    pub fn install_snapshot(&self, group: RaftGroupId, index: LogIndex, state: Bytes) {
        if let Some(replica) = self.replicas.get(&group) {
            replica.view.clear_tail_cache();
        }
        self.storage.install(self.storage_id(group), index, state);
    }

    /// The snapshot that was last built for the group, if it has this index.
    pub fn built_snapshot(&self, group: RaftGroupId, index: u64) -> Option<(Checkpoint, Vec<SnapshotFile>)> {
        self.replicas.get(&group)?.snapshot.as_ref().filter(|(checkpoint, _)| checkpoint.index == index).cloned()
    }

    /// Notes which files become obsolete once a WAL write is durable. `installs`: the write completes a snapshot.
    pub fn on_persist(&mut self, group: RaftGroupId, id: PersistId, installs: bool, puts: &[(&'static str, Bytes)]) {
        let Some(replica) = self.replicas.get_mut(&group) else { return };
        if installs {
            replica.install_write = Some(id);
        }
        if let Some((_, checkpoint)) = puts.iter().find(|(key, _)| *key == CHECKPOINT_KEY) {
            replica.checkpoint_writes.push_back((id, checkpoint_index(checkpoint)));
        }
    }

    /// All WAL writes up to `id` are durable: deletes the files that they made obsolete. Returns the replica's group.
    pub fn on_persisted(&mut self, storage_id: RaftGroupId, id: PersistId) -> Option<RaftGroupId> {
        let group = self.group(storage_id)?;
        if let Some(replica) = self.replicas.get_mut(&group) {
            if replica.install_write.take_if(|write| *write <= id).is_some() {
                self.storage.delete_old_generations(storage_id);
            }
            let durable = replica.checkpoint_writes.iter().take_while(|(write, _)| *write <= id).count();
            if let Some((_, index)) = replica.checkpoint_writes.drain(..durable).next_back() {
                self.storage.checkpoint_durable(storage_id, index);
            }
        }
        Some(group)
    }

    /// Translates a notice about one replica's files into an event for the core.
    pub fn on_storage(&mut self, notice: StorageNotice) -> Option<NodeEvent> {
        let puts = |checkpoint: &Checkpoint| vec![(CHECKPOINT_KEY, checkpoint.to_bytes())];
        match notice {
            StorageNotice::Checkpointed { group: id, checkpoint } => {
                let (group, index) = (self.group(id)?, checkpoint.log_index());
                Some(NodeEvent::Checkpointed { group, index, puts: puts(&checkpoint) })
            }
            StorageNotice::SnapshotReady { group: id, to, checkpoint, files } => {
                let group = self.group(id)?;
                let (index, term, data) = (checkpoint.log_index(), Term(checkpoint.term), checkpoint.state.clone());
                self.replicas.get_mut(&group)?.snapshot = Some((checkpoint, files));
                // The core fills in the members at the checkpoint's index.
                Some(NodeEvent::SnapshotBuilt { group, to, index, term, conf_state: ConfState::default(), data })
            }
            StorageNotice::Installed { group: id, checkpoint, image } => {
                let (group, index) = (self.group(id)?, checkpoint.log_index());
                tracing::info!(%group, %index, "snapshot installed");
                Some(NodeEvent::SnapshotInstalled { group, index, image, puts: puts(&checkpoint) })
            }
            StorageNotice::Surveyed { group: id, usage: held } => {
                Some(NodeEvent::SegmentsSurveyed { group: self.group(id)?, survey: held })
            }
            StorageNotice::Backlog { group: id, bytes } => {
                let group = self.group(id)?;
                // The core acts on the last value that it heard, so keep reporting until the queue is short.
                let reported = &mut self.replicas.get_mut(&group)?.backlog_reported;
                let was_long = std::mem::replace(reported, bytes > REPORTED_BACKLOG_BYTES);
                was_long.then_some(NodeEvent::StorageBacklog { group, bytes })
            }
            StorageNotice::Damaged { group: id, reason } => {
                Some(NodeEvent::StorageDamaged { group: self.group(id)?, reason })
            }
            // The shell handles a removal, and `events::from_storage` the other two.
            StorageNotice::DiskFull | StorageNotice::Removed { .. } | StorageNotice::Failed(_) => None,
        }
    }

    /// Translates a notice of the key index into an event for the core.
    pub fn on_key_index(&self, notice: KeyNotice) -> Option<NodeEvent> {
        Some(match notice {
            KeyNotice::Indexed { group: id, block } => NodeEvent::KeysIndexed { group: self.group(id)?, block },
            KeyNotice::Found { group: id, lookup: question, found } => {
                NodeEvent::KeysFound { group: self.group(id)?, lookup: question, found }
            }
        })
    }

    /// The lags of the consumer groups in the partitions that this node leads.
    pub fn sample_group_lag(&self, core: &NodeCore, now: BootTime) -> LagSample {
        let sample = |(group, replica): (&RaftGroupId, &HostedReplica)| {
            core.group_lags(*group, now).map(|lags| (Arc::clone(&replica.view), lags))
        };
        self.replicas.iter().filter_map(sample).collect()
    }

    /// Updates the gauges of the replicas that are due.
    pub fn refresh_metrics(&mut self, core: &NodeCore, now: BootTime) {
        let partitions = self.replicas.len() * core.config().shard.count() as usize;
        for (group, replica) in &mut self.replicas {
            let view = replica.view.view();
            if !replica.refresh.is_due(view, now < replica.view.serve_until(), partitions) {
                continue;
            }
            let Some(status) = core.partition(*group, now) else { continue };
            let short = status.report.keys.shortened;
            if !std::mem::replace(&mut replica.key_window_short, short) && short {
                tracing::warn!(
                    %group, keys = status.keys, window = ?status.key_age,
                    "the key window is shorter than 24 h: there are too many idempotency keys"
                );
            }
            // A re-created topic has the same labels as the deleted one.
            if !view.deleted {
                replica.metrics.refresh(&status, now, view);
            }
        }
    }
}
