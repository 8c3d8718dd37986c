//! The observer process: start, event loop and shutdown.
//!
//! - `boot`, `log_integrity`: recovery from the disk.
//! - `shell`: the event loop's handler. It uses `file_writer` and `route_publisher`.
//! - `serve`, `senders`: the listeners, and the adapters that feed the mailbox.
//! - `metrics`, `event_log`: what operators see.

mod boot;
mod event_log;
mod file_writer;
mod log_integrity;
mod metrics;
mod route_publisher;
mod senders;
mod serve;
mod shell;

use std::sync::Arc;
use std::time::Duration;

use quorate_host::event_loop;
use quorate_host::listen;
use quorate_host::signals;
use quorate_host::space::raise_open_file_limit;
use quorate_host::telemetry::{self, LogTarget};
use quorate_host::wal::install_abort_hook;
use tokio::sync::watch;

use crate::config::ObserverConfig;
use crate::error::ObserverError;
use crate::event::ShellEvent;

/// The core gets a tick this often: half of the observers' own Raft tick.
const TICK: Duration = Duration::from_millis(10);
/// After the last turn, connections get this long to end by themselves.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// How an observer's life ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitAction {
    /// It was told to stop.
    Stopped,
    /// It goes on in a new life: with a greater incarnation, or without trust in its log (B2). Replace the process by a new
    /// one with the same arguments.
    Restart,
}

/// Runs an observer until it is told to stop (SIGTERM, SIGINT) or must stop.
///
/// # Errors
/// Everything that keeps it from starting, one line each, and what made it stop; `ObserverError::exit_code`.
pub fn run_observer(config: ObserverConfig) -> Result<ExitAction, ObserverError> {
    install_abort_hook();
    config.validate()?;
    let target = config.log_file.clone().map_or(LogTarget::Stderr, LogTarget::File);
    telemetry::init_logs(&target, &config.log_filter).map_err(|e| ObserverError::Config(e.to_string()))?;
    raise_open_file_limit();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(4)
        .build()
        .map_err(|e| ObserverError::io("cannot start the runtime", e))?;
    let result = runtime.block_on(run(Arc::new(config)));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    if let Err(error) = &result {
        tracing::error!(%error, "stopped");
    }
    result
}

async fn run(config: Arc<ObserverConfig>) -> Result<ExitAction, ObserverError> {
    let (_, clients) = listen::incoming(listen::Purpose::Clients, config.listen)?;
    let (_, peers) = listen::incoming(listen::Purpose::Peers, config.peer_listen)?;
    if let Some(address) = config.metrics_listen {
        telemetry::serve_metrics(address)?;
        telemetry::describe(metrics::METRICS);
    }
    let (closing, closed) = watch::channel(false);
    let boot::Booted { mailbox, mut shell, sink, transport_config, mut data_dir, file_thread: files } =
        boot::boot(Arc::clone(&config), closing)?;
    let sender = mailbox.sender();
    serve::start(serve::Services {
        clients,
        peers,
        mailbox: &sender,
        closing: closed,
        transport: transport_config,
        sink,
        config: &config,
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
    // Sessions, watchers and the files' queue end with what they hold.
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
        _ => return Err(ObserverError::Files("snapshot or log could not be closed in time".to_owned())),
    }
    if let Some(reason) = fatal {
        return Err(ObserverError::Directory(reason));
    }
    tracing::info!("closed");
    Ok(())
}
