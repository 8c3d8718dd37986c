//! The client of a command.

use std::time::Duration;

use quorate_chaos::cluster::layout::PortLayout;
use quorate_client::Client;

use crate::support::error::{print_stderr, CliError};
use crate::support::options::GlobalArgs;

/// Warn if the cluster has not answered after this time.
pub const WARN_AFTER: Duration = Duration::from_millis(1_500);

/// Observers by flag or environment, else those of `quorate dev` on its default ports.
pub fn observers(global: &GlobalArgs) -> Vec<String> {
    if global.observers.is_empty() {
        PortLayout::default().observers()
    } else {
        global.observers.clone()
    }
}

/// The cluster is named on the command line, not only by the environment.
pub fn observers_flag_given() -> bool {
    std::env::args_os().any(|arg| arg.to_string_lossy().starts_with("--observers"))
}

/// Connects, within `--timeout` if that is shorter than 10 s.
pub async fn client(global: &GlobalArgs) -> Result<Client, CliError> {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
    let limit = global.timeout.unwrap_or(CONNECT_TIMEOUT).min(CONNECT_TIMEOUT);
    let client = Client::builder().observers(observers(global)).client_id("quorate-cli").connect_timeout(limit);
    let mut connecting = std::pin::pin!(client.build());
    if let Ok(connected) = tokio::time::timeout(WARN_AFTER, &mut connecting).await {
        return Ok(connected?);
    }
    if !global.quiet {
        print_stderr(&format!(
            "warning: no observer has answered yet at {}; still trying",
            observers(global).join(", ")
        ));
    }
    Ok(connecting.await?)
}

/// Runs an administration call within what is left of `--timeout`, or 15 s without it. What was asked for may be done after that.
pub async fn with_timeout<T>(
    global: &GlobalArgs,
    what: &str,
    call: impl std::future::Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let limit = global.timeout.unwrap_or(Duration::from_secs(15));
    match tokio::time::timeout(global.time_left().unwrap_or(limit), call).await {
        Ok(result) => result,
        Err(_) => Err(CliError::deadline(format!("{what}: no answer within {limit:?}; it may have been done"))
            .with_unknown_outcome()),
    }
}
