//! The simulator's events, and their dispatch to handlers.

use std::time::Duration;

use quorate_client::core::effect::Tag;
use quorate_client::core::takeover::Answer;
use quorate_consensus::envelope::Envelope;
use quorate_consensus::node::effect::KeyReport;
use quorate_consensus::node::event::Publish;
use quorate_consensus::node::NodeEvent;
use quorate_consensus::observer::ObserverEvent;
use quorate_consensus::policy::Policy;
use quorate_proto::control::{ExitNotice, LastHeard, SessionDown, SessionUp};
use quorate_proto::ids::{GroupId, Incarnation, NodeId, Offset, PartitionNo, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Receipt;

use super::workload::key_lookups::KeyQuestion;
use super::workload::named_producer::TakeQuestion;
use super::World;
use crate::model::disk::Free;
use crate::model::network::Host;
use crate::model::storage::Parcel;
use crate::plan::Fault;

/// A message on a stream.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    Up(Box<SessionUp>),
    Down(Box<SessionDown>),
    Publish(Box<PublishMessage>),
    Answer(Tag, u64, Box<Result<Receipt, Refusal>>),
    /// A request for a partition's end offset: read ID and group.
    Read(u64, GroupId),
    ReadAnswer(u64, Box<Result<(Offset, Term), Refusal>>),
    /// A key lookup or resolve, with its request ID.
    Key(u64, Box<KeyQuestion>),
    KeyAnswer(u64, Box<Result<KeyReport, Refusal>>),
    /// A takeover request of the named producer, with its request ID.
    Take(u64, Box<TakeQuestion>),
    Taken(u64, Box<Result<Answer, Refusal>>),
}

/// A batch in flight to a node. Only the producer that sent it gets the response: 0 is the main producer, and n is the
/// n-th replay producer.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PublishMessage {
    pub tag: Tag,
    pub maker: u64,
    pub group: GroupId,
    pub batch: bytes::Bytes,
    pub deadline: Duration,
}

impl PublishMessage {
    /// Wraps a batch that is sent as a unary call.
    pub(crate) fn alone(group: GroupId, batch: bytes::Bytes) -> Self {
        Self { tag: Tag(0), maker: 0, group, batch, deadline: Duration::ZERO }
    }
}

/// A publish that awaits its response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asked {
    pub stream: u64,
    pub tag: Tag,
    pub maker: u64,
    pub group: GroupId,
}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum What {
    /// A process runs one event-loop iteration.
    Turn(Host, Incarnation),
    /// A process's timer fires.
    Tick(Host, Incarnation),
    /// A flush completes.
    Flushed(Host, Incarnation),
    /// A Raft message of one data node arrives at another one.
    Peer(NodeId, NodeId, Box<Envelope>, Option<Parcel>),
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
    /// A process starts.
    Start(Host),
    /// A paused process resumes.
    Resume(Host),
    Fault(Fault),
    EndCut(Host, Host),
    EndSlow(NodeId),
    /// A data node's disk is scrubbed (B6).
    ReadBack(NodeId),
    /// The operator takes the next runbook step.
    Operate,
    /// The operator checks the cluster time.
    AcceptTime,
    /// Space is freed on a disk.
    Emptied(Host),
    Upkeep,
    Heal,
    Produce,
    Read,
    /// The workload looks up or resolves a key.
    AskKey,
    Decide,
    AskAgain(Box<KeyQuestion>),
    ClientWake,
    /// A connection attempt of the client was refused.
    LinkRefused(NodeId),
    Replay,
    /// The application starts. Carries the number of the start.
    Launch(u64),
    /// A takeover request times out: start number, partition and request ID.
    AskToTake(u64, PartitionNo, u64),
}

impl<P: Policy> World<P> {
    pub(crate) fn happen(&mut self, what: What) {
        match what {
            What::Turn(Host::Node(id), incarnation) => self.node_turn(NodeId(id), incarnation),
            What::Turn(Host::Observer(id), incarnation) => self.observer_turn(NodeId(id), incarnation),
            What::Tick(host, incarnation) => self.tick(host, incarnation),
            What::Flushed(Host::Node(id), incarnation) => self.node_flushed(NodeId(id), incarnation),
            What::Flushed(Host::Observer(id), incarnation) => self.observer_flushed(NodeId(id), incarnation),
            What::Turn(..) | What::Flushed(..) => unreachable!("applications have no event loop or disk"),
            What::Peer(from, to, envelope, parcel) => self.node_peer(from, to, envelope, parcel),
            What::ObserverPeer(to, envelope) => self.post_to_observer(to, ObserverEvent::Peer(envelope)),
            What::Gossip(to, table) => self.post_to_observer(to, ObserverEvent::LastHeard(table)),
            What::ToNode(to, incarnation, event) => {
                if self.nodes[&to].incarnation == incarnation {
                    self.post_to_node(to, *event);
                }
            }
            What::ToObserver(to, incarnation, event) => {
                if self.observers[&to].incarnation == incarnation {
                    self.post_to_observer(to, *event);
                }
            }
            What::Arrive(stream, forward, message) => self.arrive(stream, forward, message),
            What::Emptied(host) => self.set_free(host, Free::PLENTY),
            What::StreamUp(stream) => self.stream_up(stream),
            What::Close(stream) => self.break_stream(stream),
            What::Notice(notice, again) => self.notice(notice, again),
            What::Kill(id, incarnation, down) => self.kill(id, incarnation, down),
            What::Start(host) => self.start(host),
            What::Resume(host) => self.resume(host),
            What::Fault(fault) => self.strike(fault),
            What::EndCut(from, to) => self.end_cut(from, to),
            What::EndSlow(id) => self.node_mut(id).disk.slow = Duration::ZERO,
            What::ReadBack(id) => self.read_back(id),
            What::Operate => self.operate(),
            What::AcceptTime => self.accept_time(),
            What::Upkeep => self.upkeep(),
            What::Heal => self.heal(),
            What::Produce => self.produce(),
            What::Read => self.read(),
            What::AskKey => self.ask_key(),
            What::Decide => self.decide_given_up(),
            What::AskAgain(question) => self.ask_about(*question),
            What::ClientWake => self.client_wake(),
            What::LinkRefused(node) => self.client_link(node, false),
            What::Replay => self.replay(),
            What::Launch(start) => self.launch(start),
            What::AskToTake(start, partition, number) => self.ask_to_take_again(start, partition, number),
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
