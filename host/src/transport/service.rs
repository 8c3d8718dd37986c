//! The receiving side of the transport: checks each peer's hello, decodes frames and stages snapshots.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_consensus::envelope::{TrafficClass, INCARNATION_MAX};
use quorate_proto::convert::{ConvertError, PROTOCOL_VERSION};
use quorate_proto::ids::{ClusterId, Incarnation, NodeId};
use quorate_proto::internal::peer_server::{Peer, PeerServer};
use quorate_proto::internal::{Frame, FrameAck, PeerHello, SnapshotChunk, SnapshotDone, StagedParts};
use quorate_tls::Identity;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::{codec, snapshot, Envelopes, PeerSink, SnapshotStaging, TransportConfig, MESSAGE_LIMIT};
use crate::net::accept::ConnectionInfo;

/// Interval at which a backpressured bulk stream polls the sink.
const BACKPRESSURE_POLL: Duration = Duration::from_millis(1);
/// Yield to the event loop after this many bytes. The sink's backpressure reflects only what the loop has handled.
const YIELD_BYTES: usize = 1 << 20;
/// A peer must send its hello within this time.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

type Acks = Pin<Box<dyn Stream<Item = Result<FrameAck, Status>> + Send>>;

/// The gRPC service `internal.v1.Peer`.
#[derive(Clone)]
pub struct PeerService {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: ClusterId,
    node: NodeId,
    incarnation: Incarnation,
    /// The identity of this process, if it uses TLS.
    identity: Option<Identity>,
    sink: Arc<dyn PeerSink>,
    staging: Arc<dyn SnapshotStaging>,
    /// The number of open streams per peer incarnation. An older incarnation is refused only while a newer one is
    /// connected, so that a bogus hello cannot lock a peer out permanently.
    streams: Mutex<BTreeMap<(NodeId, Incarnation), usize>>,
}

/// Counts one open stream until it is dropped.
struct OpenStream<'a>(&'a Inner, (NodeId, Incarnation));

impl<'a> OpenStream<'a> {
    fn new(inner: &'a Inner, peer: (NodeId, Incarnation)) -> Self {
        *inner.streams.lock().entry(peer).or_default() += 1;
        Self(inner, peer)
    }
}

impl Drop for OpenStream<'_> {
    fn drop(&mut self) {
        let mut streams = self.0.streams.lock();
        if let Some(count) = streams.remove(&self.1).filter(|count| *count > 1) {
            streams.insert(self.1, count - 1);
        }
    }
}

/// Builds the peer service with its message size limits, for `Server::add_service`.
#[must_use]
pub fn peer_server(
    config: &TransportConfig,
    sink: Arc<dyn PeerSink>,
    staging: Arc<dyn SnapshotStaging>,
) -> PeerServer<PeerService> {
    let inner = Inner {
        cluster: config.cluster,
        node: config.node,
        incarnation: config.incarnation,
        identity: config.tls.as_ref().map(|tls| tls.identity().clone()),
        sink,
        staging,
        streams: Mutex::default(),
    };
    PeerServer::new(PeerService { inner: Arc::new(inner) })
        .max_decoding_message_size(MESSAGE_LIMIT)
        .max_encoding_message_size(MESSAGE_LIMIT)
}

impl Inner {
    /// Returns the peer's identity, or a one-line refusal that the peer will log.
    fn check_hello(
        &self,
        hello: Option<&PeerHello>,
        connection: Option<&ConnectionInfo>,
    ) -> Result<(NodeId, Incarnation), String> {
        let hello = hello.ok_or("the first frame carries no hello")?;
        if hello.protocol_version != PROTOCOL_VERSION {
            let theirs = hello.protocol_version;
            return Err(format!(
                "UNSUPPORTED_VERSION: the peer uses protocol {theirs}, this node uses {PROTOCOL_VERSION}"
            ));
        }
        if ClusterId::from_hex(&hello.cluster_id) != Some(self.cluster) {
            return Err(format!("CLUSTER_MISMATCH: this node belongs to cluster {}", self.cluster));
        }
        if NodeId(hello.to_node) != self.node {
            return Err(format!("CLUSTER_MISMATCH: this is {}, not {}", self.node, NodeId(hello.to_node)));
        }
        let (node, incarnation) = (NodeId(hello.node), Incarnation(hello.incarnation));
        if node == self.node || node == NodeId::ZERO {
            return Err(format!("CLUSTER_MISMATCH: {node} is not a valid peer"));
        }
        if let Some(own) = &self.identity {
            let connection = connection.ok_or("UNAUTHENTICATED: the connection has no certificate")?;
            connection.check_claim(&own.peer(node)).map_err(|reason| format!("FORBIDDEN: {reason}"))?;
        }
        if incarnation > INCARNATION_MAX {
            metrics::counter!("quorate_implausible_messages_total").increment(1);
            return Err(format!("INVALID_ARGUMENT: {incarnation} of {node} is implausible"));
        }
        if let Some(newest) = self.newer(node, incarnation) {
            return Err(format!("STALE_INCARNATION: {incarnation} of {node} is superseded by {newest}"));
        }
        Ok((node, incarnation))
    }

    /// A newer incarnation of the node that is connected now.
    fn newer(&self, node: NodeId, incarnation: Incarnation) -> Option<Incarnation> {
        let streams = self.streams.lock();
        let newest = streams.range((node, incarnation)..=(node, INCARNATION_MAX)).next_back();
        newest.map(|((_, newest), _)| *newest).filter(|newest| *newest > incarnation)
    }

    fn ack(&self, error: String) -> FrameAck {
        FrameAck { error, node: self.node.get(), incarnation: self.incarnation.get() }
    }

    fn envelopes(&self, frame: Frame, incarnation: Incarnation) -> Result<Envelopes, Status> {
        let mut envelopes = Vec::with_capacity(frame.envelopes.len());
        for wire in frame.envelopes {
            let envelope = Box::new(codec::decode(wire).map_err(|error| Status::invalid_argument(error.to_string()))?);
            if envelope.from_incarnation != incarnation {
                return Err(Status::invalid_argument("the envelope's incarnation differs from the hello's"));
            }
            envelopes.push(envelope);
        }
        Ok(envelopes)
    }

    async fn receive(
        &self,
        request: Request<Streaming<Frame>>,
        class: TrafficClass,
        acks: &mpsc::Sender<Result<FrameAck, Status>>,
    ) -> Result<(), Status> {
        let (_, extensions, mut frames) = request.into_parts();
        let first = tokio::time::timeout(HELLO_TIMEOUT, frames.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello"))??;
        let hello = self.check_hello(first.as_ref().and_then(|frame| frame.hello.as_ref()), extensions.get());
        let (peer, incarnation) = match hello {
            Ok(hello) => hello,
            Err(reason) => {
                tracing::warn!(%reason, "peer refused");
                let _ = acks.send(Ok(self.ack(reason))).await;
                return Ok(());
            }
        };
        let _open = OpenStream::new(self, (peer, incarnation));
        let _ = acks.send(Ok(self.ack(String::new()))).await;
        let mut since_yield = 0;
        while let Some(mut frame) = frames.message().await? {
            if self.newer(peer, incarnation).is_some() {
                return Err(Status::failed_precondition("STALE_INCARNATION: a newer incarnation has connected"));
            }
            // Backpressure applies only to bulk traffic. Votes and heartbeats must pass while appends wait for the
            // disk.
            while class == TrafficClass::Bulk && !self.sink.has_capacity() {
                tokio::time::sleep(BACKPRESSURE_POLL).await;
            }
            if let Some(heard) = frame.last_heard.take() {
                let heard =
                    heard.try_into().map_err(|error: ConvertError| Status::invalid_argument(error.to_string()))?;
                self.sink.last_heard(peer, heard);
            }
            since_yield += frame.envelopes.iter().map(|envelope| envelope.message.len()).sum::<usize>();
            let envelopes = self.envelopes(frame, incarnation)?;
            if !envelopes.is_empty() {
                self.sink.deliver(peer, class, envelopes);
            }
            if since_yield >= YIELD_BYTES {
                since_yield = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn open(self: Arc<Self>, request: Request<Streaming<Frame>>, class: TrafficClass) -> Response<Acks> {
        let (acks, answers) = mpsc::channel(2);
        tokio::spawn(async move {
            if let Err(status) = self.receive(request, class, &acks).await {
                if status.code() == tonic::Code::InvalidArgument {
                    tracing::warn!(?class, reason = status.message(), "peer sent a malformed frame");
                }
                let _ = acks.send(Err(status)).await;
            }
        });
        Response::new(Box::pin(ReceiverStream::new(answers)))
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    type ControlStream = Acks;
    type BulkStream = Acks;

    async fn control(&self, request: Request<Streaming<Frame>>) -> Result<Response<Acks>, Status> {
        Ok(Arc::clone(&self.inner).open(request, TrafficClass::Control))
    }

    async fn bulk(&self, request: Request<Streaming<Frame>>) -> Result<Response<Acks>, Status> {
        Ok(Arc::clone(&self.inner).open(request, TrafficClass::Bulk))
    }

    async fn snapshot_staged(&self, request: Request<SnapshotChunk>) -> Result<Response<StagedParts>, Status> {
        let (_, extensions, first) = request.into_parts();
        let staged = match self.inner.check_hello(first.hello.as_ref(), extensions.get()) {
            Err(reason) => Err(reason),
            Ok((peer, _)) => snapshot::staged(&self.inner.staging, peer, first).await,
        };
        Ok(Response::new(match staged {
            Ok(parts) => parts,
            Err(error) => StagedParts { error, ..StagedParts::default() },
        }))
    }

    async fn snapshot(&self, request: Request<Streaming<SnapshotChunk>>) -> Result<Response<SnapshotDone>, Status> {
        let (_, extensions, mut chunks) = request.into_parts();
        let first = tokio::time::timeout(HELLO_TIMEOUT, chunks.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no hello"))??;
        let first = first.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let done = match self.inner.check_hello(first.hello.as_ref(), extensions.get()) {
            Err(reason) => Err(reason),
            Ok((peer, incarnation)) => {
                let inner = Arc::clone(&self.inner);
                // Use a separate task, so that a complete snapshot is still delivered if the sender disconnects.
                let receiving = tokio::spawn(async move {
                    let staged = snapshot::receive(&inner.staging, peer, incarnation, first, chunks).await;
                    staged.map(|envelope| inner.sink.deliver(peer, TrafficClass::Snapshot, vec![Box::new(envelope)]))
                });
                receiving.await.unwrap_or_else(|error| Err(error.to_string()))
            }
        };
        let error = done.err().unwrap_or_default();
        if !error.is_empty() {
            tracing::warn!(reason = %error, "snapshot refused");
        }
        Ok(Response::new(SnapshotDone { error }))
    }
}
