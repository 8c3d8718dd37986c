//! One `Publish` stream to one node, exposed as a stream of events from connecting to closing.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::Stream;
use quorate_proto::ids::NodeId;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use quorate_proto::v1::log_client::LogClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use crate::core::leader_tracker::denies_access;
use crate::net::security::Channel;
use crate::net::status::{describe, refusal};

/// The node counts as unreachable if it does not accept the stream within this time.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Sends batches on a link. The channel is unbounded, but the producer limits the batches in flight per partition.
pub(crate) type LinkSender = mpsc::UnboundedSender<v1::PublishRequest>;

pub(crate) enum LinkEvent {
    Up(NodeId),
    Response(NodeId, v1::PublishResponse),
    /// The last event of a link.
    Lost(NodeId, Loss),
}

/// Why a link ended.
pub(crate) struct Loss {
    pub(crate) why: String,
    /// The node has refused the credentials, or a right was revoked.
    pub(crate) denial: Option<Refusal>,
}

impl Loss {
    fn new(why: String, status: Option<&Status>) -> Self {
        Self { why, denial: status.map(|status| refusal(status, "publish stream")).filter(denies_access) }
    }
}

enum State {
    Opening(BoxFuture<'static, Result<Streaming<v1::PublishResponse>, Loss>>),
    Open(Box<Streaming<v1::PublishResponse>>),
    Closed,
}

pub(crate) struct Link {
    node: NodeId,
    state: State,
}

impl Link {
    /// Starts opening a stream. The sender can be used once the link is up.
    pub(crate) fn open(node: NodeId, address: String, log: Result<LogClient<Channel>, String>) -> (Self, LinkSender) {
        let (sender, requests) = mpsc::unbounded_channel();
        let open = async move {
            let mut log = log.map_err(|why| Loss::new(format!("{address}: {why}"), None))?;
            let open = log.publish(UnboundedReceiverStream::new(requests));
            match tokio::time::timeout(OPEN_TIMEOUT, open).await {
                Ok(Ok(responses)) => Ok(responses.into_inner()),
                Ok(Err(status)) => Err(Loss::new(format!("{address}: {}", describe(&status)), Some(&status))),
                Err(_) => {
                    Err(Loss::new(format!("{address}: the stream was not accepted within {OPEN_TIMEOUT:?}"), None))
                }
            }
        };
        (Self { node, state: State::Opening(Box::pin(open)) }, sender)
    }

    fn lost(&mut self, why: Loss) -> Poll<Option<LinkEvent>> {
        self.state = State::Closed;
        Poll::Ready(Some(LinkEvent::Lost(self.node, why)))
    }
}

fn ended(status: Option<&Status>) -> Loss {
    Loss::new(status.map_or_else(|| "the node closed the stream".to_owned(), describe), status)
}

impl Stream for Link {
    type Item = LinkEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<LinkEvent>> {
        match &mut self.state {
            State::Opening(open) => match open.as_mut().poll(context) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(Ok(responses)) => {
                    self.state = State::Open(Box::new(responses));
                    Poll::Ready(Some(LinkEvent::Up(self.node)))
                }
                Poll::Ready(Err(why)) => self.lost(why),
            },
            State::Open(responses) => match Pin::new(responses.as_mut()).poll_next(context) {
                Poll::Pending => Poll::Pending,
                Poll::Ready(Some(Ok(response))) => Poll::Ready(Some(LinkEvent::Response(self.node, response))),
                Poll::Ready(Some(Err(status))) => self.lost(ended(Some(&status))),
                Poll::Ready(None) => self.lost(ended(None)),
            },
            State::Closed => Poll::Ready(None),
        }
    }
}
