//! What one connection has on its way (case 37): publishes whose answers it has not taken, and answers to its fetches.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use tokio::sync::futures::Notified;
use tokio::sync::Notify;

use super::quota::{Quota, QuotaAccount};
use super::response_budget::ResponseBudget;
use super::socket_control::SocketControl;

/// A stream gets so many times what is left.
const SHARE: u64 = 4;

/// A client's connection. A consumer is known by it.
#[derive(Debug)]
pub struct Connection {
    /// What it is sent, by rate.
    pub sent: QuotaAccount,
    /// Answers that it has not taken.
    pub unread: Arc<ResponseBudget>,
    /// Its publishes.
    pub publishes: Arc<PublishWindow>,
    /// Its socket.
    pub link: Arc<SocketControl>,
    /// Held by the one long message that may wait for room; others that come meanwhile get some at once, or none.
    pub receiving: tokio::sync::Mutex<()>,
}

impl Connection {
    /// A new one: `quota` bounds what it is sent, `publishes` is in bytes.
    #[must_use]
    pub fn new(quota: Quota, unread: Arc<ResponseBudget>, publishes: u64) -> Self {
        let (sent, publishes) = (QuotaAccount::new(quota), PublishWindow::new(publishes));
        Self { sent, unread, publishes, link: Arc::default(), receiving: tokio::sync::Mutex::default() }
    }
}

/// Publishes of one connection, all its streams and calls together: bytes of requests whose answers it has not taken.
///
/// A stream gets a few times what is left, so one whose answers nobody takes leaves some to the others (dynamic thresholds:
/// Choudhury and Hahne, *Dynamic Queue Length Thresholds for Shared-Memory Packet Switches*, 1998).
#[derive(Debug)]
pub struct PublishWindow {
    limit: u64,
    used: AtomicU64,
    freed: Notify,
}

/// Whoever waits looks again whenever this part of the line was freed, not at every answer.
const STEPS: u64 = 16;

impl PublishWindow {
    /// About `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicU64::new(0), freed: Notify::new() })
    }

    fn take_if(&self, fits: impl Fn(u64) -> bool, cost: u64) -> bool {
        let taken = |used: u64| fits(self.limit.saturating_sub(used)).then_some(used + cost);
        self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, taken).is_ok()
    }

    /// Takes `cost` for a stream that has `own` bytes of it. Its only request always fits: the message limit bounds it.
    pub fn take(&self, own: u64, cost: u64) -> bool {
        self.take_if(|left| own == 0 || own + cost <= left.saturating_mul(SHARE), cost)
    }

    /// Takes `cost` for a call of its own, until what it returns is dropped.
    pub fn call(self: &Arc<Self>, cost: u64) -> Option<WindowPermit> {
        let fits = self.take_if(|left| left == self.limit || cost <= left, cost);
        fits.then(|| WindowPermit { line: Arc::clone(self), cost })
    }

    /// Gives bytes back.
    pub fn free(&self, cost: u64) {
        let before = self.used.fetch_sub(cost, Ordering::Relaxed);
        let step = (self.limit / STEPS).max(1);
        if before / step != (before - cost) / step {
            self.freed.notify_waiters();
        }
    }

    /// Ends when there is more room, from when it is enabled on. A stream also has to look when its own requests are answered.
    pub fn freed(&self) -> Notified<'_> {
        self.freed.notified()
    }

    /// Bytes in use.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// What it holds, about.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }
}

/// A call on its way.
#[derive(Debug)]
pub struct WindowPermit {
    line: Arc<PublishWindow>,
    cost: u64,
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        self.line.free(self.cost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How much a stream gets by requests of 10 bytes.
    fn fill(line: &PublishWindow) -> u64 {
        let mut own = 0;
        while line.take(own, 10) {
            own += 10;
        }
        own
    }

    #[test]
    fn streams_that_take_no_answers_leave_some_to_the_others() {
        let line = PublishWindow::new(10_000);
        let first = fill(&line);
        assert!((7_500..=8_000).contains(&first), "{first}");
        let all: Vec<u64> = (0..5).map(|_| fill(&line)).collect();
        assert!(all.iter().all(|own| *own >= 10) && line.used() <= 10_050, "{all:?}");
        line.free(first);
        assert!(fill(&line) > 5_000);
    }

    #[test]
    fn calls_share_what_is_there_and_one_always_fits() {
        let line = PublishWindow::new(100);
        let large = line.call(500).expect("nothing else is on its way");
        assert!(line.call(1).is_none());
        drop(large);
        let _held = (line.call(60).expect("fits"), line.call(40).expect("fits"));
        assert!(line.call(1).is_none() && line.take(0, 1), "a stream that has nothing gets on");
    }
}
