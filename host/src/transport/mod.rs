//! Carries Raft messages and snapshots between peers: among data nodes, or among observers.
//!
//! ```text
//!  event loop:  send(node, class, envelope)*  flush()     one frame per class, peer and iteration
//!            │                            │
//!            ▼                            ▼
//!  per peer: control ─ bounded queue ─ task ─ HTTP/2 connection 1 ─▶ Peer.Control   ┐
//!            bulk    ─ bounded queue ─ task ─ HTTP/2 connection 2 ─▶ Peer.Bulk      ├─▶ PeerService ─▶ PeerSink
//!            snapshot (on demand)    ─ task ─ HTTP/2 connection 3 ─▶ Peer.Snapshot  ┘
//! ```
//!
//! Each connection carries one traffic class in one direction, in order. Sending never blocks. If a queue is full, the
//! frame is dropped and the peer is reported as lost; Raft retransmits. [`crate::net::dial`] opens the connections and
//! detects half-open ones.
//!
//! Sending is in `peer.rs` and `link.rs`, receiving in `service.rs`, and both sides of a snapshot transfer in
//! `snapshot.rs`. `codec.rs` and `validate.rs` handle the wire format.

mod codec;
mod link;
mod peer;
mod service;
mod snapshot;
mod validate;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_proto::control::LastHeard;
use quorate_proto::ids::{ClusterId, Incarnation, NodeId, RaftGroupId, ReplicaId};
use quorate_tls::NodeTls;
use tokio::runtime::Handle;

use crate::copy_throttle::CopyThrottle;
use crate::net::dial;

pub use codec::{decode, encode, CodecError};
pub use service::{peer_server, PeerService};
pub use snapshot::{ExistingParts, InMemorySnapshots, SnapshotStaging, StagedSnapshot, BUSY, NOT_READY};

/// Maximum size of a gRPC message between peers, in bytes. It exceeds [`FRAME_BYTES`] because a single envelope between
/// observers may hold the entire directory.
pub const MESSAGE_LIMIT: usize = 64 << 20;
/// Envelopes are collected into a frame up to this many bytes. A larger envelope gets a frame of its own.
pub const FRAME_BYTES: usize = 3 << 20;
/// Maximum size of a snapshot chunk, in bytes.
pub const SNAPSHOT_CHUNK: usize = 256 << 10;

/// The local node's identity and the transport's limits.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Peers of another cluster are refused.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// The incarnation of this process.
    pub incarnation: Incarnation,
    /// If set, peers are dialled with TLS, and a peer's hello must match its certificate.
    pub tls: Option<NodeTls>,
    /// Queue limit per control connection, in bytes.
    pub control_queue_bytes: usize,
    /// Queue limit per bulk connection, in bytes. Frames beyond it are dropped.
    pub bulk_queue_bytes: usize,
    /// The rate limits of snapshot transfers.
    pub copy_throttle: Arc<CopyThrottle>,
    /// Timeout of one connection attempt.
    pub connect_timeout: Duration,
    /// Initial reconnect backoff. It doubles up to `reconnect_max`.
    pub reconnect_min: Duration,
    /// Maximum reconnect backoff.
    pub reconnect_max: Duration,
}

impl TransportConfig {
    /// The default limits.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            cluster,
            node,
            incarnation,
            tls: None,
            control_queue_bytes: 1 << 20,
            bulk_queue_bytes: 32 << 20,
            copy_throttle: Arc::default(),
            connect_timeout: Duration::from_secs(1),
            reconnect_min: Duration::from_millis(50),
            // Reconnect quickly: a restarted peer may be needed for a quorum if another node fails next.
            reconnect_max: Duration::from_millis(100),
        }
    }
}

/// The envelopes of one frame. They are large, so they are boxed to avoid moving them.
pub type Envelopes = Vec<Box<Envelope>>;

/// Receives incoming messages and transport events. The methods run on runtime threads and must not block; they should
/// post to a mailbox.
pub trait PeerSink: Send + Sync + 'static {
    /// The envelopes of one frame, in order.
    fn deliver(&self, from: NodeId, class: TrafficClass, envelopes: Envelopes);

    /// Another observer gossiped its last-heard table.
    fn last_heard(&self, from: NodeId, heard: LastHeard) {
        let _ = (from, heard);
    }

    /// The connection to `peer` broke, or frames for it were dropped. This is a suspicion, not proof of a failure (S2).
    fn peer_lost(&self, peer: NodeId);

    /// An outgoing snapshot transfer ended. `ok` means that the peer received and accepted all of it.
    fn snapshot_sent(&self, peer: NodeId, group: RaftGroupId, to: ReplicaId, ok: bool) {
        let _ = (peer, group, to, ok);
    }

    /// The peer rejected a snapshot, or it could not be read. The local files may be damaged (B6).
    fn snapshot_refused(&self, peer: NodeId, group: RaftGroupId) {
        let _ = (peer, group);
    }

    /// A snapshot transfer skips `bytes` that the peer already has.
    fn snapshot_resumed(&self, peer: NodeId, bytes: u64) {
        let _ = (peer, bytes);
    }

    /// Backpressure: while this returns false, bulk streams are not read, so HTTP/2 flow control stops the senders.
    fn has_capacity(&self) -> bool {
        true
    }
}

/// A named part of a snapshot, sent in addition to the Raft message.
#[derive(Debug)]
pub struct SnapshotPart {
    /// The name, such as `machine`, `segment/<base offset>` or `keys`.
    pub name: String,
    /// The content.
    pub source: PartSource,
    /// Identifies the content: parts with equal names and fingerprints are identical. Empty if unknown.
    pub fingerprint: Bytes,
}

impl SnapshotPart {
    /// A part without a fingerprint, which is always transferred.
    #[must_use]
    pub fn new(name: impl Into<String>, source: PartSource) -> Self {
        Self { name: name.into(), source, fingerprint: Bytes::new() }
    }
}

/// The content of a snapshot part.
#[derive(Debug)]
pub enum PartSource {
    /// In memory.
    Bytes(Bytes),
    /// The first `len` bytes of a file.
    File {
        /// Opened for reading.
        file: File,
        /// Length in bytes.
        len: u64,
    },
}

impl PartSource {
    fn length(&self) -> u64 {
        match self {
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File { len, .. } => *len,
        }
    }
}

/// A gRPC server builder with the settings that peers expect: 8 MiB windows, 1 MiB HTTP/2 frames and keep-alive. Serve
/// it on [`crate::net::accept::incoming`].
#[must_use]
pub fn server() -> tonic::transport::Server {
    tonic::transport::Server::builder()
        .initial_stream_window_size(dial::PEER_WINDOW)
        .initial_connection_window_size(dial::PEER_WINDOW)
        .max_frame_size(Some(1 << 20))
        .http2_max_header_list_size(crate::net::accept::MAX_HEADER_BYTES)
        .http2_keepalive_interval(Some(dial::KEEP_ALIVE))
        .http2_keepalive_timeout(Some(dial::KEEP_ALIVE_TIMEOUT))
}

/// The state of one outgoing connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionStatus {
    /// The peer.
    pub peer: NodeId,
    /// The traffic class.
    pub class: TrafficClass,
    /// Whether the connection is open and the peer has accepted the hello.
    pub connected: bool,
    /// Bytes in the queue.
    pub queued_bytes: usize,
    /// Frames dropped since the start.
    pub dropped: u64,
    /// The reason for the last failure, while disconnected.
    pub last_error: Option<String>,
}

/// The sending side of the peer transport. The event loop owns it and must run within a tokio runtime.
pub struct Transport {
    config: Arc<TransportConfig>,
    sink: Arc<dyn PeerSink>,
    peers: BTreeMap<NodeId, peer::Peer>,
    /// Runs the connections. `None` means the caller's runtime.
    runtime: Option<Handle>,
}

impl Transport {
    /// A transport without peers; see [`Self::set_peers`].
    #[must_use]
    pub fn new(config: TransportConfig, sink: Arc<dyn PeerSink>) -> Self {
        Self { config: Arc::new(config), sink, peers: BTreeMap::new(), runtime: None }
    }

    /// Runs the connections, with their HTTP/2 and TLS, on another runtime than the event loop's.
    #[must_use]
    pub fn on_runtime(self, runtime: Handle) -> Self {
        Self { runtime: Some(runtime), ..self }
    }

    /// Replaces the set of peers, given with their `host:port`. The local node is ignored. Connections to unchanged
    /// peers are kept. Call it within the runtime.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = (NodeId, String)>) {
        let _runtime = self.runtime.as_ref().map(Handle::enter);
        let wanted: BTreeMap<NodeId, String> = peers.into_iter().filter(|(id, _)| *id != self.config.node).collect();
        self.peers.retain(|id, peer| wanted.get(id).is_some_and(|address| *address == *peer.address()));
        for (id, address) in wanted {
            let (config, sink) = (&self.config, &self.sink);
            self.peers
                .entry(id)
                .or_insert_with(|| peer::Peer::connect(Arc::clone(config), Arc::clone(sink), id, address));
        }
    }

    /// Adds an envelope to the pending frame for `node`. It is dropped if the peer is unknown or the queue is full. An
    /// envelope of the snapshot class starts a transfer without additional parts.
    pub fn send(&mut self, node: NodeId, class: TrafficClass, envelope: Box<Envelope>) {
        if class == TrafficClass::Snapshot {
            self.send_snapshot(node, *envelope, || Ok(Vec::new()));
        } else if let Some(peer) = self.peers.get_mut(&node) {
            peer.push(class, &envelope);
        }
    }

    /// Adds a last-heard table to the pending control frame of every peer.
    pub fn gossip(&mut self, heard: &LastHeard) {
        for peer in self.peers.values_mut() {
            peer.gossip(heard);
        }
    }

    /// Queues all pending frames. Call it at the end of each event-loop iteration.
    pub fn flush(&mut self) {
        for peer in self.peers.values_mut() {
            peer.flush();
        }
    }

    /// Starts a rate-limited snapshot transfer and reports its outcome to [`PeerSink::snapshot_sent`]. `parts` runs
    /// immediately on a blocking thread, because it may open thousands of files.
    pub fn send_snapshot(
        &mut self,
        node: NodeId,
        envelope: Envelope,
        parts: impl FnOnce() -> Result<Vec<SnapshotPart>, String> + Send + 'static,
    ) {
        let _runtime = self.runtime.as_ref().map(Handle::enter);
        match self.peers.get_mut(&node) {
            Some(peer) => peer.send_snapshot(envelope, parts),
            None => self.sink.snapshot_sent(node, envelope.group, envelope.to, false),
        }
    }

    /// The state of every control and bulk connection.
    #[must_use]
    pub fn status(&self) -> Vec<ConnectionStatus> {
        self.peers.values().flat_map(peer::Peer::status).collect()
    }
}
