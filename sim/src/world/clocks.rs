//! Wall clocks are set (W5), and whole nights pass: what ages, and what must not.

use std::time::Duration;

use quorate_consensus::observer::event::AdminRequest;
use quorate_consensus::policy::Policy;
use quorate_proto::ids::{GroupId, LogIndex};
use quorate_proto::time::LogTime;

use super::observer::host;
use super::{What, World, OBSERVERS};
use crate::checker::{ageing, Violation};
use crate::net::Host;
use crate::plan::Mode;

/// The operator looks again after this: for an observer that answers, and for the end of the alarm (runbook).
const AGAIN: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(1_500));
/// A time that is further from the right one is not accepted.
const RIGHT: Duration = Duration::from_secs(10);

/// What is known of clocks in a run in which they are set.
#[derive(Debug)]
pub(crate) struct Clocks {
    /// How far the wall clocks that somebody trusts, or trusted, are from where they began, microseconds.
    trusted: Vec<i64>,
    /// The site slept for longer than anything is kept.
    slept: bool,
}

impl Default for Clocks {
    fn default() -> Self {
        Self { trusted: vec![0], slept: false }
    }
}

impl<P: Policy> World<P> {
    /// All observers' wall clocks are off by so many seconds from now on. `right`: so they should be.
    pub(crate) fn set_clocks(&mut self, seconds: i64, right: bool) {
        let off = seconds * 1_000_000;
        self.coverage.count(if right { "clocks set right" } else { "clocks set wrong" });
        self.coverage.count("faults that bit");
        self.observers.values_mut().for_each(|observer| observer.wall_error = off);
        if right {
            self.client.wall_off = off;
        }
    }

    /// The operator looks at cluster time, compares it with his watch, and accepts it; again while a partition keeps its alarm.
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
            // Whoever is down may come back with it.
            return;
        }
        self.coverage.count("cluster times accepted");
        self.clocks.trusted.push(self.client.wall_off);
        self.ask_observers(&AdminRequest::AcceptTime { plan: plan.token, principal: "operator@sim".to_owned() });
    }

    /// Some partition's ageing is stopped.
    fn is_alarmed(&self) -> bool {
        self.nodes.values().any(|node| {
            let status = |group| node.process.as_ref()?.core.partition(group, node.clock.read(self.now));
            self.groups.iter().copied().filter_map(status).any(|status| status.report.ageing_stopped)
        })
    }

    /// Every host sleeps for so long, at once: nobody sees anything but that it is later.
    pub(crate) fn sleep(&mut self, span: Duration) {
        self.say(format_args!("everybody sleeps for {span:?}"));
        self.coverage.count("nights slept");
        self.coverage.count("faults that bit");
        let off = i64::try_from(span.as_micros()).expect("a few days");
        for id in self.data_nodes().iter().copied() {
            self.node_mut(id).clock.sleep(span);
            // Whatever right they had is over.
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

    /// A key or a fate is forgotten, or a record deleted for its age.
    pub(crate) fn may_forget(&self, what: &str) -> Result<(), Violation> {
        ageing::gone(self.now, what, self.clocks.slept)
    }

    /// An entry was applied.
    pub(crate) fn look_at_log_time(&mut self, group: GroupId, index: LogIndex, time: LogTime) {
        let result = self.checkers.log_time.applied(self.now, group, index, time);
        self.check(result);
        if self.mode == Mode::Leap {
            let result = ageing::log_time(self.now, group, time, &self.clocks.trusted);
            self.check(result);
        }
    }

    /// At the end of a run: somebody accepted the time, so everything ages again.
    pub(crate) fn check_ageing(&mut self) {
        if self.mode == Mode::Leap && self.is_alarmed() {
            self.check(Err(Violation::new(ageing::NAME, self.now, "a partition's ageing is still stopped")));
        }
    }
}
