//! Admits incoming snapshots: one per partition at a time, from the leader with the highest term. `staging` writes
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_consensus::envelope::Envelope;
use quorate_host::space::free_bytes;
use quorate_host::transport::{PartSource, SnapshotPart, SnapshotStaging, Staged, StagedSnapshot, BUSY, NOT_NOW};
use quorate_proto::control::Room;
use quorate_proto::ids::{GroupId, NodeId};

use super::incremental::{self, Own};
use super::staging::{self, Staging, MANIFEST_PART};
use crate::storage::checkpoint::Checkpoint;
use crate::storage::error::StorageError;
use crate::storage::file;
use crate::storage::handle::StorageHandle;
use crate::storage::integrity::checksums::Pace;
use crate::storage::keys::index::KeyIndex;
use crate::storage::keys::runs;
use crate::storage::paths::group_dir;
use crate::storage::snapshot::parts::SnapshotFile;
use crate::storage::storage_ids::DataKeys;

/// The parts of a snapshot to send.
///
/// # Errors
/// When a file cannot be opened.
pub fn snapshot_parts(checkpoint: &Checkpoint, files: &[SnapshotFile]) -> Result<Vec<SnapshotPart>, StorageError> {
    let manifest = Checkpoint { state: Bytes::new(), ..checkpoint.clone() };
    let mut proofs = incremental::proofs(checkpoint);
    let mut parts = vec![SnapshotPart::new(MANIFEST_PART, PartSource::Bytes(manifest.to_bytes()))];
    for part in files {
        let file = file::open_shared(&part.path).map_err(StorageError::io("cannot open", &part.path))?;
        let source = PartSource::File { file, len: part.length };
        let proof = proofs.remove(&part.part).unwrap_or_default();
        parts.push(SnapshotPart { name: part.part.clone(), source, proof });
    }
    Ok(parts)
}

/// Receives the snapshots that peers send.
#[derive(Clone)]
pub struct Stagings {
    partitions: PathBuf,
    storage: StorageHandle,
    keys: DataKeys,
    index: KeyIndex,
    limits: StagingLimits,
    turns: Turns,
    /// Groups of which a snapshot that shares segments could not be put in place.
    in_vain: Arc<Mutex<BTreeSet<GroupId>>>,
}

/// Limits for incoming snapshots.
#[derive(Clone, Debug)]
pub struct StagingLimits {
    /// The current disk space level, as a number.
    pub room: Arc<AtomicU32>,
    /// Bytes that must stay free (B5).
    pub reserve: u64,
    /// The rate at which a resumed transfer is verified.
    pub bytes_per_second: u64,
}

impl StagingLimits {
    /// Why nothing is taken now.
    fn no_room(&self) -> Option<String> {
        let room = Room::from_number(self.room.load(Ordering::Relaxed));
        (room != Room::Ample).then(|| format!("{NOT_NOW}: the disk is {room}"))
    }
}

/// The transfers in progress, at most one per replica.
#[derive(Clone, Default)]
pub struct Turns(Arc<Mutex<BTreeMap<GroupId, Receiving>>>);

impl Turns {
    /// The storage IDs that are receiving a snapshot, with the bytes received.
    #[must_use]
    pub fn bytes(&self) -> Vec<(GroupId, u64)> {
        let busy = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        busy.iter().map(|(key, receiving)| (*key, receiving.there.load(Ordering::Relaxed))).collect()
    }

    /// Reserves disk space for the remainder of a snapshot. On failure, returns the bytes that the other transfers
    /// need.
    fn reserve(&self, key: GroupId, missing: u64, free: u64) -> Result<(), u64> {
        let mut busy = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let others: u64 = busy.iter().filter(|(other, _)| **other != key).map(|(_, other)| other.missing()).sum();
        let fits = free >= missing.saturating_add(others);
        if let Some(own) = busy.get_mut(&key).filter(|_| fits) {
            own.whole = own.there.load(Ordering::Relaxed) + missing;
        }
        if fits {
            Ok(())
        } else {
            Err(others)
        }
    }

    /// Claims the right to receive from the leader of `term`. `None`: another transfer is running. If its term is lower
    /// it is cancelled, and the next attempt succeeds.
    fn take(&self, key: GroupId, term: u64) -> Option<Turn> {
        let mut busy = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(other) = busy.get(&key) {
            if other.term < term {
                other.superseded.store(true, Ordering::Relaxed);
            }
            return None;
        }
        let (superseded, there) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let receiving = Receiving { term, superseded: Arc::clone(&superseded), there: Arc::clone(&there), whole: 0 };
        busy.insert(key, receiving);
        Some(Turn { key, superseded, there, turns: self.clone() })
    }
}

/// A group that is being received.
struct Receiving {
    /// Of the leader that sends.
    term: u64,
    /// A leader of a later term wants to send: this one was deposed, and has nothing more to say.
    superseded: Arc<AtomicBool>,
    /// Bytes.
    there: Arc<AtomicU64>,
    /// Bytes that will be there; 0 until that is known.
    whole: u64,
}

impl Receiving {
    fn missing(&self) -> u64 {
        self.whole.saturating_sub(self.there.load(Ordering::Relaxed))
    }
}

/// While it lives, nobody else receives this group.
struct Turn {
    key: GroupId,
    superseded: Arc<AtomicBool>,
    there: Arc<AtomicU64>,
    turns: Turns,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.key);
    }
}

impl Stagings {
    /// Below `partitions`, under each replica's key; what arrived whole is told to `storage`.
    #[must_use]
    pub fn new(
        partitions: PathBuf,
        storage: StorageHandle,
        keys: DataKeys,
        index: KeyIndex,
        limits: StagingLimits,
        turns: Turns,
    ) -> Self {
        Self { partitions, storage, keys, index, limits, turns, in_vain: Arc::default() }
    }

    fn turn(&self, envelope: &Envelope) -> Result<Turn, String> {
        // Not yet, or not any more: nobody would remove its files.
        let key = self.keys.hosted(envelope.group, envelope.to);
        let key = key.ok_or_else(|| format!("{NOT_NOW}: replica {} of {} is not here", envelope.to, envelope.group))?;
        let turn = self.turns.take(key, envelope.message.term);
        turn.ok_or_else(|| format!("{BUSY}: a snapshot of {} is being received", envelope.group))
    }

    /// What a snapshot need not bring: what the replica has, if it is sound.
    fn own(&self, key: GroupId) -> Own {
        let in_vain = self.in_vain.lock().unwrap_or_else(PoisonError::into_inner).contains(&key);
        (!in_vain).then(|| self.storage.own(key).ok()).flatten().unwrap_or_default()
    }

    /// Opens what is there of this snapshot, or begins it.
    fn open(&self, from: NodeId, envelope: &Envelope) -> Result<(Staging, Turn), String> {
        if let Some(why) = self.limits.no_room() {
            return Err(why);
        }
        let turn = self.turn(envelope)?;
        let staging =
            Staging::begin(&self.partitions, turn.key, &transfer_of(from, envelope)).map_err(|e| e.to_string())?;
        // Another transfer's folder may have been set away.
        self.storage.clean(turn.key);
        Ok((staging, turn))
    }
}

/// Why a snapshot is not put in place. That this node closes says nothing of the snapshot.
fn told(error: StorageError) -> String {
    match error {
        StorageError::Stopped => format!("{BUSY}: {error}"),
        other => other.to_string(),
    }
}

/// Names one snapshot from one sender to one replica.
fn transfer_of(from: NodeId, envelope: &Envelope) -> String {
    let meta = envelope.message.get_snapshot().get_metadata();
    format!("{} {} {} {} {}", from, envelope.from, envelope.to, meta.index, meta.term)
}

impl SnapshotStaging for Stagings {
    fn begin(&self, from: NodeId, envelope: &Envelope) -> Result<Box<dyn StagedSnapshot>, String> {
        let (staging, turn) = self.open(from, envelope)?;
        let there = staging.bytes();
        turn.there.store(there, Ordering::Relaxed);
        tracing::info!(%from, group = %envelope.group, there, "receiving a snapshot");
        Ok(Box::new(Incoming {
            own: self.own(turn.key),
            index: self.index.clone(),
            partitions: self.partitions.clone(),
            turn,
            staging: Some(staging),
            storage: self.storage.clone(),
            pace: Pace::new(self.limits.bytes_per_second),
            limits: self.limits.clone(),
            in_vain: Arc::clone(&self.in_vain),
            fits: false,
        }))
    }

    fn staged(&self, from: NodeId, envelope: &Envelope) -> Result<Staged, String> {
        let turn = self.turn(envelope)?;
        let transfer = transfer_of(from, envelope);
        let known = self.own(turn.key).proofs().collect();
        // A question changes nothing: what another sender left may still be gone on with.
        if !Staging::is_known(&group_dir(&self.partitions, turn.key), &transfer) {
            return Ok(Staged { there: Vec::new(), known });
        }
        let staging = Staging::begin(&self.partitions, turn.key, &transfer).map_err(|e| e.to_string())?;
        Ok(Staged { there: staging.there(), known })
    }
}

struct Incoming {
    own: Own,
    index: KeyIndex,
    partitions: PathBuf,
    turn: Turn,
    staging: Option<Staging>,
    storage: StorageHandle,
    pace: Pace,
    limits: StagingLimits,
    in_vain: Arc<Mutex<BTreeSet<GroupId>>>,
    /// There was room for all of it when that was known.
    fits: bool,
}

impl Incoming {
    /// Checks that the snapshot fits on the disk (protocol B5). If it cannot, the received part is deleted.
    fn make_sure_it_fits(&mut self) -> Result<(), String> {
        let mut why = self.limits.no_room();
        if let (None, false, Some(missing)) =
            (&why, self.fits, self.staging.as_ref().and_then(|staging| staging.missing(&self.own)))
        {
            let free = free_bytes(&self.partitions).unwrap_or(u64::MAX);
            let reserve = self.limits.reserve;
            let room = free.saturating_sub(reserve);
            if let Err(others) = self.turn.turns.reserve(self.turn.key, missing, room) {
                let what = format!("{missing} bytes are to come, {free} are free, of which {reserve} must stay so");
                if missing <= room {
                    // Once those are through it goes on with what is there.
                    return Err(format!("{BUSY}: {what}, and other snapshots need {others}"));
                }
                why = Some(format!("{NOT_NOW}: {what}"));
            }
            self.fits = why.is_none();
        }
        match why {
            Some(why) => {
                self.staging.take().into_iter().for_each(Staging::discard);
                self.turn.there.store(0, Ordering::Relaxed);
                Err(why)
            }
            None => Ok(()),
        }
    }
}

impl StagedSnapshot for Incoming {
    fn write(&mut self, part: &str, offset: u64, data: Bytes) -> Result<(), String> {
        if self.turn.superseded.load(Ordering::Relaxed) {
            return Err("a leader of a later term has a snapshot of its own to send".to_owned());
        }
        if part != MANIFEST_PART {
            self.make_sure_it_fits()?;
        }
        let staging = self.staging.as_mut().ok_or("the snapshot is finished")?;
        staging.write(part, offset, &data).map_err(|e| e.to_string())?;
        self.turn.there.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn finish(mut self: Box<Self>, envelope: &Envelope) -> Result<(), String> {
        // Whole and wrong is of no use to anybody: only what breaks off before stays.
        let staging = self.staging.take().ok_or("the snapshot is finished")?;
        let index = envelope.message.get_snapshot().get_metadata().index;
        let whole = staging.finish(index, &self.own, &mut self.pace);
        let placed = whole.and_then(|whole| self.storage.place(self.turn.key, whole));
        let checkpoint = placed.map_err(|error| {
            self.storage.clean(self.turn.key);
            if self.own.is_of(&error) {
                self.storage.damaged(self.turn.key, error.to_string());
            }
            if let StorageError::Io { source, .. } = &error {
                use ErrorKind::{CrossesDevices, NotFound, PermissionDenied, TooManyLinks, Unsupported};
                // A file is not there, or the file system has no second names: the next attempt brings everything.
                if matches!(source.kind(), CrossesDevices | NotFound | PermissionDenied | TooManyLinks | Unsupported) {
                    self.in_vain.lock().unwrap_or_else(PoisonError::into_inner).insert(self.turn.key);
                }
            }
            told(error)
        })?;
        // Here, so that the thread to which everybody appends finds them when the snapshot is put in place.
        let whole = Checkpoint { state: envelope.message.get_snapshot().data.clone(), ..checkpoint.clone() };
        if let Err(error) = runs::key_blocks(&self.index, &self.partitions, self.turn.key, &whole) {
            staging::abandon(&self.partitions, self.turn.key, checkpoint.generation);
            self.storage.clean(self.turn.key);
            return Err(error.to_string());
        }
        self.storage.staged(self.turn.key, checkpoint);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_leader_does_not_wait_for_the_snapshot_of_a_deposed_one() {
        let (turns, group) = (Turns::default(), GroupId(2));
        let old = turns.take(group, 5).expect("free");
        assert!(turns.take(group, 5).is_none() && turns.take(group, 4).is_none());
        assert!(!old.superseded.load(Ordering::Relaxed), "nobody newer asked");
        assert!(turns.take(GroupId(3), 1).is_some(), "another group");
        assert!(turns.take(group, 6).is_none(), "not while the other one writes");
        assert!(old.superseded.load(Ordering::Relaxed), "but that one is over");
        drop(old);
        assert!(turns.take(group, 6).is_some());
    }
}
