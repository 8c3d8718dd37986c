//! The scrub reads all stored data back in the background at a limited rate, and verifies every checksum.
//!
//! Damage that shows in two reads quarantines the replica before a reader or a restart finds it (protocol B6). Damage
//! in the WAL makes the node's leaders step down, and marks the WAL as suspect (protocol B2).
//!
//! Only checkpointed data are read, because they never change. They are evicted from the page cache first.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use quorate_host::space::is_out_of_descriptors;
use quorate_host::wal::{log_files, verify_file, LogDamage};
use quorate_proto::ids::RaftGroupId;

use super::verify::FlushedFiles;
use crate::storage::checksums::{drop_page_cache, verify, ReadPacer};
use crate::storage::handle::StorageHandle;
use crate::storage::paths::group_dir;
use crate::storage::snapshot::parts::SnapshotFile;

/// The file that marks a group's files as damaged. It stays until they are replaced.
const MARKER: &str = "DAMAGED";
/// The first pass starts this early, so that a node that restarts daily is still scrubbed.
const FIRST_PASS_DELAY: Duration = Duration::from_secs(600);

/// The settings of the scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubSettings {
    /// The directory of the WAL.
    pub wal: PathBuf,
    /// The rate limit. 0 disables the scrub.
    pub bytes_per_second: u64,
    /// Pause between the end of a pass and the next.
    pub interval: Duration,
}

/// The most requests that may be queued. A dropped one is repeated when the next snapshot is refused.
const MAX_REQUESTS: usize = 64;

/// Requests a scrub of one group ahead of schedule.
#[derive(Clone, Debug)]
pub struct Scrubber(SyncSender<Request>);

/// A group to scrub, with its files. `None` selects the files of its last checkpoint.
type Request = (RaftGroupId, Option<Vec<SnapshotFile>>);

impl Scrubber {
    /// Scrubs the group's checkpointed files as soon as possible.
    pub fn request(&self, group: RaftGroupId) {
        let _ = self.0.try_send((group, None));
    }

    /// Scrubs these flushed files as soon as possible. They may extend beyond the last checkpoint.
    pub fn request_flushed(&self, group: RaftGroupId, flushed: &FlushedFiles) {
        let _ = self.0.try_send((group, Some(flushed.files())));
    }
}

/// Starts the scrub thread, which ends with the storage. It calls `log_damaged` at most once.
///
/// # Errors
/// The thread cannot be started.
pub fn start(
    storage: StorageHandle,
    settings: ScrubSettings,
    log_damaged: impl FnOnce(String) + Send + 'static,
) -> io::Result<Scrubber> {
    let (requests, inbox) = mpsc::sync_channel(MAX_REQUESTS);
    if settings.bytes_per_second == 0 {
        return Ok(Scrubber(requests));
    }
    let run = move || {
        let mut pacer = ReadPacer::new(settings.bytes_per_second);
        let mut pause = settings.interval.min(FIRST_PASS_DELAY);
        let mut log_damaged = Some(log_damaged);
        loop {
            let next = Instant::now() + std::mem::replace(&mut pause, settings.interval);
            while let Some(request) = next_request(&inbox, next) {
                if !serve(&storage, request, &mut pacer) {
                    return;
                }
            }
            // A pass over terabytes takes days, so requests are served between two files.
            let urgent = |pacer: &mut ReadPacer| {
                while let Ok(request) = inbox.try_recv() {
                    serve(&storage, request, pacer);
                }
            };
            if !pass(&storage, None, &mut pacer, &urgent) {
                return;
            }
            if let Some(damage) = scrub_log(&settings.wal, &mut pacer) {
                if let Some(report) = log_damaged.take() {
                    report(damage.to_string());
                }
            }
            metrics::counter!("quorate_scrub_passes_total").increment(1);
        }
    };
    std::thread::Builder::new().name("scrub".to_owned()).spawn(run).map(|_| Scrubber(requests))
}

/// Waits for a request. Returns `None` when the next pass is due.
fn next_request(inbox: &Receiver<Request>, next: Instant) -> Option<Request> {
    match inbox.recv_timeout(next.saturating_duration_since(Instant::now())) {
        Ok(request) => Some(request),
        Err(RecvTimeoutError::Timeout) => None,
        Err(RecvTimeoutError::Disconnected) => {
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
            None
        }
    }
}

/// Serves one request. Returns false if the storage has stopped.
fn serve(storage: &StorageHandle, (group, files): Request, pacer: &mut ReadPacer) -> bool {
    let Some(files) = files else { return pass(storage, Some(group), pacer, &|_| {}) };
    files.iter().for_each(|file| scrub(storage, group, file, pacer));
    true
}

/// Scrubs the files of all groups, or of one, and calls `between` before each file. Returns false if the storage has
/// stopped.
fn pass(
    storage: &StorageHandle,
    only: Option<RaftGroupId>,
    pacer: &mut ReadPacer,
    between: &dyn Fn(&mut ReadPacer),
) -> bool {
    let Some(targets) = storage.durable_files() else { return false };
    for (group, files) in targets.into_iter().filter(|(group, _)| only.is_none_or(|only| only == *group)) {
        for file in files {
            between(pacer);
            scrub(storage, group, &file, pacer);
        }
    }
    true
}

fn scrub(storage: &StorageHandle, group: RaftGroupId, file: &SnapshotFile, pacer: &mut ReadPacer) {
    let mut check = || {
        drop_page_cache(&file.path);
        verify(&file.path, file.length, &mut |bytes| pacer.on_scrubbed(bytes))
    };
    let Err(first) = check() else { return };
    // A single failure may be caused by memory or the bus, so read again.
    match check() {
        Ok(()) => {
            tracing::warn!(%group, error = %first, "scrub: a file failed once, but passed a second read")
        }
        Err(error) => {
            tracing::error!(%group, %error, "scrub: a file is damaged");
            metrics::counter!("quorate_scrub_damaged_total").increment(1);
            storage.report_damage(group, error.to_string());
        }
    }
}

/// Scrubs all WAL files. Data that is written meanwhile is checked in the next pass.
fn scrub_log(wal: &Path, pacer: &mut ReadPacer) -> Option<LogDamage> {
    let files = log_files(wal).unwrap_or_default();
    for (at, file) in files.iter().enumerate() {
        let closed = at + 1 < files.len();
        let mut check = || {
            verify_file(file, closed, &mut |bytes| pacer.on_scrubbed(bytes)).unwrap_or_else(|error| {
                (!is_out_of_descriptors(&error)).then(|| LogDamage { file: file.clone(), position: 0 })
            })
        };
        if check().is_none() {
            continue;
        }
        if let Some(damage) = check() {
            tracing::error!(%damage, "scrub: the write-ahead log is damaged");
            metrics::counter!("quorate_scrub_damaged_total").increment(1);
            return Some(damage);
        }
    }
    None
}

fn marker(partitions: &Path, group: RaftGroupId) -> PathBuf {
    group_dir(partitions, group).join(MARKER)
}

/// Records the damage for the next start. If this write fails, the damage is found again later.
pub(crate) fn mark_damaged(partitions: &Path, group: RaftGroupId, what: &str) {
    let path = marker(partitions, group);
    let written = std::fs::write(&path, what).and_then(|()| File::open(&path)?.sync_all());
    if let Err(error) = written {
        tracing::error!(%group, %error, "cannot write the marker of damaged files");
    }
}

/// The damage that was recorded for the group earlier, if any.
pub fn damage_marker(partitions: &Path, group: RaftGroupId) -> Option<String> {
    std::fs::read_to_string(marker(partitions, group)).ok()
}
