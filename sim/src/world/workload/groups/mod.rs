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

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_proto::ids::{GroupEpoch, LogIndex, MemberId, NodeId, Offset, PartitionNo, RaftGroupId};

pub(crate) use crate::world::payload::JoinMessage;

use std::sync::Arc;

use quorate_client::core::group::{GroupCore, Response, StreamId};
use quorate_client::core::routes::TopicRoutes;
use quorate_proto::groups::GroupName;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;

use self::calls::NodeCalls;
use self::member::MemberHost;
use crate::checker::groups::Cursor;
use crate::hosts::MEMBER_HOSTS;
use crate::plan::Exit;
use crate::time::{HostClock, Instant};
use crate::world::payload::{Caller, ConsumerEvent};
use crate::world::{Event, World, OBSERVERS};
use application::Application;
use calls::Calls;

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

/// A message that a member has received.
#[derive(Debug)]
enum Input {
    Stream(StreamId, Result<v1::MemberAssignment, Refusal>),
    Response(Caller, Result<Response, Refusal>),
}

/// A member's latest claim of a partition.
#[derive(Clone, Copy, Debug, Default)]
struct Claim {
    pub epoch: GroupEpoch,
    /// The group has an offset, as far as the member knows.
    pub has_offset: bool,
    /// The number of committed seeks.
    pub seeks: u64,
}

/// A running member.
#[derive(Debug)]
struct Member {
    pub host: u64,
    pub id: MemberId,
    pub group: GroupName,
    pub topic: Arc<TopicRoutes>,
    is_kafka_coordinator: bool,
    pub core: GroupCore,
    pub application: Application,
    pub calls: Calls,
    /// The simulator's ID of each open `Join` stream.
    pub streams: BTreeMap<StreamId, u64>,
    pub claims: BTreeMap<PartitionNo, Claim>,
    pub paused_until: Instant,
    /// Set when the process must end.
    pub exit: Option<Exit>,
    mailbox: VecDeque<Input>,
    observer_leader: Option<NodeId>,
    wake_at: Instant,
}

impl Member {
    pub fn cursor(&self, partition: PartitionNo) -> Cursor {
        Cursor { partition: self.topic.partitions[&partition].group, group: self.group.clone() }
    }

    pub fn claim(&mut self, partition: PartitionNo) -> &mut Claim {
        self.claims.entry(partition).or_default()
    }

    fn set_observer_leader(&mut self, leader: Option<NodeId>) {
        self.observer_leader = leader;
        let address = |id: NodeId| id.0.to_string();
        self.core.on_observers(&leader.map(address).unwrap_or_default(), &OBSERVERS.map(address));
    }
}
