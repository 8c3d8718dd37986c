//! The listeners' services: clients (Log, health, reflection) and peers.

use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::event_loop::Post;
use quorate_host::listen::Incoming;
use quorate_host::transport::{peer_server, server, PeerSink, TransportConfig};
use quorate_proto::ids::DiskId;
use quorate_proto::v1::log_server::LogServer;
use quorate_proto::v1::replica_server::ReplicaServer;
use quorate_proto::DESCRIPTORS;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tonic::service::Routes;

use super::inlets::ShellEvent;
use super::shell::Shell;
use crate::config::ServerConfig;
use crate::flow::Arriving;
use crate::services::{LogService, ReplicaService, ServiceLimits, Shared};
use crate::storage::{Scrubber, Stagings};

/// Everything that the services need.
pub(super) struct Services<'a> {
    pub clients: Incoming,
    pub peers: Incoming,
    /// Serves the connections that read behind the tail.
    pub catch_up: Handle,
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
        let shared = Arc::new(Shared {
            cluster: self.config.cluster(),
            node: self.config.node(),
            views: Arc::clone(&self.shell.views),
            storage: self.shell.storage.clone(),
            catch_up: Arc::clone(&self.shell.catch_up),
            core: self.post.clone(),
            clock: Arc::clone(&self.shell.clock),
            limits: ServiceLimits { client_stall: Duration::from_millis(self.config.client_stall_ms) },
            principals: self.config.principals(),
            clients: self.config.clients(),
            arriving: Arriving::new(self.config.arriving_max_bytes),
            receiving: Arriving::new(self.config.arriving_max_bytes),
            reads_yield: Arc::clone(&self.shell.reads_yield),
            connections: AtomicU64::new(0),
            closing: self.closing.clone(),
        });
        let replica = ReplicaService::server(Arc::clone(&shared), self.disk, self.scrubber);
        let log = LogService::server(Arc::clone(&shared));
        let (health, health_service) = tonic_health::server::health_reporter();
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(DESCRIPTORS)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
                .with_service_name("quorate.v1.Log")
                .with_service_name("quorate.v1.Replica")
                .with_service_name("grpc.health.v1.Health")
        };
        let v1 = reflection().build_v1().expect("the build made the descriptors");
        let v1alpha = reflection().build_v1alpha().expect("the build made the descriptors");
        let routes =
            Routes::new(log).add_service(replica).add_service(health_service).add_service(v1).add_service(v1alpha);
        let known = move |remote| shared.connection(remote);
        tokio::spawn(crate::listener::serve(self.clients, routes, known, self.catch_up, self.closing.clone()));
        let mut closing = self.closing;
        tokio::spawn(async move {
            health.set_serving::<LogServer<LogService<ShellEvent>>>().await;
            health.set_serving::<ReplicaServer<ReplicaService<ShellEvent>>>().await;
            let _ = closing.wait_for(|closing| *closing).await;
            health.set_not_serving::<LogServer<LogService<ShellEvent>>>().await;
            health.set_not_serving::<ReplicaServer<ReplicaService<ShellEvent>>>().await;
        });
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
