//! How the event loop ends.
//!
//! ```text
//!   Running ── SIGTERM ──► Draining ── all handed off, or timeout ──► Closing ── idle, or timeout ──► exit
//! ```
//! An [`ExitReason`] ends the loop at once, in any phase.

use std::time::Duration;

use quorate_proto::ids::Incarnation;
use quorate_proto::time::BootTime;
use tokio::sync::watch;

/// Closing lasts at least this long, so that lease releases and reports reach the observers.
const CLOSE_GRACE: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    Draining { since: BootTime },
    Closing { since: BootTime },
}

/// Why the process must exit without having been asked to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// The observers refuse this node permanently.
    Refused(String),
    /// The disk is new. The next process needs an incarnation above this one.
    NewDisk(Incarnation),
}

/// How far a drain has come.
#[derive(Clone, Copy, Debug)]
pub struct DrainProgress {
    /// Partitions that this node still leads.
    pub leaders: usize,
    /// No other node can take any of them.
    pub no_target: bool,
    /// At least one observer is connected.
    pub observer: bool,
}

/// Tracks the phases in the module documentation.
#[derive(Debug)]
pub struct Lifecycle {
    phase: Phase,
    drain_timeout: Duration,
    close_timeout: Duration,
    /// Each receiver delays the end of the drain.
    draining: watch::Sender<bool>,
    closing: watch::Sender<bool>,
    exit_reason: Option<ExitReason>,
}

impl Lifecycle {
    /// Starts in the running phase.
    pub fn new(drain_timeout: Duration, close_timeout: Duration) -> Self {
        Self {
            phase: Phase::Running,
            drain_timeout,
            close_timeout,
            draining: watch::Sender::new(false),
            closing: watch::Sender::new(false),
            exit_reason: None,
        }
    }

    /// A flag that becomes true when the drain starts. The drain is not complete until the caller has dropped it.
    pub fn hold_drain(&self) -> watch::Receiver<bool> {
        self.draining.subscribe()
    }

    /// A flag that becomes true when clients should go elsewhere.
    pub fn closing(&self) -> watch::Receiver<bool> {
        self.closing.subscribe()
    }

    /// Whether the node is draining or closing.
    pub fn is_stopping(&self) -> bool {
        self.phase != Phase::Running
    }

    /// Returns false if the node is already stopping.
    pub fn start_drain(&mut self, now: BootTime) -> bool {
        let running = !self.is_stopping();
        if running {
            self.phase = Phase::Draining { since: now };
            self.draining.send_replace(true);
        }
        running
    }

    /// Starts closing if the drain is complete or cannot progress. Returns whether it did.
    pub fn close_if_drained(&mut self, now: BootTime, progress: impl FnOnce() -> DrainProgress) -> bool {
        let Phase::Draining { since } = self.phase else { return false };
        let DrainProgress { leaders, no_target, observer } = progress();
        let why = if leaders == 0 && self.draining.is_closed() {
            "all leaders were handed off"
        } else if leaders > 0 && no_target {
            "no other node can take the remaining leaders"
        } else if !observer {
            "no observer is connected"
        } else if now.since(since) >= self.drain_timeout {
            "the drain timed out"
        } else {
            return false;
        };
        tracing::info!(leaders, why, "closing");
        self.phase = Phase::Closing { since: now };
        true
    }

    /// Raises the flag of [`Self::closing`] once the node is closing.
    pub fn notify_clients(&self) {
        if matches!(self.phase, Phase::Closing { .. }) {
            self.closing.send_if_modified(|closing| !std::mem::replace(closing, true));
        }
    }

    /// Ends the loop after this iteration. A refusal takes precedence, because a restart cannot cure it.
    pub fn exit(&mut self, reason: ExitReason) {
        if !matches!(self.exit_reason, Some(ExitReason::Refused(_))) {
            self.exit_reason = Some(reason);
        }
    }

    /// The reason given to [`Self::exit`], if any.
    pub fn exit_reason(&self) -> Option<&ExitReason> {
        self.exit_reason.as_ref()
    }

    /// Whether the event loop should end. `idle` tells whether all work is finished.
    pub fn should_exit(&self, now: BootTime, idle: impl FnOnce() -> bool) -> bool {
        if self.exit_reason.is_some() {
            return true;
        }
        let Phase::Closing { since } = self.phase else { return false };
        let elapsed = now.since(since);
        elapsed >= self.close_timeout || (elapsed >= CLOSE_GRACE && idle())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootTime = BootTime(1_000_000_000);
    const DRAIN: Duration = Duration::from_secs(20);
    const CLOSE: Duration = Duration::from_secs(5);
    const IN_PROGRESS: DrainProgress = DrainProgress { leaders: 2, no_target: false, observer: true };

    fn draining() -> Lifecycle {
        let mut lifecycle = Lifecycle::new(DRAIN, CLOSE);
        assert!(!lifecycle.close_if_drained(START, || unreachable!("it is running")));
        assert!(lifecycle.start_drain(START) && !lifecycle.start_drain(START + DRAIN));
        lifecycle
    }

    #[test]
    fn a_drain_ends_when_it_is_complete_stuck_or_out_of_time() {
        assert!(!draining().close_if_drained(START + DRAIN / 2, || IN_PROGRESS));
        assert!(draining().close_if_drained(START + DRAIN, || IN_PROGRESS));
        assert!(draining().close_if_drained(START, || DrainProgress { leaders: 0, ..IN_PROGRESS }));
        assert!(draining().close_if_drained(START, || DrainProgress { no_target: true, ..IN_PROGRESS }));
        assert!(draining().close_if_drained(START, || DrainProgress { observer: false, ..IN_PROGRESS }));
    }

    #[test]
    fn a_drain_waits_for_a_hold_until_its_timeout() {
        let no_leaders = || DrainProgress { leaders: 0, ..IN_PROGRESS };
        let mut lifecycle = Lifecycle::new(DRAIN, CLOSE);
        let hold = lifecycle.hold_drain();
        assert!(!*hold.borrow() && lifecycle.start_drain(START) && *hold.borrow());
        assert!(!lifecycle.close_if_drained(START, no_leaders));
        drop(hold);
        assert!(lifecycle.close_if_drained(START, no_leaders));

        let mut lifecycle = draining();
        let _hold = lifecycle.hold_drain();
        assert!(lifecycle.close_if_drained(START + DRAIN, no_leaders));
    }

    #[test]
    fn closing_notifies_clients_and_waits_for_the_grace_period_and_for_pending_work() {
        let mut lifecycle = draining();
        let closing = lifecycle.closing();
        lifecycle.notify_clients();
        assert!(!*closing.borrow() && !lifecycle.should_exit(START + DRAIN, || true), "a draining node still serves");
        lifecycle.close_if_drained(START, || DrainProgress { leaders: 0, ..IN_PROGRESS });
        lifecycle.notify_clients();
        assert!(*closing.borrow());
        for (elapsed, idle, exits) in [
            (Duration::ZERO, true, false),
            (CLOSE_GRACE, true, true),
            (CLOSE_GRACE, false, false),
            (CLOSE, false, true),
        ] {
            assert_eq!(lifecycle.should_exit(START + elapsed, || idle), exits, "{elapsed:?} {idle}");
        }
    }

    #[test]
    fn an_exit_reason_ends_the_loop_at_once_and_a_refusal_wins() {
        let mut lifecycle = Lifecycle::new(DRAIN, CLOSE);
        lifecycle.exit(ExitReason::Refused("evicted".into()));
        lifecycle.exit(ExitReason::NewDisk(Incarnation(3)));
        assert!(lifecycle.should_exit(START, || false));
        assert_eq!(lifecycle.exit_reason(), Some(&ExitReason::Refused("evicted".into())));
    }
}
