//! Data node exits and the exit notices that observers get: correct, late, duplicated or forged (protocol S2).

use std::time::Duration;

use quorate_consensus::observer::ObserverEvent;
use quorate_consensus::policy::Policy;
use quorate_proto::control::{ExitNotice, Hello, LockProof, SessionUp};
use quorate_proto::ids::{NodeId, Ticket};

use crate::model::network::Host;
use crate::world::observer::host as observer_host;
use crate::world::{What, World, OBSERVERS};

/// Maximum number of retries of an unacknowledged notice.
const REPEATS: u32 = 100;
/// Attempt number that marks a late duplicate, which is not retried.
const LATE_COPY: u32 = 1_000;

impl<P: Policy> World<P> {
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
            let delay = self.chance.span(Duration::from_millis(1), Duration::from_millis(20));
            self.after(delay, What::Notice(notice, 0));
            self.coverage.count("exit notices");
        }
        self.after(down, What::Start(Host::Node(id.0)));
    }

    /// Sends a notice, with retries until it is acknowledged. Sometimes a duplicate follows much later.
    pub(crate) fn notice(&mut self, notice: ExitNotice, again: u32) {
        self.tell_observers(&notice);
        let known = self.noticed.get(&notice.node).is_some_and(|seen| *seen >= notice.incarnation);
        if !known && again < REPEATS {
            self.after(Duration::from_millis(100), What::Notice(notice, again + 1));
        } else if again < LATE_COPY && self.chance.one_in(300) {
            self.coverage.count("late exit notices");
            let late = self.chance.span(Duration::from_millis(100), Duration::from_secs(8));
            self.after(late, What::Notice(notice, LATE_COPY));
        }
    }

    fn tell_observers(&mut self, notice: &ExitNotice) {
        let host = Host::Node(notice.node.0);
        for observer in OBSERVERS {
            let reached = !self.net.is_cut(host, observer_host(observer));
            if reached && self.observers[&observer].process.is_some() {
                let ticket = Ticket(self.fresh_id());
                self.notices.insert(ticket, (notice.node, notice.incarnation));
                let event = ObserverEvent::ExitNotice { ticket, notice: notice.clone() };
                self.tell_soon(observer, event);
            }
        }
    }

    fn tell_soon(&mut self, observer: NodeId, event: ObserverEvent) {
        let incarnation = self.observers[&observer].incarnation;
        let delay = self.chance.span(Duration::from_micros(100), Duration::from_micros(600));
        self.after(delay, What::ToObserver(observer, incarnation, Box::new(event)));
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
        self.tell_observers(&notice);
    }

    /// Starts a clone of the node's disk on another host, which registers with the next incarnation. The clone either
    /// hangs, or exits with a notice and starts once more.
    pub(crate) fn copied_disk(&mut self, id: NodeId) {
        if self.nodes[&id].process.is_none() {
            return;
        }
        self.coverage.count("disks cloned");
        self.coverage.count("effective faults");
        let mut hello = self.nodes[&id].hello();
        hello.lock = LockProof { boot_id: "another host".into(), dev: 2, ino: 2 };
        hello.incarnation = hello.incarnation.next();
        self.copy_registers(&hello, Duration::ZERO);
        if self.chance.one_in(500) {
            self.coverage.count("clone exits");
            let up = self.chance.span(Duration::from_millis(5), Duration::from_millis(1_500));
            let notice = ExitNotice {
                node: id,
                incarnation: hello.incarnation,
                secret: crate::model::data_node::secret(id),
                status: -9,
            };
            self.after(up, What::Notice(notice, 0));
            hello.incarnation = hello.incarnation.next();
            let down = self.chance.span(Duration::from_millis(5), Duration::from_millis(1_500));
            self.copy_registers(&hello, up + down);
        }
    }

    fn copy_registers(&mut self, hello: &Hello, after: Duration) {
        for observer in OBSERVERS.into_iter().filter(|id| self.observers[id].process.is_some()).collect::<Vec<_>>() {
            let session = Ticket(self.fresh_id());
            let incarnation = self.observers[&observer].incarnation;
            let opened = Box::new(ObserverEvent::SessionOpened { session });
            self.after(after, What::ToObserver(observer, incarnation, opened));
            let message = Box::new(SessionUp::Hello(hello.clone()));
            let event = Box::new(ObserverEvent::Session { session, message });
            self.after(after + Duration::from_millis(1), What::ToObserver(observer, incarnation, event));
        }
    }
}
