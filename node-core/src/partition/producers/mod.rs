//! The idempotent producers of a partition: their epochs, sequences and recent results (protocol I2–I5).
//!
//! All sessions of a named producer share one entry. Batches are ordered by (session, epoch), so a later session fences
//! the earlier ones just as a higher epoch does. A producer with a random ID has only one session.
//!
//! `in_flight` tracks the batches that a leader has proposed but not applied. `owner` binds a producer to a principal.

pub(super) mod in_flight;
mod owner;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_proto::access::is_anonymous;
use quorate_proto::batch::BatchIdentity;
use quorate_proto::ids::{ProducerEpoch, ProducerId, ProducerSession, Sequence};
use quorate_proto::limits::{
    PARTITION_RESULTS, PRODUCER_EXPIRY, PRODUCER_MIN_RETENTION, PRODUCER_OUTCOME_RUNS, PRODUCER_RESULTS,
};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::time::LogTime;

pub(super) use self::owner::Owner;
use quorate_consensus::rule::Rule;

use super::expiry::ExpiryClock;
use super::outcome::{BatchRefusal, BatchResult};

/// The state of a producer in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerInfo {
    /// The ID of its latest session.
    pub id: ProducerId,
    /// The epoch of that session.
    pub epoch: ProducerEpoch,
    /// The next expected sequence.
    pub next: Sequence,
    /// The newest record that got an offset, in any session and epoch.
    pub newest: Option<ProducedRecord>,
}

/// One producer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    pub(super) session: ProducerSession,
    pub(super) epoch: ProducerEpoch,
    /// The first sequence seen in this epoch (I5).
    pub(super) first_sequence: Sequence,
    pub(super) next_sequence: Sequence,
    pub(super) last_use: LogTime,
    /// Newest last.
    pub(super) results: VecDeque<BatchResult>,
    /// Kept across sessions and epochs.
    pub(super) newest: Option<ProducedRecord>,
    /// Kept across sessions and epochs.
    pub(super) owner: Owner,
    /// The number of outcome ranges in `results`.
    outcome_ranges: usize,
}

impl Producer {
    pub(super) fn new(session: ProducerSession, epoch: ProducerEpoch, floor: Sequence, last_use: LogTime) -> Self {
        Self {
            session,
            epoch,
            first_sequence: floor,
            next_sequence: floor,
            last_use,
            results: VecDeque::new(),
            newest: None,
            owner: Owner::default(),
            outcome_ranges: 0,
        }
    }

    /// The value by which batches are fenced.
    fn fencing_token(&self) -> (ProducerSession, ProducerEpoch) {
        (self.session, self.epoch)
    }

    /// The memory that its results use, counted in results.
    fn weight(&self) -> usize {
        self.results.len() + self.outcome_ranges
    }

    /// Adds a result, and drops the oldest ones beyond the limits.
    pub(super) fn push_result(&mut self, result: BatchResult) {
        self.outcome_ranges += result.outcomes.len();
        self.results.push_back(result);
        while self.results.len() > PRODUCER_RESULTS
            || (self.outcome_ranges > PRODUCER_OUTCOME_RUNS && self.results.len() > 1)
        {
            if let Some(oldest) = self.results.pop_front() {
                self.outcome_ranges -= oldest.outcomes.len();
            }
        }
    }
}

/// The result of the sequence check (I3–I5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SequenceCheck<'a> {
    /// The batch is the next in sequence.
    Accept,
    /// The batch was applied before. `None` if its result has been dropped.
    Duplicate(Option<&'a BatchResult>),
    /// The batch must not be stored.
    Refuse(BatchRefusal),
}

fn fencing_token(id: &BatchIdentity) -> (ProducerSession, ProducerEpoch) {
    (id.producer.session(), id.epoch)
}

/// All producers of a partition, keyed by their ID without the session.
#[derive(Clone, Debug, Default)]
pub(super) struct Producers {
    by_id: BTreeMap<ProducerId, Producer>,
    /// Least recently used first.
    by_use: BTreeSet<(LogTime, ProducerId)>,
    /// The memory that all results use, counted in results.
    weight: usize,
    /// The latest activity of any evicted producer.
    pub(super) evicted_through: LogTime,
}

impl Producers {
    /// An empty table. The argument is the latest activity of any evicted producer.
    pub(super) fn with_evicted_through(evicted_through: LogTime) -> Self {
        Self { evicted_through, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerId, &Producer)> {
        self.by_id.iter().map(|(id, producer)| (id.with_session(producer.session), producer))
    }

    /// The state of a producer. `id` may name any of its sessions.
    pub(super) fn get(&self, id: ProducerId) -> Option<ProducerInfo> {
        let tracked = self.by_id.get(&id.without_session())?;
        Some(ProducerInfo {
            id: id.with_session(tracked.session),
            epoch: tracked.epoch,
            next: tracked.next_sequence,
            newest: tracked.newest,
        })
    }

    /// The owner of a producer, if that is another principal (A3). `id` may name any of its sessions.
    pub(super) fn other_owner(&self, id: ProducerId, principal: &[u8]) -> Option<&Owner> {
        if is_anonymous(principal) {
            return None;
        }
        self.by_id.get(&id.without_session()).map(|tracked| &tracked.owner).filter(|owner| owner.excludes(principal))
    }

    /// Inserts a restored producer. Returns false if it is present already.
    pub(super) fn restore(&mut self, id: ProducerId, producer: Producer) -> bool {
        let id = id.without_session();
        self.weight += producer.weight();
        self.by_use.insert((producer.last_use, id)) && self.by_id.insert(id, producer).is_none()
    }

    /// True if the batch lies before the applied position, so that its outcome is decided.
    pub(super) fn has_applied(&self, id: &BatchIdentity) -> bool {
        let decided = |p: &Producer| (p.fencing_token(), p.next_sequence) > (fencing_token(id), id.base_sequence);
        self.by_id.get(&id.producer.without_session()).is_some_and(decided)
    }

    /// Checks a batch against the applied state. The limit on producers depends on the entry's log time, so
    /// [`Self::ensure_capacity`] checks it later.
    pub(super) fn check_sequence(&self, id: &BatchIdentity, count: u32) -> SequenceCheck<'_> {
        let Some(tracked) = self.by_id.get(&id.producer.without_session()) else {
            return SequenceCheck::Accept;
        };
        if id.producer.session() < tracked.session {
            return match Rule::NewSessionFences.is_enforced() {
                true => SequenceCheck::Refuse(BatchRefusal::SessionFenced),
                false => SequenceCheck::Accept,
            };
        }
        if fencing_token(id) < tracked.fencing_token() {
            return SequenceCheck::Refuse(BatchRefusal::Fenced { newest: tracked.epoch });
        }
        let expected =
            if fencing_token(id) == tracked.fencing_token() { tracked.next_sequence } else { Sequence::ZERO };
        if id.base_sequence == expected {
            return SequenceCheck::Accept;
        }
        if id.base_sequence > expected && !Rule::NoSequenceGap.is_enforced() {
            return SequenceCheck::Accept;
        }
        let refused = SequenceCheck::Refuse(BatchRefusal::OutOfSequence { expected });
        if id.base_sequence > expected || id.base_sequence < tracked.first_sequence {
            return refused;
        }
        let same = |result: &&BatchResult| result.base == id.base_sequence && result.count == count;
        if let Some(result) = tracked.results.iter().rev().find(same) {
            return SequenceCheck::Duplicate(Some(result));
        }
        // A batch before the remembered results was applied in this epoch. A batch that overlaps them splits the same
        // sequences differently, which a retry never does.
        match tracked.results.front() {
            Some(oldest) if id.end(count) > oldest.base => refused,
            _ => SequenceCheck::Duplicate(None),
        }
    }

    /// Evicts the producers that have been idle for too long (I5).
    pub(super) fn expire(&mut self, expiry: &ExpiryClock) {
        while let Some((last_use, id)) = self.by_use.first().copied() {
            if expiry.age_origin(last_use).after(PRODUCER_EXPIRY) >= expiry.now {
                return;
            }
            self.evict(last_use, id);
        }
    }

    fn evict(&mut self, last_use: LogTime, id: ProducerId) {
        self.by_use.remove(&(last_use, id));
        self.weight -= self.by_id.remove(&id).map_or(0, |producer| producer.weight());
        self.evicted_through = self.evicted_through.max(last_use);
    }

    /// Ensures that `id` can be tracked, evicting the longest idle producer if that is needed and allowed (I5).
    pub(super) fn ensure_capacity(
        &mut self,
        id: ProducerId,
        expiry: &ExpiryClock,
        max: usize,
    ) -> Result<(), BatchRefusal> {
        if self.by_id.contains_key(&id.without_session()) {
            return Ok(());
        }
        while self.by_id.len() >= max {
            match self.by_use.first().copied() {
                Some((last_use, oldest)) if expiry.age_origin(last_use).after(PRODUCER_MIN_RETENTION) < expiry.now => {
                    self.evict(last_use, oldest)
                }
                _ => return Err(BatchRefusal::Quota { producers: self.by_id.len() }),
            }
        }
        Ok(())
    }

    /// An accepted batch of `principal` was applied.
    pub(super) fn advance(&mut self, id: &BatchIdentity, principal: &[u8], result: BatchResult, now: LogTime) {
        let (key, session) = (id.producer.without_session(), id.producer.session());
        let producer = self.by_id.entry(key).or_insert_with(|| {
            self.by_use.insert((now, key));
            Producer::new(session, id.epoch, id.base_sequence, now)
        });
        self.weight -= producer.weight();
        if fencing_token(id) > producer.fencing_token() {
            let (last_use, newest, owner) = (producer.last_use, producer.newest, std::mem::take(&mut producer.owner));
            *producer = Producer { newest, owner, ..Producer::new(session, id.epoch, Sequence::ZERO, last_use) };
        }
        producer.owner.claim(principal);
        producer.next_sequence = id.end(result.count);
        producer.newest = result.newest_record(id).or(producer.newest);
        producer.push_result(result);
        self.weight += producer.weight();
        if producer.last_use != now {
            self.by_use.remove(&(producer.last_use, key));
            self.by_use.insert((now, key));
            producer.last_use = now;
        }
        if self.weight > PARTITION_RESULTS {
            self.drop_idle_results();
        }
    }

    /// Drops the results of the longest idle producers. Their retries are still detected (I2), but get no offsets.
    fn drop_idle_results(&mut self) {
        for (_, id) in &self.by_use {
            if self.weight <= PARTITION_RESULTS / 8 * 7 {
                return;
            }
            if let Some(idle) = self.by_id.get_mut(id) {
                self.weight -= idle.weight();
                (idle.results, idle.outcome_ranges) = (VecDeque::new(), 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{Offset, Term};

    use super::*;
    use crate::partition::outcome::OutcomeRange;

    #[test]
    fn results_of_idle_producers_are_dropped_at_the_partition_limit() {
        let (mut producers, large) = (Producers::default(), 32_768);
        let outcomes: Option<Box<[OutcomeRange]>> =
            (0..large).map(|at| OutcomeRange::from_parts(at, 1, 1, Offset(9))).collect();
        let outcomes = outcomes.expect("a valid duplicate outcome");
        let identity = |producer| BatchIdentity {
            producer: ProducerId(u128::from(producer) << 64),
            epoch: ProducerEpoch(1),
            base_sequence: Sequence::ZERO,
        };
        let many = 2 * PARTITION_RESULTS as u64 / u64::from(large);
        for producer in 1..=many {
            let now = LogTime(i64::try_from(producer).expect("few"));
            let result = BatchResult {
                base: Sequence::ZERO,
                count: large,
                base_offset: Offset(producer),
                epoch: Term(1),
                log_time: now,
                outcomes: outcomes.clone(),
            };
            producers.advance(&identity(producer), b"", result, now);
            assert!(producers.weight <= PARTITION_RESULTS);
        }
        assert_eq!(producers.len() as u64, many, "no producer is evicted");
        assert_eq!(producers.check_sequence(&identity(1), large), SequenceCheck::Duplicate(None));
        assert!(matches!(producers.check_sequence(&identity(many), large), SequenceCheck::Duplicate(Some(_))));
        let weight: usize = producers.iter().map(|(_, producer)| producer.weight()).sum();
        assert_eq!(producers.weight, weight);
    }
}
