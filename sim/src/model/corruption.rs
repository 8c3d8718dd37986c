//! Injects and detects corruption of stored data (protocol B6).
//!
//! The bytes are really changed, so the checkers catch a replica that passes them on. A [`BadChecksum`] marker stands
//! in for the checksum mismatch. It follows the bytes: into a snapshot, into a retired replica, or to deletion.

use bytes::Bytes;
use quorate_proto::ids::{LogIndex, RaftGroupId};

use crate::model::data_node::DataNode;
use crate::model::disk::GroupLog;
use crate::model::storage::{decode_checkpoint, Segments, CHECKPOINT};

pub use crate::model::bad_checksum::BadChecksum;

/// The part of the disk to corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionSite {
    /// A stored record. Detected when it is read, but not at startup.
    Record,
    /// A segment file's length, or other data that is read at startup.
    File,
    /// An entry in the write-ahead log.
    Log,
    /// The tail of the log: up to this many entries of each partition are lost (B2).
    Tail(u64),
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
    fn corrupt(&mut self, checkpoint: LogIndex, visible_at_startup: bool, pick: u64) -> bool {
        let covered = self.entries.iter().take_while(|entry| entry.index <= checkpoint).enumerate();
        let full: Vec<usize> = covered.filter(|(_, entry)| !entry.batches.is_empty()).map(|(at, _)| at).collect();
        let Some(entry) = one_of(&full, pick).map(|at| &mut self.entries[at]) else { return false };
        if let Some(batch) = entry.batches.last_mut() {
            batch.body = flipped(&batch.body);
        }
        self.bad_checksum = Some(BadChecksum::new(entry.index, visible_at_startup));
        true
    }
}

impl GroupLog {
    /// Corrupts an entry that this replica has applied.
    fn corrupt(&mut self, applied: LogIndex, pick: u64) -> bool {
        let full = self.entries.range(..=applied.0).filter(|(_, entry)| !entry.data.is_empty());
        let full: Vec<u64> = full.map(|(index, _)| *index).collect();
        let Some(index) = one_of(&full, pick) else { return false };
        if let Some(entry) = self.entries.get_mut(&index) {
            entry.data = flipped(&entry.data);
        }
        self.bad_checksum = Some(BadChecksum::new(LogIndex(index), true));
        true
    }
}

impl DataNode {
    /// Corrupts one partition that has data of that kind. Returns `None` if none has.
    pub fn corrupt(&mut self, site: CorruptionSite, pick: u64) -> Option<RaftGroupId> {
        let mut groups: Vec<RaftGroupId> = self.disk.groups().map(|(group, _)| *group).collect();
        let first = one_of(&groups, pick.rotate_left(32))?;
        groups.sort_by_key(|group| *group != first);
        groups.into_iter().find(|group| self.corrupt_group(*group, site, pick).unwrap_or(false))
    }

    fn corrupt_group(&mut self, group: RaftGroupId, site: CorruptionSite, pick: u64) -> Option<bool> {
        let (log, segments) = (self.disk.group_mut(group)?, self.segments.get_mut(&group)?);
        Some(match site {
            CorruptionSite::Record | CorruptionSite::File => {
                let (checkpoint, ..) = log.pairs.get(CHECKPOINT).map(decode_checkpoint)?;
                segments.corrupt(checkpoint, site == CorruptionSite::File, pick)
            }
            CorruptionSite::Log => log.corrupt(segments.entries.last()?.index, pick),
            CorruptionSite::Tail(_) => false,
        })
    }

    /// Runs the startup checks and returns the number of corruptions found.
    pub fn startup_check(&mut self) -> u64 {
        let (records, log) = self.detect_corruption(false);
        records.len() as u64 + u64::from(log)
    }

    /// Scrubs all data. Returns the partitions with corrupt records, and whether the WAL is corrupt. Each corruption is
    /// reported once.
    pub fn scrub(&mut self) -> (Vec<RaftGroupId>, bool) {
        self.detect_corruption(true)
    }

    fn detect_corruption(&mut self, full_scrub: bool) -> (Vec<RaftGroupId>, bool) {
        let (mut records, mut log_damaged) = (Vec::new(), false);
        for (group, segments) in &mut self.segments {
            if BadChecksum::detect(&mut segments.bad_checksum, full_scrub) {
                records.push(*group);
            }
            let log = self.disk.group_mut(*group);
            log_damaged |= log.is_some_and(|log| BadChecksum::detect(&mut log.bad_checksum, full_scrub));
        }
        (records, log_damaged)
    }

    /// Returns the reason, if any, for quarantining the group's replica at startup.
    #[must_use]
    pub fn known_corruption(&self, group: RaftGroupId) -> Option<String> {
        let log = self.disk.group(group).is_some_and(|log| BadChecksum::is_detected(log.bad_checksum));
        let records = self.segments.get(&group).is_some_and(|files| BadChecksum::is_detected(files.bad_checksum));
        (log || records).then(|| format!("its {} are corrupt", if log { "log's entries" } else { "records" }))
    }

    /// Returns true if the disk has corrupt data, detected or not.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        let logs = self.disk.groups().map(|(_, log)| log.bad_checksum);
        let kept = self.replaced.values().flat_map(crate::model::data_node::ReplacedReplica::bad_checksums);
        logs.chain(self.segments.values().map(|files| files.bad_checksum)).chain(kept).any(|flaw| flaw.is_some())
    }
}

#[cfg(test)]
mod tests {
    use quorate_node_core::node::effect::{AppliedEntry, StoredBatch};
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
        assert!(!files.corrupt(LogIndex(5), false, 7), "nothing is covered");
        assert!(files.corrupt(LogIndex(8), false, 7));
        let at = files.bad_checksum.expect("hit").at;
        assert!(at <= LogIndex(8));
        let changed: Vec<_> = files.entries.iter().filter(|e| e.batches[0].body != "record").collect();
        assert_eq!(changed.iter().map(|e| e.index).collect::<Vec<_>>(), [at]);
        assert!(!BadChecksum::detect(&mut files.bad_checksum, false), "at startup");
        assert!(BadChecksum::detect(&mut files.bad_checksum, true), "by a scrub");
        assert!(
            BadChecksum::is_detected(files.bad_checksum) && !BadChecksum::detect(&mut files.bad_checksum, true),
            "once"
        );
    }

    #[test]
    fn a_snapshot_carries_corruption_only_if_it_includes_the_entry() {
        let mut files = segments();
        assert!(files.corrupt(LogIndex(9), true, 3));
        let at = files.bad_checksum.expect("hit").at;
        assert_eq!(files.up_to(at).bad_checksum, files.bad_checksum);
        assert_eq!(files.up_to(LogIndex(at.0 - 1)).bad_checksum, None);
    }
}
