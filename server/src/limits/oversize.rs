//! Memory for responses that exceed their reservation, because a batch cannot be split. This budget is never overdrawn.
//! A fetch waits for it, and meanwhile closes connections that have stopped reading their oversize responses.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::byte_semaphore::{BytePermit, ByteSemaphore};
use super::socket_control::SocketControl;

/// A response is stalled if none of its chunks was written for this long. The responses of one connection share its
/// socket, so while any of them progresses, the timeout is multiplied by their number.
const STUCK: Duration = Duration::from_secs(1);
/// A waiting fetch checks for stalled responses this often.
const LOOK: Duration = Duration::from_millis(100);

/// The node's budget for oversize responses.
#[derive(Debug)]
pub struct OversizeBudget {
    room: ByteSemaphore,
    /// The part that catch-up reads may hold while they read. They are slow, and must not block consumers at the tail.
    reading: ByteSemaphore,
    held: Mutex<Vec<Weak<OversizePermit>>>,
}

/// Memory for a response that has yet to be read.
#[derive(Debug)]
pub struct Reserved {
    room: BytePermit,
    _reading: Option<BytePermit>,
}

/// The memory of one oversize response, until this is dropped.
#[derive(Debug)]
pub struct OversizePermit {
    _room: BytePermit,
    link: Arc<SocketControl>,
    moved: Mutex<Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl OversizePermit {
    /// Records that a chunk was written.
    pub fn moved(&self) {
        *lock(&self.moved) = Instant::now();
    }
}

impl OversizeBudget {
    /// About `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { room: ByteSemaphore::new(limit), reading: ByteSemaphore::new(limit / 4), held: Mutex::default() }
    }

    /// Takes `bytes` from the reservation, or else from the budget if no other task is waiting.
    #[must_use]
    pub fn take(&self, bytes: u64, reserved: Option<Reserved>) -> Option<BytePermit> {
        let cut = |mut room: BytePermit| room.cut(bytes, &self.room).then_some(room);
        reserved.and_then(|reserved| cut(reserved.room)).or_else(|| self.room.take(bytes))
    }

    /// Waits for memory for a response that will be read from the segments.
    pub async fn wait_behind(&self, bytes: u64, link: &SocketControl) -> Reserved {
        let _alone = link.behind_in_line.lock().await;
        let reading = self.reading.wait(bytes).await;
        Reserved { _reading: Some(reading), ..self.wait(bytes, link).await }
    }

    /// Waits for memory. A connection has one position in the queue, however many of its fetches wait.
    /// Cancellation-safe, but the position is lost.
    pub async fn wait(&self, bytes: u64, link: &SocketControl) -> Reserved {
        let _alone = link.in_line.lock().await;
        // Close no connection while memory is available.
        if let Some(room) = self.room.take(bytes) {
            return Reserved { room, _reading: None };
        }
        let mut turn = std::pin::pin!(self.room.wait(bytes));
        loop {
            self.close_stuck();
            if let Ok(room) = tokio::time::timeout(LOOK, &mut turn).await {
                return Reserved { room, _reading: None };
            }
        }
    }

    /// Starts to watch a response that is being handed to its socket.
    #[must_use]
    pub fn hold(&self, room: BytePermit, link: &Arc<SocketControl>) -> Arc<OversizePermit> {
        let held = Arc::new(OversizePermit { _room: room, link: Arc::clone(link), moved: Mutex::new(Instant::now()) });
        let mut all = lock(&self.held);
        all.retain(|held| held.strong_count() > 0);
        all.push(Arc::downgrade(&held));
        held
    }

    fn close_stuck(&self) {
        let (mut all, now) = (lock(&self.held), Instant::now());
        let held: Vec<Arc<OversizePermit>> = all.iter().filter_map(Weak::upgrade).collect();
        let still = |held: &OversizePermit| now.saturating_duration_since(*lock(&held.moved));
        // Per connection: the number of responses, and the time since any of them progressed.
        let mut links = HashMap::new();
        for held in &held {
            let (count, least) = links.entry(Arc::as_ptr(&held.link)).or_insert((0_u32, Duration::MAX));
            (*count, *least) = (*count + 1, still(held).min(*least));
        }
        all.clear();
        for held in &held {
            let (count, least) = links[&Arc::as_ptr(&held.link)];
            if least >= STUCK || still(held) >= STUCK * count {
                held.link.close();
            } else {
                all.push(Arc::downgrade(held));
            }
        }
        let answers = held.len() - all.len();
        if answers > 0 {
            tracing::warn!(answers, "closed the connections of consumers that read nothing: others need their room");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_takes_nothing_is_closed_once_another_needs_its_room_and_who_is_slow_is_not() {
        let oversize = OversizeBudget::new(2 << 20);
        let links: [Arc<SocketControl>; 2] = Default::default();
        let [stuck, slow] =
            links.each_ref().map(|link| oversize.hold(oversize.take(1 << 20, None).expect("room"), link));
        let [stuck_closed, slow_closed] = links.each_ref().map(|link| link.closed());
        let mut stuck_closed = std::pin::pin!(stuck_closed);
        tokio::time::sleep(STUCK * 60).await;
        assert!((&mut stuck_closed).now_or_never().is_none(), "it is in nobody's way");
        slow.moved();
        assert!(oversize.take(1, None).is_none());
        let other = SocketControl::default();
        let connection = async move {
            stuck_closed.await;
            drop(stuck);
        };
        tokio::join!(oversize.wait(1 << 20, &other), connection);
        assert!(slow_closed.now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn answers_that_are_still_read_leave_room_for_the_tail_and_keep_only_what_they_need() {
        let (oversize, link) = (OversizeBudget::new(4 << 20), SocketControl::default());
        let first = oversize.wait_behind(1 << 20, &link).await;
        let mut second = std::pin::pin!(oversize.wait_behind(1 << 20, &link));
        assert!((&mut second).now_or_never().is_none());
        assert!(oversize.wait(3 << 20, &link).now_or_never().is_some(), "also on the same connection");
        let _first = oversize.take(1 << 19, Some(first)).expect("it was reserved");
        assert_eq!(oversize.room.left(), 7 << 19);
        assert!(oversize.take(4 << 20, Some(second.await)).is_none(), "too little was reserved: nothing is overdrawn");
    }

    #[tokio::test(start_paused = true)]
    async fn answers_that_share_a_slow_socket_are_not_stuck_but_none_hides_behind_the_others_for_long() {
        let (oversize, link) = (OversizeBudget::new(4 << 20), Arc::<SocketControl>::default());
        let held = [(); 4].map(|()| oversize.hold(oversize.take(1 << 20, None).expect("room"), &link));
        let mut closed = std::pin::pin!(link.closed());
        for (moving, stuck) in [(&held[..], false), (&held[1..], true)] {
            for answer in moving.iter().cycle().take(12) {
                tokio::time::sleep(STUCK / 2).await;
                answer.moved();
                oversize.close_stuck();
            }
            assert_eq!((&mut closed).now_or_never().is_some(), stuck);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_that_wants_many_answers_is_before_another_with_one_of_them() {
        let (oversize, greedy, other) =
            (OversizeBudget::new(1 << 20), SocketControl::default(), SocketControl::default());
        let all = oversize.take(1 << 20, None);
        let mut many = Box::pin(futures::future::select_all((0..9).map(|_| Box::pin(oversize.wait(1 << 20, &greedy)))));
        let mut one = Box::pin(oversize.wait(1 << 20, &other));
        assert!((&mut many).now_or_never().is_none() && (&mut one).now_or_never().is_none());
        drop(all);
        let (first, _, _rest) = many.await;
        drop(first);
        assert!(one.now_or_never().is_some());
    }
}
