//! A TCP stream that holds back writes while the peer's kernel acknowledges nothing.
//!
//! Voters refuse to replace a leader for a fixed time after its last message (protocol V1b). A leader that can send but
//! not receive should end that period by releasing its term (F3). However, TCP stops sending new data at its first
//! retransmission timeout (RFC 6298), so the release is never sent. Every heartbeat sent before that timeout prolongs
//! the outage, and the timeout varies from 0.2 s to several seconds. This gate bounds it at [`ACK_TIMEOUT`].
//!
//! A closed gate lets single bytes through. They do not complete a message, but after a brief interruption they trigger
//! the acknowledgement that lets TCP recover early. No data is dropped. A slow or stopped peer process does not close
//! the gate, because its kernel still acknowledges.

use std::future::Future;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::task::{ready, Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{sleep, Instant, Sleep};

/// The gate closes after bytes have been in flight for this long without any acknowledgement. This is longer than
/// Linux's delayed ACK (200 ms) and shorter than two heartbeat intervals.
const ACK_TIMEOUT: Duration = Duration::from_millis(300);
/// Minimum interval between `TCP_INFO` queries.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Interval between single bytes. Keep-alive closes the connection after 1.5 s, long before a heartbeat is complete.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// The socket of an outgoing peer connection.
pub(super) struct AckGate {
    stream: TcpStream,
    /// When the gate was last found to be open.
    last_open: Instant,
    /// When nothing was last found in flight. Idle time does not count as time without acknowledgements.
    last_idle: Instant,
    /// When the last single byte was written.
    last_probe: Instant,
    delay: Option<Pin<Box<Sleep>>>,
}

impl AckGate {
    pub(super) fn new(stream: TcpStream) -> Self {
        let now = Instant::now();
        Self { stream, last_open: now, last_idle: now, last_probe: now, delay: None }
    }

    /// Waits until writing is allowed. Returns true if the gate is open, and false if only one byte may be written.
    fn poll_acknowledged(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        loop {
            if let Some(held) = &mut self.delay {
                ready!(held.as_mut().poll(cx));
                self.delay = None;
            }
            let now = Instant::now();
            if now - self.last_open < CHECK_INTERVAL {
                return Poll::Ready(true);
            }
            match unacknowledged_for(&self.stream) {
                None => (self.last_open, self.last_idle) = (now, now),
                Some(silence) if silence.min(now - self.last_idle) < ACK_TIMEOUT => self.last_open = now,
                Some(_) if now - self.last_probe >= PROBE_INTERVAL => {
                    self.last_probe = now;
                    return Poll::Ready(false);
                }
                Some(_) => self.delay = Some(Box::pin(sleep(CHECK_INTERVAL))),
            }
        }
    }
}

/// Time since the last acknowledgement, if segments are in flight (`TCP_INFO`, tcp(7)). `None` if the query fails.
#[allow(unsafe_code, reason = "neither the standard library, rustix nor socket2 reads TCP_INFO")]
fn unacknowledged_for(stream: &TcpStream) -> Option<Duration> {
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: `tcp_info` consists of integers, so any bit pattern is valid. The kernel writes at most `length` bytes.
    // The descriptor is open while `stream` is borrowed.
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

    /// Makes the kernel drop all incoming packets of the socket, with the BPF filter `ret #0`.
    fn drop_incoming(socket: &AckGate) {
        SockRef::from(&socket.stream).attach_filter(&[SockFilter::new(0x06, 0, 0, 0)]).unwrap();
    }

    #[tokio::test]
    async fn writes_are_held_without_acknowledgements_and_resume_in_order() {
        let (mut socket, mut peer) = pair().await;
        drop_incoming(&socket);
        socket.write_all(b"a").await.unwrap();
        assert_eq!(peer.read_u8().await.unwrap(), b'a', "sending still works");
        sleep(ACK_TIMEOUT + CHECK_INTERVAL).await;
        let held = Instant::now();
        assert_eq!(socket.write(b"bx").await.unwrap(), 1);
        assert_eq!(socket.write_vectored(&[IoSlice::new(b""), IoSlice::new(b"cx")]).await.unwrap(), 1);
        assert!(held.elapsed() >= PROBE_INTERVAL);

        SockRef::from(&socket.stream).detach_filter().unwrap();
        while unacknowledged_for(&socket.stream).is_some() {
            sleep(CHECK_INTERVAL).await;
        }
        assert_eq!(socket.write(b"de").await.unwrap(), 2);
        assert_eq!(peer.read_u32().await.unwrap().to_be_bytes(), *b"bcde");
    }

    #[tokio::test]
    async fn idle_time_does_not_close_the_gate() {
        let (mut socket, _peer) = pair().await;
        socket.write_all(b"a").await.unwrap();
        while unacknowledged_for(&socket.stream).is_some() {
            sleep(CHECK_INTERVAL).await;
        }
        sleep(ACK_TIMEOUT + CHECK_INTERVAL).await;
        drop_incoming(&socket);
        let first = Instant::now();
        assert!(socket.write_all(b"bb").now_or_never().is_some());
        sleep(CHECK_INTERVAL).await;
        let held = socket.write_all(b"cc").now_or_never().is_none();
        assert!(!held || first.elapsed() >= ACK_TIMEOUT, "the timeout starts with the first byte in flight");
    }
}
