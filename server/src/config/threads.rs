//! The numbers of a data node's threads. They default from the CPUs that the process may use, which takes its affinity
//! mask and the CPU limit of its control group into account.

use quorate_host::config::{Setting, Source};
use serde::{Deserialize, Serialize};

use super::ServerConfig;

/// Every shard has its own heartbeats, and two connections to each peer.
pub(super) const MAX_SHARDS: u32 = 16;

/// The table `[threads]`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ThreadConfig {
    /// Threads that serve client connections. 0 = half of the CPUs, between 1 and 8.
    pub client: usize,
    /// Threads that serve the connections to other data nodes. 0 = one per shard.
    pub peer: usize,
    /// Threads that read segments for catch-up reads. 0 = half of the CPUs, between 2 and 8.
    pub catch_up: usize,
}

/// The numbers in effect. [`ServerConfig`] documents each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadCounts {
    cpus: usize,
    /// Event loops, and storage threads.
    pub shards: u32,
    /// Threads for client connections.
    pub client: usize,
    /// Threads for peer connections. With 0, the only shard serves them itself.
    pub peer: usize,
    /// Threads for catch-up reads.
    pub catch_up: usize,
}

impl ThreadCounts {
    pub(super) fn of(config: &ServerConfig, cpus: usize) -> Self {
        let or = |configured: usize, default: usize| if configured == 0 { default } else { configured };
        // A busy shard causes about as much work again on client, peer and storage threads each.
        let shards = or(config.shards as usize, cpus.div_ceil(4).min(MAX_SHARDS as usize));
        // Two CPUs are taken by the event loop and the WAL, so another thread would only add wake-ups.
        let peer = if cpus <= 2 && shards == 1 { 0 } else { shards };
        Self {
            cpus,
            shards: shards as u32,
            client: or(config.threads.client, (cpus / 2).clamp(1, 8)),
            peer: or(config.threads.peer, peer),
            catch_up: or(config.threads.catch_up, (cpus / 2).clamp(2, 8)),
        }
    }

    /// Fills in the value and the source of each number that is not configured, for display.
    pub fn complete(&self, settings: &mut [Setting]) {
        for setting in settings.iter_mut().filter(|setting| setting.value.as_deref() == Some("0")) {
            let value = match setting.key.as_str() {
                "shards" => self.shards as usize,
                "threads.client" => self.client,
                "threads.peer" => self.peer,
                "threads.catch_up" => self.catch_up,
                _ => continue,
            };
            (setting.value, setting.source) = (Some(value.to_string()), Source::Host(format!("{} CPUs", self.cpus)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_cpus_unless_they_are_configured() {
        let counts = |shards, cpus| {
            let counts = ThreadCounts::of(&ServerConfig { shards, ..ServerConfig::default() }, cpus);
            (counts.shards, counts.peer, counts.client)
        };
        assert_eq!(
            [1, 2, 4, 16, 256].map(|cpus| counts(0, cpus)),
            [(1, 0, 1), (1, 0, 1), (1, 1, 2), (4, 4, 8), (16, 16, 8)]
        );
        assert_eq!(counts(3, 2), (3, 3, 1));
    }
}
