//! Starting, stopping and crashing data nodes, and delivering events to them.

use std::time::Duration;

use quorate_node_core::node::NodeEvent;
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, Term};

use crate::model::network::Host;
use crate::time::Instant;
use crate::world::{Event, World, OBSERVERS};

impl World {
    pub(crate) fn node_start(&mut self, id: NodeId) {
        if self.nodes[&id].process.is_some() || self.nodes[&id].lost {
            return;
        }
        let found = self.node_mut(id).startup_check();
        self.coverage.add("corruption found at startup", found);
        let seed = self.rng.next_u64();
        let (now, timing) = (self.now, self.timing.clone());
        let node = self.node_mut(id);
        let effects = node.start(now, &OBSERVERS, &timing, seed);
        let incarnation = node.incarnation;
        self.log(format_args!("node-{} starts, {incarnation}", id.0));
        self.checkers.access.node_started(id);
        let logs = &mut self.checkers.logs;
        for (group, log) in self.nodes[&id].disk.groups() {
            let entries = log.entries.values().map(|entry| (LogIndex(entry.index), Term(entry.term)));
            logs.restarted(id, *group, entries);
        }
        self.execute(id, effects);
        self.after_effects();
        let free = self.nodes[&id].disk.free;
        self.post_to_node(id, NodeEvent::DiskSpaceMeasured(free.measured()));
        self.post_to_node(id, NodeEvent::Tick);
    }

    /// Crashes the process.
    pub(crate) fn node_crash(&mut self, id: NodeId) {
        let in_flight = self.nodes[&id].disk.in_flight() as u64;
        let keep = self.rng.between(0, in_flight);
        let now = self.now;
        let node = self.node_mut(id);
        node.mark_stopped(now);
        if node.process.take().is_none() {
            return;
        }
        node.suspect |= std::mem::take(&mut node.log_corrupt);
        node.disk.crash(usize::try_from(keep).expect("few jobs"));
        node.paused_until = None;
        node.pause_in_iteration = None;
        node.received_snapshots.clear();
        node.new_checkpoints.clear();
        let torn = (1..in_flight).contains(&keep);
        self.node_mut(id).torn = torn;
        self.coverage.add("torn writes", u64::from(torn));
        self.checkers.serving.release_all(id);
        self.checkers.fence_windows.release_all(id);
        self.log(format_args!("node-{} is down", id.0));
        self.break_streams_of(Host::Node(id.0));
        self.tickets.retain(|(node, _), _| *node != id);
        self.read_tickets.retain(|(node, _), _| *node != id);
        for other in self.data_nodes().iter().copied().filter(|other| *other != id) {
            if !self.net.is_cut(Host::Node(id.0), Host::Node(other.0)) {
                let incarnation = self.nodes[&other].incarnation;
                self.after(
                    Duration::from_millis(1),
                    Event::ToNode(other, incarnation, Box::new(NodeEvent::PeerLost(id))),
                );
            }
        }
    }

    /// Returns the scheduling delay from an event's arrival to the iteration that handles it.
    pub(crate) fn scheduling_delay(&mut self) -> Duration {
        let usual = self.rng.duration(Duration::from_micros(2), Duration::from_micros(60));
        match self.plan.background_load.scheduling_delay() {
            Some((_, longest)) if self.rng.per_mille(5) => self.rng.duration(usual, longest),
            Some((often, _)) => self.rng.duration(usual, often),
            None => usual,
        }
    }

    pub(crate) fn post_to_node(&mut self, id: NodeId, event: NodeEvent) {
        let delay = self.scheduling_delay();
        let now = self.now;
        let node = self.node_mut(id);
        let (awake, incarnation) = (node.is_running(now), node.incarnation);
        let Some(process) = &mut node.process else { return };
        process.mailbox.push_back(event);
        if awake && !process.iteration_due {
            process.iteration_due = true;
            self.after(delay, Event::Iteration(Host::Node(id.0), incarnation));
        }
    }

    pub(crate) fn tick(&mut self, host: Host, incarnation: Incarnation) {
        let now = self.now;
        match host {
            Host::Node(id) if self.nodes[&NodeId(id)].incarnation == incarnation => {
                let process = self.node_mut(NodeId(id)).process.as_mut();
                if process.is_some_and(|process| take_due_timer(&mut process.tick_due, now)) {
                    self.post_to_node(NodeId(id), NodeEvent::Tick);
                }
            }
            Host::Observer(id) if self.observers[&NodeId(id)].incarnation == incarnation => {
                let process = self.observer_mut(NodeId(id)).process.as_mut();
                if process.is_some_and(|process| take_due_timer(&mut process.tick_due, now)) {
                    self.observer_tick(NodeId(id));
                }
            }
            _ => {}
        }
    }

    /// Sends SIGTERM. The core shuts down, and the supervisor restarts the process after `down`.
    pub(crate) fn node_stop(&mut self, id: NodeId, down: Duration) {
        let node = self.node_mut(id);
        let incarnation = node.incarnation;
        let Some(process) = &mut node.process else { return };
        process.shutting_down = true;
        self.coverage.count("effective faults");
        self.post_to_node(id, NodeEvent::Shutdown);
        // The process exits once it leads nothing. The supervisor kills it if that takes too long.
        self.after(Duration::from_secs(2), Event::Kill(id, incarnation, down));
    }

    /// Exits a process that is shutting down and no longer leads any partition.
    pub(crate) fn exit_if_shut_down(&mut self, id: NodeId) {
        let now = self.now;
        let node = &self.nodes[&id];
        let Some(process) = node.process.as_ref().filter(|process| process.shutting_down) else { return };
        if process.mailbox.is_empty() && process.core.status(node.clock.read(now)).leaders == 0 {
            let down = self.rng.duration(Duration::from_millis(20), Duration::from_secs(2));
            self.exit(id, true, down);
        }
    }
}

/// Returns true if the timer is due now, and clears it. A timer that was moved earlier fires only once.
fn take_due_timer(due: &mut Instant, now: Instant) -> bool {
    let rings = *due == now;
    if rings {
        *due = Instant(u64::MAX);
    }
    rings
}
