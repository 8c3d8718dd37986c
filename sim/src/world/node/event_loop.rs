//! A data node's event loop: drain the mailbox, flush the core, execute the effects. The process can be paused between
//! any two events. The checkers inspect the result of every event.

use std::time::Duration;

use quorate_consensus::effect::Note;
use quorate_consensus::rule::Rule;
use quorate_node_core::node::{NodeEffect, NodeEvent};
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId, Term, Ticket};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use crate::checker::leadership::handoff_timeout;
use crate::model::data_node::Iteration;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::time::Instant;
use crate::world::{Event, World};

/// What the checkers need to know about an event before the core consumes it.
enum EventKind {
    /// A timestamped message from a leader or candidate.
    Stamp(RaftGroupId, NodeId, Term, BootTime),
    /// A publish. An immediate receipt means that it is a duplicate.
    Publish(RaftGroupId, Ticket),
    /// A read request.
    Read,
    Other,
}

impl World {
    pub(crate) fn node_iteration(&mut self, id: NodeId, incarnation: Incarnation) {
        let now = self.now;
        // Limit the events per iteration. A resumed process may then handle an old response long before it learns of
        // its successor from another connection.
        let take = self.rng.between(1, 40);
        let node = self.node_mut(id);
        if node.incarnation != incarnation || !node.is_running(now) {
            if let Some(process) = &mut node.process {
                process.iteration_due = false;
            }
            return;
        }
        let began = node.clock.read(now);
        let stop = node.pause_in_iteration.take();
        let Some(process) = &mut node.process else { return };
        process.iteration_due = false;
        let mut iteration =
            process.paused_iteration.take().unwrap_or(Iteration { began, events_left: take, out: Vec::new() });
        let waiting = (process.mailbox.len() as u64).min(iteration.events_left);
        let stop = stop.map(|duration| (self.rng.between(0, waiting), duration));
        for handled in 0.. {
            if let Some((_, duration)) = stop.filter(|(at, _)| *at == handled) {
                self.pause_in_iteration(id, iteration, duration);
                return;
            }
            if iteration.events_left == 0 || !self.node_event(id, &mut iteration) {
                break;
            }
            iteration.events_left -= 1;
        }
        self.end_iteration(id, incarnation, iteration);
    }

    /// Reads the clock, which must happen for every event (V2).
    fn clock(&self, id: NodeId, iteration: &Iteration) -> BootTime {
        if Rule::ClockPerEvent.is_enforced() {
            self.nodes[&id].clock.read(self.now)
        } else {
            iteration.began
        }
    }

    fn node_event(&mut self, id: NodeId, iteration: &mut Iteration) -> bool {
        let clock = self.clock(id, iteration);
        let shards = self.nodes[&id].process.as_ref().map_or(1, |process| process.core.config().shard.count());
        let preferred = self.rng.between(0, u64::from(shards) - 1) as usize;
        let Some(process) = &mut self.node_mut(id).process else { return false };
        let Some((shard, event)) = process.mailbox.pop(preferred) else { return false };
        let event_kind = self.classify(&event);
        let from = iteration.out.len();
        if let Some(process) = &mut self.node_mut(id).process {
            process.core.handle(clock, shard, event, &mut iteration.out);
        }
        self.check_event(id, clock, event_kind, &iteration.out[from..]);
        true
    }

    fn pause_in_iteration(&mut self, id: NodeId, mut iteration: Iteration, duration: Duration) {
        // After the pause, this same iteration also handles the events that arrive meanwhile.
        iteration.events_left = u64::MAX;
        let (now, until) = (self.now, self.now + duration);
        self.log(format_args!("node-{} pauses inside an iteration", id.0));
        self.coverage.count("pauses inside an iteration");
        let node = self.node_mut(id);
        node.mark_stopped(now);
        node.paused_until = Some(until);
        if let Some(process) = &mut node.process {
            process.paused_iteration = Some(iteration);
        }
        self.at(until, Event::Resume(Host::Node(id.0)));
    }

    fn end_iteration(&mut self, id: NodeId, incarnation: Incarnation, mut iteration: Iteration) {
        let clock = self.clock(id, &iteration);
        let from = iteration.out.len();
        let Some(process) = &mut self.node_mut(id).process else { return };
        process.core.flush(clock, &mut iteration.out);
        let more = !process.mailbox.is_empty();
        process.iteration_due |= more;
        self.check_event(id, clock, EventKind::Other, &iteration.out[from..]);
        if more {
            let pause = self.rng.duration(Duration::from_micros(5), Duration::from_micros(400));
            self.after(pause, Event::Iteration(Host::Node(id.0), incarnation));
        }
        self.fail_if_in_joint_consensus(id, false);
        self.execute(id, iteration.out);
        self.after_effects();
        self.fail_if_in_joint_consensus(id, true);
        self.check_corrupt_replicas(id);
        self.check_tiered_replicas(id);
        self.check_handoff_holds(id, clock);
        self.clear_suspect_marker(id);
        self.schedule_node_tick(id);
        self.exit_if_shut_down(id);
    }

    fn check_handoff_holds(&mut self, id: NodeId, clock: BootTime) {
        let node = &self.nodes[&id];
        let Some(process) = node.process.as_ref().filter(|_| self.mode == Mode::Handoff) else { return };
        let awake_for = self.now.since(node.paused_until.unwrap_or_default());
        let duration = |group: &RaftGroupId| process.core.handoff_elapsed(*group, clock).min(awake_for);
        let result =
            self.groups.iter().try_for_each(|group| handoff_timeout::check(self.now, id, *group, duration(group)));
        self.check(result);
    }

    fn schedule_node_tick(&mut self, id: NodeId) {
        let now = self.now;
        let node = self.node_mut(id);
        let (clock, incarnation) = (node.clock, node.incarnation);
        let Some(process) = &mut node.process else { return };
        let due = clock.when(process.core.next_deadline(), now).max(now + Duration::from_micros(50));
        if due < process.tick_due || process.tick_due <= now {
            process.tick_due = due;
            self.at(due, Event::Tick(Host::Node(id.0), incarnation));
        }
    }

    fn classify(&self, event: &NodeEvent) -> EventKind {
        match event {
            NodeEvent::Peer { envelope, .. } => match (envelope.stamp, self.members.get(&envelope.from)) {
                (Some(stamp), Some(node)) => {
                    EventKind::Stamp(envelope.group, *node, Term(envelope.message.term), stamp)
                }
                _ => EventKind::Other,
            },
            NodeEvent::Publish(publish) => EventKind::Publish(publish.group, publish.ticket),
            NodeEvent::ReadEndOffset { .. } => EventKind::Read,
            _ => EventKind::Other,
        }
    }

    /// Runs the checkers on the effects of one event, at that instant.
    fn check_event(&mut self, id: NodeId, clock: BootTime, event_kind: EventKind, out: &[NodeEffect]) {
        if let EventKind::Stamp(group, leader, term, stamp) = event_kind {
            self.checkers.quorum_contact.handled(group, leader, term, id, stamp);
        }
        for (position, effect) in out.iter().enumerate() {
            let later = &out[position..];
            match effect {
                NodeEffect::EndOffsetAnswer { ticket, result: Ok(_) } => {
                    let read = self.read_tickets.get(&(id, *ticket)).map(|(_, read)| *read);
                    let group = read.and_then(|read| self.reads.get(&read)).map(|(group, ..)| *group);
                    if let Some(group) = group {
                        self.check_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::KeyAnswer { ticket, result: Ok(_) } => {
                    if let Some(group) = self.lookup_group(id, *ticket) {
                        self.check_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::ProducerAnswer { ticket, result: Ok(_) } => {
                    if let Some(group) = self.takeover_group(id, *ticket) {
                        self.check_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::OffsetsAnswer { ticket, result: Ok(_) } => {
                    if let Some(group) = self.polled_partition(id, *ticket) {
                        self.check_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::PublishAnswer { ticket, result: Ok(_) } => {
                    if let EventKind::Publish(group, published) = event_kind {
                        if published == *ticket {
                            self.coverage.count("duplicates detected at admission");
                            self.check_unfenced(id, group, clock, later);
                        }
                    }
                }
                NodeEffect::Note { group, note: Note::Elected(term) } => self.on_elected(id, *group, *term, clock),
                _ => {}
            }
        }
        self.check_fence_windows(id, clock);
        self.check_offset_stores(id);
    }

    /// Checks that a response came from an unfenced leader. `later` holds the event's effects from the response on,
    /// which may include a step-down.
    fn check_unfenced(&mut self, id: NodeId, group: RaftGroupId, clock: BootTime, later: &[NodeEffect]) {
        let Some(process) = &self.nodes[&id].process else { return };
        let stops = |effect: &NodeEffect| match effect {
            NodeEffect::ServeUntil { group: of, until } => (*of, *until) == (group, BootTime::ZERO),
            _ => false,
        };
        let led = process.terms.get(&group).copied().filter(|_| later.iter().any(stops));
        let term = process.core.leadership(group).map(|(term, _)| term).or(led);
        let (fence, now) = (self.timing.fence, self.now);
        let result = self.checkers.quorum_contact.check_response(
            now,
            group,
            (id, term),
            clock,
            fence,
            &self.voter_nodes(id, group),
        );
        self.check(result);
    }

    fn check_fence_windows(&mut self, id: NodeId, clock: BootTime) {
        let now = self.now;
        for index in 0..self.groups.len() {
            let group = self.groups[index];
            let node = &self.nodes[&id];
            let Some(process) = &node.process else { return };
            let until = process.core.fence_until(group, clock);
            // Fast path: the node neither had nor has a fence window.
            if until == BootTime::ZERO && !self.checkers.fence_windows.holds(group, id) {
                continue;
            }
            let end = if until == BootTime::ZERO { Instant::default() } else { node.clock.when(until, now) };
            let term = process.core.leadership(group).map_or(Term::ZERO, |(term, _)| term);
            let result = self.checkers.fence_windows.update(now, group, id, term, end);
            self.check(result);
        }
    }

    fn on_elected(&mut self, id: NodeId, group: RaftGroupId, term: Term, clock: BootTime) {
        let (now, node) = (self.now, self.node_mut(id));
        let incarnation = node.incarnation;
        let Some(process) = &mut node.process else { return };
        // Record the term now, because the leader may be deposed in the iteration in which it gets its lease.
        process.terms.insert(group, term);
        let epoch = process.core.leadership(group).map(|(_, epoch)| epoch).unwrap_or_default();
        let late = process.core.fence_until(group, clock) < clock + self.timing.fence.saturating_sub(LATE_WINNER_AGE);
        if late {
            self.coverage.count("late winners");
        }
        let result = self.checkers.election.elected(now, group, id, term);
        self.check(result);
        let result = self.checkers.permits.won(now, (group, epoch), (id, incarnation), term);
        self.check(result);
        if self.voter_nodes(id, group).iter().all(|half| half.len() == 1) {
            self.coverage.count("sole-survivor elections");
        }
        self.elected.push((group, id, term));
        self.leader_changed_at.insert(group, now);
    }

    /// Pauses a candidate after its vote requests, if the plan asks for that.
    pub(crate) fn on_message_sent(&mut self, id: NodeId, kind: MessageType) {
        if kind != MessageType::MsgRequestVote {
            return;
        }
        if let Some(duration) = self.pause_candidate.take() {
            self.coverage.count("candidates paused");
            self.log(format_args!("node-{} pauses after requesting votes", id.0));
            self.pause_node(id, duration);
        }
    }
}

/// A winner counts as late if its first contact is older than this.
const LATE_WINNER_AGE: Duration = Duration::from_millis(250);
