//! How far a source of records has got into the log: what an application needs to go on where its older self stopped.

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

pub use super::record::POSITION;

/// Records of one source may be committed in another order than they were given, and clocks may step: by less than this.
const MARGIN: Duration = Duration::from_secs(10 * 60);

#[derive(Clone, Copy, Debug)]
struct Reached {
    offset: Offset,
    at: LogTime,
    /// Position and content of the last record; `None`: it has no position, or is deleted.
    last: Option<(u64, PayloadHash)>,
}

/// By partition, the last record of a source that is in the log. Everything that the source gave before it, as far as it belongs
/// to that partition, is settled.
#[derive(Clone, Debug)]
pub struct Progress {
    topic: Arc<TopicRoutes>,
    reached: BTreeMap<PartitionNo, Reached>,
    /// Partitions that have forgotten producers whose last record was older than this: that they know nothing of one proves nothing.
    forgetful: BTreeMap<PartitionNo, LogTime>,
}

impl Progress {
    /// Nothing is in the log.
    #[must_use]
    pub fn new(topic: Arc<TopicRoutes>) -> Self {
        Self { topic, reached: BTreeMap::new(), forgetful: BTreeMap::new() }
    }

    /// The last record of a partition stands at `offset`, since `at`. `content`: its position, record key and payload, if it has
    /// a position and can still be read.
    pub fn reach(
        &mut self,
        partition: PartitionNo,
        (offset, at): (Offset, LogTime),
        content: Option<(u64, Option<&Bytes>, &Bytes)>,
    ) {
        let last = content.map(|(position, key, value)| (position, payload_hash(key.map(|key| &key[..]), value)));
        self.reached.insert(partition, Reached { offset, at, last });
    }

    /// The partition has forgotten producers that published nothing later than `since`.
    pub fn forgets(&mut self, partition: PartitionNo, since: LogTime) {
        self.forgetful.insert(partition, since);
    }

    /// Nothing was published before that any partition has forgotten.
    pub fn nothing_forgotten(&mut self) {
        self.forgetful.clear();
    }

    /// The highest position of all partitions.
    #[must_use]
    pub fn position(&self) -> Option<u64> {
        self.reached.values().filter_map(|reached| reached.last).map(|(position, _)| position).max()
    }

    /// True if the record needs not be sent: it is in the log, or was refused for good.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`: it cannot be told, or the source is another one: the record at the very position was not this one.
    pub fn has(&self, record: &Record) -> Result<bool, Refusal> {
        let refuse =
            |what: String, action: &str| Err(Refusal::new(Reason::InvalidArgument, what, &*self.topic.name, action));
        let Some(position) = record.source_position() else {
            return refuse("the record has no position".into(), "give each record its position in the source");
        };
        let keys = (record.content.key.as_deref(), record.content.idempotency_key.as_deref());
        let only = self.topic.partitions.keys().next().copied().filter(|_| self.topic.partitions.len() == 1);
        let Some(partition) = self.topic.partition_of(keys.0, keys.1).or(only) else {
            let what = format!("record {position} has no key: an older copy may be in any partition");
            return refuse(what, "give records that are resumed a record key");
        };
        let Some(reached) = self.reached.get(&partition) else {
            // A record behind one that was committed later than what is forgotten would be remembered, if it was there.
            let behind = |since: LogTime| {
                let known = self.reached.values().filter_map(|reached| Some((reached.last?.0, reached.at)));
                known.max().is_some_and(|(last, at)| position > last && at > since.after(MARGIN))
            };
            if self.forgetful.get(&partition).is_some_and(|since| !behind(*since)) {
                let what =
                    format!("{partition} knows nothing of this producer, and forgets those that rest for a week");
                return refuse(what, "if it published nothing there before, say that this is its first run");
            }
            return Ok(false);
        };
        let Some((last, content)) = reached.last else {
            let what = format!("{partition}: the producer's last record, at {}, tells no position", reached.offset);
            return refuse(what, "find out by other means how far it got, or publish with idempotency keys");
        };
        if position == last && content != payload_hash(keys.0, record.value()) {
            let what = format!("{partition}: record {position} of the producer's source was another one");
            return refuse(what, "publish another source under another producer name");
        }
        Ok(position <= last)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{GroupId, Term, TopicId};

    use super::super::routes::PartitionRoute;
    use super::*;

    fn progress(partitions: u32) -> Progress {
        let route = PartitionRoute { group: GroupId(2), leader: None, epoch: Term::ZERO, handed_over: false };
        let partitions = (0..partitions).map(|no| (PartitionNo(no), route)).collect();
        Progress::new(Arc::new(TopicRoutes::even(TopicId(1), "default/orders", partitions)))
    }

    fn record(position: u64, key: &'static str, value: &'static str) -> Record {
        Record::new(value).key(key).position(position)
    }

    #[test]
    fn a_partition_that_forgets_is_not_taken_for_an_empty_one() {
        let mut progress = progress(2);
        let records: Vec<Record> = ["a", "b", "c", "d", "e", "f"].into_iter().map(|key| record(5, key, "x")).collect();
        assert!(records.iter().all(|record| progress.has(record) == Ok(false)));
        progress.forgets(PartitionNo(0), LogTime(1_000));
        let unsure = |progress: &Progress| records.iter().filter(|record| progress.has(record).is_err()).count();
        let there = unsure(&progress);
        assert!((1..records.len()).contains(&there), "those of one of two partitions: {there}");
        let late = LogTime(1_000).after(MARGIN * 2);
        let mut reach = |offset, at, position| {
            progress.reach(PartitionNo(1), (Offset(offset), at), Some((position, Some(&"z".into()), &"z".into())));
            unsure(&progress)
        };
        assert_eq!(reach(4, late, 3), 0, "they come behind what is known, and that is newer than what is forgotten");
        assert_eq!(reach(4, LogTime(1_000), 3), there, "the forgotten partition may have got further");
        assert_eq!(reach(5, late, 9), there);
        progress.nothing_forgotten();
        assert_eq!(unsure(&progress), 0);
    }

    #[test]
    fn each_partition_goes_on_behind_its_own_last_record() {
        let mut progress = progress(2);
        let of = |key: &str| progress.topic.partition_of(Some(key.as_bytes()), None).expect("keyed");
        let keys = ["a", "b", "c", "d", "e", "f"];
        let other = keys.into_iter().find(|key| of(key) != of("a")).expect("two partitions");
        let place = of("a");
        progress.reach(place, (Offset(4), LogTime(1)), Some((7, Some(&"a".into()), &"seven".into())));
        assert_eq!(progress.has(&record(6, "a", "six")), Ok(true));
        assert_eq!(progress.has(&record(7, "a", "seven")), Ok(true));
        assert_eq!(progress.has(&record(8, "a", "eight")), Ok(false));
        assert_eq!(progress.has(&record(3, other, "three")), Ok(false), "nothing is known of that partition");
        assert_eq!(progress.position(), Some(7));
    }

    #[test]
    fn what_cannot_be_told_is_refused_and_not_guessed() {
        let mut one = progress(1);
        let refused = |told: Result<bool, Refusal>| told.expect_err("refused").what;
        one.reach(PartitionNo(0), (Offset(4), LogTime(1)), Some((7, Some(&"a".into()), &"seven".into())));
        assert!(refused(one.has(&record(7, "a", "another"))).contains("was another one"));
        assert!(refused(one.has(&Record::new("x").key("a"))).contains("no position"));
        assert_eq!(one.has(&Record::new("x").position(2)), Ok(true), "there is but one partition");
        one.reach(PartitionNo(0), (Offset(5), LogTime(1)), None);
        assert!(refused(one.has(&record(8, "a", "eight"))).contains("tells no position"));
        assert!(refused(progress(2).has(&Record::new("x").position(2))).contains("no key"));
    }
}
