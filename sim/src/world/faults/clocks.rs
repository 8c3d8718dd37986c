//! Clock jumps and host suspends, and the checks of what may expire after them (protocol W5).

use std::time::Duration;

use quorate_consensus::observer::event::AdminRequest;
use quorate_consensus::policy::Policy;
use quorate_proto::ids::{GroupId, LogIndex};
use quorate_proto::time::LogTime;

use crate::checker::durability::expiry;
use crate::checker::Violation;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::world::observer::host;
use crate::world::{What, World, OBSERVERS};

/// The operator's retry delays: while waiting for a usable plan, and while waiting for the alarm to clear.
const AGAIN: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(1_500));
/// The operator accepts a cluster time only if it is this close to the true time.
const RIGHT: Duration = Duration::from_secs(10);

/// Clock state of a run.
#[derive(Debug)]
pub(crate) struct Clocks {
    /// Offsets of the wall clocks that are or were trusted, from the initial time base, in microseconds.
    trusted: Vec<i64>,
    /// All hosts were suspended for longer than the retention period.
    slept: bool,
}

impl Default for Clocks {
    fn default() -> Self {
        Self { trusted: vec![0], slept: false }
    }
}

impl<P: Policy> World<P> {
    /// Sets the offset of all observers' wall clocks. The flag says whether the new time is the true time.
    pub(crate) fn set_clocks(&mut self, seconds: i64, right: bool) {
        let off = seconds * 1_000_000;
        self.coverage.count(if right { "clocks set right" } else { "clocks set wrong" });
        self.coverage.count("effective faults");
        self.observers.values_mut().for_each(|observer| observer.wall_error = off);
        if right {
            self.client.wall_off = off;
        }
    }

    /// The operator accepts the cluster time if it is correct, and repeats that while any partition has the alarm.
    pub(crate) fn accept_time(&mut self) {
        let plan = self.observers.values().find_map(|observer| {
            let core = &observer.process.as_ref()?.core;
            core.time_plan(observer.clock.read(self.now)).ok()
        });
        let right = self.now.wall(self.client.wall_off);
        let near = |time: LogTime| right.since(time).max(time.since(right)) <= RIGHT;
        let Some(plan) = plan.filter(|plan| near(plan.time)) else {
            self.after(AGAIN.0, What::AcceptTime);
            return;
        };
        self.after(AGAIN.1, What::AcceptTime);
        if !self.is_alarmed() {
            // A node that is down may return with the alarm.
            return;
        }
        self.coverage.count("clock jumps accepted");
        self.clocks.trusted.push(self.client.wall_off);
        self.ask_observers(&AdminRequest::AcceptTime { plan: plan.token, principal: "operator@sim".to_owned() });
    }

    /// Returns true if expiry is paused on any partition.
    fn is_alarmed(&self) -> bool {
        self.nodes.values().any(|node| {
            let status = |group| node.process.as_ref()?.core.partition(group, node.clock.read(self.now));
            self.groups.iter().copied().filter_map(status).any(|status| status.report.ageing_stopped)
        })
    }

    /// Suspends all hosts at once. Processes only observe that their clocks have advanced.
    pub(crate) fn sleep(&mut self, span: Duration) {
        self.say(format_args!("all hosts are suspended for {span:?}"));
        self.coverage.count("suspends");
        self.coverage.count("effective faults");
        let off = i64::try_from(span.as_micros()).expect("a few days");
        for id in self.data_nodes().iter().copied() {
            self.node_mut(id).clock.sleep(span);
            // Their serving intervals and fence windows have expired.
            self.checkers.serving.gone(id);
            self.checkers.fenced.gone(id);
        }
        for id in OBSERVERS {
            let observer = self.observer_mut(id);
            observer.clock.sleep(span);
            observer.wall_error += off;
        }
        self.client.clock.sleep(span);
        self.client.wall_off += off;
        self.clocks.slept = true;
        let nodes = self.data_nodes().iter().map(|id| Host::Node(id.0));
        for host in nodes.chain(OBSERVERS.map(host)).collect::<Vec<_>>() {
            self.resume(host);
        }
        self.client_wake();
    }

    /// Checks that a key or record was allowed to expire.
    pub(crate) fn may_forget(&self, what: &str) -> Result<(), Violation> {
        expiry::gone(self.now, what, self.clocks.slept)
    }

    /// Checks the log time of an applied entry.
    pub(crate) fn look_at_log_time(&mut self, group: GroupId, index: LogIndex, time: LogTime) {
        let result = self.checkers.log_time.applied(self.now, group, index, time);
        self.check(result);
        if self.mode == Mode::Leap {
            let result = expiry::log_time(self.now, group, time, &self.clocks.trusted);
            self.check(result);
        }
    }

    /// Checks at the end of a run that expiry has resumed after the time was accepted.
    pub(crate) fn check_ageing(&mut self) {
        if self.mode == Mode::Leap && self.is_alarmed() {
            self.check(Err(Violation::new(expiry::NAME, self.now, "expiry is still paused on a partition")));
        }
    }
}
