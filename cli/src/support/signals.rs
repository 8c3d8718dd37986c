//! SIGINT and SIGTERM for commands that finish their work before they exit.

use std::time::Duration;

use tokio::signal::unix::{signal, Signal, SignalKind};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::support::error::{print_stderr, CliError, Exit};

/// Signals within this time count as one: `timeout` signals both the process and its group.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// Listens for SIGINT and SIGTERM.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Replaces the default handlers. Must be called inside a runtime.
    pub fn install() -> Result<Self, CliError> {
        let listen = |kind| signal(kind).map_err(|error| CliError::error(format!("cannot handle signals: {error}")));
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    /// Completes when the next signal arrives. Cancellation: safe.
    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The first signal asks the command to stop. A second one exits the process at once.
#[derive(Clone)]
pub struct Interrupt(watch::Receiver<bool>);

impl Interrupt {
    /// Installs the handlers. `if_forced` is printed if a second signal exits the process.
    pub fn install(if_forced: &'static str) -> Result<Self, CliError> {
        let mut signals = Signals::install()?;
        let (sender, receiver) = watch::channel(false);
        tokio::spawn(async move {
            let mut first = None;
            loop {
                signals.recv().await;
                sender.send_replace(true);
                if first.get_or_insert_with(Instant::now).elapsed() > SAME_SIGNAL {
                    exit_now(if_forced);
                }
            }
        });
        Ok(Self(receiver))
    }

    pub fn is_received(&self) -> bool {
        *self.0.borrow()
    }

    /// Completes once a signal has arrived.
    pub async fn received(&self) {
        // The sender is dropped only when the runtime shuts down.
        let _ = self.0.clone().wait_for(|received| *received).await;
    }
}

/// Exits with an error, whatever the main thread is blocked on.
pub fn exit_now(message: &str) -> ! {
    print_stderr(&format!("error: {message}"));
    std::process::exit(Exit::Error as i32)
}
