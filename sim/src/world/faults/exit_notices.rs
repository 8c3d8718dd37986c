//! Data node exits and the exit notices that observers get: correct, late, duplicated or forged (protocol S2).

use std::time::Duration;

use quorate_observer_core::observer::ObserverEvent;
use quorate_proto::control::{ExitNotice, Hello, LockProof, SessionUp};
use quorate_proto::ids::{NodeId, Ticket};

use crate::model::network::Host;
use crate::world::observer::host as observer_host;
use crate::world::{Event, World, OBSERVERS};

/// Maximum number of retries of an unacknowledged notice.
const MAX_RETRIES: u32 = 100;
/// Attempt number that marks a late duplicate, which is not retried.
const LATE_DUPLICATE: u32 = 1_000;

impl World {
    /// Crashes a data node and schedules its restart. With `notice`, its supervisor sends an exit notice.
    pub(crate) fn exit(&mut self, id: NodeId, notice: bool, down: Duration) {
        let incarnation = self.nodes[&id].incarnation;
        if self.nodes[&id].process.is_none() {
            return;
        }
        self.node_crash(id);
        if notice {
            let secret = crate::model::data_node::secret(id);
            let notice = ExitNotice { node: id, incarnation, secret, status: -9 };
            let delay = self.rng.duration(Duration::from_millis(1), Duration::from_millis(20));
            self.after(delay, Event::Notice(notice, 0));
            self.coverage.count("exit notices");
        }
        self.after(down, Event::Start(Host::Node(id.0)));
    }

    /// Sends a notice, with retries until it is acknowledged. Sometimes a duplicate follows much later.
    pub(crate) fn notice(&mut self, notice: ExitNotice, attempt: u32) {
        self.broadcast_notice(&notice);
        let known = self.acked_exits.get(&notice.node).is_some_and(|seen| *seen >= notice.incarnation);
        if !known && attempt < MAX_RETRIES {
            self.after(Duration::from_millis(100), Event::Notice(notice, attempt + 1));
        } else if attempt < LATE_DUPLICATE && self.rng.per_mille(300) {
            self.coverage.count("late exit notices");
            let late = self.rng.duration(Duration::from_millis(100), Duration::from_secs(8));
            self.after(late, Event::Notice(notice, LATE_DUPLICATE));
        }
    }

    fn broadcast_notice(&mut self, notice: &ExitNotice) {
        let host = Host::Node(notice.node.0);
        for observer in OBSERVERS {
            let reached = !self.net.is_cut(host, observer_host(observer));
            if reached && self.observers[&observer].process.is_some() {
                let ticket = Ticket(self.fresh_id());
                self.notices.insert(ticket, (notice.node, notice.incarnation));
                let event = ObserverEvent::ExitNotice { ticket, notice: notice.clone() };
                self.send_to_observer(observer, event);
            }
        }
    }

    fn send_to_observer(&mut self, observer: NodeId, event: ObserverEvent) {
        let incarnation = self.observers[&observer].incarnation;
        let delay = self.rng.duration(Duration::from_micros(100), Duration::from_micros(600));
        self.after(delay, Event::ToObserver(observer, incarnation, Box::new(event)));
    }

    /// Sends a notice with a wrong secret for a running process.
    pub(crate) fn forged_notice(&mut self, id: NodeId) {
        if self.nodes[&id].process.is_none() {
            return;
        }
        self.coverage.count("forged notices");
        self.coverage.count("effective faults");
        let incarnation = self.nodes[&id].incarnation;
        let notice = ExitNotice { node: id, incarnation, secret: "guessed".into(), status: -9 };
        self.broadcast_notice(&notice);
    }

    /// Starts a clone of the node's disk on another host, which registers with the next incarnation. The clone either
    /// hangs, or exits with a notice and starts once more.
    pub(crate) fn clone_disk(&mut self, id: NodeId) {
        if self.nodes[&id].process.is_none() {
            return;
        }
        self.coverage.count("disks cloned");
        self.coverage.count("effective faults");
        let mut hello = self.nodes[&id].hello();
        hello.lock = LockProof { boot_id: "another host".into(), dev: 2, ino: 2 };
        hello.incarnation = hello.incarnation.next();
        self.register_clone(&hello, Duration::ZERO);
        if self.rng.per_mille(500) {
            self.coverage.count("clone exits");
            let up = self.rng.duration(Duration::from_millis(5), Duration::from_millis(1_500));
            let notice = ExitNotice {
                node: id,
                incarnation: hello.incarnation,
                secret: crate::model::data_node::secret(id),
                status: -9,
            };
            self.after(up, Event::Notice(notice, 0));
            hello.incarnation = hello.incarnation.next();
            let down = self.rng.duration(Duration::from_millis(5), Duration::from_millis(1_500));
            self.register_clone(&hello, up + down);
        }
    }

    fn register_clone(&mut self, hello: &Hello, after: Duration) {
        for observer in OBSERVERS.into_iter().filter(|id| self.observers[id].process.is_some()).collect::<Vec<_>>() {
            let session = Ticket(self.fresh_id());
            let incarnation = self.observers[&observer].incarnation;
            let opened = Box::new(ObserverEvent::SessionOpened { session });
            self.after(after, Event::ToObserver(observer, incarnation, opened));
            let message = Box::new(SessionUp::Hello(hello.clone()));
            let event = Box::new(ObserverEvent::Session { session, message });
            self.after(after + Duration::from_millis(1), Event::ToObserver(observer, incarnation, event));
        }
    }
}
