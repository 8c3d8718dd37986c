//! Invariant (Raft's State Machine Safety): all replicas apply the same entry at an index, and an offset always maps to
//! the same record (protocol W3).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_node_core::node::effect::AppliedEntry;
use quorate_proto::ids::{LogIndex, NodeId, Offset, RaftGroupId, Term};
use xxhash_rust::xxh3::Xxh3Default;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "one record per offset";

/// One entry, as the first replica applied it.
#[derive(Clone, Copy, Debug)]
struct Entry {
    term: Term,
    hash: u128,
    /// That replica's term at the time. The entry was committed in this term or an earlier one.
    committed_by: Term,
}

/// All entries and records applied on any replica.
#[derive(Debug, Default)]
pub struct Offsets {
    entries: BTreeMap<(RaftGroupId, LogIndex), Entry>,
    records: BTreeMap<(RaftGroupId, Offset), (Bytes, LogIndex)>,
}

impl Offsets {
    /// Records that `node` applied `entry`, or received it in a snapshot, while in the given term.
    ///
    /// # Errors
    /// Another replica applied a different entry at that index or a different record at that offset.
    pub fn applied(
        &mut self,
        now: Instant,
        group: RaftGroupId,
        (node, current_term): (NodeId, Term),
        entry: &AppliedEntry,
    ) -> Result<(), Violation> {
        let mut hasher = Xxh3Default::new();
        hasher.update(&entry.log_time.0.to_le_bytes());
        hasher.update(&entry.keys);
        for batch in &entry.batches {
            hasher.update(&batch.prefix);
            hasher.update(&batch.body);
        }
        let (term, hash) = (entry.term, hasher.digest128());
        if let Some(first) = self.entries.get(&(group, entry.index)) {
            if (first.term, first.hash) == (term, hash) {
                return Ok(());
            }
            let what =
                format!("{node} applied a different entry at {group} {} ({term} after {})", entry.index, first.term);
            return Err(Violation::new(NAME, now, what));
        }
        self.entries.insert((group, entry.index), Entry { term, hash, committed_by: current_term });
        for (offset, value) in entry.batches.iter().flat_map(crate::model::storage::read) {
            let (known, _) = self.records.entry((group, offset)).or_insert_with(|| (value.clone(), entry.index));
            if *known != value {
                let what = format!("{group} {offset} held {known:?} and now {value:?} on {node}");
                return Err(Violation::new(NAME, now, what));
            }
        }
        Ok(())
    }

    /// Returns the applied entries: index, term, and the term by which each was committed.
    pub fn entries(&self, group: RaftGroupId) -> impl Iterator<Item = (LogIndex, Term, Term)> + '_ {
        let range = (group, LogIndex::ZERO)..=(group, LogIndex(u64::MAX));
        self.entries.range(range).map(|((_, index), entry)| (*index, entry.term, entry.committed_by))
    }

    /// Returns the index and term of the entry that holds a record.
    #[must_use]
    pub fn entry_of(&self, group: RaftGroupId, offset: Offset) -> Option<(LogIndex, Term)> {
        let (_, index) = self.records.get(&(group, offset))?;
        self.entries.get(&(group, *index)).map(|entry| (*index, entry.term))
    }

    /// The record at `offset`.
    #[must_use]
    pub fn record(&self, group: RaftGroupId, offset: Offset) -> Option<&Bytes> {
        self.records.get(&(group, offset)).map(|(value, _)| value)
    }

    /// Returns all records of a partition that were applied on any replica.
    #[must_use]
    pub fn log(&self, group: RaftGroupId) -> BTreeMap<Offset, Bytes> {
        let range = (group, Offset::ZERO)..=(group, Offset(u64::MAX));
        self.records.range(range).map(|((_, offset), (value, _))| (*offset, value.clone())).collect()
    }
}
