//! Purges old log files on a separate thread, so that the writer can keep flushing.
//!
//! raft-engine rewrites the live entries of groups that have only a few. With 1 000 partitions that takes seconds, and
//! a node whose log does not flush for one second loses its leaderships (protocol B4).

use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use raft_engine::internals::LogQueue;
use raft_engine::{Engine, Error};

use super::file_system::WalFileSystem;
use super::queue::Shared;

/// The groups that pin old files, or `None` if the purge was interrupted.
type PurgeResult = Option<Vec<u64>>;

/// Handle of the purge thread, which runs one purge at a time.
pub(super) struct Purger {
    files: Arc<WalFileSystem>,
    requests: Option<Sender<()>>,
    results: Receiver<PurgeResult>,
    thread: Option<JoinHandle<()>>,
    busy: bool,
    /// The result of an interrupted purge that has not been collected yet.
    interrupted: Option<PurgeResult>,
}

impl Purger {
    /// Spawns the purge thread.
    pub(super) fn start(
        engine: Arc<Engine<WalFileSystem>>,
        files: Arc<WalFileSystem>,
        shared: Arc<Shared>,
    ) -> std::io::Result<Self> {
        let (requests, incoming) = channel::<()>();
        let (reply, found) = channel();
        let on = Arc::clone(&files);
        let thread = thread::Builder::new().name("wal-purge".into()).spawn(move || {
            on.set_purge_thread();
            let mut damaged = 0;
            for () in incoming {
                // After a failed assertion in raft-engine, its state cannot be trusted. In production the panic hook
                // aborts first.
                let purged = catch_unwind(AssertUnwindSafe(|| purge(&engine, &on)));
                let purged = purged.unwrap_or_else(|_| shared.poison("a purge panicked"));
                damaged = if purged.is_err() { damaged + 1 } else { 0 };
                let found = purged.unwrap_or_else(|damage| {
                    // A single failure may be a transient memory or bus error.
                    if damaged == 2 {
                        shared.damaged(&damage);
                    }
                    Some(Vec::new())
                });
                // The writer may have exited.
                let _ = reply.send(found);
            }
        })?;
        Ok(Self {
            files,
            requests: Some(requests),
            results: found,
            thread: Some(thread),
            busy: false,
            interrupted: None,
        })
    }

    /// Starts a purge unless one is running.
    pub(super) fn begin(&mut self) {
        let begun = !self.busy && self.requests.as_ref().is_some_and(|requests| requests.send(()).is_ok());
        self.busy |= begun;
    }

    /// Whether a purge is running and may be rewriting entries.
    pub(super) fn is_rewriting(&self) -> bool {
        self.busy && self.interrupted.is_none()
    }

    /// Interrupts a running purge and waits for it to end. raft-engine rewrites a group's entries in pieces, and panics
    /// in `MemTable::rewrite` if entries are replaced in between.
    pub(super) fn interrupt(&mut self) {
        if self.is_rewriting() {
            self.files.interrupt_purge(true);
            self.interrupted = self.results.recv().ok();
            self.files.interrupt_purge(false);
        }
    }

    /// Takes the result of a finished purge.
    pub(super) fn take_result(&mut self) -> Option<PurgeResult> {
        let found = self.interrupted.take().or_else(|| self.results.try_recv().ok())?;
        self.busy = false;
        Some(found)
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.requests = None;
        // Interrupt the purge, because closing the log waits for this thread.
        self.files.interrupt_purge(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs one purge.
///
/// # Errors
/// An entry that must be rewritten is corrupt, so no old file can be purged.
fn purge(engine: &Engine<WalFileSystem>, files: &WalFileSystem) -> Result<PurgeResult, String> {
    let started = Instant::now();
    let pinning_groups = engine.purge_expired_files();
    let first = format!("{:016}.raftlog", engine.file_span(LogQueue::Append).0);
    if let Err(error) = files.rename_purged_before(first.as_ref()) {
        tracing::warn!(%error, "write-ahead log: cannot rename a purged file");
    }
    metrics::histogram!("quorate_wal_purge_seconds").record(started.elapsed().as_secs_f64());
    match pinning_groups {
        Ok(pinning_groups) => Ok(Some(pinning_groups)),
        // An interrupted purge leaves the log consistent, and the next one continues.
        Err(_) if files.purge_interrupted() => Ok(None),
        Err(error) => {
            tracing::warn!(%error, "write-ahead log: purge failed");
            match error {
                Error::Corruption(what) => Err(format!("an old entry cannot be read: {what}")),
                _ => Ok(Some(Vec::new())),
            }
        }
    }
}
