//! Builds a node: locks the data directory (protocol B1), recovers, starts the background threads, and assembles the
//! shards and the services.

use std::io::Write;
use std::sync::atomic::AtomicU32;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::replica::ObserverLoss;
use quorate_host::clock::{Clock, SystemClock};
use quorate_host::config::EffectiveConfig;
use quorate_host::copy_throttle::CopyThrottle;
use quorate_host::data_dir::{DataDir, NodeKind};
use quorate_host::event_loop::Mailbox;
use quorate_host::net::accept::ConnectionUsage;
use quorate_host::security::Security;
use quorate_host::space::DiskSpaceSampler;
use quorate_host::tls::NodeTls;
use quorate_host::transport::{PeerSink, Transport, TransportConfig};
use quorate_host::wal::Wal;
use quorate_node_core::node::{NodeConfig, NodeCore, NodeEffect, NodeEvent};
use quorate_proto::control::{Hello, Shard};
use quorate_proto::ids::{DirectoryVersion, NodeId};

use super::adapters::{self, PeerEvents, WalEvents};
use super::directory_backup::{self, DirectoryBackup};
use super::events::ShellEvent;
use super::listeners::Services;
use super::mailboxes::Mailboxes;
use super::metrics::NodeMetrics;
use super::recovery::{self, WalVerdict, PARTITIONS_DIR};
use super::shell::{
    DiskMonitor, HostedReplicas, Lifecycle, LiveSettings, ObserverSessions, PendingRequests, Phase, ProcessDuties,
    ReadThrottle, Shell, StatusBoard,
};
use super::threads::Runtimes;
use crate::audit::Auditor;
use crate::broker::{Backend, Broker};
use crate::config::{ObserverLossSetting, ReadMode, ServerConfig};
use crate::error::ServerError;
use crate::grpc::ReplicaService;
use crate::object_store::ObjectStore;
use crate::read::catch_up::{CatchUpReader, RemoteReader, Throttle};
use crate::storage::{
    self, IncomingTransfers, KeyIndex, ScrubSettings, Scrubber, SnapshotReceiver, StagingLimits, Storage,
    StorageHandle, StorageIds, StorageSettings, StorageThreads,
};
use crate::supervisor::{ENV_SUPERVISOR_HASH, INCARNATION_LINE};
use crate::tiering::{JobRunner, TopicPurger};

/// The exit status that the supervisor reports after a panic: SIGABRT.
const PANIC_EXIT_STATUS: i32 = -6;

/// A node that is ready to run.
pub(super) struct Node {
    pub post: Mailboxes,
    /// The primary first.
    pub shards: Vec<(Mailbox<ShellEvent>, Shell)>,
    pub services: Services,
    pub storage_threads: StorageThreads,
    /// Holds the lock on the data directory.
    pub data_dir: DataDir,
}

/// Builds the node. Call it on the primary shard's runtime.
pub(super) fn boot(
    config: &ServerConfig,
    effective: EffectiveConfig,
    tls: Option<NodeTls>,
    security: Security,
    client_connections: ConnectionUsage,
    runtimes: &Runtimes,
) -> Result<Node, ServerError> {
    let ballast_released =
        config.disks()?.release_ballast_if_full().map_err(|e| ServerError::io("cannot release the ballast", e))?;
    let mut data_dir = DataDir::open(&config.data_dir, NodeKind::Server, config.cluster(), config.node())
        .map_err(|error| ServerError::data_dir(&config.data_dir, &error))?;
    report_incarnation(&data_dir);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let shard_count = config.threads().shards;
    let storage_ids = StorageIds::default();
    let (post, mailboxes) = Mailboxes::new(shard_count, storage_ids.clone());

    let Recovered { wal, verdict, cores, storage, storage_threads, key_index, space_level } =
        recover(config, &mut data_dir, &clock, &post, &storage_ids)?;
    if ballast_released {
        tracing::warn!("the disk was full at startup; released the ballast");
    }
    let sender = post.clone();
    let on_measurement = move |disks| sender.broadcast(NodeEvent::DiskSpaceMeasured(disks));
    let gauge = DiskSpaceSampler::start(config.disks()?, on_measurement).map_err(no_thread)?;
    let scrubber = start_scrub(config, &storage, &post)?;
    let catch_up =
        Arc::new(CatchUpReader::start(storage.clone(), Arc::clone(&clock), &config.catch_up()).map_err(no_thread)?);
    let store = ObjectStore::open(config, runtimes.object_store());
    let uploads = Arc::<CopyThrottle>::default();
    let tiering = JobRunner::new(store.clone(), storage.clone(), Arc::clone(&uploads), config.threads().catch_up);

    // Connect to the peers.
    let peer_sink = |shard| -> Arc<dyn PeerSink> {
        let wal = Arc::downgrade(&wal);
        let storage_ids = storage_ids.clone();
        Arc::new(PeerEvents { shard, post: post.clone(), wal, storage_ids, scrubber: scrubber.clone() })
    };
    let mut transport = TransportConfig::new(config.cluster(), config.node(), data_dir.incarnation());
    transport.tls = tls;
    transport.copy_throttle.set_transfer_rate(config.snapshot_bytes_per_second);
    let limits = StagingLimits {
        space_level: Arc::clone(&space_level),
        reserve: config.disk.soft_bytes,
        bytes_per_second: config.snapshot_bytes_per_second,
    };
    let incoming = IncomingTransfers::default();
    let snapshot_receiver = SnapshotReceiver::new(
        config.data_dir.join(PARTITIONS_DIR),
        storage.clone(),
        storage_ids.clone(),
        key_index.clone(),
        limits,
        incoming.clone(),
    );

    let (group_lag, lag_samples) = tokio::sync::watch::channel(Vec::new());
    let client_limits = config.client_limits();
    let board = StatusBoard::new(shard_count);
    let process = ProcessDuties {
        observers: ObserverSessions::new(client_connections, store.clone()),
        store: store.clone(),
        read_throttle: read_throttle(config, clock.as_ref(), &catch_up, &transport, uploads),
        purger: TopicPurger::start(&store, config.limits().tiering.sweep_interval),
        settings: LiveSettings::new(config.clone(), effective.clone(), client_limits.clone()),
        disk: DiskMonitor::new(gauge, space_level, verdict),
        lifecycle: Lifecycle::new(config.drain_timeout(), config.shutdown_timeout()),
        directory_backup: DirectoryBackup::start(config.data_dir.clone()).map_err(no_thread)?,
        security: security.clone(),
        metrics: NodeMetrics::register(),
        group_lag,
        board: board.clone(),
    };
    let tail_cache_bytes = config.memory().tail_cache_bytes;
    let replicas = HostedReplicas::new(storage_ids.clone(), storage.clone(), key_index, incoming, tail_cache_bytes);
    let backend = Backend {
        cluster: config.cluster(),
        node: config.node(),
        core: Box::new(post.clone()),
        views: replicas.views(),
        storage: storage.clone(),
        remote: RemoteReader::new(store.clone(), Arc::clone(&catch_up)),
        catch_up,
        clock: Arc::clone(&clock),
        publishing_behind: process.read_throttle.publishing_behind(),
        closing: process.lifecycle.closing(),
        auditor: Auditor::start(config, transport.tls.clone(), process.lifecycle.closing()),
        security,
    };

    let mut process = Some(Box::new(process));
    let shell = |(core, effects): (NodeCore, _)| {
        let mut shell = Shell {
            transport: Transport::new(transport.clone(), peer_sink(core.config().shard))
                .on_runtime(runtimes.peer_io().clone()),
            core,
            clock: Arc::clone(&clock),
            wal: Arc::clone(&wal),
            requests: PendingRequests::default(),
            replicas: replicas.for_another_shard(),
            tiering: Arc::clone(&tiering),
            mailboxes: post.clone(),
            board: board.clone(),
            metrics: NodeMetrics::register(),
            process: process.take(),
            phase: Phase::Running,
            effects,
            follow_ups: Vec::new(),
            wal_requests: Vec::new(),
        };
        // The recovered replicas must be hosted before the first client or peer arrives.
        shell.execute_effects();
        shell
    };
    let shards = mailboxes.into_iter().zip(cores.into_iter().map(shell)).collect();

    let peer_sink = peer_sink(Shard::default());
    let broker = Arc::new(Broker::new(backend, client_limits));
    let replica =
        ReplicaService::new(Arc::clone(&broker), storage, store, data_dir.identity().disk, scrubber, effective);
    let services = Services { broker, lag_samples, replica, transport, peer_sink, snapshot_receiver };
    Ok(Node { post, shards, services, storage_threads, data_dir })
}

/// What a node has found on its disks, with the storage threads running.
struct Recovered {
    wal: Arc<Wal>,
    verdict: WalVerdict,
    /// Each shard's core, with the effects of opening its replicas.
    cores: Vec<(NodeCore, Vec<NodeEffect>)>,
    storage: StorageHandle,
    storage_threads: StorageThreads,
    key_index: KeyIndex,
    space_level: Arc<AtomicU32>,
}

fn recover(
    config: &ServerConfig,
    data_dir: &mut DataDir,
    clock: &Arc<dyn Clock>,
    post: &Mailboxes,
    storage_ids: &StorageIds,
) -> Result<Recovered, ServerError> {
    let wal_notices = Arc::new(WalEvents { post: post.clone(), data_dir: config.data_dir.clone() });
    let (wal, recovered, verdict) = recovery::open_wal(config, data_dir, clock, wal_notices)?;
    let partitions = config.data_dir.join(PARTITIONS_DIR);
    let fresh = storage::groups(&partitions)?.is_empty() && recovered.groups.is_empty() && !verdict.log_lost;
    let node = core_config(config, hello(config, data_dir, fresh)?, &verdict);
    let mut cores: Vec<_> =
        Shard::all(config.threads().shards).map(|shard| NodeCore::new(node.for_shard(shard), clock.now())).collect();
    let mut storage = Storage::open(StorageSettings { partitions, segment_bytes: config.segment_bytes })?;
    let space_level = storage.space_level();
    let panicked = recovery::last_exit() == Some(PANIC_EXIT_STATUS);
    let (key_index, key_work) = KeyIndex::open(&config.data_dir.join("index"), panicked, Arc::clone(&space_level));
    storage.set_key_index(key_index.clone());
    storage_ids.mark_orphaned(verdict.orphaned_files.iter().copied());
    let effects = recovery::open_replicas(recovered, &mut cores, &mut storage, storage_ids, clock.as_ref())?;

    let (storage, storage_threads) = storage
        .start(config.threads().shards, adapters::from_storage(post.clone(), config.data_dir.clone()))
        .map_err(no_thread)?;
    let sender = post.clone();
    key_work.start(storage.clone(), move |notice| sender.push(ShellEvent::Keys(notice))).map_err(no_thread)?;
    let cores = cores.into_iter().zip(effects).collect();
    Ok(Recovered { wal: Arc::new(wal), verdict, cores, storage, storage_threads, key_index, space_level })
}

fn start_scrub(config: &ServerConfig, storage: &StorageHandle, post: &Mailboxes) -> Result<Scrubber, ServerError> {
    let scrub = ScrubSettings {
        wal: config.wal_dir(),
        bytes_per_second: config.scrub.bytes_per_second,
        interval: config.scrub_interval(),
    };
    let sender = post.clone();
    let dir = config.data_dir.clone();
    let on_wal_damage = move |damage| adapters::on_wal_damage(&sender, &dir, damage);
    storage::start_scrub(storage.clone(), scrub, on_wal_damage).map_err(no_thread)
}

fn read_throttle(
    config: &ServerConfig,
    clock: &dyn Clock,
    catch_up: &Arc<CatchUpReader>,
    transport: &TransportConfig,
    uploads: Arc<CopyThrottle>,
) -> ReadThrottle {
    let degraded_after = Duration::from_millis(config.degraded_after_ms);
    let throttle = Throttle::new(config.catch_up_bytes_per_second, degraded_after, clock.now());
    ReadThrottle::new(
        throttle,
        Arc::clone(catch_up),
        Arc::clone(&transport.copy_throttle),
        (uploads, config.upload_bytes_per_second),
    )
}

fn no_thread(error: std::io::Error) -> ServerError {
    ServerError::io("cannot start a thread", error)
}

/// Tells the supervisor this process's incarnation, which it needs for an exit notice (protocol S2).
fn report_incarnation(data_dir: &DataDir) {
    if std::env::var_os(ENV_SUPERVISOR_HASH).is_some() {
        let mut out = std::io::stdout();
        // If the supervisor has died, its successor reads the identity file instead.
        let _ = writeln!(out, "{INCARNATION_LINE}{}", data_dir.incarnation().get()).and_then(|()| out.flush());
    }
}

fn core_config(config: &ServerConfig, hello: Hello, verdict: &WalVerdict) -> NodeConfig {
    NodeConfig {
        hello,
        shard: Shard::default(),
        observers: config.observers.iter().map(|observer| NodeId(observer.id)).collect(),
        timing: config.timing(),
        limits: config.limits(),
        seed: rand::random(),
        suspect_log: verdict.suspect,
        lost_groups: verdict.orphaned_files.clone(),
        cached_directory: directory_backup::load(&config.data_dir),
        log_lost: verdict.log_lost,
        observer_loss: match config.observer_loss {
            ObserverLossSetting::Stop => ObserverLoss::Stop,
            ObserverLossSetting::ReadIndex => ObserverLoss::ReadIndex,
        },
        lease_reads: config.reads == ReadMode::Lease,
    }
}

fn hello(config: &ServerConfig, data_dir: &DataDir, fresh: bool) -> Result<Hello, ServerError> {
    Ok(Hello {
        cluster: config.cluster(),
        node: config.node(),
        name: config.name.clone(),
        incarnation: data_dir.incarnation(),
        disk: data_dir.identity().disk,
        address: config.client_address(),
        peer_address: config.peer_address(),
        kafka_address: config.kafka_address().unwrap_or_default(),
        fault_domain: config.domain().to_owned(),
        lock: data_dir.lock_proof().map_err(|e| ServerError::io("cannot examine the lock file", e))?,
        supervisor_hash: std::env::var(ENV_SUPERVISOR_HASH).unwrap_or_default(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        pid: std::process::id(),
        fresh,
        cached_directory_version: DirectoryVersion::ZERO,
        cached_directory_created_at: quorate_proto::time::LogTime::ZERO,
        feature_level: quorate_proto::entry::FEATURE_LEVEL,
    })
}
