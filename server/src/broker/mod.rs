//! The protocol-neutral interface of a data node: publish, fetch, offset lookup, key outcomes and group offsets.
//!
//! ```text
//!   gRPC adapter ──┐                        ┌─► core mailbox   publish, read-index, outcome, resolve
//!                  ├─ Caller + request ─► Broker ─► tail cache, catch-up reads, storage
//!   other adapter ─┘                        └─► limits         quotas and memory budgets
//! ```
//!
//! # What the broker guarantees
//!
//! - **Validation.** It checks names, batch checksums and the partition of keyed records. Requests may be hostile.
//! - **Authorization.** It checks the rights of the caller before it reveals anything about a topic.
//! - **Fencing.** A read is answered only if this node still serves the partition, in the same term, *after* the data
//!   was read (protocol F2). A receipt and the result of [`Broker::resolve`] are committed, so they need no such check.
//! - **Limits.** It applies the principal's quota and the memory budgets of the connection and of the node.
//! - **Errors.** Every failure is a [`Refusal`]. It says whether the request may have been applied, when to retry, and
//!   which node leads. The broker never forwards a read to another node.
//!
//! All methods may be called concurrently, from any tokio runtime except the one that runs the core. Dropping a future
//! releases its memory. It does not withdraw a publish or a resolve that has already reached the core.
//!
//! # What an adapter must do
//!
//! 1. Call [`Broker::open_connection`] once per socket, and obey the connection's
//!    [`SocketControl`](crate::limits::SocketControl): it pauses reading and closes stuck connections.
//! 2. Establish who is calling with [`Broker::security`], and pass that as the [`Caller`] of every request.
//! 3. Reserve memory before buffering a large request ([`Broker::receive_budget`]). Bound pipelined publishes with a
//!    [`ResponseQueue`](crate::limits::ResponseQueue).
//! 4. Keep [`FetchResponse::reservation`] until the response has been written to the socket.
//! 5. Stop reading requests once [`Broker::closing`] is true.

mod core_request;
mod fetch;
mod groups;
mod offsets;
mod outcome;
mod producer;
mod publish;
mod refusals;
mod remote;
mod request;

#[cfg(test)]
pub(crate) mod tests;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use quorate_host::clock::Clock;
use quorate_host::security::Security;
use quorate_proto::access::{Resource, Right};
use quorate_proto::ids::{ClusterId, NodeId, RaftGroupId, Term};
use quorate_proto::names::{BadTopicName, TopicName};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;
use tokio::sync::{oneshot, watch};

pub use core_request::{CoreMailbox, CoreRequest, PublishReply, Receipt, Reply};
pub use fetch::{DeletionProbe, FetchFormat, FetchPayload, FetchRequest, FetchResponse, LogRecord, Watermarks};
pub use groups::describe_skipped;
pub use offsets::{ListedOffset, OffsetSpec};
pub use outcome::{KeyOutcome, KeyQuery, ResolveRequest};
pub use publish::{PublishRequest, Publisher, REQUEST_OVERHEAD};
pub use quorate_node_core::node::effect::ProducerReport;
pub(crate) use refusals::{store_unavailable, unreadable};
pub use request::{Caller, PartitionRef};

use crate::audit::{AuditedCall, Auditor};
use crate::limits::{ByteSemaphore, ClientLimits, Connection, QuotaAccounts, ResponseBudget};
use crate::read::catch_up::{CatchUpReader, RemoteReader};
use crate::read::partition_view::{PartitionView, PartitionViews};
use crate::storage::StorageHandle;

/// The parts of the node that a [`Broker`] works with.
pub struct Backend {
    /// This cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The event loop that runs the core.
    pub core: Box<dyn CoreMailbox>,
    /// The hosted partitions, with their tail caches.
    pub views: Arc<PartitionViews>,
    /// Looks up offsets in the segments.
    pub storage: StorageHandle,
    /// Reads records that have left the tail cache.
    pub catch_up: Arc<CatchUpReader>,
    /// Reads records that are only in the object store.
    pub remote: Arc<RemoteReader>,
    /// The clock that the fence is checked against (protocol F1).
    pub clock: Arc<dyn Clock>,
    /// True while fetches are delayed in favour of publishes.
    pub publishing_behind: Arc<AtomicBool>,
    /// Becomes true when the node starts to close.
    pub closing: watch::Receiver<bool>,
    /// Adds calls to the audit log.
    pub auditor: Auditor,
    /// The users and ACLs.
    pub security: Security,
}

/// Serves client requests for any wire protocol. The module documentation has the contract.
pub struct Broker {
    backend: Backend,
    limits: ClientLimits,
    quotas: QuotaAccounts,
    /// Fetch responses that have not been written to their sockets.
    responses: Arc<ResponseBudget>,
    /// Publishes that wait in the core's mailbox.
    queued_publishes: ByteSemaphore,
    receive_budget: ByteSemaphore,
    last_origin_id: AtomicU64,
}

impl Broker {
    /// Creates the node's broker. All adapters share it, and with it the limits.
    #[must_use]
    pub fn new(backend: Backend, limits: ClientLimits) -> Self {
        Self {
            backend,
            quotas: QuotaAccounts::new(limits.principal.clone()),
            responses: ResponseBudget::new(limits.node_response_bytes),
            queued_publishes: ByteSemaphore::new(limits.node_request_bytes),
            receive_budget: ByteSemaphore::new(limits.node_request_bytes),
            last_origin_id: AtomicU64::new(0),
            limits,
        }
    }

    /// This node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.backend.node
    }

    /// Authenticates the callers.
    #[must_use]
    pub fn security(&self) -> &Security {
        &self.backend.security
    }

    /// Adds calls to the audit log.
    #[must_use]
    pub fn auditor(&self) -> &Auditor {
        &self.backend.auditor
    }

    /// The limits that apply to clients.
    #[must_use]
    pub fn limits(&self) -> &ClientLimits {
        &self.limits
    }

    /// Memory for large requests that are still being read from their sockets.
    #[must_use]
    pub fn receive_budget(&self) -> &ByteSemaphore {
        &self.receive_budget
    }

    /// Becomes true when the node starts to close. Publishes that were accepted before are still answered.
    #[must_use]
    pub fn closing(&self) -> watch::Receiver<bool> {
        self.backend.closing.clone()
    }

    /// Creates the budgets of a newly accepted connection.
    #[must_use]
    pub fn open_connection(&self) -> Arc<Connection> {
        let limits = &self.limits;
        let responses = self.responses.child(limits.connection_response_bytes);
        Arc::new(Connection::new(limits.fetch.clone(), responses, limits.connection_publish_bytes))
    }

    /// Checks the cluster ID that a client expects, in hexadecimal. An empty ID matches any cluster.
    ///
    /// # Errors
    /// `CLUSTER_MISMATCH`.
    pub fn check_cluster(&self, cluster_id: &str) -> Result<(), Refusal> {
        let Backend { cluster, node, .. } = self.backend;
        if cluster_id.is_empty() || ClusterId::from_hex(cluster_id) == Some(cluster) {
            return Ok(());
        }
        Err(Refusal::new(
            Reason::ClusterMismatch,
            "the request is meant for another cluster",
            format!("this is cluster {cluster}, {node}"),
            "check the client's addresses and cluster ID",
        ))
    }

    /// The Raft group that the partition has now, for [`PartitionRef::group`].
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, `FORBIDDEN`, `UNKNOWN_TOPIC` or `STALE_INCARNATION`.
    pub fn group_of(&self, caller: &Caller, partition: &PartitionRef) -> Result<RaftGroupId, Refusal> {
        Ok(self.partition(caller, Right::Describe, partition)?.assignment.group)
    }

    /// Looks up a hosted partition, if the caller has `right` on its topic. Every request passes through here.
    pub(crate) fn partition(
        &self,
        caller: &Caller,
        right: Right,
        partition: &PartitionRef,
    ) -> Result<Arc<PartitionView>, Refusal> {
        let (node, number) = (self.node(), partition.partition.get());
        let name: TopicName = partition.topic.parse().map_err(|bad: BadTopicName| {
            Refusal::new(Reason::InvalidArgument, bad.to_string(), node.to_string(), "correct the topic's name")
        })?;
        let full_name = name.to_string();
        caller.access.require(right, Resource::Topic(&full_name))?;
        let found = self.backend.views.find(&full_name, number);
        let view = found.map_err(|topic_known| refusals::not_hosted(node, &name, number, topic_known))?;
        match partition.group {
            Some(group) if group != view.assignment.group => Err(Refusal::new(
                Reason::StaleIncarnation,
                format!("the request is meant for {group}"),
                view.subject(),
                "fetch the routes again: the topic was re-created",
            )),
            _ => Ok(view),
        }
    }

    fn now(&self) -> BootTime {
        self.backend.clock.now()
    }

    /// Checks that this node serves the partition now (protocol F1).
    pub(crate) fn check_serving(&self, view: &PartitionView) -> Result<(), Refusal> {
        self.check_fence(view, view.view().term)
    }

    /// Checks that this node still serves in `term`. Call it after reading and before answering (protocol F2).
    fn check_fence(&self, view: &PartitionView, term: Term) -> Result<(), Refusal> {
        if view.serves(self.now(), term) {
            Ok(())
        } else {
            Err(refusals::not_serving(self.node(), view))
        }
    }

    /// Sends a request to the core and waits for the reply.
    async fn call_core<T>(
        &self,
        view: &PartitionView,
        request: impl FnOnce(Reply<T>) -> CoreRequest,
    ) -> Result<T, Refusal> {
        let (reply, response) = oneshot::channel();
        if !self.backend.core.try_send(request(reply)) {
            return Err(refusals::node_busy(view.subject()));
        }
        response.await.unwrap_or_else(|_| Err(refusals::not_serving(self.node(), view)))
    }

    /// Like [`Self::call_core`], and records what `describe` makes of a success in the audit log. A task of its own
    /// does that, so a caller cannot avoid the record by disconnecting.
    async fn call_core_audited<T: Send + 'static>(
        &self,
        caller: &Caller,
        view: &PartitionView,
        request: impl FnOnce(Reply<T>) -> CoreRequest,
        describe: impl FnOnce(&T) -> Option<AuditedCall> + Send + 'static,
    ) -> Result<T, Refusal> {
        let (reply, response) = oneshot::channel();
        if !self.backend.core.try_send(request(reply)) {
            return Err(refusals::node_busy(view.subject()));
        }
        let auditor = self.auditor().clone();
        let access = caller.access.clone();
        let audited = tokio::spawn(async move {
            let result: Result<T, Refusal> = response.await.ok()?;
            if let Some(call) = result.as_ref().ok().and_then(describe) {
                auditor.record(&access, call).await;
            }
            Some(result)
        });
        audited.await.ok().flatten().unwrap_or_else(|| Err(refusals::not_serving(self.node(), view)))
    }

    /// Sleeps for `duration`. Returns false, early, if the node is closing.
    async fn sleep(&self, duration: Duration) -> bool {
        let mut closing = self.closing();
        tokio::select! {
            () = tokio::time::sleep(duration) => true,
            _ = closing.wait_for(|closing| *closing) => false,
        }
    }

    /// Numbers a publish stream or a single write. Log entries record the number as their `connection`.
    fn next_origin_id(&self) -> u64 {
        self.last_origin_id.fetch_add(1, Ordering::Relaxed) + 1
    }
}
