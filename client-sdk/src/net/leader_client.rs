//! Sends unary requests to a partition's current leader. Follows route updates and redirects, and avoids known
//! non-leaders.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::ids::{NodeId, Offset, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::list_offsets_request::At;
use quorate_proto::v1::log_client::LogClient;
use tokio::sync::watch;
use tonic::{Response, Status};

use crate::core::backoff::Jitter;
use crate::core::leader_tracker::{denies_access, LeaderTracker, RetryClass};
use crate::core::partition_offsets::PartitionOffsets;
use crate::core::routes::TopicRoutes;
use crate::core::start_at::StartAt;
use crate::net::context::ClientContext;
use crate::net::routing::route_watch::RouteState;
use crate::net::security::Channel;
use crate::net::status;
use crate::net::topic_wait::Missing;
use crate::net::transport::channels::{log, Channels, Purpose};

pub(crate) struct LeaderClient {
    context: Arc<ClientContext>,
    channels: Arc<Channels>,
    routes: watch::Receiver<RouteState>,
    topic: Arc<TopicRoutes>,
    pub(crate) partition: PartitionNo,
    tracker: LeaderTracker,
    jitter: Jitter,
    /// Number of consecutive interrupted attempts.
    interruptions: u32,
    pub(crate) last_error: Option<Refusal>,
}

/// The instant at which a timeout ends. One that would overflow the clock, such as `Duration::MAX`, ends in a year.
pub(crate) fn deadline_after(timeout: Duration) -> tokio::time::Instant {
    tokio::time::Instant::now() + timeout.min(Duration::from_secs(365 * 86_400))
}

/// Why a request failed.
pub(crate) enum CallError {
    /// A permanent refusal.
    Refused(Refusal),
    /// No leader responded in time. Holds the latest failure.
    TimedOut(Refusal),
}

impl CallError {
    pub(crate) fn refusal(self) -> Refusal {
        match self {
            Self::Refused(refusal) | Self::TimedOut(refusal) => refusal,
        }
    }
}

/// A partition leader and the connection to it.
pub(crate) struct Leader {
    pub(crate) node: NodeId,
    pub(crate) channel: Channel,
}

impl LeaderClient {
    pub(crate) fn new(
        context: Arc<ClientContext>,
        topic: &Arc<TopicRoutes>,
        partition: PartitionNo,
    ) -> Result<Self, Refusal> {
        let route = topic.partitions.get(&partition).ok_or_else(|| {
            Refusal::new(
                Reason::InvalidArgument,
                "the topic has no such partition",
                format!("{}/{}: it has {} partitions", topic.name, partition.get(), topic.partitions.len()),
                "use a partition number below the partition count",
            )
        })?;
        let target = LeaderTracker::new(*route);
        let jitter = Jitter::new(rand::random());
        let routes = context.routes.clone();
        let topic = Arc::clone(topic);
        let channels = Arc::clone(&context.channels);
        Ok(Self {
            context,
            channels,
            routes,
            topic,
            partition,
            tracker: target,
            jitter,
            interruptions: 0,
            last_error: None,
        })
    }

    /// Uses these connections instead of the client's shared ones.
    pub(crate) fn with_channels(mut self, channels: &Arc<Channels>) -> Self {
        self.channels = Arc::clone(channels);
        self
    }

    pub(crate) fn wire_partition(&self) -> v1::Partition {
        v1::Partition {
            topic: self.topic.name.to_string(),
            partition: self.partition.get(),
            raft_group_id: self.tracker.route().group.get(),
        }
    }

    pub(crate) fn subject(&self) -> String {
        format!("{}/{}", self.topic.name, self.partition.get())
    }

    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.context.table().nodes.get(&node).map(|info| info.address.clone())
    }

    pub(crate) fn cluster_id(&self) -> String {
        self.context.table().cluster.to_string()
    }

    /// Applies the latest routes. Returns true if this partition's route changed.
    fn refresh(&mut self) -> bool {
        let state = self.routes.borrow_and_update();
        let route = state.table.topics.get(&self.topic.id).and_then(|topic| topic.partitions.get(&self.partition));
        route.copied().is_some_and(|route| self.tracker.on_route(route))
    }

    /// Waits until a leader can be contacted. Cancellation: safe.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if the topic was deleted; `FORBIDDEN`, `UNAUTHENTICATED` or `UNSUPPORTED_VERSION` if the
    /// observers refuse its routes.
    pub(crate) async fn leader(&mut self) -> Result<Leader, Refusal> {
        loop {
            self.refresh();
            self.routes.borrow().version_refusal().cloned().map_or(Ok(()), Err)?;
            // In a secure cluster, a caller that has lost its last right gets routes without any topic or node.
            let may_be_hidden = self.channels.security.is_tls() && self.routes.borrow().table.topics.is_empty();
            if self.is_missing() || may_be_hidden {
                match Arc::clone(&self.context).why_missing(Arc::clone(&self.topic)).await {
                    Missing::Deleted if !may_be_hidden => {
                        let what = "the topic was deleted";
                        let action =
                            "see `quorate topic list`; a new topic with the same name does not contain the old records";
                        return Err(Refusal::new(Reason::UnknownTopic, what, self.subject(), action));
                    }
                    Missing::Denied(refusal) => return Err(refusal),
                    Missing::Deleted | Missing::Temporarily => {}
                }
            }
            let now = self.context.now();
            if let Some(node) = self.tracker.choose(now) {
                let table = self.context.table();
                let address = table.nodes.get(&node).map(|info| info.address.clone());
                match address.map(|address| self.channels.get(Purpose::Consume, &address)) {
                    Some(Ok(channel)) => return Ok(Leader { node, channel }),
                    Some(Err(why)) => self.unreachable(node, &why),
                    None => self.unreachable(node, "the routes have no address for this node"),
                }
            }
            // Do not wait for a route that the observers will not send.
            let is_unreachable = self.last_error.as_ref().is_some_and(|error| error.reason == Reason::Unreachable);
            if is_unreachable || self.tracker.node().is_none() {
                self.routes.borrow().refusal().cloned().map_or(Ok(()), Err)?;
            }
            let wake = self.tracker.deadline(self.context.now()).map(|at| self.context.instant(at));
            let sleep = async {
                match wake {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep => {}
                changed = self.routes.changed() => {
                    // The sender lives as long as the client context, which `self` holds.
                    let _ = changed;
                }
            }
        }
    }

    /// Completes when the route changes after [`Self::leader`] has returned, or when the observers refuse the client's
    /// version. Cancellation: safe.
    pub(crate) async fn route_changed(&mut self) {
        loop {
            if self.routes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            if self.refresh() || self.routes.borrow().version_refusal().is_some() {
                return;
            }
        }
    }

    fn unreachable(&mut self, node: NodeId, why: &str) {
        let refusal = Refusal::new(Reason::Unreachable, why, format!("{}, {node}", self.subject()), "try again");
        self.on_refusal(node, refusal);
    }

    /// Handles a failed call. Returns an error if the refusal is permanent.
    pub(crate) fn on_failure(&mut self, node: NodeId, status: &tonic::Status) -> Result<(), Refusal> {
        let address = self.address_of(node).unwrap_or_default();
        let refusal = status::refusal(status, &format!("{}, {node} at {address}", self.subject()));
        if RetryClass::of(&refusal) == RetryClass::Permanent || self.confirms_deletion(&refusal) {
            return Err(refusal);
        }
        self.on_refusal(node, refusal);
        Ok(())
    }

    /// Returns true if the routes list other topics but not this one. An empty list may mean a lost directory instead.
    fn is_missing(&self) -> bool {
        let topics = &self.routes.borrow().table.topics;
        !topics.is_empty() && !topics.contains_key(&self.topic.id)
    }

    /// Returns true if neither the node nor the routes know the topic, which means that it was deleted.
    fn confirms_deletion(&self, refusal: &Refusal) -> bool {
        let known = self.routes.borrow().table.topics.contains_key(&self.topic.id);
        !known && matches!(refusal.reason, Reason::UnknownTopic | Reason::StaleIncarnation)
    }

    pub(crate) fn on_refusal(&mut self, node: NodeId, refusal: Refusal) {
        let now = self.context.now();
        if RetryClass::of(&refusal) == RetryClass::Interrupted {
            self.tracker.back_off_until(now + self.jitter.delay(self.interruptions));
            self.interruptions = self.interruptions.saturating_add(1);
        } else {
            self.tracker.on_refusal(now, node, &refusal, &mut self.jitter);
        }
        self.last_error = Some(refusal);
    }

    pub(crate) fn on_success(&mut self) {
        self.interruptions = 0;
        self.last_error = None;
        self.tracker.on_success();
    }

    /// Calls the current leader, with retries, until one responds or the timeout expires. A route update cancels the
    /// attempt in progress.
    pub(crate) async fn call<T, F, Fut>(&mut self, timeout: Duration, call: F) -> Result<T, CallError>
    where
        F: Fn(LogClient<Channel>, v1::Partition) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        self.call_on(timeout, move |channel, partition| call(log(channel), partition)).await
    }

    /// Like [`Self::call`], for any service of the leader.
    pub(crate) async fn call_on<T, F, Fut>(&mut self, timeout: Duration, call: F) -> Result<T, CallError>
    where
        F: Fn(Channel, v1::Partition) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let mut unanswered = false;
        let ask = async {
            loop {
                let leader = self.leader().await.map_err(CallError::Refused)?;
                let attempt = call(leader.channel, self.wire_partition());
                let response = tokio::select! {
                    response = attempt => response,
                    () = self.route_changed() => {
                        unanswered = true;
                        continue;
                    }
                };
                match response {
                    Ok(response) => return Ok(response.into_inner()),
                    Err(status) => self.on_failure(leader.node, &status).map_err(CallError::Refused)?,
                }
                let is_unknown = |last: &Refusal| last.maybe_applied || RetryClass::of(last) == RetryClass::Interrupted;
                unanswered |= self.last_error.as_ref().is_some_and(is_unknown);
            }
        };
        match tokio::time::timeout(timeout, ask).await {
            // These are checked before duplicates are detected, so they say nothing about an earlier attempt.
            Ok(Err(CallError::Refused(refusal)))
                if unanswered && (denies_access(&refusal) || refusal.reason == Reason::UnsupportedVersion) =>
            {
                Err(CallError::Refused(refusal.with_unknown_outcome()))
            }
            Ok(response) => response,
            Err(_) => Err(CallError::TimedOut(self.timeout_refusal(timeout))),
        }
    }

    /// Looks up the offset for a position.
    pub(crate) async fn list_offset(&mut self, at: StartAt, timeout: Duration) -> Result<Offset, Refusal> {
        self.offset(at, timeout).await.map_err(CallError::refusal)
    }

    /// Like [`Self::list_offset`], but distinguishes a timeout from a refusal.
    pub(crate) async fn offset(&mut self, at: StartAt, timeout: Duration) -> Result<Offset, CallError> {
        let at = match at {
            StartAt::Offset(offset) => return Ok(offset),
            StartAt::Earliest => At::Earliest(true),
            StartAt::Latest => At::Latest(true),
            StartAt::Time(time) => At::LogTimeUs(time.0),
            StartAt::LastBytes(bytes) => At::LastBytes(bytes),
        };
        Ok(Offset(self.list_offsets(at, timeout).await?.offset))
    }

    /// Looks up where the partition starts and ends.
    pub(crate) async fn partition_offsets(&mut self, timeout: Duration) -> Result<PartitionOffsets, Refusal> {
        let response = self.list_offsets(At::Latest(true), timeout).await.map_err(CallError::refusal)?;
        Ok(PartitionOffsets::from_wire(&response))
    }

    async fn list_offsets(&mut self, at: At, timeout: Duration) -> Result<v1::ListOffsetsResponse, CallError> {
        let cluster_id = self.cluster_id();
        let response = self.call(timeout, |mut log, partition| {
            let request =
                v1::ListOffsetsRequest { partition: Some(partition), at: Some(at), cluster_id: cluster_id.clone() };
            async move { log.list_offsets(request).await }
        });
        response.await
    }

    fn timeout_refusal(&self, timeout: Duration) -> Refusal {
        match &self.last_error {
            Some(last) => {
                let mut refusal = last.clone();
                refusal.message = format!("no response within {timeout:?}; last: {}", last.message);
                refusal
            }
            None => Refusal::new(
                Reason::NoLeader,
                format!("no leader became known within {timeout:?}"),
                self.subject(),
                "see `quorate partition describe` and `quorate node list`",
            ),
        }
    }
}
