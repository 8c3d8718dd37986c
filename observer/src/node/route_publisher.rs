//! Pushes route changes to the clients that watch them, and logs the changes for operators.

use quorate_observer_core::observer::ObserverCore;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::event_log::EventLog;
use super::metrics::Metrics;
use crate::config::ObserverConfig;
use crate::routes::{ClientInfo, RouteFilter, RouteTable, RouteUpdates, Watchers};

/// The routes that were published last, and their watchers.
pub(super) struct RoutePublisher {
    watchers: Watchers,
    published: RouteTable,
    event_log: EventLog,
    /// The routes may differ from `published`.
    stale: bool,
}

impl RoutePublisher {
    pub(super) fn new(core: &ObserverCore, config: &ObserverConfig, now: BootTime) -> Self {
        let (published, event_log) = (RouteTable::capture(core, config, now), EventLog::new(core.directory()));
        Self { watchers: Watchers::default(), published, event_log, stale: true }
    }

    pub(super) fn mark_stale(&mut self) {
        self.stale = true;
    }

    /// Sends what changed since the last call. Returns `false` if the routes were not marked as stale.
    pub(super) fn publish(
        &mut self,
        core: &ObserverCore,
        config: &ObserverConfig,
        metrics: &Metrics,
        now: BootTime,
    ) -> bool {
        if !std::mem::take(&mut self.stale) {
            return false;
        }
        let current = RouteTable::capture(core, config, now);
        if self.watchers.broadcast(&self.published, &current) {
            self.event_log.log_leader_changes(&self.published, &current);
        }
        self.published = current;
        self.event_log.log_directory_changes(core.directory(), metrics);
        true
    }

    /// Adds a watcher, which starts with the routes that were published last.
    pub(super) fn watch(&mut self, client: ClientInfo, filter: RouteFilter) -> Result<RouteUpdates, Refusal> {
        self.watchers.add(client, filter, &self.published)
    }

    /// Removes the watchers that have disconnected, and counts the others.
    pub(super) fn count_watchers(&mut self) -> usize {
        self.watchers.remove_closed();
        self.watchers.len()
    }

    pub(super) fn clients(&self) -> Vec<v1::ClientsOfVersion> {
        self.watchers.clients()
    }

    /// Ends the stream of every watcher.
    pub(super) fn close(&mut self) {
        self.watchers.close();
    }
}
