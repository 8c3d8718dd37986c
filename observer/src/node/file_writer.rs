//! The thread that writes snapshot files and steady time, so that neither blocks the event loop.

use std::sync::mpsc;
use std::thread::JoinHandle;

use quorate_proto::ids::LogIndex;
use quorate_proto::time::{BootTime, LogTime};

use crate::error::ObserverError;
use crate::event::ShellEvent;
use crate::files::{SnapshotFile, SnapshotStore, SteadyTimeFile};

enum Job {
    Snapshot(SnapshotFile),
    SteadyTime((LogTime, BootTime)),
}

/// The event loop's handle to the thread. Dropping it ends the thread after the queued jobs.
pub(super) struct FileWriter {
    jobs: mpsc::Sender<Job>,
    /// Index of the snapshot that was requested last.
    newest_snapshot: LogIndex,
    /// That snapshot, if writing it failed.
    failed_snapshot: Option<SnapshotFile>,
}

impl FileWriter {
    /// Starts the thread. It reports the result of every snapshot write to `notify`.
    pub(super) fn start(
        snapshots: SnapshotStore,
        steady_time: SteadyTimeFile,
        notify: impl Fn(ShellEvent) + Send + 'static,
    ) -> Result<(Self, JoinHandle<()>), ObserverError> {
        let (jobs, queue) = mpsc::channel();
        let run = move || {
            for job in queue {
                match job {
                    Job::Snapshot(snapshot) => notify(match snapshots.save(&snapshot) {
                        Ok(()) => ShellEvent::SnapshotSaved(snapshot),
                        Err(error) => ShellEvent::SnapshotFailed(snapshot, error.to_string()),
                    }),
                    Job::SteadyTime(time) => {
                        if let Err(error) = steady_time.write(time) {
                            tracing::warn!(%error, "cannot save steady time; the next start gets it from peers");
                        }
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("files".to_owned()).spawn(run);
        let thread = thread.map_err(|e| ObserverError::io("cannot start the file writer thread", e))?;
        Ok((Self { jobs, newest_snapshot: LogIndex::ZERO, failed_snapshot: None }, thread))
    }

    pub(super) fn save_snapshot(&mut self, snapshot: SnapshotFile) {
        self.failed_snapshot = None;
        self.newest_snapshot = snapshot.index;
        self.submit(Job::Snapshot(snapshot));
    }

    /// Schedules a retry, unless a newer snapshot has been requested since.
    pub(super) fn on_snapshot_failed(&mut self, snapshot: SnapshotFile) {
        self.failed_snapshot = Some(snapshot).filter(|snapshot| snapshot.index == self.newest_snapshot);
    }

    pub(super) fn save_steady_time(&self, time: (LogTime, BootTime)) {
        self.submit(Job::SteadyTime(time));
    }

    pub(super) fn retry_failed_snapshot(&mut self) {
        if let Some(snapshot) = self.failed_snapshot.take() {
            self.submit(Job::Snapshot(snapshot));
        }
    }

    fn submit(&self, job: Job) {
        // The thread runs as long as this sender exists.
        let _ = self.jobs.send(job);
    }
}
