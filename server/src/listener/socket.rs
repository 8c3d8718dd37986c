//! A socket that is watched by whichever runtime uses it. Else the one that accepted it would be woken for all that it does.
//!
//! It is read in small steps, and not at all while a call waits for room: HTTP/2 keeps all that is read until its call takes it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{ready, Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Handle, Id};

use crate::flow::Link;

/// See the module.
#[derive(Debug)]
pub(super) struct Socket {
    /// `None`: a runtime did not take it, and it is closed.
    stream: Option<TcpStream>,
    watched_by: Id,
    link: Arc<Link>,
    /// After so many bytes the calls have their turn.
    step: usize,
    /// Bytes since they had it.
    read: usize,
}

impl Socket {
    /// One of the present runtime.
    pub fn new(stream: TcpStream, link: Arc<Link>, step: usize) -> Self {
        Self { stream: Some(stream), watched_by: Handle::current().id(), link, step, read: 0 }
    }

    /// A runtime that begins to watch a socket learns all that it is ready for: nothing is missed in between.
    fn here(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let here = Handle::current().id();
        if std::mem::replace(&mut self.watched_by, here) != here {
            self.stream = self.stream.take().map(|stream| TcpStream::from_std(stream.into_std()?)).transpose()?;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = std::mem::take(&mut self.read);
        ready!(self.link.poll_readable(context));
        if read >= self.step {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let before = into.filled().len();
        ready!(self.here()?.poll_read(context, into))?;
        self.read = read + into.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.here()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.here()?.poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.here()?.poll_shutdown(context)
    }
}
