//! A client socket with read backpressure.
//!
//! HTTP/2 buffers everything that it reads until a call consumes it. So the socket is read in bounded steps, and not at
//! all while one of its calls waits for memory.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{ready, Context, Poll};

use quorate_host::net::accept::Accepted;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::SocketControl;

/// A connection that obeys its [`SocketControl`].
#[derive(Debug)]
pub(super) struct Socket {
    stream: Accepted,
    control: Arc<SocketControl>,
    /// Yield to the connection's calls after reading this many bytes.
    yield_after: usize,
    /// Bytes read since the last yield.
    read_since_yield: usize,
}

impl Socket {
    pub fn new(stream: Accepted, control: Arc<SocketControl>, yield_after: usize) -> Self {
        Self { stream, control, yield_after, read_since_yield: 0 }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = std::mem::take(&mut self.read_since_yield);
        ready!(self.control.poll_readable(context));
        if read >= self.yield_after {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = into.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, into))?;
        self.read_since_yield = read + into.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
