//! A connection that says nothing new while its peer's kernel acknowledges nothing.
//!
//! Voters protect a leader for F + D after its last message (V1b). One that hears nobody is meant to end that by its release (F3), but
//! TCP stops sending at its first retransmission time-out (RFC 6298), so the release never leaves. Each heartbeat that leaves before
//! that time-out only prolongs the outage, and the time-out is anything from 0.2 s to seconds. Here it has a bound, [`PATIENCE`].
//!
//! From then on single bytes leave. They make no message, but after a short cut they draw the acknowledgement that lets TCP recover
//! without waiting for its time-out. Nothing is dropped, and a peer whose process is slow or stopped is not concerned: its kernel acknowledges.

use std::future::Future;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{sleep, Instant, Sleep};

/// Writes wait once bytes were under way for so long without any acknowledgement. More than Linux delays one (200 ms), less than two
/// heartbeats.
const PATIENCE: Duration = Duration::from_millis(300);
/// The kernel is asked at most so often.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// From one single byte to the next. The connection is given up after 1.5 s, long before a heartbeat is whole.
const PROBE_EVERY: Duration = Duration::from_millis(100);

/// The sending end of a lane.
pub(super) struct AckGate {
    stream: TcpStream,
    /// When writing was last found to be in order.
    looked: Instant,
    /// When nothing was last found to be under way: an idle connection gets no acknowledgements either.
    idle: Instant,
    /// When the last single byte left.
    probed: Instant,
    held: Option<Pin<Box<Sleep>>>,
}

impl AckGate {
    pub(super) fn new(stream: TcpStream) -> Self {
        let now = Instant::now();
        Self { stream, looked: now, idle: now, probed: now, held: None }
    }

    /// Waits until something may be written: true if anything, false if one byte.
    fn poll_acknowledged(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        loop {
            if let Some(held) = &mut self.held {
                ready!(held.as_mut().poll(cx));
                self.held = None;
            }
            let now = Instant::now();
            if now - self.looked < LOOK_EVERY {
                return Poll::Ready(true);
            }
            match unacknowledged_for(&self.stream) {
                None => (self.looked, self.idle) = (now, now),
                Some(silence) if silence.min(now - self.idle) < PATIENCE => self.looked = now,
                Some(_) if now - self.probed >= PROBE_EVERY => {
                    self.probed = now;
                    return Poll::Ready(false);
                }
                Some(_) => self.held = Some(Box::pin(sleep(LOOK_EVERY))),
            }
        }
    }
}

/// Time since the last acknowledgement, if segments are under way (`TCP_INFO`, tcp(7)). `None` also where the kernel does not tell.
#[allow(unsafe_code, reason = "neither the standard library, rustix nor socket2 reads TCP_INFO")]
fn unacknowledged_for(stream: &TcpStream) -> Option<Duration> {
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: `tcp_info` consists of integers, so any bytes are a value of it; the kernel writes at most `length` of them; the
    // descriptor is open while `stream` is borrowed.
    let (result, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        let to = (&raw mut info).cast();
        (libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut length), info)
    };
    (result == 0 && info.tcpi_unacked > 0).then(|| Duration::from_millis(info.tcpi_last_ack_recv.into()))
}

impl AsyncRead for AckGate {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for AckGate {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if ready!(self.poll_acknowledged(cx)) {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        }
        let first = parts.iter().find_map(|part| part.get(..1));
        Pin::new(&mut self.stream).poll_write(cx, first.unwrap_or_default())
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use socket2::{SockFilter, SockRef};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (AckGate, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = AckGate::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        socket.stream.set_nodelay(true).unwrap();
        (socket, listener.accept().await.unwrap().0)
    }

    /// The kernel drops every packet for it: the filter is `ret #0`.
    fn deafen(socket: &AckGate) {
        SockRef::from(&socket.stream).attach_filter(&[SockFilter::new(0x06, 0, 0, 0)]).unwrap();
    }

    #[tokio::test]
    async fn one_that_hears_nothing_falls_silent_and_goes_on_where_it_was_when_it_hears_again() {
        let (mut socket, mut peer) = pair().await;
        deafen(&socket);
        socket.write_all(b"a").await.unwrap();
        assert_eq!(peer.read_u8().await.unwrap(), b'a', "it is heard");
        sleep(PATIENCE + LOOK_EVERY).await;
        let held = Instant::now();
        assert_eq!(socket.write(b"bx").await.unwrap(), 1);
        assert_eq!(socket.write_vectored(&[IoSlice::new(b""), IoSlice::new(b"cx")]).await.unwrap(), 1);
        assert!(held.elapsed() >= PROBE_EVERY);

        SockRef::from(&socket.stream).detach_filter().unwrap();
        while unacknowledged_for(&socket.stream).is_some() {
            sleep(LOOK_EVERY).await;
        }
        assert_eq!(socket.write(b"de").await.unwrap(), 2);
        assert_eq!(peer.read_u32().await.unwrap().to_be_bytes(), *b"bcde");
    }

    #[tokio::test]
    async fn idleness_holds_no_write() {
        let (mut socket, _peer) = pair().await;
        socket.write_all(b"a").await.unwrap();
        while unacknowledged_for(&socket.stream).is_some() {
            sleep(LOOK_EVERY).await;
        }
        sleep(PATIENCE + LOOK_EVERY).await;
        deafen(&socket);
        let first = Instant::now();
        assert!(socket.write_all(b"bb").now_or_never().is_some());
        sleep(LOOK_EVERY).await;
        let held = socket.write_all(b"cc").now_or_never().is_none();
        assert!(!held || first.elapsed() >= PATIENCE, "patience counts from the first byte under way");
    }
}
