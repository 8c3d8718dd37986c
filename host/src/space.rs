//! Measures free disk space and manages the ballast (protocol B5). The core decides how to react.
//!
//! ```text
//! <dir>/ballast/bytes      allocated, not sparse; deleting it frees its size
//! <dir>/ballast/inode-00…  empty files; deleting them frees inodes
//! ```
//!
//! Each file system has one ballast. It is created while space is sufficient. It is deleted when the core requests it,
//! or at start-up if the node could not write otherwise.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use quorate_consensus::space::{BallastAction, DiskSample, DiskSpaceMonitor, DiskThresholds};
use quorate_proto::time::BootTime;
use rustix::fs::{fallocate, statvfs, FallocateFlags};
use rustix::io::Errno;
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};

/// Name of the ballast's directory.
const BALLAST_DIR: &str = "ballast";
/// Name of the file that reserves bytes.
const BALLAST_FILE: &str = "bytes";
/// Number of empty files that reserve inodes.
const BALLAST_INODES: u32 = 16;
/// Warn below this open-file limit, which is too low for 1 000 partitions and their clients.
const MIN_OPEN_FILES: u64 = 8_192;
/// Interval between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// After failing to create the ballast, skip this many requests before retrying.
const BALLAST_RETRY_SKIPS: u32 = 60;

/// Whether `error` means that disk space, a disk quota or file descriptors are exhausted. Such an operation had no
/// effect and can be retried.
#[must_use]
pub fn is_resource_exhausted(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) || is_out_of_descriptors(error)
}

/// Whether `error` is `EMFILE` or `ENFILE`.
#[must_use]
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    error.raw_os_error().map(Errno::from_raw_os_error).is_some_and(|errno| matches!(errno, Errno::MFILE | Errno::NFILE))
}

/// Raises the soft limit on open files to the hard limit, and warns if that is below 8 192. A node needs two per
/// partition and one per connection. Child processes inherit the limit.
pub fn raise_open_file_limit() {
    let allowed = getrlimit(Resource::Nofile);
    if allowed.current != allowed.maximum {
        let all = Rlimit { current: allowed.maximum, maximum: allowed.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, all) {
            tracing::warn!(%error, "cannot raise the limit on open files");
        }
    }
    if let Some(files) = getrlimit(Resource::Nofile).current.filter(|files| *files < MIN_OPEN_FILES) {
        tracing::warn!(
            files,
            "the limit on open files is low; raise it (`ulimit -Hn`, systemd: LimitNOFILE) to {MIN_OPEN_FILES} or more"
        );
    }
}

/// Bytes available to unprivileged users on the file system of `dir`.
///
/// # Errors
/// `statvfs` fails.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let system = statvfs(dir)?;
    Ok(system.f_bavail.saturating_mul(system.f_frsize))
}

/// The directories whose free space a node monitors, one per file system.
#[derive(Clone, Debug)]
pub struct Disks {
    dirs: Vec<PathBuf>,
    thresholds: DiskThresholds,
}

impl Disks {
    /// Keeps the first existing directory of each file system in `dirs`.
    ///
    /// # Errors
    /// The metadata of an existing directory cannot be read.
    pub fn new(dirs: impl IntoIterator<Item = PathBuf>, thresholds: DiskThresholds) -> io::Result<Self> {
        use std::os::unix::fs::MetadataExt;
        let (mut kept, mut devices) = (Vec::new(), Vec::new());
        for dir in dirs {
            let device = match fs::metadata(&dir) {
                Ok(found) => found.dev(),
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };
            if !devices.contains(&device) {
                devices.push(device);
                kept.push(dir);
            }
        }
        Ok(Self { dirs: kept, thresholds })
    }

    /// Free space per directory, in order. A directory that cannot be measured counts as full.
    #[must_use]
    pub fn measure(&self) -> Vec<DiskSample> {
        self.dirs.iter().map(|dir| free(dir).unwrap_or(DiskSample { bytes: 0, inodes: Some(0), ballast: 0 })).collect()
    }

    /// Deletes the ballast if the disk is full, and returns whether it did. Call it at start-up, before the first
    /// write.
    ///
    /// # Errors
    /// The ballast cannot be deleted.
    pub fn release_ballast_if_full(&self) -> io::Result<bool> {
        let (disks, mut space) = (self.measure(), DiskSpaceMonitor::default());
        space.update(BootTime::ZERO, &disks, &self.thresholds);
        let release = space.ballast_action(&disks, &self.thresholds) == Some(BallastAction::Release);
        if release {
            self.release_ballast()?;
        }
        Ok(release)
    }

    fn update_gauges(&self, measured: &[DiskSample]) {
        #[allow(clippy::cast_precision_loss)]
        let set = |name: &'static str, dir: &Path, value: u64| {
            metrics::gauge!(name, "directory" => dir.display().to_string()).set(value as f64);
        };
        for (dir, free) in self.dirs.iter().zip(measured) {
            set("quorate_disk_free_bytes", dir, free.bytes);
            set("quorate_disk_ballast_bytes", dir, free.ballast);
            if let Some(inodes) = free.inodes {
                set("quorate_disk_free_inodes", dir, inodes);
            }
        }
    }

    fn release_ballast(&self) -> io::Result<()> {
        for dir in &self.dirs {
            match fs::remove_dir_all(dir.join(BALLAST_DIR)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates the ballast, leaving no partial one behind on failure.
    fn create_ballast(&self) -> io::Result<()> {
        for dir in &self.dirs {
            if let Err(error) = write_ballast(&dir.join(BALLAST_DIR), self.thresholds.ballast_bytes) {
                let _ = fs::remove_dir_all(dir.join(BALLAST_DIR));
                return Err(error);
            }
        }
        Ok(())
    }
}

fn free(dir: &Path) -> io::Result<DiskSample> {
    let system = statvfs(dir)?;
    let ballast = fs::metadata(dir.join(BALLAST_DIR).join(BALLAST_FILE)).map_or(0, |file| file.len());
    // File systems that allocate inodes on demand report a total of 0.
    let inodes = (system.f_files != 0).then_some(system.f_favail);
    Ok(DiskSample { bytes: system.f_bavail.saturating_mul(system.f_frsize), inodes, ballast })
}

fn write_ballast(folder: &Path, bytes: u64) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    for number in 0..BALLAST_INODES {
        File::create(folder.join(format!("inode-{number:02}")))?;
    }
    let file = File::create(folder.join(BALLAST_FILE))?;
    if bytes > 0 {
        fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    }
    file.sync_all()
}

/// Handle of the thread that measures free space. The thread exits when the handle is dropped.
#[derive(Debug)]
pub struct DiskSpaceSampler {
    requests: mpsc::Sender<SamplerRequest>,
}

/// A request to the monitor thread.
#[derive(Clone, Copy, Debug)]
enum SamplerRequest {
    Ballast(BallastAction),
    Measure,
}

impl DiskSpaceSampler {
    /// Starts the thread. It calls `report` immediately and then every second; `report` must not block.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(disks: Disks, report: impl Fn(Vec<DiskSample>) + Send + 'static) -> io::Result<Self> {
        let (requests, inbox) = mpsc::channel();
        let run = move || {
            let mut skips = 0;
            let measure = || {
                let free = disks.measure();
                disks.update_gauges(&free);
                report(free);
            };
            measure();
            loop {
                match inbox.recv_timeout(MEASURE_INTERVAL) {
                    Ok(SamplerRequest::Measure) => measure(),
                    Ok(SamplerRequest::Ballast(BallastAction::Release)) => {
                        let done = disks.release_ballast();
                        tracing::warn!(?done, "disk is full; releasing the ballast");
                    }
                    Ok(SamplerRequest::Ballast(BallastAction::Restore)) if skips > 0 => skips -= 1,
                    Ok(SamplerRequest::Ballast(BallastAction::Restore)) => match disks.create_ballast() {
                        Ok(()) => tracing::info!(bytes = disks.thresholds.ballast_bytes, "ballast created"),
                        Err(error) => {
                            skips = BALLAST_RETRY_SKIPS;
                            tracing::warn!(%error, "cannot create the ballast; the disk may fill up completely");
                        }
                    },
                    Err(RecvTimeoutError::Timeout) => measure(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        thread::Builder::new().name("disk-monitor".into()).spawn(run)?;
        Ok(Self { requests })
    }

    /// Asks the thread to create or delete the ballast.
    pub fn update_ballast(&self, action: BallastAction) {
        // The thread outlives this sender.
        let _ = self.requests.send(SamplerRequest::Ballast(action));
    }

    /// Requests an immediate measurement, typically after a write failed with `ENOSPC`.
    pub fn measure(&self) {
        let _ = self.requests.send(SamplerRequest::Measure);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks(dir: &Path, ballast_bytes: u64) -> Disks {
        let thresholds = DiskThresholds { soft_bytes: 3, hard_bytes: 2, soft_inodes: 0, hard_inodes: 0, ballast_bytes };
        Disks::new([dir.to_owned(), dir.join("wal")], thresholds).unwrap()
    }

    #[test]
    fn one_file_system_is_measured_once_and_its_ballast_is_allocated_and_released() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), 1 << 20);
        let before = disks.measure();
        assert_eq!(before.len(), 1, "both directories are on one file system");
        assert!(before[0].bytes > 0 && before[0].ballast == 0);
        disks.create_ballast().unwrap();
        assert_eq!(disks.measure()[0].ballast, 1 << 20);
        let file = fs::metadata(dir.path().join(BALLAST_DIR).join(BALLAST_FILE)).unwrap();
        assert!(file.blocks() * 512 >= 1 << 20, "not sparse");
        disks.release_ballast().unwrap();
        disks.release_ballast().unwrap();
        assert_eq!(disks.measure()[0].ballast, 0);
    }

    #[test]
    fn startup_releases_the_ballast_only_if_the_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), 4_096);
        disks.create_ballast().unwrap();
        assert!(!disks.release_ballast_if_full().unwrap());
        let thresholds = DiskThresholds {
            soft_bytes: u64::MAX,
            hard_bytes: u64::MAX - 1,
            ballast_bytes: u64::MAX / 2,
            ..disks.thresholds
        };
        let full = Disks { thresholds, ..disks };
        assert!(full.release_ballast_if_full().unwrap());
        assert_eq!(full.measure()[0].ballast, 0);
        assert!(!full.release_ballast_if_full().unwrap(), "already released");
    }

    #[test]
    fn a_ballast_that_does_not_fit_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), 1 << 60);
        assert!(disks.create_ballast().is_err());
        assert!(!dir.path().join(BALLAST_DIR).exists());
    }
}
