//! The data directory of a node: exclusive lock, identity, incarnation (B1, S2).
//!
//! ```text
//! <dir>/LOCK      flock, exclusive, for the life of the process; holds the owner's pid for error texts
//! <dir>/IDENTITY  text: magic line, key = value lines, crc32c over all before; replaced beside, flushed, renamed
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
pub use offline::Idle;

use identity::{read_identity, write_identity, IDENTITY};

const LOCK: &str = "LOCK";

/// Why a data directory can't be used. One clear line each.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process has it.
    #[error("data directory {} is in use by process {holder}; stop it, or choose another directory", dir.display())]
    Locked {
        /// The directory.
        dir: PathBuf,
        /// Process id of the holder, or `?`.
        holder: String,
    },
    /// There is something else in it.
    #[error("{} is no Quorate data directory (there is no file IDENTITY); choose another one, or an empty one for a new node", dir.display())]
    Foreign {
        /// The directory.
        dir: PathBuf,
    },
    /// It belongs to another cluster, node, or kind of node.
    #[error("data directory {} belongs to {found}, not to {expected}; choose another directory", dir.display())]
    Mismatch {
        /// The directory.
        dir: PathBuf,
        /// Whose it is.
        found: String,
        /// Who asked.
        expected: String,
    },
    /// It was written by newer software.
    #[error("data directory {} has format {found}, this software reads up to {supported}; use the newer software", dir.display())]
    TooNew {
        /// The directory.
        dir: PathBuf,
        /// Its format.
        found: u32,
        /// Newest known.
        supported: u32,
    },
    /// The identity file is damaged.
    #[error("{}: {reason}; restore this file or set the directory aside", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The operating system refused.
    #[error("data directory: {what} {}: {source}", path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

impl DataDirError {
    /// The next start may succeed without anybody's doing: a process that is ending still has the directory, or the system lacks
    /// room or files.
    #[must_use]
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Locked { .. } => true,
            Self::Io { source, .. } => space::passes(source),
            Self::Foreign { .. } | Self::Mismatch { .. } | Self::TooNew { .. } | Self::Damaged { .. } => false,
        }
    }
}

/// A locked data directory of this very node. The lock is held until it is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: File,
    identity: Identity,
    since_judged: SinceJudged,
}

/// What the host went through since a process last judged the log in this directory (B2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinceJudged {
    /// Nothing: it is on the same boot, and its page cache lost nothing.
    SameBoot,
    /// It started again: what was not flushed may be gone. Also before the first judgement.
    Restarted,
    /// It started again, and a process that opened the log since ended before it had judged it: what that one cut off is not known.
    Interrupted,
}

/// Why a log is not trusted that was opened by a process which was [`SinceJudged::Interrupted`].
pub const UNJUDGED: &str = "the host started again, and the first process since ended before it had judged the log: what it cut off is not known";

impl SinceJudged {
    fn of(identity: &Identity, boot_id: &str) -> Self {
        if identity.judged.is_empty() {
            // Nothing was ever written to the log.
            Self::Restarted
        } else if identity.boot_id != identity.judged {
            Self::Interrupted
        } else if identity.judged == boot_id {
            Self::SameBoot
        } else {
            Self::Restarted
        }
    }
}

impl DataDir {
    /// Makes the directory if needed, locks it, checks or draws its identity, and raises the incarnation durably.
    /// Returns before any message may be sent (B1).
    ///
    /// # Errors
    /// [`DataDirError`], with a text for operators.
    pub fn open(dir: &Path, kind: NodeKind, cluster: ClusterId, node: NodeId) -> Result<Self, DataDirError> {
        let boot = clock::boot_id().map_err(|source| DataDirError::Io {
            what: "read",
            path: clock::BOOT_ID_FILE.into(),
            source,
        })?;
        Self::open_on_boot(dir, kind, cluster, node, boot)
    }

    /// The same with a given boot id, for drills that pretend a power cut (B2).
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
        fs::create_dir_all(dir).map_err(at("create", dir))?;
        // Looked at before the lock file makes it non-empty.
        let foreign = !dir.join(IDENTITY).exists() && is_foreign(dir).map_err(at("list", dir))?;
        if foreign {
            return Err(DataDirError::Foreign { dir: dir.into() });
        }
        let lock = lock(dir)?;
        let stored = read_identity(dir)?;
        let mut identity = match stored {
            Some(identity) => check(dir, identity, kind, cluster, node)?,
            None => Identity {
                kind,
                cluster,
                node,
                disk: DiskId(rand::random()),
                incarnation: Incarnation::ZERO,
                boot_id: String::new(),
                judged: String::new(),
            },
        };
        let since_judged = SinceJudged::of(&identity, &boot_id);
        identity.boot_id = boot_id;
        identity.incarnation = identity.incarnation.next();
        write_identity(dir, &identity)?;
        Ok(Self { path: dir.into(), lock, identity, since_judged })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Who it belongs to, with the incarnation raised for this start.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// This start's incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.identity.incarnation
    }

    /// Makes the next start's incarnation greater than `above`, durably (M1: the directory knows greater ones of this
    /// node, of a disk that is gone).
    ///
    /// # Errors
    /// If the identity file can't be replaced.
    pub fn raise_above(&mut self, above: Incarnation) -> Result<(), DataDirError> {
        self.identity.incarnation = self.identity.incarnation.max(above);
        write_identity(&self.path, &self.identity)
    }

    /// What may have happened to the log before this start (B2).
    #[must_use]
    pub fn since_judged(&self) -> SinceJudged {
        self.since_judged
    }

    /// The log was judged, and the verdict is durable. Call it before anything is written to the log.
    ///
    /// # Errors
    /// If the identity file can't be replaced.
    pub fn judged(&mut self) -> Result<(), DataDirError> {
        if self.identity.judged == self.identity.boot_id {
            return Ok(());
        }
        self.identity.judged.clone_from(&self.identity.boot_id);
        write_identity(&self.path, &self.identity)
    }

    /// Proof that this process holds the lock that the last incarnation held (S2).
    ///
    /// # Errors
    /// If the lock file can't be looked at.
    pub fn lock_proof(&self) -> io::Result<LockProof> {
        let meta = self.lock.metadata()?;
        Ok(LockProof { boot_id: self.identity.boot_id.clone(), dev: meta.dev(), ino: meta.ino() })
    }
}

fn at(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DataDirError {
    let path = path.to_owned();
    move |source| DataDirError::Io { what, path, source }
}

/// Something that is not ours lies in a directory without identity. A lock file and supervisor files may precede it.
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
        .map_err(at("open", &path))?;
    take(dir, &path, &file)?;
    // Only for error texts; the lock itself is the kernel's.
    file.set_len(0).map_err(at("write", &path))?;
    file.rewind().map_err(at("write", &path))?;
    writeln!(file, "{}", std::process::id()).map_err(at("write", &path))?;
    Ok(file)
}

/// The kernel's lock on the lock file, or who has it.
fn take(dir: &Path, path: &Path, mut file: &File) -> Result<(), DataDirError> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            let _ = file.read_to_string(&mut holder);
            let holder = holder.trim();
            let holder = if holder.is_empty() { "?" } else { holder }.to_owned();
            Err(DataDirError::Locked { dir: dir.into(), holder })
        }
        Err(errno) => Err(at("lock", path)(errno.into())),
    }
}

fn check(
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
    fn each_start_raises_the_incarnation_and_keeps_the_disk_id() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path()).unwrap();
        assert_eq!(first.incarnation(), Incarnation(1));
        assert_eq!(first.since_judged(), SinceJudged::Restarted);
        let (disk, proof) = (first.identity().disk, first.lock_proof().unwrap());
        drop(first);
        let second = open(dir.path()).unwrap();
        assert_eq!(second.incarnation(), Incarnation(2));
        assert_eq!(second.identity().disk, disk);
        assert_eq!(second.lock_proof().unwrap(), proof);
    }

    #[test]
    fn a_second_instance_is_refused_and_told_the_pid_of_the_first() {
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
        // A refused start is no start.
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
    fn a_log_that_lost_its_end_is_judged_even_if_the_first_start_afterwards_ends_early() {
        let dir = tempfile::tempdir().unwrap();
        let start = |boot: &str, judges: bool| {
            let mut dir = DataDir::open_on_boot(dir.path(), NodeKind::Server, CLUSTER, NodeId(1), boot.into()).unwrap();
            if judges {
                dir.judged().unwrap();
            }
            dir.since_judged()
        };
        assert_eq!(start("a", false), SinceJudged::Restarted, "it is new");
        assert_eq!(start("a", true), SinceJudged::Restarted, "nothing was ever written");
        assert_eq!(start("a", false), SinceJudged::SameBoot);
        assert_eq!(start("a", true), SinceJudged::SameBoot, "nothing was lost meanwhile");
        assert_eq!(start("b", false), SinceJudged::Restarted);
        assert_eq!(start("b", false), SinceJudged::Interrupted, "killed");
        assert_eq!(start("c", true), SinceJudged::Interrupted, "or a second power cut");
        assert_eq!(start("c", true), SinceJudged::SameBoot);
        assert_eq!(start("d", true), SinceJudged::Restarted);
    }
}
