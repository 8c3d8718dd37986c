//! Tracks how much of an application's input is in the log, so that a named producer can resume after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::hash::{payload_hash, PayloadHash};
use quorate_proto::ids::{Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;

use super::record::Record;
use super::routes::TopicRoutes;

pub use super::record::POSITION_HEADER;

/// Allowance for clock steps and for records of one source that commit in a different order across partitions.
const CLOCK_MARGIN: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy, Debug)]
struct LastRecord {
    offset: Offset,
    log_time: LogTime,
    /// Position and payload hash of the last record. `None` if it has no position or was deleted.
    position_and_hash: Option<(u64, PayloadHash)>,
}

/// The last committed record of a source in each partition. All earlier records of that partition are settled.
#[derive(Clone, Debug)]
pub struct SourceProgress {
    topic: Arc<TopicRoutes>,
    last_records: BTreeMap<PartitionNo, LastRecord>,
    /// Partitions that have evicted producers idle since this log time. Missing state there proves nothing.
    evicted_before: BTreeMap<PartitionNo, LogTime>,
}

impl SourceProgress {
    /// Creates the progress of a source with no committed records.
    #[must_use]
    pub fn new(topic: Arc<TopicRoutes>) -> Self {
        Self { topic, last_records: BTreeMap::new(), evicted_before: BTreeMap::new() }
    }

    /// Sets the offset and log time of a partition's last record. `content` holds its position, record key and value,
    /// if it has a position and is still readable.
    pub fn set_last_record(
        &mut self,
        partition: PartitionNo,
        (offset, at): (Offset, LogTime),
        content: Option<(u64, Option<&Bytes>, &Bytes)>,
    ) {
        let last = content.map(|(position, key, value)| (position, payload_hash(key.map(|key| &key[..]), value)));
        self.last_records.insert(partition, LastRecord { offset, log_time: at, position_and_hash: last });
    }

    /// Notes that the partition has evicted producers whose last record is not newer than `since`.
    pub fn note_eviction(&mut self, partition: PartitionNo, since: LogTime) {
        self.evicted_before.insert(partition, since);
    }

    /// Declares that no partition has evicted state of this producer.
    pub fn clear_evictions(&mut self) {
        self.evicted_before.clear();
    }

    /// Returns the highest committed position across all partitions.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.last_records
            .values()
            .filter_map(|last_record| last_record.position_and_hash)
            .map(|(position, _)| position)
            .max()
    }

    /// Returns true if the record must not be sent again: it is in the log or was permanently refused.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if this cannot be determined, or if the log has a different record at the same position.
    pub fn contains(&self, record: &Record) -> Result<bool, Refusal> {
        let refuse =
            |what: String, action: &str| Err(Refusal::new(Reason::InvalidArgument, what, &*self.topic.name, action));
        let Some(position) = record.source_position() else {
            return refuse("the record has no position".into(), "set each record's position in the source");
        };
        let keys = (record.content.key.as_deref(), record.content.idempotency_key.as_deref());
        let only = self.topic.partitions.keys().next().copied().filter(|_| self.topic.partitions.len() == 1);
        let Some(partition) = self.topic.partition_of(keys.0, keys.1).or(only) else {
            let what = format!("record {position} has no key, so an earlier copy may be in any partition");
            return refuse(what, "set a record key on every record of a named producer");
        };
        let Some(last_record) = self.last_records.get(&partition) else {
            // A record that follows a commit newer than the eviction time cannot have been evicted itself.
            let follows_recent_commit = |since: LogTime| {
                let known = self
                    .last_records
                    .values()
                    .filter_map(|last_record| Some((last_record.position_and_hash?.0, last_record.log_time)));
                known.max().is_some_and(|(last, at)| position > last && at > since.after(CLOCK_MARGIN))
            };
            if self.evicted_before.get(&partition).is_some_and(|since| !follows_recent_commit(*since)) {
                let what = format!("{partition} has no state for this producer, and evicts producers idle for a week");
                return refuse(what, "if the producer has never published there, declare this its first run");
            }
            return Ok(false);
        };
        let Some((last, content)) = last_record.position_and_hash else {
            let what = format!("{partition}: the producer's last record, at {}, has no position", last_record.offset);
            return refuse(what, "determine the resume position by other means, or publish with idempotency keys");
        };
        if position == last && content != payload_hash(keys.0, record.value()) {
            let what = format!("{partition}: the log has a different record at source position {position}");
            return refuse(what, "use a different producer name for a different source");
        }
        Ok(position <= last)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{RaftGroupId, Term, TopicId};

    use super::super::routes::PartitionRoute;
    use super::*;

    fn progress(partitions: u32) -> SourceProgress {
        let route = PartitionRoute { group: RaftGroupId(2), leader: None, epoch: Term::ZERO, handed_over: false };
        let partitions = (0..partitions).map(|no| (PartitionNo(no), route)).collect();
        SourceProgress::new(Arc::new(TopicRoutes::round_robin(TopicId(1), "default/orders", partitions)))
    }

    fn record(position: u64, key: &'static str, value: &'static str) -> Record {
        Record::new(value).key(key).position(position)
    }

    #[test]
    fn a_partition_that_evicts_producers_is_not_assumed_to_be_empty() {
        let mut progress = progress(2);
        let records: Vec<Record> = ["a", "b", "c", "d", "e", "f"].into_iter().map(|key| record(5, key, "x")).collect();
        assert!(records.iter().all(|record| progress.contains(record) == Ok(false)));
        progress.note_eviction(PartitionNo(0), LogTime(1_000));
        let ambiguous =
            |progress: &SourceProgress| records.iter().filter(|record| progress.contains(record).is_err()).count();
        let there = ambiguous(&progress);
        assert!((1..records.len()).contains(&there), "only the records of one partition are ambiguous: {there}");
        let late = LogTime(1_000).after(CLOCK_MARGIN * 2);
        let mut reach = |offset, at, position| {
            progress.set_last_record(
                PartitionNo(1),
                (Offset(offset), at),
                Some((position, Some(&"z".into()), &"z".into())),
            );
            ambiguous(&progress)
        };
        assert_eq!(reach(4, late, 3), 0, "they follow a commit that is newer than the eviction time");
        assert_eq!(reach(4, LogTime(1_000), 3), there, "the evicting partition may be further ahead");
        assert_eq!(reach(5, late, 9), there);
        progress.clear_evictions();
        assert_eq!(ambiguous(&progress), 0);
    }

    #[test]
    fn each_partition_resumes_after_its_own_last_record() {
        let mut progress = progress(2);
        let of = |key: &str| progress.topic.partition_of(Some(key.as_bytes()), None).expect("keyed");
        let keys = ["a", "b", "c", "d", "e", "f"];
        let other = keys.into_iter().find(|key| of(key) != of("a")).expect("two partitions");
        let place = of("a");
        progress.set_last_record(place, (Offset(4), LogTime(1)), Some((7, Some(&"a".into()), &"seven".into())));
        assert_eq!(progress.contains(&record(6, "a", "six")), Ok(true));
        assert_eq!(progress.contains(&record(7, "a", "seven")), Ok(true));
        assert_eq!(progress.contains(&record(8, "a", "eight")), Ok(false));
        assert_eq!(progress.contains(&record(3, other, "three")), Ok(false), "that partition has no record");
        assert_eq!(progress.position(), Some(7));
    }

    #[test]
    fn ambiguous_records_are_refused() {
        let mut one = progress(1);
        let refused = |result: Result<bool, Refusal>| result.expect_err("refused").message;
        one.set_last_record(PartitionNo(0), (Offset(4), LogTime(1)), Some((7, Some(&"a".into()), &"seven".into())));
        assert!(refused(one.contains(&record(7, "a", "another"))).contains("a different record"));
        assert!(refused(one.contains(&Record::new("x").key("a"))).contains("no position"));
        assert_eq!(one.contains(&Record::new("x").position(2)), Ok(true), "there is only one partition");
        one.set_last_record(PartitionNo(0), (Offset(5), LogTime(1)), None);
        assert!(refused(one.contains(&record(8, "a", "eight"))).contains("has no position"));
        assert!(refused(progress(2).contains(&Record::new("x").position(2))).contains("no key"));
    }
}
