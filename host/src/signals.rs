//! Signal handling: graceful shutdown on SIGTERM and SIGINT. SIGHUP is ignored.

use std::io;
use std::time::{Duration, Instant};

use tokio::signal::unix::{signal, SignalKind};

/// Signals within this time count as one. Ctrl-C and systemd signal both a node and its supervisor, and the supervisor
/// forwards its signal.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// Calls `shutdown` on the first SIGTERM or SIGINT. Another one at least 1 s later exits immediately with status 1.
/// Also ignores SIGHUP. Call it within a tokio runtime.
///
/// # Errors
/// A signal handler cannot be installed.
pub fn on_shutdown(shutdown: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    ignore_hangup()?;
    tokio::spawn(async move {
        let next = async |terminate: &mut tokio::signal::unix::Signal, interrupt: &mut tokio::signal::unix::Signal| {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        };
        next(&mut terminate, &mut interrupt).await;
        let first_signal = Instant::now();
        shutdown();
        loop {
            next(&mut terminate, &mut interrupt).await;
            if first_signal.elapsed() >= DEBOUNCE {
                tracing::warn!("second shutdown signal received; exiting immediately");
                std::process::exit(1);
            }
        }
    });
    Ok(())
}

/// Ignores SIGHUP, so that the process outlives its terminal. Call it within a tokio runtime.
///
/// # Errors
/// The signal handler cannot be installed.
pub fn ignore_hangup() -> io::Result<()> {
    // tokio keeps the handler installed after the stream is dropped.
    signal(SignalKind::hangup()).map(drop)
}
