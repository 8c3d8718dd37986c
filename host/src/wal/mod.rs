//! The write-ahead log of a node: one raft-engine for all Raft groups, written by one thread.
//!
//! ```text
//!  shell ──submit──▶ queue ──▶ writer thread: takes all queued requests (≤ 4 MiB), appends them, calls
//!    ▲                          fdatasync once and reports once; it never waits for more (group commit)
//!    └──── WalListener ◀────────┘
//! ```
//!
//! The log implements these protocol rules:
//!
//! - **W1** `Persisted` is reported only after the flush that covers the write has succeeded.
//! - **B1** Every recovered file is flushed before [`Wal::open`] returns.
//! - **B3** An append or flush error *poisons* the log. Nothing is retried, the writer parks forever, and
//!   [`WalListener::poisoned`] is called once. The process must then exit; see [`exit_on_poison`].
//! - **B4** Tokens pass through the queue to prove that it moves, and [`Wal::flush_age`] exposes a slow flush. A
//!   watchdog thread reports a flush that exceeds [`WalConfig::hang_timeout`].
//! - **B5** A write that fails because the disk is full is retried. This is a stall, not an error.
//!
//! Three properties of raft-engine 0.4.2 shape this module:
//!
//! - `Engine::sync()` does nothing. Only `write(non-empty batch, sync = true)` is durable.
//! - Followers of a failed write group get `Ok`, so there is only one writer.
//! - An append after a gap or below the first index panics, so installing a snapshot uses [`PersistWrite::clear`].
//!
//! | files | role |
//! |---|---|
//! | `queue`, `writer`, `purge`, `watchdog`, `exit` | the threads and their shared state |
//! | `recover`, `locate`, `flush_counter` | recovery at start-up |
//! | `file_system`, `recycle`, `mount`, `fault` | the layer beneath raft-engine |
//! | `format`, `verify`, `inspect` | checking files without modifying them |

mod exit;
mod fault;
mod file_system;
mod flush_counter;
mod format;
mod inspect;
mod locate;
mod mount;
mod purge;
mod queue;
mod recover;
mod recycle;
mod verify;
mod watchdog;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::effect::{PersistWrite, RecoveredLog};
use quorate_consensus::replica::{recover_log, Quarantine, META_KEY};
use quorate_proto::ids::{LogIndex, PersistId, RaftGroupId};
use quorate_proto::time::BootTime;
use raft::eraftpb::{Entry, HardState};

use crate::clock::Clock;
use crate::space;
pub use exit::{exit_on_hang, exit_on_poison, install_abort_hook, EXIT_DISK, EXIT_GRACE, EXIT_HUNG};
pub use fault::{Fault, FaultPolicy, NoFaults, ScriptedFaults, WriteAs};
pub use file_system::set_aside;
pub use inspect::inspect;
use queue::Shared;
pub use verify::{log_files, verify_file, LogDamage};

/// The file size and purge threshold of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalProfile {
    /// Data nodes: 2 GiB in files of 128 MiB, recycled and prefilled. The first open writes 3 GiB of zeros.
    Production,
    /// `quorate dev` and tests: 64 MiB in files of 16 MiB.
    Dev,
    /// Observers: 64 MiB in files of 16 MiB.
    Observer,
    /// Like `Production`, with 4 MiB in files of 1 MiB.
    #[cfg(test)]
    SmallProduction,
}

/// The settings of a log.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The log's directory. It is created if necessary.
    pub dir: PathBuf,
    /// File sizes.
    pub profile: WalProfile,
    /// Maximum payload of one group commit, in bytes. The default of 4 MiB is about what arrives during one flush at
    /// full load.
    pub batch_bytes: usize,
    /// [`Wal::has_capacity`] turns false at this many queued bytes. The queue never refuses a write; the shell stops
    /// reading appends instead. Keep it small, because votes and heartbeat tokens wait in the same queue (B4).
    pub queue_bytes: u64,
    /// Interval between purges of obsolete files. It doubles while the log is busy.
    pub purge_interval: Duration,
    /// A flush that takes this long is reported to [`WalListener::hung`] (B4).
    pub hang_timeout: Duration,
    /// Path of the flush counter file, or `None` to disable it (B2). Ideally it is on a different disk than the log.
    pub flush_counter: Option<PathBuf>,
}

impl WalConfig {
    /// The defaults for `dir`.
    #[must_use]
    pub fn new(dir: impl Into<PathBuf>, profile: WalProfile) -> Self {
        Self {
            dir: dir.into(),
            profile,
            batch_bytes: 4 << 20,
            queue_bytes: 6 << 20,
            purge_interval: Duration::from_secs(5),
            hang_timeout: Duration::from_secs(30),
            flush_counter: None,
        }
    }
}

/// A request to the log. All requests except `Fetch` complete in submission order.
#[derive(Debug)]
pub enum WalRequest {
    /// Writes and flushes. Completes with [`WalNotice::Persisted`].
    Persist(PersistWrite),
    /// Passes through the queue without writing. Completes with [`WalNotice::Token`] (B4).
    Token {
        /// Echoed in the notice.
        seq: u64,
    },
    /// Forces a flush to prove that the disk is writable. Completes with [`WalNotice::Canary`] (L4).
    Canary,
    /// Deletes all entries and keys of a group that is no longer hosted. There is no notice.
    DeleteGroup {
        /// The group.
        group: RaftGroupId,
    },
    /// Reads entries `from..to` on a separate thread. Completes with [`WalNotice::Fetched`].
    Fetch {
        /// The group.
        group: RaftGroupId,
        /// First index.
        from: LogIndex,
        /// One past the last index.
        to: LogIndex,
        /// Size limit of the result. At least one entry is returned regardless.
        max_bytes: u64,
    },
}

/// The completion of a request, or a request from the log to its owner.
#[derive(Debug)]
pub enum WalNotice {
    /// The write is flushed (W1).
    Persisted {
        /// The group.
        group: RaftGroupId,
        /// The ID of the write.
        id: PersistId,
        /// When its flush ended.
        at: BootTime,
    },
    /// A token has passed through the queue.
    Token {
        /// The `seq` of the request.
        seq: u64,
        /// Duration of the flush that it waited for, or zero if there was none (B4).
        age: Duration,
    },
    /// The canary is flushed.
    Canary {
        /// When its flush ended.
        at: BootTime,
    },
    /// The result of a fetch.
    Fetched {
        /// The group.
        group: RaftGroupId,
        /// The first index requested.
        from: LogIndex,
        /// The entries, or `None` if the range is compacted, missing or unreadable.
        entries: Option<Vec<Entry>>,
    },
    /// Entries of these groups prevent old files from being purged, so the groups should compact. Repeated until they
    /// do.
    CompactionNeeded(Vec<RaftGroupId>),
}

/// Receives the log's notices and failures. The methods run on the log's threads; they should post to a mailbox and
/// return.
pub trait WalListener: Send + Sync + 'static {
    /// One batch of notices in the order of the requests.
    fn completed(&self, notices: Vec<WalNotice>);
    /// An append or flush failed (B3). Called once, on the failing thread, which then parks forever. The listener must
    /// stop serving, release its leaderships, and exit with [`EXIT_DISK`] within [`EXIT_GRACE`].
    fn poisoned(&self, reason: &str);
    /// A write failed because the disk is full, and will be retried (B5). Called for each attempt. The listener should
    /// trigger a disk measurement, so that the ballast is released.
    fn disk_full(&self);
    /// An old file is corrupt, so no file can be purged (B6). Called on the purge thread, and may block. It is called
    /// again only after a successful purge.
    fn damaged(&self, what: &str);
    /// A flush has exceeded [`WalConfig::hang_timeout`] (B4). Called once, on the watchdog thread. The listener must
    /// exit with [`EXIT_HUNG`].
    fn hung(&self, since: Duration);
}

/// The recovered state of one Raft group.
#[derive(Clone, Debug, Default)]
pub struct RecoveredGroup {
    /// Term, vote and commit index, if they were ever written.
    pub hard_state: Option<HardState>,
    /// Contiguous entries. The first ones may precede the compaction point, because compaction is lazy.
    pub entries: Vec<Entry>,
    /// The group's key-value pairs, including the replica's [`META_KEY`].
    pub kv: BTreeMap<String, Bytes>,
    /// Set if the entries are corrupt, with a description. `entries` is then empty.
    pub damage: Option<String>,
}

impl RecoveredGroup {
    /// The state from which the replica restarts, or `None` if it never wrote anything and must bootstrap.
    ///
    /// # Errors
    /// [`Quarantine`] if the entries are corrupt, have a gap, or lack their metadata.
    pub fn restored(self) -> Result<Option<RecoveredLog>, Quarantine> {
        if let Some(reason) = self.damage {
            return Err(Quarantine { reason });
        }
        let Some(meta) = self.kv.get(META_KEY) else {
            let found = self.hard_state.is_some() || !self.entries.is_empty();
            let lost = || Quarantine { reason: format!("a log without its `{META_KEY}` record") };
            return if found { Err(lost()) } else { Ok(None) };
        };
        let restored = recover_log(meta, self.hard_state, self.entries)?;
        let mut expected = restored.compacted.0.next();
        for entry in &restored.entries {
            if entry.index != expected.get() {
                let reason =
                    format!("the log continues with entry {} where {} was expected", entry.index, expected.get());
                return Err(Quarantine { reason });
            }
            expected = expected.next();
        }
        Ok(Some(restored))
    }
}

/// Invalid bytes that recovery truncated from the end of a log file (B2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailTruncation {
    /// The file.
    pub file: PathBuf,
    /// Length of the valid prefix, in bytes.
    pub valid_bytes: u64,
    /// Bytes dropped, up to the last non-zero one. In a recycled file they may include stale content.
    pub dropped_bytes: u64,
    /// Whether flushed records were lost, as opposed to only an unfinished last write. See `format.rs`.
    pub lost_flushed: bool,
}

/// The contents of the log when it was opened.
#[derive(Debug, Default)]
pub struct Recovered {
    /// The state of each group.
    pub groups: BTreeMap<RaftGroupId, RecoveredGroup>,
    /// What was truncated, if anything. Preallocated zeros do not count.
    pub tail_truncation: Option<TailTruncation>,
    /// The number of files flushed at open (B1).
    pub files_flushed: usize,
    /// Flushes that the flush counter recorded but the log does not contain. If this is not zero, the log was rolled
    /// back, truncated or deleted (B2).
    pub flushes_missing: u64,
}

/// A log could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A file operation failed.
    #[error("write-ahead log {}: {what}: {source}", dir.display())]
    Io {
        /// The log's directory.
        dir: PathBuf,
        /// The operation that failed.
        what: &'static str,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The log is corrupt before the tail of its newest file.
    #[error("write-ahead log {}: {reason}", dir.display())]
    Damaged {
        /// The log's directory.
        dir: PathBuf,
        /// raft-engine's message.
        reason: String,
    },
    /// raft-engine failed for another reason.
    #[error("write-ahead log {}: {reason}", dir.display())]
    Engine {
        /// The log's directory.
        dir: PathBuf,
        /// raft-engine's message.
        reason: String,
    },
}

impl WalError {
    /// Whether a restart may succeed without operator action, because disk space or file descriptors were exhausted.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Io { source, .. } if space::is_resource_exhausted(source))
    }
}

/// Cumulative flush statistics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushStats {
    /// The number of flushes.
    pub count: u64,
    /// Their total duration.
    pub total: Duration,
}

/// Handle of an open log. Only opening and closing block on the disk. Share it between threads in an `Arc`.
#[derive(Debug)]
pub struct Wal {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
}

impl Wal {
    /// Opens the log, recovers its contents, flushes every recovered file (B1) and starts its threads. Blocks until
    /// recovery is complete.
    ///
    /// # Errors
    /// The directory is unusable or locked by another process, or the log is damaged before its tail.
    pub fn open(
        config: WalConfig,
        faults: Arc<dyn FaultPolicy>,
        clock: Arc<dyn Clock>,
        notices: Arc<dyn WalListener>,
    ) -> Result<(Self, Recovered), WalError> {
        writer::open(config, faults, clock, notices)
    }

    /// Queues requests and wakes the writer once. Submit all requests of an event-loop iteration together, so that they
    /// share a flush.
    pub fn submit(&self, requests: impl IntoIterator<Item = WalRequest>) {
        self.shared.submit(requests);
    }

    /// Whether the queue is below [`WalConfig::queue_bytes`]. While it is not, stop accepting publishes and appends.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.shared.has_capacity()
    }

    /// Bytes that are queued or being flushed.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.shared.queued_bytes()
    }

    /// Age of the flush (or append) in flight; `None` if there is none (B4).
    #[must_use]
    pub fn flush_age(&self) -> Option<Duration> {
        self.shared.flush_age()
    }

    /// All successful flushes since the start.
    #[must_use]
    pub fn flushes(&self) -> FlushStats {
        self.shared.flushes()
    }

    /// When the last successful flush ended, or [`BootTime::ZERO`] before the first (L4).
    #[must_use]
    pub fn last_flush(&self) -> BootTime {
        self.shared.last_flush()
    }

    /// Whether an append or flush has failed. A poisoned log persists nothing more.
    #[must_use]
    pub fn is_poisoned(&self) -> bool {
        self.shared.is_poisoned()
    }

    /// Completes the queued requests and closes the files. Returns immediately if the log is poisoned.
    pub fn close(mut self) {
        self.stop();
    }

    fn stop(&mut self) {
        self.shared.stop();
        if let Some(writer) = self.writer.take() {
            // A poisoned writer is parked forever, so joining it would block the exit.
            if !self.shared.wait_ended() {
                return;
            }
            let _ = writer.join();
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.stop();
    }
}
