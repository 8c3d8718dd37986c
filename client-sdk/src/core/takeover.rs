//! Takes over a named producer from its earlier sessions, one partition at a time (protocol I4).
//!
//! ```text
//!  lowest partition:  describe ─► choose session ─► fence ─► describe      allocates the session number
//!  other partitions:                                fence ─► describe      uses that number
//! ```
//!
//! The *fence* is a batch of the new session whose only record has already expired. Consumers never see it. Once it is
//! in the log, batches of earlier sessions are refused with `PRODUCER_FENCED`, so the producer state read afterwards is
//! final.
//!
//! Two processes that start with the same name may choose the same session number. Only one fence is acknowledged as
//! the first; the other process chooses a higher number. One partition allocates the numbers for all, so every
//! partition agrees on the order and exactly one process wins.

use bytes::Bytes;
use quorate_proto::batch::{self, BatchBuilder, BatchIdentity, BatchOptions};
use quorate_proto::ids::{ProducerEpoch, ProducerId, ProducerRun, Sequence};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// Microseconds per second.
const SECOND: i64 = 1_000_000;

/// A producer's identity in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub(super) id: ProducerId,
    /// The first epoch that it may use.
    pub(super) epoch: ProducerEpoch,
    /// The producer is named, so another process can take it over and fence it.
    pub(super) named: bool,
}

impl Identity {
    /// Returns the producer ID that its batches carry.
    #[must_use]
    pub fn id(&self) -> ProducerId {
        self.id
    }
}

impl From<ProducerId> for Identity {
    /// Creates the identity of an unnamed producer with a new, unique ID.
    fn from(id: ProducerId) -> Self {
        Self { id, epoch: ProducerEpoch::ZERO, named: false }
    }
}

/// A request to send to the partition's leader during a takeover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Call `DescribeProducer` for this producer.
    Known(ProducerId),
    /// Call `PublishOnce` with this fence batch.
    Fence(Bytes),
}

/// The leader's response. The driver handles retriable refusals and redirects itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The response to [`TakeoverRequest::Describe`].
    Known(v1::DescribeProducerResponse),
    /// The [`TakeoverRequest::Fence`] batch is committed.
    Fenced(v1::Receipt),
    /// The [`TakeoverRequest::Fence`] batch was refused with `PRODUCER_FENCED`.
    TakenOver,
}

/// The result of taking over one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The producer ID, including the new session number.
    pub producer: ProducerId,
    /// The last record of any earlier session. Final. `None` if there is none or the state was evicted.
    pub last: Option<ProducedRecord>,
    /// The partition has state for every session that published after this log time. Zero if none was ever evicted.
    pub remembers_since: LogTime,
}

impl Taken {
    /// Returns the identity to publish with.
    #[must_use]
    pub fn identity(&self) -> Identity {
        // The fence used epoch 0.
        Identity { id: self.producer, epoch: ProducerEpoch::ZERO.next(), named: true }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The session number is not chosen yet.
    Choose,
    Fence,
    Look,
}

/// The takeover of one partition. Send [`Self::request`] and pass the response to [`Self::on_response`] until it
/// returns a result. Any request can be retried, even if its response was lost.
#[derive(Clone, Debug)]
pub struct TakeOver {
    producer: ProducerId,
    numbers_runs: bool,
    stage: Stage,
}

impl TakeOver {
    /// Starts the takeover of the lowest partition, which allocates the session number. `producer` is the ID derived
    /// from the name, with any session number.
    #[must_use]
    pub fn begin(producer: ProducerId) -> Self {
        Self { producer, numbers_runs: true, stage: Stage::Choose }
    }

    /// Starts the takeover of another partition, with the session that the lowest partition allocated.
    #[must_use]
    pub fn go_on(producer: ProducerId) -> Self {
        Self { producer, numbers_runs: false, stage: Stage::Fence }
    }

    /// Returns the next request to send.
    #[must_use]
    pub fn question(&self) -> Question {
        match self.stage {
            Stage::Choose | Stage::Look => Question::Known(self.producer),
            Stage::Fence => Question::Fence(fence(self.producer, ProducerEpoch::ZERO)),
        }
    }

    /// Handles a response. Returns `Some` when the takeover is complete.
    ///
    /// # Errors
    /// `PRODUCER_FENCED` if a newer process has taken over the name. This process must not publish.
    pub fn answered(&mut self, answer: &Answer) -> Result<Option<Taken>, Refusal> {
        match (self.stage, answer) {
            (Stage::Choose, Answer::Known(known)) => {
                self.producer = self.producer.in_run(next_run(known));
                self.stage = Stage::Fence;
            }
            (Stage::Fence, Answer::Fenced(receipt)) => {
                // Another process chose this session too, or a response was lost. Uniqueness is unproven, so choose
                // again.
                let shared = self.numbers_runs && receipt.duplicate_batch;
                self.stage = if shared { Stage::Choose } else { Stage::Look };
            }
            (Stage::Fence, Answer::TakenOver) if self.numbers_runs => self.stage = Stage::Choose,
            (Stage::Fence, Answer::TakenOver) => return Err(taken_over(self.producer)),
            (Stage::Look, Answer::Known(known)) => return self.look(known),
            // A stale response to an earlier request.
            _ => {}
        }
        Ok(None)
    }

    fn look(&self, known: &v1::DescribeProducerResponse) -> Result<Option<Taken>, Refusal> {
        if run_of(known).is_some_and(|run| run > self.producer.run()) {
            return Err(taken_over(self.producer));
        }
        let last = known.newest.as_ref().map(ProducedRecord::from);
        let remembers_since = LogTime(known.remembers_since_us);
        Ok(Some(Taken { producer: self.producer, last, remembers_since }))
    }
}

fn run_of(known: &v1::DescribeProducerResponse) -> Option<ProducerRun> {
    ProducerId::from_slice(&known.producer_id).map(ProducerId::run)
}

/// Returns a session number above all known and all evicted ones. Numbers are at least the log time in seconds, and an
/// evicted session is at least ten minutes old.
fn next_run(known: &v1::DescribeProducerResponse) -> ProducerRun {
    let by_clock = u32::try_from(known.as_of_us / SECOND).map_or(ProducerRun::ZERO, ProducerRun);
    run_of(known).map_or(by_clock, |run| ProducerRun(run.0.saturating_add(1)).max(by_clock))
}

/// Builds the first batch of a session or epoch. It is invisible to consumers and fences all earlier epochs.
#[must_use]
pub fn fence(producer: ProducerId, epoch: ProducerEpoch) -> Bytes {
    let expired = batch::Record { not_after: LogTime(1), ..batch::Record::default() };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&expired).expect("an empty record fits");
    builder.finish(BatchIdentity { producer, epoch, base_sequence: Sequence::ZERO })
}

/// Builds the error for a producer whose name was taken over by another process.
pub(super) fn taken_over(producer: ProducerId) -> Refusal {
    Refusal::new(
        Reason::ProducerFenced,
        "another process has taken over this producer name",
        format!("producer {producer}"),
        "let the other process continue, or stop it and restart this one; `resume` reports what is committed",
    )
}
