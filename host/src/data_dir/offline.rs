//! Looking at the data directory of a node that does not run.

use std::fs::File;
use std::io;
use std::path::Path;

use super::{at, read_identity, take, DataDirError, Identity, LOCK};

/// A data directory that nobody uses, to be looked at: nothing in it is changed. No node can start on it until this is dropped.
#[derive(Debug)]
pub struct Idle {
    _lock: Option<File>,
    identity: Identity,
}

impl Idle {
    /// Locks a directory that a node has used, whichever it was.
    ///
    /// # Errors
    /// `Locked` while a node runs on it; `Foreign` if none ever did; `Damaged`, `TooNew`; `Io`, also if it does not exist.
    pub fn open(dir: &Path) -> Result<Self, DataDirError> {
        std::fs::read_dir(dir).map_err(at("open", dir))?;
        let path = dir.join(LOCK);
        let lock = match File::open(&path) {
            Ok(file) => Some(file),
            // A copy that was made without it: nobody runs on it, and nothing keeps one from starting.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(at("open", &path)(error)),
        };
        if let Some(file) = &lock {
            take(dir, &path, file)?;
        }
        let identity = read_identity(dir)?.ok_or_else(|| DataDirError::Foreign { dir: dir.into() })?;
        Ok(Self { _lock: lock, identity })
    }

    /// Who the directory belongs to.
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
    fn a_directory_is_looked_at_only_while_no_node_runs_on_it_and_none_can_start_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(Idle::open(dir.path()), Err(DataDirError::Foreign { .. })), "nobody used it");
        assert!(matches!(Idle::open(&dir.path().join("missing")), Err(DataDirError::Io { .. })));
        let start = || DataDir::open_on_boot(dir.path(), NodeKind::Server, ClusterId(1), NodeId(2), "boot".to_owned());
        let running = start().unwrap();
        assert!(matches!(Idle::open(dir.path()), Err(DataDirError::Locked { .. })));
        drop(running);
        let seen = Idle::open(dir.path()).unwrap();
        assert_eq!((seen.identity().node, seen.identity().incarnation), (NodeId(2), Incarnation(1)), "not raised");
        assert!(matches!(start(), Err(DataDirError::Locked { .. })));
        drop(seen);
        assert_eq!(start().unwrap().incarnation(), Incarnation(2));
    }
}
