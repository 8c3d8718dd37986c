//! Invariant (Raft's Log Matching): two logs with the same term at an index are identical up to that index.
//!
//! The check is inductive: on all replicas, an (index, term) pair has one content and one term of the preceding entry.

use std::collections::BTreeMap;

use quorate_consensus::effect::PersistWrite;
use quorate_proto::ids::{LogIndex, NodeId, RaftGroupId, Term};
use xxhash_rust::xxh3::xxh3_64;

use super::replica_logs::Logs;
use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "log matching";

/// Every entry written on any replica: its content hash and, if known, the term of the preceding entry.
#[derive(Debug, Default)]
pub struct LogMatching {
    seen: BTreeMap<(RaftGroupId, LogIndex, Term), (u64, Option<Term>)>,
}

impl LogMatching {
    /// Checks a write by `node`. `logs` must already include it.
    ///
    /// # Errors
    /// Another replica has different content or a different predecessor at the same index and term.
    pub fn wrote(&mut self, now: Instant, node: NodeId, write: &PersistWrite, logs: &Logs) -> Result<(), Violation> {
        let group = write.group;
        for entry in &write.entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            let before = logs.term(node, group, LogIndex(entry.index - 1));
            let now_seen = (xxh3_64(&entry.data), before);
            let (first, first_before) = *self.seen.entry((group, index, term)).or_insert(now_seen);
            let other_before = matches!((first_before, before), (Some(a), Some(b)) if a != b);
            if first != now_seen.0 || other_before {
                let what = format!("{node} has a different entry or predecessor at {group} {index} {term}");
                return Err(Violation::new(NAME, now, what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    fn write(index: u64, term: u64, data: &'static [u8]) -> PersistWrite {
        let entry = Entry { index, term, data: bytes::Bytes::from_static(data), ..Entry::default() };
        PersistWrite { group: RaftGroupId(2), entries: vec![entry], ..PersistWrite::default() }
    }

    #[test]
    fn an_index_and_term_have_one_content_and_one_predecessor() {
        let (mut logs, mut matching) = (Logs::default(), LogMatching::default());
        let mut step = |node: u64, w: PersistWrite| {
            logs.wrote(NodeId(node), &w);
            matching.wrote(Instant(1), NodeId(node), &w, &logs)
        };
        assert!(step(1, write(6, 1, b"a")).is_ok());
        assert!(step(1, write(7, 2, b"b")).is_ok());
        assert!(step(2, write(6, 1, b"a")).is_ok());
        assert!(step(2, write(7, 2, b"c")).is_err(), "different content");
        assert!(step(3, write(6, 9, b"x")).is_ok());
        assert!(step(3, write(7, 2, b"b")).is_err(), "different predecessor");
    }
}
