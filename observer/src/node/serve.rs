//! Starts the gRPC services. One listener serves clients, data nodes and supervisors; the other serves observers.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::event_loop::MailboxSender;
use quorate_host::net::accept::Incoming;
use quorate_host::security::Security;
use quorate_host::transport::{peer_server, server, InMemorySnapshots, PeerSink, TransportConfig};
use quorate_proto::v1::admin_server::AdminServer;
use quorate_proto::v1::directory_server::DirectoryServer;
use quorate_proto::v1::groups_server::GroupsServer;
use quorate_proto::DESCRIPTORS;
use tokio::sync::watch;

use crate::config::ObserverConfig;
use crate::event::ShellEvent;
use crate::services::{requirement, CoreHandle, DirectoryService, GroupsService, SecurityService, SessionService};

/// The maximum number of concurrent calls on one connection. It bounds the pending requests of one client.
const MAX_CONCURRENT_STREAMS: u32 = 1_024;
/// A connection is pinged after this much silence.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a ping. A half-open session is closed before its node is suspected for silence. The
/// `Groups` service relies on this value to recognise a failed keep-alive.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The inputs of [`start`].
pub(super) struct Services<'a> {
    pub clients: Incoming,
    pub peers: Incoming,
    pub mailbox: &'a MailboxSender<ShellEvent>,
    pub closing: watch::Receiver<bool>,
    pub transport: TransportConfig,
    pub sink: Arc<dyn PeerSink>,
    pub config: &'a Arc<ObserverConfig>,
    pub effective: quorate_host::config::EffectiveConfig,
    pub security: Security,
}

/// Starts both listeners on the runtime.
pub(super) fn start(services: Services<'_>) {
    let Services { clients, peers, mailbox, mut closing, transport, sink, config, effective, security } = services;
    let core = CoreHandle::new(mailbox.clone(), Arc::clone(config));
    let (directory, admin) = DirectoryService::servers(core.clone(), effective);
    let (health, health_service) = tonic_health::server::health_reporter();
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            .with_service_name("quorate.v1.Directory")
            .with_service_name("quorate.v1.Admin")
            .with_service_name("quorate.v1.Groups")
            .with_service_name("quorate.v1.Security")
            .with_service_name("grpc.health.v1.Health")
    };
    let router = server()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .max_concurrent_streams(Some(MAX_CONCURRENT_STREAMS))
        .layer(security.layer(requirement))
        .add_service(directory)
        .add_service(admin)
        .add_service(GroupsService::server(core.clone()))
        .add_service(SecurityService::server(core.clone()))
        .add_service(SessionService::server(core))
        .add_service(health_service.max_decoding_message_size(quorate_host::security::HEALTH_REQUEST_MAX))
        .add_service(reflection().build_v1().expect("the generated descriptors are valid"))
        .add_service(reflection().build_v1alpha().expect("the generated descriptors are valid"));
    let mut ended = closing.clone();
    tokio::spawn(async move {
        let ended = async move {
            let _ = ended.wait_for(|closing| *closing).await;
        };
        if let Err(error) = router.serve_with_incoming_shutdown(clients, ended).await {
            tracing::error!(%error, "the client listener failed");
        }
    });
    tokio::spawn(async move {
        health.set_serving::<DirectoryServer<DirectoryService>>().await;
        health.set_serving::<AdminServer<DirectoryService>>().await;
        health.set_serving::<GroupsServer<GroupsService>>().await;
        let _ = closing.wait_for(|closing| *closing).await;
        health.set_not_serving::<DirectoryServer<DirectoryService>>().await;
        health.set_not_serving::<AdminServer<DirectoryService>>().await;
        health.set_not_serving::<GroupsServer<GroupsService>>().await;
    });
    let router = server().add_service(peer_server(&transport, sink, Arc::new(InMemorySnapshots)));
    tokio::spawn(async move {
        if let Err(error) = router.serve_with_incoming(peers).await {
            tracing::error!(%error, "the peer listener failed");
        }
    });
}
