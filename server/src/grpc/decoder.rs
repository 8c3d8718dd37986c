//! Reads the messages of one call, within the node's memory budget. tonic's own decoder buffers whatever arrives, on
//! all streams at once, and keeps the memory of each stream's largest message.
//!
//! ```text
//!   length ─► small? ─ yes ───────────────────────────────────────► read the message
//!               └─ no ─► memory within 300 ms? (socket paused) ─ yes ──┘
//!                              └─ no ─► skip the message: BUSY
//! ```

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use http_body::Body as _;
use prost::encoding::{decode_key, decode_varint, WireType};
use quorate_proto::refusal::{Reason, Refusal};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::Status;

use super::encoder::PREFIX_LEN;
use crate::limits::{BytePermit, ByteSemaphore, Connection};

/// The largest message accepted.
pub(super) const MESSAGE_MAX: usize = 5 << 20;
/// Messages up to this length need no reservation, so they never queue behind large ones. The connection's HTTP/2
/// window bounds their total.
pub(super) const SMALL_MESSAGE_MAX: usize = 16 << 10;
/// The longest wait for memory. It is below the 500 ms after which the SDK probes a silent connection.
const MEMORY_TIMEOUT: Duration = Duration::from_millis(300);
/// A call fails if its message makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// While memory is low, fewer bytes than this do not count as progress.
const MIN_PROGRESS_BYTES: usize = 256 << 10;
/// The field number of `PublishRequest.tag`, which is encoded first, and its maximum encoded length.
const TAG_FIELD: (u32, usize) = (1, 11);

/// The result of reading one message.
#[derive(Debug)]
pub(super) enum Decoded {
    /// The message, and its memory reservation.
    Message(Bytes, Option<BytePermit>),
    /// There was no memory, and the message was skipped. Has the tag, if it was a publish.
    Refused(u64, Box<Refusal>),
}

/// Decodes the messages of one call.
pub(super) struct RequestDecoder {
    body: Body,
    /// Bytes received and not yet consumed.
    buffered: Bytes,
    connection: Arc<Connection>,
    budget: ByteSemaphore,
}

impl RequestDecoder {
    /// The semaphore is shared by the large messages of all connections.
    pub fn new(body: Body, connection: Arc<Connection>, memory: ByteSemaphore) -> Self {
        Self { body, buffered: Bytes::new(), connection, budget: memory }
    }

    /// Returns the length of the next message, or `None` at the end of the stream. Not cancellation-safe.
    pub async fn next_length(&mut self) -> Result<Option<usize>, Status> {
        if !self.fill_buffer().await? {
            return Ok(None);
        }
        let mut prefix = self.read(PREFIX_LEN, PREFIX_LEN).await?;
        if prefix.get_u8() != 0 {
            return Err(Status::unimplemented("gRPC compression is not supported; compress the batch instead"));
        }
        match prefix.get_u32() as usize {
            length @ ..=MESSAGE_MAX => Ok(Some(length)),
            length => Err(Status::out_of_range(format!("the message has {length} bytes; the limit is {MESSAGE_MAX}"))),
        }
    }

    /// Reads the message whose length was just returned.
    pub async fn read_message(&mut self, length: usize) -> Result<Decoded, Status> {
        if length <= SMALL_MESSAGE_MAX {
            return Ok(Decoded::Message(self.read(length, length).await?, None));
        }
        let connection = Arc::clone(&self.connection);
        let (exclusive, bytes) = (connection.large_request_lock.try_lock(), length as u64);
        let memory = if exclusive.is_ok() {
            tokio::time::timeout(MEMORY_TIMEOUT, connection.socket.pause_during(self.budget.acquire(bytes))).await.ok()
        } else {
            // Another large message of this connection needs the socket, so do not pause it. Leave a quarter for other
            // connections.
            self.budget.try_acquire(bytes).filter(|_| self.budget.available() >= self.budget.limit() / 4)
        };
        if memory.is_some() {
            return Ok(Decoded::Message(self.read(length, length).await?, memory));
        }
        let mut head = self.read(length, TAG_FIELD.1).await?;
        let tagged = decode_key(&mut head).is_ok_and(|key| key == (TAG_FIELD.0, WireType::Varint));
        let tag = decode_varint(&mut head).ok().filter(|_| tagged).unwrap_or_default();
        let what = "the node has no memory left for receiving large requests";
        let action = "retry after the delay; if this persists, send less or raise `memory.queued_request_max_bytes`";
        let busy = Refusal::new(Reason::Busy, what, format!("a request of {length} bytes"), action);
        Ok(Decoded::Refused(tag, Box::new(busy.retry_after(MEMORY_TIMEOUT))))
    }

    /// Consumes `length` bytes and returns a copy of the leading ones, so that nothing pins the connection's buffer.
    async fn read(&mut self, mut length: usize, keep_bytes: usize) -> Result<Bytes, Status> {
        let mut bytes = Vec::with_capacity(keep_bytes);
        // The time of the last progress, and the bytes that remained then.
        let mut last_progress: Option<(Instant, usize)> = None;
        while length > 0 {
            if self.buffered.is_empty() {
                let memory_low = self.budget.available() < self.budget.limit() / 4;
                let stalled_since = last_progress.filter(|(_, left)| memory_low && left - length < MIN_PROGRESS_BYTES);
                let (since, _) = *last_progress.insert(stalled_since.unwrap_or((Instant::now(), length)));
                let timed_out =
                    |_| Status::unavailable(format!("the upload of a message stalled for {STALL_TIMEOUT:?}"));
                if !tokio::time::timeout_at(since + STALL_TIMEOUT, self.fill_buffer()).await.map_err(timed_out)?? {
                    return Err(Status::invalid_argument("the request ends in the middle of a message"));
                }
            }
            let piece = self.buffered.split_to(length.min(self.buffered.len()));
            length -= piece.len();
            bytes.extend_from_slice(&piece[..piece.len().min(keep_bytes - bytes.len())]);
        }
        Ok(bytes.into())
    }

    /// Waits for data. Returns false at the end of the stream.
    async fn fill_buffer(&mut self) -> Result<bool, Status> {
        while self.buffered.is_empty() {
            let Some(frame) = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context)).await else {
                return Ok(false);
            };
            self.buffered = frame?.into_data().unwrap_or_default();
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use futures::channel::mpsc::{unbounded, UnboundedSender};
    use futures::{FutureExt, StreamExt};
    use http_body::Frame;
    use http_body_util::StreamBody;
    use prost::Message;
    use quorate_proto::v1::{publish_request::Payload, PublishRequest};
    use tonic::Code;

    use super::*;
    use crate::grpc::encoder::encode_message;
    use crate::limits::{Quota, ResponseBudget};

    const MIB: usize = 1 << 20;

    fn connection() -> Arc<Connection> {
        Arc::new(Connection::new(Quota::default().into(), ResponseBudget::new(1), 1))
    }

    fn call(connection: &Arc<Connection>, memory: &ByteSemaphore) -> (UnboundedSender<Bytes>, RequestDecoder) {
        let (client, sent) = unbounded();
        let body = Body::new(StreamBody::new(sent.map(|bytes| Ok::<_, Status>(Frame::data(bytes)))));
        (client, RequestDecoder::new(body, Arc::clone(connection), memory.clone()))
    }

    fn publish(tag: u64, bytes: usize) -> Bytes {
        let payload = Some(Payload::Batch(vec![7; bytes].into()));
        encode_message(&PublishRequest { tag, payload, ..PublishRequest::default() }).remove(0)
    }

    /// Reads the next publish and returns its tag, as `Err` if it was refused.
    async fn next_tag(messages: &mut RequestDecoder) -> Result<Result<u64, u64>, Code> {
        let length = messages.next_length().await.map_err(|status| status.code())?.expect("another message follows");
        Ok(match messages.read_message(length).await.map_err(|status| status.code())? {
            Decoded::Message(bytes, _) => Ok(PublishRequest::decode(bytes).expect("the message is unchanged").tag),
            Decoded::Refused(tag, _) => Err(tag),
        })
    }

    #[tokio::test]
    async fn messages_decode_the_same_at_any_frame_boundary() {
        let all = [publish(1, 0), publish(2, 40), publish(3, SMALL_MESSAGE_MAX), publish(4, 3)].concat();
        for frame in [1, 4, 5, 7, 4_096, all.len()] {
            let (client, mut messages) = call(&connection(), &ByteSemaphore::new(1 << 20));
            all.chunks(frame).for_each(|bytes| client.unbounded_send(Bytes::copy_from_slice(bytes)).expect("open"));
            drop(client);
            for tag in 1..=4 {
                assert_eq!(next_tag(&mut messages).await, Ok(Ok(tag)));
            }
            assert_eq!(messages.next_length().await.expect("a clean end"), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn without_memory_the_socket_pauses_and_only_large_messages_are_refused() {
        let (connection, memory) = (connection(), ByteSemaphore::new(2 << 20));
        let (client, mut messages) = call(&connection, &memory);
        let reads = || connection.socket.poll_readable(&Context::from_waker(Waker::noop())).is_ready();
        for (tag, bytes) in [(u64::MAX, MIB), (2, 100), (3, MIB)] {
            client.unbounded_send(publish(tag, bytes)).expect("open");
        }
        let others = memory.try_acquire(2 << 20);
        let mut first = Box::pin(next_tag(&mut messages));
        assert!((&mut first).now_or_never().is_none() && !reads());
        assert_eq!(first.await, Ok(Err(u64::MAX)));
        assert!(reads());
        assert_eq!(next_tag(&mut messages).await, Ok(Ok(2)));
        let mut third = Box::pin(next_tag(&mut messages));
        assert!((&mut third).now_or_never().is_none());
        drop(others);
        assert_eq!(third.await, Ok(Ok(3)));
    }

    #[tokio::test(start_paused = true)]
    async fn partial_messages_time_out_and_one_connection_cannot_take_all_memory() {
        let (greedy, memory) = (connection(), ByteSemaphore::new(8 << 20));
        let halves = (0..20).map(|tag| {
            let (client, mut messages) = call(&greedy, &memory);
            client.unbounded_send(publish(tag, MIB).slice(..MIB / 2)).expect("open");
            async move { (next_tag(&mut messages).await, client).0 }
        });
        let mut halves = Box::pin(futures::future::join_all(halves));
        assert!((&mut halves).now_or_never().is_none());
        let (client, mut messages) = call(&connection(), &memory);
        client.unbounded_send(publish(77, MIB)).expect("open");
        assert_eq!(next_tag(&mut messages).now_or_never(), Some(Ok(Ok(77))));
        assert_eq!(halves.await, [Err(Code::Unavailable); 20]);
        assert_eq!(memory.available(), memory.limit());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_upload_is_tolerated_only_while_memory_is_plentiful() {
        for (memory, expected) in [(8 << 20, Ok(Ok(1))), (1 << 20, Err(Code::Unavailable))] {
            let (client, mut messages) = call(&connection(), &ByteSemaphore::new(memory));
            tokio::spawn(async move {
                for piece in publish(1, MIB).chunks(10_000) {
                    let _ = client.unbounded_send(Bytes::copy_from_slice(piece));
                    tokio::time::sleep(STALL_TIMEOUT / 2).await;
                }
            });
            assert_eq!(next_tag(&mut messages).await, expected);
        }
    }

    #[tokio::test]
    async fn malformed_framing_ends_the_call_with_a_specific_status() {
        let cases: [(&[u8], Code); 4] = [
            (&[0, 0xff, 0, 0, 0], Code::OutOfRange),
            (&[1, 0, 0, 0, 0], Code::Unimplemented),
            (&[0, 0], Code::InvalidArgument),
            (&[0, 0, 0, 0, 9, 1], Code::InvalidArgument),
        ];
        for (bytes, code) in cases {
            let (client, mut messages) = call(&connection(), &ByteSemaphore::new(1 << 20));
            client.unbounded_send(bytes.into()).expect("open");
            drop(client);
            assert_eq!(next_tag(&mut messages).await, Err(code), "{bytes:?}");
        }
    }
}
