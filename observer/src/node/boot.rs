//! Starts an observer: locks the data directory (protocol B1), recovers the write-ahead log and checks its integrity
//! (protocol B2), loads the matching snapshot, and creates the core.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use quorate_host::clock::{Clock, OffsetClock, SystemClock};
use quorate_host::data_dir::{DataDir, NodeKind};
use quorate_host::event_loop::{mailbox, Mailbox};
use quorate_host::space::DiskSpaceSampler;
use quorate_host::tls::NodeTls;
use quorate_host::transport::{PeerSink, Transport, TransportConfig};
use quorate_host::wal::{NoFaults, Recovered, RecoveredGroup, Wal, WalConfig, WalError, WalListener, WalProfile};
use quorate_observer_core::observer::{self as core_of, ObserverCore, ObserverEvent, StartError};
use quorate_proto::control::{LogIntegrity, ObserverInfo};
use quorate_proto::ids::{LogIndex, NodeId, RaftGroupId, Ticket};
use quorate_proto::time::BootTime;
use tokio::sync::watch;

use super::file_writer::FileWriter;
use super::log_integrity::{self, IntegrityVerdict, FLUSHES};
use super::member_streams::MemberStreams;
use super::metrics::Metrics;
use super::route_publisher::RoutePublisher;
use super::senders::{PeerSender, WalSender, MAILBOX_CAPACITY};
use super::shell::Shell;
use crate::config::ObserverConfig;
use crate::error::ObserverError;
use crate::event::ShellEvent;
use crate::files::{SnapshotStore, SteadyTimeFile};

/// The components of a started observer.
pub(super) struct Booted {
    pub mailbox: Mailbox<ShellEvent>,
    pub shell: Shell,
    pub sink: Arc<dyn PeerSink>,
    pub transport_config: TransportConfig,
    /// Holds the lock on the data directory.
    pub data_dir: DataDir,
    /// The thread that writes snapshot files.
    pub file_thread: JoinHandle<()>,
}

/// Starts everything except the gRPC services. It must be called inside the Tokio runtime.
pub(super) fn boot(
    config: Arc<ObserverConfig>,
    effective: quorate_host::config::EffectiveConfig,
    tls: Option<NodeTls>,
    security: quorate_host::security::Security,
    closing: watch::Sender<bool>,
) -> Result<Booted, ObserverError> {
    let released =
        config.disks()?.release_ballast_if_full().map_err(|e| ObserverError::io("cannot release the ballast", e))?;
    let mut data_dir = DataDir::open(&config.data_dir, NodeKind::Observer, config.cluster(), config.node())?;
    let clock: Arc<dyn Clock> = match &config.drill_wall_clock_file {
        Some(file) => {
            tracing::warn!(file = %file.display(), "DRILL: this observer's wall clock is offset by a file");
            Arc::new(OffsetClock::new(file.clone()))
        }
        None => Arc::new(SystemClock),
    };
    let (mailbox_sender, mailbox) = mailbox(MAILBOX_CAPACITY);
    let notices: Arc<dyn WalListener> =
        Arc::new(WalSender { mailbox: mailbox_sender.clone(), data_dir: config.data_dir.clone() });
    let RecoveredState { wal, core, snapshots } = recover(&config, &data_dir, &clock, &notices)?;
    data_dir.mark_log_checked()?;
    let sender = mailbox_sender.clone();
    let notify = move |event| sender.push(event);
    let (files, file_thread) = FileWriter::start(snapshots, steady_time(&config, &data_dir), notify)?;
    let monitor_sender = mailbox_sender.clone();
    let sink: Arc<dyn PeerSink> = Arc::new(PeerSender { mailbox: mailbox_sender.clone(), wal: Arc::downgrade(&wal) });
    let transport_config =
        TransportConfig { tls, ..TransportConfig::new(config.cluster(), config.node(), data_dir.incarnation()) };
    let mut transport = Transport::new(transport_config.clone(), Arc::clone(&sink));
    transport.set_peers(config.observers.iter().map(|o| (NodeId(o.id), o.peer_address.clone())));
    if released {
        tracing::warn!("the disk was full at startup; released the ballast");
    }
    let report_space = move |disks| monitor_sender.push(ShellEvent::Core(ObserverEvent::DiskSpaceMeasured(disks)));
    let disk_monitor = DiskSpaceSampler::start(config.disks()?, report_space)
        .map_err(|e| ObserverError::io("cannot start a thread", e))?;
    let routes = RoutePublisher::new(&core, &config, clock.now());
    let shell = Shell {
        effective,
        security,
        policy_version: quorate_proto::ids::DirectoryVersion::ZERO,
        core,
        clock,
        wal,
        transport,
        config,
        metrics: Metrics::register(),
        disk_monitor,
        closing,
        files,
        routes,
        sessions: BTreeMap::new(),
        members: MemberStreams::default(),
        replies: BTreeMap::new(),
        next_ticket: Ticket::ZERO,
        effects: Vec::new(),
        wal_requests: Vec::new(),
        next_refresh: BootTime::ZERO,
        fatal: None,
        restart_above: None,
        wal_failed: false,
        terminated: false,
    };
    Ok(Booted { mailbox, shell, sink, transport_config, data_dir, file_thread })
}

/// The opened log, and the core that was recovered from it.
struct RecoveredState {
    wal: Arc<Wal>,
    core: ObserverCore,
    snapshots: SnapshotStore,
}

/// Opens the log and checks its integrity (protocol B2). An unreadable log is moved aside. The observer then starts
/// empty and catches up from the others.
fn recover(
    config: &ObserverConfig,
    data_dir: &DataDir,
    clock: &Arc<dyn Clock>,
    notices: &Arc<dyn WalListener>,
) -> Result<RecoveredState, ObserverError> {
    let dir = &config.data_dir;
    let before =
        log_integrity::read_marker(dir).map_err(|e| ObserverError::io("cannot read the marker of a suspect log", e))?;
    let why = match open_log(config, clock, notices) {
        Ok((wal, mut recovered)) => {
            let verdict = log_integrity::assess(before, &recovered, data_dir.since_log_check());
            persist_verdict(dir, &verdict)?;
            let group = recovered.groups.remove(&RaftGroupId::DIRECTORY).unwrap_or_default();
            match build_core(config, data_dir, group, verdict.integrity, clock.now()) {
                Ok((core, snapshots)) => return Ok(RecoveredState { wal: Arc::new(wal), core, snapshots }),
                Err(ObserverError::Directory(why)) => {
                    wal.close();
                    why
                }
                Err(other) => return Err(other),
            }
        }
        Err(WalError::Engine { reason, .. } | WalError::Damaged { reason, .. }) => {
            format!("the log cannot be opened: {reason}")
        }
        Err(error) => return Err(error.into()),
    };
    let quarantine_dir = log_integrity::quarantine(dir, data_dir.incarnation())
        .map_err(|e| ObserverError::io("cannot move the damaged log aside", e))?;
    tracing::error!(why, kept = %quarantine_dir.display(), "the log and snapshots cannot be read; moved them aside");
    let verdict = IntegrityVerdict::new(LogIntegrity::Lost, format!("{why}; kept in {}", quarantine_dir.display()));
    persist_verdict(dir, &verdict)?;
    let (wal, _) = open_log(config, clock, notices)?;
    let (core, snapshots) = build_core(config, data_dir, RecoveredGroup::default(), verdict.integrity, clock.now())?;
    Ok(RecoveredState { wal: Arc::new(wal), core, snapshots })
}

fn open_log(
    config: &ObserverConfig,
    clock: &Arc<dyn Clock>,
    notices: &Arc<dyn WalListener>,
) -> Result<(Wal, Recovered), WalError> {
    let wal_config = WalConfig {
        flush_counter: Some(config.data_dir.join(FLUSHES)),
        ..WalConfig::new(config.data_dir.join("wal"), WalProfile::Observer)
    };
    Wal::open(wal_config, Arc::new(NoFaults), Arc::clone(clock), Arc::clone(notices))
}

/// Logs and stores a negative verdict. It must be durable before this observer sends any message.
fn persist_verdict(dir: &Path, verdict: &IntegrityVerdict) -> Result<(), ObserverError> {
    let IntegrityVerdict { integrity, reason: why } = verdict;
    match integrity {
        LogIntegrity::Intact => return Ok(()),
        LogIntegrity::Empty => {
            tracing::warn!(why, "this observer has no log; it votes only after all other observers have answered")
        }
        LogIntegrity::Suspect | LogIntegrity::Lost => tracing::error!(
            why,
            "the write-ahead log lost flushed entries; this observer votes only after \
             all other observers have answered and it has caught up"
        ),
    }
    log_integrity::write_marker(dir, verdict)
        .map_err(|e| ObserverError::io("cannot write the marker of a suspect log", e))
}

fn build_core(
    config: &ObserverConfig,
    data_dir: &DataDir,
    group: RecoveredGroup,
    integrity: LogIntegrity,
    now: BootTime,
) -> Result<(ObserverCore, SnapshotStore), ObserverError> {
    let snapshots = SnapshotStore::open(&config.data_dir.join("directory"))
        .map_err(|e| ObserverError::io("directory snapshots", e))?;
    let restored = group.restored().map_err(|e| ObserverError::Directory(e.to_string()))?;
    let snapshot = match &restored {
        Some(restored) => {
            let first = restored.compacted.0;
            let last = restored.entries.last().map_or(first, |e| LogIndex(e.index));
            let found = snapshots.newest(first, last);
            found.map_err(|e| ObserverError::io("directory snapshots", e))?
        }
        None => None,
    };
    let me = ObserverInfo {
        node: config.node(),
        name: config.name.clone(),
        address: config.address_of(config.node()).unwrap_or_default().to_owned(),
        incarnation: data_dir.incarnation(),
        pid: std::process::id(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: quorate_proto::entry::FEATURE_LEVEL,
        ..ObserverInfo::default()
    };
    let members = config.observers.iter().map(|o| NodeId(o.id)).collect();
    let mut core_config = core_of::ObserverConfig::new(config.cluster(), me, members, rand::random());
    core_config.timing = config.timing();
    core_config.snapshot_entries = config.snapshot_entries;
    core_config.space_thresholds = config.disk;
    core_config.disk = data_dir.identity().disk;
    core_config.initial_admin = config.initial_admin();
    core_config.balancing = config.balancing();
    core_config.log_integrity = integrity;
    core_config.steady_time = steady_time(config, data_dir).read();
    let data = snapshot.as_ref().map(|s| s.data.as_ref());
    let core = ObserverCore::new(core_config, restored, data, now).map_err(|error| match error {
        // Do not move the log aside: data from a newer version, or from another set of observers, is not damaged.
        StartError::NewerVersion(_) | StartError::MembershipMismatch(_) => ObserverError::DataDir(error.to_string()),
        _ => ObserverError::Directory(error.to_string()),
    })?;
    if let Some(snapshot) = snapshot {
        tracing::info!(index = %snapshot.index, "directory restored from its snapshot");
    }
    Ok((core, snapshots))
}

fn steady_time(config: &ObserverConfig, data_dir: &DataDir) -> SteadyTimeFile {
    SteadyTimeFile::new(&config.data_dir, &data_dir.identity().boot_id)
}
