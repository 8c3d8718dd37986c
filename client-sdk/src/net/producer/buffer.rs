//! Shares a producer's buffer among its partitions, so that a stuck one cannot stop the others.
//!
//! A partition may hold as much as is still free. One busy partition therefore gets half of the buffer, and n of them
//! leave 1/(n + 1) to the rest. The limit applies to healthy partitions too, because a stuck one would otherwise have
//! filled the buffer by the time that it is recognised. Large records can still fill it, so a partition with an empty
//! share may exceed the buffer by what the stuck ones hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::ids::PartitionNo;
use quorate_proto::time::BootTime;

use crate::core::config::{OnGap, ProducerConfig};
use crate::core::record::Record;
use crate::core::routes::TopicRoutes;

/// A longer `stuck_after`, such as `Duration::MAX`, could overflow the clock.
const STUCK_AFTER_MAX: Duration = Duration::from_secs(365 * 86_400);

/// Why a record does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Full {
    /// Try again when a record has completed, or else at this time.
    Wait(Option<BootTime>),
    /// Waiting for this partition would keep the caller from publishing to others.
    Stuck(PartitionNo),
}

/// How a record has left the buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    /// The partition has committed its batch.
    Answered,
    Abandoned,
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    records: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Share {
    used: Usage,
    /// The partition has owed an answer since then. It has no meaning while the share is empty.
    silent_since: BootTime,
    /// When a record was last abandoned, unless the partition has answered since.
    abandoned_at: Option<BootTime>,
}

/// The accounts of the records that have no outcome yet.
#[derive(Debug)]
pub(super) struct Buffer {
    config: ProducerConfig,
    routes: Arc<TopicRoutes>,
    /// The partition for records without a key.
    sticky_partition: PartitionNo,
    used: Usage,
    shares: BTreeMap<PartitionNo, Share>,
}

impl Buffer {
    pub fn new(config: ProducerConfig, routes: Arc<TopicRoutes>, sticky_partition: PartitionNo) -> Self {
        Self { config, routes, sticky_partition, used: Usage::default(), shares: BTreeMap::new() }
    }

    /// Adopts the core's choice for records without a key. Returns whether it has changed.
    pub fn set_sticky_partition(&mut self, partition: PartitionNo) -> bool {
        std::mem::replace(&mut self.sticky_partition, partition) != partition
    }

    /// The partition that a record's keys select.
    pub fn partition_of(&self, record: &Record) -> Option<PartitionNo> {
        self.routes.partition_of(record.content.key.as_deref(), record.content.idempotency_key.as_deref())
    }

    /// Takes the space for a record of `bytes`, and returns its partition. `keyed` is from [`Self::partition_of`].
    pub fn reserve(&mut self, now: BootTime, keyed: Option<PartitionNo>, bytes: usize) -> Result<PartitionNo, Full> {
        let partition = keyed.unwrap_or(self.sticky_partition);
        // With `HaltProducer` no record may pass a missing one, so refusing one would not let the others continue.
        let is_shared = self.routes.partitions.len() > 1 && self.config.on_gap != OnGap::HaltProducer;
        let share = self.shares.entry(partition).or_default();
        let own = if is_shared { share.used } else { Usage::default() };
        let fits = self.used.records + own.records < self.config.max_buffered_records as usize
            && self.used.bytes + own.bytes + bytes <= self.config.max_buffered_bytes as usize;
        if !fits {
            if !is_shared {
                return Err(Full::Wait(None));
            }
            if own.records > 0 {
                // A record without a key gets another partition if this one is stuck.
                return Err(if keyed.is_some() { self.why_full(now, partition) } else { Full::Wait(None) });
            }
            self.fits_beside_stuck(now, bytes)?;
        }
        let share = self.shares.entry(partition).or_default();
        // A timeout may empty the share of a stuck partition. That must not make the next caller wait again.
        let has_just_failed = share.abandoned_at.is_some_and(|at| now.since(at) < self.config.stuck_after);
        if share.used.records == 0 && !has_just_failed {
            share.silent_since = now;
        }
        for usage in [&mut share.used, &mut self.used] {
            usage.records += 1;
            usage.bytes += bytes;
        }
        Ok(partition)
    }

    /// When a partition is stuck unless it answers. `None` if its share is empty.
    fn stuck_at(&self, share: &Share) -> Option<BootTime> {
        (share.used.records > 0).then(|| share.silent_since + self.config.stuck_after.min(STUCK_AFTER_MAX))
    }

    /// Checks that a record would fit if the stuck partitions held nothing.
    fn fits_beside_stuck(&self, now: BootTime, bytes: usize) -> Result<(), Full> {
        let working = || self.shares.values().filter(|share| self.stuck_at(share).is_some_and(|at| at > now));
        let records: usize = working().map(|share| share.used.records).sum();
        let held: usize = working().map(|share| share.used.bytes).sum();
        if records < self.config.max_buffered_records as usize
            && held + bytes <= self.config.max_buffered_bytes as usize
        {
            return Ok(());
        }
        Err(Full::Wait(working().filter_map(|share| self.stuck_at(share)).min()))
    }

    fn why_full(&self, now: BootTime, partition: PartitionNo) -> Full {
        let stuck_at = |number: &PartitionNo| self.stuck_at(self.shares.get(number)?);
        let may_work = |other: &PartitionNo| stuck_at(other).is_none_or(|at| at > now);
        match stuck_at(&partition) {
            Some(at) if at > now => Full::Wait(Some(at)),
            Some(_) if self.routes.partitions.keys().any(may_work) => Full::Stuck(partition),
            _ => Full::Wait(None),
        }
    }

    /// Returns the space that [`Self::reserve`] has taken.
    pub fn release(&mut self, now: BootTime, partition: PartitionNo, bytes: usize, exit: Exit) {
        let share = self.shares.entry(partition).or_default();
        for usage in [&mut share.used, &mut self.used] {
            usage.records -= 1;
            usage.bytes -= bytes;
        }
        share.abandoned_at = (exit == Exit::Abandoned).then_some(now);
        if exit == Exit::Answered {
            share.silent_since = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{RaftGroupId, Term, TopicId};

    use super::*;
    use crate::core::routes::PartitionRoute;

    const P0: PartitionNo = PartitionNo(0);
    const P1: PartitionNo = PartitionNo(1);

    fn at(seconds: u64) -> BootTime {
        BootTime::ZERO + Duration::from_secs(seconds)
    }

    /// It holds 100 records or 10 000 bytes.
    fn buffer(partitions: u32, on_gap: OnGap) -> Buffer {
        let route = PartitionRoute { group: RaftGroupId(2), leader: None, epoch: Term(1), handed_over: false };
        let routes = (0..partitions).map(|number| (PartitionNo(number), route)).collect();
        let config =
            ProducerConfig { max_buffered_records: 100, max_buffered_bytes: 10_000, on_gap, ..Default::default() };
        Buffer::new(config, Arc::new(TopicRoutes::round_robin(TopicId(1), "default/t", routes)), P0)
    }

    /// Returns how many records fit, and why the next does not.
    fn fill(buffer: &mut Buffer, now: BootTime, keyed: Option<PartitionNo>, bytes: usize) -> (usize, Full) {
        (0..).find_map(|count| Some((count, buffer.reserve(now, keyed, bytes).err()?))).unwrap()
    }

    #[test]
    fn a_partition_holds_no_more_than_is_free() {
        for (bytes, expected) in [(1, [50, 25, 13]), (1_000, [5, 3, 1])] {
            let mut buffer = buffer(3, OnGap::HaltKey);
            assert_eq!([0, 1, 2].map(|number| fill(&mut buffer, at(1), Some(PartitionNo(number)), bytes).0), expected);
        }
    }

    #[test]
    fn without_other_partitions_to_protect_a_sender_gets_the_whole_buffer_and_waits() {
        for mut buffer in [buffer(1, OnGap::HaltKey), buffer(2, OnGap::HaltProducer)] {
            assert_eq!(fill(&mut buffer, at(1), Some(P0), 1), (100, Full::Wait(None)));
            assert_eq!(buffer.reserve(at(60), Some(P0), 1), Err(Full::Wait(None)));
        }
    }

    #[test]
    fn a_slow_partition_is_waited_for_and_a_silent_one_is_refused() {
        let mut buffer = buffer(2, OnGap::HaltKey);
        assert_eq!(fill(&mut buffer, at(10), Some(P0), 1), (50, Full::Wait(Some(at(13)))));
        buffer.release(at(12), P0, 1, Exit::Answered);
        assert_eq!(fill(&mut buffer, at(14), Some(P0), 1), (1, Full::Wait(Some(at(15)))));
        assert_eq!(buffer.reserve(at(15), Some(P0), 1), Err(Full::Stuck(P0)));
        assert_eq!(buffer.reserve(at(15), None, 1), Err(Full::Wait(None)));
        buffer.set_sticky_partition(P1);
        assert_eq!(buffer.reserve(at(15), None, 1), Ok(P1));
        assert_eq!(buffer.reserve(at(18), Some(P0), 1), Err(Full::Wait(None)), "all partitions are stuck");
    }

    #[test]
    fn a_stuck_partition_that_fills_the_buffer_does_not_stop_another() {
        let mut buffer = buffer(3, OnGap::HaltKey);
        assert_eq!(buffer.reserve(at(10), Some(P0), 7_000), Ok(P0));
        assert_eq!(buffer.reserve(at(11), Some(P1), 7_000), Err(Full::Wait(Some(at(13)))));
        assert_eq!(fill(&mut buffer, at(13), Some(P1), 7_000), (1, Full::Wait(Some(at(16)))));
        assert_eq!(buffer.reserve(at(14), Some(PartitionNo(2)), 7_000), Err(Full::Wait(Some(at(16)))));
    }

    #[test]
    fn a_partition_stays_stuck_across_timeouts_but_not_across_a_pause() {
        for (resumed, expected) in [(26, Full::Stuck(P0)), (60, Full::Wait(Some(at(63))))] {
            let mut buffer = buffer(2, OnGap::Continue);
            let (count, _) = fill(&mut buffer, at(10), Some(P0), 1);
            (0..count).for_each(|_| buffer.release(at(25), P0, 1, Exit::Abandoned));
            assert_eq!(fill(&mut buffer, at(resumed), Some(P0), 1), (count, expected));
        }
    }
}
