//! `Subscribe`: pushed records, as far as the client's credits go. Each push is a fetch, with all its tests.
//!
//! The next one begins when the last has gone to the socket: a client that reads nothing keeps one answer in memory (case 29).

use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::{self, subscribe_request, subscribe_response};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::encoder::{self, Pieces, Written};
use super::fetch::{self, Fetched};
use super::{Request, Shared};
use crate::limits::Connection;

/// A fetch with nothing to say is repeated this often, so that a node about to close is noticed.
const POLL_MS: u32 = 30_000;

type Push = Result<Fetched, Refusal>;

/// The messages of one subscription. It ends when they are dropped.
pub(super) fn subscribe<E: From<Request> + Send + 'static>(
    shared: Arc<Shared<E>>,
    consumer: Arc<Connection>,
    requests: Streaming<v1::SubscribeRequest>,
) -> ReceiverStream<Pieces> {
    let (out, messages) = mpsc::channel(1);
    tokio::spawn(pump(shared, consumer, requests, out));
    ReceiverStream::new(messages)
}

fn said(kind: subscribe_response::Kind) -> Pieces {
    encoder::plain(&v1::SubscribeResponse { kind: Some(kind) })
}

/// The next push: as much as the credits allow.
fn next<E: From<Request> + Send + 'static>(
    shared: &Arc<Shared<E>>,
    consumer: &Arc<Connection>,
    fetch: &v1::FetchRequest,
    credit: u64,
) -> BoxFuture<'static, Push> {
    let credit = u32::try_from(credit).unwrap_or(u32::MAX);
    let max_bytes = if fetch.max_bytes == 0 { credit.min(1 << 20) } else { fetch.max_bytes.min(credit) };
    let poll = v1::FetchRequest { max_bytes, max_wait_ms: POLL_MS, min_bytes: 1, ..fetch.clone() };
    let (shared, consumer) = (Arc::clone(shared), Arc::clone(consumer));
    Box::pin(async move { fetch::fetch(&shared, &consumer, poll).await })
}

/// Serves one subscription to its end.
async fn pump<E: From<Request> + Send + 'static>(
    shared: Arc<Shared<E>>,
    consumer: Arc<Connection>,
    mut requests: Streaming<v1::SubscribeRequest>,
    out: mpsc::Sender<Pieces>,
) {
    let mut start: Option<v1::FetchRequest> = None;
    let mut credit = 0_u64;
    let mut unwritten: Option<Written> = None;
    let mut closing = shared.closing.clone();
    // The client has said all that it will, and may still read.
    let mut asked_all = false;
    // Credits that come meanwhile do not break it off: a client that gives them record by record would wait for ever.
    let mut fetching: Option<BoxFuture<'static, Push>> = None;
    loop {
        if *closing.borrow_and_update() {
            let going = v1::GoingAway { reason: "the node is closing".to_owned(), leader_node: 0 };
            let _ = out.send(said(subscribe_response::Kind::GoingAway(going))).await;
            return;
        }
        if let (None, Some(fetch), 1..) = (&fetching, &start, credit) {
            fetching = Some(next(&shared, &consumer, fetch, credit));
        }
        if asked_all && fetching.is_none() {
            return;
        }
        let pushed = async {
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
            request = requests.message(), if !asked_all => match request {
                Ok(Some(v1::SubscribeRequest { kind: Some(subscribe_request::Kind::Start(fetch)) })) => {
                    (start, fetching) = (Some(meant(&shared, fetch)), None);
                }
                Ok(Some(v1::SubscribeRequest { kind: Some(subscribe_request::Kind::CreditBytes(more)) })) => {
                    credit = credit.saturating_add(more);
                }
                Ok(Some(v1::SubscribeRequest { kind: None })) => {
                    let refusal = Refusal::new(
                        Reason::InvalidArgument,
                        "the message is empty",
                        shared.node.to_string(),
                        "send `start` first, then `credit_bytes`",
                    );
                    let _ = out.send(said(subscribe_response::Kind::Error(refusal.into()))).await;
                    return;
                }
                Ok(None) => asked_all = true,
                Err(_) => return,
            },
            pushed = pushed => match pushed {
                Ok(fetched) => {
                    fetching = None;
                    let Some(fetch) = start.as_mut() else { return };
                    if fetched.rest.next_offset == fetch.offset {
                        continue;
                    }
                    fetch.offset = fetched.rest.next_offset;
                    credit = credit.saturating_sub(encoder::length(&fetched) as u64);
                    let (pieces, written) = encoder::push(fetched);
                    if out.send(pieces).await.is_err() {
                        return;
                    }
                    unwritten = Some(written);
                }
                Err(refusal) => {
                    let _ = out.send(said(subscribe_response::Kind::Error(refusal.into()))).await;
                    return;
                }
            },
            changed = closing.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = out.closed() => return,
        }
    }
}

/// The partition as it is now: a subscription does not go on in a namesake that takes its place.
fn meant<E>(shared: &Shared<E>, mut fetch: v1::FetchRequest) -> v1::FetchRequest {
    let view = shared.find(fetch.partition.as_ref());
    if let (Ok(view), Some(partition)) = (view, fetch.partition.as_mut()) {
        partition.group_id = view.assignment.group.get();
    }
    fetch
}
