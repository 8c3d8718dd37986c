//! The budgets of one client connection: unanswered publishes, unsent fetch responses, and the fetch rate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use tokio::sync::futures::Notified;
use tokio::sync::Notify;

use super::quota::{QuotaAccount, SharedQuota};
use super::response_budget::ResponseBudget;
use super::socket_control::SocketControl;

/// A stream may hold this many times the window's free bytes.
const STREAM_SHARE_FACTOR: u64 = 4;

/// The limits of one client connection.
#[derive(Debug)]
pub struct Connection {
    /// The rate limit for fetches.
    pub fetch_quota: QuotaAccount,
    /// Memory for unsent fetch responses.
    pub responses: Arc<ResponseBudget>,
    /// Memory for unanswered publishes.
    pub publishes: Arc<PublishWindow>,
    /// Pauses or closes the socket.
    pub socket: Arc<SocketControl>,
    /// Held by the one large request that may wait for memory. Concurrent ones get memory at once or are refused.
    pub large_request_lock: tokio::sync::Mutex<()>,
}

impl Connection {
    /// `quota` limits the fetch rate, and `publishes` is the window in bytes.
    #[must_use]
    pub fn new(quota: SharedQuota, responses: Arc<ResponseBudget>, publishes: u64) -> Self {
        let (fetch_quota, publishes) = (QuotaAccount::new(quota), PublishWindow::new(publishes));
        Self {
            fetch_quota,
            responses,
            publishes,
            socket: Arc::default(),
            large_request_lock: tokio::sync::Mutex::default(),
        }
    }
}

/// Bounds the bytes of one connection's publishes whose responses the client has not read, across all streams and
/// calls.
///
/// A stream may hold a multiple of the free bytes, so a stalled stream always leaves some for the others (Choudhury and
/// Hahne, *Dynamic Queue Length Thresholds for Shared-Memory Packet Switches*, 1998).
#[derive(Debug)]
pub struct PublishWindow {
    limit: u64,
    used: AtomicU64,
    freed: Notify,
}

/// Waiters are woken each time this fraction of the window is freed, not for every response.
const WAKEUP_STEPS: u64 = 16;

impl PublishWindow {
    /// Creates a window of about `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicU64::new(0), freed: Notify::new() })
    }

    fn reserve_if(&self, fits: impl Fn(u64) -> bool, cost: u64) -> bool {
        let taken = |used: u64| fits(self.limit.saturating_sub(used)).then_some(used + cost);
        self.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, taken).is_ok()
    }

    /// Reserves `cost` for a stream, given what it already holds. A stream's only request always fits.
    pub fn try_reserve(&self, stream_bytes: u64, cost: u64) -> bool {
        self.reserve_if(
            |left| stream_bytes == 0 || stream_bytes + cost <= left.saturating_mul(STREAM_SHARE_FACTOR),
            cost,
        )
    }

    /// Reserves `cost` for a unary call, until the permit is dropped.
    pub fn try_acquire(self: &Arc<Self>, cost: u64) -> Option<WindowPermit> {
        let fits = self.reserve_if(|left| left == self.limit || cost <= left, cost);
        fits.then(|| WindowPermit { window: Arc::clone(self), cost })
    }

    /// Releases bytes that a stream reserved.
    pub fn release(&self, cost: u64) {
        let before = self.used.fetch_sub(cost, Ordering::Relaxed);
        let step = (self.limit / WAKEUP_STEPS).max(1);
        if before / step != (before - cost) / step {
            self.freed.notify_waiters();
        }
    }

    /// Completes when bytes have been freed. A stream must also check again after its own responses.
    pub fn freed(&self) -> Notified<'_> {
        self.freed.notified()
    }

    /// Bytes in use.
    #[must_use]
    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// The size of the window.
    #[must_use]
    pub fn limit(&self) -> u64 {
        self.limit
    }
}

/// A unary call's part of the window.
#[derive(Debug)]
pub struct WindowPermit {
    window: Arc<PublishWindow>,
    cost: u64,
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        self.window.release(self.cost);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reserves 10 bytes at a time for one stream until it is refused, and returns the total.
    fn fill(window: &PublishWindow) -> u64 {
        let mut stream_bytes = 0;
        while window.try_reserve(stream_bytes, 10) {
            stream_bytes += 10;
        }
        stream_bytes
    }

    #[test]
    fn stalled_streams_leave_part_of_the_window_to_the_others() {
        let window = PublishWindow::new(10_000);
        let first = fill(&window);
        assert!((7_500..=8_000).contains(&first), "{first}");
        let all: Vec<u64> = (0..5).map(|_| fill(&window)).collect();
        assert!(all.iter().all(|stream_bytes| *stream_bytes >= 10) && window.used() <= 10_050, "{all:?}");
        window.release(first);
        assert!(fill(&window) > 5_000);
    }

    #[test]
    fn unary_calls_share_the_window_and_a_single_call_always_fits() {
        let window = PublishWindow::new(100);
        let large = window.try_acquire(500).expect("nothing else is in flight");
        assert!(window.try_acquire(1).is_none());
        drop(large);
        let _held = (window.try_acquire(60).expect("fits"), window.try_acquire(40).expect("fits"));
        assert!(window.try_acquire(1).is_none() && window.try_reserve(0, 1), "a stream's only request always fits");
    }
}
