//! Every replica's log as its core wrote it, flushed or not. Input for [`super::log_matching`] and
//! [`super::leader_completeness`].

use std::collections::BTreeMap;

use quorate_consensus::effect::PersistWrite;
use quorate_proto::ids::{LogIndex, NodeId, RaftGroupId, Term};

/// Terms by index, per replica.
#[derive(Debug, Default)]
pub struct Logs {
    terms: BTreeMap<(NodeId, RaftGroupId), BTreeMap<LogIndex, Term>>,
}

impl Logs {
    /// Applies a write of the core.
    pub fn wrote(&mut self, node: NodeId, write: &PersistWrite) {
        let log = self.terms.entry((node, write.group)).or_default();
        if write.clear {
            log.clear();
        }
        if let Some(first) = write.entries.first() {
            log.split_off(&LogIndex(first.index));
            log.extend(write.entries.iter().map(|entry| (LogIndex(entry.index), Term(entry.term))));
        }
        if let Some(through) = write.compact_through {
            *log = log.split_off(&through.next());
        }
    }

    /// Replaces a replica's log with what a restart found on disk.
    pub fn restarted(&mut self, node: NodeId, group: RaftGroupId, entries: impl Iterator<Item = (LogIndex, Term)>) {
        self.terms.insert((node, group), entries.collect());
    }

    /// Returns the term at an index; `None` if the log does not contain the index.
    #[must_use]
    pub fn term(&self, node: NodeId, group: RaftGroupId, index: LogIndex) -> Option<Term> {
        self.terms.get(&(node, group))?.get(&index).copied()
    }

    /// Returns the first index in the log.
    #[must_use]
    pub fn first(&self, node: NodeId, group: RaftGroupId) -> Option<LogIndex> {
        self.terms.get(&(node, group))?.first_key_value().map(|(index, _)| *index)
    }
}
