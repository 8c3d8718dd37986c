//! Checks the data directory of a stopped node, as its next start would read it. Changes nothing.
//!
//! ```text
//!   lock, identity ─► WAL checksums ─► WAL entries ─► per replica: checkpoint ─► segments, indexes, key runs, digests
//! ```
//! If the WAL is unreadable, the flushed lengths of the partitions' files are unknown. They are reported as unchecked.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use quorate_consensus::effect::RecoveredLog;
use quorate_host::data_dir::{Identity, NodeKind, OfflineDataDir};
use quorate_host::wal::{inspect, log_files, verify_file, RecoveredGroup};
use quorate_node_core::node::stored::{decode_assignment, ASSIGNMENT};
use quorate_proto::batch::BatchView;
use quorate_proto::entry::EntryView;
use quorate_proto::ids::{Offset, RaftGroupId, ReplicaId};
use raft::eraftpb::EntryType;

use super::recovery::{files_ahead_of_wal, orphaned_files, FLUSH_COUNT_FILE, PARTITIONS_DIR, SUSPECT_FILE};
use crate::error::ServerError;
use crate::storage::{self, Checkpoint, Fault, Finding, FlushedFiles, VerifyRange, CHECKPOINT_KEY};

/// The result of checking a data directory.
#[derive(Clone, Debug)]
pub struct CheckedDir {
    /// The node that owns it.
    pub identity: Identity,
    /// Damage that does not belong to one partition.
    pub faults: Vec<String>,
    /// Observations that are not faults.
    pub remarks: Vec<String>,
    /// Each replica that has a log here.
    pub partitions: Vec<CheckedPartition>,
    /// Folders of replicas whose files could not be checked.
    pub unchecked: Vec<RaftGroupId>,
}

/// The result of checking one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedPartition {
    /// `[namespace/]name`.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// The first offset that is kept locally.
    pub first: Offset,
    /// The offset after the last checkpointed record.
    pub end: Offset,
    /// Later records, which were checked in the WAL. Includes those that may turn out to be duplicates.
    pub wal_records: u64,
    /// The digest at `end`, computed from the files, in hexadecimal. `None` if there are no records or they are
    /// damaged.
    pub digest: Option<String>,
    /// Damaged or missing ranges.
    pub faults: Vec<Fault>,
}

impl CheckedDir {
    /// Whether everything was checked and nothing is damaged.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.faults.is_empty() && self.unchecked.is_empty() && self.partitions.iter().all(|p| p.faults.is_empty())
    }
}

/// Checks the data directory `dir` and its WAL in `wal`. `progress` gets the bytes read and the total.
///
/// # Errors
/// A node is running on the directory, it is not a data node's, or it cannot be read.
pub fn check(dir: &Path, wal: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<CheckedDir, ServerError> {
    let fault = |what: String| ServerError::DataDir { path: dir.to_owned(), what };
    // Holding this prevents a node from starting meanwhile.
    let offline = OfflineDataDir::open(dir).map_err(|error| fault(error.to_string()))?;
    let identity = offline.identity().clone();
    if identity.kind != NodeKind::Server {
        return Err(fault("it belongs to an observer; only a data node's directory can be checked".to_owned()));
    }
    let partitions = dir.join(PARTITIONS_DIR);
    let (faults, remarks) = (Vec::new(), Vec::new());
    let mut found = CheckedDir { identity, faults, remarks, partitions: Vec::new(), unchecked: Vec::new() };
    if let Ok(why) = std::fs::read_to_string(dir.join(SUSPECT_FILE)) {
        found.remarks.push(format!("the write-ahead log is suspect: {}", why.trim()));
    }
    let mut read = 0;
    check_log(wal, &mut found, &mut |bytes| {
        read += bytes;
        progress(read, read);
    })?;
    let recovered = match inspect(wal, &dir.join(FLUSH_COUNT_FILE)) {
        Ok(recovered) => recovered,
        Err(error) => {
            found.faults.push(error.to_string());
            found.unchecked = storage::groups(&partitions)?;
            return Ok(found);
        }
    };
    if let Some(cut) = &recovered.tail_truncation {
        let (file, kept, dropped) = (cut.file.display(), cut.valid_bytes, cut.dropped_bytes);
        let what = format!("{file} ends after byte {kept}: the {dropped} bytes that follow are an incomplete write");
        if cut.lost_flushed {
            found.faults.push(format!("{what}, and include flushed data"));
        } else {
            found.remarks.push(format!("{what}; the next start truncates them"));
        }
    }
    if recovered.flushes_missing > 0 {
        found.faults.push(format!("the last {} flushes of the log are missing", recovered.flushes_missing));
    }
    let orphaned = orphaned_files(&partitions, &recovered)?;
    found.faults.extend(files_ahead_of_wal(&partitions, &recovered, &orphaned)?);
    found.unchecked.extend(orphaned);
    let mut replicas = Vec::new();
    for (key, log) in recovered.groups {
        replicas.extend(Replica::from_wal(&partitions, key, log, &mut found));
    }
    let total = read + replicas.iter().map(Replica::bytes).sum::<u64>();
    for replica in replicas {
        let checked = replica.check(&mut |bytes| {
            read += bytes;
            progress(read, total);
        });
        found.partitions.push(checked);
    }
    Ok(found)
}

/// Verifies every checksum in the WAL's files.
fn check_log(wal: &Path, found: &mut CheckedDir, on_read: &mut dyn FnMut(u64)) -> Result<(), ServerError> {
    let io = |error| ServerError::io("cannot read the write-ahead log", error);
    let files = log_files(wal).map_err(io)?;
    for (at, file) in files.iter().enumerate() {
        let damage = verify_file(file, at + 1 < files.len(), on_read).map_err(io)?;
        found.faults.extend(damage.map(|damage| damage.to_string()));
    }
    Ok(())
}

/// Checks what the next start will apply, and counts its records.
fn count_unapplied_records(log: &RecoveredLog) -> Result<u64, String> {
    let unapplied = log.entries.iter().filter(|entry| entry.index > log.applied.get());
    let publishes =
        unapplied.filter(|entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty());
    let mut count = 0;
    for entry in publishes {
        let damaged = |what: &dyn Display| format!("log entry {} is damaged: {what}", entry.index);
        for batch in EntryView::parse(entry.data.clone()).map_err(|error| damaged(&error))?.batches() {
            let batch = BatchView::parse(batch.batch).map_err(|error| damaged(&error))?;
            count += u64::from(batch.header().count);
        }
    }
    Ok(count)
}

/// A replica as the WAL describes it.
struct Replica {
    checked: CheckedPartition,
    stored: Option<FlushedFiles>,
}

impl Replica {
    /// Returns `None`, and reports why in `found`, if the log belongs to no replica.
    fn from_wal(partitions: &Path, key: RaftGroupId, mut log: RecoveredGroup, found: &mut CheckedDir) -> Option<Self> {
        let assignment = log.kv.remove(ASSIGNMENT).map(decode_assignment);
        let assignment = match assignment {
            Some(Ok(assignment)) => assignment,
            Some(Err(error)) => {
                found.faults.push(format!("the assignment in the log of {key} is unreadable: {error}"));
                return None;
            }
            None => {
                found.remarks.push(format!("the log holds {key} without an assignment; it is ignored"));
                return None;
            }
        };
        let mut checked = CheckedPartition {
            topic: assignment.topic,
            partition: assignment.partition.get(),
            group: assignment.group,
            replica: assignment.replica,
            first: Offset::ZERO,
            end: Offset::ZERO,
            wal_records: 0,
            digest: None,
            faults: Vec::new(),
        };
        let checkpoint: Option<Bytes> = log.kv.remove(CHECKPOINT_KEY);
        let mut add_fault =
            |what: String| checked.faults.push(Fault { from: Offset::ZERO, to: Offset::ZERO, what, missing: false });
        let wal_records = match log.restored() {
            Ok(restored) => restored.map_or(Ok(0), |restored| count_unapplied_records(&restored)),
            Err(quarantine) => Err(quarantine.reason),
        };
        let wal_records = wal_records.unwrap_or_else(|damage| {
            add_fault(damage);
            0
        });
        if let Some(what) = storage::damage_marker(partitions, key) {
            add_fault(format!("found earlier: {what}"));
        }
        let folder = partitions.join(key.get().to_string());
        let (mut first, mut end) = (Offset::ZERO, Offset::ZERO);
        let stored = match checkpoint.map(|stored| Checkpoint::from_bytes(stored, &folder)) {
            Some(Ok(checkpoint)) => {
                let stored = FlushedFiles::from_checkpoint(&folder, &checkpoint);
                (first, end) = (checkpoint.local_start(), stored.next);
                Some(stored)
            }
            Some(Err(error)) => {
                add_fault(error.to_string());
                None
            }
            // There is no checkpoint yet, so all records are in the WAL.
            None => None,
        };
        (checked.first, checked.end, checked.wal_records) = (first, end, wal_records);
        Some(Self { checked, stored })
    }

    fn range(&self) -> VerifyRange {
        VerifyRange { from: self.checked.first, to: self.checked.end, digest_interval: 0 }
    }

    fn bytes(&self) -> u64 {
        self.stored.as_ref().map_or(0, |stored| stored.bytes(&self.range()) + stored.key_bytes())
    }

    fn check(self, on_read: &mut dyn FnMut(u64)) -> CheckedPartition {
        let range = self.range();
        let Self { mut checked, stored } = self;
        let Some(stored) = stored else { return checked };
        let _ = stored.verify(&range, &mut |found| {
            match found {
                Finding::Digest(point) if point.offset == range.to => checked.digest = Some(point.digest.to_string()),
                Finding::Digest(_) => {}
                Finding::Fault(fault) => checked.faults.push(fault),
                Finding::Progress(bytes) => on_read(bytes),
            }
            ControlFlow::Continue(())
        });
        checked.faults.extend(stored.key_faults(&range, &mut |bytes| {
            on_read(bytes);
            ControlFlow::Continue(())
        }));
        checked
    }
}
