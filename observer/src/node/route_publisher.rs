//! Pushes route changes to the clients that watch them, and logs the changes for operators.

use quorate_consensus::observer::ObserverCore;
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use tokio::sync::mpsc;

use super::event_log::Story;
use super::metrics::Metrics;
use crate::config::ObserverConfig;
use crate::routes::{Picture, Watchers, Who};

/// The routes that were published last, and their watchers.
pub(super) struct RoutePublisher {
    watchers: Watchers,
    published: Picture,
    event_log: Story,
    /// The routes may differ from `published`.
    stale: bool,
}

impl RoutePublisher {
    pub(super) fn new(core: &ObserverCore, now: BootTime) -> Self {
        let (published, event_log) = (Picture::take(core, None, now), Story::new(core.directory()));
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
        let current = Picture::take(core, core.leader().and_then(|leader| config.address_of(leader)), now);
        if let Some(delta) = current.since(&self.published) {
            self.watchers.push(&delta);
            self.event_log.routes(&self.published, &current);
        }
        self.published = current;
        self.event_log.directory(core.directory(), metrics);
        true
    }

    /// Adds a watcher, which starts with the routes that were published last.
    pub(super) fn watch(&mut self, client: Who, topics: Vec<String>) -> mpsc::Receiver<v1::Routes> {
        self.watchers.add(client, topics, &self.published)
    }

    /// Removes the watchers that have disconnected, and counts the others.
    pub(super) fn count_watchers(&mut self) -> usize {
        self.watchers.sweep();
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
