//! A zero-copy `Fetch` call. The generated gRPC client would first copy every response into a buffer of its own.

use bytes::{Buf, BufMut, Bytes};
use http_body_util::{BodyExt, Full, Limited};
use prost::encoding::{decode_key, decode_varint, DecodeContext, WireType};
use prost::Message;
use quorate_proto::batch::{stored_len, StoredBatchView};
use quorate_proto::v1;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::http;
use tonic::{Code, Status};

use crate::net::security::Channel;
use crate::net::transport::channels::MESSAGE_MAX;

const METHOD: &str = "/quorate.v1.Log/Fetch";
/// The field `batches` of a `FetchResponse`.
const BATCHES: u32 = 1;
/// Length of the gRPC message prefix: the compression flag and the message length.
const GRPC_PREFIX_LEN: usize = 5;
/// Error text for a response that carries decoded records.
pub(crate) const NO_BATCHES: &str = "the response contains records instead of batches";

/// A fetch response with verified batches.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Fetched {
    pub batches: Vec<StoredBatchView>,
    /// All other fields of the response.
    pub metadata: v1::FetchResponse,
}

/// Fetches stored batches. The inner error describes a corrupt response.
///
/// # Errors
/// The gRPC status of a failed call, as the generated client would return it.
pub(crate) async fn fetch(
    mut channel: Channel,
    fetch_request: &v1::FetchRequest,
) -> Result<Result<Fetched, String>, Status> {
    std::future::poll_fn(|context| channel.poll_ready(context)).await.map_err(Status::from_error)?;
    let (head, body) = channel.call(request(fetch_request)).await.map_err(Status::from_error)?.into_parts();
    let body = Limited::new(body, GRPC_PREFIX_LEN + MESSAGE_MAX).collect().await.map_err(Status::from_error)?;
    // A refusal without a body carries its status in the headers.
    match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
        Some(status) if status.code() == Code::Ok => Ok(decode(body.aggregate())),
        Some(status) => Err(status),
        None => {
            // The response came from a proxy. See gRPC's *HTTP to gRPC Status Code Mapping*.
            let code = match head.status {
                http::StatusCode::UNAUTHORIZED => Code::Unauthenticated,
                http::StatusCode::FORBIDDEN => Code::PermissionDenied,
                http::StatusCode::NOT_FOUND => Code::Unimplemented,
                _ => Code::Unavailable,
            };
            Err(Status::new(code, format!("the response ended without a gRPC status (HTTP {})", head.status)))
        }
    }
}

fn request(fetch_request: &v1::FetchRequest) -> http::Request<Body> {
    let length = fetch_request.encoded_len();
    let mut message = Vec::with_capacity(GRPC_PREFIX_LEN + length);
    message.put_u8(0);
    message.put_u32(u32::try_from(length).expect("a fetch request is small"));
    fetch_request.encode(&mut message).expect("the buffer grows");
    http::Request::post(METHOD)
        .version(http::Version::HTTP_2)
        .header(http::header::TE, "trailers")
        .header(http::header::CONTENT_TYPE, "application/grpc")
        .body(Body::new(Full::new(Bytes::from(message))))
        .expect("method and headers are constants")
}

fn decode(mut message: impl Buf) -> Result<Fetched, String> {
    if message.remaining() < GRPC_PREFIX_LEN
        || message.get_u8() != 0
        || message.get_u32() as usize != message.remaining()
    {
        return Err("the response is not a single uncompressed message".to_owned());
    }
    let bad = |error: prost::DecodeError| error.to_string();
    let mut fetched = Fetched::default();
    while message.has_remaining() {
        match decode_key(&mut message).map_err(bad)? {
            (BATCHES, WireType::LengthDelimited) => {
                let length = usize::try_from(decode_varint(&mut message).map_err(bad)?).ok();
                let length =
                    length.filter(|length| *length <= message.remaining()).ok_or("the response is truncated")?;
                fetched.batches = parse_batches((&mut message).take(length))?;
            }
            (field, wire) => {
                fetched.metadata.merge_field(field, wire, &mut message, DecodeContext::default()).map_err(bad)?;
            }
        }
    }
    match fetched.metadata.payload {
        Some(_) => Err(NO_BATCHES.to_owned()),
        None => Ok(fetched),
    }
}

/// Parses and verifies stored batches. Only a batch that spans HTTP/2 frames is copied.
pub(crate) fn parse_batches(mut stored: impl Buf) -> Result<Vec<StoredBatchView>, String> {
    let mut batches = Vec::new();
    while stored.has_remaining() {
        // If a frame ends inside a batch's length prefix, copy all remaining bytes at once.
        let length = stored_len(stored.chunk()).unwrap_or(usize::MAX).min(stored.remaining());
        let mut rest = stored.copy_to_bytes(length);
        while !rest.is_empty() {
            let (batch, after) = StoredBatchView::parse(&rest).map_err(|bad| bad.to_string())?;
            batches.push(batch);
            rest = after;
        }
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    use quorate_proto::batch::{BatchBuilder, BatchIdentity, BatchOptions, Origin, Record, StoredPrefix, Suppressed};
    use quorate_proto::ids::{Offset, Term};
    use quorate_proto::time::LogTime;
    use quorate_proto::v1::fetch_response::Payload;

    use super::*;

    fn stored(offset: u64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.push(&Record { value: "a payment".into(), ..Record::default() }).unwrap();
        let batch = builder.finish(BatchIdentity::default());
        let (base_offset, body_len) = (Offset(offset), u32::try_from(batch.len()).unwrap());
        let prefix = StoredPrefix { base_offset, epoch: Term(1), log_time: LogTime(1), count: 1, visible: 1, body_len };
        [prefix.encode(&Suppressed::default(), &Origin::default()), batch].concat()
    }

    fn message(payload: Payload) -> Bytes {
        let body = v1::FetchResponse { payload: Some(payload), next_offset: 9, ..Default::default() }.encode_to_vec();
        [&[0][..], &u32::try_from(body.len()).unwrap().to_be_bytes(), &body].concat().into()
    }

    fn two() -> Bytes {
        message(Payload::Batches([stored(7), stored(8)].concat().into()))
    }

    #[test]
    fn decoding_does_not_depend_on_frame_boundaries() {
        let whole = decode(two()).unwrap();
        let offsets: Vec<u64> = whole.batches.iter().map(|batch| batch.base_offset().get()).collect();
        assert_eq!((offsets, whole.metadata.next_offset), (vec![7, 8], 9));
        for cut in 0..two().len() {
            assert_eq!(decode(two().slice(..cut).chain(two().slice(cut..))).as_ref(), Ok(&whole), "{cut}");
        }
    }

    #[test]
    fn batches_within_one_frame_are_not_copied() {
        let frames = [7, 8].map(|offset| Bytes::from(stored(offset)));
        let found = parse_batches(frames[0].clone().chain(frames[1].clone())).unwrap();
        for (frame, batch) in frames.iter().zip(found) {
            assert!(frame.as_ptr_range().contains(&batch.batch().bytes().as_ptr()));
        }
    }

    #[test]
    fn truncated_modified_or_mistyped_responses_are_detected() {
        let (whole, intact) = (two(), decode(two()));
        for at in 0..whole.len() {
            assert!(decode(whole.slice(..at)).is_err(), "cut at {at}");
            let mut changed = whole.to_vec();
            changed[at] ^= 0x40;
            assert_ne!(decode(&changed[..]), intact, "changed at {at}");
        }
        assert!(decode(message(Payload::Records(v1::Records::default()))).is_err());
    }
}
