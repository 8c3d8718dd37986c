//! Clock jumps and host suspends, and the checks of what may expire after them (protocol W5).

use std::time::Duration;

use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::ids::{LogIndex, RaftGroupId};
use quorate_proto::time::LogTime;

use crate::checker::durability::expiry;
use crate::checker::Violation;
use crate::model::network::Host;
use crate::plan::Mode;
use crate::world::observer::host;
use crate::world::{Event, World, OBSERVERS};

/// The operator's retry delays: while waiting for a usable plan, and while waiting for the alarm to clear.
const OPERATOR_RETRY: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(1_500));
/// The operator accepts a cluster time only if it is this close to the true time.
const ACCEPT_TOLERANCE: Duration = Duration::from_secs(10);

/// Clock state of a run.
#[derive(Debug)]
pub(crate) struct Clocks {
    /// Offsets of the wall clocks that are or were trusted, from the initial time base, in microseconds.
    trusted: Vec<i64>,
    /// All hosts were suspended for longer than the retention period.
    suspended: bool,
}

impl Default for Clocks {
    fn default() -> Self {
        Self { trusted: vec![0], suspended: false }
    }
}

impl World {
    /// Sets the offset of all observers' wall clocks. The flag says whether the new time is the true time.
    pub(crate) fn set_clocks(&mut self, seconds: i64, correct: bool) {
        let offset_us = seconds * 1_000_000;
        self.coverage.count(if correct { "clocks set right" } else { "clocks set wrong" });
        self.coverage.count("effective faults");
        self.observers.values_mut().for_each(|observer| observer.wall_error = offset_us);
        if correct {
            self.client.wall_offset_us = offset_us;
        }
    }

    /// The operator accepts the cluster time if it is correct, and repeats that while any partition has the alarm.
    pub(crate) fn accept_time(&mut self) {
        let plan = self.observers.values().find_map(|observer| {
            let core = &observer.process.as_ref()?.core;
            core.time_plan(observer.clock.read(self.now)).ok()
        });
        let correct = self.now.wall(self.client.wall_offset_us);
        let near = |time: LogTime| correct.since(time).max(time.since(correct)) <= ACCEPT_TOLERANCE;
        let Some(plan) = plan.filter(|plan| near(plan.time)) else {
            self.after(OPERATOR_RETRY.0, Event::AcceptTime);
            return;
        };
        self.after(OPERATOR_RETRY.1, Event::AcceptTime);
        if !self.is_expiry_paused() {
            // A node that is down may return with the alarm.
            return;
        }
        self.coverage.count("clock jumps accepted");
        self.clocks.trusted.push(self.client.wall_offset_us);
        self.send_admin_request(&AdminRequest::AcceptTime { plan: plan.token });
    }

    /// Returns true if expiry is paused on any partition.
    fn is_expiry_paused(&self) -> bool {
        self.nodes.values().any(|node| {
            let status = |group| node.process.as_ref()?.core.partition(group, node.clock.read(self.now));
            self.groups.iter().copied().filter_map(status).any(|status| status.report.expiry_paused)
        })
    }

    /// Suspends all hosts at once. Processes only observe that their clocks have advanced.
    pub(crate) fn suspend_all(&mut self, duration: Duration) {
        self.log(format_args!("all hosts are suspended for {duration:?}"));
        self.coverage.count("suspends");
        self.coverage.count("effective faults");
        let offset_us = i64::try_from(duration.as_micros()).expect("a few days");
        for id in self.data_nodes().iter().copied() {
            self.node_mut(id).clock.suspend(duration);
            // Their serving intervals and fence windows have expired.
            self.checkers.serving.release_all(id);
            self.checkers.fence_windows.release_all(id);
        }
        for id in OBSERVERS {
            let observer = self.observer_mut(id);
            observer.clock.suspend(duration);
            observer.wall_error += offset_us;
        }
        self.client.clock.suspend(duration);
        self.client.wall_offset_us += offset_us;
        self.clocks.suspended = true;
        let nodes = self.data_nodes().iter().map(|id| Host::Node(id.0));
        for host in nodes.chain(OBSERVERS.map(host)).collect::<Vec<_>>() {
            self.resume(host);
        }
        self.client_wake();
        self.suspend_members(duration);
    }

    /// Checks that a key or record was allowed to expire.
    pub(crate) fn check_may_expire(&self, what: &str) -> Result<(), Violation> {
        expiry::check_expired(self.now, what, self.clocks.suspended)
    }

    /// Checks the log time of an applied entry.
    pub(crate) fn check_log_time(&mut self, group: RaftGroupId, index: LogIndex, time: LogTime) {
        let result = self.checkers.log_time.applied(self.now, group, index, time);
        self.check(result);
        if self.mode == Mode::ClockJump {
            let result = expiry::log_time(self.now, group, time, &self.clocks.trusted);
            self.check(result);
        }
    }

    /// Checks at the end of a run that expiry has resumed after the time was accepted.
    pub(crate) fn check_expiry_resumed(&mut self) {
        if self.mode == Mode::ClockJump && self.is_expiry_paused() {
            self.check(Err(Violation::new(expiry::NAME, self.now, "expiry is still paused on a partition")));
        }
    }
}
