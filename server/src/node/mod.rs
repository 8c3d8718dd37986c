//! The node process: startup, the event loop, and shutdown.
//!
//! - startup: `boot` assembles the node, `recovery` restores its state, `listeners` starts its services;
//! - running: `threads` runs the shards, `adapters` post `events` to their `mailboxes`, `shell` is one shard, and
//!   `metrics` and `directory_backup` record state;
//! - `offline_check` inspects the data directory of a stopped node.

mod adapters;
mod boot;
mod directory_backup;
mod events;
mod listeners;
mod mailboxes;
mod metrics;
mod offline_check;
mod recovery;
mod shell;
mod threads;

pub use listeners::KafkaListener;
pub use offline_check::{check, CheckedDir, CheckedPartition};

use std::sync::Arc;

use quorate_host::config::{EffectiveConfig, LoadedConfig};
use quorate_host::event_loop;
use quorate_host::net::accept;
use quorate_host::signals;
use quorate_host::space::raise_open_file_limit;
use quorate_host::telemetry::{self, LogTarget};
use quorate_host::wal::install_abort_hook;

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::storage::StorageThreads;
use crate::supervisor::{exit_with, ENV_DIE_WITH};
use events::{ProcessEvent, ShellEvent};
use shell::{ExitReason, Shell};
use threads::{Runtimes, ShardThread, TICK};

/// Runs a data node until it receives SIGTERM or SIGINT, or has to stop. If `kafka.listen` is set, `serve_kafka` is
/// called once, within the runtime of the client connections, and must spawn the task that serves them.
///
/// # Errors
/// Why it could not start or had to stop. [`ServerError::exit_code`] tells the supervisor whether a restart can help.
pub fn run_node(loaded: LoadedConfig<ServerConfig>, serve_kafka: fn(KafkaListener)) -> Result<(), ServerError> {
    let (config, effective) = (loaded.value, EffectiveConfig::new(loaded.settings));
    install_abort_hook();
    config.validate()?;
    if let Some(pid) = std::env::var(ENV_DIE_WITH).ok().and_then(|pid| pid.parse().ok()) {
        exit_with(pid)?;
    }
    let target = config.log_file.clone().map_or(LogTarget::Stderr, LogTarget::File);
    telemetry::init_logs(&target, &config.log_filter, config.log_format)
        .map_err(|e| ServerError::Config(e.to_string()))?;
    raise_open_file_limit();
    let runtimes = Runtimes::start(config.threads(), config.object_store_url.is_some())
        .map_err(|e| ServerError::io("cannot start the threads", e))?;
    let result = runtimes.main.block_on(run(config, effective, &runtimes, serve_kafka));
    runtimes.shut_down();
    if let Err(error) = &result {
        tracing::error!(%error, "stopped");
    }
    result
}

async fn run(
    config: ServerConfig,
    effective: EffectiveConfig,
    runtimes: &Runtimes,
    serve_kafka: fn(KafkaListener),
) -> Result<(), ServerError> {
    let (tls, security) = (config.load_tls()?.log_warnings(), config.load_security()?);
    let (client_io, peer_io) = (runtimes.client_io(), runtimes.peer_io());
    let (clients, kafka) = {
        // A socket belongs to the runtime in which it was opened.
        let _runtime = client_io.enter();
        let open = |purpose, address| accept::incoming(purpose, address, tls.as_ref()).map(|(_, incoming)| incoming);
        let kafka = config.kafka.listen.map(|address| open(accept::Purpose::Kafka, address));
        (open(accept::Purpose::Clients, config.listen)?, kafka.transpose()?)
    };
    let (_, peers) = {
        let _runtime = peer_io.enter();
        accept::incoming(accept::Purpose::Peers, config.peer_listen, tls.as_ref())?
    };
    if let Some(address) = config.metrics_listen {
        telemetry::serve_metrics(address, tls.as_ref(), security.clone())?;
        telemetry::describe(metrics::METRICS);
    }
    if let Some(tls) = &tls {
        tokio::spawn(telemetry::monitor_certificates(tls.clone()));
    }
    let boot::Node { post, mut shards, services, storage_threads, mut data_dir } =
        boot::boot(&config, effective, tls.clone(), security.clone(), clients.usage(), runtimes)?;
    let (mailbox, mut primary) = shards.remove(0);
    let others = shards.into_iter().map(|(mailbox, shell)| ShardThread::start(mailbox, shell));
    let others = others.collect::<Result<Vec<_>, _>>().map_err(|e| ServerError::io("cannot start a shard", e))?;
    if let Some(incoming) = kafka {
        let _runtime = client_io.enter();
        let (broker, config, tls) = (Arc::clone(&services.broker), config.clone(), tls.clone());
        let draining = primary.process.as_ref().expect("the first shard is the primary").lifecycle.hold_drain();
        serve_kafka(KafkaListener { incoming, broker, config, tls, draining });
    }
    services.start((clients, client_io), (peers, peer_io));
    let post = move |event| post.push(ShellEvent::from(event));
    for observer in &config.observers {
        let (post, id) = (post.clone(), quorate_proto::ids::NodeId(observer.id));
        let on_event = move |event| post(ProcessEvent::Session(event));
        tokio::spawn(crate::session::maintain(id, observer.address.clone(), tls.clone(), on_event));
    }
    let denials = post.clone();
    security.forward_denials(move |denial| denials(ProcessEvent::Denial(Box::new(denial))));
    signals::on_shutdown(move || post(ProcessEvent::Terminate))
        .map_err(|e| ServerError::io("cannot listen for signals", e))?;
    tracing::info!(
        node = config.node_id, name = %config.name, incarnation = %data_dir.incarnation(),
        clients = %config.client_address(), peers = %config.peer_address(),
        shards = others.len() + 1, "started"
    );
    event_loop::run(&mailbox, TICK, &mut primary).await;

    let exit_reason = primary.process.as_ref().and_then(|process| process.lifecycle.exit_reason().cloned());
    let board = primary.board.clone();
    close(primary, others, storage_threads).await?;
    let leaders = board.node().leaders;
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

/// Stops the other shards, and waits until the storage threads and the WAL have finished their queues.
async fn close(primary: Shell, others: Vec<ShardThread>, storage_threads: StorageThreads) -> Result<(), ServerError> {
    let (storage, wal) = (primary.replicas.storage().clone(), Arc::clone(&primary.wal));
    // This ends the observer sessions, and fails the client requests that are still pending.
    drop(primary);
    let closed = tokio::task::spawn_blocking(move || {
        let stopped = others.into_iter().try_for_each(ShardThread::stop);
        storage.stop();
        let joined = storage_threads.join();
        if let Some(wal) = Arc::into_inner(wal) {
            wal.close();
        }
        stopped.and(joined)
    });
    match closed.await {
        Ok(Ok(())) => Ok(()),
        _ => Err(ServerError::Storage("a thread failed while closing".to_owned())),
    }
}
