//! The node's copy of the directory, from which the observers rebuild theirs if all of them lose it (protocol M5).

use bytes::Bytes;
use quorate_proto::control::SessionUp;
use quorate_proto::ids::{DirectoryVersion, NodeId};
use quorate_proto::time::LogTime;

use crate::directory::Directory;
use crate::node::effect::{NodeEffect, ObserverTarget};

/// The newest directory that an observer has sent.
#[derive(Clone, Debug, Default)]
pub(super) struct CachedDirectory {
    version: DirectoryVersion,
    /// Distinguishes a directory from one that was created anew.
    created_at: LogTime,
    snapshot: Bytes,
}

impl CachedDirectory {
    /// An unreadable snapshot counts as none.
    pub(super) fn new(snapshot: Bytes) -> Self {
        match Directory::decode(&snapshot) {
            Ok(directory) if !snapshot.is_empty() => {
                Self { version: directory.version(), created_at: directory.created_at(), snapshot }
            }
            _ => Self::default(),
        }
    }

    pub(super) fn version(&self) -> DirectoryVersion {
        self.version
    }

    pub(super) fn created_at(&self) -> LogTime {
        self.created_at
    }

    /// An observer sends its directory, or an empty snapshot to ask for this copy. Only a later version of the same
    /// directory replaces the copy.
    pub(super) fn on_message(&mut self, from: NodeId, snapshot: Bytes, out: &mut Vec<NodeEffect>) {
        if snapshot.is_empty() {
            if !self.snapshot.is_empty() {
                out.push(NodeEffect::session(ObserverTarget::One(from), SessionUp::Directory(self.snapshot.clone())));
            }
            return;
        }
        let new = Self::new(snapshot);
        if new.version > self.version && (self.version == DirectoryVersion::ZERO || new.created_at == self.created_at) {
            out.push(NodeEffect::StoreDirectory(new.snapshot.clone()));
            *self = new;
        }
    }
}
