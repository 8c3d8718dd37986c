//! The shell: takes events from the mailbox, feeds them to the core, and executes the core's effects in order.
//!
//! [`Shell`] only routes. Its parts hold the state:
//!
//! | part | responsibility |
//! |---|---|
//! | [`PendingRequests`] | client requests that wait for the core's answer |
//! | [`HostedReplicas`] | each replica's read view, files and key index |
//! | [`ObserverSessions`] | the send queues to the observers |
//! | [`ReadThrottle`] | slows down reads while publishing is behind |
//! | [`DiskMonitor`] | free space, and the marker of a suspect WAL |
//! | [`Lifecycle`] | drain, close and restart |
//!
//! The clock is read for each event, after the event has left the mailbox (protocol V2). WAL requests, peer messages
//! and client replies accumulate during an event-loop iteration and leave at its end.

mod disk;
mod effects;
mod lifecycle;
mod observers;
mod read_throttle;
mod replicas;
mod requests;
mod settings;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_consensus::node::effect::ObserverTarget;
use quorate_consensus::node::{NodeCore, NodeEffect, NodeEvent};
use quorate_host::clock::Clock;
use quorate_host::event_loop::EventHandler;
use quorate_host::transport::Transport;
use quorate_host::wal::{Wal, WalNotice, WalRequest};
use quorate_proto::control::SessionUp;

pub(super) use disk::DiskMonitor;
pub(super) use lifecycle::{ExitReason, Lifecycle};
pub(super) use observers::ObserverSessions;
pub(super) use read_throttle::ReadThrottle;
pub(super) use replicas::HostedReplicas;
pub(super) use requests::PendingRequests;
pub(super) use settings::LiveSettings;

use super::directory_backup::DirectoryBackup;
use super::events::ShellEvent;
use super::metrics::{LagSample, NodeMetrics};
use crate::read::catch_up::{LatencySum, PublishLoad};
use crate::storage::StorageNotice;
use lifecycle::DrainProgress;

/// Runs the core on the event loop.
pub(super) struct Shell {
    pub core: NodeCore,
    pub clock: Arc<dyn Clock>,
    pub wal: Arc<Wal>,
    pub transport: Transport,
    pub requests: PendingRequests,
    pub replicas: HostedReplicas,
    pub observers: ObserverSessions,
    pub read_throttle: ReadThrottle,
    pub settings: LiveSettings,
    pub disk: DiskMonitor,
    pub lifecycle: Lifecycle,
    pub directory_backup: DirectoryBackup,
    pub security: quorate_host::security::Security,
    pub metrics: NodeMetrics,
    pub group_lag: tokio::sync::watch::Sender<LagSample>,
    /// Effects that the core has emitted and the shell has not executed yet.
    pub effects: Vec<NodeEffect>,
    /// Events that result from executing effects. The core gets them before the next event from the mailbox.
    pub follow_ups: Vec<NodeEvent>,
    /// Submitted together at the end of the iteration, so that they share a flush.
    pub wal_requests: Vec<WalRequest>,
}

impl Shell {
    /// Passes one event to the core and executes its effects.
    fn feed(&mut self, event: NodeEvent) {
        let now = self.clock.now();
        self.core.set_storage_backlog(self.replicas.storage().queued_bytes());
        self.core.handle(now, event, &mut self.effects);
        self.settle();
    }

    /// Executes effects, and feeds their follow-up events, until none are left.
    fn settle(&mut self) {
        self.execute_effects();
        while let Some(event) = self.follow_ups.pop() {
            let now = self.clock.now();
            self.core.handle(now, event, &mut self.effects);
            self.execute_effects();
        }
    }

    fn on_wal(&mut self, notice: WalNotice) -> Option<NodeEvent> {
        Some(match notice {
            WalNotice::Persisted { group: storage_id, id, at } => {
                NodeEvent::Persisted { group: self.replicas.on_persisted(storage_id, id)?, id, at }
            }
            // The segments may be on another disk than the WAL, and that disk may hang too.
            WalNotice::Token { seq, age } => {
                NodeEvent::WalTokenReturned { seq, age: age.max(self.replicas.storage().hung_for()) }
            }
            WalNotice::Canary { at } => NodeEvent::CanaryFlushed { at },
            WalNotice::Fetched { group: storage_id, from, entries } => {
                NodeEvent::EntriesFetched { group: self.replicas.group(storage_id)?, from, entries }
            }
            WalNotice::CompactionNeeded(storage_ids) => NodeEvent::CompactionRequested(
                storage_ids.into_iter().filter_map(|id| self.replicas.group(id)).collect(),
            ),
        })
    }

    fn on_storage(&mut self, notice: StorageNotice) -> Option<NodeEvent> {
        match notice {
            StorageNotice::DiskFull => self.disk.measure(),
            StorageNotice::Removed { group: storage_id } => {
                self.replicas.on_removed(storage_id);
                // The WAL forgets a replica only after its files are gone. Files without a log look like a lost log.
                self.wal_requests.push(WalRequest::DeleteGroup { group: storage_id });
            }
            notice => {
                let event = self.replicas.on_storage(notice)?;
                if matches!(event, NodeEvent::SnapshotInstalled { .. }) {
                    self.metrics.snapshots_installed.increment(1);
                }
                return Some(event);
            }
        }
        None
    }

    /// Starts to hand off all leaders while the node keeps serving (protocol H2). Does nothing the second time.
    fn start_drain(&mut self) -> Option<NodeEvent> {
        let now = self.clock.now();
        self.lifecycle.start_drain(now).then(|| {
            tracing::info!(leaders = self.core.status(now).leaders, "draining: handing off leaders");
            NodeEvent::Drain
        })
    }

    fn close_if_drained(&mut self) {
        let now = self.clock.now();
        let progress = || {
            let status = self.core.status(now);
            DrainProgress {
                leaders: status.leaders,
                no_target: status.no_drain_target,
                observer: self.observers.any_open(),
            }
        };
        if self.lifecycle.close_if_drained(now, progress) {
            self.feed(NodeEvent::Shutdown);
        }
    }

    fn readiness(&self) -> Result<(), &'static str> {
        if self.lifecycle.is_stopping() {
            return Err("stopping");
        }
        self.observers.any_open().then_some(()).ok_or("no observer is connected")
    }

    /// Once a second: updates the gauges and the probes, and checks whether a suspect WAL can be trusted again.
    fn sample_status(&mut self) {
        let now = self.clock.now();
        if !self.metrics.start_refresh(now) {
            return;
        }
        quorate_host::telemetry::report_readiness(self.readiness());
        self.replicas.refresh_metrics(&self.core, now);
        self.group_lag.send_replace(self.replicas.sample_group_lag(&self.core, now));
        let (storage, tail_cache) = (self.replicas.storage(), self.replicas.tail_cache_bytes());
        self.metrics.refresh(&self.core.status(now), self.wal.queued_bytes(), storage.queued_bytes(), tail_cache);
        if self.disk.wal_is_suspect() && self.core.all_logs_trusted(now) {
            self.disk.trust_wal().into_iter().for_each(|storage_id| storage.remove(storage_id));
        }
    }
}

impl EventHandler for Shell {
    type Event = ShellEvent;

    fn handle(&mut self, event: ShellEvent) {
        let event = match event {
            ShellEvent::Core(event) => Some(event),
            ShellEvent::Request(request) => Some(self.requests.register(request, self.clock.now())),
            ShellEvent::Session(event) => Some(self.observers.on_event(event)),
            ShellEvent::Denial(denial) => {
                self.observers.send(ObserverTarget::All, SessionUp::Denial(denial));
                None
            }
            ShellEvent::Storage(notice) => self.on_storage(notice),
            ShellEvent::Keys(notice) => self.replicas.on_key_index(notice),
            ShellEvent::Wal(notice) => self.on_wal(notice),
            ShellEvent::DiskFailed(reason) => {
                tracing::error!(%reason, "a disk write or flush failed; exiting with status 74");
                Some(NodeEvent::WalPoisoned)
            }
            ShellEvent::WalDamaged(damage) => {
                self.disk.on_wal_damaged(&damage);
                Some(NodeEvent::WalDamaged)
            }
            ShellEvent::DiskFull => {
                self.disk.measure();
                None
            }
            ShellEvent::Terminate => self.start_drain(),
        };
        if let Some(event) = event {
            self.feed(event);
        }
    }

    fn tick(&mut self) {
        self.feed(NodeEvent::Tick);
        self.replicas.storage().flush_buffered();
        self.core.set_incoming_snapshots(self.replicas.incoming_snapshots().collect());
        let flushes = self.wal.flushes();
        let load = PublishLoad {
            flushes: LatencySum { count: flushes.count, total: flushes.total },
            commits: self.requests.commits(),
            pending: self.requests.has_publishes(),
        };
        self.read_throttle.on_tick(self.clock.now(), load);
        self.sample_status();
    }

    fn quiescent_for(&self) -> Duration {
        if self.lifecycle.is_stopping() || self.replicas.storage().has_buffered() {
            return Duration::ZERO;
        }
        self.core.next_deadline().min(self.metrics.next_refresh()).since(self.clock.now())
    }

    fn end_iteration(&mut self) -> ControlFlow<()> {
        self.close_if_drained();
        let now = self.clock.now();
        self.core.flush(now, &mut self.effects);
        self.settle();
        if !self.wal_requests.is_empty() {
            self.wal.submit(self.wal_requests.drain(..));
        }
        self.transport.flush();
        // In this order, so that a stream gets its last refusals before it is told that the node is closing.
        self.requests.deliver();
        self.lifecycle.notify_clients();

        let now = self.clock.now();
        // The next start would reopen a half-deleted replica, so deletions must finish too.
        let idle =
            || !self.requests.has_publishes() && !self.replicas.is_deleting() && self.core.status(now).leaders == 0;
        if self.lifecycle.should_exit(now, idle) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}
