//! The `Groups` service: the streams of consumer groups' members, and the administration of groups.

use std::pin::Pin;
use std::time::Duration;

use quorate_consensus::observer::event::AdminRequest;
use quorate_consensus::observer::ObserverEvent;
use quorate_proto::ids::{OperationId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use quorate_proto::v1;
use quorate_proto::v1::groups_server::{Groups, GroupsServer};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request as Call, Response, Status, Streaming};

use super::directory::principal;
use super::{CoreHandle, Request};
use crate::event::OpenedMemberStream;

/// The maximum size of a request. A heartbeat or a reset for 1 024 partitions needs about 55 KiB.
const MAX_REQUEST_BYTES: usize = 128 << 10;
/// A stream that ends without an error after this much silence counts as timed out, and not as closed by its member.
///
/// The HTTP/2 library reports a failed keep-alive like a regular end of the stream, so only the silence tells them
/// apart. A keep-alive fails 1 s after its ping at the earliest, and a live member sends a heartbeat every 500 ms.
const TIMED_OUT_SILENCE: Duration = Duration::from_millis(900);

type Responses = Pin<Box<dyn Stream<Item = Result<v1::JoinResponse, Status>> + Send>>;

/// Implements the `Groups` service.
pub struct GroupsService {
    core: CoreHandle,
}

impl GroupsService {
    /// Creates the server, for a tonic router.
    #[must_use]
    pub fn server(core: CoreHandle) -> GroupsServer<Self> {
        GroupsServer::new(Self { core }).max_decoding_message_size(MAX_REQUEST_BYTES)
    }

    async fn open_stream(&self, call: Call<Streaming<v1::MemberHeartbeat>>) -> Result<Responses, Refusal> {
        let (reply, opened) = oneshot::channel();
        self.core.try_send(Request::OpenMemberStream(principal(&call), reply))?;
        let OpenedMemberStream { stream, responses, ended } = self.core.await_reply(opened).await?;
        tokio::spawn(forward_heartbeats(self.core.clone(), stream, call.into_inner(), ended));
        Ok(Box::pin(WatchStream::new(responses).filter_map(|response| response.map(Ok))))
    }

    async fn admin(&self, operation_id: &[u8], request: AdminRequest) -> Result<(), Refusal> {
        let operation = match OperationId::from_slice(operation_id) {
            Some(operation) => operation,
            None if operation_id.is_empty() => OperationId::NONE,
            None => {
                let (what, action) = ("operation_id is not 16 bytes long", "send 16 random bytes, or none");
                return Err(Refusal::new(Reason::InvalidArgument, what, "consumer group", action));
            }
        };
        self.core.admin(AdminRequest::Idempotent { operation, request: Box::new(request) }).await
    }

    async fn reset(
        &self,
        request: v1::ResetGroupRequest,
        principal: String,
    ) -> Result<v1::ResetGroupResponse, Refusal> {
        if request.plan.is_empty() {
            let (reply, planned) = oneshot::channel();
            self.core.try_send(Request::PlanGroupReset(Box::new(request), reply))?;
            return self.core.await_reply(planned).await?;
        }
        let execute = AdminRequest::ResetGroup { request: Box::new(request.clone()), principal };
        self.admin(&request.operation_id, execute).await?;
        let partitions = self.core.query(move |core, _, _| core.executed_group_reset(&request)).await;
        let partitions = partitions.map_err(Refusal::with_unknown_outcome)?;
        Ok(v1::ResetGroupResponse { plan: String::new(), executed: true, partitions })
    }

    fn respond<T>(&self, result: Result<T, Refusal>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|refusal| status(self.core.with_leader_address(refusal)))
    }
}

/// Forwards a member's heartbeats to the event loop until either side ends the stream.
async fn forward_heartbeats(
    core: CoreHandle,
    stream: Ticket,
    mut inbound: Streaming<v1::MemberHeartbeat>,
    mut ended: oneshot::Receiver<()>,
) {
    let mut last_heard = Instant::now();
    let timed_out = loop {
        let message = tokio::select! {
            _ = &mut ended => return,
            message = inbound.message() => message,
        };
        match message {
            Ok(Some(heartbeat)) => {
                last_heard = Instant::now();
                core.wait_for_capacity().await;
                core.send(Request::Session(ObserverEvent::MemberHeartbeat { stream, heartbeat: Box::new(heartbeat) }));
            }
            Ok(None) => break last_heard.elapsed() >= TIMED_OUT_SILENCE,
            // The member's host closed or reset the connection, or the member sent a malformed message.
            Err(_) => break false,
        }
    };
    core.send(Request::Session(ObserverEvent::MemberStreamClosed { stream, timed_out }));
}

#[tonic::async_trait]
impl Groups for GroupsService {
    type JoinStream = Responses;

    async fn join(&self, call: Call<Streaming<v1::MemberHeartbeat>>) -> Result<Response<Responses>, Status> {
        self.respond(self.open_stream(call).await)
    }

    async fn list_groups(&self, _: Call<v1::ListGroupsRequest>) -> Result<Response<v1::ListGroupsResponse>, Status> {
        self.respond(self.core.query(|core, _, _| core.list_groups()).await.and_then(|listed| listed))
    }

    async fn describe_group(
        &self,
        call: Call<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::GroupDescription>, Status> {
        let group = call.into_inner().group;
        self.respond(
            self.core.query(move |core, _, now| core.describe_group(now, &group)).await.and_then(|found| found),
        )
    }

    async fn delete_group(
        &self,
        call: Call<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        let principal = principal(&call);
        let v1::DeleteGroupRequest { group, operation_id } = call.into_inner();
        let deleted = self.admin(&operation_id, AdminRequest::DeleteGroup { group, principal }).await;
        self.respond(deleted.map(|()| v1::DeleteGroupResponse {}))
    }

    async fn reset_group(&self, call: Call<v1::ResetGroupRequest>) -> Result<Response<v1::ResetGroupResponse>, Status> {
        let principal = principal(&call);
        self.respond(self.reset(call.into_inner(), principal).await)
    }
}
