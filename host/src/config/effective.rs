//! The configuration that a running process uses: its own layers, overridden by the cluster settings.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_proto::settings::{ClusterSettings, CLUSTER_SOURCE, LOG_FILTER, OBJECT_STORE_ID};
use quorate_proto::v1::{ConfigValue, DescribeConfigResponse};

use super::Setting;
use crate::telemetry;

/// Answers `quorate config get` for one process. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct EffectiveConfig {
    own: Arc<Vec<Setting>>,
    applied: Arc<Mutex<ClusterSettings>>,
}

impl EffectiveConfig {
    /// `own` is what the process loaded at its start.
    #[must_use]
    pub fn new(own: Vec<Setting>) -> Self {
        Self { own: Arc::new(own), applied: Arc::default() }
    }

    fn applied(&self) -> MutexGuard<'_, ClusterSettings> {
        self.applied.lock()
    }

    /// If the settings have changed, sets the log filter and calls `apply` for the other keys. Only then are the new
    /// values reported, so a value that [`Self::describe`] shows is in use.
    pub fn update(&self, settings: &ClusterSettings, apply: impl FnOnce()) {
        let mut applied = self.applied();
        if *applied == *settings {
            return;
        }
        for Setting { key, .. } in self.own.iter().filter(|own| applied.text(&own.key) != settings.text(&own.key)) {
            tracing::info!(key, value = settings.text(key).unwrap_or("not set"), "a cluster setting changed");
        }
        let mut settings = settings.clone();
        if settings.text(LOG_FILTER) != applied.text(LOG_FILTER) {
            if let Err(error) = telemetry::override_log_filter(settings.text(LOG_FILTER)) {
                tracing::warn!(%error, "cannot apply a cluster setting");
                settings.set(LOG_FILTER.to_owned(), applied.text(LOG_FILTER).map(str::to_owned));
            }
        }
        apply();
        *applied = settings;
    }

    /// Every key with the value in use and its source.
    #[must_use]
    pub fn describe(&self) -> DescribeConfigResponse {
        let applied = self.applied();
        let describe = |own: &Setting| {
            let (value, source) = match applied.text(&own.key) {
                Some(value) => (Some(value.to_owned()), CLUSTER_SOURCE.to_owned()),
                None => (own.value.as_deref().map(unquoted), own.source.to_string()),
            };
            ConfigValue { key: own.key.clone(), value, source }
        };
        let mut values: Vec<_> = self.own.iter().map(describe).collect();
        // Only the cluster has this key.
        if let Some(id) = applied.text(OBJECT_STORE_ID) {
            let at = values.partition_point(|value| value.key.as_str() < OBJECT_STORE_ID);
            let id = ConfigValue {
                key: OBJECT_STORE_ID.to_owned(),
                value: Some(id.to_owned()),
                source: CLUSTER_SOURCE.to_owned(),
            };
            values.insert(at, id);
        }
        DescribeConfigResponse { values }
    }
}

/// A TOML string without its quotes. Other values are unchanged.
fn unquoted(toml: &str) -> String {
    match toml.parse() {
        Ok(toml::Value::String(text)) => text,
        _ => toml.to_owned(),
    }
}
