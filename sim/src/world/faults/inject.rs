//! Injects the faults of the plan, and heals them.

use std::time::Duration;

use quorate_consensus::node::NodeEvent;
use quorate_consensus::observer::event::AdminRequest;
use quorate_consensus::observer::ObserverEvent;
use quorate_consensus::policy::Policy;
use quorate_proto::ids::{Incarnation, NodeId, PartitionNo};

use crate::checker::liveness::slow_links;
use crate::model::data_node::DataNode;
use crate::model::disk::Free;
use crate::model::network::{Host, Impairment, Weather};
use crate::plan::{Fault, Target};
use crate::world::observer::{host as observer_host, id_of};
use crate::world::{What, World, NODES, OBSERVERS, TOPIC};

impl<P: Policy> World<P> {
    fn resolve(&self, target: Target) -> Host {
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
                let leading = |process: &crate::model::observer_node::Process<P>| process.core.is_leading();
                let found = self.observers.values().find(|o| o.process.as_ref().is_some_and(leading));
                observer_host(found.map_or(OBSERVERS[0], |observer| observer.id))
            }
        }
    }

    pub(crate) fn strike(&mut self, fault: Fault) {
        self.say(format_args!("FAULT {fault:?}"));
        if self.fault_began.is_none() {
            self.fault_began = Some(self.now);
            self.client.pauses.clear();
        }
        self.net.weather = self.plan.weather;
        self.coverage.count("faults");
        match fault {
            Fault::Crash { target, down, notice } => match self.resolve(target) {
                Host::Node(id) => self.crash(NodeId(id), notice, down),
                host @ Host::Observer(_) => {
                    self.observer_crash(id_of(host));
                    self.after(down, What::Start(host));
                }
                Host::Client | Host::Reader => {}
            },
            Fault::PowerCut { down } => {
                self.coverage.count("power cuts");
                for id in self.data_nodes().iter().copied() {
                    let down = self.chance.span(Duration::from_millis(50), down);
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
            Fault::Stop { target, down } => self.on_node(target, |world, id| world.node_stop(id, down)),
            Fault::Pause { target, span, inside: true } => {
                self.on_node(target, |world, id| world.node_mut(id).stop_inside = Some(span));
                self.coverage.count("effective faults");
            }
            Fault::Pause { target, span, inside: false } => self.pause(target, span),
            Fault::StopCandidate { span } => self.stop_candidate = Some(span),
            Fault::Cut { from, to, span } => {
                let (from, to) = (self.resolve(from), self.resolve(to));
                self.cut(from, to, span);
            }
            Fault::CutObservers { target, span } => {
                let host = self.resolve(target);
                for observer in OBSERVERS.map(observer_host) {
                    self.cut(host, observer, span);
                    self.cut(observer, host, span);
                }
            }
            Fault::Isolate { target, span } => self.isolate(target, span),
            Fault::OneWay { target, inbound, peers_only } => self.one_way(target, inbound, peers_only),
            Fault::SlowLinks { target, impairment } => self.impair(target, impairment),
            Fault::FlushError { target } => self.on_node(target, |world, id| {
                // Two suspect logs could need an operator (B2), which these runs do not have.
                if !world.nodes.values().any(|node| node.suspect || node.disk.fail_next) {
                    world.node_mut(id).disk.fail_next = true;
                }
            }),
            Fault::SlowDisk { target, extra, span } => self.on_node(target, |world, id| {
                world.node_mut(id).disk.slow = extra;
                world.coverage.count("effective faults");
                world.after(span, What::EndSlow(id));
            }),
            Fault::Stall { target, span } => self.on_node(target, |world, id| world.node_mut(id).disk.hang = span),
            Fault::Forget { target, down, entries } => {
                let host = self.resolve(target);
                // A second observer with data loss could need an operator (M5), which these runs do not have.
                let others = self.observers.values().filter(|other| other.id != id_of(host));
                if others.clone().all(|other| other.is_sound() && other.rejoined) {
                    let what = if entries.is_some() { "observers' tails lost" } else { "observers' disks wiped" };
                    self.coverage.count(what);
                    self.observer_crash(id_of(host));
                    self.observer_mut(id_of(host)).forget(entries);
                    self.observer_mut(id_of(host)).rejoined = false;
                    self.after(down, What::Start(host));
                }
            }
            Fault::FillDisk { target, full, span } => {
                let host = self.resolve(target);
                self.coverage.count("disks filled");
                self.coverage.count("effective faults");
                self.set_free(host, if full { Free::FULL } else { Free::SCARCE });
                self.after(span, What::Emptied(host));
            }
            Fault::LoseTail { target, down, entries } => self.on_node(target, |world, id| {
                world.exit(id, true, down);
                world.lose_tail(id, entries);
            }),
            Fault::Photograph { target } => self.on_node(target, |world, id| world.node_mut(id).photograph()),
            Fault::PutBack { down } => self.put_back(down),
            Fault::WallStep { target, seconds } => {
                let id = id_of(self.resolve(target));
                self.coverage.count("wall clock steps");
                self.observer_mut(id).wall_error += seconds * 1_000_000;
            }
            Fault::SetClocks { seconds, right } => self.set_clocks(seconds, right),
            Fault::AcceptTime => self.accept_time(),
            Fault::Sleep { span } => self.sleep(span),
            Fault::ForgedNotice { target } => self.on_node(target, Self::forged_notice),
            Fault::Handoff { to } => {
                self.coverage.count("handoffs requested");
                // A leader change counts as a fault.
                self.coverage.count("effective faults");
                let partition = PartitionNo(0);
                self.ask_observers(&AdminRequest::Handoff {
                    topic: TOPIC.into(),
                    partition,
                    to: to.to_string(),
                    pin: false,
                });
            }
            Fault::Drain { target, drain: draining } => self.on_node(target, |world, id| {
                world.coverage.count("drains");
                world.ask_observers(&AdminRequest::Drain { node: id.0.to_string(), draining });
            }),
            Fault::Wipe { target, down } => self.on_node(target, |world, id| {
                // A second lost or suspect disk would leave no majority and need an operator (B2).
                let spoilt = |node: &DataNode<P>| node.suspect || node.disk.fail_next || node.gone;
                if !world.lost_members() && !world.nodes.values().any(spoilt) {
                    world.exit(id, true, down);
                    world.wipe(id);
                }
            }),
            Fault::Replace { target } => self.on_node(target, |world, id| {
                world.coverage.count("replacements requested");
                // A replica replacement counts as a fault.
                world.coverage.count("effective faults");
                let (topic, partition, node) = (TOPIC.to_owned(), PartitionNo(0), id.0.to_string());
                world.ask_observers(&AdminRequest::Replace { topic, partition, from: node.clone(), to: node });
            }),
            Fault::Move { from, to } => {
                if let (Host::Node(from), Host::Node(to)) = (self.resolve(from), self.resolve(to)) {
                    self.ask_to_move(NodeId(from), NodeId(to));
                }
            }
            Fault::Lose { target } => self.on_node(target, Self::lose_for_good),
            Fault::Damage { target, place, found } => self.on_node(target, |world, id| world.damage(id, place, found)),
            Fault::LoseObservers { down } => self.lose_observers(down),
            Fault::HearOnly { target, span } => self.on_node(target, |world, id| world.hear_only(id, span)),
            Fault::LoseMajority { target } => self.on_node(target, Self::lose_majority),
            Fault::LoseOthers { down, empty } => self.lose_others(down, empty),
            Fault::HoldLeave { span, by } => self.hold_leave = Some((span, by)),
            Fault::KillApplication { down } => self.kill_application(down),
            Fault::Burst { records } => self.send(records),
            Fault::DeleteTopic => self.delete_topic(),
            Fault::CopiedDisk { target } => self.on_node(target, Self::copied_disk),
        }
    }

    /// Sets a host's free disk space. The real shell measures it about once a second; here the core sees it
    /// immediately.
    pub(crate) fn set_free(&mut self, host: Host, free: Free) {
        match host {
            Host::Node(id) => {
                self.node_mut(NodeId(id)).disk.free = free;
                self.post_to_node(NodeId(id), NodeEvent::Space(free.measured()));
            }
            Host::Observer(_) => {
                self.observer_mut(id_of(host)).disk.free = free;
                self.post_to_observer(id_of(host), ObserverEvent::Space(free.measured()));
            }
            Host::Client | Host::Reader => {}
        }
    }

    fn on_node(&mut self, target: Target, act: impl FnOnce(&mut Self, NodeId)) {
        if let Host::Node(id) = self.resolve(target) {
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

    fn pause(&mut self, target: Target, span: Duration) {
        match self.resolve(target) {
            Host::Node(id) => self.pause_node(NodeId(id), span),
            host @ Host::Observer(_) => {
                let until = self.now + span;
                self.observer_mut(id_of(host)).paused_until = Some(until);
                self.coverage.count("observer pauses");
                self.coverage.count("effective faults");
                self.at(until, What::Resume(host));
            }
            Host::Client | Host::Reader => {}
        }
    }

    pub(crate) fn pause_node(&mut self, id: NodeId, span: Duration) {
        let until = self.now + span;
        if self.nodes[&id].process.is_none() {
            return;
        }
        let now = self.now;
        let node = self.node_mut(id);
        node.stands_still(now);
        node.paused_until = Some(until);
        self.coverage.count("pauses");
        self.coverage.count("effective faults");
        self.at(until, What::Resume(Host::Node(id.0)));
    }

    pub(crate) fn resume(&mut self, host: Host) {
        self.say(format_args!("{host} resumes"));
        match host {
            Host::Node(id) => self.post_to_node(NodeId(id), NodeEvent::Tick),
            Host::Observer(_) => self.observer_tick(id_of(host)),
            Host::Client | Host::Reader => {}
        }
    }

    pub(crate) fn cut(&mut self, from: Host, to: Host, span: Option<Duration>) {
        if from == to {
            return;
        }
        self.net.cut(from, to);
        if let Some(span) = span {
            self.after(span, What::EndCut(from, to));
        }
    }

    pub(crate) fn end_cut(&mut self, from: Host, to: Host) {
        self.net.heal(from, to);
    }

    fn isolate(&mut self, target: Target, span: Duration) {
        let host = self.resolve(target);
        for other in everybody(self.data_nodes()) {
            self.cut(host, other, Some(span));
            self.cut(other, host, Some(span));
        }
    }

    fn impair(&mut self, target: Option<Target>, impairment: Impairment) {
        self.coverage.count("effective faults");
        let nodes = NODES.map(|node| Host::Node(node.0));
        let victims = target.map_or(nodes.to_vec(), |target| vec![self.resolve(target)]);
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
            self.after(slow_links::BOUND, What::Fault(Fault::Handoff { to: *id }));
        }
    }

    fn one_way(&mut self, target: Target, inbound: bool, peers_only: bool) {
        let host = self.resolve(target);
        for other in everybody(self.data_nodes()).filter(|other| !peers_only || matches!(other, Host::Node(_))) {
            let (from, to) = if inbound { (other, host) } else { (host, other) };
            self.cut(from, to, None);
        }
    }

    pub(crate) fn start(&mut self, host: Host) {
        match host {
            Host::Node(id) => self.node_start(NodeId(id)),
            Host::Observer(_) => self.observer_start(id_of(host)),
            Host::Client | Host::Reader => {}
        }
    }

    /// Heals all faults.
    pub(crate) fn heal(&mut self) {
        self.say(format_args!("HEAL"));
        self.healed = Some(self.now);
        self.net.heal_all();
        self.net.weather = Weather::CALM;
        self.stop_candidate = None;
        self.hold_leave = None;
        let now = self.now;
        for id in self.data_nodes().iter().copied() {
            let node = self.node_mut(id);
            node.disk.slow = Duration::ZERO;
            node.disk.hang = Duration::ZERO;
            node.disk.fail_next = false;
            node.disk.free = Free::PLENTY;
            node.stop_inside = None;
            if let Some(until) = node.paused_until {
                // Keep the resume time, which the handoff timeout check uses.
                node.paused_until = Some(until.min(now));
                self.resume(Host::Node(id.0));
            }
            self.node_start(id);
            self.set_free(Host::Node(id.0), Free::PLENTY);
            self.read_back(id);
        }
        for id in OBSERVERS {
            if self.observer_mut(id).paused_until.take().is_some() {
                self.resume(observer_host(id));
            }
            self.observer_start(id);
            self.set_free(observer_host(id), Free::PLENTY);
        }
    }
}

fn everybody(nodes: &'static [NodeId]) -> impl Iterator<Item = Host> {
    let nodes = nodes.iter().map(|node| Host::Node(node.0));
    nodes.chain(OBSERVERS.map(observer_host)).chain([Host::Client, Host::Reader])
}
