//! The observers' event loop, and the execution of their cores' effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_client::core::routes::{PartitionRoute, TopicRoutes};
use quorate_consensus::directory::Route;
use quorate_consensus::effect::PersistWrite;
use quorate_observer_core::observer::event::{AdminRequest, Caller};
use quorate_observer_core::observer::{ObserverCore, ObserverEffect, ObserverEvent};
use quorate_proto::control::{DiskSpace, LeaseVerdict, LogIntegrity, PermitKind, SessionDown};
use quorate_proto::ids::{Incarnation, NodeId, OperationId, PartitionNo, RaftGroupId, Ticket, TopicId};
use quorate_proto::time::BootTime;

use super::{Event, Message, World, OBSERVERS, PARTITIONS, TOPIC};
use crate::checker::leadership::handoff_target;
use crate::checker::observers::admin_calls;
use crate::model::disk::{Done, Job};
use crate::model::network::Host;

/// Retry delay of a lost admin call.
const ADMIN_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Time for a closing session to deliver the messages already written to it.
const SESSION_CLOSE_DELAY: Duration = Duration::from_millis(2);

/// Returns an observer's network endpoint.
#[must_use]
pub(crate) fn host(id: NodeId) -> Host {
    Host::Observer(id.0)
}

/// Returns the node ID of a network endpoint.
#[must_use]
pub(crate) fn id_of(host: Host) -> NodeId {
    match host {
        Host::Observer(id) | Host::Node(id) => NodeId(id),
        Host::Client | Host::Reader | Host::Member(_) => NodeId::ZERO,
    }
}

/// Returns the directory version and the topic's routes, as this observer has applied them.
pub(crate) fn routes(core: &ObserverCore) -> Option<(u64, Arc<TopicRoutes>)> {
    let directory = core.directory();
    let topic = directory.topic_by_name(TOPIC)?;
    let mut partitions = BTreeMap::new();
    for group in &topic.groups {
        let partition = directory.partition(*group)?;
        let Route { leader, epoch, handed_over } = directory.route_of(*group);
        let route = PartitionRoute { group: *group, leader, epoch, handed_over };
        partitions.insert(partition.number, route);
    }
    Some((directory.version().0, Arc::new(TopicRoutes::round_robin(topic.id, TOPIC, partitions))))
}

/// The caller of all admin calls.
fn operator() -> Caller {
    Caller { principal: "operator@sim".to_owned(), address: "client".to_owned() }
}

impl World {
    pub(crate) fn group_of(&self, partition: PartitionNo) -> Option<RaftGroupId> {
        self.groups.get(partition.0 as usize).copied()
    }

    pub(crate) fn observer_start(&mut self, id: NodeId) {
        if self.observers[&id].process.is_some() {
            return;
        }
        let seed = self.rng.next_u64();
        let (now, timing) = (self.now, self.timing.clone());
        let initial_admin = self.access.as_ref().map(|workload| workload.initial_admin());
        let observer = self.observer_mut(id);
        observer.start(now, &OBSERVERS, &timing, seed, initial_admin);
        let incarnation = observer.incarnation;
        let free = observer.disk.free;
        self.log(format_args!("observer-{} starts, {incarnation}", id.0));
        self.post_to_observer(id, ObserverEvent::DiskSpaceMeasured(free.measured()));
        self.observer_tick(id);
    }

    pub(crate) fn observer_crash(&mut self, id: NodeId) {
        let in_flight = self.observers[&id].disk.in_flight() as u64;
        let keep = usize::try_from(self.rng.between(0, in_flight)).expect("few jobs");
        let observer = self.observer_mut(id);
        if observer.process.take().is_none() {
            return;
        }
        observer.disk.crash(keep);
        observer.paused_until = None;
        self.coverage.count("observer crashes");
        self.coverage.count("effective faults");
        self.log(format_args!("observer-{} is down", id.0));
        self.break_streams_of(host(id));
    }

    pub(crate) fn observer_tick(&mut self, id: NodeId) {
        // The wall clocks differ by up to about a second. Only their median counts (W5).
        let skew = (id.0 as i64 % 7) * 150_000;
        let wall = self.now.wall(skew + self.observers[&id].wall_error);
        self.post_to_observer(id, ObserverEvent::Tick { wall });
    }

    pub(crate) fn post_to_observer(&mut self, id: NodeId, event: ObserverEvent) {
        let delay = self.scheduling_delay();
        let now = self.now;
        let observer = self.observer_mut(id);
        let (awake, incarnation) = (observer.is_running(now), observer.incarnation);
        let Some(process) = &mut observer.process else { return };
        process.mailbox.push_back(event);
        if awake && !process.iteration_due {
            process.iteration_due = true;
            self.after(delay, Event::Iteration(host(id), incarnation));
        }
    }

    pub(crate) fn observer_iteration(&mut self, id: NodeId, incarnation: Incarnation) {
        let now = self.now;
        let observer = self.observer_mut(id);
        if observer.incarnation != incarnation || !observer.is_running(now) {
            if let Some(process) = &mut observer.process {
                process.iteration_due = false;
            }
            return;
        }
        let clock = observer.clock.read(now);
        let Some(process) = &mut observer.process else { return };
        process.iteration_due = false;
        let mut out = Vec::new();
        while let Some(event) = process.mailbox.pop_front() {
            process.core.handle(clock, event, &mut out);
        }
        self.check_directory(id);
        self.check_observer_leader(id, clock);
        self.observer_effects(id, out);
        self.create_topic(id);
        let observer = self.observer_mut(id);
        let clocks = observer.clock;
        let Some(process) = &mut observer.process else { return };
        let due = clocks.when(process.core.next_deadline(clock), now).max(now + Duration::from_micros(50));
        if due < process.tick_due || process.tick_due <= now {
            process.tick_due = due;
            self.at(due, Event::Tick(host(id), incarnation));
        }
    }

    /// Records the observer leader for the checkers, and checks the handoffs that it started in this iteration.
    fn check_observer_leader(&mut self, id: NodeId, clock: BootTime) {
        let Some(process) = self.observers[&id].process.as_ref().filter(|process| process.core.is_leading()) else {
            return;
        };
        self.checkers.renewals.leads(self.now, process.core.term());
        let judge = |(group, to, call)| {
            handoff_target::check(self.now, group, to, self.nodes[&to].stopped_for(self.now))?;
            admin_calls::executes(self.now, call, process.core.directory())
        };
        let result = process.core.handoffs_begun_at(clock).try_for_each(judge);
        self.check(result);
    }

    /// Checks the permits, leases and directory that this observer has applied.
    fn check_directory(&mut self, id: NodeId) {
        self.check_rebuilt_directory(id);
        let now = self.now;
        let retention = self.retention();
        let Self { observers, checkers, coverage, .. } = self;
        let observer = observers.get_mut(&id).expect("observers are fixed");
        let Some(process) = &observer.process else { return };
        let directory = process.core.directory();
        let applied = directory.applied().0;
        if std::mem::replace(&mut observer.checked_index, applied) == applied {
            return;
        }
        let mut result = checkers.directory.at(now, id, directory).and(checkers.audit.at(now, id, directory));
        let denials = directory.audit().chain(quorate_proto::v1::AuditChain::Denials).last_id();
        coverage.add("directories with audited refusals", u64::from(denials > 0));
        result = result.and(crate::checker::observers::placement::check(now, directory));
        result = result.and(crate::checker::observers::grace_period::check(now, directory, retention));
        result = result.and(checkers.access.applied(now, directory.access_policy()));
        for partition in directory.partitions().values() {
            for permit in partition.open_permits.iter().chain(&partition.newest_permit) {
                let Some(node) = partition.node_of(permit.candidate) else { continue };
                match checkers.permits.applied(now, permit, node) {
                    Ok(is_new) => {
                        coverage.add("permits issued", u64::from(is_new));
                        coverage.add("handoffs permitted", u64::from(is_new && permit.handoff.is_some()));
                        let longest = permit.kind == PermitKind::AllReplicaRecovery;
                        coverage.add("permits for the longest log", u64::from(is_new && longest));
                    }
                    Err(violation) => result = Err(violation),
                }
            }
            if let Some((lease, node)) = partition.lease.and_then(|l| Some((l, partition.node_of(l.replica)?))) {
                let winner = checkers.permits.winner(partition.group, lease.epoch);
                match checkers.leases.applied(now, partition.group, node, lease, winner) {
                    Ok(is_new) => coverage.add("leases granted", u64::from(is_new)),
                    Err(violation) => result = Err(violation),
                }
            }
        }
        let groups = directory.topic_by_name(TOPIC).map(|topic| topic.groups.clone()).unwrap_or_default();
        self.learn_groups(&groups);
        self.check(result);
        self.check_group_directory(id);
    }

    fn check_lease_responses(&mut self, id: NodeId, session: Ticket, message: &SessionDown) {
        if let SessionDown::Lease(answer) = message {
            let requester = self.streams.get(&session.0).and_then(|stream| self.nodes.get(&id_of(stream.dialer)));
            let term = self.observers[&id].process.as_ref().map(|process| process.core.term());
            if let Some((requester, term)) = requester.zip(term) {
                let requested_after = |at| answer.sent > requester.clock.read(at);
                let mut granted = answer.results.iter().filter(|(.., verdict)| *verdict == LeaseVerdict::Granted);
                let renewals = &mut self.checkers.renewals;
                let result = granted.try_for_each(|(group, of, _)| {
                    renewals.granted(self.now, (id, term), (*group, *of), requested_after)
                });
                self.check(result);
            }
            let refused = answer.results.iter().filter(|(.., verdict)| *verdict != LeaseVerdict::Granted).count();
            self.coverage.add("refused renewals", refused as u64);
            self.coverage.add("leases renewed", (answer.results.len() - refused) as u64);
        }
    }

    pub(crate) fn count_observer_quorum_loss(&mut self) {
        let awake = OBSERVERS.iter().filter(|id| self.observers[id].is_running(self.now)).count();
        self.coverage.add("no observer majority", u64::from(awake * 2 < OBSERVERS.len()));
    }

    /// Sends an admin call to every observer. Only the leader executes it. The network may duplicate and delay it.
    pub(crate) fn send_admin_request(&mut self, request: &AdminRequest) {
        let operation = OperationId(u128::from(self.fresh_id()) << 64);
        self.send_admin_request_as(operation, request);
    }

    /// Like [`Self::send_admin_request`], with this operation ID.
    pub(crate) fn send_admin_request_as(&mut self, operation: OperationId, request: &AdminRequest) {
        for id in OBSERVERS {
            let mut arrivals = self.net.datagram(&mut self.rng, self.now, Host::Client, host(id), 0);
            if arrivals.is_empty() {
                // The caller retries a lost call.
                arrivals.push(self.now + ADMIN_RETRY_DELAY);
            }
            for at in arrivals {
                let ticket = Ticket(self.fresh_id());
                self.checkers.admin_calls.sent(ticket, operation, format!("{request:?}"));
                let request = AdminRequest::Idempotent { operation, request: Box::new(request.clone()) };
                let event = Box::new(ObserverEvent::Admin { ticket, caller: operator(), request });
                self.at(at, Event::ToObserver(id, self.observers[&id].incarnation, event));
            }
        }
    }

    /// Creates the topic once all data nodes have registered.
    fn create_topic(&mut self, id: NodeId) {
        let Some(process) = &self.observers[&id].process else { return };
        let directory = process.core.directory();
        let ready = process.core.is_leading() && directory.nodes().len() >= super::NODES.len();
        if ready && directory.topic_by_name(TOPIC).is_none() && self.rng.per_mille(50) {
            self.coverage.count("topic creations requested");
            let request = AdminRequest::CreateTopic {
                partitioner: Default::default(),
                recovery: self.recovery(),
                name: TOPIC.into(),
                partitions: PARTITIONS,
                operation: OperationId(u128::from(self.next_topic_id)),
                topic_id: TopicId(u128::from(self.next_topic_id)),
                retention: self.retention(),
            };
            let ticket = Ticket(self.fresh_id());
            self.post_to_observer(id, ObserverEvent::Admin { ticket, caller: operator(), request });
        }
    }

    fn observer_effects(&mut self, id: NodeId, effects: Vec<ObserverEffect>) {
        for effect in effects {
            self.observer_effect(id, effect);
        }
    }

    fn trace_write(&mut self, id: NodeId, write: &PersistWrite) {
        let ends = write.entries.first().zip(write.entries.last());
        let ends = ends.map(|(first, last)| ((first.index, first.term), (last.index, last.term)));
        let state = write.hard_state.as_ref().map(|state| (state.term, state.vote, state.commit));
        let PersistWrite { clear, compact_through, .. } = write;
        self.trace.line(
            self.now,
            format_args!(
                "observer-{} writes {ends:?} (index, term), state {state:?}, clear {clear}, compacts {compact_through:?}",
                id.0
            ),
        );
    }

    fn observer_effect(&mut self, id: NodeId, effect: ObserverEffect) {
        match effect {
            ObserverEffect::Persist(write) => {
                self.trace_write(id, &write);
                if self.observer_mut(id).disk.submit(Job::Write(write)) {
                    self.observer_flush(id);
                }
            }
            ObserverEffect::Send { node, class: _, envelope } => {
                let message = &envelope.message;
                let (kind, at, commit) = (message.get_msg_type(), message.index, message.commit);
                self.trace.line(
                    self.now,
                    format_args!(
                        "observer-{} → observer-{} {kind:?} term {} at {at}+{}, commit {commit}",
                        id.0,
                        node.0,
                        message.term,
                        message.entries.len()
                    ),
                );
                for at in self.net.datagram(&mut self.rng, self.now, host(id), host(node), 0) {
                    self.at(at, Event::ObserverPeer(node, envelope.clone()));
                }
            }
            ObserverEffect::Gossip(table) => {
                for other in OBSERVERS.into_iter().filter(|other| *other != id) {
                    for at in self.net.datagram(&mut self.rng, self.now, host(id), host(other), 0) {
                        self.at(at, Event::Gossip(other, table.clone()));
                    }
                }
            }
            ObserverEffect::Session { session, message } => {
                self.check_lease_responses(id, session, &message);
                self.write(session.0, false, Message::Down(message));
            }
            // Messages already written are still delivered.
            ObserverEffect::CloseSession { session } => self.after(SESSION_CLOSE_DELAY, Event::Close(session.0)),
            ObserverEffect::DirectoryChanged { version } => {
                self.push_routes();
                let incarnation = self.observers[&id].incarnation;
                let event = ObserverEvent::RoutesPushed { version };
                self.after(Duration::from_micros(100), Event::ToObserver(id, incarnation, Box::new(event)));
            }
            ObserverEffect::ExitAnswer { ticket, result } => {
                if let (Some((node, incarnation)), true) = (self.notices.remove(&ticket), result.is_ok()) {
                    let seen = self.acked_exits.entry(node).or_default();
                    *seen = (*seen).max(incarnation);
                }
            }
            ObserverEffect::AdminAnswer { result: Err(refusal), .. } if refusal.message.contains("last admin") => {
                self.coverage.count("last admins kept");
            }
            ObserverEffect::AdminAnswer { ticket, result: Ok(_) } => {
                let result = self.checkers.admin_calls.succeeded(self.now, ticket);
                self.check(result);
            }
            ObserverEffect::AdminAnswer { .. } | ObserverEffect::Restored { .. } => {}
            ObserverEffect::SaveSnapshot { index, term, data } => {
                self.coverage.count("directory snapshots");
                let observer = self.observer_mut(id);
                observer.snapshots.push((index, data.clone()));
                let excess = observer.snapshots.len().saturating_sub(2);
                observer.snapshots.drain(..excess);
                let incarnation = observer.incarnation;
                let event = ObserverEvent::SnapshotSaved { index, term, data };
                self.after(Duration::from_millis(2), Event::ToObserver(id, incarnation, Box::new(event)));
            }
            ObserverEffect::LeaderChanged { leader } => {
                self.coverage.count("observer leader changes");
                self.log(format_args!("observer-{} sees {leader:?} as the observer leader", id.0));
            }
            ObserverEffect::DiskSpaceChanged(level) => {
                self.log(format_args!("observer-{} has disk space level {level}", id.0));
                if level == DiskSpace::Full {
                    self.coverage.count("observers' disks full");
                }
            }
            ObserverEffect::SaveSteadyTime(time) => self.observer_mut(id).steady_time = Some(time),
            ObserverEffect::Note(_) | ObserverEffect::Ballast(_) => {}
            ObserverEffect::Member { stream, response } => self.send_join_response(stream, response),
            ObserverEffect::GroupEvent(event) => self.on_group_event(id, &event),
            ObserverEffect::RejoinStatus { integrity: memory, text } => {
                self.log(format_args!("observer-{}: {text}", id.0));
                if memory == LogIntegrity::Intact {
                    self.coverage.count("observers rejoined");
                    let observer = self.observer_mut(id);
                    (observer.log_trust, observer.rejoined) = (LogIntegrity::Intact, true);
                }
            }
            ObserverEffect::Restart { above_incarnation: above, suspect_reason: forgot } => {
                if let Some(why) = forgot {
                    // Here an observer always knows of its data loss at startup, so it must never discover one later.
                    let what = format!("observer-{} does not trust its log: {why}", id.0);
                    let violation = crate::checker::Violation::new("observers keep running", self.now, what);
                    self.check(Err(violation));
                }
                self.coverage.count("observers restarted");
                self.observer_crash(id);
                let observer = self.observer_mut(id);
                observer.incarnation = observer.incarnation.max(above);
                self.after(Duration::from_millis(100), Event::Start(host(id)));
            }
            ObserverEffect::Fatal(why) => {
                let what = format!("observer-{} has a fatal error: {why}", id.0);
                let violation = crate::checker::Violation::new("observers keep running", self.now, what);
                self.check(Err(violation));
                self.observer_crash(id);
            }
        }
    }

    fn observer_flush(&mut self, id: NodeId) {
        let duration = self.rng.duration(Duration::from_micros(300), Duration::from_micros(2_500))
            + self.plan.background_load.flush_delay();
        let observer = self.observer_mut(id);
        if observer.disk.start() {
            let incarnation = observer.incarnation;
            self.after(duration, Event::Flushed(host(id), incarnation));
        }
    }

    pub(crate) fn observer_flushed(&mut self, id: NodeId, incarnation: Incarnation) {
        let observer = self.observer_mut(id);
        if observer.incarnation != incarnation || observer.process.is_none() {
            return;
        }
        for done in observer.disk.complete() {
            if let Done::Persisted(group, persist) = done {
                self.post_to_observer(id, ObserverEvent::Persisted { group, id: persist });
            }
        }
        self.observer_flush(id);
    }
}
