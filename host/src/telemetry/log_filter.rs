//! The process's log filter, which a cluster setting can override at run time.

use std::sync::OnceLock;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{reload, Registry};

use super::TelemetryError;

/// The handle of the installed filter, and the filter from the process's own configuration.
static INSTALLED: OnceLock<(reload::Handle<Targets, Registry>, String)> = OnceLock::new();

fn parse(filter: &str) -> Result<Targets, TelemetryError> {
    filter.parse().map_err(|error| invalid(filter, error))
}

fn invalid(filter: &str, reason: impl ToString) -> TelemetryError {
    TelemetryError::Filter { filter: filter.into(), reason: reason.to_string() }
}

pub(super) fn reloadable(filter: &str) -> Result<reload::Layer<Targets, Registry>, TelemetryError> {
    let (layer, handle) = reload::Layer::new(parse(filter)?);
    INSTALLED.get_or_init(|| (handle, filter.to_owned()));
    Ok(layer)
}

/// Checks a filter for the whole cluster. It must have a default level: `Targets` takes a misspelled level for the
/// name of a module, and would then log nothing.
///
/// # Errors
/// The filter is invalid.
pub fn check_log_filter(filter: &str) -> Result<(), TelemetryError> {
    parse(filter)?;
    if !filter.split(',').any(|directive| !directive.is_empty() && directive.parse::<LevelFilter>().is_ok()) {
        return Err(invalid(filter, "it has no default level (error, warn, info, debug or trace)"));
    }
    Ok(())
}

/// Replaces the filter. `None` returns to the one that the process started with.
///
/// # Errors
/// The filter is invalid. The previous one stays.
pub fn override_log_filter(filter: Option<&str>) -> Result<(), TelemetryError> {
    let Some((handle, own)) = INSTALLED.get() else { return Ok(()) };
    let filter = filter.unwrap_or(own);
    handle.reload(parse(filter)?).map_err(|error| invalid(filter, error))
}
