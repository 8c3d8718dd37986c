//! Workload: consumer groups whose members run the SDK's production core (protocol G1 to G7).
//!
//! - `member`: a member's process, which stands in for the SDK's shell. `application`: what it does with deliveries.
//! - `join_streams`: its streams to the observers. `calls`: its requests to the data nodes, and how nodes serve them.
//! - `actions`: the faults of members, and the operator. `checks`: passes the cluster's state to the checkers.

mod actions;
mod application;
mod calls;
mod checks;
mod join_streams;
mod member;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::core::group::Response;
use quorate_proto::ids::{LogIndex, NodeId, Offset, RaftGroupId};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;

pub(crate) use join_streams::JoinMessage;

use self::calls::{Call, Caller, NodeCalls};
use self::member::MemberHost;
use crate::hosts::MEMBER_HOSTS;
use crate::plan::GroupAction;
use crate::time::HostClock;
use crate::world::{Event, World};

/// A scheduled event of this workload. Members are identified by the number of their host.
#[derive(Debug)]
pub(crate) enum ConsumerEvent {
    Start(u64),
    Wake(u64),
    Action(GroupAction),
    /// A request arrives at a data node.
    Request(NodeId, Box<Call>),
    /// A response arrives at a member.
    Response(Caller, Box<Result<Response, Refusal>>),
    /// The operator executes a reset that has been previewed.
    ExecuteReset(Box<v1::ResetGroupRequest>),
}

/// The state of the workload. It is empty in a run without consumers.
#[derive(Debug, Default)]
pub(crate) struct GroupWorkload {
    hosts: BTreeMap<u64, MemberHost>,
    at_nodes: NodeCalls,
    /// Most members of the second group join as Kafka coordinators, and so exclude each other (protocol G7).
    has_kafka_coordinators: bool,
    /// The applied index at which the checkers last inspected each replica.
    checked: BTreeMap<(NodeId, RaftGroupId), LogIndex>,
    /// Each partition's high watermark when the producer stopped. The groups must consume that much.
    due: BTreeMap<RaftGroupId, Offset>,
}

impl World {
    /// Schedules the members and the plan's actions.
    pub(crate) fn set_up_consumers(&mut self) {
        let Some(plan) = self.plan.consumers.clone() else { return };
        self.consumers.has_kafka_coordinators = self.rng.per_mille(300);
        for (host, group) in MEMBER_HOSTS {
            let drift = self.plan.drift_ppm * *self.rng.pick(&[-1, 0, 1]);
            let clock = HostClock::new(self.rng.between(1_000_000_000_000, 9_000_000_000_000), drift);
            self.consumers.hosts.insert(host, MemberHost::new(group.parse().expect("a valid name"), clock));
            let delay = self.rng.duration(Duration::from_millis(1_200), Duration::from_millis(3_000));
            self.after(delay, Event::Consumer(ConsumerEvent::Start(host)));
        }
        for (at, action) in plan.actions {
            self.at(at, Event::Consumer(ConsumerEvent::Action(action)));
        }
    }

    pub(crate) fn on_consumer_event(&mut self, event: ConsumerEvent) {
        match event {
            ConsumerEvent::Start(host) => self.start_member(host),
            ConsumerEvent::Wake(host) => self.wake_member(host),
            ConsumerEvent::Action(action) => self.on_group_action(action),
            ConsumerEvent::Request(node, call) => self.serve_call(node, *call),
            ConsumerEvent::Response(caller, response) => self.on_call_response(caller, *response),
            ConsumerEvent::ExecuteReset(request) => self.execute_reset(*request),
        }
    }
}
