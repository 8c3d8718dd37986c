//! A data node's event loop: drain the mailbox, flush the core, execute the effects. The process can be paused between
//! any two events. The checkers inspect the result of every event.

use std::time::Duration;

use quorate_consensus::effect::Note;
use quorate_consensus::node::{NodeEffect, NodeEvent};
use quorate_consensus::policy::{Policy, Rule};
use quorate_proto::ids::{GroupId, Incarnation, NodeId, Term, Ticket};
use quorate_proto::time::BootTime;
use raft::eraftpb::MessageType;

use crate::checker::leadership::handoff_timeout;
use crate::model::data_node::OpenTurn;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::time::Instant;
use crate::world::{What, World};

/// What the checkers need to know about an event before the core consumes it.
enum Seen {
    /// A timestamped message from a leader or candidate.
    Stamp(GroupId, NodeId, Term, BootTime),
    /// A publish. An immediate receipt means that it is a duplicate.
    Publish(GroupId, Ticket),
    /// A read request.
    Read,
    Other,
}

impl<P: Policy> World<P> {
    pub(crate) fn node_turn(&mut self, id: NodeId, incarnation: Incarnation) {
        let now = self.now;
        // Limit the events per iteration. A resumed process may then handle an old response long before it learns of
        // its successor from another connection.
        let take = self.chance.between(1, 40);
        let node = self.node_mut(id);
        if node.incarnation != incarnation || !node.awake(now) {
            if let Some(process) = &mut node.process {
                process.turn_due = false;
            }
            return;
        }
        let began = node.clock.read(now);
        let stop = node.stop_inside.take();
        let Some(process) = &mut node.process else { return };
        process.turn_due = false;
        let mut turn = process.open_turn.take().unwrap_or(OpenTurn { began, left: take, out: Vec::new() });
        let waiting = (process.mailbox.len() as u64).min(turn.left);
        let stop = stop.map(|span| (self.chance.between(0, waiting), span));
        for handled in 0.. {
            if let Some((_, span)) = stop.filter(|(at, _)| *at == handled) {
                self.stop_in_turn(id, turn, span);
                return;
            }
            if turn.left == 0 || !self.node_event(id, &mut turn) {
                break;
            }
            turn.left -= 1;
        }
        self.end_turn(id, incarnation, turn);
    }

    /// Reads the clock, which must happen for every event (V2).
    fn clock(&self, id: NodeId, turn: &OpenTurn) -> BootTime {
        if P::keeps(Rule::FreshClock) {
            self.nodes[&id].clock.read(self.now)
        } else {
            turn.began
        }
    }

    fn node_event(&mut self, id: NodeId, turn: &mut OpenTurn) -> bool {
        let clock = self.clock(id, turn);
        let Some(process) = &mut self.node_mut(id).process else { return false };
        let Some(event) = process.mailbox.pop_front() else { return false };
        let seen = self.seen(&event);
        let from = turn.out.len();
        if let Some(process) = &mut self.node_mut(id).process {
            process.core.handle(clock, event, &mut turn.out);
        }
        self.watch(id, clock, seen, &turn.out[from..]);
        true
    }

    fn stop_in_turn(&mut self, id: NodeId, mut turn: OpenTurn, span: Duration) {
        // After the pause, this same iteration also handles the events that arrive meanwhile.
        turn.left = u64::MAX;
        let (now, until) = (self.now, self.now + span);
        self.say(format_args!("node-{} pauses inside an iteration", id.0));
        self.coverage.count("pauses inside an iteration");
        let node = self.node_mut(id);
        node.stands_still(now);
        node.paused_until = Some(until);
        if let Some(process) = &mut node.process {
            process.open_turn = Some(turn);
        }
        self.at(until, What::Resume(Host::Node(id.0)));
    }

    fn end_turn(&mut self, id: NodeId, incarnation: Incarnation, mut turn: OpenTurn) {
        let clock = self.clock(id, &turn);
        let from = turn.out.len();
        let Some(process) = &mut self.node_mut(id).process else { return };
        process.core.flush(clock, &mut turn.out);
        let more = !process.mailbox.is_empty();
        process.turn_due |= more;
        self.watch(id, clock, Seen::Other, &turn.out[from..]);
        if more {
            let pause = self.chance.span(Duration::from_micros(5), Duration::from_micros(400));
            self.after(pause, What::Turn(Host::Node(id.0), incarnation));
        }
        self.hold_leave_if_joint(id, false);
        self.execute(id, turn.out);
        self.after_effects();
        self.hold_leave_if_joint(id, true);
        self.watch_damaged(id);
        self.watch_handoffs(id, clock);
        self.trust_log_again(id);
        self.schedule_node_tick(id);
        self.close_if_asked(id);
    }

    fn watch_handoffs(&mut self, id: NodeId, clock: BootTime) {
        let node = &self.nodes[&id];
        let Some(process) = node.process.as_ref().filter(|_| self.mode == Mode::Handoff) else { return };
        let awake_for = self.now.since(node.paused_until.unwrap_or_default());
        let span = |group: &GroupId| process.core.held_for(*group, clock).min(awake_for);
        let result = self.groups.iter().try_for_each(|group| handoff_timeout::check(self.now, id, *group, span(group)));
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
            self.at(due, What::Tick(Host::Node(id.0), incarnation));
        }
    }

    fn seen(&self, event: &NodeEvent) -> Seen {
        match event {
            NodeEvent::Peer { envelope, .. } => match (envelope.stamp, self.members.get(&envelope.from)) {
                (Some(stamp), Some(node)) => Seen::Stamp(envelope.group, *node, Term(envelope.message.term), stamp),
                _ => Seen::Other,
            },
            NodeEvent::Publish(publish) => Seen::Publish(publish.group, publish.ticket),
            NodeEvent::ReadLatest { .. } => Seen::Read,
            _ => Seen::Other,
        }
    }

    /// Runs the checkers on the effects of one event, at that instant.
    fn watch(&mut self, id: NodeId, clock: BootTime, seen: Seen, out: &[NodeEffect]) {
        if let Seen::Stamp(group, leader, term, stamp) = seen {
            self.checkers.answers.handled(group, leader, term, id, stamp);
        }
        for (place, effect) in out.iter().enumerate() {
            let later = &out[place..];
            match effect {
                NodeEffect::ReadAnswer { ticket, result: Ok(_) } => {
                    let read = self.read_tickets.get(&(id, *ticket)).map(|(_, read)| *read);
                    let group = read.and_then(|read| self.reads.get(&read)).map(|(group, ..)| *group);
                    if let Some(group) = group {
                        self.only_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::KeyAnswer { ticket, result: Ok(_) } => {
                    if let Some(group) = self.only_looks(id, *ticket) {
                        self.only_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::ProducerAnswer { ticket, result: Ok(_) } => {
                    if let Some(group) = self.takes(id, *ticket) {
                        self.only_unfenced(id, group, clock, later);
                    }
                }
                NodeEffect::Answer { ticket, result: Ok(_) } => {
                    if let Seen::Publish(group, published) = seen {
                        if published == *ticket {
                            self.coverage.count("duplicates detected at admission");
                            self.only_unfenced(id, group, clock, later);
                        }
                    }
                }
                NodeEffect::Note { group, note: Note::Elected(term) } => self.won(id, *group, *term, clock),
                _ => {}
            }
        }
        self.watch_fence(id, clock);
    }

    /// Checks that a response came from an unfenced leader. `later` holds the event's effects from the response on,
    /// which may include a step-down.
    fn only_unfenced(&mut self, id: NodeId, group: GroupId, clock: BootTime, later: &[NodeEffect]) {
        let Some(process) = &self.nodes[&id].process else { return };
        let stops = |effect: &NodeEffect| match effect {
            NodeEffect::ServeUntil { group: of, until } => (*of, *until) == (group, BootTime::ZERO),
            _ => false,
        };
        let led = process.terms.get(&group).copied().filter(|_| later.iter().any(stops));
        let term = process.core.leads(group).map(|(term, _)| term).or(led);
        let (fence, now) = (self.timing.fence, self.now);
        let result = self.checkers.answers.answered(now, group, (id, term), clock, fence, &self.electorates(id, group));
        self.check(result);
    }

    fn watch_fence(&mut self, id: NodeId, clock: BootTime) {
        let now = self.now;
        for index in 0..self.groups.len() {
            let group = self.groups[index];
            let node = &self.nodes[&id];
            let Some(process) = &node.process else { return };
            let until = process.core.fence_until(group, clock);
            // Fast path: the node neither had nor has a fence window.
            if until == BootTime::ZERO && !self.checkers.fenced.has(group, id) {
                continue;
            }
            let end = if until == BootTime::ZERO { Instant::default() } else { node.clock.when(until, now) };
            let term = process.core.leads(group).map_or(Term::ZERO, |(term, _)| term);
            let result = self.checkers.fenced.gain(now, group, id, term, end);
            self.check(result);
        }
    }

    fn won(&mut self, id: NodeId, group: GroupId, term: Term, clock: BootTime) {
        let (now, node) = (self.now, self.node_mut(id));
        let incarnation = node.incarnation;
        let Some(process) = &mut node.process else { return };
        // Record the term now, because the leader may be deposed in the iteration in which it gets its lease.
        process.terms.insert(group, term);
        let epoch = process.core.leads(group).map(|(_, epoch)| epoch).unwrap_or_default();
        let late = process.core.fence_until(group, clock) < clock + self.timing.fence.saturating_sub(LATE);
        if late {
            self.coverage.count("late winners");
        }
        let result = self.checkers.election.elected(now, group, id, term);
        self.check(result);
        let result = self.checkers.permits.won(now, (group, epoch), (id, incarnation), term);
        self.check(result);
        if self.electorates(id, group).iter().all(|half| half.len() == 1) {
            self.coverage.count("sole-survivor elections");
        }
        self.elected.push((group, id, term));
        self.changed_at.insert(group, now);
    }

    /// Pauses a candidate after its vote requests, if the plan asks for that.
    pub(crate) fn asked_for_votes(&mut self, id: NodeId, kind: MessageType) {
        if kind != MessageType::MsgRequestVote {
            return;
        }
        if let Some(span) = self.stop_candidate.take() {
            self.coverage.count("candidates paused");
            self.say(format_args!("node-{} pauses after requesting votes", id.0));
            self.pause_node(id, span);
        }
    }
}

/// A winner counts as late if its first contact is older than this.
const LATE: Duration = Duration::from_millis(250);
