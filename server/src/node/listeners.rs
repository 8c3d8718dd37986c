//! The listeners' services: clients (Log, health, reflection) and peers.

use std::sync::Arc;

use quorate_host::listen::Incoming;
use quorate_host::transport::{peer_server, server, PeerSink, TransportConfig};
use quorate_host::turn::Post;
use quorate_proto::ids::DiskId;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::events::ShellEvent;
use super::shell::Shell;
use crate::broker::{Backend, Broker};
use crate::config::ServerConfig;
use crate::grpc::ReplicaService;
use crate::storage::{Scrubber, Stagings};

/// Everything that the services need.
pub(super) struct Services<'a> {
    pub clients: Incoming,
    pub peers: Incoming,
    /// Serves client connections.
    pub client_io: Handle,
    pub shell: &'a Shell,
    pub post: &'a Post<ShellEvent>,
    pub closing: watch::Receiver<bool>,
    pub transport: TransportConfig,
    pub sink: Arc<dyn PeerSink>,
    pub stagings: Stagings,
    pub disk: DiskId,
    pub scrubber: Scrubber,
    pub config: &'a ServerConfig,
}

impl Services<'_> {
    /// Starts both listeners on the runtime.
    pub fn start(self) {
        let backend = Backend {
            cluster: self.config.cluster(),
            node: self.config.node(),
            core: Box::new(self.post.clone()),
            views: Arc::clone(&self.shell.views),
            storage: self.shell.storage.clone(),
            catch_up: Arc::clone(&self.shell.catch_up),
            clock: Arc::clone(&self.shell.clock),
            publishing_behind: Arc::clone(&self.shell.reads_yield),
            closing: self.closing,
        };
        let broker = Arc::new(Broker::new(backend, self.config.client_limits()));
        let replica = ReplicaService::new(Arc::clone(&broker), self.shell.storage.clone(), self.disk, self.scrubber);
        self.client_io.spawn(crate::grpc::serve(self.clients, broker, replica));
        // With keep-alive: a peer whose host dies while it sends a snapshot would else hold that replica's turn for a quarter of an hour.
        let router = server().add_service(peer_server(&self.transport, self.sink, Arc::new(self.stagings)));
        let peers = self.peers;
        tokio::spawn(async move {
            if let Err(error) = router.serve_with_incoming(peers).await {
                tracing::error!(%error, "the peer listener ended");
            }
        });
    }
}
