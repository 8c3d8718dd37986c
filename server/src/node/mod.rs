//! The node process: startup, the event loop, and shutdown.
//!
//! - startup: `boot` assembles the node, `recovery` restores its state, `listeners` starts its services;
//! - running: `events` defines the mailbox, `shell` handles it, `metrics` and `directory_backup` record state;
//! - `offline_check` inspects the data directory of a stopped node.

mod boot;
mod directory_backup;
mod events;
mod listeners;
mod metrics;
mod offline_check;
mod recovery;
mod shell;

pub use listeners::KafkaListener;
pub use offline_check::{check, CheckedDir, CheckedPartition};

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_host::event_loop;
use quorate_host::listen;
use quorate_host::signals;
use quorate_host::space::raise_open_file_limit;
use quorate_host::telemetry::{self, LogTarget};
use quorate_host::wal::install_abort_hook;
use tokio::runtime::Handle;

use events::ShellEvent;
use shell::{ExitReason, Shell};

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::supervisor::{exit_with, ENV_DIE_WITH};

/// The core's tick interval. Its finest deadline is a candidate's retry after 50 ms (protocol P2).
const TICK: Duration = Duration::from_millis(10);
/// Time allowed for each runtime's threads to stop.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a data node until it receives SIGTERM or SIGINT, or has to stop. If `kafka_listen` is set, `serve_kafka` is
/// called once, within the runtime of the client connections, and must spawn the task that serves them.
///
/// # Errors
/// Why it could not start or had to stop. [`ServerError::exit_code`] tells the supervisor whether a restart can help.
pub fn run_node(config: ServerConfig, serve_kafka: fn(KafkaListener)) -> Result<(), ServerError> {
    install_abort_hook();
    config.validate()?;
    if let Some(pid) = std::env::var(ENV_DIE_WITH).ok().and_then(|pid| pid.parse().ok()) {
        exit_with(pid)?;
    }
    let target = config.log_file.clone().map_or(LogTarget::Stderr, LogTarget::File);
    telemetry::init_logs(&target, &config.log_filter, config.log_format)
        .map_err(|e| ServerError::Config(e.to_string()))?;
    raise_open_file_limit();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // These threads receive snapshots.
        .max_blocking_threads(8)
        .build()
        .map_err(|e| ServerError::io("cannot start the runtime", e))?;
    let client_io = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(config.client_thread_count())
        .thread_name("client-io")
        .enable_all()
        .build()
        .map_err(|e| ServerError::io("cannot start the client threads", e))?;
    let result = runtime.block_on(run(config, client_io.handle().clone(), serve_kafka));
    client_io.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    // Only peer connections and abandoned blocking reads remain.
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    if let Err(error) = &result {
        tracing::error!(%error, "stopped");
    }
    result
}

async fn run(config: ServerConfig, client_io: Handle, serve_kafka: fn(KafkaListener)) -> Result<(), ServerError> {
    let (tls, security) = (config.load_tls()?.log_warnings(), config.load_security()?);
    let (clients, kafka) = {
        // A socket belongs to the runtime in which it was opened.
        let _runtime = client_io.enter();
        let open = |purpose, address| listen::incoming(purpose, address, tls.as_ref()).map(|(_, incoming)| incoming);
        let kafka = config.kafka_listen.map(|address| open(listen::Purpose::Kafka, address));
        (open(listen::Purpose::Clients, config.listen)?, kafka.transpose()?)
    };
    let (_, peers) = listen::incoming(listen::Purpose::Peers, config.peer_listen, tls.as_ref())?;
    if let Some(address) = config.metrics_listen {
        telemetry::serve_metrics(address, tls.as_ref(), security.clone())?;
        telemetry::describe(metrics::METRICS);
    }
    if let Some(tls) = &tls {
        tokio::spawn(telemetry::monitor_certificates(tls.clone()));
    }
    let boot::Node { mailbox, mut shell, services, storage_thread, mut data_dir } =
        boot::boot(&config, tls.clone(), security.clone(), clients.usage())?;
    if let Some(incoming) = kafka {
        let _runtime = client_io.enter();
        let (broker, config, tls) = (Arc::clone(&services.broker), config.clone(), tls.clone());
        serve_kafka(KafkaListener { incoming, broker, config, tls, draining: shell.lifecycle.hold_drain() });
    }
    services.start(clients, peers, &client_io);
    let post = mailbox.sender();
    for observer in &config.observers {
        let (post, id) = (post.clone(), quorate_proto::ids::NodeId(observer.id));
        let on_event = move |event| post.push(ShellEvent::Session(event));
        tokio::spawn(crate::session::maintain(id, observer.address.clone(), tls.clone(), on_event));
    }
    let denials = post.clone();
    security.forward_denials(move |denial| denials.push(ShellEvent::Denial(Box::new(denial))));
    let signal_sender = post.clone();
    signals::on_shutdown(move || signal_sender.push(ShellEvent::Terminate))
        .map_err(|e| ServerError::io("cannot listen for signals", e))?;
    tracing::info!(
        node = config.node_id, name = %config.name, incarnation = %data_dir.incarnation(),
        clients = %config.client_address(), peers = %config.peer_address(), "started"
    );
    event_loop::run(&mailbox, TICK, &mut shell).await;

    let exit_reason = shell.lifecycle.exit_reason().cloned();
    let leaders = shell.core.status(shell.clock.now()).leaders;
    close_storage(shell, storage_thread).await?;
    if let Some(ExitReason::Refused(reason)) = exit_reason {
        return Err(ServerError::Refused(reason));
    }
    if leaders > 0 {
        return Err(ServerError::StillLeading(leaders));
    }
    tracing::info!("closed");
    if let Some(ExitReason::NewDisk(above)) = exit_reason {
        data_dir.raise_incarnation_above(above).map_err(|e| ServerError::data_dir(&config.data_dir, &e))?;
        return Err(ServerError::NewDisk);
    }
    Ok(())
}

/// Waits until the storage thread and the WAL have finished their queues.
async fn close_storage(shell: Shell, storage_thread: JoinHandle<()>) -> Result<(), ServerError> {
    let (storage, wal) = (shell.replicas.storage().clone(), Arc::clone(&shell.wal));
    // This ends the observer sessions, and fails the client requests that are still pending.
    drop(shell);
    storage.stop();
    let closed = tokio::task::spawn_blocking(move || {
        let joined = storage_thread.join();
        if let Some(wal) = Arc::into_inner(wal) {
            wal.close();
        }
        joined
    });
    match closed.await {
        Ok(Ok(())) => Ok(()),
        _ => Err(ServerError::Storage("the storage thread failed while closing".to_owned())),
    }
}
