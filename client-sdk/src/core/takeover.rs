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
use quorate_proto::ids::{ProducerEpoch, ProducerId, ProducerSession, Sequence};
use quorate_proto::produced_record::ProducedRecord;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

/// Microseconds per second.
const MICROS_PER_SECOND: i64 = 1_000_000;

/// A producer's identity in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdentity {
    pub(super) id: ProducerId,
    /// The first epoch that it may use.
    pub(super) epoch: ProducerEpoch,
    /// The producer is named, so another process can take it over and fence it.
    pub(super) named: bool,
}

impl ProducerIdentity {
    /// Returns the producer ID that its batches carry.
    #[must_use]
    pub fn id(&self) -> ProducerId {
        self.id
    }
}

impl From<ProducerId> for ProducerIdentity {
    /// Creates the identity of an unnamed producer with a new, unique ID.
    fn from(id: ProducerId) -> Self {
        Self { id, epoch: ProducerEpoch::ZERO, named: false }
    }
}

/// A request to send to the partition's leader during a takeover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TakeoverRequest {
    /// Call `DescribeProducer` for this producer.
    Describe(ProducerId),
    /// Call `PublishOnce` with this fence batch.
    Fence(Bytes),
}

/// The leader's response. The driver handles retriable refusals and redirects itself.
#[derive(Clone, Debug, PartialEq)]
pub enum TakeoverResponse {
    /// The response to [`TakeoverRequest::Describe`].
    Described(v1::DescribeProducerResponse),
    /// The [`TakeoverRequest::Fence`] batch is committed.
    FenceCommitted(v1::Receipt),
    /// The [`TakeoverRequest::Fence`] batch was refused with `PRODUCER_FENCED`.
    Superseded,
}

/// The result of taking over one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeoverResult {
    /// The producer ID, including the new session number.
    pub producer: ProducerId,
    /// The last record of any earlier session. Final. `None` if there is none or the state was evicted.
    pub last_record: Option<ProducedRecord>,
    /// The partition has state for every session that published after this log time. Zero if none was ever evicted.
    pub tracked_since: LogTime,
}

impl TakeoverResult {
    /// Returns the identity to publish with.
    #[must_use]
    pub fn identity(&self) -> ProducerIdentity {
        // The fence used epoch 0.
        ProducerIdentity { id: self.producer, epoch: ProducerEpoch::ZERO.next(), named: true }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The session number is not chosen yet.
    ChooseSession,
    Fence,
    ReadLastRecord,
}

/// The takeover of one partition. Send [`Self::request`] and pass the response to [`Self::on_response`] until it
/// returns a result. Any request can be retried, even if its response was lost.
#[derive(Clone, Debug)]
pub struct Takeover {
    producer: ProducerId,
    allocates_session: bool,
    stage: Stage,
}

impl Takeover {
    /// Starts the takeover of the lowest partition, which allocates the session number. `producer` is the ID derived
    /// from the name, with any session number.
    #[must_use]
    pub fn begin(producer: ProducerId) -> Self {
        Self { producer, allocates_session: true, stage: Stage::ChooseSession }
    }

    /// Starts the takeover of another partition, with the session that the lowest partition allocated.
    #[must_use]
    pub fn with_session(producer: ProducerId) -> Self {
        Self { producer, allocates_session: false, stage: Stage::Fence }
    }

    /// Returns the next request to send.
    #[must_use]
    pub fn request(&self) -> TakeoverRequest {
        match self.stage {
            Stage::ChooseSession | Stage::ReadLastRecord => TakeoverRequest::Describe(self.producer),
            Stage::Fence => TakeoverRequest::Fence(fence_batch(self.producer, ProducerEpoch::ZERO)),
        }
    }

    /// Handles a response. Returns `Some` when the takeover is complete.
    ///
    /// # Errors
    /// `PRODUCER_FENCED` if a newer process has taken over the name. This process must not publish.
    pub fn on_response(&mut self, response: &TakeoverResponse) -> Result<Option<TakeoverResult>, Refusal> {
        match (self.stage, response) {
            (Stage::ChooseSession, TakeoverResponse::Described(described)) => {
                self.producer = self.producer.with_session(next_session(described));
                self.stage = Stage::Fence;
            }
            (Stage::Fence, TakeoverResponse::FenceCommitted(receipt)) => {
                // Another process chose this session too, or a response was lost. Uniqueness is unproven, so choose
                // again.
                let shared = self.allocates_session && receipt.duplicate_batch;
                self.stage = if shared { Stage::ChooseSession } else { Stage::ReadLastRecord };
            }
            (Stage::Fence, TakeoverResponse::Superseded) if self.allocates_session => self.stage = Stage::ChooseSession,
            (Stage::Fence, TakeoverResponse::Superseded) => return Err(superseded_error(self.producer)),
            (Stage::ReadLastRecord, TakeoverResponse::Described(described)) => return self.finish(described),
            // A stale response to an earlier request.
            _ => {}
        }
        Ok(None)
    }

    fn finish(&self, described: &v1::DescribeProducerResponse) -> Result<Option<TakeoverResult>, Refusal> {
        if session_of(described).is_some_and(|run| run > self.producer.session()) {
            return Err(superseded_error(self.producer));
        }
        let last = described.newest.as_ref().map(ProducedRecord::from);
        let remembers_since = LogTime(described.retained_since_us);
        Ok(Some(TakeoverResult { producer: self.producer, last_record: last, tracked_since: remembers_since }))
    }
}

fn session_of(described: &v1::DescribeProducerResponse) -> Option<ProducerSession> {
    ProducerId::from_slice(&described.producer_id).map(ProducerId::session)
}

/// Returns a session number above all known and all evicted ones. Numbers are at least the log time in seconds, and an
/// evicted session is at least ten minutes old.
fn next_session(described: &v1::DescribeProducerResponse) -> ProducerSession {
    let by_clock = u32::try_from(described.as_of_us / MICROS_PER_SECOND).map_or(ProducerSession::ZERO, ProducerSession);
    session_of(described).map_or(by_clock, |run| ProducerSession(run.0.saturating_add(1)).max(by_clock))
}

/// Builds the first batch of a session or epoch. It is invisible to consumers and fences all earlier epochs.
#[must_use]
pub fn fence_batch(producer: ProducerId, epoch: ProducerEpoch) -> Bytes {
    let expired = batch::Record { not_after: LogTime(1), ..batch::Record::default() };
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.push(&expired).expect("an empty record fits");
    builder.finish(BatchIdentity { producer, epoch, base_sequence: Sequence::ZERO })
}

/// Builds the error for a producer whose name was taken over by another process.
pub(super) fn superseded_error(producer: ProducerId) -> Refusal {
    Refusal::new(
        Reason::ProducerFenced,
        "another process has taken over this producer name",
        format!("producer {producer}"),
        "let the other process continue, or stop it and restart this one; `resume` reports what is committed",
    )
}
