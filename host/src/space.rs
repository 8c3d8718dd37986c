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

use quorate_consensus::space::{Ballast, Free, Marks, Space};
use quorate_proto::time::BootTime;
use rustix::fs::{fallocate, statvfs, FallocateFlags};
use rustix::io::Errno;
use rustix::process::{getrlimit, setrlimit, Resource, Rlimit};

/// Name of the ballast's directory.
const FOLDER: &str = "ballast";
/// Name of the file that reserves bytes.
const BYTES: &str = "bytes";
/// Number of empty files that reserve inodes.
const INODES: u32 = 16;
/// Warn below this open-file limit, which is too low for 1 000 partitions and their clients.
const MIN_OPEN_FILES: u64 = 8_192;
/// Interval between measurements.
const EVERY: Duration = Duration::from_secs(1);
/// After failing to create the ballast, skip this many requests before retrying.
const PAUSE: u32 = 60;

/// Whether `error` means that disk space, a disk quota or file descriptors are exhausted. Such an operation had no
/// effect and can be retried.
#[must_use]
pub fn passes(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) || too_many_files(error)
}

/// Whether `error` is `EMFILE` or `ENFILE`.
#[must_use]
pub fn too_many_files(error: &io::Error) -> bool {
    error.raw_os_error().map(Errno::from_raw_os_error).is_some_and(|errno| matches!(errno, Errno::MFILE | Errno::NFILE))
}

/// Raises the soft limit on open files to the hard limit, and warns if that is below 8 192. A node needs two per
/// partition and one per connection. Child processes inherit the limit.
pub fn allow_open_files() {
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
    marks: Marks,
}

impl Disks {
    /// Keeps the first existing directory of each file system in `dirs`.
    ///
    /// # Errors
    /// The metadata of an existing directory cannot be read.
    pub fn new(dirs: impl IntoIterator<Item = PathBuf>, marks: Marks) -> io::Result<Self> {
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
        Ok(Self { dirs: kept, marks })
    }

    /// Free space per directory, in order. A directory that cannot be measured counts as full.
    #[must_use]
    pub fn measure(&self) -> Vec<Free> {
        self.dirs.iter().map(|dir| free(dir).unwrap_or(Free { bytes: 0, inodes: Some(0), ballast: 0 })).collect()
    }

    /// Deletes the ballast if the disk is full, and returns whether it did. Call it at start-up, before the first
    /// write.
    ///
    /// # Errors
    /// The ballast cannot be deleted.
    pub fn make_room(&self) -> io::Result<bool> {
        let (disks, mut space) = (self.measure(), Space::default());
        space.measured(BootTime::ZERO, &disks, &self.marks);
        let release = space.ballast(&disks, &self.marks) == Some(Ballast::Release);
        if release {
            self.release()?;
        }
        Ok(release)
    }

    fn show(&self, measured: &[Free]) {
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

    fn release(&self) -> io::Result<()> {
        for dir in &self.dirs {
            match fs::remove_dir_all(dir.join(FOLDER)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Creates the ballast, leaving no partial one behind on failure.
    fn restore(&self) -> io::Result<()> {
        for dir in &self.dirs {
            if let Err(error) = make(&dir.join(FOLDER), self.marks.ballast_bytes) {
                let _ = fs::remove_dir_all(dir.join(FOLDER));
                return Err(error);
            }
        }
        Ok(())
    }
}

fn free(dir: &Path) -> io::Result<Free> {
    let system = statvfs(dir)?;
    let ballast = fs::metadata(dir.join(FOLDER).join(BYTES)).map_or(0, |file| file.len());
    // File systems that allocate inodes on demand report a total of 0.
    let inodes = (system.f_files != 0).then_some(system.f_favail);
    Ok(Free { bytes: system.f_bavail.saturating_mul(system.f_frsize), inodes, ballast })
}

fn make(folder: &Path, bytes: u64) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    for number in 0..INODES {
        File::create(folder.join(format!("inode-{number:02}")))?;
    }
    let file = File::create(folder.join(BYTES))?;
    if bytes > 0 {
        fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    }
    file.sync_all()
}

/// Handle of the thread that measures free space. The thread exits when the handle is dropped.
#[derive(Debug)]
pub struct Gauge {
    orders: mpsc::Sender<Order>,
}

/// A request to the monitor thread.
#[derive(Clone, Copy, Debug)]
enum Order {
    Ballast(Ballast),
    Measure,
}

impl Gauge {
    /// Starts the thread. It calls `report` immediately and then every second; `report` must not block.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(disks: Disks, tell: impl Fn(Vec<Free>) + Send + 'static) -> io::Result<Self> {
        let (orders, inbox) = mpsc::channel();
        let run = move || {
            let mut patience = 0;
            let measure = || {
                let free = disks.measure();
                disks.show(&free);
                tell(free);
            };
            measure();
            loop {
                match inbox.recv_timeout(EVERY) {
                    Ok(Order::Measure) => measure(),
                    Ok(Order::Ballast(Ballast::Release)) => {
                        let done = disks.release();
                        tracing::warn!(?done, "disk is full; releasing the ballast");
                    }
                    Ok(Order::Ballast(Ballast::Restore)) if patience > 0 => patience -= 1,
                    Ok(Order::Ballast(Ballast::Restore)) => match disks.restore() {
                        Ok(()) => tracing::info!(bytes = disks.marks.ballast_bytes, "ballast created"),
                        Err(error) => {
                            patience = PAUSE;
                            tracing::warn!(%error, "cannot create the ballast; the disk may fill up completely");
                        }
                    },
                    Err(RecvTimeoutError::Timeout) => measure(),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        thread::Builder::new().name("disk-monitor".into()).spawn(run)?;
        Ok(Self { orders })
    }

    /// Asks the thread to create or delete the ballast.
    pub fn order(&self, order: Ballast) {
        // The thread outlives this sender.
        let _ = self.orders.send(Order::Ballast(order));
    }

    /// Requests an immediate measurement, typically after a write failed with `ENOSPC`.
    pub fn measure(&self) {
        let _ = self.orders.send(Order::Measure);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks(dir: &Path, ballast_bytes: u64) -> Disks {
        let marks = Marks { soft_bytes: 3, hard_bytes: 2, soft_inodes: 0, hard_inodes: 0, ballast_bytes };
        Disks::new([dir.to_owned(), dir.join("wal")], marks).unwrap()
    }

    #[test]
    fn one_file_system_is_measured_once_and_its_ballast_is_allocated_and_released() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), 1 << 20);
        let before = disks.measure();
        assert_eq!(before.len(), 1, "both directories are on one file system");
        assert!(before[0].bytes > 0 && before[0].ballast == 0);
        disks.restore().unwrap();
        assert_eq!(disks.measure()[0].ballast, 1 << 20);
        let file = fs::metadata(dir.path().join(FOLDER).join(BYTES)).unwrap();
        assert!(file.blocks() * 512 >= 1 << 20, "not sparse");
        disks.release().unwrap();
        disks.release().unwrap();
        assert_eq!(disks.measure()[0].ballast, 0);
    }

    #[test]
    fn startup_releases_the_ballast_only_if_the_disk_is_full() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), 4_096);
        disks.restore().unwrap();
        assert!(!disks.make_room().unwrap());
        let marks =
            Marks { soft_bytes: u64::MAX, hard_bytes: u64::MAX - 1, ballast_bytes: u64::MAX / 2, ..disks.marks };
        let full = Disks { marks, ..disks };
        assert!(full.make_room().unwrap());
        assert_eq!(full.measure()[0].ballast, 0);
        assert!(!full.make_room().unwrap(), "already released");
    }

    #[test]
    fn a_ballast_that_does_not_fit_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let disks = disks(dir.path(), 1 << 60);
        assert!(disks.restore().is_err());
        assert!(!dir.path().join(FOLDER).exists());
    }
}
