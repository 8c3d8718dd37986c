//! Lets a connection's requests pause or close its socket.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use tokio::sync::futures::Notified;
use tokio::sync::Notify;

/// The control handle of one socket.
#[derive(Debug, Default)]
pub struct SocketControl {
    /// The number of requests that wait for memory.
    waiting: AtomicUsize,
    reader: AtomicWaker,
    closed: Notify,
    /// Held by the connection's one response that waits for oversize memory.
    pub(super) in_line: tokio::sync::Mutex<()>,
    /// The same, among responses from the segments.
    pub(super) behind_in_line: tokio::sync::Mutex<()>,
}

struct Waits<'a>(&'a SocketControl);

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        if self.0.waiting.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.reader.wake();
        }
    }
}

impl SocketControl {
    /// Pauses reading from the socket until the future completes. Otherwise HTTP/2 would buffer a whole window per
    /// connection. Pings are not read either, so the future must complete soon and must not depend on the client.
    pub async fn paused_for<T>(&self, room: impl Future<Output = T>) -> T {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _waits = Waits(self);
        room.await
    }

    /// Ready while the socket may be read.
    pub fn poll_readable(&self, context: &Context<'_>) -> Poll<()> {
        let open = || self.waiting.load(Ordering::SeqCst) == 0;
        if !open() {
            self.reader.register(context.waker());
            if !open() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Closes the connection, which ends its calls and frees their memory.
    pub fn close(&self) {
        self.closed.notify_waiters();
    }

    /// Completes at the next [`Self::close`] after this call.
    pub fn closed(&self) -> Notified<'_> {
        self.closed.notified()
    }
}
