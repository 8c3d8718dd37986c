//! Maps the sequence numbers of Kafka's idempotent producers to Quorate's (protocol I2 to I5).
//!
//! | Kafka | Quorate |
//! |---|---|
//! | producer ID | the low bits of the producer ID |
//! | producer epoch | the high bits of the session in the producer ID, so that a higher one fences the lower ones |
//! | sequence number, 31 bits | the epoch plus the sequence number, 64 bits |
//!
//! Quorate's epoch is normally 0. A producer that has abandoned batches after an outage, and goes on without a new Kafka
//! epoch, leaves a gap that a partition never accepts. The listener then starts a new Quorate epoch whose number is the
//! position after the gap. The mapping thus needs no state but the partition's own, and survives a failover.
//!
//! A batch that is rejected for its idempotency keys uses up its sequence numbers, which in Kafka it would not. If the
//! producer uses them again, the listener starts a new session, by counting up the session's low bits.

use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use quorate_proto::batch::BatchIdentity;
use quorate_proto::ids::{ProducerEpoch, ProducerId, ProducerSession, Sequence};

use crate::error::KafkaError;
use crate::wire::records::Stamp;

/// The bits above a Kafka producer ID. They keep it apart from the IDs of other clients.
const KAFKA_MARKER: u128 = (u32::from_be_bytes(*b"kfka") as u128) << 64;
/// Kafka's sequence numbers wrap around at this value.
const WRAP: u64 = 1 << 31;

/// The low bits of a session. Kafka's epoch has the other 15.
const RESTART_BITS: u32 = 17;

/// The ID of the first session in the batch's Kafka epoch.
pub(super) fn producer_id(stamp: Stamp) -> ProducerId {
    let session = ProducerSession(u32::from(stamp.epoch) << RESTART_BITS);
    ProducerId(KAFKA_MARKER | u128::from(stamp.producer)).with_session(session)
}

/// What a partition has stored of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub session: ProducerSession,
    pub epoch: ProducerEpoch,
    pub next: Sequence,
}

/// A range of positions without a gap. A position is a Kafka sequence number that does not wrap around.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Run {
    /// The low bits of the session.
    restarts: u32,
    start: u32,
    next: u64,
}

/// One Kafka epoch of one producer in one partition, as one connection sees it.
#[derive(Debug, Default)]
pub(super) struct Sequencer {
    /// `None` until the partition is known to have a batch of this producer.
    run: Option<Run>,
    /// The sequence number of the previous batch on this connection.
    previous: Option<u32>,
    /// That batch was rejected for its idempotency keys.
    was_rejected: bool,
    /// The first position of a gap, and when the gap was first seen.
    gap: Option<(u64, Instant)>,
}

impl Sequencer {
    /// Whether [`Self::continue_run`] may be used, provided that no batch has failed since the last lookup.
    pub fn has_run(&self) -> bool {
        self.run.is_some()
    }

    /// Notes a batch that was refused before it got a number.
    pub fn skip(&mut self, stamp: Stamp) {
        (self.previous, self.was_rejected) = (Some(stamp.sequence), false);
    }

    /// Notes that the latest batch has used up its sequence numbers without storing a record.
    pub fn reject(&mut self) {
        self.was_rejected = true;
    }

    /// Numbers a batch without asking the partition.
    pub fn continue_run(&mut self, stamp: Stamp, count: usize) -> Result<BatchIdentity, KafkaError> {
        self.previous = Some(stamp.sequence);
        let run = self.run.get_or_insert_default();
        let position = unwrap_sequence(stamp.sequence, run.next);
        let base = position.checked_sub(run.start.into()).ok_or(ResponseError::OutOfOrderSequenceNumber)?;
        run.next = position + count as u64;
        let first = producer_id(stamp);
        let producer = first.with_session(ProducerSession(first.session().0 | run.restarts));
        Ok(BatchIdentity { producer, epoch: ProducerEpoch(run.start), base_sequence: Sequence(base) })
    }

    /// Numbers a batch after a lookup in the partition. A gap is skipped once it has lasted for `request_timeout`: by
    /// then the client has sent again whatever it had sent to a previous leader.
    pub fn after_lookup(
        &mut self,
        stored: Option<Stored>,
        stamp: Stamp,
        count: usize,
        request_timeout: Duration,
        now: Instant,
    ) -> Result<BatchIdentity, KafkaError> {
        // Clients retry in order, so a batch that does not advance the sequence is the oldest one that they still have.
        let previous = self.previous.replace(stamp.sequence);
        let is_oldest = previous.is_some_and(|previous| distance(stamp.sequence, previous.into()) < WRAP / 2);
        let reuses_numbers = std::mem::take(&mut self.was_rejected) && previous == Some(stamp.sequence);
        let (expected, kafka_epoch) = (self.run.take(), u32::from(stamp.epoch));
        let mut run = match stored.map(|stored| (stored.session.0 >> RESTART_BITS, stored)) {
            Some((known, _)) if known > kafka_epoch => return Err(ResponseError::InvalidProducerEpoch.into()),
            Some((known, Stored { session, epoch, next })) if known == kafka_epoch => {
                Run { restarts: session.0 % (1 << RESTART_BITS), start: epoch.0, next: u64::from(epoch.0) + next.0 }
            }
            Some(_) => Run::default(),
            // The partition accepts any sequence number from a new or forgotten producer, so a later batch could
            // overtake a first one that was refused. The run stays unknown until a lookup finds this batch.
            None if stamp.sequence == 0 || is_oldest => {
                let base_sequence = Sequence(stamp.sequence.into());
                return Ok(BatchIdentity { producer: producer_id(stamp), epoch: ProducerEpoch(0), base_sequence });
            }
            None => return Err(earlier_batch_missing()),
        };
        let position = unwrap_sequence(stamp.sequence, run.next);
        let ongoing = self.gap.filter(|(start, _)| *start == run.next);
        self.gap = (position > run.next).then(|| ongoing.unwrap_or((run.next, now)));
        // Beyond 2^32 records in one Kafka epoch, the client has to start a new epoch itself.
        let start = || u32::try_from(position).map_err(|_| ResponseError::OutOfOrderSequenceNumber);
        if self.gap.is_some_and(|(_, since)| is_oldest && now.duration_since(since) >= request_timeout) {
            run = Run { start: start()?, next: position, ..run };
            metrics::counter!("quorate_kafka_sequence_gaps_total").increment(1);
        } else if reuses_numbers
            && expected.is_none_or(|expected| expected == run)
            && run.restarts + 1 < 1 << RESTART_BITS
        {
            // Nothing was stored after the rejected batch, so no retry can depend on the old session.
            run = Run { restarts: run.restarts + 1, start: start()?, next: position };
        }
        self.run = Some(run);
        self.continue_run(stamp, count)
    }
}

/// The error for a batch after a gap. OUT_OF_ORDER_SEQUENCE_NUMBER would make some clients stop, and others write their
/// records twice. They all retry this one, in order.
pub(super) fn earlier_batch_missing() -> KafkaError {
    KafkaError::new(ResponseError::NotEnoughReplicas, "an earlier batch of this producer has not been stored yet")
}

/// How far `to` is ahead of `from`, modulo [`WRAP`].
fn distance(from: u32, to: u64) -> u64 {
    to.wrapping_sub(from.into()) % WRAP
}

/// The position with this sequence number that is closest to `near`.
fn unwrap_sequence(sequence: u32, near: u64) -> u64 {
    let behind = distance(sequence, near);
    near.checked_sub(behind).filter(|_| behind < WRAP / 2).unwrap_or(near + (WRAP - behind))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn stamp(sequence: u32) -> Stamp {
        Stamp { producer: 7, epoch: 2, sequence }
    }

    fn stored(session: u32, epoch: u32, next: u64) -> Option<Stored> {
        Some(Stored {
            session: ProducerSession(session << RESTART_BITS),
            epoch: ProducerEpoch(epoch),
            next: Sequence(next),
        })
    }

    fn numbered(result: Result<BatchIdentity, KafkaError>) -> Result<(u32, u64), ResponseError> {
        result.map(|identity| (identity.epoch.0, identity.base_sequence.0)).map_err(|error| error.kind)
    }

    #[test]
    fn sequence_numbers_continue_across_the_wrap_and_a_retry_keeps_its_number() {
        let (mut sequencer, last) = (Sequencer::default(), (WRAP - 5) as u32);
        let first = sequencer.after_lookup(stored(2, 0, 2 * WRAP - 5), stamp(last), 10, TIMEOUT, Instant::now());
        assert_eq!(numbered(first), Ok((0, 2 * WRAP - 5)));
        assert_eq!(numbered(sequencer.continue_run(stamp(5), 1)), Ok((0, 2 * WRAP + 5)));
        assert_eq!(numbered(sequencer.continue_run(stamp(last), 10)), Ok((0, 2 * WRAP - 5)));
    }

    #[test]
    fn a_later_batch_cannot_overtake_the_first_batch_of_an_unknown_producer() {
        let mut sequencer = Sequencer::default();
        let mut send = |sequence| numbered(sequencer.after_lookup(None, stamp(sequence), 5, TIMEOUT, Instant::now()));
        assert_eq!(send(0), Ok((0, 0)));
        assert_eq!(send(5), Err(ResponseError::NotEnoughReplicas));
        assert_eq!(send(0), Ok((0, 0)));
    }

    #[test]
    fn a_forgotten_producer_goes_on_with_its_first_retry() {
        let mut sequencer = Sequencer::default();
        let mut send = |sequence| numbered(sequencer.after_lookup(None, stamp(sequence), 5, TIMEOUT, Instant::now()));
        assert_eq!((send(40).is_ok(), send(45).is_ok(), send(40)), (false, false, Ok((0, 40))));
    }

    #[test]
    fn a_gap_is_skipped_at_the_oldest_batch_and_only_after_the_request_timeout() {
        let (mut sequencer, start) = (Sequencer::default(), Instant::now());
        let mut send = |sequence, elapsed| {
            numbered(sequencer.after_lookup(stored(2, 0, 10), stamp(sequence), 5, TIMEOUT, start + elapsed))
        };
        // The partition refuses these, because it expects 10.
        assert_eq!(send(20, Duration::ZERO), Ok((0, 20)));
        assert_eq!(send(20, TIMEOUT / 2), Ok((0, 20)));
        assert_eq!(send(25, TIMEOUT), Ok((0, 25)));
        assert_eq!(send(20, TIMEOUT), Ok((20, 0)));
        assert_eq!(numbered(sequencer.continue_run(stamp(25), 5)), Ok((20, 5)));

        let mut at_next_leader = Sequencer::default();
        let retry = at_next_leader.after_lookup(stored(2, 20, 10), stamp(25), 5, TIMEOUT, start);
        assert_eq!(numbered(retry), Ok((20, 5)));
        assert_eq!(numbered(at_next_leader.continue_run(stamp(10), 5)), Err(ResponseError::OutOfOrderSequenceNumber));
    }

    #[test]
    fn the_numbers_of_a_rejected_batch_can_be_used_again_unless_a_later_batch_is_stored() {
        let after_rejection = |stored_until| {
            let mut sequencer = Sequencer::default();
            sequencer.after_lookup(stored(2, 0, 10), stamp(10), 1, TIMEOUT, Instant::now()).expect("it is next");
            sequencer.reject();
            numbered(sequencer.after_lookup(stored(2, 0, stored_until), stamp(10), 1, TIMEOUT, Instant::now()))
        };
        assert_eq!([after_rejection(11), after_rejection(12)], [Ok((10, 0)), Ok((0, 10))]);
    }

    #[test]
    fn a_new_kafka_epoch_starts_at_zero_and_fences_the_old_one() {
        let send = |stored| numbered(Sequencer::default().after_lookup(stored, stamp(0), 1, TIMEOUT, Instant::now()));
        assert_eq!(send(stored(1, 20, 99)), Ok((0, 0)));
        assert_eq!(send(stored(3, 0, 1)), Err(ResponseError::InvalidProducerEpoch));
    }
}
