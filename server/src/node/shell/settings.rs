//! Applies the cluster settings to a running node.

use quorate_host::config::EffectiveConfig;
use quorate_proto::settings::{
    ClusterSettings, CATCH_UP_BYTES_PER_SECOND, CONSUMER_BYTES_PER_SECOND, PRINCIPAL_BYTES_PER_SECOND,
    PRINCIPAL_MAX_BYTES, SNAPSHOT_BYTES_PER_SECOND,
};

use super::ReadThrottle;
use crate::config::ServerConfig;
use crate::limits::{ClientLimits, Quota};

/// The node's own configuration, and the limits that cluster settings override.
pub struct LiveSettings {
    own: ServerConfig,
    effective: EffectiveConfig,
    /// Shares its quotas with the broker.
    limits: ClientLimits,
}

impl LiveSettings {
    pub fn new(own: ServerConfig, effective: EffectiveConfig, limits: ClientLimits) -> Self {
        Self { own, effective, limits }
    }

    /// Applies the settings. Keys that are not set return to the node's own configuration.
    pub fn apply(&self, settings: &ClusterSettings, throttle: &mut ReadThrottle) {
        let (own, value) = (&self.own, |key, own| settings.number(key).unwrap_or(own));
        self.effective.update(settings, || {
            self.limits.principal.set(Quota {
                bytes_per_second: value(PRINCIPAL_BYTES_PER_SECOND, own.principal_bytes_per_second),
                max_bytes: value(PRINCIPAL_MAX_BYTES, own.principal_max_bytes),
            });
            let bytes_per_second = value(CONSUMER_BYTES_PER_SECOND, own.consumer_bytes_per_second);
            self.limits.fetch.set(Quota { bytes_per_second, max_bytes: 0 });
            throttle.set_max_rates(
                value(CATCH_UP_BYTES_PER_SECOND, own.catch_up_bytes_per_second),
                value(SNAPSHOT_BYTES_PER_SECOND, own.snapshot_bytes_per_second),
            );
        });
    }
}
