//! Crash recovery: opens the WAL, decides whether it may have lost flushed entries (protocol B2), and brings each
//! replica's files back to its checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_consensus::replica::bootstrap;
use quorate_host::clock::Clock;
use quorate_host::data_dir::{DataDir, SinceLogCheck, LOG_CHECK_INTERRUPTED};
use quorate_host::wal::{self, NoFaults, Recovered, RecoveredGroup, Wal, WalConfig, WalError, WalListener, WalProfile};
use quorate_node_core::node::stored::{decode_assignment, ASSIGNMENT};
use quorate_node_core::node::{initial_members, NodeCore, NodeEffect};
use quorate_proto::control::{Assignment, Shard};
use quorate_proto::ids::{Incarnation, LogIndex, RaftGroupId};

use crate::config::{ServerConfig, WalSize};
use crate::error::{ServerError, EXIT_DISK};
use crate::storage::{self, Checkpoint, Storage, StorageError, StorageIds, CHECKPOINT_KEY};
use crate::supervisor::ENV_LAST_EXIT;

/// The folder of all replicas' files, in the data directory.
pub(super) const PARTITIONS_DIR: &str = "partitions";
/// The file that counts the WAL's flushes, in the data directory (protocol B2).
pub(super) const FLUSH_COUNT_FILE: &str = "FLUSHES";
/// While this file exists in the data directory, the WAL is suspect however intact it looks (protocol B2).
pub(super) const SUSPECT_FILE: &str = "SUSPECT";

/// What recovery has found out about the WAL.
pub struct WalVerdict {
    /// Flushed entries may be missing. The replicas only veto until they have caught up with a leader.
    pub suspect: bool,
    /// The path of [`SUSPECT_FILE`].
    pub marker: PathBuf,
    /// Flushes are certainly missing, or the whole WAL was replaced.
    pub log_lost: bool,
    /// Storage IDs of files that the WAL knows nothing about.
    pub orphaned_files: BTreeSet<RaftGroupId>,
}

/// Opens the WAL and compares it with the other evidence in the data directory.
pub(super) fn open_wal(
    config: &ServerConfig,
    data_dir: &mut DataDir,
    clock: &Arc<dyn Clock>,
    notices: Arc<impl WalListener + 'static>,
) -> Result<(Wal, Recovered, WalVerdict), ServerError> {
    let profile = match config.wal_size {
        WalSize::Production => WalProfile::Production,
        WalSize::Dev => WalProfile::Dev,
    };
    let flush_count = config.data_dir.join(FLUSH_COUNT_FILE);
    let has_flush_count = flush_count.exists();
    let wal_config = WalConfig { flush_counter: Some(flush_count), ..WalConfig::new(config.wal_dir(), profile) };
    let open = || Wal::open(wal_config.clone(), Arc::new(NoFaults), Arc::clone(clock), notices.clone());
    let (opened, replaced) = match open() {
        Err(WalError::Damaged { dir, reason }) => {
            let why = quarantine_wal(&dir, &reason, data_dir.incarnation())?;
            (open(), Some(why))
        }
        opened => (opened, None),
    };
    let (wal, recovered) = opened?;
    let partitions = config.data_dir.join(PARTITIONS_DIR);
    let orphaned_files = orphaned_files(&partitions, &recovered)?;
    // A replica applies entries that two others have flushed, so after a crash its files may be ahead of its own WAL.
    // Without a reboot in between, the flush count tells exactly whether anything is missing.
    let count_is_exact =
        has_flush_count && data_dir.since_log_check() == SinceLogCheck::SameBoot && orphaned_files.is_empty();
    let files_ahead = if count_is_exact { None } else { files_ahead_of_wal(&partitions, &recovered, &orphaned_files)? };
    let log_lost = recovered.flushes_missing > 0 || replaced.is_some();
    let suspect = mark_if_suspect(&config.data_dir, &recovered, replaced.or(files_ahead), data_dir.since_log_check())?;
    data_dir.mark_log_checked().map_err(|error| ServerError::data_dir(&config.data_dir, &error))?;
    Ok((wal, recovered, WalVerdict { suspect, marker: config.data_dir.join(SUSPECT_FILE), log_lost, orphaned_files }))
}

/// Moves a damaged WAL out of the way, so that the replicas catch up from their peers. It is kept in case the peers'
/// logs turn out to be worse. Returns why the new WAL is suspect.
fn quarantine_wal(dir: &Path, reason: &str, incarnation: Incarnation) -> Result<String, ServerError> {
    let aside = wal::set_aside(dir, &format!("set-aside-{}", incarnation.get()))
        .map_err(|e| ServerError::io("cannot move the damaged write-ahead log aside", e))?;
    tracing::error!(
        reason, kept = %aside.display(),
        "the write-ahead log is damaged and set aside: this node's replicas will catch up from their peers. Check \
         the disk (`dmesg`, `smartctl -a`), and delete the old log once `quorate why` reports no problem"
    );
    Ok(format!("it was damaged and moved to {}", aside.display()))
}

/// The exit status of the previous node process, if the supervisor knows it.
pub(super) fn last_exit() -> Option<i32> {
    std::env::var(ENV_LAST_EXIT).ok()?.parse().ok()
}

/// Returns whether flushed entries may be missing from the WAL, and if so writes [`SUSPECT_FILE`]. `found` is a reason
/// that the caller has found.
fn mark_if_suspect(
    dir: &Path,
    recovered: &Recovered,
    found: Option<String>,
    since: SinceLogCheck,
) -> Result<bool, ServerError> {
    let marker = dir.join(SUSPECT_FILE);
    let after_disk_error = last_exit() == Some(EXIT_DISK);
    let why = if after_disk_error {
        "the previous process exited after a disk error".to_owned()
    } else if let Some(cut) =
        recovered.tail_truncation.as_ref().filter(|cut| cut.lost_flushed || since != SinceLogCheck::SameBoot)
    {
        let how = if cut.lost_flushed { "flushed records are damaged" } else { "it was cut off by a power loss" };
        format!("{how}: {} bytes of {} after byte {}", cut.dropped_bytes, cut.file.display(), cut.valid_bytes)
    } else if recovered.flushes_missing > 0 {
        format!("its last {} flushes are missing", recovered.flushes_missing)
    } else if let Some(found) = found {
        found
    } else if since == SinceLogCheck::Interrupted {
        LOG_CHECK_INTERRUPTED.to_owned()
    } else {
        return Ok(marker.exists());
    };
    tracing::error!(
        why,
        "the write-ahead log lost flushed entries: this node's replicas do not vote until they have caught up"
    );
    let written = std::fs::write(&marker, &why)
        .and_then(|()| std::fs::File::open(&marker)?.sync_all())
        .and_then(|()| std::fs::File::open(dir)?.sync_all());
    written.map_err(|e| ServerError::io("cannot write the marker of a suspect log", e))?;
    Ok(true)
}

/// Storage IDs whose files hold entries although the WAL knows nothing about them.
pub(super) fn orphaned_files(partitions: &Path, recovered: &Recovered) -> Result<BTreeSet<RaftGroupId>, StorageError> {
    let mut orphaned = BTreeSet::new();
    for group in storage::groups(partitions)? {
        if !recovered.groups.contains_key(&group) && storage::holds_entries(partitions, group)? {
            orphaned.insert(group);
        }
    }
    Ok(orphaned)
}

/// Describes a replica whose files hold an entry that its log lacks. The WAL was then lost or rolled back.
pub(super) fn files_ahead_of_wal(
    partitions: &Path,
    recovered: &Recovered,
    orphaned: &BTreeSet<RaftGroupId>,
) -> Result<Option<String>, StorageError> {
    if let Some(group) = orphaned.first() {
        return Ok(Some(format!("the files of {group} exist, but its log is missing")));
    }
    for (group, log) in &recovered.groups {
        let stored = log.kv.get(CHECKPOINT_KEY).map(|stored| Checkpoint::from_bytes(stored.clone(), partitions));
        let checkpoint = match stored {
            Some(Err(newer @ StorageError::NewerFormat { .. })) => return Err(newer),
            // A damaged checkpoint is reported later, when its replica is opened.
            stored => stored.and_then(Result::ok),
        };
        let Some(newest) = storage::newest_index(partitions, *group, checkpoint.as_ref())? else {
            return Ok(Some(format!("the files of {group} are partly unreadable, and may be ahead of its log")));
        };
        let last = log.entries.last().map_or(LogIndex::ZERO, |entry| LogIndex(entry.index));
        let last = last.max(checkpoint.map_or(LogIndex::ZERO, |checkpoint| checkpoint.log_index()));
        if newest > last {
            return Ok(Some(format!("the files of {group} end at {newest}, but its log ends at {last}")));
        }
    }
    Ok(None)
}

/// A replica that the WAL knows.
struct StoredReplica {
    storage_id: RaftGroupId,
    assignment: Assignment,
    log: RecoveredGroup,
}

/// Opens the newest replica of each group in the core of its shard, and returns each core's effects. An older replica
/// of the same group is being replaced. Its data stay untouched until the replacement is promoted (protocol M1).
pub(super) fn open_replicas(
    recovered: Recovered,
    cores: &mut [NodeCore],
    storage: &mut Storage,
    storage_ids: &StorageIds,
    clock: &dyn Clock,
) -> Result<Vec<Vec<NodeEffect>>, ServerError> {
    let count = cores.len() as u32;
    let shard_of = |group| Shard::of(group, count).index();
    let mut newest: BTreeMap<RaftGroupId, StoredReplica> = BTreeMap::new();
    for (storage_id, mut log) in recovered.groups {
        let Some(assignment) = log.kv.remove(ASSIGNMENT) else {
            tracing::warn!(group = %storage_id, "ignoring a group that has a log but no assignment");
            continue;
        };
        let assignment =
            decode_assignment(assignment).map_err(|e| ServerError::Storage(format!("{storage_id}: {e}")))?;
        let (group, replica) = (assignment.group, assignment.replica);
        storage_ids.recovered(group, replica, storage_id);
        let stored = StoredReplica { storage_id, assignment, log };
        let older = match newest.get(&group) {
            Some(other) if other.assignment.replica > replica => Some(stored),
            _ => newest.insert(group, stored),
        };
        if let Some(older) = older {
            storage.preserve(older.storage_id);
            cores[shard_of(group)].retain_data(group, older.assignment.replica);
        }
    }
    let mut effects: Vec<Vec<NodeEffect>> = cores.iter().map(|_| Vec::new()).collect();
    for (group, stored) in newest {
        open_replica(stored, &mut cores[shard_of(group)], storage, clock, &mut effects[shard_of(group)])?;
    }
    Ok(effects)
}

/// Brings one replica's files in step with its log, and hands both to the core. A replica that cannot be opened is
/// quarantined with its files intact, and the others continue (protocol M3).
fn open_replica(
    StoredReplica { storage_id, assignment, mut log }: StoredReplica,
    core: &mut NodeCore,
    storage: &mut Storage,
    clock: &dyn Clock,
    effects: &mut Vec<NodeEffect>,
) -> Result<(), ServerError> {
    let checkpoint = log.kv.remove(CHECKPOINT_KEY);
    let members = initial_members(&assignment);
    let restored = log.restored().map(|log| log.unwrap_or_else(|| bootstrap(&members)));
    match (storage.recover(storage_id, checkpoint), restored) {
        (Ok(recovered), Ok(restored)) => {
            core.open(assignment, restored, recovered.map(|r| r.image), clock.now(), effects);
        }
        // The files are lost, or the previous process exited while deleting them.
        (Err(missing), _) if missing.is_missing() => core.open_quarantined(assignment, missing.to_string(), effects),
        // A failing disk and files of a newer version concern the whole node.
        (Err(error @ (StorageError::Io { .. } | StorageError::NewerFormat { .. })), _) => return Err(error.into()),
        (Err(damage), _) => core.open_quarantined(assignment, damage.to_string(), effects),
        (_, Err(quarantine)) => core.open_quarantined(assignment, quarantine.reason, effects),
    }
    Ok(())
}
