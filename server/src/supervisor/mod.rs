//! The supervisor: the parent of the node process (protocol S2).
//!
//! It starts the node, learns of its exit from the kernel (pidfd), notifies all observers at once, and restarts the
//! node. If the supervisor dies, the node keeps running, and the next supervisor of the same data directory adopts it.

mod child;
mod exit_notices;
mod state_file;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use quorate_host::telemetry::{self, LogTarget};
use tokio::signal::unix::{signal, SignalKind};

use crate::config::ServerConfig;
use crate::error::{ServerError, EXIT_CONFIG, EXIT_DISK, EXIT_REFUSED};
use child::Child;
pub(crate) use child::{exit_with, INCARNATION_LINE};
use exit_notices::{Exit, ExitNotifier};
use state_file::StateFile;

/// Passes the BLAKE3 hash of the supervisor's secret to the node, in hexadecimal. These variables avoid the prefix
/// `QUORATE_`, which is reserved for configuration keys.
pub const ENV_SUPERVISOR_HASH: &str = "QUORATED_SUPERVISOR_HASH";
/// Passes the previous node process's exit code, or its negated signal number, to the node (protocol B2).
pub const ENV_LAST_EXIT: &str = "QUORATED_LAST_EXIT";
/// Names a process with which the supervisor and the node must exit. Used by `quorate dev`.
pub const ENV_DIE_WITH: &str = "QUORATED_DIE_WITH";

/// The first delay before a restart. It doubles up to the maximum.
const MIN_RESTART_DELAY: Duration = Duration::from_secs(1);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);
/// The restart delay is reset once a node has run for this long.
const STABLE_UPTIME: Duration = Duration::from_secs(10);
/// How long an exiting supervisor waits for the last exit notice to be logged.
const FINAL_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// The command that starts the node process, usually this same binary.
#[derive(Clone, Debug)]
pub struct ChildCommand {
    /// The executable.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
}

/// Runs and restarts the node process until told to stop, and notifies the observers of each exit. Returns the exit
/// status.
///
/// # Errors
/// The supervisor itself failed.
pub fn run_supervisor(config: &ServerConfig, child: &ChildCommand) -> Result<i32, ServerError> {
    config.validate()?;
    // The node appends to the same file.
    let target = config.log_file.clone().map_or(LogTarget::Stderr, LogTarget::File);
    telemetry::init_logs(&target, &config.log_filter, config.log_format)
        .map_err(|e| ServerError::Config(e.to_string()))?;
    let exit_with = if config.die_with_parent { child::exit_with_parent()? } else { None };
    // The state file needs disk space too (protocol B5).
    config.disks()?.release_ballast_if_full().map_err(|e| ServerError::io("cannot release the ballast", e))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| ServerError::io("cannot start the runtime", e))?;
    let ended = runtime.block_on(supervise(config, child, exit_with));
    // Do not wait for a write that is blocked on a hung disk.
    runtime.shutdown_background();
    ended
}

/// Whether and when to restart a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RestartDecision {
    Restart(Duration),
    /// A restart cannot help: exit with the node's status.
    GiveUp,
}

/// Restarts after 1, 2, 4 … 30 s, and after 1 s again once the node was up for 10 s. Never after a disk error, a
/// refused identity or a configuration error (protocol S2).
fn restart_decision(status: Option<i32>, up: Duration, last: Duration) -> RestartDecision {
    if matches!(status, Some(EXIT_DISK | EXIT_REFUSED | EXIT_CONFIG)) {
        return RestartDecision::GiveUp;
    }
    RestartDecision::Restart(next_delay(if up >= STABLE_UPTIME { Duration::ZERO } else { last }))
}

/// Doubles the delay, within 1 s to 30 s.
fn next_delay(last: Duration) -> Duration {
    (last * 2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY)
}

async fn supervise(config: &ServerConfig, command: &ChildCommand, exit_with: Option<i32>) -> Result<i32, ServerError> {
    // The node logs the warnings.
    let tls = config.load_tls()?.tls;
    let mut file = StateFile::open(&config.data_dir)?;
    let mut adopted = file.orphan(&config.data_dir);
    if adopted.is_none() {
        file.renew_secret()?;
    }
    let notices = ExitNotifier::start(config, tls.as_ref(), file.secret());
    let io = |what: &'static str| move |e| ServerError::io(what, e);
    let mut terminate = signal(SignalKind::terminate()).map_err(io("cannot listen for SIGTERM"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io("cannot listen for SIGINT"))?;
    quorate_host::signals::ignore_hangup().map_err(io("cannot listen for SIGHUP"))?;
    let mut delay = Duration::ZERO;
    let mut first = true;
    loop {
        let child = match adopted.take() {
            Some((pid, incarnation)) => {
                tracing::info!(pid, %incarnation, "adopting the running node of a previous supervisor");
                let adopted = Child::adopt(pid, incarnation);
                if let Err(error) = &adopted {
                    tracing::warn!(%error, "cannot adopt the node; starting a new one");
                    continue;
                }
                adopted
            }
            None => Child::start(command, file.secret(), file.last_exit(), exit_with).inspect(|child| {
                if let Err(error) = file.set_node(child.pid()) {
                    tracing::error!(%error, "cannot record the node's process ID for a later supervisor");
                }
                tracing::info!(pid = child.pid(), "started the node");
            }),
        };
        let mut child = match child {
            Ok(child) => child,
            // Fail at once on the first start, so that the operator sees the error.
            Err(error) if first => return Err(error),
            Err(error) => {
                // A shortage of memory or process IDs is temporary, and nothing else would restart the node.
                delay = next_delay(delay);
                tracing::error!(%error, "cannot start the node; retrying in {delay:?}");
                tokio::select! {
                    () = tokio::time::sleep(delay) => continue,
                    _ = terminate.recv() => return Ok(0),
                    _ = interrupt.recv() => return Ok(0),
                }
            }
        };
        first = false;
        let started = Instant::now();
        let mut stop_signals = 0_u32;
        let status = loop {
            tokio::select! {
                status = child.exited() => break status?,
                _ = terminate.recv() => stop_signals += 1,
                _ = interrupt.recv() => stop_signals += 1,
            }
            // Forward every signal. The node drains on the first one, and exits at once on the second.
            child.terminate();
        };
        let incarnation = child.incarnation().await;
        if stop_signals > 0 && status == Some(0) {
            tracing::info!(?status, ?incarnation, pid = child.pid(), "the node exited");
        } else {
            tracing::warn!(?status, ?incarnation, pid = child.pid(), "the node exited");
        }
        let logged = incarnation.map(|incarnation| notices.notify(Exit { incarnation, status }));
        // Write on another thread, so that a busy or hung disk cannot delay the exit notice.
        let saved = tokio::task::spawn_blocking(move || {
            if let Err(error) = file.set_exit(status) {
                // The disk may be full. Restart the node anyway.
                tracing::error!(%error, "cannot record the node's exit status");
            }
            file
        });
        let ended = match restart_decision(status, started.elapsed(), delay) {
            _ if stop_signals > 0 => Some(status.filter(|s| *s >= 0).unwrap_or(1)),
            RestartDecision::GiveUp => {
                tracing::error!(?status, "not starting the node again: a restart cannot help");
                Some(status.unwrap_or(1))
            }
            RestartDecision::Restart(after) => {
                delay = after;
                tokio::select! {
                    () = tokio::time::sleep(after) => None,
                    _ = terminate.recv() => Some(0),
                    _ = interrupt.recv() => Some(0),
                }
            }
        };
        if let (Some(_), Some(logged)) = (ended, logged) {
            // If no observer is reachable, they will suspect the node later because its heartbeats have stopped.
            let _ = tokio::time::timeout(FINAL_NOTICE_TIMEOUT, logged.done()).await;
        }
        let written = tokio::select! {
            written = saved => written.map_err(|e| ServerError::Supervisor(e.to_string()))?,
            // The disk may hang, so let another signal end the wait.
            _ = terminate.recv() => return Ok(ended.unwrap_or_default()),
            _ = interrupt.recv() => return Ok(ended.unwrap_or_default()),
        };
        match ended {
            Some(status) => return Ok(status),
            None => file = written,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::EXIT_HUNG;

    #[test]
    fn restarts_wait_longer_each_time_until_the_node_stays_up() {
        let second = Duration::from_secs(1);
        assert_eq!(restart_decision(Some(-9), second, Duration::ZERO), RestartDecision::Restart(second));
        assert_eq!(restart_decision(Some(-9), second, second), RestartDecision::Restart(2 * second));
        assert_eq!(restart_decision(Some(1), second, 16 * second), RestartDecision::Restart(30 * second));
        assert_eq!(restart_decision(Some(1), 11 * second, 30 * second), RestartDecision::Restart(second));
        // A hung disk has lost no data, and may have recovered by the restart.
        assert_eq!(restart_decision(Some(EXIT_HUNG), 60 * second, Duration::ZERO), RestartDecision::Restart(second));
    }

    #[test]
    fn no_restart_after_a_disk_error_or_a_refused_identity() {
        for status in [EXIT_DISK, EXIT_REFUSED, EXIT_CONFIG] {
            assert_eq!(restart_decision(Some(status), Duration::ZERO, Duration::ZERO), RestartDecision::GiveUp);
        }
    }
}
