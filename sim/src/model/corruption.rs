//! Injects and detects corruption of stored data (protocol B6).
//!
//! The bytes are really changed, so the checkers catch a replica that passes them on. A [`BadChecksum`] marker stands
//! in for the checksum mismatch. It follows the bytes: into a snapshot, into a retired replica, or to deletion.

use bytes::Bytes;
use quorate_consensus::policy::Policy;
use quorate_proto::ids::{GroupId, LogIndex};

use crate::model::data_node::DataNode;
use crate::model::disk::GroupLog;
use crate::model::storage::{decode_checkpoint, Segments, CHECKPOINT};

pub use crate::model::bad_checksum::Flaw;

/// The part of the disk to corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A stored record. Detected when it is read, but not at startup.
    Record,
    /// A segment file's length, or other data that is read at startup.
    File,
    /// An entry in the write-ahead log.
    Log,
    /// The tail of the log: up to this many entries of each partition are lost (B2).
    End(u64),
}

/// Picks an item by a random number.
fn one_of<T: Copy>(places: &[T], pick: u64) -> Option<T> {
    let count = u64::try_from(places.len()).ok().filter(|count| *count > 0)?;
    places.get(usize::try_from(pick % count).ok()?).copied()
}

/// Returns the bytes with one bit of the last byte flipped.
fn flipped(bytes: &Bytes) -> Bytes {
    let mut changed = bytes.to_vec();
    if let Some(last) = changed.last_mut() {
        *last ^= 1;
    }
    changed.into()
}

impl Segments {
    /// Corrupts a record covered by the checkpoint. Later records would be rewritten by the next start.
    fn hurt(&mut self, checkpoint: LogIndex, plain: bool, pick: u64) -> bool {
        let covered = self.entries.iter().take_while(|entry| entry.index <= checkpoint).enumerate();
        let full: Vec<usize> = covered.filter(|(_, entry)| !entry.batches.is_empty()).map(|(at, _)| at).collect();
        let Some(entry) = one_of(&full, pick).map(|at| &mut self.entries[at]) else { return false };
        if let Some(batch) = entry.batches.last_mut() {
            batch.body = flipped(&batch.body);
        }
        self.flaw = Some(Flaw::new(entry.index, plain));
        true
    }
}

impl GroupLog {
    /// Corrupts an entry that this replica has applied.
    fn hurt(&mut self, applied: LogIndex, pick: u64) -> bool {
        let full = self.entries.range(..=applied.0).filter(|(_, entry)| !entry.data.is_empty());
        let full: Vec<u64> = full.map(|(index, _)| *index).collect();
        let Some(index) = one_of(&full, pick) else { return false };
        if let Some(entry) = self.entries.get_mut(&index) {
            entry.data = flipped(&entry.data);
        }
        self.flaw = Some(Flaw::new(LogIndex(index), true));
        true
    }
}

impl<P: Policy> DataNode<P> {
    /// Corrupts one partition that has data of that kind. Returns `None` if none has.
    pub fn hurt(&mut self, place: Place, pick: u64) -> Option<GroupId> {
        let mut groups: Vec<GroupId> = self.disk.groups().map(|(group, _)| *group).collect();
        let first = one_of(&groups, pick.rotate_left(32))?;
        groups.sort_by_key(|group| *group != first);
        groups.into_iter().find(|group| self.hurt_one(*group, place, pick).unwrap_or(false))
    }

    fn hurt_one(&mut self, group: GroupId, place: Place, pick: u64) -> Option<bool> {
        let (log, segments) = (self.disk.group_mut(group)?, self.segments.get_mut(&group)?);
        Some(match place {
            Place::Record | Place::File => {
                let (checkpoint, ..) = log.pairs.get(CHECKPOINT).map(decode_checkpoint)?;
                segments.hurt(checkpoint, place == Place::File, pick)
            }
            Place::Log => log.hurt(segments.entries.last()?.index, pick),
            Place::End(_) => false,
        })
    }

    /// Runs the startup checks and returns the number of corruptions found.
    pub fn look_at_files(&mut self) -> u64 {
        let (records, log) = self.look(false);
        records.len() as u64 + u64::from(log)
    }

    /// Scrubs all data. Returns the partitions with corrupt records, and whether the WAL is corrupt. Each corruption is
    /// reported once.
    pub fn read_back(&mut self) -> (Vec<GroupId>, bool) {
        self.look(true)
    }

    fn look(&mut self, everything: bool) -> (Vec<GroupId>, bool) {
        let (mut records, mut log_damaged) = (Vec::new(), false);
        for (group, segments) in &mut self.segments {
            if Flaw::find(&mut segments.flaw, everything) {
                records.push(*group);
            }
            let log = self.disk.group_mut(*group);
            log_damaged |= log.is_some_and(|log| Flaw::find(&mut log.flaw, everything));
        }
        (records, log_damaged)
    }

    /// Returns the reason, if any, for quarantining the group's replica at startup.
    #[must_use]
    pub fn known_damage(&self, group: GroupId) -> Option<String> {
        let log = self.disk.group(group).is_some_and(|log| Flaw::is_known(log.flaw));
        let records = self.segments.get(&group).is_some_and(|files| Flaw::is_known(files.flaw));
        (log || records).then(|| format!("its {} are corrupt", if log { "log's entries" } else { "records" }))
    }

    /// Returns true if the disk has corrupt data, detected or not.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let logs = self.disk.groups().map(|(_, log)| log.flaw);
        let kept = self.kept.values().flat_map(crate::model::data_node::Kept::flaws);
        logs.chain(self.segments.values().map(|files| files.flaw)).chain(kept).any(|flaw| flaw.is_some())
    }
}

#[cfg(test)]
mod tests {
    use quorate_consensus::node::effect::{AppliedEntry, StoredBatch};
    use quorate_proto::ids::{Offset, Term};
    use quorate_proto::time::LogTime;

    use super::*;

    fn segments() -> Segments {
        let entry = |index| AppliedEntry {
            index: LogIndex(index),
            term: Term(1),
            log_time: LogTime(1),
            batches: vec![StoredBatch {
                base_offset: Offset(index),
                end_offset: Offset(index + 1),
                prefix: Bytes::new(),
                body: Bytes::from_static(b"record"),
            }],
            keys: Bytes::new(),
            digest: Default::default(),
        };
        Segments { entries: (6..10).map(entry).collect(), ..Segments::default() }
    }

    #[test]
    fn a_corrupt_record_is_found_by_a_scrub_but_not_at_startup() {
        let mut files = segments();
        assert!(!files.hurt(LogIndex(5), false, 7), "nothing is covered");
        assert!(files.hurt(LogIndex(8), false, 7));
        let at = files.flaw.expect("hit").at;
        assert!(at <= LogIndex(8));
        let changed: Vec<_> = files.entries.iter().filter(|e| e.batches[0].body != "record").collect();
        assert_eq!(changed.iter().map(|e| e.index).collect::<Vec<_>>(), [at]);
        assert!(!Flaw::find(&mut files.flaw, false), "at startup");
        assert!(Flaw::find(&mut files.flaw, true), "by a scrub");
        assert!(Flaw::is_known(files.flaw) && !Flaw::find(&mut files.flaw, true), "once");
    }

    #[test]
    fn a_snapshot_carries_corruption_only_if_it_includes_the_entry() {
        let mut files = segments();
        assert!(files.hurt(LogIndex(9), true, 3));
        let at = files.flaw.expect("hit").at;
        assert_eq!(files.up_to(at).flaw, files.flaw);
        assert_eq!(files.up_to(LogIndex(at.0 - 1)).flaw, None);
    }
}
