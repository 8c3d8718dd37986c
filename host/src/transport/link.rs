//! The outgoing connections to one peer: a bounded frame queue and a reconnecting task per traffic class.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_proto::control::LastHeard;
use quorate_proto::convert::PROTOCOL_VERSION;
use quorate_proto::ids::NodeId;
use quorate_proto::internal::peer_client::PeerClient;
use quorate_proto::internal::{self, Frame, PeerHello};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_stream::Stream;
use tonic::transport::Channel;

use super::{codec, ConnectionStatus, PeerSink, TransportConfig};
use super::{FRAME_BYTES, MESSAGE_LIMIT};
use crate::net::dial;

/// The peer must answer the hello within this time.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// While disconnected, a queue holds only 1/16 of its limit, because the frames will be stale by the time they are
/// sent.
const DISCONNECTED_SHARE: usize = 16;

/// The frame queue between the event loop and the task of one connection.
pub(super) struct FrameQueue {
    frames: Mutex<VecDeque<(Frame, usize)>>,
    limit: usize,
    bytes: AtomicUsize,
    waker: AtomicWaker,
    connected: AtomicBool,
    /// Generation of the current connection. The stream of an older one must stop taking frames.
    connection: AtomicU64,
    dropped: AtomicU64,
    last_error: Mutex<Option<String>>,
}

impl FrameQueue {
    fn new(limit: usize) -> Self {
        Self {
            frames: Mutex::default(),
            limit,
            bytes: AtomicUsize::new(0),
            waker: AtomicWaker::new(),
            connected: AtomicBool::new(false),
            connection: AtomicU64::new(0),
            dropped: AtomicU64::new(0),
            last_error: Mutex::new(None),
        }
    }

    fn frames(&self) -> MutexGuard<'_, VecDeque<(Frame, usize)>> {
        // Each critical section is a single queue operation, so a poisoned lock still guards a consistent state.
        self.frames.lock()
    }

    /// Returns false if the frame was dropped while connected.
    fn push(&self, frame: Frame, bytes: usize) -> bool {
        let connected = self.connected.load(Ordering::Relaxed);
        let limit = if connected { self.limit } else { self.limit / DISCONNECTED_SHARE };
        let mut frames = self.frames();
        // A single frame always fits an empty queue.
        if !frames.is_empty() && self.bytes.load(Ordering::Relaxed) + bytes > limit {
            drop(frames);
            self.dropped.fetch_add(1, Ordering::Relaxed);
            metrics::counter!("quorate_peer_frames_dropped_total").increment(1);
            return !connected;
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        frames.push_back((frame, bytes));
        drop(frames);
        self.waker.wake();
        true
    }

    fn pop(&self) -> Option<Frame> {
        let (frame, bytes) = self.frames().pop_front()?;
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(frame)
    }

    fn clear(&self) {
        self.frames().clear();
        self.bytes.store(0, Ordering::Relaxed);
    }

    fn set_error(&self, error: Option<String>) {
        *self.last_error.lock() = error;
    }
}

/// The frames of one connection: the hello, and then the queue once the peer has accepted it.
struct Outbound {
    queue: Arc<FrameQueue>,
    connection: u64,
    hello: Option<Frame>,
}

impl Stream for Outbound {
    type Item = Frame;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Frame>> {
        if let Some(hello) = self.hello.take() {
            return Poll::Ready(Some(hello));
        }
        if self.queue.connection.load(Ordering::Relaxed) != self.connection {
            return Poll::Ready(None);
        }
        self.queue.waker.register(cx.waker());
        if !self.queue.connected.load(Ordering::Relaxed) {
            return Poll::Pending;
        }
        self.queue.pop().map_or(Poll::Pending, |frame| Poll::Ready(Some(frame)))
    }
}

/// The event loop's end of one connection. It collects envelopes into a frame until the next flush.
pub(super) struct FrameSender {
    class: TrafficClass,
    queue: Arc<FrameQueue>,
    pending: Frame,
    pending_bytes: usize,
    /// Shared buffer for encoding small messages.
    scratch: BytesMut,
    task: JoinHandle<()>,
}

impl FrameSender {
    pub(super) fn start(link: &Arc<Link>, class: TrafficClass, limit: usize) -> Self {
        let queue = Arc::new(FrameQueue::new(limit));
        let task = tokio::spawn(keep_connected(Arc::clone(link), class, Arc::clone(&queue)));
        Self { class, queue, pending: Frame::default(), pending_bytes: 0, scratch: BytesMut::new(), task }
    }

    /// Adds an envelope to the pending frame. Returns false if the previous frame filled up and was dropped.
    pub(super) fn push(&mut self, envelope: &Envelope) -> bool {
        let envelope = codec::encode_with_scratch(envelope, &mut self.scratch);
        let bytes = envelope.encoded_len() + 8;
        let sealed = self.pending_bytes == 0 || self.pending_bytes + bytes <= FRAME_BYTES || self.flush();
        self.pending_bytes += bytes;
        self.pending.envelopes.push(envelope);
        sealed
    }

    pub(super) fn gossip(&mut self, heard: &LastHeard) {
        let heard = internal::LastHeard::from(heard.clone());
        self.pending_bytes += heard.encoded_len() + 8;
        self.pending.last_heard = Some(heard);
    }

    pub(super) fn flush(&mut self) -> bool {
        if self.pending_bytes == 0 {
            return true;
        }
        let bytes = std::mem::take(&mut self.pending_bytes);
        // The next frame is likely to have a similar size.
        let next = Frame { envelopes: Vec::with_capacity(self.pending.envelopes.len()), ..Frame::default() };
        self.queue.push(std::mem::replace(&mut self.pending, next), bytes)
    }

    pub(super) fn status(&self, peer: NodeId) -> ConnectionStatus {
        ConnectionStatus {
            peer,
            class: self.class,
            connected: self.queue.connected.load(Ordering::Relaxed),
            queued_bytes: self.queue.bytes.load(Ordering::Relaxed),
            dropped: self.queue.dropped.load(Ordering::Relaxed),
            last_error: self.queue.last_error.lock().clone(),
        }
    }
}

impl Drop for FrameSender {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// State shared by all tasks that send to one peer.
pub(super) struct Link {
    pub(super) config: Arc<TransportConfig>,
    pub(super) sink: Arc<dyn PeerSink>,
    pub(super) peer: NodeId,
    pub(super) address: String,
    /// Allows one snapshot transfer at a time.
    pub(super) snapshots: Semaphore,
}

impl Link {
    pub(super) fn hello(&self) -> PeerHello {
        PeerHello {
            cluster_id: self.config.cluster.to_string(),
            node: self.config.node.get(),
            incarnation: self.config.incarnation.get(),
            protocol_version: PROTOCOL_VERSION,
            to_node: self.peer.get(),
        }
    }

    /// Dials a new connection to the peer.
    pub(super) async fn connect(&self) -> Result<PeerClient<Channel>, String> {
        let TransportConfig { tls, connect_timeout, .. } = &*self.config;
        let channel = dial::peer(&self.address, self.peer, tls.as_ref(), *connect_timeout)
            .await
            .map_err(|error| error.to_string())?;
        Ok(PeerClient::new(channel).max_encoding_message_size(MESSAGE_LIMIT).max_decoding_message_size(MESSAGE_LIMIT))
    }
}

/// Runs one connection after another, with exponential backoff, until the task is aborted.
async fn keep_connected(link: Arc<Link>, class: TrafficClass, queue: Arc<FrameQueue>) {
    let mut backoff = link.config.reconnect_min;
    loop {
        let ended = serve(&link, class, &queue).await;
        let was_connected = queue.connected.swap(false, Ordering::Relaxed);
        let peer = link.peer;
        if was_connected {
            queue.clear();
            backoff = link.config.reconnect_min;
            tracing::info!(%peer, ?class, reason = %ended, "connection to peer lost");
            link.sink.peer_lost(peer);
        } else {
            tracing::debug!(%peer, ?class, reason = %ended, "peer not reachable");
        }
        queue.set_error(Some(ended));
        // Add jitter, so that peers that started together do not reconnect in step.
        tokio::time::sleep(backoff.mul_f64(rand::random_range(0.75..1.25))).await;
        backoff = (backoff * 2).min(link.config.reconnect_max);
    }
}

/// Runs one connection until it closes, and returns the reason.
async fn serve(link: &Link, class: TrafficClass, queue: &Arc<FrameQueue>) -> String {
    match run_connection(link, class, queue).await {
        Ok(()) => "closed by the peer".into(),
        Err(reason) => reason,
    }
}

async fn run_connection(link: &Link, class: TrafficClass, queue: &Arc<FrameQueue>) -> Result<(), String> {
    let mut client = link.connect().await?;
    let hello = Frame { hello: Some(link.hello()), ..Frame::default() };
    let connection = queue.connection.fetch_add(1, Ordering::Relaxed) + 1;
    let outbound = Outbound { queue: Arc::clone(queue), connection, hello: Some(hello) };
    let opening = async {
        let response = match class {
            TrafficClass::Control => client.control(outbound).await,
            TrafficClass::Bulk | TrafficClass::Snapshot => client.bulk(outbound).await,
        };
        let mut acks = response.map_err(|status| status.to_string())?.into_inner();
        let ack =
            acks.message().await.map_err(|status| status.to_string())?.ok_or("closed before the hello was answered")?;
        Ok::<_, String>((acks, ack))
    };
    let opened = tokio::time::timeout(HELLO_TIMEOUT, opening).await;
    let (mut acks, ack) = opened.map_err(|_| "the hello timed out")??;
    if !ack.error.is_empty() {
        return Err(format!("refused by the peer: {}", ack.error));
    }
    tracing::info!(peer = %link.peer, ?class, "connected to peer");
    queue.set_error(None);
    queue.connected.store(true, Ordering::Relaxed);
    queue.waker.wake();
    // The peer sends nothing more. This only waits for the stream to end.
    while acks.message().await.map_err(|status| status.to_string())?.is_some() {}
    Ok(())
}
