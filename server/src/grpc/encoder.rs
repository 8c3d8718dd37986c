//! Encodes gRPC responses without copying stored batches. A response keeps its memory reservation until its last chunk
//! has been written to the socket.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::{self, BoxStream, Stream, StreamExt};
use http_body::Frame;
use prost::encoding::{encode_key, encode_varint, encoded_len_varint, key_len, WireType};
use prost::Message;
use quorate_proto::v1::{self, fetch_response::Payload};
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codegen::http;

use super::convert;
use crate::broker::{FetchPayload, FetchResponse};
use crate::limits::ResponseReservation;

/// The field `batches` of a `FetchResponse`.
const BATCHES_FIELD: u32 = 1;
/// The field `data` of a `SubscribeResponse`.
const DATA_FIELD: u32 = 1;
/// The gRPC message prefix: a compression flag and the length.
pub(super) const PREFIX_LEN: usize = 5;
/// An oversize response is written in chunks of this length, to distinguish a slow consumer from a stalled one.
const OVERSIZE_CHUNK_BYTES: usize = 256 << 10;

/// The chunks of one message.
pub(super) type Chunks = Vec<Bytes>;

/// Completes, with an error, once the whole message has been written or the connection is gone.
pub(super) type Written = oneshot::Receiver<Infallible>;

/// One chunk. The connection drops it after writing it.
struct Chunk {
    bytes: Bytes,
    message: Arc<(ResponseReservation, Option<oneshot::Sender<Infallible>>)>,
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if let Some(held) = &self.message.0.oversize {
            held.progress();
        }
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A `v1::FetchResponse` whose `batches` field is still in the buffers that it was read into.
pub(super) struct FetchMessage {
    /// Every field except `batches`.
    head: v1::FetchResponse,
    /// `None` if the response has decoded records instead.
    batches: Option<Vec<Bytes>>,
    reservation: ResponseReservation,
}

impl From<FetchResponse> for FetchMessage {
    fn from(response: FetchResponse) -> Self {
        let (payload, batches) = match response.payload {
            FetchPayload::Batches(batches) => (None, Some(batches)),
            FetchPayload::Records(records) => (Some(Payload::Records(convert::records(records))), None),
        };
        let head = v1::FetchResponse {
            payload,
            next_offset: response.next_offset.get(),
            readable_end: response.readable_end.get(),
            high_watermark: response.high_watermark.get(),
            low_watermark: response.low_watermark.get(),
            epoch: response.term.get(),
        };
        Self { head, batches, reservation: response.reservation }
    }
}

impl FetchMessage {
    /// The length of the whole `v1::FetchResponse`.
    pub fn encoded_len(&self) -> usize {
        self.head.encoded_len() + self.batches_len().map_or(0, |length| field_length(BATCHES_FIELD, length))
    }

    /// Encodes the response to a `Fetch` call.
    pub fn into_response(self) -> Chunks {
        self.encode(None, None)
    }

    /// Encodes a `SubscribeResponse`.
    pub fn into_push(self) -> (Chunks, Written) {
        let (writing, written) = oneshot::channel();
        (self.encode(Some(DATA_FIELD), Some(writing)), written)
    }

    fn batches_len(&self) -> Option<usize> {
        self.batches.as_ref().map(|batches| batches.iter().map(Bytes::len).sum())
    }

    /// With `outer_field`, the response becomes that field of an enclosing message.
    fn encode(self, outer_field: Option<u32>, writing: Option<oneshot::Sender<Infallible>>) -> Chunks {
        let length = self.encoded_len();
        let mut head = prefix(outer_field.map_or(length, |field| field_length(field, length)));
        if let Some(field) = outer_field {
            begin_field(field, length, &mut head);
        }
        head.reserve(self.head.encoded_len());
        self.head.encode(&mut head).expect("the buffer grows");
        if let Some(length) = self.batches_len() {
            begin_field(BATCHES_FIELD, length, &mut head);
        }
        let step = if self.reservation.oversize.is_some() { OVERSIZE_CHUNK_BYTES } else { usize::MAX };
        let split = |mut bytes: Bytes| {
            std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(step.min(bytes.len()))))
        };
        let message = Arc::new((self.reservation, writing));
        let piece = |bytes| Bytes::from_owner(Chunk { bytes, message: Arc::clone(&message) });
        std::iter::once(head.freeze()).chain(self.batches.into_iter().flatten()).flat_map(split).map(piece).collect()
    }
}

/// A message without stored batches.
pub(super) fn encode_message(message: &impl Message) -> Chunks {
    let mut bytes = prefix(message.encoded_len());
    message.encode(&mut bytes).expect("the buffer grows");
    vec![bytes.freeze()]
}

fn field_length(field: u32, length: usize) -> usize {
    key_len(field) + encoded_len_varint(length as u64) + length
}

fn begin_field(field: u32, length: usize, head: &mut BytesMut) {
    encode_key(field, WireType::LengthDelimited, head);
    encode_varint(length as u64, head);
}

fn prefix(length: usize) -> BytesMut {
    let mut head = BytesMut::with_capacity(PREFIX_LEN + 64);
    head.put_u8(0);
    head.put_u32(u32::try_from(length).expect("responses are far below 4 GiB"));
    head
}

/// A response with these messages, followed by the status `OK`.
pub(super) fn response(messages: impl Stream<Item = Chunks> + Send + 'static) -> http::Response<Body> {
    let mut trailers = http::HeaderMap::new();
    trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
    let frames = messages.flat_map(stream::iter).map(Frame::data).chain(stream::iter([Frame::trailers(trailers)]));
    grpc_response(Body::new(Frames(frames.boxed())))
}

/// A request body with this one message.
pub(super) fn request_body(message: Bytes) -> Body {
    let frames = [prefix(message.len()).freeze(), message].map(Frame::data);
    Body::new(Frames(stream::iter(frames).boxed()))
}

/// Wraps a body of messages and trailers in a gRPC response.
pub(super) fn grpc_response(body: Body) -> http::Response<Body> {
    let mut response = http::Response::new(body);
    let grpc = http::HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(http::header::CONTENT_TYPE, grpc);
    response
}

struct Frames(BoxStream<'static, Frame<Bytes>>);

impl http_body::Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_next_unpin(context).map(|frame| frame.map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::ids::{Offset, Term};
    use quorate_proto::v1::subscribe_response::Kind;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::limits::ResponseBudget;

    /// Decodes the chunks as a client would.
    fn received<M: Message + Default>(chunks: &Chunks) -> M {
        let bytes = chunks.concat();
        assert_eq!(
            (bytes[0], u32::from_be_bytes(bytes[1..5].try_into().unwrap()) as usize),
            (0, bytes.len() - PREFIX_LEN)
        );
        M::decode(&bytes[PREFIX_LEN..]).unwrap()
    }

    #[test]
    fn chunks_decode_to_the_message_and_hold_memory_until_written() {
        let batches = |buffers: Vec<Vec<u8>>| {
            let joined = Payload::Batches(buffers.concat().into());
            (FetchPayload::Batches(buffers.into_iter().map(Bytes::from).collect()), joined)
        };
        for (payload, expected) in [
            batches(vec![]),
            batches(vec![vec![7; 200]]),
            batches(vec![vec![1; 70_000], vec![2; 3], vec![3; 200_000]]),
            (FetchPayload::Records(vec![]), Payload::Records(v1::Records::default())),
        ] {
            let budget = ResponseBudget::new(100);
            let message = || {
                FetchMessage::from(FetchResponse {
                    payload: payload.clone(),
                    next_offset: Offset(300),
                    readable_end: Offset(400),
                    high_watermark: Offset(70_000),
                    low_watermark: Offset(2),
                    term: Term(3),
                    reservation: budget.reserve(9),
                })
            };
            let payload = Some(expected);
            let wanted = v1::FetchResponse {
                payload,
                next_offset: 300,
                readable_end: 400,
                high_watermark: 70_000,
                low_watermark: 2,
                epoch: 3,
            };
            assert_eq!(received::<v1::FetchResponse>(&message().into_response()), wanted);
            let (mut pushed, mut written) = message().into_push();
            assert_eq!(received::<v1::SubscribeResponse>(&pushed).kind, Some(Kind::Data(wanted)));
            pushed.drain(..pushed.len() - 1);
            assert_eq!((budget.used(), written.try_recv()), (9, Err(TryRecvError::Empty)));
            drop(pushed);
            assert_eq!((budget.used(), written.try_recv()), (0, Err(TryRecvError::Closed)));
        }
    }
}
