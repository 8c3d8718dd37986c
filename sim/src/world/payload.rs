//! What the events of the workloads and of tiering carry.

use bytes::Bytes;
use quorate_client::core::group::{Request, RequestId, Response};
use quorate_client::core::takeover::TakeoverRequest;
use quorate_node_core::node::tiering::TieringJob;
use quorate_proto::ids::{Incarnation, MemberId, NodeId, RaftGroupId};
use quorate_proto::refusal::Refusal;
use quorate_proto::tiering::JobId;
use quorate_proto::time::LogTime;
use quorate_proto::v1;

use crate::checker::groups::Cursor;
use crate::model::storage::Upload;
use crate::plan::GroupAction;

/// A job that has not had its effect yet.
#[derive(Debug)]
pub(crate) struct JobInFlight {
    pub(super) process: (NodeId, Incarnation),
    pub(super) group: RaftGroupId,
    pub(super) id: JobId,
    pub(super) job: TieringJob,
    /// For an upload: what it read from the leader's segments when it started.
    pub(super) upload: Option<Upload>,
    /// The leader gets a failure instead of the result.
    pub(super) fails: bool,
}

/// A lookup or resolve request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRequest {
    pub(super) group: RaftGroupId,
    /// The value, which identifies the record.
    pub(super) value: Bytes,
    pub(super) key: Bytes,
    /// Creation time of the key.
    pub(super) key_created_at: LogTime,
    /// Resolve the key instead of only looking it up.
    pub(super) resolve: bool,
}

/// A takeover request to a partition's leader.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TakeoverCall {
    pub(super) group: RaftGroupId,
    pub(super) request: TakeoverRequest,
}

/// Identifies one attempt of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(super) host: u64,
    pub(super) member: MemberId,
    pub(super) request: RequestId,
    pub(super) attempt: u32,
}

/// A request in flight to a node.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(super) caller: Caller,
    pub(super) cursor: Cursor,
    pub(super) request: Request,
}

/// A message on a `Join` stream. Only `Response` goes from the observer to the member.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum JoinMessage {
    Open,
    Heartbeat(Box<v1::MemberHeartbeat>),
    Close,
    Response(Box<v1::JoinResponse>),
}

/// A scheduled event of this workload. Members are identified by the number of their host.
#[derive(Debug)]
pub(crate) enum ConsumerEvent {
    Start(u64),
    Wake(u64),
    Action(GroupAction),
    /// A request arrives at a data node.
    Request(NodeId, Box<Call>),
    /// A response arrives at a member.
    Response(Caller, Box<Result<Response, Refusal>>),
    /// The operator executes a reset that has been previewed.
    ExecuteReset(Box<v1::ResetGroupRequest>),
}
