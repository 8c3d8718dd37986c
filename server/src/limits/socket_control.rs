//! What the calls of a connection tell its socket: not to be read for a moment, or to be closed.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use tokio::sync::futures::Notified;
use tokio::sync::Notify;

/// See the module.
#[derive(Debug, Default)]
pub struct SocketControl {
    /// Calls that wait for room in the node.
    waiting: AtomicUsize,
    reader: AtomicWaker,
    closed: Notify,
    /// Held by the one answer that waits for room beyond its share (`oversize.rs`).
    pub(super) in_line: tokio::sync::Mutex<()>,
    /// The same among those that are to come from the segments.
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
    /// The socket is not read until `room` is there: else HTTP/2 would take in a whole window of each connection meanwhile. Nor are pings,
    /// so that must be soon, and must not depend on anything that the client sends.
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

    /// Ends the connection, with all its calls and all that they hold.
    pub fn close(&self) {
        self.closed.notify_waiters();
    }

    /// Ends at the next [`Self::close`] after this call.
    pub fn closed(&self) -> Notified<'_> {
        self.closed.notified()
    }
}
