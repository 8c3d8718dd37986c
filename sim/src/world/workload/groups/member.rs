//! A member's process: it feeds the SDK's group core, and executes its effects.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::core::group::{Effect, GroupConfig, GroupCore, GroupEvent};
use quorate_client::core::start_at::StartAt;
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{ClusterId, MemberId, NodeId};
use quorate_proto::time::BootTime;

use super::application::{Application, MAX_DELIVERIES};
use super::calls::Calls;
use super::{Input, Member};
use crate::hosts::CONSUMER_GROUPS;
use crate::plan::Exit;
use crate::time::{HostClock, Instant};
use crate::world::payload::ConsumerEvent;
use crate::world::{Event, World};

/// The shortest time from a member's end to the start of the next one.
const RESTART_DELAY: Duration = Duration::from_millis(50);
const NEVER: Instant = Instant(u64::MAX);

/// A host on which one member runs at a time.
#[derive(Debug)]
pub(super) struct MemberHost {
    pub group: GroupName,
    pub clock: HostClock,
    /// `None` while it is down, and while [`World::run_member`] has it.
    pub process: Option<Member>,
    /// No member starts before this time.
    pub down_until: Instant,
    /// The host is paused or cut off until this time.
    pub absent_until: Instant,
}

impl MemberHost {
    pub fn new(group: GroupName, clock: HostClock) -> Self {
        Self { group, clock, process: None, down_until: Instant::default(), absent_until: Instant::default() }
    }
}

impl World {
    pub(super) fn member_host(&mut self, host: u64) -> &mut MemberHost {
        self.consumers.hosts.get_mut(&host).expect("member hosts are fixed")
    }

    pub(super) fn member_clock(&self, member: &Member) -> BootTime {
        self.consumers.hosts[&member.host].clock.read(self.now)
    }

    pub(super) fn start_member(&mut self, host: u64) {
        let MemberHost { group, process, down_until, absent_until, .. } = &self.consumers.hosts[&host];
        if process.is_some() || self.now < *down_until {
            return;
        }
        let (group, absent_until) = (group.clone(), *absent_until);
        let Some((_, topic)) = self.newest_routes.clone() else {
            return self.after(RESTART_DELAY, Event::Consumer(ConsumerEvent::Start(host)));
        };
        let config = GroupConfig {
            member_name: format!("member-{host}"),
            start_at: Some(StartAt::Earliest),
            on_out_of_range: Some(StartAt::Earliest),
            max_deliveries: MAX_DELIVERIES,
            max_processing: Duration::from_millis(500),
            max_unacked: *self.rng.pick(&[4, 16, 64]),
            revoke_timeout: Duration::from_millis(self.rng.between(300, 2_500)),
            retry_initial: Duration::from_millis(20),
            retry_max: Duration::from_millis(100),
            ..GroupConfig::default()
        };
        let id = MemberId(self.rng.next_u128());
        let mut core = GroupCore::new(config, group.clone(), Arc::clone(&topic), ClusterId(7), id, self.rng.next_u64());
        let application = Application::new(&mut core, self.rng.per_mille(400));
        let may_coordinate = self.consumers.has_kafka_coordinators && group.as_str() == CONSUMER_GROUPS[1];
        let mut member = Member {
            is_kafka_coordinator: may_coordinate && self.rng.per_mille(700),
            host,
            id,
            group,
            topic,
            core,
            application,
            calls: Calls::default(),
            streams: BTreeMap::new(),
            claims: BTreeMap::new(),
            paused_until: Instant::default(),
            exit: None,
            mailbox: VecDeque::new(),
            observer_leader: None,
            wake_at: NEVER,
        };
        member.set_observer_leader(None);
        self.log(format_args!("member-{host} starts as {id}"));
        self.checkers.groups.stability.on_absent(id, absent_until);
        self.member_host(host).process = Some(member);
        self.run_member(host);
    }

    pub(super) fn post_to_member(&mut self, host: u64, input: Input) {
        if let Some(member) = &mut self.member_host(host).process {
            member.mailbox.push_back(input);
            self.run_member(host);
        }
    }

    /// Handles a timer. One that has been moved to an earlier time fires only once.
    pub(super) fn wake_member(&mut self, host: u64) {
        let now = self.now;
        if let Some(member) = self.member_host(host).process.as_mut().filter(|member| member.wake_at <= now) {
            member.wake_at = NEVER;
            self.run_member(host);
        }
    }

    /// Lets the member do everything that is due, and sets its timer.
    pub(super) fn run_member(&mut self, host: u64) {
        let Some(mut member) = self.member_host(host).process.take() else { return };
        let mut due = member.paused_until;
        if due <= self.now {
            // After a pause, the application may run before the member reads that it has lost its partitions.
            if !member.mailbox.is_empty() && self.rng.per_mille(500) {
                self.step_member(&mut member);
            }
            self.read_mailbox(&mut member);
            while self.step_member(&mut member) {}
            let core = self.consumers.hosts[&host].clock.when(member.core.deadline(), self.now);
            let others = [member.application.deadline(), member.calls.deadline()];
            due = others.into_iter().flatten().fold(core, Instant::min).max(self.now + Duration::from_micros(10));
        }
        if let Some(exit) = member.exit {
            return self.end_member(&member, exit);
        }
        if due < member.wake_at {
            member.wake_at = due;
            self.at(due, Event::Consumer(ConsumerEvent::Wake(host)));
        }
        self.member_host(host).process = Some(member);
    }

    fn read_mailbox(&mut self, member: &mut Member) {
        let leader = self.observer_leader();
        if leader != member.observer_leader {
            member.set_observer_leader(leader);
        }
        while let Some(input) = member.mailbox.pop_front() {
            match input {
                Input::Stream(stream, response) => member.core.on_stream(self.member_clock(member), stream, response),
                Input::Response(caller, response) => self.complete_call(member, caller, response),
            }
        }
    }

    /// Runs the application and the core once. Returns true if there may be more to do.
    fn step_member(&mut self, member: &mut Member) -> bool {
        self.run_application(member);
        if member.exit.is_some() {
            return false;
        }
        let effects = member.core.poll(self.member_clock(member));
        let is_busy = !effects.is_empty();
        for effect in effects {
            self.member_effect(member, effect);
        }
        self.send_due_calls(member);
        is_busy
    }

    fn member_effect(&mut self, member: &mut Member, effect: Effect) {
        match effect {
            Effect::OpenStream { stream, address, mut heartbeat } => {
                if let Some(identity) = heartbeat.identity.as_mut().filter(|_| member.is_kafka_coordinator) {
                    identity.kafka_coordinator = member.host;
                }
                self.open_join_stream(member, stream, NodeId(address.parse().expect("an address is a node ID")));
                self.send_heartbeat(member, stream, heartbeat);
            }
            Effect::Heartbeat(stream, heartbeat) => self.send_heartbeat(member, stream, heartbeat),
            Effect::CloseStream(stream) => {
                member.streams.remove(&stream).into_iter().for_each(|id| self.close_join_stream(id, Exit::Close));
            }
            Effect::Request(id, request) => self.start_call(member, id, request),
            Effect::Cancel(id) => member.calls.cancel(id),
            Effect::Event(event) => {
                self.log(format_args!("member-{} {event:?}", member.host));
                match event {
                    GroupEvent::Revoked { .. } => self.coverage.count("partitions revoked"),
                    GroupEvent::Lost { .. } => self.coverage.count("partitions lost"),
                    GroupEvent::Skipped { .. } => self.coverage.count("unconsumed records skipped"),
                    _ => {}
                }
            }
            Effect::Settled(..) | Effect::Joined => {}
            Effect::Closed(_) => {
                self.coverage.count("members closed");
                // The application still gets the error that has ended the member.
                self.run_application(member);
                member.exit = Some(Exit::Close);
            }
        }
    }

    /// Ends the process. Its requests may still arrive.
    pub(super) fn end_member(&mut self, member: &Member, exit: Exit) {
        self.log(format_args!("member-{} is down", member.host));
        self.checkers.groups.stability.on_absent(member.id, NEVER);
        member.streams.values().for_each(|id| self.close_join_stream(*id, exit));
        let restart = self.consumers.hosts[&member.host].down_until.max(self.now + RESTART_DELAY);
        self.at(restart, Event::Consumer(ConsumerEvent::Start(member.host)));
    }

    /// The observer that leads in the highest term.
    pub(super) fn observer_leader(&self) -> Option<NodeId> {
        let cores = self.observers.iter().filter_map(|(id, observer)| Some((*id, &observer.process.as_ref()?.core)));
        cores.filter(|(_, core)| core.is_leading()).max_by_key(|(_, core)| core.term()).map(|(id, _)| id)
    }
}
