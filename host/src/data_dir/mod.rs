//! The data directory of a node: its exclusive lock, identity and incarnation (protocol B1, S2).
//!
//! ```text
//! <dir>/LOCK      exclusive flock for the lifetime of the process; contains the holder's PID for error messages
//! <dir>/IDENTITY  text: a magic line, `key = value` lines and a CRC-32C; replaced atomically
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_proto::control::LockProof;
use quorate_proto::ids::{ClusterId, DiskId, Incarnation, NodeId};
use rustix::fs::{flock, FlockOperation};

use crate::{clock, space};

mod identity;
mod offline;

pub use identity::{Identity, NodeKind, IDENTITY_FORMAT};
pub use offline::OfflineDataDir;

use identity::{read_identity, write_identity, IDENTITY};

const LOCK: &str = "LOCK";

/// A data directory cannot be used. Each message is one line for the operator.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process holds the lock.
    #[error("data directory {} is in use by process {holder}; stop it, or choose another directory", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// PID of the holder, or `?`.
        holder: String,
    },
    /// The directory contains unrelated files and no identity file.
    #[error("{} is not a Quorate data directory (no IDENTITY file); a new node needs an empty one", dir.display())]
    Foreign {
        /// The directory.
        dir: PathBuf,
    },
    /// The directory belongs to another cluster, node or kind of node.
    #[error("data directory {} belongs to {found}, not to {expected}; choose another directory", dir.display())]
    Mismatch {
        /// The directory.
        dir: PathBuf,
        /// The owner according to the identity file.
        found: String,
        /// The node that tried to open it.
        expected: String,
    },
    /// The directory was written by a newer version.
    #[error("data directory {} has format {found}, newer than {supported}; use a newer version", dir.display())]
    TooNew {
        /// The directory.
        dir: PathBuf,
        /// The format version found.
        found: u32,
        /// The highest format version that this build reads.
        supported: u32,
    },
    /// The identity file is damaged.
    #[error("{}: {reason}; restore this file or move the directory away", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A file operation failed.
    #[error("data directory: {what} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The path that it was applied to.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl DataDirError {
    /// Whether a restart may succeed without operator action: an exiting process still holds the lock, or disk space or
    /// file descriptors are exhausted.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Locked { .. } => true,
            Self::Io { source, .. } => space::is_resource_exhausted(source),
            Self::Foreign { .. } | Self::Mismatch { .. } | Self::TooNew { .. } | Self::Damaged { .. } => false,
        }
    }
}

/// The data directory of this node, locked until this value is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: File,
    identity: Identity,
    since_log_check: SinceLogCheck,
}

/// What happened to the host since a process last completed the integrity check of the log (B2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinceLogCheck {
    /// The host has not rebooted, so the page cache lost nothing.
    SameBoot,
    /// The host rebooted, so unflushed writes may be lost. Also the value before the first check.
    Rebooted,
    /// The host rebooted, and a process opened the log but exited before completing the check. It is unknown what that
    /// process truncated.
    Interrupted,
}

/// The reason given for distrusting a log after [`SinceLogCheck::Interrupted`].
pub const LOG_CHECK_INTERRUPTED: &str =
    "the host rebooted, and a process exited before it had checked the log; it is unknown what that process truncated";

impl SinceLogCheck {
    fn of(identity: &Identity, boot_id: &str) -> Self {
        if identity.checked_boot_id.is_empty() {
            // No check has ever completed, so nothing was written to the log.
            Self::Rebooted
        } else if identity.boot_id != identity.checked_boot_id {
            Self::Interrupted
        } else if identity.checked_boot_id == boot_id {
            Self::SameBoot
        } else {
            Self::Rebooted
        }
    }
}

impl DataDir {
    /// Creates the directory if necessary, locks it, verifies or creates its identity, and durably increments the
    /// incarnation. Call it before sending any message (B1).
    ///
    /// # Errors
    /// See [`DataDirError`].
    pub fn open(dir: &Path, kind: NodeKind, cluster: ClusterId, node: NodeId) -> Result<Self, DataDirError> {
        let boot = clock::boot_id().map_err(|source| DataDirError::Io {
            what: "read",
            path: clock::BOOT_ID_FILE.into(),
            source,
        })?;
        Self::open_on_boot(dir, kind, cluster, node, boot)
    }

    /// Like [`Self::open`], with an explicit boot ID. Drills use it to simulate a power loss (B2).
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_on_boot(
        dir: &Path,
        kind: NodeKind,
        cluster: ClusterId,
        node: NodeId,
        boot_id: String,
    ) -> Result<Self, DataDirError> {
        fs::create_dir_all(dir).map_err(io_error("create", dir))?;
        // Check before the lock file is created, so that a foreign directory is left untouched.
        let foreign = !dir.join(IDENTITY).exists() && is_foreign(dir).map_err(io_error("list", dir))?;
        if foreign {
            return Err(DataDirError::Foreign { dir: dir.into() });
        }
        let lock = lock(dir)?;
        let stored = read_identity(dir)?;
        let mut identity = match stored {
            Some(identity) => check_owner(dir, identity, kind, cluster, node)?,
            None => Identity {
                kind,
                cluster,
                node,
                disk: DiskId(rand::random()),
                incarnation: Incarnation::ZERO,
                boot_id: String::new(),
                checked_boot_id: String::new(),
            },
        };
        let since_log_check = SinceLogCheck::of(&identity, &boot_id);
        identity.boot_id = boot_id;
        identity.incarnation = identity.incarnation.next();
        write_identity(dir, &identity)?;
        Ok(Self { path: dir.into(), lock, identity, since_log_check })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory's identity, with the incarnation of this process.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The incarnation of this process.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.identity.incarnation
    }

    /// Durably ensures that the next start uses an incarnation greater than `above`. Needed after a disk replacement,
    /// when the observers know higher incarnations of this node (M1).
    ///
    /// # Errors
    /// The identity file cannot be replaced.
    pub fn raise_incarnation_above(&mut self, above: Incarnation) -> Result<(), DataDirError> {
        self.identity.incarnation = self.identity.incarnation.max(above);
        write_identity(&self.path, &self.identity)
    }

    /// What may have happened to the log before this start (B2).
    #[must_use]
    pub fn since_log_check(&self) -> SinceLogCheck {
        self.since_log_check
    }

    /// Records that the log's integrity check is complete and its result is durable. Call it before writing to the log.
    ///
    /// # Errors
    /// The identity file cannot be replaced.
    pub fn mark_log_checked(&mut self) -> Result<(), DataDirError> {
        if self.identity.checked_boot_id == self.identity.boot_id {
            return Ok(());
        }
        self.identity.checked_boot_id.clone_from(&self.identity.boot_id);
        write_identity(&self.path, &self.identity)
    }

    /// Identifies the held lock. An equal proof from a newer incarnation shows that the older process has exited (S2).
    ///
    /// # Errors
    /// The lock file's metadata cannot be read.
    pub fn lock_proof(&self) -> io::Result<LockProof> {
        let meta = self.lock.metadata()?;
        Ok(LockProof { boot_id: self.identity.boot_id.clone(), dev: meta.dev(), ino: meta.ino() })
    }
}

fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { what, path, source }
}

/// Whether a directory without an identity file contains anything that Quorate does not create before that file.
fn is_foreign(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        let ours = name == LOCK
            || name == "lost+found"
            || name == "ballast"
            || name.starts_with(IDENTITY)
            || name.starts_with("supervisor")
            || name.ends_with(".log");
        if !ours {
            return Ok(true);
        }
    }
    Ok(false)
}

fn lock(dir: &Path) -> Result<File, DataDirError> {
    let path = dir.join(LOCK);
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .map_err(io_error("open", &path))?;
    try_flock(dir, &path, &file)?;
    // The PID is only for error messages; the kernel enforces the lock.
    file.set_len(0).map_err(io_error("write", &path))?;
    file.rewind().map_err(io_error("write", &path))?;
    writeln!(file, "{}", std::process::id()).map_err(io_error("write", &path))?;
    Ok(file)
}

/// Takes the exclusive `flock` without blocking. The error names the current holder.
fn try_flock(dir: &Path, path: &Path, mut file: &File) -> Result<(), DataDirError> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            let _ = file.read_to_string(&mut holder);
            let holder = holder.trim();
            let holder = if holder.is_empty() { "?" } else { holder }.to_owned();
            Err(DataDirError::Locked { dir: dir.into(), holder })
        }
        Err(errno) => Err(io_error("lock", path)(errno.into())),
    }
}

fn check_owner(
    dir: &Path,
    identity: Identity,
    kind: NodeKind,
    cluster: ClusterId,
    node: NodeId,
) -> Result<Identity, DataDirError> {
    let describe =
        |kind: NodeKind, cluster: ClusterId, node: NodeId| format!("{} {node} of cluster {cluster}", kind.name());
    if (identity.kind, identity.cluster, identity.node) != (kind, cluster, node) {
        return Err(DataDirError::Mismatch {
            dir: dir.into(),
            found: describe(identity.kind, identity.cluster, identity.node),
            expected: describe(kind, cluster, node),
        });
    }
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn open(dir: &Path) -> Result<DataDir, DataDirError> {
        DataDir::open(dir, NodeKind::Server, CLUSTER, NodeId(1))
    }

    #[test]
    fn each_start_increments_the_incarnation_and_keeps_the_disk_id() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path()).unwrap();
        assert_eq!(first.incarnation(), Incarnation(1));
        assert_eq!(first.since_log_check(), SinceLogCheck::Rebooted);
        let (disk, proof) = (first.identity().disk, first.lock_proof().unwrap());
        drop(first);
        let second = open(dir.path()).unwrap();
        assert_eq!(second.incarnation(), Incarnation(2));
        assert_eq!(second.identity().disk, disk);
        assert_eq!(second.lock_proof().unwrap(), proof);
    }

    #[test]
    fn a_second_instance_is_refused_with_the_pid_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let _first = open(dir.path()).unwrap();
        let error = open(dir.path()).unwrap_err().to_string();
        assert!(error.contains(&format!("in use by process {}", std::process::id())), "{error}");
    }

    #[test]
    fn a_directory_of_another_cluster_or_node_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        let other = DataDir::open(dir.path(), NodeKind::Server, ClusterId(8), NodeId(1)).unwrap_err();
        assert!(matches!(other, DataDirError::Mismatch { .. }), "{other}");
        let other = DataDir::open(dir.path(), NodeKind::Server, CLUSTER, NodeId(2)).unwrap_err();
        assert!(other.to_string().contains("belongs to server node 1 of cluster"), "{other}");
        let other = DataDir::open(dir.path(), NodeKind::Observer, CLUSTER, NodeId(1)).unwrap_err();
        assert!(matches!(other, DataDirError::Mismatch { .. }), "{other}");
        // A refused start does not increment the incarnation.
        assert_eq!(open(dir.path()).unwrap().incarnation(), Incarnation(2));
    }

    #[test]
    fn a_directory_with_other_files_is_refused_untouched() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("letter.txt"), "dear").unwrap();
        assert!(matches!(open(dir.path()).unwrap_err(), DataDirError::Foreign { .. }));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_damaged_or_newer_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        let file = dir.path().join(IDENTITY);
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace("node = 1", "node = 3")).unwrap();
        assert!(open(dir.path()).unwrap_err().to_string().contains("wrong checksum"));
        fs::write(&file, text.replace("quorate-identity 1", "quorate-identity 9")).unwrap();
        assert!(matches!(open(dir.path()).unwrap_err(), DataDirError::TooNew { found: 9, .. }));
    }

    #[test]
    fn an_interrupted_log_check_is_detected_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let start = |boot: &str, checks_log: bool| {
            let mut dir = DataDir::open_on_boot(dir.path(), NodeKind::Server, CLUSTER, NodeId(1), boot.into()).unwrap();
            if checks_log {
                dir.mark_log_checked().unwrap();
            }
            dir.since_log_check()
        };
        assert_eq!(start("a", false), SinceLogCheck::Rebooted, "new directory");
        assert_eq!(start("a", true), SinceLogCheck::Rebooted, "nothing was ever written");
        assert_eq!(start("a", false), SinceLogCheck::SameBoot);
        assert_eq!(start("a", true), SinceLogCheck::SameBoot, "no reboot in between");
        assert_eq!(start("b", false), SinceLogCheck::Rebooted);
        assert_eq!(start("b", false), SinceLogCheck::Interrupted, "killed");
        assert_eq!(start("c", true), SinceLogCheck::Interrupted, "second power loss");
        assert_eq!(start("c", true), SinceLogCheck::SameBoot);
        assert_eq!(start("d", true), SinceLogCheck::Rebooted);
    }
}
