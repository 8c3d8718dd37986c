//! Measures, on a partition's leader, the periods in which publishes wait and none is acknowledged.
//!
//! The observers get the newest such period with the replica's report. `quorate why` shows it, and `quorate slo`
//! counts it as an outage.

use std::time::Duration;

use quorate_proto::control::{Stall, StallCause};
use quorate_proto::ids::Term;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

/// Shorter waits are latency, and are not reported.
const REPORTED_AFTER: Duration = Duration::from_millis(500);
/// A refused client is assumed to be waiting for twice the delay that it was advised, plus this.
const RETRY_MARGIN: Duration = Duration::from_secs(1);
/// The leader reports that it sheds load for this long after a refusal.
const SHEDDING_REPORTED_FOR: Duration = Duration::from_secs(3);

/// Tracks the stalls of one leader.
#[derive(Debug, Default)]
pub(crate) struct StallTracker {
    wait: Option<Wait>,
    newest: Option<Stall>,
    last_shed: Option<BootTime>,
    changed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    term: Term,
    since: BootTime,
    /// The last time at which a publish was known to be waiting.
    last_demand: BootTime,
    /// Until when a refused client is assumed to be waiting.
    retry_by: BootTime,
    cause: StallCause,
}

impl StallTracker {
    /// The leader of `term` admitted a publish.
    pub(crate) fn on_admitted(&mut self, term: Term, now: BootTime) {
        self.demand(term, StallCause::Commit, now);
    }

    /// The leader of `term` refused a publish. Refusals that are the request's own fault are ignored.
    pub(crate) fn on_refused(&mut self, term: Term, refusal: &Refusal, now: BootTime) {
        let cause = match refusal.reason {
            Reason::Busy | Reason::Degraded => StallCause::Overloaded,
            Reason::Fenced => StallCause::Fenced,
            Reason::StorageFull => StallCause::StorageFull,
            _ => return,
        };
        if cause == StallCause::Overloaded {
            self.changed |= self.last_shed.replace(now).is_none();
        }
        self.demand(term, cause, now);
        if let Some(wait) = &mut self.wait {
            wait.retry_by = now + refusal.retry_after.unwrap_or_default() * 2 + RETRY_MARGIN;
        }
    }

    /// An entry with publishes was committed. `more_waiting`: other admitted publishes are still undecided.
    pub(crate) fn on_committed(&mut self, more_waiting: bool, now: BootTime) {
        let term = self.wait.map(|wait| wait.term);
        self.end(now, false);
        if let Some(term) = term.filter(|_| more_waiting) {
            self.on_admitted(term, now);
        }
    }

    /// The replica stopped leading.
    pub(crate) fn on_step_down(&mut self, now: BootTime) {
        self.end(now, true);
        self.last_shed = None;
    }

    /// Time passes. `undecided`: admitted publishes are waiting for their commit.
    pub(crate) fn on_tick(&mut self, undecided: bool, now: BootTime) {
        self.changed |= self.last_shed.take_if(|at| now.since(*at) >= SHEDDING_REPORTED_FOR).is_some();
        let Some(wait) = self.wait else { return };
        if undecided {
            self.demand(wait.term, wait.cause, now);
        } else if now >= wait.retry_by {
            self.end(wait.last_demand, false);
        }
    }

    /// The current stall, or else the last one.
    pub(crate) fn newest(&self) -> Option<Stall> {
        self.newest
    }

    /// Whether a publish was refused for overload within the last 3 s.
    pub(crate) fn is_shedding(&self) -> bool {
        self.last_shed.is_some()
    }

    /// Whether the tracker needs no ticks.
    pub(crate) fn is_idle(&self) -> bool {
        self.wait.is_none() && self.last_shed.is_none()
    }

    /// Whether the reported state has changed since the last call.
    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    fn demand(&mut self, term: Term, cause: StallCause, now: BootTime) {
        self.wait.get_or_insert(Wait { term, since: now, last_demand: now, retry_by: now, cause }).last_demand = now;
        self.report(now, None, false);
    }

    fn end(&mut self, at: BootTime, interrupted: bool) {
        self.report(at, Some(at), interrupted);
        self.wait = None;
    }

    fn report(&mut self, now: BootTime, until: Option<BootTime>, interrupted: bool) {
        if let Some(Wait { term, since, cause, .. }) = self.wait.filter(|wait| now.since(wait.since) >= REPORTED_AFTER)
        {
            let stall = Some(Stall { term, since, until, interrupted, cause });
            self.changed |= std::mem::replace(&mut self.newest, stall) != stall;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term(4);

    fn refusal(reason: Reason) -> Refusal {
        Refusal::new(reason, "", "", "").retry_after(Duration::from_secs(1))
    }

    fn at(ms: u64) -> BootTime {
        BootTime(1_000_000_000) + Duration::from_millis(ms)
    }

    #[test]
    fn a_stall_counts_from_the_last_commit_while_publishes_waited() {
        let mut tracker = StallTracker::default();
        tracker.on_admitted(TERM, at(0));
        tracker.on_committed(true, at(300));
        tracker.on_tick(true, at(700));
        assert_eq!(tracker.newest(), None);
        tracker.on_tick(true, at(800));
        assert!(tracker.take_changed());
        assert_eq!(tracker.newest().map(|stall| (stall.since, stall.until)), Some((at(300), None)));
        tracker.on_committed(false, at(4_000));
        assert_eq!(tracker.newest().map(|stall| (stall.since, stall.until)), Some((at(300), Some(at(4_000)))));
        assert!(tracker.is_idle());
    }

    #[test]
    fn refusals_are_a_stall_until_the_clients_stop_trying() {
        let mut tracker = StallTracker::default();
        for ms in [0, 2_000, 4_000] {
            tracker.on_refused(TERM, &refusal(Reason::StorageFull), at(ms));
            tracker.on_tick(false, at(ms + 1_900));
        }
        assert_eq!(tracker.newest().map(|stall| (stall.cause, stall.until)), Some((StallCause::StorageFull, None)));
        tracker.on_tick(false, at(7_000));
        assert_eq!(tracker.newest().and_then(|stall| stall.until), Some(at(4_000)));
    }

    #[test]
    fn a_bad_request_or_a_single_refusal_is_no_stall() {
        let mut tracker = StallTracker::default();
        tracker.on_refused(TERM, &refusal(Reason::BadBatch), at(0));
        assert!(tracker.is_idle());
        tracker.on_refused(TERM, &refusal(Reason::Busy), at(1_000));
        assert!(tracker.is_shedding());
        tracker.on_tick(false, at(4_000));
        assert!(tracker.is_idle() && tracker.newest().is_none());
    }
}
