//! Workload: reads end offsets from any node, sometimes from a former leader.

use std::time::Duration;

use quorate_proto::ids::{NodeId, Offset, Term, Ticket};
use quorate_proto::refusal::Refusal;

use crate::checker::delivery::linearizability;
use crate::model::network::Host;
use crate::world::{Event, Message, World};

/// Maximum pause between two reads: during faults, and after recovery.
const READ_INTERVAL: (Duration, Duration) = (Duration::from_millis(90), Duration::from_millis(400));

impl World {
    /// Reads one partition's end offset from one node, and schedules the next read.
    pub(crate) fn read(&mut self) {
        if self.now >= self.plan.stop {
            return;
        }
        let pause = self.rng.duration(Duration::from_millis(5), self.max_interval(READ_INTERVAL));
        self.after(pause, Event::Read);
        if self.groups.is_empty() {
            return;
        }
        let group = *self.rng.pick(&self.groups);
        let known = self.checkers.serving.holder(self.now, group);
        let nodes = self.data_nodes();
        let node = match known {
            Some(node) if self.rng.per_mille(500) => node,
            _ => *self.rng.pick(nodes),
        };
        let (a, b) = (Host::Reader, Host::Node(node.0));
        let Some(stream) = self.streams.values().find(|s| s.dialer == a && s.acceptor == b).map(|s| s.id) else {
            return;
        };
        let read = self.fresh_id();
        self.reads.insert(read, (group, node, self.now));
        self.write(stream, true, Message::Read(read, group));
    }

    /// Forwards the core's response.
    pub(crate) fn send_read_response(&mut self, node: NodeId, ticket: Ticket, result: Result<(Offset, Term), Refusal>) {
        if let Some((stream, read)) = self.read_tickets.remove(&(node, ticket)) {
            self.write(stream, false, Message::ReadResponse(read, Box::new(result)));
        }
    }

    /// Handles a response in the application.
    pub(crate) fn on_read_response(&mut self, read: u64, result: Result<(Offset, Term), Refusal>) {
        let Some((group, by, began)) = self.reads.remove(&read) else { return };
        match result {
            Ok((end, _)) => {
                self.coverage.count("reads served");
                self.log(format_args!("node-{} reports to the reader that {group} ends at {}", by.0, end.0));
                self.checkers.read_history.read(group, linearizability::Read { began, ended: self.now, end, by });
            }
            Err(_) => self.coverage.count("reads refused"),
        }
    }
}
