//! The idempotent producers of a partition: their epochs, sequences and recent results (protocol I2–I5).
//!
//! All sessions of a named producer share one entry. Batches are ordered by (session, epoch), so a later session fences
//! the earlier ones just as a higher epoch does. A producer with a random ID has only one session.
//!
//! `in_flight` tracks the batches that a leader has proposed but not applied.

pub(super) mod in_flight;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_proto::batch::BatchIdentity;
use quorate_proto::ids::{ProducerEpoch, ProducerId, ProducerRun, Sequence};
use quorate_proto::limits::{PARTITION_RESULTS, PRODUCER_IDLE, PRODUCER_OUTCOME_RUNS, PRODUCER_RESULTS, PRODUCER_SAFE};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::time::LogTime;

use super::expiry::Ageing;
use super::outcome::{BatchRefusal, BatchResult};
use crate::policy::{Policy, Rule};

/// The state of a producer in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownProducer {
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
    pub(super) run: ProducerRun,
    pub(super) epoch: ProducerEpoch,
    /// The first sequence seen in this epoch (I5).
    pub(super) floor: Sequence,
    pub(super) next: Sequence,
    pub(super) last_use: LogTime,
    /// Newest last.
    pub(super) results: VecDeque<BatchResult>,
    /// Kept across sessions and epochs.
    pub(super) newest: Option<ProducedRecord>,
    /// The number of outcome ranges in `results`.
    fate_runs: usize,
}

impl Producer {
    pub(super) fn new(run: ProducerRun, epoch: ProducerEpoch, floor: Sequence, last_use: LogTime) -> Self {
        Self { run, epoch, floor, next: floor, last_use, results: VecDeque::new(), newest: None, fate_runs: 0 }
    }

    /// The value by which batches are fenced.
    fn standing(&self) -> (ProducerRun, ProducerEpoch) {
        (self.run, self.epoch)
    }

    /// The memory that its results use, counted in results.
    fn weight(&self) -> usize {
        self.results.len() + self.fate_runs
    }

    /// Adds a result, and drops the oldest ones beyond the limits.
    pub(super) fn remember(&mut self, result: BatchResult) {
        self.fate_runs += result.fates.len();
        self.results.push_back(result);
        while self.results.len() > PRODUCER_RESULTS
            || (self.fate_runs > PRODUCER_OUTCOME_RUNS && self.results.len() > 1)
        {
            if let Some(oldest) = self.results.pop_front() {
                self.fate_runs -= oldest.fates.len();
            }
        }
    }
}

/// The result of the sequence check (I3–I5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict<'a> {
    /// The batch is the next in sequence.
    Accept,
    /// The batch was applied before. `None` if its result has been dropped.
    Duplicate(Option<&'a BatchResult>),
    /// The batch must not be stored.
    Refuse(BatchRefusal),
}

fn standing(id: &BatchIdentity) -> (ProducerRun, ProducerEpoch) {
    (id.producer.run(), id.epoch)
}

/// All producers of a partition, keyed by their ID without the session.
#[derive(Clone, Debug, Default)]
pub(super) struct Producers {
    known: BTreeMap<ProducerId, Producer>,
    /// Least recently used first.
    by_use: BTreeSet<(LogTime, ProducerId)>,
    /// The memory that all results use, counted in results.
    weight: usize,
    /// The latest activity of any evicted producer.
    pub(super) forgotten: LogTime,
}

impl Producers {
    /// An empty table. The argument is the latest activity of any evicted producer.
    pub(super) fn after(forgotten: LogTime) -> Self {
        Self { forgotten, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerId, &Producer)> {
        self.known.iter().map(|(id, producer)| (id.in_run(producer.run), producer))
    }

    /// The state of a producer. `id` may name any of its sessions.
    pub(super) fn get(&self, id: ProducerId) -> Option<KnownProducer> {
        let known = self.known.get(&id.any_run())?;
        Some(KnownProducer { id: id.in_run(known.run), epoch: known.epoch, next: known.next, newest: known.newest })
    }

    /// Inserts a restored producer. Returns false if it is present already.
    pub(super) fn restore(&mut self, id: ProducerId, producer: Producer) -> bool {
        let id = id.any_run();
        self.weight += producer.weight();
        self.by_use.insert((producer.last_use, id)) && self.known.insert(id, producer).is_none()
    }

    /// True if the batch lies before the applied position, so that its outcome is decided.
    pub(super) fn has_applied(&self, id: &BatchIdentity) -> bool {
        let decided = |p: &Producer| (p.standing(), p.next) > (standing(id), id.base_sequence);
        self.known.get(&id.producer.any_run()).is_some_and(decided)
    }

    /// Checks a batch against the applied state. The limit on producers depends on the entry's log time, so
    /// [`Self::make_room`] checks it later.
    pub(super) fn judge<P: Policy>(&self, id: &BatchIdentity, count: u32) -> Verdict<'_> {
        let Some(known) = self.known.get(&id.producer.any_run()) else {
            return Verdict::Accept;
        };
        if id.producer.run() < known.run {
            return match P::keeps(Rule::LaterRunFences) {
                true => Verdict::Refuse(BatchRefusal::TakenOver),
                false => Verdict::Accept,
            };
        }
        if standing(id) < known.standing() {
            return Verdict::Refuse(BatchRefusal::Fenced { newest: known.epoch });
        }
        let expected = if standing(id) == known.standing() { known.next } else { Sequence::ZERO };
        if id.base_sequence == expected {
            return Verdict::Accept;
        }
        if id.base_sequence > expected && !P::keeps(Rule::NoSequenceGap) {
            return Verdict::Accept;
        }
        let refused = Verdict::Refuse(BatchRefusal::OutOfSequence { expected });
        if id.base_sequence > expected || id.base_sequence < known.floor {
            return refused;
        }
        let same = |result: &&BatchResult| result.base == id.base_sequence && result.count == count;
        if let Some(result) = known.results.iter().rev().find(same) {
            return Verdict::Duplicate(Some(result));
        }
        // A batch before the remembered results was applied in this epoch. A batch that overlaps them splits the same
        // sequences differently, which a retry never does.
        match known.results.front() {
            Some(oldest) if id.end(count) > oldest.base => refused,
            _ => Verdict::Duplicate(None),
        }
    }

    /// Evicts the producers that have been idle for too long (I5).
    pub(super) fn expire(&mut self, ageing: &Ageing) {
        while let Some((last_use, id)) = self.by_use.first().copied() {
            if ageing.since(last_use).after(PRODUCER_IDLE) >= ageing.now {
                return;
            }
            self.forget(last_use, id);
        }
    }

    fn forget(&mut self, last_use: LogTime, id: ProducerId) {
        self.by_use.remove(&(last_use, id));
        self.weight -= self.known.remove(&id).map_or(0, |producer| producer.weight());
        self.forgotten = self.forgotten.max(last_use);
    }

    /// Ensures that `id` can be tracked, evicting the longest idle producer if that is needed and allowed (I5).
    pub(super) fn make_room(&mut self, id: ProducerId, ageing: &Ageing, max: usize) -> Result<(), BatchRefusal> {
        if self.known.contains_key(&id.any_run()) {
            return Ok(());
        }
        while self.known.len() >= max {
            match self.by_use.first().copied() {
                Some((last_use, oldest)) if ageing.since(last_use).after(PRODUCER_SAFE) < ageing.now => {
                    self.forget(last_use, oldest)
                }
                _ => return Err(BatchRefusal::Quota { producers: self.known.len() }),
            }
        }
        Ok(())
    }

    /// An accepted batch was applied.
    pub(super) fn advance(&mut self, id: &BatchIdentity, result: BatchResult, now: LogTime) {
        let (key, run) = (id.producer.any_run(), id.producer.run());
        let producer = self.known.entry(key).or_insert_with(|| {
            self.by_use.insert((now, key));
            Producer::new(run, id.epoch, id.base_sequence, now)
        });
        self.weight -= producer.weight();
        if standing(id) > producer.standing() {
            let (last_use, newest) = (producer.last_use, producer.newest);
            *producer = Producer { newest, ..Producer::new(run, id.epoch, Sequence::ZERO, last_use) };
        }
        producer.next = id.end(result.count);
        producer.newest = result.newest(id).or(producer.newest);
        producer.remember(result);
        self.weight += producer.weight();
        if producer.last_use != now {
            self.by_use.remove(&(producer.last_use, key));
            self.by_use.insert((now, key));
            producer.last_use = now;
        }
        if self.weight > PARTITION_RESULTS {
            self.forget_results();
        }
    }

    /// Drops the results of the longest idle producers. Their retries are still detected (I2), but get no offsets.
    fn forget_results(&mut self) {
        for (_, id) in &self.by_use {
            if self.weight <= PARTITION_RESULTS / 8 * 7 {
                return;
            }
            if let Some(idle) = self.known.get_mut(id) {
                self.weight -= idle.weight();
                (idle.results, idle.fate_runs) = (VecDeque::new(), 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{Offset, Term};

    use super::*;
    use crate::partition::outcome::FateRun;
    use crate::policy::Production;

    #[test]
    fn the_results_of_idle_producers_go_before_a_partition_has_too_many() {
        let (mut producers, large) = (Producers::default(), 32_768);
        let fates: Option<Box<[FateRun]>> = (0..large).map(|at| FateRun::from_parts(at, 1, 1, Offset(9))).collect();
        let fates = fates.expect("a copy of a record at that offset");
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
                fates: fates.clone(),
            };
            producers.advance(&identity(producer), result, now);
            assert!(producers.weight <= PARTITION_RESULTS);
        }
        assert_eq!(producers.len() as u64, many, "nobody is forgotten");
        assert_eq!(producers.judge::<Production>(&identity(1), large), Verdict::Duplicate(None));
        assert!(matches!(producers.judge::<Production>(&identity(many), large), Verdict::Duplicate(Some(_))));
        let weight: usize = producers.iter().map(|(_, producer)| producer.weight()).sum();
        assert_eq!(producers.weight, weight);
    }
}
