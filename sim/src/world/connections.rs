//! Sessions of data nodes with observers, and the client's connections to data nodes.

use std::time::Duration;

use quorate_client::core::effect::RequestTag;
use quorate_node_core::node::NodeEvent;
use quorate_observer_core::observer::ObserverEvent;
use quorate_proto::ids::{NodeId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};

use super::observer::{host as observer_host, id_of};
use super::{Event, Message, PendingPublish, World, OBSERVERS, TOPIC};
use crate::model::network::Host;
use crate::model::stream::{Stream, StreamState};

/// Share of publishes that a shell refuses in an overloaded run, per mille.
const SHELL_REFUSAL_PER_MILLE: u64 = 80;

impl World {
    /// Writes a message to a stream. It is sent, buffered until a cut heals, or lost with the stream.
    pub(crate) fn write(&mut self, stream: u64, forward: bool, message: Message) {
        let Some(entry) = self.streams.get_mut(&stream) else { return };
        let (from, to) = if forward { (entry.dialer, entry.acceptor) } else { (entry.acceptor, entry.dialer) };
        let cut = self.net.is_cut(from, to);
        self.net.dropped_by_cut += u64::from(cut);
        if let Some(message) = entry.write(forward, cut, message) {
            self.send_on_stream(stream, forward, message, from, to);
        }
    }

    fn send_on_stream(&mut self, stream: u64, forward: bool, message: Message, from: Host, to: Host) {
        if let Some(at) = self.net.stream(&mut self.rng, self.now, from, to, 3) {
            self.at(at, Event::Arrive(stream, forward, message));
        }
    }

    pub(crate) fn arrive(&mut self, stream: u64, forward: bool, message: Message) {
        let Some(entry) = self.streams.get(&stream) else { return };
        let (a, b) = (entry.dialer, entry.acceptor);
        match (message, forward) {
            (Message::Up(message), true) => {
                let session = Ticket(stream);
                self.post_to_observer(id_of(b), ObserverEvent::Session { session, message });
            }
            (Message::Down(message), false) => {
                let (Host::Node(id), observer) = (a, id_of(b)) else { return };
                self.post_to_node(NodeId(id), NodeEvent::Session { observer, message });
            }
            (Message::Publish(message), true) => {
                let Host::Node(id) = b else { return };
                if self.plan.overloaded && self.rng.per_mille(SHELL_REFUSAL_PER_MILLE) {
                    self.refuse_at_shell(stream, message.tag, message.producer);
                    return;
                }
                let ticket = Ticket(self.fresh_id());
                let pending =
                    PendingPublish { stream, tag: message.tag, producer: message.producer, group: message.group };
                self.tickets.insert((NodeId(id), ticket), pending);
                let deadline = self.nodes[&NodeId(id)].clock.read(self.now) + message.deadline;
                self.post_to_node(NodeId(id), super::publish_event(ticket, &message, deadline));
            }
            (Message::Read(read, group), true) => {
                let Host::Node(id) = b else { return };
                let ticket = Ticket(self.fresh_id());
                self.read_tickets.insert((NodeId(id), ticket), (stream, read));
                self.post_to_node(NodeId(id), NodeEvent::ReadEndOffset { ticket, group });
            }
            (Message::Key(number, question), true) => {
                let Host::Node(id) = b else { return };
                self.on_key_request(NodeId(id), stream, number, &question);
            }
            (Message::Takeover(number, question), true) => {
                let Host::Node(id) = b else { return };
                self.on_takeover_request(NodeId(id), stream, number, *question);
            }
            (Message::TakeoverResponse(number, answer), false) => self.on_takeover_response(number, &answer),
            (Message::KeyResponse(number, result), false) => self.on_key_response(number, &result),
            (Message::ReadResponse(read, result), false) => self.on_read_response(read, *result),
            (Message::PublishResponse(tag, producer, result), false) => {
                let Host::Node(id) = b else { return };
                if a != Host::Client {
                    let fenced = result.is_err_and(|refusal| refusal.reason == Reason::ProducerFenced);
                    self.coverage.add("batches of fenced sessions refused", u64::from(fenced));
                    return;
                }
                self.client_response(NodeId(id), tag, *result, producer);
            }
            (Message::Join(message), _) => {
                let Host::Member(host) = a else { return };
                self.on_join_message(stream, (host, id_of(b)), message);
            }
            _ => unreachable!("each message type has one direction"),
        }
    }

    /// Refuses a publish because the shell's queue is full. The core never sees it, but may see the next one.
    fn refuse_at_shell(&mut self, stream: u64, tag: RequestTag, producer: u64) {
        self.coverage.count("refused by the shell");
        let (what, action) = ("this connection's queue is full", "retry later");
        let refusal = Refusal::new(Reason::Busy, what, TOPIC, action).retry_after(Duration::from_millis(20));
        self.write(stream, false, Message::PublishResponse(tag, producer, Box::new(Err(refusal))));
    }

    /// Opens a stream if both ends are running and the link is not cut.
    pub(crate) fn open_stream(&mut self, a: Host, b: Host) -> bool {
        if self.net.is_cut(a, b) || self.net.is_cut(b, a) || !self.is_up(a) || !self.is_up(b) {
            return false;
        }
        let id = self.fresh_id();
        self.streams.insert(id, Stream::new(id, a, b));
        let delay = self.rng.duration(Duration::from_micros(200), Duration::from_millis(2));
        self.after(delay, Event::StreamUp(id));
        true
    }

    fn is_up(&self, host: Host) -> bool {
        match host {
            Host::Node(id) => self.nodes[&NodeId(id)].process.is_some(),
            Host::Observer(_) => self.observers[&id_of(host)].process.is_some(),
            Host::Client | Host::Reader | Host::Member(_) => true,
        }
    }

    pub(crate) fn stream_up(&mut self, stream: u64) {
        let Some(entry) = self.streams.get(&stream) else { return };
        match (entry.dialer, entry.acceptor) {
            (Host::Node(id), b @ Host::Observer(_)) => {
                self.post_to_observer(id_of(b), ObserverEvent::SessionOpened { session: Ticket(stream) });
                self.post_to_node(NodeId(id), NodeEvent::SessionOpened(id_of(b)));
            }
            (Host::Client, Host::Node(id)) => self.client_link(NodeId(id), true),
            (Host::Reader, Host::Node(_)) => {}
            _ => unreachable!("streams go from nodes to observers and from the client to nodes"),
        }
    }

    fn close(&mut self, stream: u64) {
        let Some(entry) = self.streams.remove(&stream) else { return };
        match (entry.dialer, entry.acceptor) {
            (Host::Node(id), b @ Host::Observer(_)) => {
                self.post_to_observer(id_of(b), ObserverEvent::SessionClosed { session: Ticket(stream) });
                self.post_to_node(NodeId(id), NodeEvent::SessionLost(id_of(b)));
            }
            (Host::Client, Host::Node(id)) => self.client_link(NodeId(id), false),
            (Host::Member(host), b) => self.on_join_stream_broken(stream, (host, id_of(b))),
            _ => {}
        }
    }

    /// Resets all connections of a process that has exited.
    pub(crate) fn break_streams_of(&mut self, host: Host) {
        let ids: Vec<u64> =
            self.streams.values().filter(|s| s.dialer == host || s.acceptor == host).map(|s| s.id).collect();
        for id in ids {
            self.close(id);
        }
    }

    pub(crate) fn break_stream(&mut self, id: u64) {
        self.close(id);
    }

    /// Polls every connection: sends buffered messages, closes timed-out connections and opens missing sessions.
    pub(crate) fn poll_connections(&mut self) {
        let now = self.now;
        let ids: Vec<u64> = self.streams.keys().copied().collect();
        for id in ids {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            let (a, b) = (stream.dialer, stream.acceptor);
            let cut = self.net.is_cut(a, b) || self.net.is_cut(b, a);
            match stream.poll(now, cut) {
                StreamState::Idle => {}
                StreamState::TimedOut => self.close(id),
                StreamState::Resumed(messages) => {
                    for (forward, message) in messages {
                        let (from, to) = if forward { (a, b) } else { (b, a) };
                        self.send_on_stream(id, forward, message, from, to);
                    }
                }
            }
        }
        for node in self.data_nodes() {
            for observer in OBSERVERS {
                let (a, b) = (Host::Node(node.0), observer_host(observer));
                if !self.streams.values().any(|s| s.dialer == a && s.acceptor == b) {
                    self.open_stream(a, b);
                }
            }
        }
        for node in self.data_nodes() {
            let (a, b) = (Host::Reader, Host::Node(node.0));
            if !self.streams.values().any(|s| s.dialer == a && s.acceptor == b) {
                self.open_stream(a, b);
            }
        }
        self.push_routes();
        self.count_observer_quorum_loss();
        self.after(Duration::from_millis(100), Event::PollConnections);
    }
}
