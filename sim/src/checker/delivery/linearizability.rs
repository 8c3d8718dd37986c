//! Invariant: publishes and reads of a partition are linearizable (protocol W1, R1).
//!
//! The object is an append-only log: `append` adds one record and returns its offset, and `latest` returns the number
//! of records. The check is exact and needs no search, because the results fix the order of all operations. Appends are
//! ordered by offset. A read that returned `e` comes after the append at `e − 1` and before the one at `e`. Reads with
//! the same result commute, so they are ordered by start time. The history is linearizable if and only if this order
//! respects real time: no operation ends before an earlier one in the order starts. One scan that tracks the latest
//! start time decides that.
//!
//! An unacknowledged append has no end time if its record is in the log. Otherwise it never took effect and is ignored.
//! An append starts when the application first passes the record to the SDK.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::ids::{NodeId, Offset, RaftGroupId};

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "publish and read are linearizable";

/// A completed read.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    /// When the request was sent.
    pub began: Instant,
    /// When the response arrived.
    pub ended: Instant,
    /// The end offset that it returned.
    pub end: Offset,
    /// The node that served it.
    pub by: NodeId,
}

/// The append operation of one record in the log.
#[derive(Clone, Copy, Debug)]
pub struct Append {
    /// When the record was passed to the SDK.
    pub began: Instant,
    /// When it was acknowledged, if ever.
    pub ended: Option<Instant>,
}

/// The completed reads of a run.
#[derive(Debug, Default)]
pub struct History {
    reads: BTreeMap<RaftGroupId, Vec<Read>>,
}

impl History {
    /// Records a completed read.
    pub fn read(&mut self, group: RaftGroupId, read: Read) {
        self.reads.entry(group).or_default().push(read);
    }

    /// Checks one partition. `log` holds every applied record, from the offset `first` on. `append` returns the start and
    /// end of a record's operation.
    ///
    /// # Errors
    /// The history is not linearizable.
    pub fn check(
        &self,
        now: Instant,
        group: RaftGroupId,
        first: Offset,
        log: &BTreeMap<Offset, Bytes>,
        append: impl Fn(Offset, &Bytes) -> Append,
    ) -> Result<(), Violation> {
        let wrong = |what: String| Err(Violation::new(NAME, now, format!("{group}: {what}")));
        let mut reads: Vec<Read> = self.reads.get(&group).cloned().unwrap_or_default();
        reads.sort_by_key(|read| (read.end, read.began));
        let mut reads = reads.into_iter().peekable();
        let mut latest = (Instant::default(), String::new());
        let mut next = first;
        loop {
            while let Some(read) = reads.next_if(|read| read.end == next) {
                if read.ended < latest.0 {
                    return wrong(format!("{read:?} saw {} too early", latest.1));
                }
                if read.began > latest.0 {
                    latest = (read.began, format!("{read:?}"));
                }
            }
            let Some(value) = log.get(&next) else { break };
            let Append { began, ended } = append(next, value);
            if ended.is_some_and(|ended| ended < latest.0) {
                return wrong(format!("{next} was acknowledged before {} began, which did not see it", latest.1));
            }
            if began > latest.0 {
                latest = (began, format!("the append at {next}"));
            }
            next = next.next();
        }
        if let Some(read) = reads.next() {
            return wrong(format!("{read:?}, but the log ends at {next}"));
        }
        if let Some((offset, _)) = log.range(next..).next() {
            return wrong(format!("no record at {next}, but one at {offset}"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const G: RaftGroupId = RaftGroupId(2);

    fn check(reads: &[(u64, u64, u64)], appends: &[(u64, Option<u64>)]) -> bool {
        let mut history = History::default();
        for (began, ended, end) in reads {
            let (began, ended) = (Instant(*began), Instant(*ended));
            history.read(G, Read { began, ended, end: Offset(*end), by: NodeId(1) });
        }
        let log: BTreeMap<Offset, Bytes> = (0..appends.len() as u64).map(|o| (Offset(o), Bytes::new())).collect();
        let at = |offset: Offset, _: &Bytes| {
            let (began, ended) = appends[usize::try_from(offset.0).expect("small")];
            Append { began: Instant(began), ended: ended.map(Instant) }
        };
        history.check(Instant(99), G, Offset::ZERO, &log, at).is_ok()
    }

    #[test]
    fn a_read_sees_all_earlier_appends_and_no_later_ones() {
        let appends = [(10, Some(20)), (30, Some(40)), (50, None)];
        assert!(check(&[(41, 45, 2)], &appends));
        assert!(!check(&[(41, 45, 1)], &appends), "stale: the second was acknowledged before it began");
        assert!(check(&[(39, 45, 1)], &appends), "it overlaps the second append");
        assert!(check(&[(51, 55, 3), (51, 60, 2)], &appends), "the third is open");
        assert!(!check(&[(45, 49, 3)], &appends), "the third had not begun when it ended");
        assert!(!check(&[(60, 70, 4)], &appends), "beyond the log");
    }

    #[test]
    fn consecutive_reads_are_monotonic() {
        let appends = [(10, Some(20)), (30, None)];
        assert!(check(&[(35, 40, 2), (41, 45, 2)], &appends));
        assert!(!check(&[(35, 40, 2), (41, 45, 1)], &appends), "the first had seen the open append");
    }

    #[test]
    fn sequential_appends_keep_their_order() {
        assert!(check(&[], &[(10, Some(20)), (15, Some(18))]));
        assert!(!check(&[], &[(30, Some(40)), (10, Some(20))]));
    }
}
