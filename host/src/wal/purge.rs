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

use super::file_system::Files;
use super::queue::Shared;

/// The groups that pin old files, or `None` if the purge was interrupted.
type Found = Option<Vec<u64>>;

/// Handle of the purge thread, which runs one purge at a time.
pub(super) struct Purger {
    files: Arc<Files>,
    ask: Option<Sender<()>>,
    found: Receiver<Found>,
    thread: Option<JoinHandle<()>>,
    busy: bool,
    /// The result of an interrupted purge that has not been collected yet.
    waited: Option<Found>,
}

impl Purger {
    /// Spawns the purge thread.
    pub(super) fn start(engine: Arc<Engine<Files>>, files: Arc<Files>, shared: Arc<Shared>) -> std::io::Result<Self> {
        let (ask, asked) = channel::<()>();
        let (tell, found) = channel();
        let on = Arc::clone(&files);
        let thread = thread::Builder::new().name("wal-purge".into()).spawn(move || {
            on.copied_here();
            let mut damaged = 0;
            for () in asked {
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
                let _ = tell.send(found);
            }
        })?;
        Ok(Self { files, ask: Some(ask), found, thread: Some(thread), busy: false, waited: None })
    }

    /// Starts a purge unless one is running.
    pub(super) fn begin(&mut self) {
        let begun = !self.busy && self.ask.as_ref().is_some_and(|ask| ask.send(()).is_ok());
        self.busy |= begun;
    }

    /// Whether a purge is running and may be rewriting entries.
    pub(super) fn copies(&self) -> bool {
        self.busy && self.waited.is_none()
    }

    /// Interrupts a running purge and waits for it to end. raft-engine rewrites a group's entries in pieces, and panics
    /// in `MemTable::rewrite` if entries are replaced in between.
    pub(super) fn wait(&mut self) {
        if self.copies() {
            self.files.stop_copying(true);
            self.waited = self.found.recv().ok();
            self.files.stop_copying(false);
        }
    }

    /// Takes the result of a finished purge.
    pub(super) fn ended(&mut self) -> Option<Found> {
        let found = self.waited.take().or_else(|| self.found.try_recv().ok())?;
        self.busy = false;
        Some(found)
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.ask = None;
        // Interrupt the purge, because closing the log waits for this thread.
        self.files.stop_copying(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Runs one purge.
///
/// # Errors
/// An entry that must be rewritten is corrupt, so no old file can be purged.
fn purge(engine: &Engine<Files>, files: &Files) -> Result<Found, String> {
    let started = Instant::now();
    let laggards = engine.purge_expired_files();
    let first = format!("{:016}.raftlog", engine.file_span(LogQueue::Append).0);
    if let Err(error) = files.purged_before(first.as_ref()) {
        tracing::warn!(%error, "write-ahead log: cannot rename a purged file");
    }
    metrics::histogram!("quorate_wal_purge_seconds").record(started.elapsed().as_secs_f64());
    match laggards {
        Ok(laggards) => Ok(Some(laggards)),
        // An interrupted purge leaves the log consistent, and the next one continues.
        Err(_) if files.copying_stopped() => Ok(None),
        Err(error) => {
            tracing::warn!(%error, "write-ahead log: purge failed");
            match error {
                Error::Corruption(what) => Err(format!("an old entry cannot be read: {what}")),
                _ => Ok(Some(Vec::new())),
            }
        }
    }
}
