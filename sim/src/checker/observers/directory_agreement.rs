//! Invariant (Raft's State Machine Safety): observers at the same applied index have the same directory.

use std::collections::BTreeMap;

use quorate_consensus::directory::Directory;
use quorate_proto::ids::{LogIndex, NodeId};
use xxhash_rust::xxh3::xxh3_128;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "observers agree";

/// Hash of the directory by applied index.
#[derive(Debug, Default)]
pub struct Directories {
    seen: BTreeMap<LogIndex, (u128, NodeId)>,
}

impl Directories {
    /// Records an observer's directory after an event-loop iteration.
    ///
    /// # Errors
    /// Another observer had a different directory at the same index.
    pub fn at(&mut self, now: Instant, observer: NodeId, directory: &Directory) -> Result<(), Violation> {
        let (index, hash) = (directory.applied().0, xxh3_128(&directory.encode()));
        let (first, by) = *self.seen.entry(index).or_insert((hash, observer));
        if first == hash {
            return Ok(());
        }
        Err(Violation::new(NAME, now, format!("{observer} and {by} differ at {index}")))
    }
}
