//! The responses of one publish stream, bounded by the size of the requests that they answer.
//!
//! A request reserves its cost in the connection's [`PublishWindow`] before it is read. The cost is released when the
//! transport takes the response. A client that never reads therefore blocks its own requests and nothing else.

use std::collections::VecDeque;
use std::pin::{pin, Pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio_stream::Stream;

use super::connection::PublishWindow;

/// The producing end of a stream of responses `T`, which may end with an error `E`.
#[derive(Debug)]
pub struct ResponseQueue<T, E> {
    state: Mutex<State<T, E>>,
    /// Notified when this stream releases bytes or is closed.
    changed: Notify,
    window: Arc<PublishWindow>,
}

#[derive(Debug)]
struct State<T, E> {
    /// Responses with the cost of their requests.
    queue: VecDeque<(T, u64)>,
    /// Total cost of the requests whose responses the transport has not taken.
    reserved: u64,
    /// Requests that have no response yet.
    pending: usize,
    /// Responses that the transport has taken.
    delivered: u64,
    /// No more requests follow.
    finished: bool,
    /// No more responses are taken.
    closed: bool,
    error: Option<E>,
    waker: Option<Waker>,
}

impl<T, E> State<T, E> {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl<T, E> ResponseQueue<T, E> {
    /// Creates a queue within the connection's `window`, and the stream that drains it.
    #[must_use]
    pub fn new(window: Arc<PublishWindow>) -> (Arc<Self>, ResponseStream<T, E>) {
        let state = State {
            queue: VecDeque::new(),
            reserved: 0,
            pending: 0,
            delivered: 0,
            finished: false,
            closed: false,
            error: None,
            waker: None,
        };
        let queue = Arc::new(Self { state: Mutex::new(state), changed: Notify::new(), window });
        (Arc::clone(&queue), ResponseStream(queue))
    }

    fn state(&self) -> MutexGuard<'_, State<T, E>> {
        self.state.lock()
    }

    fn release(&self, state: &mut State<T, E>, cost: u64) {
        state.reserved -= cost;
        self.window.release(cost);
        self.changed.notify_waiters();
    }

    /// Drops the queued responses, and all later ones.
    fn close(&self, state: &mut State<T, E>) {
        state.closed = true;
        let dropped = state.queue.drain(..).map(|(_, cost)| cost).sum();
        self.release(state, dropped);
    }

    /// Waits until a request of this cost fits the window, and reserves it. Returns false if the stream is closed.
    ///
    /// If the client takes none of its queued responses for `stall_timeout`, the stream ends with `stalled()`.
    pub async fn reserve(&self, cost: u64, stall_timeout: Duration, stalled: impl FnOnce() -> E) -> bool {
        loop {
            let delivered = self.state().delivered;
            if let Ok(reserved) = tokio::time::timeout(stall_timeout, self.wait_for_window(cost)).await {
                return reserved;
            }
            let mut state = self.state();
            if !state.queue.is_empty() && state.delivered == delivered {
                state.error = Some(stalled());
                self.close(&mut state);
                state.wake();
                drop(state);
                tracing::warn!(?stall_timeout, "aborted a publish stream whose client reads no responses");
                return false;
            }
        }
    }

    async fn wait_for_window(&self, cost: u64) -> bool {
        loop {
            let (mut freed, mut changed) = (pin!(self.window.freed()), pin!(self.changed.notified()));
            // Register before checking, so that no change is missed.
            freed.as_mut().enable();
            changed.as_mut().enable();
            {
                let mut state = self.state();
                if state.closed {
                    return false;
                }
                if self.window.try_reserve(state.reserved, cost) {
                    state.reserved += cost;
                    state.pending += 1;
                    return true;
                }
            }
            tokio::select! {
                () = freed => {}
                () = changed => {}
            }
        }
    }

    /// Queues the response to a request that reserved `cost`.
    pub fn respond(&self, response: T, cost: u64) {
        let mut state = self.state();
        state.pending -= 1;
        if state.closed {
            self.release(&mut state, cost);
            return;
        }
        state.queue.push_back((response, cost));
        state.wake();
    }

    /// Queues a message that answers no request.
    pub fn notify(&self, message: T) {
        let mut state = self.state();
        if !state.closed {
            state.queue.push_back((message, 0));
            state.wake();
        }
    }

    /// Releases the reservation of a request that will get no response.
    pub fn cancel(&self, cost: u64) {
        let mut state = self.state();
        state.pending -= 1;
        self.release(&mut state, cost);
    }

    /// Ends the stream after the last pending response, with `error` if there is one.
    pub fn finish(&self, error: Option<E>) {
        let mut state = self.state();
        state.error = state.error.take().or(error);
        state.finished = true;
        state.wake();
    }
}

/// The consuming end of a [`ResponseQueue`]. Dropping it closes the queue.
#[derive(Debug)]
pub struct ResponseStream<T, E>(Arc<ResponseQueue<T, E>>);

impl<T, E> Stream for ResponseStream<T, E> {
    type Item = Result<T, E>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.0.state();
        if let Some((response, cost)) = state.queue.pop_front() {
            state.delivered += 1;
            self.0.release(&mut state, cost);
            return Poll::Ready(Some(Ok(response)));
        }
        if state.closed || (state.finished && state.pending == 0) {
            return Poll::Ready(state.error.take().map(Err));
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl<T, E> Drop for ResponseStream<T, E> {
    fn drop(&mut self) {
        self.0.close(&mut self.0.state());
    }
}

#[cfg(test)]
mod tests {
    use tokio_stream::StreamExt;

    use super::*;

    type Queue = ResponseQueue<u64, &'static str>;

    async fn reserve(queue: &Queue, cost: u64) -> bool {
        queue.reserve(cost, Duration::from_secs(30), || "stalled").await
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_blocks_its_own_requests() {
        let (queue, mut responses) = Queue::new(PublishWindow::new(80));
        assert!(reserve(&queue, 60).await);
        queue.respond(1, 60);
        let mut more = pin!(reserve(&queue, 60));
        assert!(futures::poll!(more.as_mut()).is_pending());
        assert_eq!(responses.next().await, Some(Ok(1)));
        assert!(more.await, "reading frees the window");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_never_reads_is_aborted() {
        let (queue, mut responses) = Queue::new(PublishWindow::new(80));
        assert!(reserve(&queue, 60).await);
        queue.respond(1, 60);
        assert!(!reserve(&queue, 60).await);
        queue.finish(None);
        assert_eq!((responses.next().await, queue.window.used()), (Some(Err("stalled")), 0));
    }

    #[tokio::test]
    async fn the_stream_ends_after_the_last_response() {
        let (queue, mut responses) = Queue::new(PublishWindow::new(100));
        assert!(reserve(&queue, 1).await);
        queue.finish(None);
        queue.respond(9, 1);
        assert_eq!(responses.next().await, Some(Ok(9)));
        assert!(responses.next().await.is_none());
    }

    #[tokio::test]
    async fn a_client_that_disconnects_releases_its_reservations() {
        let (queue, responses) = Queue::new(PublishWindow::new(100));
        assert!(reserve(&queue, 40).await);
        assert!(reserve(&queue, 40).await);
        queue.respond(1, 40);
        drop(responses);
        queue.respond(2, 40);
        assert_eq!(queue.window.used(), 0);
        assert!(!reserve(&queue, 1).await);
    }
}
