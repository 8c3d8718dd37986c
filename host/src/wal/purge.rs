//! Old files of the log are given up on a thread of their own, while the writer goes on to flush.
//!
//! Of groups with few entries raft-engine copies what it still needs. With a thousand partitions that took two to four seconds, and a node
//! whose log flushes nothing for one second leads nobody (B4).

use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use raft_engine::internals::LogQueue;
use raft_engine::{Engine, Error};

use super::file_system::Files;
use super::queue::Shared;

/// The groups that hold old files in place; `None` if the purge was stopped before it knew.
type Found = Option<Vec<u64>>;

/// One purge at a time.
pub(super) struct Purger {
    files: Arc<Files>,
    ask: Option<Sender<()>>,
    found: Receiver<Found>,
    thread: Option<JoinHandle<()>>,
    busy: bool,
    /// What a purge found whose end was waited for.
    waited: Option<Found>,
}

impl Purger {
    /// # Errors
    /// The system gives no thread.
    pub(super) fn start(engine: Arc<Engine<Files>>, files: Arc<Files>, shared: Arc<Shared>) -> std::io::Result<Self> {
        let (ask, asked) = channel::<()>();
        let (tell, found) = channel();
        let on = Arc::clone(&files);
        let thread = thread::Builder::new().name("wal-purge".into()).spawn(move || {
            on.copied_here();
            let mut damaged = 0;
            for () in asked {
                // raft-engine's own assertions: nothing that it holds can be trusted. (`main` aborts before this.)
                let purged = catch_unwind(AssertUnwindSafe(|| purge(&engine, &on)));
                let purged = purged.unwrap_or_else(|_| shared.poison("a purge panicked"));
                damaged = if purged.is_err() { damaged + 1 } else { 0 };
                let found = purged.unwrap_or_else(|damage| {
                    // Once may be the memory or the way to it.
                    if damaged == 2 {
                        shared.damaged(&damage);
                    }
                    Some(Vec::new())
                });
                // The writer may have ended meanwhile.
                let _ = tell.send(found);
            }
        })?;
        Ok(Self { files, ask: Some(ask), found, thread: Some(thread), busy: false, waited: None })
    }

    /// Begins a purge, unless one is under way.
    pub(super) fn begin(&mut self) {
        let begun = !self.busy && self.ask.as_ref().is_some_and(|ask| ask.send(()).is_ok());
        self.busy |= begun;
    }

    /// A purge is under way, and may copy entries.
    pub(super) fn copies(&self) -> bool {
        self.busy && self.waited.is_none()
    }

    /// Stops a purge that copies, and waits until it has ended. raft-engine copies the entries of a group piece by piece, and ends the process if
    /// some that it copies next were replaced meanwhile (an assertion in its `MemTable::rewrite`).
    pub(super) fn wait(&mut self) {
        if self.copies() {
            self.files.stop_copying(true);
            self.waited = self.found.recv().ok();
            self.files.stop_copying(false);
        }
    }

    /// A purge ended.
    pub(super) fn ended(&mut self) -> Option<Found> {
        let found = self.waited.take().or_else(|| self.found.try_recv().ok())?;
        self.busy = false;
        Some(found)
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        self.ask = None;
        // Whoever closes the log waits for this thread.
        self.files.stop_copying(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// # Errors
/// What is to be copied cannot be read as it was written: no old file goes any more.
fn purge(engine: &Engine<Files>, files: &Files) -> Result<Found, String> {
    let started = Instant::now();
    let laggards = engine.purge_expired_files();
    let first = format!("{:016}.raftlog", engine.file_span(LogQueue::Append).0);
    if let Err(error) = files.purged_before(first.as_ref()) {
        tracing::warn!(%error, "write-ahead log: a purged file keeps its name");
    }
    metrics::histogram!("quorate_wal_purge_seconds").record(started.elapsed().as_secs_f64());
    match laggards {
        Ok(laggards) => Ok(Some(laggards)),
        // Nothing was promised on it: the log stays as it is, and the next purge goes on.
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
