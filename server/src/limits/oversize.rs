//! Memory for responses that exceed their reservation, because a batch cannot be split. This budget is never overdrawn.
//! A fetch waits for it, and meanwhile closes connections that have stopped reading their oversize responses.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::byte_semaphore::{BytePermit, ByteSemaphore};
use super::socket_control::SocketControl;

/// A response is stalled if none of its chunks was written for this long. The responses of one connection share its
/// socket, so while any of them progresses, the timeout is multiplied by their number.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A waiting fetch checks for stalled responses this often.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The node's budget for oversize responses.
#[derive(Debug)]
pub struct OversizeBudget {
    memory: ByteSemaphore,
    /// The part that catch-up reads may hold while they read. They are slow, and must not block consumers at the tail.
    catch_up_share: ByteSemaphore,
    in_flight: Mutex<Vec<Weak<OversizePermit>>>,
}

/// Memory for a response that has yet to be read.
#[derive(Debug)]
pub struct OversizeReservation {
    permit: BytePermit,
    _reading: Option<BytePermit>,
}

/// The memory of one oversize response, until this is dropped.
#[derive(Debug)]
pub struct OversizePermit {
    _permit: BytePermit,
    socket: Arc<SocketControl>,
    progress: Mutex<Instant>,
}

impl OversizePermit {
    /// Records that a chunk was written.
    pub fn progress(&self) {
        *self.progress.lock() = Instant::now();
    }
}

impl OversizeBudget {
    /// Creates a budget of about `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self {
            memory: ByteSemaphore::new(limit),
            catch_up_share: ByteSemaphore::new(limit / 4),
            in_flight: Mutex::default(),
        }
    }

    /// Takes `bytes` from the reservation, or else from the budget if no other task is waiting.
    #[must_use]
    pub fn try_acquire(&self, bytes: u64, reserved: Option<OversizeReservation>) -> Option<BytePermit> {
        let cut = |mut permit: BytePermit| permit.shrink_to(bytes, &self.memory).then_some(permit);
        reserved.and_then(|reserved| cut(reserved.permit)).or_else(|| self.memory.try_acquire(bytes))
    }

    /// Waits for memory for a response that will be read from the segments.
    pub async fn reserve_for_catch_up(&self, bytes: u64, socket: &SocketControl) -> OversizeReservation {
        let _queued_once = socket.catch_up_oversize_lock.lock().await;
        let reading = self.catch_up_share.acquire(bytes).await;
        OversizeReservation { _reading: Some(reading), ..self.reserve(bytes, socket).await }
    }

    /// Waits for memory. A connection has one position in the queue, however many of its fetches wait.
    /// Cancellation-safe, but the position is lost.
    pub async fn reserve(&self, bytes: u64, socket: &SocketControl) -> OversizeReservation {
        let _queued_once = socket.oversize_lock.lock().await;
        // Close no connection while memory is available.
        if let Some(permit) = self.memory.try_acquire(bytes) {
            return OversizeReservation { permit, _reading: None };
        }
        let mut acquiring = std::pin::pin!(self.memory.acquire(bytes));
        loop {
            self.close_stalled();
            if let Ok(permit) = tokio::time::timeout(STALL_CHECK_INTERVAL, &mut acquiring).await {
                return OversizeReservation { permit, _reading: None };
            }
        }
    }

    /// Starts to watch a response that is being handed to its socket.
    #[must_use]
    pub fn track(&self, permit: BytePermit, socket: &Arc<SocketControl>) -> Arc<OversizePermit> {
        let held = Arc::new(OversizePermit {
            _permit: permit,
            socket: Arc::clone(socket),
            progress: Mutex::new(Instant::now()),
        });
        let mut all = self.in_flight.lock();
        all.retain(|held| held.strong_count() > 0);
        all.push(Arc::downgrade(&held));
        held
    }

    fn close_stalled(&self) {
        let (mut all, now) = (self.in_flight.lock(), Instant::now());
        let held: Vec<Arc<OversizePermit>> = all.iter().filter_map(Weak::upgrade).collect();
        let idle_for = |held: &OversizePermit| now.saturating_duration_since(*held.progress.lock());
        // Per connection: the number of responses, and the time since any of them progressed.
        let mut sockets = HashMap::new();
        for held in &held {
            let (count, min_idle) = sockets.entry(Arc::as_ptr(&held.socket)).or_insert((0_u32, Duration::MAX));
            (*count, *min_idle) = (*count + 1, idle_for(held).min(*min_idle));
        }
        all.clear();
        for held in &held {
            let (count, min_idle) = sockets[&Arc::as_ptr(&held.socket)];
            if min_idle >= STALL_TIMEOUT || idle_for(held) >= STALL_TIMEOUT * count {
                held.socket.close();
            } else {
                all.push(Arc::downgrade(held));
            }
        }
        let responses = held.len() - all.len();
        if responses > 0 {
            tracing::warn!(responses, "closed the connections of stalled consumers to free response memory");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn memory_pressure_closes_a_stalled_connection_but_not_a_slow_one() {
        let oversize = OversizeBudget::new(2 << 20);
        let sockets: [Arc<SocketControl>; 2] = Default::default();
        let [stuck, slow] =
            sockets.each_ref().map(|socket| oversize.track(oversize.try_acquire(1 << 20, None).expect("free"), socket));
        let [stuck_closed, slow_closed] = sockets.each_ref().map(|socket| socket.closed());
        let mut stuck_closed = std::pin::pin!(stuck_closed);
        tokio::time::sleep(STALL_TIMEOUT * 60).await;
        assert!((&mut stuck_closed).now_or_never().is_none(), "no fetch needs its memory yet");
        slow.progress();
        assert!(oversize.try_acquire(1, None).is_none());
        let other = SocketControl::default();
        let connection = async move {
            stuck_closed.await;
            drop(stuck);
        };
        tokio::join!(oversize.reserve(1 << 20, &other), connection);
        assert!(slow_closed.now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn catch_up_reservations_leave_memory_for_tail_reads_and_shrink_to_fit() {
        let (oversize, socket) = (OversizeBudget::new(4 << 20), SocketControl::default());
        let first = oversize.reserve_for_catch_up(1 << 20, &socket).await;
        let mut second = std::pin::pin!(oversize.reserve_for_catch_up(1 << 20, &socket));
        assert!((&mut second).now_or_never().is_none());
        assert!(oversize.reserve(3 << 20, &socket).now_or_never().is_some(), "also on the same connection");
        let _first = oversize.try_acquire(1 << 19, Some(first)).expect("it was reserved");
        assert_eq!(oversize.memory.available(), 7 << 19);
        assert!(
            oversize.try_acquire(4 << 20, Some(second.await)).is_none(),
            "a short reservation cannot overdraw the budget"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn responses_on_a_shared_socket_get_a_longer_but_bounded_timeout() {
        let (oversize, socket) = (OversizeBudget::new(4 << 20), Arc::<SocketControl>::default());
        let held = [(); 4].map(|()| oversize.track(oversize.try_acquire(1 << 20, None).expect("free"), &socket));
        let mut closed = std::pin::pin!(socket.closed());
        for (moving, stuck) in [(&held[..], false), (&held[1..], true)] {
            for answer in moving.iter().cycle().take(12) {
                tokio::time::sleep(STALL_TIMEOUT / 2).await;
                answer.progress();
                oversize.close_stalled();
            }
            assert_eq!((&mut closed).now_or_never().is_some(), stuck);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_has_one_queue_position_however_many_fetches_wait() {
        let (oversize, greedy, other) =
            (OversizeBudget::new(1 << 20), SocketControl::default(), SocketControl::default());
        let all = oversize.try_acquire(1 << 20, None);
        let mut many =
            Box::pin(futures::future::select_all((0..9).map(|_| Box::pin(oversize.reserve(1 << 20, &greedy)))));
        let mut one = Box::pin(oversize.reserve(1 << 20, &other));
        assert!((&mut many).now_or_never().is_none() && (&mut one).now_or_never().is_none());
        drop(all);
        let (first, _, _rest) = many.await;
        drop(first);
        assert!(one.now_or_never().is_some());
    }
}
