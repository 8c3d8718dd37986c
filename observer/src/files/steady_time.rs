//! Persists steady time across restarts (protocol W5), as one line: `<boot id> <time, µs> <CLOCK_BOOTTIME, ns>`.
//!
//! The value is meaningless after a reboot, so the file is never flushed, and an unreadable file counts as missing.

use std::io;
use std::path::{Path, PathBuf};

use quorate_proto::time::{BootTime, LogTime};

/// The file `STEADY_TIME` in an observer's data directory.
#[derive(Debug)]
pub struct SteadyTimeFile {
    path: PathBuf,
    boot_id: String,
}

impl SteadyTimeFile {
    /// The file in `data_dir`, for the host's current boot.
    #[must_use]
    pub fn new(data_dir: &Path, boot_id: &str) -> Self {
        Self { path: data_dir.join("STEADY_TIME"), boot_id: boot_id.to_owned() }
    }

    /// The value that was last written during this boot, if it is readable.
    #[must_use]
    pub fn read(&self) -> Option<(LogTime, BootTime)> {
        let text = std::fs::read_to_string(&self.path).ok()?;
        let (time, at) = text.strip_prefix(&self.boot_id)?.strip_prefix(' ')?.strip_suffix('\n')?.split_once(' ')?;
        Some((LogTime(time.parse().ok()?), BootTime(at.parse().ok()?)))
    }

    /// Replaces the value atomically.
    ///
    /// # Errors
    /// Any I/O error. The old file is then deleted if possible, because a stale value could signal a past clock jump.
    pub fn write(&self, (time, at): (LogTime, BootTime)) -> io::Result<()> {
        let temp_path = self.path.with_extension("new");
        std::fs::write(&temp_path, format!("{} {} {}\n", self.boot_id, time.0, at.0))
            .and_then(|()| std::fs::rename(&temp_path, &self.path))
            .inspect_err(|_| drop(std::fs::remove_file(&self.path)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steady_time_is_read_only_if_complete_and_from_the_same_boot() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, time) = (SteadyTimeFile::new(dir.path(), "a"), (LogTime(77), BootTime(55)));
        assert_eq!(file.read(), None);
        file.write(time).expect("writable");
        assert_eq!(file.read(), Some(time));
        assert_eq!(SteadyTimeFile::new(dir.path(), "b").read(), None);
        std::fs::write(&file.path, "a 77 5").expect("writable");
        assert_eq!(file.read(), None);
    }
}
