//! What a [`GroupCore`](super::GroupCore) asks its shell to do, and the responses that it expects.

use quorate_proto::batch::StoredBatchView;
use quorate_proto::ids::{Offset, PartitionNo, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;

use super::dead_letter::DeadLetter;
use super::event::GroupEvent;
use crate::core::consumer_record::ConsumerRecord;
use crate::core::start_at::StartAt;

/// Identifies one `Groups.Join` stream of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// Identifies a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId {
    /// The partition that the request is about.
    pub partition: PartitionNo,
    /// Unique within the member.
    pub number: u64,
}

/// The result of an operation that needs a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Commit {
    /// [`Effect::Settled`] will report the outcome. All operations of one commit share a ticket.
    Pending(Ticket),
    /// The outcome is known, and nothing is committed.
    Done(Result<(), Refusal>),
}

/// An instruction to the shell. Execute effects in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Open a `Groups.Join` stream. Pass its responses, and its end, to `GroupCore::on_stream`.
    OpenStream {
        /// The new stream.
        stream: StreamId,
        /// The observer, as given to `GroupCore::on_observers`.
        address: String,
        /// The first message.
        heartbeat: v1::MemberHeartbeat,
    },
    /// Send a heartbeat. It may be dropped if the stream is congested.
    Heartbeat(StreamId, v1::MemberHeartbeat),
    /// Close a stream, unless it has ended.
    CloseStream(StreamId),
    /// Start a request, and pass its result to `GroupCore::on_response`.
    Request(RequestId, Request),
    /// The result of the request is no longer needed.
    Cancel(RequestId),
    /// The outcome of the operations that returned this ticket. `Ok` means durable.
    Settled(Ticket, Result<(), Refusal>),
    /// Tell the application.
    Event(GroupEvent),
    /// The observers have registered the member for the first time.
    Joined,
    /// The last effect. After `close`, an error means that acknowledgements were not committed.
    Closed(Result<(), Refusal>),
}

/// A request. Except for a dead letter, the shell sends it to the partition's leader, and repeats it unchanged and
/// without a time limit until it succeeds, is refused permanently, or is cancelled.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// `Offsets.Claim`.
    Claim(v1::ClaimRequest),
    /// `Offsets.Commit`.
    Commit(v1::CommitRequest),
    /// `Log.Fetch`, with long polling.
    Fetch {
        /// The first offset to read.
        offset: Offset,
        /// As `FetchRequest.max_bytes`.
        max_bytes: u32,
    },
    /// `Log.ListOffsets`. The position is never [`StartAt::Offset`].
    ListOffset(StartAt),
    /// Read a requeued record that retention has deleted from its dead letter (`Progress.copies`).
    RequeuedCopy(Offset),
    /// Publish `letter.to_record(…)` to the group's dead-letter topic, and create the topic if necessary (protocol
    /// G4). The core repeats the request after any error.
    DeadLetter {
        /// `Nack.dead_letter_id`.
        id: u64,
        /// The dead letter.
        letter: Box<DeadLetter>,
    },
}

/// The successful result of the [`Request`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The partition is claimed.
    Claim(v1::ClaimResponse),
    /// The commit is durable.
    Commit(v1::CommitResponse),
    /// Records were read, or a gap was found.
    Fetch {
        /// The batches with the records from the requested offset on.
        batches: Vec<StoredBatchView>,
        /// As in `FetchResponse`. If it is the requested offset, the core fetches again at once.
        next_offset: Offset,
        /// As in `FetchResponse`.
        high_watermark: Offset,
    },
    /// The offset of the position.
    ListOffset(Offset),
    /// The record, or `None` if no copy of it is left.
    RequeuedCopy(Option<Box<ConsumerRecord>>),
    /// The dead letter is committed.
    DeadLetter,
}
