//! The simulator's events, and their dispatch to handlers.

use std::time::Duration;

use quorate_client::core::effect::RequestTag;
use quorate_client::core::takeover::TakeoverResponse;
use quorate_consensus::envelope::Envelope;
use quorate_node_core::node::effect::KeyReport;
use quorate_node_core::node::event::Publish;
use quorate_node_core::node::NodeEvent;
use quorate_observer_core::observer::ObserverEvent;
use quorate_proto::control::{ExitNotice, LastHeard, SessionDown, SessionUp};
use quorate_proto::ids::{Incarnation, NodeId, Offset, PartitionNo, RaftGroupId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Receipt;

use super::node::JobInFlight;
use super::payload::{ConsumerEvent, KeyRequest, TakeoverCall};
use super::workload::groups::JoinMessage;
use super::World;
use crate::model::disk::FreeSpace;
use crate::model::network::Host;
use crate::model::storage::SnapshotFiles;
use crate::plan::Fault;

/// A message on a stream.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    Up(Box<SessionUp>),
    Down(Box<SessionDown>),
    Publish(Box<PublishMessage>),
    PublishResponse(RequestTag, u64, Box<Result<Receipt, Refusal>>),
    /// A request for a partition's end offset: read ID and group.
    Read(u64, RaftGroupId),
    ReadResponse(u64, Box<Result<(Offset, Term), Refusal>>),
    /// A key lookup or resolve, with its request ID.
    Key(u64, Box<KeyRequest>),
    KeyResponse(u64, Box<Result<KeyReport, Refusal>>),
    /// A takeover request of the named producer, with its request ID.
    Takeover(u64, Box<TakeoverCall>),
    TakeoverResponse(u64, Box<Result<TakeoverResponse, Refusal>>),
    /// A message between a member of a consumer group and an observer.
    Join(JoinMessage),
}

/// A batch in flight to a node. Only the producer that sent it gets the response: 0 is the main producer, and n is the
/// n-th replay producer.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PublishMessage {
    pub tag: RequestTag,
    pub producer: u64,
    pub group: RaftGroupId,
    pub batch: bytes::Bytes,
    pub deadline: Duration,
}

impl PublishMessage {
    /// Wraps a batch that is sent as a unary call.
    pub(crate) fn unary(group: RaftGroupId, batch: bytes::Bytes) -> Self {
        Self { tag: RequestTag(0), producer: 0, group, batch, deadline: Duration::ZERO }
    }
}

/// A publish that awaits its response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingPublish {
    pub stream: u64,
    pub tag: RequestTag,
    pub producer: u64,
    pub group: RaftGroupId,
}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// A process runs one event-loop iteration.
    Iteration(Host, Incarnation),
    /// A process's timer fires.
    Tick(Host, Incarnation),
    /// A flush completes.
    Flushed(Host, Incarnation),
    /// A Raft message of one data node arrives at another one.
    Peer(NodeId, NodeId, Box<Envelope>, Option<SnapshotFiles>),
    /// A Raft message arrives at an observer.
    ObserverPeer(NodeId, Box<Envelope>),
    /// A last-heard table arrives at an observer.
    Gossip(NodeId, LastHeard),
    /// A completion from the storage layer or the supervisor arrives in a node's mailbox.
    ToNode(NodeId, Incarnation, Box<NodeEvent>),
    ToObserver(NodeId, Incarnation, Box<ObserverEvent>),
    /// A message arrives at the other end of a stream.
    Arrive(u64, bool, Message),
    /// Both ends of a stream learn that it is established.
    StreamUp(u64),
    /// An observer closed the stream.
    Close(u64),
    /// A supervisor sends an exit notice to the observers, with the attempt number.
    Notice(ExitNotice, u32),
    /// A process that is shutting down is killed if it still runs, and stays down for the given time.
    Kill(NodeId, Incarnation, Duration),
    /// A job has its effect on the object store.
    JobLands(Box<JobInFlight>),
    /// A process starts.
    Start(Host),
    /// A paused process resumes.
    Resume(Host),
    Fault(Fault),
    EndCut(Host, Host),
    EndSlow(NodeId),
    /// A data node's disk is scrubbed (B6).
    Scrub(NodeId),
    /// The operator takes the next runbook step.
    OperatorStep,
    /// The operator checks the cluster time.
    AcceptTime,
    /// Space is freed on a disk.
    FreeDisk(Host),
    PollConnections,
    Heal,
    Produce,
    Read,
    /// The workload looks up or resolves a key.
    LookUpKey,
    ResolveAbandoned,
    /// An admin changes the access policy.
    ChangeAccess,
    DuplicateKeyRequest(Box<KeyRequest>),
    ClientWake,
    /// A connection attempt of the client was refused.
    LinkRefused(NodeId),
    Replay,
    /// The application starts. Carries the number of the start.
    Launch(u64),
    /// A takeover request times out: start number, partition and request ID.
    TakeoverTimeout(u64, PartitionNo, u64),
    Consumer(ConsumerEvent),
}

impl World {
    pub(crate) fn dispatch(&mut self, scheduled: Event) {
        match scheduled {
            Event::Iteration(Host::Node(id), incarnation) => self.node_iteration(NodeId(id), incarnation),
            Event::Iteration(Host::Observer(id), incarnation) => self.observer_iteration(NodeId(id), incarnation),
            Event::Tick(host, incarnation) => self.tick(host, incarnation),
            Event::Flushed(Host::Node(id), incarnation) => self.node_flushed(NodeId(id), incarnation),
            Event::Flushed(Host::Observer(id), incarnation) => self.observer_flushed(NodeId(id), incarnation),
            Event::Iteration(..) | Event::Flushed(..) => unreachable!("applications have no event loop or disk"),
            Event::Peer(from, to, envelope, parcel) => self.node_peer(from, to, envelope, parcel),
            Event::ObserverPeer(to, envelope) => self.post_to_observer(to, ObserverEvent::Peer(envelope)),
            Event::Gossip(to, table) => self.post_to_observer(to, ObserverEvent::Gossip(table)),
            Event::ToNode(to, incarnation, event) => {
                if self.nodes[&to].incarnation == incarnation {
                    self.post_to_node(to, *event);
                }
            }
            Event::ToObserver(to, incarnation, event) => {
                if self.observers[&to].incarnation == incarnation {
                    self.post_to_observer(to, *event);
                }
            }
            Event::Arrive(stream, forward, message) => self.arrive(stream, forward, message),
            Event::FreeDisk(host) => self.set_free_space(host, FreeSpace::PLENTY),
            Event::StreamUp(stream) => self.stream_up(stream),
            Event::Close(stream) => self.break_stream(stream),
            Event::Notice(notice, again) => self.notice(notice, again),
            Event::Kill(id, incarnation, down) => self.kill(id, incarnation, down),
            Event::JobLands(job) => self.land_job(*job),
            Event::Start(host) => self.start(host),
            Event::Resume(host) => self.resume(host),
            Event::Fault(fault) => self.inject(fault),
            Event::EndCut(from, to) => self.end_cut(from, to),
            Event::EndSlow(id) => self.node_mut(id).disk.extra_latency = Duration::ZERO,
            Event::Scrub(id) => self.scrub(id),
            Event::OperatorStep => self.operator_step(),
            Event::AcceptTime => self.accept_time(),
            Event::PollConnections => self.poll_connections(),
            Event::Heal => self.heal(),
            Event::Produce => self.produce(),
            Event::Read => self.read(),
            Event::LookUpKey => self.look_up_key(),
            Event::ResolveAbandoned => self.resolve_abandoned(),
            Event::DuplicateKeyRequest(question) => self.send_key_request(*question),
            Event::ChangeAccess => self.change_access(),
            Event::ClientWake => self.client_wake(),
            Event::LinkRefused(node) => self.client_link(node, false),
            Event::Replay => self.replay(),
            Event::Launch(start) => self.launch(start),
            Event::TakeoverTimeout(start, partition, number) => self.retry_takeover(start, partition, number),
            Event::Consumer(event) => self.on_consumer_event(event),
        }
    }
}

/// Builds the core's event for a publish.
pub(crate) fn publish_event(
    ticket: Ticket,
    message: &PublishMessage,
    deadline: quorate_proto::time::BootTime,
) -> NodeEvent {
    NodeEvent::Publish(Publish {
        ticket,
        group: message.group,
        batch: message.batch.clone(),
        principal: bytes::Bytes::from_static(b"anonymous@sim"),
        client_id: bytes::Bytes::from_static(b"sim"),
        connection: 1,
        operation: quorate_proto::ids::OperationId(u128::from(ticket.0)),
        deadline,
    })
}
