//! The undo journal: what must be done to end the active fault, on disk before the fault starts.
//!
//! A drill that is killed cannot undo its fault. The next drill with the same library does so first.

use std::fs::File;
use std::path::{Path, PathBuf};

use rustix::fs::{flock, FlockOperation};
use serde::{Deserialize, Serialize};

use crate::cluster::fault::Injection;
use crate::cluster::process::ProcessId;
use crate::drill::config::{Action, Config, Host};
use crate::drill::files::{lock_file, read_optional, replace};
use crate::Error;

const FILE: &str = "undo.json";

/// One step that ends a fault. Every step is idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Undo {
    /// Run a configured command. The command line is not stored, so the library cannot be used to run code.
    Command { action: Action, host: Host },
    /// Send SIGCONT to a local process. The start time guards against a reused process ID.
    Resume { pid: u32, start: u64 },
}

impl Undo {
    pub(super) fn resume(process: ProcessId) -> Self {
        Self::Resume { pid: process.0, start: process.stat().map_or(0, |stat| stat.start) }
    }

    /// Returns what was done, in words.
    async fn run(&self, config: &Config) -> Result<String, Error> {
        match self {
            Self::Command { action, host } => {
                let missing = || Error::new(format!("cannot {action} {}: chaos.toml has no [commands]", host.name));
                let commands = config.commands.as_ref().ok_or_else(missing)?;
                commands.run(&commands.render(*action, host, &config.variables)?).await?;
                Ok(format!("{action} {}", host.name))
            }
            Self::Resume { pid, start } => {
                if ProcessId(*pid).stat().is_ok_and(|stat| stat.start == *start) {
                    Injection::Pause(vec![ProcessId(*pid)]).undo(None)?;
                }
                Ok(format!("resume process {pid}"))
            }
        }
    }
}

/// A library's journal. Holding it excludes other drills with the same library.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    steps: Vec<Undo>,
    _lock: File,
}

impl Journal {
    /// Locks and reads the journal. `None` if another drill holds it.
    pub(super) fn open(library: &Path) -> Result<Option<Self>, Error> {
        let lock = lock_file(&library.join("run.lock"))?;
        match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
            Err(error) => return Err(Error::file("lock", library, &error.into())),
        }
        let path = library.join(FILE);
        let steps = read_optional(&path)?.map(|bytes| serde_json::from_slice(&bytes)).transpose();
        let steps = steps.map_err(|error| Error::new(format!("{} is damaged: {error}", path.display())))?;
        Ok(Some(Self { path, steps: steps.unwrap_or_default(), _lock: lock }))
    }

    /// Whether a library's journal has steps that have not been run.
    pub(super) fn is_pending(library: &Path) -> bool {
        library.join(FILE).exists()
    }

    /// Adds steps durably. Call this before injecting the fault that they end.
    pub(super) fn record(&mut self, steps: impl IntoIterator<Item = Undo>) -> Result<(), Error> {
        self.steps.extend(steps);
        self.save()
    }

    /// Runs every step, newest first, and returns what was done. Steps that fail stay in the journal.
    pub(super) async fn undo(&mut self, config: &Config) -> Result<Vec<String>, Error> {
        let (mut done, mut errors) = (Vec::new(), Vec::new());
        for step in std::mem::take(&mut self.steps).into_iter().rev() {
            match step.run(config).await {
                Ok(what) => done.push(what),
                Err(error) => {
                    errors.push(error.to_string());
                    self.steps.insert(0, step);
                }
            }
        }
        self.save()?;
        if errors.is_empty() {
            return Ok(done);
        }
        let (errors, path) = (errors.join("; "), self.path.display());
        Err(Error::new(format!("{errors}. The next drill tries again; if you undo the fault by hand, delete {path}")))
    }

    fn save(&self) -> Result<(), Error> {
        if !self.steps.is_empty() {
            return replace(&self.path, &serde_json::to_vec_pretty(&self.steps).expect("steps have string keys only"));
        }
        match std::fs::remove_file(&self.path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::file("delete", &self.path, &error))
            }
            _ => Ok(()),
        }
    }
}
