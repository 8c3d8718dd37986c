//! The observer process: start, event loop and shutdown.
//!
//! - `boot`, `log_integrity`: recovery from the disk.
//! - `shell`: the event loop's handler. It uses `file_writer`, `route_publisher` and `member_streams`.
//! - `serve`, `senders`: the listeners, and the adapters that feed the mailbox.
//! - `metrics`, `event_log`: what operators see.

mod boot;
mod event_log;
mod file_writer;
mod log_integrity;
mod member_streams;
mod metrics;
mod route_publisher;
mod senders;
mod serve;
mod shell;

use std::sync::Arc;
use std::time::Duration;

use quorate_host::config::{EffectiveConfig, LoadedConfig};
use quorate_host::event_loop;
use quorate_host::net::accept;
use quorate_host::signals;
use quorate_host::space::raise_open_file_limit;
use quorate_host::telemetry::{self, LogTarget};
use quorate_host::tls::NodeTls;
use quorate_host::wal::install_abort_hook;
use quorate_observer_core::observer::ObserverEvent;
use tokio::sync::watch;

use crate::config::ObserverConfig;
use crate::error::ObserverError;
use crate::event::ShellEvent;

/// The interval between ticks of the core: half of the observers' Raft tick.
const TICK: Duration = Duration::from_millis(10);
/// The time that connections get to close after the event loop has ended.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// What the process must do after the observer has stopped without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitAction {
    /// Exit, because a signal requested the shutdown.
    Stopped,
    /// Replace the process by a new one with the same arguments. The observer needs a higher incarnation, or must
    /// restart with a suspect log (protocol B2).
    Restart,
}

/// Runs an observer until it receives SIGTERM or SIGINT, or must stop or restart. It calls `on_start` with its
/// certificate, if it has one, just before the event loop begins. The console is started this way.
///
/// # Errors
/// The error that prevented the start or forced the stop. [`ObserverError::exit_code`] gives the exit status.
pub fn run_observer(
    loaded: LoadedConfig<ObserverConfig>,
    on_start: impl FnOnce(Option<NodeTls>) -> Result<(), ObserverError>,
) -> Result<ExitAction, ObserverError> {
    let (config, effective) = (loaded.value, EffectiveConfig::new(loaded.settings));
    install_abort_hook();
    config.validate()?;
    let target = config.log_file.clone().map_or(LogTarget::Stderr, LogTarget::File);
    telemetry::init_logs(&target, &config.log_filter, config.log_format)
        .map_err(|e| ObserverError::Config(e.to_string()))?;
    raise_open_file_limit();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(4)
        .build()
        .map_err(|e| ObserverError::io("cannot start the runtime", e))?;
    let result = runtime.block_on(run(Arc::new(config), effective, on_start));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    if let Err(error) = &result {
        tracing::error!(%error, "stopped");
    }
    result
}

async fn run(
    config: Arc<ObserverConfig>,
    effective: EffectiveConfig,
    on_start: impl FnOnce(Option<NodeTls>) -> Result<(), ObserverError>,
) -> Result<ExitAction, ObserverError> {
    let (tls, security) = (config.load_tls()?.log_warnings(), config.load_security()?);
    let (_, clients) = accept::incoming(accept::Purpose::Clients, config.listen, tls.as_ref())?;
    let (_, peers) = accept::incoming(accept::Purpose::Peers, config.peer_listen, tls.as_ref())?;
    if let Some(address) = config.metrics_listen {
        telemetry::serve_metrics(address, tls.as_ref(), security.clone())?;
        telemetry::describe(metrics::METRICS);
    }
    if let Some(tls) = &tls {
        tokio::spawn(telemetry::monitor_certificates(tls.clone()));
    }
    let (closing, closed) = watch::channel(false);
    let boot::Booted { mailbox, mut shell, sink, transport_config, mut data_dir, file_thread: files } =
        boot::boot(Arc::clone(&config), effective.clone(), tls.clone(), security.clone(), closing)?;
    on_start(tls)?;
    let sender = mailbox.sender();
    let denials = sender.clone();
    security.forward_denials(move |denial| denials.push(ShellEvent::Core(ObserverEvent::Denial(Box::new(denial)))));
    serve::start(serve::Services {
        clients,
        peers,
        mailbox: &sender,
        closing: closed,
        transport: transport_config,
        sink,
        config: &config,
        effective,
        security,
    });
    let signal_sender = sender.clone();
    signals::on_shutdown(move || signal_sender.push(ShellEvent::Terminate))
        .map_err(|e| ObserverError::io("cannot listen for signals", e))?;
    tracing::info!(
        observer = config.node_id, name = %config.name, incarnation = %data_dir.incarnation(),
        clients = %config.listen, peers = %config.peer_listen, "started"
    );
    event_loop::run(&mailbox, TICK, &mut shell).await;
    let restart_above = shell.restart_above;
    stop(shell, files, &config).await?;
    let Some(above) = restart_above else { return Ok(ExitAction::Stopped) };
    data_dir.raise_incarnation_above(above)?;
    Ok(ExitAction::Restart)
}

async fn stop(
    shell: shell::Shell,
    files: std::thread::JoinHandle<()>,
    config: &ObserverConfig,
) -> Result<(), ObserverError> {
    let fatal = shell.fatal.clone();
    let wal = Arc::clone(&shell.wal);
    // Dropping the shell closes the sessions, the watchers and the file writer's queue. Queued items are processed.
    drop(shell);
    let ended = tokio::task::spawn_blocking(move || {
        let files = files.join();
        if let Some(wal) = Arc::into_inner(wal) {
            wal.close();
        }
        files
    });
    match tokio::time::timeout(config.shutdown_timeout(), ended).await {
        Ok(Ok(Ok(()))) => {}
        _ => return Err(ObserverError::Files("timed out closing the snapshot files and the log".to_owned())),
    }
    if let Some(reason) = fatal {
        return Err(ObserverError::Directory(reason));
    }
    tracing::info!("closed");
    Ok(())
}
