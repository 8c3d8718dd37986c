//! Connects a command to the cluster, and applies `--timeout`.

use std::time::{Duration, Instant};

use quorate_chaos::cluster::ClusterAccess;
use quorate_client::{filled, Admin, Client, ClientBuilder, Profile, Refusal, SecurityConfig};
use quorate_ops::dev_layout::PortLayout;

use crate::support::error::{print_stderr, CliError};
use crate::support::options::GlobalArgs;

/// Warn if the cluster has not answered after this time.
pub const WARN_AFTER: Duration = Duration::from_millis(1_500);

/// The observers from the flag, the environment or the profile, or else those of `quorate dev` on its default ports.
/// There are none if the profile is invalid, which [`security`] reports.
pub fn observers(global: &GlobalArgs) -> Vec<String> {
    match global.connection.settings(&global.observers) {
        Ok(profile) if profile.observers.is_empty() => PortLayout::default().observers(),
        Ok(profile) => profile.observers,
        Err(_) => Vec::new(),
    }
}

/// The TLS settings and the credentials from the flags, the environment and the profile.
pub fn security(global: &GlobalArgs) -> Result<SecurityConfig, CliError> {
    Ok(global.connection.login(&global.observers)?.security.clone())
}

/// The cluster and the credentials, for drills and benchmarks.
pub fn access(global: &GlobalArgs) -> Result<ClusterAccess, CliError> {
    let profile = filled!(Profile { observers: observers(global), ..global.connection.settings(&global.observers)? });
    let login = global.connection.login(&global.observers)?;
    Ok(ClusterAccess { profile, secret: login.secret(), security: login.security.clone() })
}

/// The settings of every client that a command creates. `min_client_version` does not apply, so that an operator can
/// always correct it.
pub fn builder(global: &GlobalArgs) -> Result<ClientBuilder, CliError> {
    Ok(Client::builder()
        .security(security(global)?)
        .observers(observers(global))
        .client_id("quorate-cli")
        .admin_tool(true))
}

/// Connects, within `--timeout` if that is shorter than 10 s.
pub async fn client(global: &GlobalArgs) -> Result<Client, CliError> {
    connect(builder(global)?, global).await
}

/// Like [`client`], for a command that produces or consumes as an application does. `min_client_version` applies.
pub async fn application_client(global: &GlobalArgs) -> Result<Client, CliError> {
    connect(builder(global)?.admin_tool(false), global).await
}

async fn connect(builder: ClientBuilder, global: &GlobalArgs) -> Result<Client, CliError> {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
    let limit = global.timeout.unwrap_or(CONNECT_TIMEOUT).min(CONNECT_TIMEOUT);
    let mut connecting = std::pin::pin!(builder.connect_timeout(limit).build());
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

/// Connects for administration calls, which all end by `--timeout`.
pub async fn admin(global: &GlobalArgs) -> Result<Admin, CliError> {
    Ok(admin_of(&client(global).await?, global))
}

/// Like [`admin`], on an existing connection.
pub fn admin_of(client: &Client, global: &GlobalArgs) -> Admin {
    match global.time_left().and_then(|left| Instant::now().checked_add(left)) {
        Some(deadline) => client.admin().deadline(deadline),
        None => client.admin(),
    }
}

/// Ends other work by `--timeout`. Without that flag, the SDK's own timeouts bound it.
pub async fn within_timeout<T>(
    global: &GlobalArgs,
    what: &str,
    work: impl std::future::Future<Output = Result<T, Refusal>>,
) -> Result<T, CliError> {
    let Some((limit, left)) = global.timeout.zip(global.time_left()) else { return Ok(work.await?) };
    let late = |_| {
        CliError::deadline(format!("{what}: no answer within {limit:?}; it may have been applied"))
            .with_unknown_outcome()
    };
    Ok(tokio::time::timeout(left, work).await.map_err(late)??)
}
