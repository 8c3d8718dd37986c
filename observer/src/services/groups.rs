//! The `Groups` service: the streams of consumer groups' members, and the administration of groups.

use std::pin::Pin;
use std::time::Duration;

use futures::{FutureExt as _, TryStreamExt as _};
use quorate_host::security::Access;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_observer_core::observer::{ObserverCore, ObserverEvent};
use quorate_proto::access::{Resource, Right};
use quorate_proto::groups::SESSION_TIMEOUT;
use quorate_proto::ids::{OperationId, Ticket, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use quorate_proto::v1;
use quorate_proto::v1::groups_server::{Groups, GroupsServer};
use quorate_proto::v1::join_response::Kind;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request as Call, Response, Status, Streaming};

use super::{sees_topic, split, CoreHandle, Request};
use crate::event::OpenedMemberStream;

/// The maximum size of a request. The largest is the heartbeat of a Kafka coordinator with 1 024 clients.
const MAX_REQUEST_BYTES: usize = 384 << 10;
/// A stream that ends without an error after this much silence counts as timed out, and not as closed by its member.
///
/// The HTTP/2 library reports a failed keep-alive like a regular end of the stream, so only the silence tells them
/// apart. A keep-alive fails 1 s after its ping at the earliest, and a live member sends a heartbeat every 500 ms.
const TIMED_OUT_SILENCE: Duration = Duration::from_millis(900);
/// How long a preview waits for the replicas to report the offsets that it names, and how often it checks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(25);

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

    async fn admin(&self, access: &Access, operation_id: &[u8], request: AdminRequest) -> Result<(), Refusal> {
        let operation = match OperationId::from_slice(operation_id) {
            Some(operation) => operation,
            None if operation_id.is_empty() => OperationId::NONE,
            None => {
                let (what, action) = ("operation_id is not 16 bytes long", "send 16 random bytes, or none");
                return Err(Refusal::new(Reason::InvalidArgument, what, "consumer group", action));
            }
        };
        self.core.admin(access, AdminRequest::Idempotent { operation, request: Box::new(request) }).await
    }

    async fn reset(&self, access: &Access, request: v1::ResetGroupRequest) -> Result<v1::ResetGroupResponse, Refusal> {
        access.require(Right::Manage, Resource::Group(&request.group))?;
        access.require(Right::Describe, Resource::Topic(&request.topic))?;
        if request.plan.is_empty() {
            // A new group takes one of the topic's group slots and can hold back its retention, as a consumer does.
            let (group, topic_id) = (request.group.clone(), request.topic_id.clone());
            let uses_topic = self.core.query(move |core, _, now| match core.describe_group(now, &group) {
                Ok(found) => Ok(found.topics.iter().any(|used| used.topic_id == topic_id)),
                Err(refusal) if refusal.reason == Reason::UnknownGroup => Ok(false),
                Err(refusal) => Err(refusal),
            });
            if !uses_topic.await?? && !access.allows(Right::Manage, Resource::Topic(&request.topic)) {
                access.require(Right::Consume, Resource::Topic(&request.topic))?;
            }
            self.wait_for_reported_offsets(&request).await?;
            let (reply, planned) = oneshot::channel();
            self.core.try_send(Request::PlanGroupReset(Box::new(request), reply))?;
            return self.core.await_reply(planned).await?;
        }
        let execute = AdminRequest::ResetGroup(Box::new(request.clone()));
        self.admin(access, &request.operation_id, execute).await?;
        let partitions = self.core.query(move |core, _, _| core.executed_group_reset(&request)).await;
        let partitions = partitions.map_err(Refusal::with_unknown_outcome)?;
        Ok(v1::ResetGroupResponse { plan: String::new(), executed: true, partitions })
    }

    /// Refuses offsets beyond the end of their partition, whatever watermarks the caller states. A group at such an
    /// offset would skip records that are published later.
    async fn wait_for_reported_offsets(&self, request: &v1::ResetGroupRequest) -> Result<(), Refusal> {
        let deadline = Instant::now() + REPORT_TIMEOUT;
        loop {
            let request = request.clone();
            match self.core.query(move |core, _, _| beyond_reported_end(core, &request)).await? {
                None => return Ok(()),
                Some(refusal) if Instant::now() >= deadline => return Err(refusal),
                Some(_) => tokio::time::sleep(REPORT_POLL_INTERVAL).await,
            }
        }
    }

    async fn list(&self, access: &Access) -> Result<v1::ListGroupsResponse, Refusal> {
        let mut list = self.core.query(|core, _, _| core.list_groups()).await??;
        list.groups.retain(|group| access.allows(Right::Describe, Resource::Group(&group.name)));
        for group in &mut list.groups {
            group.topics.retain(|topic| sees_topic(access, topic));
        }
        Ok(list)
    }

    async fn describe(&self, access: &Access, name: String) -> Result<v1::GroupDescription, Refusal> {
        access.require(Right::Describe, Resource::Group(&name))?;
        let mut group = self.core.query(move |core, _, now| core.describe_group(now, &name)).await??;
        group.topics.retain(|used| sees_topic(access, &used.topic));
        group.members.retain(|member| sees_topic(access, &member.topic));
        Ok(group)
    }

    async fn delete(&self, access: &Access, request: v1::DeleteGroupRequest) -> Result<(), Refusal> {
        access.require(Right::Manage, Resource::Group(&request.group))?;
        if !request.topic.is_empty() {
            access.require(Right::Describe, Resource::Topic(&request.topic))?;
        }
        let operation_id = request.operation_id.clone();
        self.admin(access, &operation_id, AdminRequest::DeleteGroup(Box::new(request))).await
    }

    fn respond<T>(&self, result: Result<T, Refusal>) -> Result<Response<T>, Status> {
        result.map(Response::new).map_err(|refusal| status(self.core.with_leader_address(refusal)))
    }
}

/// The refusal of the first offset that no replica has reported reaching. The core refuses whatever else is wrong with
/// the request, including an offset beyond the end that the caller states.
fn beyond_reported_end(core: &ObserverCore, request: &v1::ResetGroupRequest) -> Option<Refusal> {
    let directory = core.directory();
    let topic = directory.topic(TopicId::from_slice(&request.topic_id)?).filter(|_| core.is_leading())?;
    request.partitions.iter().find_map(|reset| {
        let partition = directory.partition(*topic.groups.get(reset.partition as usize)?)?;
        let report = |(replica, node)| core.view().report(directory, partition.group, replica, node);
        let ends = partition.all_replicas().filter_map(report).map(|latest| latest.report.high_watermark.get());
        let end = ends.max().unwrap_or_default();
        let after = reset.after.filter(|after| *after <= reset.high_watermark);
        let needed = reset.before.max(after).max(reset.skip.map(|record| record.saturating_add(1)))?;
        let what = format!("the reset needs the partition to reach offset {needed}, but it ends at {end}");
        let action = "read the partition's offsets again";
        (needed > end).then(|| Refusal::new(Reason::OffsetOutOfRange, what, directory.label(partition.group), action))
    })
}

/// Checks the rights for the group and the topic of the first heartbeat. Only then does the core learn of the stream,
/// so that a caller without rights cannot use up the core's streams.
async fn open_stream(
    core: CoreHandle,
    access: Access,
    mut inbound: Streaming<v1::MemberHeartbeat>,
) -> Result<Responses, Status> {
    let Ok(first) = tokio::time::timeout(SESSION_TIMEOUT, inbound.message()).await else {
        let what = "the stream sent no heartbeat in time";
        return Err(status(Refusal::new(Reason::Busy, what, "consumer groups", "open a new stream")));
    };
    let Some(first) = first? else { return Ok(Box::pin(tokio_stream::empty())) };
    // The core refuses a first heartbeat without an identity, and ignores the identity of later ones.
    if let Some(identity) = &first.identity {
        access.require(Right::Consume, Resource::Group(&identity.group)).map_err(status)?;
        access.require(Right::Consume, Resource::Topic(&identity.topic)).map_err(status)?;
        if identity.kafka_coordinator != 0 && !access.is_data_node() {
            let what = "only a data node may coordinate Kafka clients";
            let refusal = Refusal::new(Reason::Forbidden, what, access.principal().as_str(), "unset kafka_coordinator");
            access.report(&refusal);
            return Err(status(refusal));
        }
    }
    let (reply, opened) = oneshot::channel();
    core.try_send(Request::OpenMemberStream(access.principal().to_string(), reply)).map_err(status)?;
    let OpenedMemberStream { stream, responses, ended } = core.await_reply(opened).await.map_err(status)?;
    core.send(Request::Session(ObserverEvent::MemberHeartbeat { stream, heartbeat: Box::new(first) }));
    tokio::spawn(forward_heartbeats(core, access.clone(), stream, inbound, ended));
    Ok(Box::pin(WatchStream::new(responses).filter_map(move |response| {
        if let Some(Kind::Error(error)) = &response.as_ref()?.kind {
            access.report(&error.clone().into());
        }
        response.map(Ok)
    })))
}

/// Forwards a member's heartbeats to the event loop until either side ends the stream.
async fn forward_heartbeats(
    core: CoreHandle,
    access: Access,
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
    // A member whose token has expired returns with a new one. A member that has lost a right is removed at once.
    let has_expired = access.revoked().now_or_never().is_some_and(|why| why.reason == Reason::Unauthenticated);
    let timed_out = timed_out || has_expired;
    core.send(Request::Session(ObserverEvent::MemberStreamClosed { stream, timed_out }));
}

#[tonic::async_trait]
impl Groups for GroupsService {
    type JoinStream = Responses;

    async fn join(&self, call: Call<Streaming<v1::MemberHeartbeat>>) -> Result<Response<Responses>, Status> {
        let (access, inbound) = split(call)?;
        // Send the response headers now, because a client may wait for them before its first heartbeat.
        let opening = open_stream(self.core.clone(), access, inbound);
        Ok(Response::new(Box::pin(opening.into_stream().try_flatten())))
    }

    async fn list_groups(&self, call: Call<v1::ListGroupsRequest>) -> Result<Response<v1::ListGroupsResponse>, Status> {
        let (access, _) = split(call)?;
        self.respond(self.list(&access).await)
    }

    async fn describe_group(
        &self,
        call: Call<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::GroupDescription>, Status> {
        let (access, request) = split(call)?;
        self.respond(self.describe(&access, request.group).await)
    }

    async fn delete_group(
        &self,
        call: Call<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        let (access, request) = split(call)?;
        self.respond(self.delete(&access, request).await.map(|()| v1::DeleteGroupResponse {}))
    }

    async fn reset_group(&self, call: Call<v1::ResetGroupRequest>) -> Result<Response<v1::ResetGroupResponse>, Status> {
        let (access, request) = split(call)?;
        self.respond(self.reset(&access, request).await)
    }
}
