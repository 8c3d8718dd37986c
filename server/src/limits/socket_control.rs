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
    pauses: AtomicUsize,
    reader: AtomicWaker,
    closed: Notify,
    /// Held by the connection's one response that waits for oversize memory.
    pub(super) oversize_lock: tokio::sync::Mutex<()>,
    /// Held by the connection's one catch-up read that waits for oversize memory.
    pub(super) catch_up_oversize_lock: tokio::sync::Mutex<()>,
}

struct PauseGuard<'a>(&'a SocketControl);

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        if self.0.pauses.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.reader.wake();
        }
    }
}

impl SocketControl {
    /// Pauses reading from the socket until the future completes. Otherwise HTTP/2 would buffer a whole window per
    /// connection. Pings are not read either, so the future must complete soon and must not depend on the client.
    pub async fn pause_during<T>(&self, memory: impl Future<Output = T>) -> T {
        self.pauses.fetch_add(1, Ordering::SeqCst);
        let _pause = PauseGuard(self);
        memory.await
    }

    /// Ready while the socket may be read.
    pub fn poll_readable(&self, context: &Context<'_>) -> Poll<()> {
        let open = || self.pauses.load(Ordering::SeqCst) == 0;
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
