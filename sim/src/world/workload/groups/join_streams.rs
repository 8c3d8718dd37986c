//! The members' `Groups.Join` streams (protocol G5).

use std::time::Duration;

use quorate_client::core::group::StreamId;
use quorate_observer_core::observer::{GroupEvent, GroupEventKind, ObserverEvent};
use quorate_proto::ids::{GroupEpoch, NodeId, PartitionNo, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, join_response::Kind};

use super::{Input, Member};
use crate::model::network::Host;
use crate::model::stream::{Stream, KEEP_ALIVE};
use crate::plan::Exit;
use crate::world::observer::host as observer_host;
use crate::world::payload::JoinMessage;
use crate::world::{Event, Message, World};

/// The time until a connection attempt to an observer that is down is refused.
const REFUSAL_DELAY: Duration = Duration::from_millis(1);

impl World {
    pub(super) fn open_join_stream(&mut self, member: &mut Member, stream: StreamId, observer: NodeId) {
        let id = self.fresh_id();
        member.streams.insert(stream, id);
        self.streams.insert(id, Stream::new(id, Host::Member(member.host), observer_host(observer)));
        self.log(format_args!("member-{} opens stream {id} to observer-{}", member.host, observer.0));
        if self.observers[&observer].process.is_some() {
            self.write(id, true, Message::Join(JoinMessage::Open));
        } else {
            self.after(REFUSAL_DELAY, Event::Close(id));
        }
    }

    pub(super) fn send_heartbeat(&mut self, member: &Member, stream: StreamId, heartbeat: v1::MemberHeartbeat) {
        if let Some(id) = member.streams.get(&stream) {
            self.write(*id, true, Message::Join(JoinMessage::Heartbeat(Box::new(heartbeat))));
        }
    }

    /// Ends a stream from the member's side.
    pub(super) fn close_join_stream(&mut self, id: u64, exit: Exit) {
        match exit {
            Exit::HostLost => self.after(KEEP_ALIVE, Event::Close(id)),
            Exit::Close | Exit::Drop | Exit::Kill => self.write(id, true, Message::Join(JoinMessage::Close)),
        }
    }

    pub(crate) fn on_join_message(&mut self, id: u64, (host, observer): (u64, NodeId), message: JoinMessage) {
        let stream = Ticket(id);
        let event = match message {
            JoinMessage::Open => ObserverEvent::MemberStreamOpened { stream, principal: "consumer@sim".to_owned() },
            JoinMessage::Heartbeat(heartbeat) => ObserverEvent::MemberHeartbeat { stream, heartbeat },
            JoinMessage::Close => {
                self.log(format_args!("observer-{} sees the end of stream {id} of member-{host}", observer.0));
                self.streams.remove(&id);
                ObserverEvent::MemberStreamClosed { stream, timed_out: false }
            }
            JoinMessage::Response(response) => {
                return match response.kind.expect("the core sets it") {
                    Kind::Assignment(assignment) => self.on_join_response(host, id, Ok(assignment)),
                    Kind::Error(error) => self.on_join_response(host, id, Err(error.into())),
                };
            }
        };
        self.post_to_observer(observer, event);
    }

    /// The connection has timed out, or the observer has exited.
    pub(crate) fn on_join_stream_broken(&mut self, id: u64, (host, observer): (u64, NodeId)) {
        self.post_to_observer(observer, ObserverEvent::MemberStreamClosed { stream: Ticket(id), timed_out: true });
        self.on_join_response(host, id, Err(Refusal::new(Reason::Unreachable, "the connection broke", "sim", "retry")));
    }

    fn on_join_response(&mut self, host: u64, id: u64, response: Result<v1::MemberAssignment, Refusal>) {
        let mut streams = self.consumers.hosts[&host].process.iter().flat_map(|member| &member.streams);
        let Some((&stream, _)) = streams.find(|(_, known)| **known == id) else { return };
        if let Err(refusal) = &response {
            self.log(format_args!("member-{host} loses stream {id}: {}", refusal.message));
        }
        self.post_to_member(host, Input::Stream(stream, response));
    }

    /// Forwards the core's response, and checks the grants in it.
    pub(crate) fn send_join_response(&mut self, Ticket(id): Ticket, response: Box<v1::JoinResponse>) {
        let mut members = self.consumers.hosts.values().filter_map(|host| host.process.as_ref());
        let member = members.find(|member| member.streams.values().any(|known| *known == id));
        if let (Some(member), Some(Kind::Assignment(assignment))) = (member, &response.kind) {
            let result = assignment.grants.iter().try_for_each(|grant| {
                let cursor = member.cursor(PartitionNo(grant.partition));
                self.checkers.groups.ownership.on_sent(self.now, &cursor, GroupEpoch(grant.epoch), member.id)
            });
            self.check(result);
        }
        self.write(id, false, Message::Join(JoinMessage::Response(response)));
    }

    pub(crate) fn on_group_event(&mut self, observer: NodeId, GroupEvent { member, kind, .. }: &GroupEvent) {
        self.log(format_args!("observer-{}: {member} {kind:?}", observer.0));
        match kind {
            GroupEventKind::Joined => self.coverage.count("members joined"),
            GroupEventKind::Removed(cause) => self.coverage.count(format!("members removed: {}", cause.name())),
            GroupEventKind::RevokeTimedOut(_) => self.coverage.count("revoke timeouts"),
        }
    }
}
