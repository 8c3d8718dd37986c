//! Taking a named producer over from its older self (protocol I4), partition by partition.
//!
//! ```text
//!  lowest partition:  what is known? ─► next run ─► fence ─► what is known?      numbers the run
//!  all others:                                      fence ─► what is known?      in that run
//! ```
//!
//! The *fence* is a batch of the new run whose only record had expired long before: it takes its place in the log, so that
//! batches of older runs are refused `PRODUCER_FENCED` from there on, and readers see nothing of it. What is known afterwards is
//! final: nothing of an older run can be added any more.
//!
//! Of two processes that start under one name, both may choose the same run, but only one is told that its fence was the first
//! of it; the other one chooses again, and is the later one. As one partition numbers the runs of all, the later one is so
//! everywhere: exactly one of them wins.

use bytes::Bytes;
use quorate_proto::batch::{self, BatchBuilder, BatchIdentity, BatchOptions};
use quorate_proto::ids::{ProducerEpoch, ProducerId, ProducerRun, Sequence};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// Microseconds of a second.
const SECOND: i64 = 1_000_000;

/// Who a producer is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub(super) id: ProducerId,
    /// The first epoch that is its own.
    pub(super) epoch: ProducerEpoch,
    /// It has a name: another process may take it over, and then it ends.
    pub(super) named: bool,
}

impl Identity {
    /// The producer id of its batches.
    #[must_use]
    pub fn id(&self) -> ProducerId {
        self.id
    }
}

impl From<ProducerId> for Identity {
    /// A producer with a fresh id, which nobody else has.
    fn from(id: ProducerId) -> Self {
        Self { id, epoch: ProducerEpoch::ZERO, named: false }
    }
}

/// What a partition's leader is to be asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// `DescribeProducer`.
    Known(ProducerId),
    /// `PublishOnce`: this batch.
    Fence(Bytes),
}

/// What it said. Refusals that ask for patience or for another node are the shell's affair.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// To [`Question::Known`].
    Known(v1::DescribeProducerResponse),
    /// To [`Question::Fence`]: it is committed.
    Fenced(v1::Receipt),
    /// To [`Question::Fence`]: `PRODUCER_FENCED`.
    TakenOver,
}

/// A partition was taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Taken {
    /// The producer in its new run.
    pub producer: ProducerId,
    /// The last record of the older ones; final. `None`: they have none there, or it is forgotten.
    pub last: Option<ProducedRecord>,
    /// Runs that published later than this are all remembered; zero: all that ever were.
    pub remembers_since: LogTime,
}

impl Taken {
    /// To publish as.
    #[must_use]
    pub fn identity(&self) -> Identity {
        // The fence was its epoch 0.
        Identity { id: self.producer, epoch: ProducerEpoch::ZERO.next(), named: true }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The run is not chosen yet.
    Choose,
    Fence,
    Look,
}

/// One partition on its way to a new owner. Ask [`Self::question`], tell [`Self::answered`], until it is over. A question may
/// be asked again, also when its answer was lost.
#[derive(Clone, Debug)]
pub struct TakeOver {
    producer: ProducerId,
    numbers_runs: bool,
    stage: Stage,
}

impl TakeOver {
    /// Of the topic's lowest partition, which numbers the runs. `producer`: by its name, in any run.
    #[must_use]
    pub fn begin(producer: ProducerId) -> Self {
        Self { producer, numbers_runs: true, stage: Stage::Choose }
    }

    /// Of another partition, in the run that the first one gave.
    #[must_use]
    pub fn go_on(producer: ProducerId) -> Self {
        Self { producer, numbers_runs: false, stage: Stage::Fence }
    }

    /// What to ask now.
    #[must_use]
    pub fn question(&self) -> Question {
        match self.stage {
            Stage::Choose | Stage::Look => Question::Known(self.producer),
            Stage::Fence => Question::Fence(fence(self.producer, ProducerEpoch::ZERO)),
        }
    }

    /// Takes the answer in. `Some`: the partition is taken over.
    ///
    /// # Errors
    /// `PRODUCER_FENCED`: a later process was faster. Decisive: this one must not publish.
    pub fn answered(&mut self, answer: &Answer) -> Result<Option<Taken>, Refusal> {
        match (self.stage, answer) {
            (Stage::Choose, Answer::Known(known)) => {
                self.producer = self.producer.in_run(next_run(known));
                self.stage = Stage::Fence;
            }
            (Stage::Fence, Answer::Fenced(receipt)) => {
                // Somebody chose this run, too, or an answer was lost: either way it is not proven to be this one's alone.
                let shared = self.numbers_runs && receipt.duplicate_batch;
                self.stage = if shared { Stage::Choose } else { Stage::Look };
            }
            (Stage::Fence, Answer::TakenOver) if self.numbers_runs => self.stage = Stage::Choose,
            (Stage::Fence, Answer::TakenOver) => return Err(taken_over(self.producer)),
            (Stage::Look, Answer::Known(known)) => return self.look(known),
            // An answer to an earlier question.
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

/// Later than every run known, and than those that were forgotten, too: these are at least ten minutes old, and runs are
/// numbered by the log's clock, in seconds, where that is ahead.
fn next_run(known: &v1::DescribeProducerResponse) -> ProducerRun {
    let by_clock = u32::try_from(known.as_of_us / SECOND).map_or(ProducerRun::ZERO, ProducerRun);
    run_of(known).map_or(by_clock, |run| ProducerRun(run.0.saturating_add(1)).max(by_clock))
}

/// The first batch of a run or epoch: it says nothing to readers, and nothing of older ones is added behind it.
#[must_use]
pub fn fence(producer: ProducerId, epoch: ProducerEpoch) -> Bytes {
    let expired = batch::Record { not_after: LogTime(1), ..batch::Record::default() };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&expired).expect("a record without content fits");
    builder.finish(BatchIdentity { producer, epoch, base_sequence: Sequence::ZERO })
}

/// The end of a producer whose name another process has taken.
pub(super) fn taken_over(producer: ProducerId) -> Refusal {
    Refusal::new(
        Reason::ProducerFenced,
        "another process has taken this producer over by its name",
        format!("producer {producer}"),
        "let that one go on; or stop it, and start this one again: `resume` tells what is committed",
    )
}
