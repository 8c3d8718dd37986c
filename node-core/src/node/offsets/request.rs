//! The calls of the `Offsets` service, as the core takes and answers them.

use quorate_proto::ids::{Offset, RaftGroupId, Term, Ticket};
use quorate_proto::v1;

/// A request about consumer groups. It gets exactly one `NodeEffect::OffsetsAnswer`, which carries `ticket`.
#[derive(Clone, Debug)]
pub struct OffsetsRequest {
    /// Identifies the answer; unique within the process.
    pub ticket: Ticket,
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The sender's principal.
    pub principal: String,
    /// The call.
    pub call: OffsetsCall,
}

/// One call of the `Offsets` service. The core validates it, and ignores its `partition` and `cluster_id`.
#[derive(Clone, Debug, PartialEq)]
pub enum OffsetsCall {
    /// `Offsets.Claim`.
    Claim(v1::ClaimRequest),
    /// `Offsets.Commit`.
    Commit(v1::CommitRequest),
    /// `Offsets.Requeue`.
    Requeue(v1::RequeueRequest),
    /// `Offsets.Discard`.
    Discard(v1::DiscardRequest),
    /// `Offsets.DescribeOffsets`.
    Describe(v1::DescribeOffsetsRequest),
    /// `Offsets.Trace` of the record at this offset.
    Trace(Offset),
}

impl OffsetsCall {
    /// Whether the call changes nothing, so that its answer is valid only from an unfenced leader (protocol F2).
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Self::Claim(_) | Self::Requeue(_) | Self::Discard(_) => false,
            Self::Commit(commit) => {
                let has_records = !(commit.delivered.is_empty() && commit.nacks.is_empty() && commit.acks.is_empty());
                let has_settings = commit.seek.is_some() || commit.kafka.is_some() || commit.metadata.is_some();
                !has_records && !has_settings && commit.requeued_acks.is_empty() && !commit.release
            }
            Self::Describe(_) | Self::Trace(_) => true,
        }
    }

    /// The consumer group that the call names, not validated. Empty for a trace.
    #[must_use]
    pub fn consumer_group(&self) -> &str {
        match self {
            Self::Claim(claim) => &claim.group,
            Self::Commit(commit) => &commit.group,
            Self::Requeue(requeue) => &requeue.group,
            Self::Discard(discard) => &discard.group,
            Self::Describe(describe) => &describe.group,
            Self::Trace(_) => "",
        }
    }
}

/// The leader's answer to an [`OffsetsCall`].
#[derive(Clone, Debug, PartialEq)]
pub struct OffsetsReport {
    /// The term of the leader that answered.
    pub term: Term,
    /// The response, of the same kind as the call.
    pub response: OffsetsResponse,
}

/// The response to an [`OffsetsCall`] of the same name.
#[derive(Clone, Debug, PartialEq)]
pub enum OffsetsResponse {
    /// The claim is committed.
    Claim(v1::ClaimResponse),
    /// The commit is committed.
    Commit(v1::CommitResponse),
    /// The requeue or the discard is committed.
    Requeue,
    /// The group's state, and the record from which the shell fills in `oldest_unacked_us`.
    Describe(v1::DescribeOffsetsResponse, Option<Offset>),
    /// The groups' history. The shell fills in `publication`.
    Trace(v1::TraceResponse),
}
