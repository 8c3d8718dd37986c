//! The client of a command.

use std::time::Duration;

use quorate_chaos::cluster::layout::Ports;
use quorate_client::Client;

use crate::support::error::{complain, Fail};
use crate::support::options::Global;

/// Warn if the cluster has not answered after this time.
pub const WARN_AFTER: Duration = Duration::from_millis(1_500);

/// Observers by flag or environment, else those of `quorate dev` on its default ports.
pub fn observers(global: &Global) -> Vec<String> {
    if global.observers.is_empty() {
        Ports::default().observers()
    } else {
        global.observers.clone()
    }
}

/// The cluster is named on the command line, not only by the environment.
pub fn named_by_hand() -> bool {
    std::env::args_os().any(|arg| arg.to_string_lossy().starts_with("--observers"))
}

/// Connects, within `--timeout` if that is shorter than 10 s.
pub async fn client(global: &Global) -> Result<Client, Fail> {
    const LIMIT: Duration = Duration::from_secs(10);
    let limit = global.timeout.unwrap_or(LIMIT).min(LIMIT);
    let client = Client::builder().observers(observers(global)).client_id("quorate-cli").connect_timeout(limit);
    let mut connecting = std::pin::pin!(client.build());
    if let Ok(connected) = tokio::time::timeout(WARN_AFTER, &mut connecting).await {
        return Ok(connected?);
    }
    if !global.quiet {
        complain(&format!("warning: no observer has answered yet at {}; still trying", observers(global).join(", ")));
    }
    Ok(connecting.await?)
}

/// Runs an administration call within what is left of `--timeout`, or 15 s without it. What was asked for may be done after that.
pub async fn within<T>(
    global: &Global,
    what: &str,
    call: impl std::future::Future<Output = Result<T, Fail>>,
) -> Result<T, Fail> {
    let limit = global.timeout.unwrap_or(Duration::from_secs(15));
    match tokio::time::timeout(global.time_left().unwrap_or(limit), call).await {
        Ok(result) => result,
        Err(_) => {
            Err(Fail::deadline(format!("{what}: no answer within {limit:?}; it may have been done")).of_unknown_fate())
        }
    }
}
