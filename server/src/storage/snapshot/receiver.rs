//! Admits incoming snapshots: one per partition at a time, from the leader with the highest term. `staging` writes
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_consensus::envelope::Envelope;
use quorate_host::space::free_bytes;
use quorate_host::transport::{
    ExistingParts, PartSource, SnapshotPart, SnapshotStaging, StagedSnapshot, BUSY, NOT_READY,
};
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::{NodeId, RaftGroupId};

use super::incremental::{self, ReusableSegments};
use super::staging::{self, Staging, MANIFEST_PART};
use crate::storage::checkpoint::Checkpoint;
use crate::storage::checksums::ReadPacer;
use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::handle::StorageHandle;
use crate::storage::keys::index::KeyIndex;
use crate::storage::keys::runs;
use crate::storage::paths::group_dir;
use crate::storage::snapshot::parts::SnapshotFile;
use crate::storage::storage_ids::StorageIds;

/// Opens a snapshot's files, and returns the parts to send.
///
/// # Errors
/// A file cannot be opened.
pub fn snapshot_parts(checkpoint: &Checkpoint, files: &[SnapshotFile]) -> Result<Vec<SnapshotPart>, StorageError> {
    let manifest = Checkpoint { state: Bytes::new(), ..checkpoint.clone() };
    let mut fingerprints = incremental::fingerprints(checkpoint);
    let mut parts = vec![SnapshotPart::new(MANIFEST_PART, PartSource::Bytes(manifest.to_bytes()))];
    for part in files {
        let file = file::open_shared(&part.path).map_err(StorageError::io("cannot open", &part.path))?;
        let source = PartSource::File { file, len: part.length };
        let proof = fingerprints.remove(&part.part).unwrap_or_default();
        parts.push(SnapshotPart { name: part.part.clone(), source, fingerprint: proof });
    }
    Ok(parts)
}

/// Receives the snapshots that peers send.
#[derive(Clone)]
pub struct SnapshotReceiver {
    partitions: PathBuf,
    storage: StorageHandle,
    storage_ids: StorageIds,
    index: KeyIndex,
    limits: StagingLimits,
    transfers: IncomingTransfers,
    /// Groups for which reusing local segments has failed. They get full snapshots.
    reuse_failed: Arc<Mutex<BTreeSet<RaftGroupId>>>,
}

/// Limits for incoming snapshots.
#[derive(Clone, Debug)]
pub struct StagingLimits {
    /// The current disk space level, as a number.
    pub space_level: Arc<AtomicU32>,
    /// Bytes that must stay free (protocol B5).
    pub reserve: u64,
    /// The rate at which a resumed transfer is verified.
    pub bytes_per_second: u64,
}

impl StagingLimits {
    /// The reason to refuse snapshots, if disk space is low.
    fn out_of_space(&self) -> Option<String> {
        let space = DiskSpace::from_number(self.space_level.load(Ordering::Relaxed));
        (space != DiskSpace::Sufficient).then(|| format!("{NOT_READY}: the disk is {space}"))
    }
}

/// The transfers in progress, at most one per replica.
#[derive(Clone, Default)]
pub struct IncomingTransfers(Arc<Mutex<BTreeMap<RaftGroupId, Transfer>>>);

impl IncomingTransfers {
    /// The storage IDs that are receiving a snapshot, with the bytes received.
    #[must_use]
    pub fn bytes(&self) -> Vec<(RaftGroupId, u64)> {
        let active = self.0.lock();
        active.iter().map(|(storage_id, receiving)| (*storage_id, receiving.received.load(Ordering::Relaxed))).collect()
    }

    /// Reserves disk space for the remainder of a snapshot. On failure, returns the bytes that the other transfers
    /// need.
    fn reserve(&self, storage_id: RaftGroupId, missing: u64, free: u64) -> Result<(), u64> {
        let mut active = self.0.lock();
        let others: u64 =
            active.iter().filter(|(other, _)| **other != storage_id).map(|(_, other)| other.missing()).sum();
        let fits = free >= missing.saturating_add(others);
        if let Some(own) = active.get_mut(&storage_id).filter(|_| fits) {
            own.total = own.received.load(Ordering::Relaxed) + missing;
        }
        if fits {
            Ok(())
        } else {
            Err(others)
        }
    }

    /// Claims the right to receive from the leader of `term`. `None`: another transfer is running. If its term is lower
    /// it is cancelled, and the next attempt succeeds.
    fn try_acquire(&self, storage_id: RaftGroupId, term: u64) -> Option<TransferGuard> {
        let mut active = self.0.lock();
        if let Some(other) = active.get(&storage_id) {
            if other.term < term {
                other.superseded.store(true, Ordering::Relaxed);
            }
            return None;
        }
        let (superseded, received) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let receiving =
            Transfer { term, superseded: Arc::clone(&superseded), received: Arc::clone(&received), total: 0 };
        active.insert(storage_id, receiving);
        Some(TransferGuard { storage_id, superseded, received, transfers: self.clone() })
    }
}

/// One transfer in progress.
struct Transfer {
    /// The term of the sending leader.
    term: u64,
    /// Set when a leader of a higher term wants to send. The current sender has then been deposed.
    superseded: Arc<AtomicBool>,
    /// Bytes received so far.
    received: Arc<AtomicU64>,
    /// The expected total in bytes. 0 until the manifest has arrived.
    total: u64,
}

impl Transfer {
    fn missing(&self) -> u64 {
        self.total.saturating_sub(self.received.load(Ordering::Relaxed))
    }
}

/// The exclusive right to receive a snapshot for one replica.
struct TransferGuard {
    storage_id: RaftGroupId,
    superseded: Arc<AtomicBool>,
    received: Arc<AtomicU64>,
    transfers: IncomingTransfers,
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.transfers.0.lock().remove(&self.storage_id);
    }
}

impl SnapshotReceiver {
    /// Creates a receiver that writes below `partitions`, and hands complete snapshots to `storage`.
    #[must_use]
    pub fn new(
        partitions: PathBuf,
        storage: StorageHandle,
        keys: StorageIds,
        index: KeyIndex,
        limits: StagingLimits,
        transfers: IncomingTransfers,
    ) -> Self {
        Self { partitions, storage, storage_ids: keys, index, limits, transfers, reuse_failed: Arc::default() }
    }

    fn acquire(&self, envelope: &Envelope) -> Result<TransferGuard, String> {
        // Refuse a replica that is not hosted here, because nothing would ever remove its files.
        let storage_id = self.storage_ids.hosted(envelope.group, envelope.to);
        let storage_id = storage_id
            .ok_or_else(|| format!("{NOT_READY}: replica {} of {} is not hosted here", envelope.to, envelope.group))?;
        let guard = self.transfers.try_acquire(storage_id, envelope.message.term);
        guard.ok_or_else(|| format!("{BUSY}: a snapshot of {} is being received", envelope.group))
    }

    /// The local segments that a snapshot need not send. Empty if the replica is damaged.
    fn reusable_segments(&self, storage_id: RaftGroupId) -> ReusableSegments {
        let reuse_failed = self.reuse_failed.lock().contains(&storage_id);
        (!reuse_failed).then(|| self.storage.reusable_segments(storage_id).ok()).flatten().unwrap_or_default()
    }

    /// Resumes this snapshot's transfer, or starts it.
    fn open(&self, from: NodeId, envelope: &Envelope) -> Result<(Staging, TransferGuard), String> {
        if let Some(why) = self.limits.out_of_space() {
            return Err(why);
        }
        let guard = self.acquire(envelope)?;
        let staging = Staging::begin(&self.partitions, guard.storage_id, &transfer_id(from, envelope))
            .map_err(|e| e.to_string())?;
        // The folder of another transfer may just have been moved aside.
        self.storage.purge_abandoned(guard.storage_id);
        Ok((staging, guard))
    }
}

/// Explains why a snapshot was not committed. A shutdown counts as busy, because the snapshot is not at fault.
fn refusal_text(error: StorageError) -> String {
    match error {
        StorageError::Stopped => format!("{BUSY}: {error}"),
        other => other.to_string(),
    }
}

/// Names one snapshot from one sender to one replica.
fn transfer_id(from: NodeId, envelope: &Envelope) -> String {
    let meta = envelope.message.get_snapshot().get_metadata();
    format!("{} {} {} {} {}", from, envelope.from, envelope.to, meta.index, meta.term)
}

impl SnapshotStaging for SnapshotReceiver {
    fn begin(&self, from: NodeId, envelope: &Envelope) -> Result<Box<dyn StagedSnapshot>, String> {
        let (staging, guard) = self.open(from, envelope)?;
        let received = staging.bytes();
        guard.received.store(received, Ordering::Relaxed);
        tracing::info!(%from, group = %envelope.group, received, "receiving a snapshot");
        Ok(Box::new(Incoming {
            reusable: self.reusable_segments(guard.storage_id),
            index: self.index.clone(),
            partitions: self.partitions.clone(),
            guard,
            staging: Some(staging),
            storage: self.storage.clone(),
            throttle: ReadPacer::new(self.limits.bytes_per_second),
            limits: self.limits.clone(),
            reuse_failed: Arc::clone(&self.reuse_failed),
            fits: false,
        }))
    }

    fn staged(&self, from: NodeId, envelope: &Envelope) -> Result<ExistingParts, String> {
        let guard = self.acquire(envelope)?;
        let transfer = transfer_id(from, envelope);
        let known = self.reusable_segments(guard.storage_id).fingerprints().collect();
        // A query must change nothing, because another sender may still resume its transfer.
        if !Staging::is_resumable(&group_dir(&self.partitions, guard.storage_id), &transfer) {
            return Ok(ExistingParts { received: Vec::new(), local: known });
        }
        let staging = Staging::begin(&self.partitions, guard.storage_id, &transfer).map_err(|e| e.to_string())?;
        Ok(ExistingParts { received: staging.received_parts(), local: known })
    }
}

struct Incoming {
    reusable: ReusableSegments,
    index: KeyIndex,
    partitions: PathBuf,
    guard: TransferGuard,
    staging: Option<Staging>,
    storage: StorageHandle,
    throttle: ReadPacer,
    limits: StagingLimits,
    reuse_failed: Arc<Mutex<BTreeSet<RaftGroupId>>>,
    /// Disk space has been reserved for the whole snapshot.
    fits: bool,
}

impl Incoming {
    /// Checks that the snapshot fits on the disk (protocol B5). If it cannot, the received part is deleted.
    fn check_disk_space(&mut self) -> Result<(), String> {
        let mut why = self.limits.out_of_space();
        if let (None, false, Some(missing)) =
            (&why, self.fits, self.staging.as_ref().and_then(|staging| staging.missing(&self.reusable)))
        {
            let free = free_bytes(&self.partitions).unwrap_or(u64::MAX);
            let reserve = self.limits.reserve;
            let space = free.saturating_sub(reserve);
            if let Err(others) = self.guard.transfers.reserve(self.guard.storage_id, missing, space) {
                let what =
                    format!("{missing} bytes remain to be received; {free} are free, of which {reserve} are reserved");
                if missing <= space {
                    // Keep the received part. The transfer resumes when the others have finished.
                    return Err(format!("{BUSY}: {what}, and other snapshots need {others}"));
                }
                why = Some(format!("{NOT_READY}: {what}"));
            }
            self.fits = why.is_none();
        }
        match why {
            Some(why) => {
                self.staging.take().into_iter().for_each(Staging::discard);
                self.guard.received.store(0, Ordering::Relaxed);
                Err(why)
            }
            None => Ok(()),
        }
    }
}

impl StagedSnapshot for Incoming {
    fn write(&mut self, part: &str, offset: u64, data: Bytes) -> Result<(), String> {
        if self.guard.superseded.load(Ordering::Relaxed) {
            return Err("a leader of a higher term has superseded this snapshot".to_owned());
        }
        if part != MANIFEST_PART {
            self.check_disk_space()?;
        }
        let staging = self.staging.as_mut().ok_or("the snapshot is finished")?;
        staging.write(part, offset, &data).map_err(|e| e.to_string())?;
        self.guard.received.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn finish(mut self: Box<Self>, envelope: &Envelope) -> Result<(), String> {
        // A complete but invalid snapshot is discarded. Only interrupted transfers are kept.
        let staging = self.staging.take().ok_or("the snapshot is finished")?;
        let index = envelope.message.get_snapshot().get_metadata().index;
        let complete = staging.finish(index, &self.reusable, &mut self.throttle);
        let placed = complete.and_then(|complete| self.storage.commit_snapshot(self.guard.storage_id, complete));
        let checkpoint = placed.map_err(|error| {
            self.storage.purge_abandoned(self.guard.storage_id);
            if self.reusable.owns_damaged_file(&error) {
                self.storage.report_damage(self.guard.storage_id, error.to_string());
            }
            if let StorageError::Io { source, .. } = &error {
                use ErrorKind::{CrossesDevices, NotFound, PermissionDenied, TooManyLinks, Unsupported};
                // A file is missing, or the file system has no hard links. The next attempt transfers everything.
                if matches!(source.kind(), CrossesDevices | NotFound | PermissionDenied | TooManyLinks | Unsupported) {
                    self.reuse_failed.lock().insert(self.guard.storage_id);
                }
            }
            refusal_text(error)
        })?;
        // Build the key index blocks here, so that the installation does not block the shared storage thread.
        let complete = Checkpoint { state: envelope.message.get_snapshot().data.clone(), ..checkpoint.clone() };
        if let Err(error) = runs::key_blocks(&self.index, &self.partitions, self.guard.storage_id, &complete) {
            staging::abandon(&self.partitions, self.guard.storage_id, checkpoint.generation);
            self.storage.purge_abandoned(self.guard.storage_id);
            return Err(error.to_string());
        }
        self.storage.staged(self.guard.storage_id, checkpoint);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_of_a_higher_term_supersedes_a_running_transfer() {
        let (transfers, group) = (IncomingTransfers::default(), RaftGroupId(2));
        let old = transfers.try_acquire(group, 5).expect("free");
        assert!(transfers.try_acquire(group, 5).is_none() && transfers.try_acquire(group, 4).is_none());
        assert!(!old.superseded.load(Ordering::Relaxed), "no higher term has asked");
        assert!(transfers.try_acquire(RaftGroupId(3), 1).is_some(), "another group");
        assert!(transfers.try_acquire(group, 6).is_none(), "the old transfer is still writing");
        assert!(old.superseded.load(Ordering::Relaxed), "the old transfer is cancelled");
        drop(old);
        assert!(transfers.try_acquire(group, 6).is_some());
    }
}
