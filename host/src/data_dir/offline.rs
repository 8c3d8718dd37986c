//! Read-only access to the data directory of a stopped node.

use std::fs::File;
use std::io;
use std::path::Path;

use super::{io_error, read_identity, try_flock, DataDirError, Identity, LOCK};

/// The data directory of a stopped node, opened for inspection. No node can start on it until this value is dropped.
#[derive(Debug)]
pub struct OfflineDataDir {
    _lock: Option<File>,
    identity: Identity,
}

impl OfflineDataDir {
    /// Locks the data directory of any node, without modifying it.
    ///
    /// # Errors
    /// `Locked` if a node is running on it, `Foreign` if it has no identity file, `Damaged` or `TooNew` if that file is
    /// unusable, and `Io` otherwise, including when the directory does not exist.
    pub fn open(dir: &Path) -> Result<Self, DataDirError> {
        std::fs::read_dir(dir).map_err(io_error("open", dir))?;
        let path = dir.join(LOCK);
        let lock = match File::open(&path) {
            Ok(file) => Some(file),
            // A copy without the lock file. No node is running on it, but nothing prevents one from starting.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_error("open", &path)(error)),
        };
        if let Some(file) = &lock {
            try_flock(dir, &path, file)?;
        }
        let identity = read_identity(dir)?.ok_or_else(|| DataDirError::Foreign { dir: dir.into() })?;
        Ok(Self { _lock: lock, identity })
    }

    /// The directory's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{ClusterId, Incarnation, NodeId};

    use super::super::{DataDir, NodeKind};
    use super::*;

    #[test]
    fn offline_access_and_a_running_node_exclude_each_other() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(OfflineDataDir::open(dir.path()), Err(DataDirError::Foreign { .. })), "never used");
        assert!(matches!(OfflineDataDir::open(&dir.path().join("missing")), Err(DataDirError::Io { .. })));
        let start = || DataDir::open_on_boot(dir.path(), NodeKind::Server, ClusterId(1), NodeId(2), "boot".to_owned());
        let running = start().unwrap();
        assert!(matches!(OfflineDataDir::open(dir.path()), Err(DataDirError::Locked { .. })));
        drop(running);
        let offline = OfflineDataDir::open(dir.path()).unwrap();
        assert_eq!(
            (offline.identity().node, offline.identity().incarnation),
            (NodeId(2), Incarnation(1)),
            "not incremented"
        );
        assert!(matches!(start(), Err(DataDirError::Locked { .. })));
        drop(offline);
        assert_eq!(start().unwrap().incarnation(), Incarnation(2));
    }
}
