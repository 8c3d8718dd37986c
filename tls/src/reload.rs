//! A value that is built from files, and built again when they change.

use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::pem::Pem;
use crate::TlsError;

/// Interval at which the files are read. Their contents are compared, which also detects a replaced symbolic link.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(test) { 20 } else { 1_000 });
/// A failure is reported after this many polls in a row. The certificate and the key do not match for a moment while
/// they are replaced one after the other.
const POLLS_BEFORE_REPORT: u32 = 5;

/// Holds the last value that could be built. Its thread ends when the last clone is dropped.
pub(crate) struct Reloading<T> {
    state: Arc<Mutex<State<T>>>,
    _stop: Option<mpsc::Sender<()>>,
}

struct State<T> {
    value: Arc<T>,
    failure: Option<TlsError>,
}

impl<T> Clone for Reloading<T> {
    fn clone(&self) -> Self {
        Self { state: Arc::clone(&self.state), _stop: self._stop.clone() }
    }
}

impl<T: Send + Sync + 'static> Reloading<T> {
    /// A value that never changes.
    pub fn fixed(value: T) -> Self {
        Self { state: Arc::new(Mutex::new(State { value: Arc::new(value), failure: None })), _stop: None }
    }

    /// Builds the first value and starts the thread. `build` gets the files in the order of `paths`.
    pub fn watch<B>(paths: Vec<PathBuf>, build: B) -> Result<Self, TlsError>
    where
        B: Fn(&[Pem]) -> Result<T, TlsError> + Send + 'static,
    {
        let (mut poller, (stop, stopped)) = (Poller::start(paths, build)?, mpsc::channel());
        let state = Arc::clone(&poller.state);
        let poll = move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                poller.poll();
            }
        };
        let thread = std::thread::Builder::new().name("tls-reload".to_owned()).spawn(poll);
        thread.map_err(|error| TlsError::new("cannot start the thread that reloads certificates", error))?;
        Ok(Self { state, _stop: Some(stop) })
    }

    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.state.lock().value)
    }

    /// Why the files on disk are not in use, if that has lasted for several seconds.
    pub fn failure(&self) -> Option<TlsError> {
        self.state.lock().failure.clone()
    }
}

struct Poller<T, B> {
    paths: Vec<PathBuf>,
    build: B,
    /// The files from which the current value was built.
    adopted: Vec<Pem>,
    failed_polls: u32,
    state: Arc<Mutex<State<T>>>,
}

fn read(paths: &[PathBuf]) -> Result<Vec<Pem>, TlsError> {
    paths.iter().map(|path| Pem::read(path)).collect()
}

impl<T, B: Fn(&[Pem]) -> Result<T, TlsError>> Poller<T, B> {
    fn start(paths: Vec<PathBuf>, build: B) -> Result<Self, TlsError> {
        let adopted = read(&paths)?;
        let state = Arc::new(Mutex::new(State { value: Arc::new(build(&adopted)?), failure: None }));
        Ok(Self { paths, build, adopted, failed_polls: 0, state })
    }

    fn poll(&mut self) {
        let failure = self.adopt_changes().err();
        self.failed_polls = if failure.is_some() { self.failed_polls.saturating_add(1) } else { 0 };
        if let (Some(error), POLLS_BEFORE_REPORT) = (&failure, self.failed_polls) {
            tracing::warn!(%error, "cannot reload the TLS files; the previous ones stay in use");
        }
        self.state.lock().failure = failure.filter(|_| self.failed_polls >= POLLS_BEFORE_REPORT);
    }

    /// Files that were refused are tried at every poll, because a certificate may become valid later.
    fn adopt_changes(&mut self) -> Result<(), TlsError> {
        let files = read(&self.paths)?;
        if files != self.adopted {
            let value = Arc::new((self.build)(&files)?);
            self.state.lock().value = value;
            self.adopted = files;
            tracing::info!(files = ?self.paths, "reloaded the TLS files");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_reported_only_if_it_lasts_and_ends_when_the_file_is_restored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let build = |files: &[Pem]| match std::fs::read(&file).unwrap() == b"x" {
            true => Err(files[0].error("broken")),
            false => Ok(()),
        };
        let mut poller = Poller::start(vec![file.path().to_owned()], build).unwrap();
        let mut is_reported_after = |content: &str, polls| {
            std::fs::write(&file, content).unwrap();
            (0..polls).for_each(|_| poller.poll());
            let failure = poller.state.lock().failure.clone();
            failure.is_some()
        };
        assert!(!is_reported_after("x", POLLS_BEFORE_REPORT - 1));
        assert!(!is_reported_after("good", 1));
        assert!(!is_reported_after("x", POLLS_BEFORE_REPORT - 1));
        assert!(is_reported_after("x", 1));
        assert!(!is_reported_after("good", 1));
    }

    #[test]
    fn the_thread_ends_with_the_last_clone() {
        let holder = Reloading::watch(Vec::new(), |_| Ok(())).unwrap();
        let state = Arc::downgrade(&holder.state);
        drop((holder.clone(), holder));
        quorate_testing::until("the thread to end", || state.upgrade().is_none());
    }
}
