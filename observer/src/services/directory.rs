//! The `Directory` and `Admin` services. Every observer answers reads and pushes routes. Only the leader makes changes.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use quorate_host::config::EffectiveConfig;
use quorate_host::security::Access;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_observer_core::observer::ObserverCore;
use quorate_proto::access::{Resource, Right};
use quorate_proto::ids::{ClusterId, OperationId, PartitionNo, TaskId};
use quorate_proto::names::TopicName;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::status;
use quorate_proto::v1;
use quorate_proto::v1::admin_server::{Admin, AdminServer};
use quorate_proto::v1::directory_server::{Directory, DirectoryServer};
use tokio::sync::{oneshot, Mutex};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request as Call, Response, Status};

use super::{audit, describe, explain, split, tasks, CoreHandle, Request, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES};
use crate::client_version::ADMIN_TOOL_HEADER;
use crate::routes::{ClientInfo, RouteFilter, PROTOCOL_VERSION};

/// The number of failovers listed if the request has no limit.
const DEFAULT_FAILOVER_LIMIT: u32 = 100;
/// The number of tasks listed if the request has no limit.
const DEFAULT_TASK_LIMIT: u32 = 100;

/// Implements the `Directory` and `Admin` services.
#[derive(Clone)]
pub struct DirectoryService {
    pub(super) core: CoreHandle,
    config: EffectiveConfig,
    pub(super) previews: PreviewLock,
}

impl DirectoryService {
    /// Creates both servers, for a tonic router.
    #[must_use]
    pub fn servers(core: CoreHandle, config: EffectiveConfig) -> (DirectoryServer<Self>, AdminServer<Self>) {
        let service = Self { core, config, previews: PreviewLock::default() };
        let directory = DirectoryServer::new(service.clone());
        let admin = AdminServer::new(service);
        (
            directory.max_decoding_message_size(MAX_REQUEST_BYTES).max_encoding_message_size(MAX_RESPONSE_BYTES),
            admin.max_decoding_message_size(MAX_REQUEST_BYTES).max_encoding_message_size(MAX_RESPONSE_BYTES),
        )
    }

    async fn watch(
        &self,
        access: &Access,
        request: v1::WatchRoutesRequest,
        is_admin_tool: bool,
    ) -> Result<Routes, Refusal> {
        let refuse = |reason, what: String, action: &str| Err(Refusal::new(reason, what, self.core.subject(), action));
        let cluster = self.core.config.cluster();
        if !request.cluster_id.is_empty() && ClusterId::from_hex(&request.cluster_id) != Some(cluster) {
            let what = format!("this is cluster {cluster}, not {:.64}", request.cluster_id);
            return refuse(Reason::ClusterMismatch, what, "check the addresses of the observers");
        }
        if request.protocol_version < PROTOCOL_VERSION {
            let what = format!("routes have protocol version {PROTOCOL_VERSION}, not {}", request.protocol_version);
            return refuse(
                Reason::UnsupportedVersion,
                what,
                "set protocol_version to the version that the client supports, or upgrade the client",
            );
        }
        let topics = request.topics.iter().map(|name| full_name(name)).collect::<Result<_, _>>()?;
        let (reply, watching) = oneshot::channel();
        let principal = access.watch_policy().map(|_| access.principal().clone());
        self.core.try_send(Request::Watch(
            ClientInfo { is_data_node: access.is_data_node(), is_admin_tool, ..ClientInfo::from_request(&request) },
            RouteFilter { topics, principal },
            reply,
        ))?;
        let routes = self.core.await_reply(watching).await??;
        Ok(Box::pin(ReceiverStream::new(routes).map(|update| update.map_err(status))))
    }

    async fn nodes(&self) -> Result<v1::ListNodesResponse, Refusal> {
        let nodes = self.core.query(describe::nodes).await?;
        let (reply, clients) = oneshot::channel();
        self.core.try_send(Request::ListClients(reply))?;
        Ok(v1::ListNodesResponse { clients: self.core.await_reply(clients).await?, ..nodes })
    }

    pub(super) async fn topic(&self, name: String) -> Result<v1::TopicDescription, Refusal> {
        let unknown = unknown_topic(&name);
        let found = self.core.query(move |core, _, now| describe::topic(core, &name, now)).await?;
        self.found_or_refuse(found, unknown).await
    }

    /// Returns `found`, or else the refusal `unknown`. If the observers have lost their directory, the refusal says so
    /// instead, because the caller must not create the topic again.
    async fn found_or_refuse<T>(&self, found: Option<T>, unknown: Refusal) -> Result<T, Refusal> {
        let Some(found) = found else {
            let lost = self.core.query(|core, _, now| core.observers(now).lost_directory()).await?;
            return Err(if lost { directory_lost(unknown.subject) } else { unknown });
        };
        Ok(found)
    }

    /// Like [`CoreHandle::admin`], but applies the request at most once per operation ID.
    pub(super) async fn admin_idempotent(
        &self,
        access: &Access,
        id: &Bytes,
        subject: &str,
        request: AdminRequest,
    ) -> Result<(), Refusal> {
        let operation = parse_operation_id(subject, id)?;
        self.core.admin(access, AdminRequest::Idempotent { operation, request: Box::new(request) }).await
    }

    async fn partition(&self, name: String, number: PartitionNo) -> Result<v1::PartitionDescription, Refusal> {
        let missing = unknown_partition(&name, number);
        let found = self.core.query(move |core, _, now| describe::partition_of(core, &name, number, now)).await?;
        self.found_or_refuse(found, missing).await
    }

    async fn explain(&self, access: Access, request: v1::ExplainRequest) -> Result<v1::ExplainResponse, Refusal> {
        let topic = (!request.topic.is_empty())
            .then(|| authorize_topic(&access, Right::Describe, &request.topic))
            .transpose()?;
        let number = request.partition.map(PartitionNo);
        let named = topic.clone().unwrap_or_default();
        let unknown = match number {
            Some(number) => unknown_partition(&named, number),
            None => unknown_topic(&named),
        };
        let query = move |core: &ObserverCore, now| explain::explain(core, &access, topic.as_deref(), number, now);
        let found = self.core.query(move |core, _, now| query(core, now)).await?;
        self.found_or_refuse(found, unknown).await
    }

    async fn handoff(&self, access: &Access, request: v1::HandoffRequest) -> Result<v1::HandoffResponse, Refusal> {
        let v1::HandoffRequest { topic, partition, to_node: to, pin, operation_id } = request;
        let (topic, partition) = (full_name(&topic)?, PartitionNo(partition));
        let request = AdminRequest::Handoff { topic: topic.clone(), partition, to, pin };
        self.admin_idempotent(access, &operation_id, &topic, request).await?;
        Ok(v1::HandoffResponse { partition: Some(self.partition(topic, partition).await?) })
    }

    async fn drain(&self, access: &Access, request: v1::DrainNodeRequest) -> Result<v1::DrainNodeResponse, Refusal> {
        let v1::DrainNodeRequest { node, drain: draining, operation_id } = request;
        self.admin_idempotent(access, &operation_id, &node, AdminRequest::Drain { node: node.clone(), draining })
            .await?;
        let node = self.core.query(move |core, _, now| describe::node_named(core, &node, now)).await?;
        Ok(v1::DrainNodeResponse { node })
    }

    async fn replace(
        &self,
        access: Access,
        request: v1::ReplaceReplicaRequest,
    ) -> Result<v1::TaskDescription, Refusal> {
        let v1::ReplaceReplicaRequest { topic, partition, from_node: from, to_node: to, operation_id } = request;
        let (topic, partition) = (full_name(&topic)?, PartitionNo(partition));
        let request = AdminRequest::ReplaceReplica { topic: topic.clone(), partition, from, to };
        self.admin_idempotent(&access, &operation_id, &topic, request).await?;
        let query = move |core: &quorate_observer_core::observer::ObserverCore, now| {
            let directory = core.directory();
            let group = directory.topic_by_name(&topic)?.groups.get(usize::try_from(partition.get()).ok()?)?;
            let newest = directory.tasks().rev().find(|task| task.group == *group)?;
            tasks::find(core, &access, newest.id, now)
        };
        let found = self.core.query(move |core, _, now| query(core, now)).await?;
        found.ok_or_else(|| unknown_task("the new task"))
    }

    async fn break_glass(
        &self,
        access: &Access,
        request: v1::BreakGlassRequest,
    ) -> Result<v1::BreakGlassResponse, Refusal> {
        let v1::BreakGlassRequest { topic, partition, node, plan } = request;
        let (topic, partition) = (full_name(&topic)?, PartitionNo(partition));
        if plan.is_empty() {
            let query = move |core: &quorate_observer_core::observer::ObserverCore, now| {
                core.break_glass_plan(now, (&topic, partition), &node)
            };
            let plan = self.core.query(move |core, _, now| query(core, now)).await??;
            return Ok(v1::BreakGlassResponse { plan: plan.token, effect: plan.effect, done: false });
        }
        self.core.admin(access, AdminRequest::BreakGlass { topic, partition, node, plan }).await?;
        Ok(v1::BreakGlassResponse { done: true, ..v1::BreakGlassResponse::default() })
    }

    async fn rebuild(
        &self,
        access: &Access,
        request: v1::RebuildDirectoryRequest,
    ) -> Result<v1::RebuildDirectoryResponse, Refusal> {
        let plan = request.plan;
        if plan.is_empty() {
            let plan = self.core.query(|core, _, now| core.rebuild_plan(now)).await??;
            return Ok(v1::RebuildDirectoryResponse { plan: plan.token, effect: plan.effect, done: false });
        }
        self.core.admin(access, AdminRequest::Rebuild { plan }).await?;
        Ok(v1::RebuildDirectoryResponse { done: true, ..v1::RebuildDirectoryResponse::default() })
    }

    async fn task(&self, access: &Access, id: u64) -> Result<v1::TaskDescription, Refusal> {
        let caller = access.clone();
        let found = self.core.query(move |core, _, now| tasks::find(core, &caller, TaskId(id), now)).await?;
        if found.is_none() {
            // The refusal must not tell a foreign task from an unknown one.
            access.require(Right::Describe, Resource::Cluster)?;
        }
        found.ok_or_else(|| unknown_task(&TaskId(id).to_string()))
    }

    async fn unpin(
        &self,
        access: &Access,
        request: v1::UnpinLeaderRequest,
    ) -> Result<v1::UnpinLeaderResponse, Refusal> {
        let (topic, partition) = (full_name(&request.topic)?, PartitionNo(request.partition));
        let unpin = AdminRequest::Unpin { topic: topic.clone(), partition };
        self.admin_idempotent(access, &request.operation_id, &topic, unpin).await?;
        Ok(v1::UnpinLeaderResponse { partition: Some(self.partition(topic, partition).await?) })
    }
}

pub(super) fn invalid_argument(name: &str, what: impl Into<String>, action: &str) -> Refusal {
    Refusal::new(Reason::InvalidArgument, what, format!("topic {name}"), action)
}

/// Parses an operation ID, or generates a random one if `bytes` is empty.
pub(super) fn parse_operation_id(name: &str, bytes: &Bytes) -> Result<OperationId, Refusal> {
    if bytes.is_empty() {
        return Ok(OperationId(rand::random()));
    }
    let unreadable = || invalid_argument(name, "operation_id is not 16 bytes long", "send 16 random bytes, or none");
    OperationId::from_slice(bytes).ok_or_else(unreadable)
}

/// Validates a topic name and returns it as `namespace/name`.
pub(super) fn full_name(text: &str) -> Result<String, Refusal> {
    text.parse::<TopicName>().map(|name| name.to_string()).map_err(|error| {
        let action = "use 1 to 200 characters from A-Z a-z 0-9 . _ -, optionally prefixed by `namespace/`";
        Refusal::new(Reason::InvalidArgument, error.to_string(), format!("topic {text:.400}"), action)
    })
}

/// Like [`full_name`], and checks that the caller has `right` on the topic. It does not look the topic up.
pub(super) fn authorize_topic(access: &Access, right: Right, text: &str) -> Result<String, Refusal> {
    let name = full_name(text)?;
    access.require(right, Resource::Topic(&name))?;
    Ok(name)
}

fn unknown_task(subject: &str) -> Refusal {
    let action = "see `quorate task list`; old finished tasks are not retained";
    Refusal::new(Reason::InvalidArgument, "there is no such task", subject, action)
}

fn directory_lost(subject: String) -> Refusal {
    let what = "the observers lost their directory, but data nodes have a copy; nothing is served until it is rebuilt";
    let action = "run `quorate observer rebuild --from-nodes` (see \
         docs/runbooks/observers-rebuild.md); do not re-create topics";
    Refusal::new(Reason::NeedsOperator, what, subject, action)
}

fn unknown_topic(name: &str) -> Refusal {
    let action = "check the name (`quorate topic list`), or create the topic: topics are never created automatically";
    Refusal::new(Reason::UnknownTopic, "there is no such topic", format!("topic {name}"), action)
}

fn unknown_partition(topic: &str, number: PartitionNo) -> Refusal {
    let (what, action) = ("there is no such topic or partition", "check it with `quorate topic describe`");
    Refusal::new(Reason::UnknownTopic, what, format!("{topic}/{}", number.get()), action)
}

type Routes = Pin<Box<dyn Stream<Item = Result<v1::Routes, Status>> + Send>>;

#[tonic::async_trait]
impl Directory for DirectoryService {
    type WatchRoutesStream = Routes;

    async fn watch_routes(&self, call: Call<v1::WatchRoutesRequest>) -> Result<Response<Routes>, Status> {
        let is_admin_tool = call.metadata().contains_key(ADMIN_TOOL_HEADER);
        let (access, request) = split(call)?;
        self.watch(&access, request, is_admin_tool).await.map(Response::new).map_err(status)
    }

    async fn describe_topic(
        &self,
        call: Call<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::TopicDescription>, Status> {
        let (access, request) = split(call)?;
        let name = authorize_topic(&access, Right::Describe, &request.topic).map_err(status)?;
        self.topic(name).await.map(Response::new).map_err(status)
    }

    async fn list_topics(&self, call: Call<v1::ListTopicsRequest>) -> Result<Response<v1::ListTopicsResponse>, Status> {
        let (access, v1::ListTopicsRequest { deleted }) = split(call)?;
        let listed = self.core.query(move |core, _, now| {
            let lost = core.observers(now).lost_directory();
            (!lost).then(|| describe::topics(core, &access, deleted, now))
        });
        let found = listed.await.and_then(|found| found.ok_or_else(|| directory_lost("the list of topics".to_owned())));
        found.map(Response::new).map_err(status)
    }

    async fn describe_partition(
        &self,
        call: Call<v1::DescribePartitionRequest>,
    ) -> Result<Response<v1::PartitionDescription>, Status> {
        let (access, v1::DescribePartitionRequest { topic, partition }) = split(call)?;
        let name = authorize_topic(&access, Right::Describe, &topic).map_err(status)?;
        self.partition(name, PartitionNo(partition)).await.map(Response::new).map_err(status)
    }

    async fn list_nodes(&self, _: Call<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesResponse>, Status> {
        self.nodes().await.map(Response::new).map_err(status)
    }

    async fn list_failovers(
        &self,
        call: Call<v1::ListFailoversRequest>,
    ) -> Result<Response<v1::ListFailoversResponse>, Status> {
        let (access, v1::ListFailoversRequest { limit }) = split(call)?;
        let limit = if limit == 0 { DEFAULT_FAILOVER_LIMIT } else { limit } as usize;
        let list = self.core.query(move |core, _, now| describe::failovers(core, &access, limit, now)).await;
        list.map(Response::new).map_err(status)
    }

    async fn explain(&self, call: Call<v1::ExplainRequest>) -> Result<Response<v1::ExplainResponse>, Status> {
        let (access, request) = split(call)?;
        self.explain(access, request).await.map(Response::new).map_err(status)
    }

    async fn describe_config(
        &self,
        _: Call<v1::DescribeConfigRequest>,
    ) -> Result<Response<v1::DescribeConfigResponse>, Status> {
        Ok(Response::new(self.config.describe()))
    }

    async fn list_tasks(&self, call: Call<v1::ListTasksRequest>) -> Result<Response<v1::ListTasksResponse>, Status> {
        let (access, v1::ListTasksRequest { limit }) = split(call)?;
        let limit = if limit == 0 { DEFAULT_TASK_LIMIT } else { limit } as usize;
        self.core
            .query(move |core, _, now| tasks::list(core, &access, limit, now))
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn list_audit(&self, call: Call<v1::ListAuditRequest>) -> Result<Response<v1::ListAuditResponse>, Status> {
        let request = call.into_inner();
        self.core
            .query(move |core, _, _| audit::page(core.directory(), request))
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn describe_task(
        &self,
        call: Call<v1::DescribeTaskRequest>,
    ) -> Result<Response<v1::TaskDescription>, Status> {
        let (access, request) = split(call)?;
        self.task(&access, request.task).await.map(Response::new).map_err(status)
    }
}

#[tonic::async_trait]
impl Admin for DirectoryService {
    async fn create_topic(&self, call: Call<v1::CreateTopicRequest>) -> Result<Response<v1::TopicDescription>, Status> {
        let (access, request) = split(call)?;
        self.create(&access, request).await.map(Response::new).map_err(status)
    }

    async fn alter_topic(&self, call: Call<v1::AlterTopicRequest>) -> Result<Response<v1::TopicDescription>, Status> {
        let (access, request) = split(call)?;
        self.alter(&access, request).await.map(Response::new).map_err(status)
    }

    async fn plan_topic_change(
        &self,
        call: Call<v1::AlterTopicRequest>,
    ) -> Result<Response<v1::TopicChangePlan>, Status> {
        let (access, request) = split(call)?;
        self.plan_change(&access, &request).await.map(Response::new).map_err(status)
    }

    async fn purge_topic(
        &self,
        call: Call<v1::PurgeTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        let (access, request) = split(call)?;
        self.purge(&access, request).await.map(Response::new).map_err(status)
    }

    async fn delete_topic(
        &self,
        call: Call<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        let (access, request) = split(call)?;
        self.delete(&access, request).await.map(Response::new).map_err(status)
    }

    async fn restore_topic(
        &self,
        call: Call<v1::RestoreTopicRequest>,
    ) -> Result<Response<v1::TopicDescription>, Status> {
        let (access, request) = split(call)?;
        self.restore(&access, request).await.map(Response::new).map_err(status)
    }

    async fn handoff(&self, call: Call<v1::HandoffRequest>) -> Result<Response<v1::HandoffResponse>, Status> {
        let (access, request) = split(call)?;
        self.handoff(&access, request).await.map(Response::new).map_err(status)
    }

    async fn drain_node(&self, call: Call<v1::DrainNodeRequest>) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let (access, request) = split(call)?;
        self.drain(&access, request).await.map(Response::new).map_err(status)
    }

    async fn unpin_leader(
        &self,
        call: Call<v1::UnpinLeaderRequest>,
    ) -> Result<Response<v1::UnpinLeaderResponse>, Status> {
        let (access, request) = split(call)?;
        self.unpin(&access, request).await.map(Response::new).map_err(status)
    }

    async fn replace_replica(
        &self,
        call: Call<v1::ReplaceReplicaRequest>,
    ) -> Result<Response<v1::TaskDescription>, Status> {
        let (access, request) = split(call)?;
        self.replace(access, request).await.map(Response::new).map_err(status)
    }

    async fn break_glass(&self, call: Call<v1::BreakGlassRequest>) -> Result<Response<v1::BreakGlassResponse>, Status> {
        let (access, request) = split(call)?;
        self.break_glass(&access, request).await.map(Response::new).map_err(status)
    }

    async fn rebuild_directory(
        &self,
        call: Call<v1::RebuildDirectoryRequest>,
    ) -> Result<Response<v1::RebuildDirectoryResponse>, Status> {
        let (access, request) = split(call)?;
        self.rebuild(&access, request).await.map(Response::new).map_err(status)
    }

    async fn finalize(&self, call: Call<v1::FinalizeRequest>) -> Result<Response<v1::FinalizeResponse>, Status> {
        let (access, _) = split(call)?;
        self.core.admin(&access, AdminRequest::Finalize).await.map_err(status)?;
        let level = self.core.query(|core, _, _| core.directory().feature_level()).await.map_err(status)?;
        Ok(Response::new(v1::FinalizeResponse { feature_level: level.get() }))
    }

    async fn accept_time(&self, call: Call<v1::AcceptTimeRequest>) -> Result<Response<v1::AcceptTimeResponse>, Status> {
        let (access, v1::AcceptTimeRequest { plan }) = split(call)?;
        let preview = self.core.query(|core, _, now| core.time_plan(now)).await.map_err(status)?.map_err(status)?;
        let (cluster_time_us, effect) = (preview.time.0, preview.effect.to_owned());
        if plan.is_empty() {
            return Ok(Response::new(v1::AcceptTimeResponse {
                plan: preview.token,
                cluster_time_us,
                done: false,
                effect,
            }));
        }
        self.core.admin(&access, AdminRequest::AcceptTime { plan }).await.map_err(status)?;
        Ok(Response::new(v1::AcceptTimeResponse { plan: String::new(), cluster_time_us, done: true, effect }))
    }

    async fn rebalance(&self, call: Call<v1::RebalanceRequest>) -> Result<Response<v1::ScalingResponse>, Status> {
        let (access, v1::RebalanceRequest { execute, operation_id }) = split(call)?;
        self.scale(&access, Vec::new(), execute, &operation_id).await.map(Response::new).map_err(status)
    }

    async fn remove_nodes(&self, call: Call<v1::RemoveNodesRequest>) -> Result<Response<v1::ScalingResponse>, Status> {
        let (access, v1::RemoveNodesRequest { nodes, execute, operation_id }) = split(call)?;
        if nodes.is_empty() {
            let action = "name at least one data node";
            return Err(status(Refusal::new(Reason::InvalidArgument, "`nodes` is empty", "the request", action)));
        }
        self.scale(&access, nodes, execute, &operation_id).await.map(Response::new).map_err(status)
    }

    async fn set_config(&self, call: Call<v1::SetConfigRequest>) -> Result<Response<v1::SetConfigResponse>, Status> {
        let (access, request) = split(call)?;
        self.change_setting(&access, request).await.map(|()| Response::new(v1::SetConfigResponse {})).map_err(status)
    }

    async fn cancel_task(&self, call: Call<v1::CancelTaskRequest>) -> Result<Response<v1::TaskDescription>, Status> {
        let (access, v1::CancelTaskRequest { task: id, operation_id }) = split(call)?;
        let cancel = AdminRequest::CancelTask(TaskId(id));
        self.admin_idempotent(&access, &operation_id, &TaskId(id).to_string(), cancel).await.map_err(status)?;
        self.task(&access, id).await.map(Response::new).map_err(status)
    }
}

/// Admits one preview at a time. A preview of thousands of partitions takes a CPU for about a second.
pub(super) type PreviewLock = Arc<Mutex<()>>;
