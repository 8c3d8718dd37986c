//! Starts the services behind the node's listening sockets.

use std::sync::Arc;

use quorate_host::net::accept::Incoming;
use quorate_host::tls::NodeTls;
use quorate_host::transport::{peer_server, server, PeerSink, TransportConfig};
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::metrics::{export_group_lag, LagSample};
use crate::broker::Broker;
use crate::config::ServerConfig;
use crate::grpc::{self, ReplicaService};
use crate::storage::SnapshotReceiver;

/// What the crate `kafka` needs to serve Kafka clients. That crate depends on this one, so the binary connects the two.
pub struct KafkaListener {
    /// The connections to `kafka.listen`.
    pub incoming: Incoming,
    /// The node's partitions.
    pub broker: Arc<Broker>,
    /// The node's configuration.
    pub config: ServerConfig,
    /// The node's certificate, for its calls to the observers and to other nodes.
    pub tls: Option<NodeTls>,
    /// Becomes true on SIGTERM. The node keeps serving until this is dropped, for at most `drain_timeout_ms`.
    pub draining: tokio::sync::watch::Receiver<bool>,
}

/// What the node offers to clients and to peers.
pub(super) struct Services {
    pub broker: Arc<Broker>,
    pub lag_samples: watch::Receiver<LagSample>,
    pub replica: ReplicaService,
    pub transport: TransportConfig,
    pub peer_sink: Arc<dyn PeerSink>,
    pub snapshot_receiver: SnapshotReceiver,
}

impl Services {
    /// Serves clients on `client_io`, and peers on `peer_io`.
    pub fn start(self, (clients, client_io): (Incoming, &Handle), (peers, peer_io): (Incoming, &Handle)) {
        client_io.spawn(export_group_lag(self.lag_samples, Arc::clone(&self.broker)));
        client_io.spawn(grpc::serve(clients, self.broker, self.replica));
        // `server()` enables keep-alive. Otherwise a peer that dies while sending a snapshot would block that replica's
        // next snapshot for 15 minutes.
        let router =
            server().add_service(peer_server(&self.transport, self.peer_sink, Arc::new(self.snapshot_receiver)));
        peer_io.spawn(async move {
            if let Err(error) = router.serve_with_incoming(peers).await {
                tracing::error!(%error, "the peer listener failed");
            }
        });
    }
}
