//! [`Admin`]: calls to the observers' Directory and Admin services, with retries across observers.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_ok;
use quorate_proto::ids::PartitionNo;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;
use tonic::{Response, Status};

use crate::core::backoff::Jitter;
use crate::core::leader_tracker::denies_access;
use crate::net::context::{full_name, ClientContext};
use crate::net::security::Channel;
use crate::net::transport::channels::{Purpose, MESSAGE_MAX};
use crate::net::transport::status;

/// Default timeout of a call, across all observers and retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one attempt on one observer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the observer leader once another observer has responded.
const LEADER_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns a random operation ID. All attempts of a call share it, which makes retries idempotent.
pub(crate) fn new_operation_id() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 16]>())
}

/// Administers the cluster, like Kafka's `AdminClient`. Created by [`crate::net::Client::admin`].
///
/// Calls go to the observer leader first, because only it has current reports from the nodes, and then to the other
/// observers. Each call retries for at most 10 s by default. All futures are cancellation-safe, but a cancelled change
/// may still have been applied.
#[derive(Clone, Debug)]
pub struct Admin {
    pub(super) context: Arc<ClientContext>,
    pub(super) call_timeout: Duration,
}

impl Admin {
    pub(crate) fn new(context: Arc<ClientContext>) -> Self {
        Self { context, call_timeout: CALL_TIMEOUT }
    }

    /// Sets the timeout of each call, including retries. Default 10 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout;
        self
    }

    /// Moves a partition's leadership to the node with this name or ID, without failing any request. With `pin`, the
    /// node remains the preferred leader until [`Self::unpin_leader`]. Returns once the target is the leader.
    ///
    /// # Errors
    /// `MAX_HEALTHY_LAG`; `REFUSED_UNSAFE` if the target is draining, unhealthy, or had a fault in the last 30 s; `HANDOFF` if
    /// it did not take over; `BUSY`; `NO_LEADER`; `INVALID_ARGUMENT`.
    pub async fn handoff(
        &self,
        topic: &str,
        partition: PartitionNo,
        to_node: &str,
        pin: bool,
    ) -> Result<v1::PartitionDescription, Refusal> {
        let request = v1::HandoffRequest {
            topic: full_name(topic)?,
            partition: partition.get(),
            to_node: to_node.to_owned(),
            pin,
            operation_id: new_operation_id(),
        };
        let response = self
            .call(|channel| {
                let request = request.clone();
                async move { AdminClient::new(channel).handoff(request).await }
            })
            .await?;
        Ok(response.partition.unwrap_or_default())
    }

    /// Starts or stops draining a node. A draining node hands off its leaderships and receives no new ones. Returns
    /// once the request is recorded; the handoffs follow.
    ///
    /// # Errors
    /// As [`Self::create_topic`]; `INVALID_ARGUMENT` if there is no such node.
    pub async fn drain_node(&self, node: &str, drain: bool) -> Result<v1::NodeDescription, Refusal> {
        let request = v1::DrainNodeRequest { node: node.to_owned(), drain, operation_id: new_operation_id() };
        let response = self
            .call(|channel| {
                let request = request.clone();
                async move { AdminClient::new(channel).drain_node(request).await }
            })
            .await?;
        Ok(response.node.unwrap_or_default())
    }

    /// Removes a leader pin, so that the cluster chooses the partition's leader again.
    ///
    /// # Errors
    /// As [`Self::describe_partition`].
    pub async fn unpin_leader(&self, topic: &str, partition: PartitionNo) -> Result<v1::PartitionDescription, Refusal> {
        let topic = full_name(topic)?;
        let request = v1::UnpinLeaderRequest { topic, partition: partition.get(), operation_id: new_operation_id() };
        let response = self
            .call(|channel| {
                let request = request.clone();
                async move { AdminClient::new(channel).unpin_leader(request).await }
            })
            .await?;
        Ok(response.partition.unwrap_or_default())
    }

    /// Starts replacing the replica on `from_node` with a new one on `to_node`, which may be the same node. Returns
    /// once the task is recorded.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if another replica is unhealthy or the target node is unsuitable; `INVALID_ARGUMENT`;
    /// `UNKNOWN_TOPIC`.
    pub async fn replace_replica(
        &self,
        topic: &str,
        partition: PartitionNo,
        from_node: &str,
        to_node: &str,
    ) -> Result<v1::TaskDescription, Refusal> {
        let request = v1::ReplaceReplicaRequest {
            topic: full_name(topic)?,
            partition: partition.get(),
            from_node: from_node.to_owned(),
            to_node: to_node.to_owned(),
            operation_id: new_operation_id(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).replace_replica(request).await }
        })
        .await
    }

    /// Lists the most recent tasks, newest last.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn list_tasks(&self, timeout: u32) -> Result<v1::ListTasksResponse, Refusal> {
        self.query(
            |channel| async move { directory(channel).list_tasks(v1::ListTasksRequest { limit: timeout }).await },
        )
        .await
    }

    /// Describes one task.
    ///
    /// # Errors
    /// As [`Self::create_topic`]; `INVALID_ARGUMENT` if the task does not exist.
    pub async fn describe_task(&self, task: u64) -> Result<v1::TaskDescription, Refusal> {
        self.call(|channel| async move { directory(channel).describe_task(v1::DescribeTaskRequest { task }).await })
            .await
    }

    /// Issues a break-glass permit (`docs/runbooks/needs-operator.md`). Without `plan` this is a dry run that returns
    /// the effect and a plan token. Pass the token to apply it.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` unless the partition needs an operator; `PLAN_STALE` if the state changed since the dry run.
    pub async fn break_glass(
        &self,
        topic: &str,
        partition: PartitionNo,
        node: &str,
        plan: Option<&str>,
    ) -> Result<v1::BreakGlassResponse, Refusal> {
        let request = v1::BreakGlassRequest {
            topic: full_name(topic)?,
            partition: partition.get(),
            node: node.to_owned(),
            plan: plan.unwrap_or_default().to_owned(),
        };
        self.call_non_idempotent(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).break_glass(request).await }
        })
        .await
    }

    /// Rebuilds the observers' directory from the data nodes (`docs/runbooks/observers-rebuild.md`). Without `plan`
    /// this is a dry run that returns the effect and a plan token.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE` if the observers have a directory, a lease may still be valid, or too few nodes respond;
    /// `PLAN_STALE` if the state changed since the dry run.
    pub async fn rebuild_directory(&self, plan: Option<&str>) -> Result<v1::RebuildDirectoryResponse, Refusal> {
        let request = v1::RebuildDirectoryRequest { plan: plan.unwrap_or_default().to_owned() };
        self.call_non_idempotent(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).rebuild_directory(request).await }
        })
        .await
    }

    /// Finalizes an upgrade: enables the highest feature level that all nodes and observers support, and returns it.
    /// The cluster cannot be downgraded afterwards.
    ///
    /// # Errors
    /// `REFUSED_UNSAFE`, listing the nodes that still run an older version.
    pub async fn finalize(&self) -> Result<u32, Refusal> {
        let response = self
            .call(|channel| async move { AdminClient::new(channel).finalize(v1::FinalizeRequest {}).await })
            .await?;
        Ok(response.feature_level)
    }

    /// Accepts a jump of cluster time and resumes expiry. Without `plan` this is a dry run that returns the current
    /// cluster time and a plan token.
    ///
    /// # Errors
    /// As [`Self::create_topic`]; `PLAN_STALE` if the clock jumped again or the plan is more than 10 minutes old.
    pub async fn accept_time(&self, plan: Option<&str>) -> Result<v1::AcceptTimeResponse, Refusal> {
        let request = v1::AcceptTimeRequest { plan: plan.unwrap_or_default().to_owned() };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).accept_time(request).await }
        })
        .await
    }

    /// Cancels a rebalance, a removal of nodes, or a membership change whose new replica is still a learner.
    ///
    /// # Errors
    /// As [`Self::describe_task`]; `REFUSED_UNSAFE` if the replica is being promoted or the task has finished.
    pub async fn cancel_task(&self, task: u64) -> Result<v1::TaskDescription, Refusal> {
        let request = v1::CancelTaskRequest { task, operation_id: new_operation_id() };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).cancel_task(request).await }
        })
        .await
    }

    /// Describes a partition and its replicas.
    ///
    /// # Errors
    /// As [`Self::describe_topic`].
    pub async fn describe_partition(
        &self,
        topic: &str,
        partition: PartitionNo,
    ) -> Result<v1::PartitionDescription, Refusal> {
        let topic = full_name(topic)?;
        self.query(|channel| {
            let request = v1::DescribePartitionRequest { topic: topic.clone(), partition: partition.get() };
            async move { directory(channel).describe_partition(request).await }
        })
        .await
    }

    /// Lists all data nodes and observers.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn list_nodes(&self) -> Result<v1::ListNodesResponse, Refusal> {
        self.query(|channel| async move { directory(channel).list_nodes(v1::ListNodesRequest {}).await }).await
    }

    /// Explains the state of a partition in words. Without `partition`, covers every partition of the topic that is not
    /// serving normally; without `topic`, those of the whole cluster. Any observer can respond, even without a quorum.
    /// `authoritative` is set if the observer leader did.
    ///
    /// # Errors
    /// As [`Self::describe_topic`].
    pub async fn explain(
        &self,
        topic: Option<&str>,
        partition: Option<PartitionNo>,
    ) -> Result<v1::ExplainResponse, Refusal> {
        let topic = topic.map(full_name).transpose()?.unwrap_or_default();
        let request = v1::ExplainRequest { topic, partition: partition.map(PartitionNo::get) };
        self.query(|channel| {
            let request = request.clone();
            async move { directory(channel).explain(request).await }
        })
        .await
    }

    /// Lists the most recent failovers with their phases, newest last.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn list_failovers(&self, timeout: u32) -> Result<v1::ListFailoversResponse, Refusal> {
        self.call(|channel| async move {
            directory(channel).list_failovers(v1::ListFailoversRequest { limit: timeout }).await
        })
        .await
    }

    /// Runs a query that any observer can serve. Prefers the leader's response if it arrives promptly, and otherwise
    /// returns another observer's. Just after an election or a restart, that observer's view may be incomplete.
    async fn query<R, F, Fut>(&self, send: F) -> Result<R, Refusal>
    where
        R: Authoritative,
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let first = self.call(&send).await?;
        if first.is_authoritative() {
            return Ok(first);
        }
        let send = &send;
        let all = self.addresses().into_iter().map(|address| {
            Box::pin(async move {
                self.attempt(&address, send).await.ok().filter(Authoritative::is_authoritative).ok_or(())
            })
        });
        match tokio::time::timeout(LEADER_TIMEOUT, select_ok(all)).await {
            Ok(Ok((response, _))) => Ok(response),
            _ => Ok(first),
        }
    }

    /// Tries the observers in order, leader first, until one responds or the timeout expires.
    pub(crate) async fn call<R, F, Fut>(&self, send: F) -> Result<R, Refusal>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        self.call_with_retries(send, &mut false).await
    }

    /// Like [`Self::call`], for changes without an operation ID. If an earlier attempt got no response, it may have
    /// been applied, so a later refusal is reported with an unknown outcome.
    async fn call_non_idempotent<R, F, Fut>(&self, send: F) -> Result<R, Refusal>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let mut unanswered = false;
        let response = self.call_with_retries(send, &mut unanswered).await;
        response.map_err(|refusal| if unanswered { refusal.with_unknown_outcome() } else { refusal })
    }

    /// Sets `unanswered` if an observer may have received the request without responding.
    async fn call_with_retries<R, F, Fut>(&self, send: F, unanswered: &mut bool) -> Result<R, Refusal>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let mut jitter = Jitter::new(rand::random());
        let mut tried: Vec<(String, String)> = Vec::new();
        let rounds = async {
            for round in 0.. {
                for address in self.addresses() {
                    let refusal = match self.attempt(&address, &send).await {
                        Ok(response) => return Ok(response),
                        Err(refusal) => refusal,
                    };
                    if !is_retriable(refusal.reason) {
                        // Access is checked before the operation ID, so this says nothing about an earlier attempt.
                        let is_unknown = *unanswered && denies_access(&refusal);
                        return Err(if is_unknown { refusal.with_unknown_outcome() } else { refusal });
                    }
                    *unanswered |= refusal.maybe_applied;
                    tried.retain(|(known, _)| *known != address);
                    tried.push((address, format!("{} ({})", refusal.message, refusal.reason.as_str_name())));
                }
                tokio::time::sleep(jitter.delay(round)).await;
            }
            unreachable!("the loop is infinite")
        };
        match tokio::time::timeout(self.call_timeout, rounds).await {
            Ok(response) => response,
            Err(_) => Err(Refusal::new(
                Reason::Unreachable,
                format!("no observer responded within {:?}", self.call_timeout),
                tried.iter().map(|(address, why)| format!("{address}: {why}")).collect::<Vec<_>>().join("; "),
                "check that a majority of the observers is running (quorate node list)",
            )
            .with_unknown_outcome()),
        }
    }

    pub(super) async fn attempt<R, F, Fut>(&self, address: &str, send: &F) -> Result<R, Refusal>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let unreachable_error = |why: String| Refusal::new(Reason::Unreachable, why, address, "try again");
        let channel = self.context.channels.get(Purpose::Observe, address).map_err(unreachable_error)?;
        match tokio::time::timeout(ATTEMPT_TIMEOUT, send(channel)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let refusal = status::refusal(&status, address);
                // Only a failure to connect proves that the request was not received.
                let not_connected = status::cause::<tonic::ConnectError>(&status).is_some();
                let arrived = refusal.reason == Reason::Unreachable && !not_connected;
                Err(if arrived { refusal.with_unknown_outcome() } else { refusal })
            }
            Err(_) => Err(unreachable_error(format!("no response within {ATTEMPT_TIMEOUT:?}")).with_unknown_outcome()),
        }
    }

    /// Returns true if the observer leader reports that the topic does not exist, or refuses to describe it. Other
    /// observers may lag.
    pub(crate) async fn leader_denies_topic(&self, topic: &str) -> bool {
        let leader = self.context.table().observer_leader.clone();
        let send = |channel| async move {
            directory(channel).describe_topic(v1::DescribeTopicRequest { topic: topic.to_owned() }).await
        };
        let denies = |why: Refusal| why.reason == Reason::UnknownTopic || denies_access(&why);
        !leader.is_empty() && self.attempt(&leader, &send).await.is_err_and(denies)
    }

    /// Returns the observer addresses, leader first.
    fn addresses(&self) -> Vec<String> {
        let leader = self.context.table().observer_leader.clone();
        let candidates = self.context.routes.borrow().candidates(&self.context.observers);
        let others = candidates.into_iter().filter(|address| *address != leader);
        (!leader.is_empty()).then(|| leader.clone()).into_iter().chain(others).collect()
    }
}

/// A response that states whether it came from the observer leader.
trait Authoritative {
    fn is_authoritative(&self) -> bool;
}

macro_rules! sourced {
    ($($answer:ident),+) => {
        $(impl Authoritative for v1::$answer {
            fn is_authoritative(&self) -> bool {
                self.authoritative
            }
        })+
    };
}

sourced!(PartitionDescription, ListNodesResponse, ListTasksResponse, ExplainResponse);

/// Returns true if another observer, or the same one later, may serve the request.
fn is_retriable(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NotLeader
            | Reason::NoLeader
            | Reason::Unreachable
            | Reason::Busy
            | Reason::Deadline
            | Reason::Fenced
            | Reason::Handoff
    )
}

pub(crate) fn directory(channel: Channel) -> DirectoryClient<Channel> {
    DirectoryClient::new(channel).max_decoding_message_size(MESSAGE_MAX)
}
