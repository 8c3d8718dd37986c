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

/// Environment of the node process: BLAKE3 of the supervisor's secret, hexadecimal. (Not `QUORATE_…`: those are
/// configuration keys.)
pub const ENV_SUPERVISOR_HASH: &str = "QUORATED_SUPERVISOR_HASH";
/// Environment of the node process: exit status of the one before (B2), minus the signal if it was killed.
pub const ENV_LAST_EXIT: &str = "QUORATED_LAST_EXIT";
/// Environment of supervisor and node: they end when this process does (`quorate dev`).
pub const ENV_DIE_WITH: &str = "QUORATED_DIE_WITH";

/// First delay before a restart; doubled up to the last.
const MIN_RESTART_DELAY: Duration = Duration::from_secs(1);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(30);
/// A node that was up for this long is restarted after the first delay again.
const STABLE_UPTIME: Duration = Duration::from_secs(10);
/// The exit notice is worth waiting for this long when the supervisor itself ends.
const FINAL_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// How to start the node process: usually this very binary.
#[derive(Clone, Debug)]
pub struct ChildCommand {
    /// Program.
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
    telemetry::init_logs(&target, &config.log_filter).map_err(|e| ServerError::Config(e.to_string()))?;
    let exit_with = if config.die_with_parent { child::exit_with_parent()? } else { None };
    // B5: its own state file must find room too.
    config.disks()?.release_ballast_if_full().map_err(|e| ServerError::io("cannot release the ballast", e))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| ServerError::io("cannot start the runtime", e))?;
    let ended = runtime.block_on(supervise(config, child, exit_with));
    // Who still waits for a disk that hangs is not waited for.
    runtime.shutdown_background();
    ended
}

/// When to start a node again, or not at all.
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

/// 1, 2, 4 … 30 s.
fn next_delay(last: Duration) -> Duration {
    (last * 2).clamp(MIN_RESTART_DELAY, MAX_RESTART_DELAY)
}

async fn supervise(config: &ServerConfig, command: &ChildCommand, exit_with: Option<i32>) -> Result<i32, ServerError> {
    let mut file = StateFile::open(&config.data_dir)?;
    let mut adopted = file.orphan(&config.data_dir);
    if adopted.is_none() {
        file.renew_secret()?;
    }
    let notices = ExitNotifier::start(config, file.secret());
    let io = |what: &'static str| move |e| ServerError::io(what, e);
    let mut terminate = signal(SignalKind::terminate()).map_err(io("cannot listen for SIGTERM"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(io("cannot listen for SIGINT"))?;
    quorate_host::signals::ignore_hangup().map_err(io("cannot listen for SIGHUP"))?;
    let mut delay = Duration::ZERO;
    let mut first = true;
    loop {
        let child = match adopted.take() {
            Some((pid, incarnation)) => {
                tracing::info!(pid, %incarnation, "watching the node that an earlier supervisor left behind");
                let adopted = Child::adopt(pid, incarnation);
                if let Err(error) = &adopted {
                    tracing::warn!(%error, "it ended meanwhile, or cannot be watched");
                    continue;
                }
                adopted
            }
            None => Child::start(command, file.secret(), file.last_exit(), exit_with).inspect(|child| {
                if let Err(error) = file.set_node(child.pid()) {
                    tracing::error!(%error, "a later supervisor will not find this node");
                }
                tracing::info!(pid = child.pid(), "started the node");
            }),
        };
        let mut child = match child {
            Ok(child) => child,
            // Whoever starts a supervisor learns at once that it cannot start anything.
            Err(error) if first => return Err(error),
            Err(error) => {
                // The system lacks memory or processes, say. That passes, and nobody else would start the node.
                delay = next_delay(delay);
                tracing::error!(%error, "cannot start the node; trying again in {delay:?}");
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
            // The node drains at the first signal and stops at once at the second; it needs no third.
            child.terminate();
        };
        let incarnation = child.incarnation().await;
        tracing::warn!(?status, ?incarnation, pid = child.pid(), "the node exited");
        let logged = incarnation.map(|incarnation| notices.notify(Exit { incarnation, status }));
        // On a thread of its own: the notice does not wait for a disk that is busy, or hangs.
        let saved = tokio::task::spawn_blocking(move || {
            if let Err(error) = file.set_exit(status) {
                // On a full disk, say: the node is started again all the same.
                tracing::error!(%error, "how the node ended is not remembered");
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
            // Without an observer there is nobody to tell: silence will do it, later.
            let _ = tokio::time::timeout(FINAL_NOTICE_TIMEOUT, logged.done()).await;
        }
        let written = tokio::select! {
            written = saved => written.map_err(|e| ServerError::Supervisor(e.to_string()))?,
            // Its disk hangs: whoever says so once more is not held up by it.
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
        // A disk that hung loses nothing, and may be well by then.
        assert_eq!(restart_decision(Some(EXIT_HUNG), 60 * second, Duration::ZERO), RestartDecision::Restart(second));
    }

    #[test]
    fn no_restart_after_a_disk_error_or_a_refused_identity() {
        for status in [EXIT_DISK, EXIT_REFUSED, EXIT_CONFIG] {
            assert_eq!(restart_decision(Some(status), Duration::ZERO, Duration::ZERO), RestartDecision::GiveUp);
        }
    }
}
