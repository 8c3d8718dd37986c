//! Room for answers that are larger than their share (`room.rs`), as a batch cannot be cut. It is never overdrawn: who finds none waits,
//! and connections that have stopped taking theirs are closed for him (case 29).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

use super::{Arrived, Arriving, Link};

/// An answer of which no piece has left for so long is stuck.
const STUCK: Duration = Duration::from_secs(1);
/// Who waits looks for stuck ones this often.
const LOOK: Duration = Duration::from_millis(100);

/// See the module.
#[derive(Debug)]
pub struct Oversize {
    room: Arriving,
    held: Mutex<Vec<Weak<Held>>>,
}

/// One answer's part of it, until this is dropped.
#[derive(Debug)]
pub struct Held {
    _room: Arrived,
    link: Arc<Link>,
    moved: Mutex<Instant>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Every critical section leaves it whole.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Held {
    /// A piece of it has left.
    pub fn moved(&self) {
        *lock(&self.moved) = Instant::now();
    }
}

impl Oversize {
    /// About `limit` bytes.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { room: Arriving::new(limit), held: Mutex::default() }
    }

    /// Room, if there is some now and nobody waits.
    #[must_use]
    pub fn take(&self, bytes: u64) -> Option<Arrived> {
        self.room.take(bytes)
    }

    /// Waits for its turn.
    ///
    /// Cancellation: safe, and the turn is lost.
    pub async fn wait(&self, bytes: u64) -> Arrived {
        let mut turn = std::pin::pin!(self.room.wait(bytes));
        loop {
            self.close_stuck();
            if let Ok(room) = tokio::time::timeout(LOOK, &mut turn).await {
                return room;
            }
        }
    }

    /// The answer that this room was taken for is handed to `link` now.
    #[must_use]
    pub fn hold(&self, room: Arrived, link: &Arc<Link>) -> Arc<Held> {
        let held = Arc::new(Held { _room: room, link: Arc::clone(link), moved: Mutex::new(Instant::now()) });
        let mut all = lock(&self.held);
        all.retain(|held| held.strong_count() > 0);
        all.push(Arc::downgrade(&held));
        held
    }

    fn close_stuck(&self) {
        let (mut all, now) = (lock(&self.held), Instant::now());
        let before = all.iter().filter(|held| held.strong_count() > 0).count();
        all.retain(|held| {
            held.upgrade().is_some_and(|held| {
                let stuck = now.saturating_duration_since(*lock(&held.moved)) >= STUCK;
                if stuck {
                    held.link.close();
                }
                !stuck
            })
        });
        let answers = before - all.len();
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
        let oversize = Oversize::new(2 << 20);
        let links: [Arc<Link>; 2] = Default::default();
        let [stuck, slow] = links.each_ref().map(|link| oversize.hold(oversize.take(1 << 20).expect("room"), link));
        let [stuck_closed, slow_closed] = links.each_ref().map(|link| link.closed());
        let mut stuck_closed = std::pin::pin!(stuck_closed);
        tokio::time::sleep(STUCK * 60).await;
        assert!((&mut stuck_closed).now_or_never().is_none(), "it is in nobody's way");
        slow.moved();
        assert!(oversize.take(1).is_none());
        let connection = async move {
            stuck_closed.await;
            drop(stuck);
        };
        tokio::join!(oversize.wait(1 << 20), connection);
        assert!(slow_closed.now_or_never().is_none());
    }
}
