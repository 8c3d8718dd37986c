//! Injects the faults of the plan, and heals them.

use std::time::Duration;

use quorate_node_core::node::NodeEvent;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_observer_core::observer::ObserverEvent;
use quorate_proto::ids::{Incarnation, NodeId, PartitionNo};

use crate::checker::liveness::slow_links;
use crate::hosts::MEMBER_HOSTS;
use crate::model::data_node::DataNode;
use crate::model::disk::FreeSpace;
use crate::model::network::{Host, Impairment, LinkConditions};
use crate::plan::{Fault, Target};
use crate::world::observer::{host as observer_host, id_of};
use crate::world::{Event, World, NODES, OBSERVERS, TOPIC};

impl World {
    pub(super) fn resolve_target(&self, target: Target) -> Host {
        let leader = || {
            let serving = self.groups.first().and_then(|group| self.checkers.serving.holder(self.now, *group));
            serving.unwrap_or(NODES[0])
        };
        let follower = |which: usize| {
            let leader = leader();
            let mut others: Vec<NodeId> = self.data_nodes().iter().copied().filter(|node| *node != leader).collect();
            if others.len() > 2 {
                // A spare node is not a follower.
                let hosts = |node: &NodeId| self.groups.first().is_some_and(|g| self.hosted.contains_key(&(*node, *g)));
                others.sort_by_key(|node| !hosts(node));
            }
            Host::Node(others[which].0)
        };
        match target {
            Target::Host(Host::Observer(number)) => observer_host(OBSERVERS[(number as usize - 1) % OBSERVERS.len()]),
            Target::Host(host) => host,
            Target::Leader => Host::Node(leader().0),
            Target::FirstFollower => follower(0),
            Target::SecondFollower => follower(1),
            Target::Idle => {
                let leads =
                    |node| self.groups.iter().any(|group| self.checkers.serving.holder(self.now, *group) == Some(node));
                NODES.into_iter().find(|node| !leads(*node)).map_or(follower(0), |node| Host::Node(node.0))
            }
            Target::ObserverLeader => {
                let leading = |process: &crate::model::observer_node::Process| process.core.is_leading();
                let found = self.observers.values().find(|o| o.process.as_ref().is_some_and(leading));
                observer_host(found.map_or(OBSERVERS[0], |observer| observer.id))
            }
        }
    }

    pub(crate) fn inject(&mut self, fault: Fault) {
        self.log(format_args!("FAULT {fault:?}"));
        if self.fault_began.is_none() {
            self.fault_began = Some(self.now);
            self.client.pauses.clear();
        }
        self.net.conditions = self.plan.conditions;
        self.coverage.count("faults");
        match fault {
            Fault::Crash { target, down, notice } => match self.resolve_target(target) {
                Host::Node(id) => self.crash(NodeId(id), notice, down),
                host @ Host::Observer(_) => {
                    self.observer_crash(id_of(host));
                    self.after(down, Event::Start(host));
                }
                Host::Client | Host::Reader | Host::Member(_) => {}
            },
            Fault::PowerCut { down } => self.cut_power(down),
            Fault::Terminate { target, down } => self.on_node(target, |world, id| world.node_stop(id, down)),
            Fault::Pause { target, duration, mid_iteration: true } => {
                self.on_node(target, |world, id| world.node_mut(id).pause_in_iteration = Some(duration));
                self.coverage.count("effective faults");
            }
            Fault::Pause { target, duration, mid_iteration: false } => self.pause(target, duration),
            Fault::PauseCandidate { duration } => self.pause_candidate = Some(duration),
            Fault::Cut { from, to, duration } => {
                let (from, to) = (self.resolve_target(from), self.resolve_target(to));
                self.cut(from, to, duration);
            }
            Fault::CutObservers { target, duration } => self.cut_from_observers(target, duration),
            Fault::Isolate { target, duration } => self.isolate(target, duration),
            Fault::OneWay { target, inbound, peers_only } => self.one_way(target, inbound, peers_only),
            Fault::SlowLinks { target, impairment } => self.impair(target, impairment),
            Fault::FlushError { target } => self.on_node(target, Self::fail_next_flush),
            Fault::SlowDisk { target, extra, duration } => {
                self.on_node(target, |world, id| world.slow_disk(id, extra, duration))
            }
            Fault::Stall { target, duration } => {
                self.on_node(target, |world, id| world.node_mut(id).disk.hang = duration)
            }
            Fault::ObserverDataLoss { target, down, entries } => self.lose_observer_data(target, down, entries),
            Fault::FillDisk { target, full, duration } => {
                self.fill_disk(target, if full { FreeSpace::FULL } else { FreeSpace::LOW }, duration)
            }
            Fault::LoseTail { target, down, entries } => self.on_node(target, |world, id| {
                world.exit(id, true, down);
                world.lose_tail(id, entries);
            }),
            Fault::SnapshotDisk { target } => self.on_node(target, |world, id| world.node_mut(id).snapshot_disk()),
            Fault::RollBackDisk { down } => self.roll_back_disk(down),
            Fault::WallStep { target, seconds } => {
                let id = id_of(self.resolve_target(target));
                self.coverage.count("wall clock steps");
                self.observer_mut(id).wall_error += seconds * 1_000_000;
            }
            Fault::SetClocks { seconds, correct: right } => self.set_clocks(seconds, right),
            Fault::AcceptTime => self.accept_time(),
            Fault::Suspend { duration } => self.suspend_all(duration),
            Fault::ForgedNotice { target } => self.on_node(target, Self::forged_notice),
            Fault::Handoff { to } => self.request_handoff(to.to_string()),
            Fault::Drain { target, drain: draining } => self.on_node(target, |world, id| {
                world.coverage.count("drains");
                world.send_admin_request(&AdminRequest::Drain { node: id.0.to_string(), draining });
            }),
            Fault::Wipe { target, down } => self.on_node(target, |world, id| world.replace_disk(id, down)),
            Fault::Replace { target } => self.on_node(target, Self::request_replacement),
            Fault::Move { from, to } => {
                if let (Host::Node(from), Host::Node(to)) = (self.resolve_target(from), self.resolve_target(to)) {
                    self.request_move(NodeId(from), NodeId(to));
                }
            }
            Fault::Scale(operation) => self.scale(operation),
            Fault::LoseHost { target } => self.on_node(target, Self::lose_host),
            Fault::Corrupt { target, site: place, detect_after: found } => {
                self.on_node(target, |world, id| world.corrupt(id, place, found))
            }
            Fault::LoseObservers { down } => self.lose_observers(down),
            Fault::ObserversReachOnly { target, duration } => {
                self.on_node(target, |world, id| world.limit_observers_to(id, duration))
            }
            Fault::LoseMajority { target } => self.on_node(target, Self::lose_majority),
            Fault::LoseAllButOne { down, empty } => self.lose_all_but_one(down, empty),
            Fault::FailInJointConsensus { duration, by } => self.joint_failure = Some((duration, by)),
            Fault::KillApplication { down } => self.kill_application(down),
            Fault::Burst { records } => self.send(records),
            Fault::ObjectStore { fault, duration } => {
                self.coverage.count("effective faults");
                self.store.fail(fault, self.now + duration);
            }
            Fault::DeleteTopic => self.delete_topic(),
            Fault::CloneDisk { target } => self.on_node(target, Self::clone_disk),
        }
    }

    /// Sets a host's free disk space. The real shell measures it about once a second; here the core sees it
    /// immediately.
    pub(crate) fn set_free_space(&mut self, host: Host, free: FreeSpace) {
        match host {
            Host::Node(id) => {
                self.node_mut(NodeId(id)).disk.free = free;
                self.post_to_node(NodeId(id), NodeEvent::DiskSpaceMeasured(free.measured()));
            }
            Host::Observer(_) => {
                self.observer_mut(id_of(host)).disk.free = free;
                self.post_to_observer(id_of(host), ObserverEvent::DiskSpaceMeasured(free.measured()));
            }
            Host::Client | Host::Reader | Host::Member(_) => {}
        }
    }

    fn cut_power(&mut self, down: Duration) {
        self.coverage.count("power cuts");
        for id in self.data_nodes().iter().copied() {
            let down = self.rng.duration(Duration::from_millis(50), down);
            self.node_mut(id).torn = false;
            // The supervisors die too, so there are no exit notices.
            self.crash(id, false, down);
            let node = self.node_mut(id);
            node.boots += 1;
            // After a reboot, a torn write is indistinguishable from a flushed write that was lost (B2).
            if node.torn {
                node.suspect = true;
                self.coverage.count("logs torn by a power loss");
            }
        }
    }

    fn cut_from_observers(&mut self, target: Target, duration: Option<Duration>) {
        let host = self.resolve_target(target);
        for observer in OBSERVERS.map(observer_host) {
            self.cut(host, observer, duration);
            self.cut(observer, host, duration);
        }
    }

    fn fail_next_flush(&mut self, id: NodeId) {
        // Two suspect logs could need an operator (B2), which these runs do not have.
        if !self.nodes.values().any(|node| node.suspect || node.disk.fail_next) {
            self.node_mut(id).disk.fail_next = true;
        }
    }

    fn slow_disk(&mut self, id: NodeId, extra: Duration, duration: Duration) {
        self.node_mut(id).disk.extra_latency = extra;
        self.coverage.count("effective faults");
        self.after(duration, Event::EndSlow(id));
    }

    fn lose_observer_data(&mut self, target: Target, down: Duration, entries: Option<u64>) {
        let host = self.resolve_target(target);
        // A second observer with data loss could need an operator (M5), which these runs do not have.
        let others = self.observers.values().filter(|other| other.id != id_of(host));
        if others.clone().all(|other| other.is_trusted() && other.rejoined) {
            let what = if entries.is_some() { "observers' tails lost" } else { "observers' disks wiped" };
            self.coverage.count(what);
            self.observer_crash(id_of(host));
            self.observer_mut(id_of(host)).lose_data(entries);
            self.observer_mut(id_of(host)).rejoined = false;
            self.after(down, Event::Start(host));
        }
    }

    fn fill_disk(&mut self, target: Target, free: FreeSpace, duration: Duration) {
        let host = self.resolve_target(target);
        self.coverage.count("disks filled");
        self.coverage.count("effective faults");
        self.set_free_space(host, free);
        self.after(duration, Event::FreeDisk(host));
    }

    fn request_handoff(&mut self, to: String) {
        self.coverage.count("handoffs requested");
        // A leader change counts as a fault.
        self.coverage.count("effective faults");
        let partition = PartitionNo(0);
        self.send_admin_request(&AdminRequest::Handoff { topic: TOPIC.into(), partition, to, pin: false });
    }

    fn replace_disk(&mut self, id: NodeId, down: Duration) {
        // A second lost or suspect disk would leave no majority and need an operator (B2).
        let unhealthy = |node: &DataNode| node.suspect || node.disk.fail_next || node.lost;
        if !self.has_lost_members() && !self.nodes.values().any(unhealthy) {
            self.exit(id, true, down);
            self.wipe(id);
        }
    }

    fn request_replacement(&mut self, id: NodeId) {
        self.coverage.count("replacements requested");
        // A replica replacement counts as a fault.
        self.coverage.count("effective faults");
        let topic = TOPIC.to_owned();
        let partition = PartitionNo(0);
        let node = id.0.to_string();
        self.send_admin_request(&AdminRequest::ReplaceReplica { topic, partition, from: node.clone(), to: node });
    }

    fn on_node(&mut self, target: Target, act: impl FnOnce(&mut Self, NodeId)) {
        if let Host::Node(id) = self.resolve_target(target) {
            act(self, NodeId(id));
        }
    }

    fn crash(&mut self, id: NodeId, notice: bool, down: Duration) {
        if self.nodes[&id].process.is_some() {
            self.coverage.count("effective faults");
        }
        self.exit(id, notice, down);
    }

    /// Sends SIGKILL to a process that has not finished shutting down.
    pub(crate) fn kill(&mut self, id: NodeId, incarnation: Incarnation, down: Duration) {
        if self.nodes[&id].incarnation == incarnation {
            self.exit(id, true, down);
        }
    }

    fn pause(&mut self, target: Target, duration: Duration) {
        match self.resolve_target(target) {
            Host::Node(id) => self.pause_node(NodeId(id), duration),
            host @ Host::Observer(_) => {
                let until = self.now + duration;
                self.observer_mut(id_of(host)).paused_until = Some(until);
                self.coverage.count("observer pauses");
                self.coverage.count("effective faults");
                self.at(until, Event::Resume(host));
            }
            Host::Client | Host::Reader | Host::Member(_) => {}
        }
    }

    pub(crate) fn pause_node(&mut self, id: NodeId, duration: Duration) {
        let until = self.now + duration;
        if self.nodes[&id].process.is_none() {
            return;
        }
        let now = self.now;
        let node = self.node_mut(id);
        node.mark_stopped(now);
        node.paused_until = Some(until);
        self.coverage.count("pauses");
        self.coverage.count("effective faults");
        self.at(until, Event::Resume(Host::Node(id.0)));
    }

    pub(crate) fn resume(&mut self, host: Host) {
        self.log(format_args!("{host} resumes"));
        match host {
            Host::Node(id) => self.post_to_node(NodeId(id), NodeEvent::Tick),
            Host::Observer(_) => self.observer_tick(id_of(host)),
            Host::Client | Host::Reader | Host::Member(_) => {}
        }
    }

    pub(crate) fn cut(&mut self, from: Host, to: Host, duration: Option<Duration>) {
        if from == to {
            return;
        }
        self.net.cut(from, to);
        if let Some(duration) = duration {
            self.after(duration, Event::EndCut(from, to));
        }
    }

    pub(crate) fn end_cut(&mut self, from: Host, to: Host) {
        self.net.heal(from, to);
    }

    pub(crate) fn isolate(&mut self, target: Target, duration: Duration) {
        let host = self.resolve_target(target);
        for other in all_hosts(self.data_nodes()) {
            self.cut(host, other, Some(duration));
            self.cut(other, host, Some(duration));
        }
    }

    fn impair(&mut self, target: Option<Target>, impairment: Impairment) {
        self.coverage.count("effective faults");
        let nodes = NODES.map(|node| Host::Node(node.0));
        let victims = target.map_or(nodes.to_vec(), |target| vec![self.resolve_target(target)]);
        let observers = OBSERVERS.map(observer_host).into_iter().filter(|_| target.is_some());
        for other in nodes.into_iter().chain(observers) {
            for victim in &victims {
                self.net.impair(*victim, other, impairment);
                self.net.impair(other, *victim, impairment);
            }
        }
        if let (Some(Target::Leader), [Host::Node(id)]) = (target, &victims[..]) {
            self.slow_leader = Some(NodeId(*id));
            // An operator tries to move the leader back, which must be refused.
            self.after(slow_links::BOUND, Event::Fault(Fault::Handoff { to: *id }));
        }
    }

    fn one_way(&mut self, target: Target, inbound: bool, peers_only: bool) {
        let host = self.resolve_target(target);
        for other in all_hosts(self.data_nodes()).filter(|other| !peers_only || matches!(other, Host::Node(_))) {
            let (from, to) = if inbound { (other, host) } else { (host, other) };
            self.cut(from, to, None);
        }
    }

    pub(crate) fn start(&mut self, host: Host) {
        match host {
            Host::Node(id) => self.node_start(NodeId(id)),
            Host::Observer(_) => self.observer_start(id_of(host)),
            Host::Client | Host::Reader | Host::Member(_) => {}
        }
    }

    /// Heals all faults.
    pub(crate) fn heal(&mut self) {
        self.log(format_args!("HEAL"));
        self.healed = Some(self.now);
        self.net.heal_all();
        self.store.heal();
        self.net.conditions = LinkConditions::HEALTHY;
        self.pause_candidate = None;
        self.joint_failure = None;
        let now = self.now;
        for id in self.data_nodes().iter().copied() {
            let node = self.node_mut(id);
            node.disk.extra_latency = Duration::ZERO;
            node.disk.hang = Duration::ZERO;
            node.disk.fail_next = false;
            node.disk.free = FreeSpace::PLENTY;
            node.pause_in_iteration = None;
            if let Some(until) = node.paused_until {
                // Keep the resume time, which the handoff timeout check uses.
                node.paused_until = Some(until.min(now));
                self.resume(Host::Node(id.0));
            }
            self.node_start(id);
            self.set_free_space(Host::Node(id.0), FreeSpace::PLENTY);
            self.scrub(id);
        }
        for id in OBSERVERS {
            if self.observer_mut(id).paused_until.take().is_some() {
                self.resume(observer_host(id));
            }
            self.observer_start(id);
            self.set_free_space(observer_host(id), FreeSpace::PLENTY);
        }
    }
}

fn all_hosts(nodes: &'static [NodeId]) -> impl Iterator<Item = Host> {
    let nodes = nodes.iter().map(|node| Host::Node(node.0));
    let members = MEMBER_HOSTS.map(|(number, _)| Host::Member(number));
    nodes.chain(OBSERVERS.map(observer_host)).chain([Host::Client, Host::Reader]).chain(members)
}
