//! Publishes that wait a moment for each other, so that they share one entry, one message to each follower and one flush on each replica
//! (group commit). Usually nobody lingers: what comes during a flush shares the next. The pace says when they do (`catch_up/crowding.rs`).
//!
//! To the core it is as if the network had taken a little longer: the order stays, and nothing is decided here.

use std::time::Duration;

use quorate_proto::time::BootTime;

/// So many have nothing to gain from more.
const ENOUGH: usize = 16;

/// See the module.
#[derive(Debug)]
pub(super) struct Linger<T> {
    /// From one release to the next, at least.
    span: Duration,
    held: Vec<T>,
    /// The next release.
    due: BootTime,
}

impl<T> Linger<T> {
    /// Nobody lingers.
    pub fn new() -> Self {
        Self { span: Duration::ZERO, held: Vec::new(), due: BootTime::ZERO }
    }

    /// Publishes are released this often from now on.
    pub fn set(&mut self, span: Duration) {
        self.span = span;
    }

    /// Keeps a publish until [`Self::release`]; gives it back if nobody lingers, or none came of late.
    pub fn hold(&mut self, publish: T, now: BootTime) -> Option<T> {
        if self.held.is_empty() && (self.span.is_zero() || now >= self.due) {
            self.due = now + self.span;
            return Some(publish);
        }
        self.held.push(publish);
        None
    }

    /// Those that are held wait no longer than until the end of this turn.
    pub fn hurry(&mut self) {
        self.due = BootTime::ZERO;
    }

    /// When [`Self::release`] will have some.
    pub fn due(&self) -> Option<BootTime> {
        (!self.held.is_empty()).then_some(self.due)
    }

    /// All that are held, in their order, once it is time.
    pub fn release(&mut self, now: BootTime) -> Vec<T> {
        if self.held.is_empty() || (now < self.due && self.held.len() < ENOUGH) {
            return Vec::new();
        }
        self.due = now + self.span;
        std::mem::take(&mut self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64) -> BootTime {
        BootTime(5_000_000_000 + micros * 1_000)
    }

    fn lingering() -> Linger<u64> {
        let mut linger = Linger::new();
        linger.set(Duration::from_millis(2));
        linger
    }

    #[test]
    fn publishes_that_follow_closely_leave_together_in_their_order_and_in_time() {
        let mut linger = lingering();
        assert_eq!([0, 500, 1_500].map(|n| linger.hold(n, at(n))), [Some(0), None, None]);
        assert_eq!((linger.release(at(1_999)), linger.due()), (vec![], Some(at(2_000))));
        linger.set(Duration::ZERO);
        assert_eq!(linger.hold(2_100, at(2_100)), None, "it overtakes nobody");
        assert_eq!((linger.release(at(2_100)), linger.due()), (vec![500, 1_500, 2_100], None));
        assert_eq!(linger.hold(2_101, at(2_101)), Some(2_101));
    }

    #[test]
    fn neither_many_nor_an_urgent_one_wait() {
        let mut linger = lingering();
        (0..=ENOUGH as u64).for_each(|n| _ = linger.hold(n, at(n)));
        assert_eq!(linger.release(at(20)).len(), ENOUGH);
        assert_eq!(linger.hold(30, at(30)), None);
        linger.hurry();
        assert_eq!(linger.release(at(30)), [30]);
    }
}
