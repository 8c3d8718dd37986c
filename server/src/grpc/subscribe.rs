//! `Subscribe`: pushes records as far as the client's credit allows. Each push is an ordinary fetch.
//!
//! A fetch starts only after the previous push was written to the socket. A client that reads nothing therefore holds
//! one response in memory.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, subscribe_request, subscribe_response};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::convert;
use super::encoder::{self, Chunks, FetchMessage, Written};
use crate::broker::{Broker, Caller, FetchRequest, FetchResponse};

/// The long poll behind an idle subscription is repeated after this long.
const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a task that serves a subscription, and returns its messages. Dropping them ends the task.
pub(super) fn start(
    broker: Arc<Broker>,
    caller: Caller,
    requests: Streaming<v1::SubscribeRequest>,
) -> ReceiverStream<Chunks> {
    let (out, messages) = mpsc::channel(1);
    tokio::spawn(async move {
        let kind = match serve(&broker, &caller, requests, &out).await {
            Ok(End::Finished) => return,
            Ok(End::NodeClosing) => subscribe_response::Kind::GoingAway(convert::going_away()),
            Err(refusal) => subscribe_response::Kind::Error(refusal.into()),
        };
        let _ = out.send(encoder::encode_message(&v1::SubscribeResponse { kind: Some(kind) })).await;
    });
    ReceiverStream::new(messages)
}

/// Why a subscription ended without an error.
enum End {
    Finished,
    NodeClosing,
}

async fn serve(
    broker: &Broker,
    caller: &Caller,
    mut requests: Streaming<v1::SubscribeRequest>,
    out: &mpsc::Sender<Chunks>,
) -> Result<End, Refusal> {
    let mut closing = broker.closing();
    let mut position: Option<FetchRequest> = None;
    let mut credit = 0_u64;
    // The client has half-closed the stream, and may still read.
    let mut requests_ended = false;
    let mut unwritten: Option<Written> = None;
    // New credit does not restart this fetch. Otherwise a client that grants credit record by record would starve.
    let mut fetching: Option<BoxFuture<'_, Result<FetchResponse, Refusal>>> = None;
    loop {
        if *closing.borrow_and_update() {
            return Ok(End::NodeClosing);
        }
        if let (None, Some(position), 1..) = (&fetching, &position, credit) {
            let max_bytes = position.max_bytes.min(usize::try_from(credit).unwrap_or(usize::MAX));
            let request = FetchRequest { max_bytes, min_bytes: 1, max_wait: POLL_TIMEOUT, ..position.clone() };
            fetching = Some(Box::pin(async move { broker.fetch(caller, &request).await }));
        }
        if requests_ended && fetching.is_none() {
            return Ok(End::Finished);
        }
        let fetched = async {
            if let Some(written) = &mut unwritten {
                let _ = written.await;
                unwritten = None;
            }
            match &mut fetching {
                Some(fetching) => fetching.await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            request = requests.message(), if !requests_ended => match request.map(|request| request.map(|r| r.kind)) {
                Ok(Some(Some(subscribe_request::Kind::Start(start)))) => {
                    (position, fetching) = (Some(start_position(broker, caller, start)?), None);
                }
                Ok(Some(Some(subscribe_request::Kind::CreditBytes(more)))) => credit = credit.saturating_add(more),
                Ok(Some(None)) => return Err(empty_message(broker)),
                Ok(None) => requests_ended = true,
                Err(_) => return Ok(End::Finished),
            },
            response = fetched => {
                fetching = None;
                let response = response?;
                let Some(position) = position.as_mut() else { return Ok(End::Finished) };
                if std::mem::replace(&mut position.offset, response.next_offset) == response.next_offset {
                    continue;
                }
                let message = FetchMessage::from(response);
                credit = credit.saturating_sub(message.encoded_len() as u64);
                let (chunks, written) = message.into_push();
                if out.send(chunks).await.is_err() {
                    return Ok(End::Finished);
                }
                unwritten = Some(written);
            }
            changed = closing.changed() => {
                if changed.is_err() {
                    return Ok(End::Finished);
                }
            }
            () = out.closed() => return Ok(End::Finished),
        }
    }
}

/// Pins the partition's current Raft group, so that the subscription cannot continue in a re-created topic.
fn start_position(broker: &Broker, caller: &Caller, start: v1::FetchRequest) -> Result<FetchRequest, Refusal> {
    let mut request = convert::fetch_request(broker, start)?;
    request.partition.group = Some(broker.group_of(caller, &request.partition)?);
    Ok(request)
}

fn empty_message(broker: &Broker) -> Refusal {
    let action = "send `start` first, then `credit_bytes`";
    Refusal::new(Reason::InvalidArgument, "the message is empty", broker.node().to_string(), action)
}
