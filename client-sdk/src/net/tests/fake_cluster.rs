//! An in-process fake cluster: data nodes and observers on loopback, serving one modelled partition.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::batch::StoredBatchView;
use quorate_proto::hash::payload_hash;
use quorate_proto::ids::{ClusterId, NodeId, ProducerId, TopicId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::slot::{Partitioner, SLOT_COUNT};
use quorate_proto::time::LogTime;
use quorate_proto::v1::{self, admin_server, directory_server, log_server};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tonic::transport::server::TcpIncoming;
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use crate::core::tests::model::Partition;

pub(super) const CLUSTER: ClusterId = ClusterId(77);
/// The fake cluster time, deliberately far from any host's clock.
pub(super) const NOW: LogTime = LogTime(1_000_000_000_000_000);

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[derive(Default)]
pub(super) struct State {
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) partition: Partition,
    pub(super) created: Vec<String>,
    /// Voided idempotency keys.
    pub(super) voids: BTreeSet<Bytes>,
    /// The `key_created_at` of the latest resolve request.
    pub(super) last_key_created_at: LogTime,
    /// If set, publishes get no response.
    pub(super) dropped_responses: Option<DroppedResponse>,
    addresses: BTreeMap<u64, SocketAddr>,
}

/// What happens to a publish that gets no response.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum DroppedResponse {
    Committed,
    Lost,
}

/// Handle to the cluster. Dropping it stops the servers.
pub(super) struct FakeCluster {
    state: Arc<Mutex<State>>,
    changed: watch::Sender<u64>,
    /// One runtime per server, so that killing a server also closes its connections.
    servers: BTreeMap<String, Runtime>,
    pub(super) observers: Vec<String>,
}

impl FakeCluster {
    /// Starts two data nodes, with node 1 as leader, and `observers` observers, with the last one as leader.
    pub(super) async fn start(observers: u64) -> Self {
        let state = State { leader: 1, term: 1, ..State::default() };
        let (changed, _) = watch::channel(1);
        let state = Arc::new(Mutex::new(state));
        let mut fake = Self { state, changed, servers: BTreeMap::new(), observers: Vec::new() };
        for node in 1..=2 {
            let (runtime, incoming, address) = listen();
            fake.state().addresses.insert(node, address);
            let log = Node { node, state: Arc::clone(&fake.state), changed: fake.changed.subscribe() };
            let log = log_server::LogServer::new(log).max_decoding_message_size(5 << 20);
            let server = Server::builder().add_service(log).serve_with_incoming(incoming);
            runtime.spawn(server);
            fake.servers.insert(format!("node {node}"), runtime);
        }
        for n in 1..=observers {
            let (runtime, incoming, address) = listen();
            let observer =
                Observer { state: Arc::clone(&fake.state), changed: fake.changed.subscribe(), leads: n == observers };
            let server = Server::builder()
                .add_service(directory_server::DirectoryServer::new(observer.clone()))
                .add_service(admin_server::AdminServer::new(observer))
                .serve_with_incoming(incoming);
            runtime.spawn(server);
            fake.servers.insert(address.to_string(), runtime);
            fake.observers.push(address.to_string());
        }
        fake
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Kills a server, closing its listener and connections.
    pub(super) fn kill(&mut self, server: &str) {
        self.servers.remove(server).expect("it runs").shutdown_background();
    }

    /// Changes the leader and notifies all observers immediately.
    pub(super) fn elect(&self, leader: u64) {
        let mut state = self.state();
        state.leader = leader;
        state.term += 1;
        drop(state);
        self.changed.send_modify(|version| *version += 1);
    }
}

impl Drop for FakeCluster {
    fn drop(&mut self) {
        std::mem::take(&mut self.servers).into_values().for_each(Runtime::shutdown_background);
    }
}

fn listen() -> (Runtime, TcpIncoming, SocketAddr) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let entered = runtime.enter();
    let incoming = TcpIncoming::bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let address = incoming.local_addr().expect("bound");
    drop(entered);
    (runtime, incoming.with_nodelay(Some(true)), address)
}

struct Node {
    node: u64,
    state: Arc<Mutex<State>>,
    changed: watch::Receiver<u64>,
}

impl Node {
    fn lead(&self) -> Result<MutexGuard<'_, State>, Refusal> {
        let state = self.state.lock();
        if state.leader == self.node {
            return Ok(state);
        }
        let refusal =
            Refusal::new(Reason::NotLeader, "this node does not lead", "default/orders/0", "follow the routes");
        Err(refusal.with_leader(NodeId(state.leader).non_zero()))
    }
}

impl Node {
    /// End of the log, and the batch that holds `offset`, which may begin below it.
    fn read(&self, offset: u64) -> Result<(u64, u64, Bytes), Refusal> {
        let state = self.lead()?;
        let end = state.partition.log.len() as u64;
        if offset > end {
            let subject = format!("default/orders/0, offset {offset}");
            return Err(Refusal::new(Reason::OffsetOutOfRange, "no such offset", subject, "use a kept offset"));
        }
        let batch = state.partition.stored.iter().find(|(_, end, _)| *end > offset);
        Ok(batch.map_or((end, offset, Bytes::new()), |(_, after, bytes)| (end, *after, bytes.clone())))
    }
}

impl State {
    /// Returns the outcome for an idempotency key.
    fn key_outcome(&self, key: &Bytes) -> v1::OutcomeResponse {
        let mut response = v1::OutcomeResponse { epoch: self.term, as_of_us: NOW.0, ..v1::OutcomeResponse::default() };
        let batches =
            self.partition.stored.iter().map(|(_, _, bytes)| StoredBatchView::parse(bytes).expect("stored").0);
        let mut records =
            batches.flat_map(|batch| batch.records().expect("opens").map(|record| record.expect("valid")));
        let found = records.find(|(_, record)| record.idempotency_key.as_ref() == Some(key));
        response.offset = found.as_ref().map_or(0, |(offset, _)| offset.get());
        response.payload_hash =
            found.as_ref().map_or(0, |(_, record)| payload_hash(record.key.as_deref(), &record.value).0);
        response.set_outcome(match found {
            Some(_) => v1::KeyOutcome::Committed,
            None if self.voids.contains(key) => v1::KeyOutcome::Void,
            None => v1::KeyOutcome::NotSeenYet,
        });
        response
    }
}

fn handle_publish(node: &Node, request: v1::PublishRequest) -> v1::PublishResponse {
    let Some(v1::publish_request::Payload::Batch(batch)) = request.payload else { panic!("the client sends batches") };
    assert_eq!(request.cluster_id, CLUSTER.to_string());
    let published = node.lead().and_then(|mut state| state.partition.publish(&batch));
    let result = match published {
        Ok(receipt) => v1::publish_response::Result::Receipt(receipt),
        Err(refusal) => v1::publish_response::Result::Error(refusal.into()),
    };
    v1::PublishResponse { tag: request.tag, result: Some(result) }
}

/// Encodes a refusal for a unary call.
fn status(refusal: Refusal) -> Status {
    crate::net::status::tests::status_of(refusal)
}

#[tonic::async_trait]
impl log_server::Log for Node {
    type PublishStream = ResponseStream<v1::PublishResponse>;
    type SubscribeStream = ResponseStream<v1::SubscribeResponse>;

    async fn publish(
        &self,
        request: Request<Streaming<v1::PublishRequest>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        let node = Self { node: self.node, state: Arc::clone(&self.state), changed: self.changed.clone() };
        let answers = request.into_inner().filter_map(move |request| {
            let silence = node.state.lock().dropped_responses;
            let answer = match silence {
                Some(DroppedResponse::Lost) => None,
                _ => Some(request.map(|request| handle_publish(&node, request))),
            };
            std::future::ready(answer.filter(|_| silence.is_none()))
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn publish_once(&self, call: Request<v1::PublishRequest>) -> Result<Response<v1::PublishResponse>, Status> {
        let response = handle_publish(self, call.into_inner());
        match response.result {
            Some(v1::publish_response::Result::Error(error)) => Err(status(error.into())),
            _ => Ok(Response::new(response)),
        }
    }

    async fn fetch(&self, request: Request<v1::FetchRequest>) -> Result<Response<v1::FetchResponse>, Status> {
        let request = request.into_inner();
        let (end, next_offset, batches) = self.read(request.offset).map_err(status)?;
        if batches.is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        let payload = Some(v1::fetch_response::Payload::Batches(batches));
        Ok(Response::new(v1::FetchResponse {
            payload,
            next_offset,
            readable_end: end,
            high_watermark: end,
            low_watermark: 0,
            epoch: 1,
        }))
    }

    async fn subscribe(
        &self,
        _: Request<Streaming<v1::SubscribeRequest>>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        let state = self.lead().map_err(status)?;
        let offset = match request.into_inner().at {
            Some(v1::list_offsets_request::At::Latest(_)) => state.partition.log.len() as u64,
            _ => 0,
        };
        Ok(Response::new(v1::ListOffsetsResponse { offset, epoch: state.term, ..Default::default() }))
    }

    async fn outcome(&self, request: Request<v1::OutcomeRequest>) -> Result<Response<v1::OutcomeResponse>, Status> {
        let state = self.lead().map_err(status)?;
        Ok(Response::new(state.key_outcome(&request.into_inner().idempotency_key)))
    }

    async fn resolve(&self, request: Request<v1::ResolveRequest>) -> Result<Response<v1::OutcomeResponse>, Status> {
        let mut state = self.lead().map_err(status)?;
        let v1::ResolveRequest { idempotency_key: key, key_created_at_us, .. } = request.into_inner();
        state.last_key_created_at = LogTime(key_created_at_us);
        if state.key_outcome(&key).outcome() == v1::KeyOutcome::NotSeenYet {
            state.voids.insert(key.clone());
        }
        Ok(Response::new(state.key_outcome(&key)))
    }

    async fn describe_producer(
        &self,
        request: Request<v1::DescribeProducerRequest>,
    ) -> Result<Response<v1::DescribeProducerResponse>, Status> {
        let state = self.lead().map_err(status)?;
        let producer = ProducerId::from_slice(&request.into_inner().producer_id).expect("16 bytes");
        Ok(Response::new(state.partition.describe(producer)))
    }
}

#[derive(Clone)]
struct Observer {
    state: Arc<Mutex<State>>,
    changed: watch::Receiver<u64>,
    leads: bool,
}

fn routes_snapshot(state: &Mutex<State>, version: u64) -> v1::Routes {
    let state = state.lock();
    let node = |(id, address): (&u64, &SocketAddr)| v1::Node {
        kafka_address: String::new(),
        id: *id,
        name: format!("n{id}"),
        address: address.to_string(),
        state: v1::NodeState::NodeUp.into(),
    };
    v1::Routes {
        directory_version: version,
        full: true,
        cluster_id: CLUSTER.to_string(),
        protocol_version: 1,
        nodes: state.addresses.iter().map(node).collect(),
        topics: vec![v1::TopicRoute {
            topic_id: TopicId(9).to_bytes().to_vec().into(),
            origin_id: TopicId(8).to_bytes().to_vec().into(),
            name: "default/orders".into(),
            hash: Partitioner::Xxh3.hash_name().into(),
            slot_count: SLOT_COUNT,
            slots: vec![v1::SlotRange { first: 0, count: SLOT_COUNT, partition: 0 }],
            partitions: vec![v1::PartitionRoute {
                replica_nodes: Vec::new(),
                partition: 0,
                raft_group_id: 2,
                leader_node: state.leader,
                epoch: state.term,
                handed_over: false,
            }],
        }],
        ..v1::Routes::default()
    }
}

#[tonic::async_trait]
impl directory_server::Directory for Observer {
    type WatchRoutesStream = ResponseStream<v1::Routes>;

    async fn watch_routes(
        &self,
        _: Request<v1::WatchRoutesRequest>,
    ) -> Result<Response<Self::WatchRoutesStream>, Status> {
        let mut changed = self.changed.clone();
        changed.mark_changed();
        let next = |(mut changed, state): (watch::Receiver<u64>, Arc<Mutex<State>>)| async move {
            changed.changed().await.ok()?;
            let version = *changed.borrow_and_update();
            let routes = routes_snapshot(&state, version);
            Some((Ok(routes), (changed, state)))
        };
        Ok(Response::new(Box::pin(futures::stream::unfold((changed, Arc::clone(&self.state)), next))))
    }

    async fn describe_topic(
        &self,
        request: Request<v1::DescribeTopicRequest>,
    ) -> Result<Response<v1::TopicDescription>, Status> {
        let topic = request.into_inner().topic;
        let what = "there is no such topic";
        Err(status(Refusal::new(Reason::UnknownTopic, what, topic, "check the name")))
    }

    async fn list_topics(&self, _: Request<v1::ListTopicsRequest>) -> Result<Response<v1::ListTopicsResponse>, Status> {
        Ok(Response::new(v1::ListTopicsResponse::default()))
    }

    async fn describe_partition(
        &self,
        _: Request<v1::DescribePartitionRequest>,
    ) -> Result<Response<v1::PartitionDescription>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Result<Response<v1::ListNodesResponse>, Status> {
        Ok(Response::new(v1::ListNodesResponse { authoritative: self.leads, ..v1::ListNodesResponse::default() }))
    }

    async fn list_audit(&self, _: Request<v1::ListAuditRequest>) -> Result<Response<v1::ListAuditResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn describe_config(
        &self,
        _: Request<v1::DescribeConfigRequest>,
    ) -> Result<Response<v1::DescribeConfigResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn list_tasks(&self, _: Request<v1::ListTasksRequest>) -> Result<Response<v1::ListTasksResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn describe_task(
        &self,
        _: Request<v1::DescribeTaskRequest>,
    ) -> Result<Response<v1::TaskDescription>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn list_failovers(
        &self,
        _: Request<v1::ListFailoversRequest>,
    ) -> Result<Response<v1::ListFailoversResponse>, Status> {
        Ok(Response::new(v1::ListFailoversResponse::default()))
    }

    async fn explain(&self, _: Request<v1::ExplainRequest>) -> Result<Response<v1::ExplainResponse>, Status> {
        Ok(Response::new(v1::ExplainResponse::default()))
    }
}

#[tonic::async_trait]
impl admin_server::Admin for Observer {
    async fn create_topic(
        &self,
        request: Request<v1::CreateTopicRequest>,
    ) -> Result<Response<v1::TopicDescription>, Status> {
        if !self.leads {
            return Err(status(Refusal::new(Reason::NotLeader, "this observer does not lead", "", "ask the leader")));
        }
        let request = request.into_inner();
        let mut state = self.state.lock();
        state.created.push(request.topic.clone());
        let name = request.topic;
        Ok(Response::new(v1::TopicDescription { name, partitions: request.partitions, ..Default::default() }))
    }

    async fn rebalance(&self, _: Request<v1::RebalanceRequest>) -> Result<Response<v1::ScalingResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn remove_nodes(&self, _: Request<v1::RemoveNodesRequest>) -> Result<Response<v1::ScalingResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn set_config(&self, _: Request<v1::SetConfigRequest>) -> Result<Response<v1::SetConfigResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn alter_topic(&self, _: Request<v1::AlterTopicRequest>) -> Result<Response<v1::TopicDescription>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn plan_topic_change(
        &self,
        _: Request<v1::AlterTopicRequest>,
    ) -> Result<Response<v1::TopicChangePlan>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn purge_topic(
        &self,
        _: Request<v1::PurgeTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn delete_topic(
        &self,
        _: Request<v1::DeleteTopicRequest>,
    ) -> Result<Response<v1::DeleteTopicResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn restore_topic(
        &self,
        _: Request<v1::RestoreTopicRequest>,
    ) -> Result<Response<v1::TopicDescription>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn handoff(&self, _: Request<v1::HandoffRequest>) -> Result<Response<v1::HandoffResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn drain_node(&self, _: Request<v1::DrainNodeRequest>) -> Result<Response<v1::DrainNodeResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn replace_replica(
        &self,
        _: Request<v1::ReplaceReplicaRequest>,
    ) -> Result<Response<v1::TaskDescription>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn break_glass(&self, _: Request<v1::BreakGlassRequest>) -> Result<Response<v1::BreakGlassResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }
    async fn rebuild_directory(
        &self,
        _: Request<v1::RebuildDirectoryRequest>,
    ) -> Result<Response<v1::RebuildDirectoryResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn accept_time(&self, _: Request<v1::AcceptTimeRequest>) -> Result<Response<v1::AcceptTimeResponse>, Status> {
        Err(Status::unimplemented("not part of these tests"))
    }

    async fn finalize(&self, _: Request<v1::FinalizeRequest>) -> Result<Response<v1::FinalizeResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn cancel_task(&self, _: Request<v1::CancelTaskRequest>) -> Result<Response<v1::TaskDescription>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }

    async fn unpin_leader(
        &self,
        _: Request<v1::UnpinLeaderRequest>,
    ) -> Result<Response<v1::UnpinLeaderResponse>, Status> {
        Err(Status::unimplemented("no test asks for it"))
    }
}
