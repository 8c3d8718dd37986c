//! The work that concerns the whole process. The primary shard does it, in addition to serving its own replicas.

use std::ops::ControlFlow;
use std::time::Duration;

use quorate_host::security::Security;
use quorate_host::telemetry::report_readiness;
use quorate_host::wal::Wal;
use quorate_node_core::node::effect::ObserverTarget;
use quorate_node_core::node::{NodeEffect, NodeEvent};
use quorate_proto::control::SessionUp;
use quorate_proto::time::BootTime;
use tokio::sync::watch;

use super::lifecycle::{DrainProgress, ExitReason, Lifecycle};
use super::{DiskMonitor, HostedReplicas, LiveSettings, ObserverSessions, ReadThrottle, StatusBoard};
use crate::node::directory_backup::DirectoryBackup;
use crate::node::events::ProcessEvent;
use crate::node::metrics::{LagSample, NodeMetrics};
use crate::object_store::ObjectStore;
use crate::read::catch_up::{LatencySum, PublishLoad};
use crate::tiering::TopicPurger;

/// A shard that has not updated its status for this long is stuck, and the liveness probe is left to fail.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The parts that exist once per process.
pub struct ProcessDuties {
    pub observers: ObserverSessions,
    pub read_throttle: ReadThrottle,
    pub settings: LiveSettings,
    pub disk: DiskMonitor,
    pub lifecycle: Lifecycle,
    pub directory_backup: DirectoryBackup,
    pub store: ObjectStore,
    pub purger: TopicPurger,
    pub security: Security,
    pub metrics: NodeMetrics,
    pub group_lag: watch::Sender<LagSample>,
    pub board: StatusBoard,
}

impl ProcessDuties {
    /// Handles an event. Returns the event that follows from it for the shards, if any.
    pub fn handle(&mut self, event: ProcessEvent, now: BootTime) -> Option<NodeEvent> {
        match event {
            ProcessEvent::Session(event) => return Some(self.observers.on_event(event)),
            ProcessEvent::Effect(effect) => return self.execute(*effect, now),
            ProcessEvent::Terminate => return self.start_drain(now),
            ProcessEvent::DiskFailed(reason) => {
                tracing::error!(%reason, "a disk write or flush failed; exiting with status 74");
                return Some(NodeEvent::WalPoisoned);
            }
            ProcessEvent::WalDamaged(damage) => {
                self.disk.on_wal_damaged(&damage);
                return Some(NodeEvent::WalDamaged);
            }
            ProcessEvent::Denial(denial) => self.observers.send(ObserverTarget::All, SessionUp::Denial(denial)),
            ProcessEvent::DiskFull => self.disk.measure(),
        }
        None
    }

    /// Executes an effect that [`super::Shell`] has passed on.
    fn execute(&mut self, effect: NodeEffect, now: BootTime) -> Option<NodeEvent> {
        match effect {
            NodeEffect::Session { to, message } => {
                self.metrics.on_report(&message);
                self.observers.send(to, *message);
            }
            NodeEffect::StoreDirectory(directory) => {
                self.purger.on_directory(directory.clone());
                self.directory_backup.store(directory);
            }
            NodeEffect::Settings(settings) => {
                self.store.on_settings(&settings);
                self.settings.apply(&settings, &mut self.read_throttle);
            }
            NodeEffect::AccessPolicy(policy) => self.security.set_policy(policy),
            NodeEffect::DiskSpaceChanged(level) => self.disk.set_space_level(level),
            NodeEffect::Ballast(order) => self.disk.update_ballast(order),
            NodeEffect::Reopen { group, replica } => {
                tracing::warn!(
                    %group, %replica,
                    "the replacement of this replica was cancelled: restarting to reopen its data"
                );
                return self.start_drain(now);
            }
            NodeEffect::RaiseIncarnation(above) => {
                tracing::warn!(%above, "this node has a new disk: restarting with a higher incarnation");
                self.lifecycle.exit(ExitReason::NewDisk(above));
            }
            NodeEffect::Fatal(reason) => {
                tracing::error!(%reason, "the observers refuse this node permanently");
                self.lifecycle.exit(ExitReason::Refused(reason));
            }
            other => unreachable!("{other:?} is executed by its shard"),
        }
        None
    }

    /// Starts to hand off all leaders while the node keeps serving (protocol H2). Does nothing the second time.
    fn start_drain(&mut self, now: BootTime) -> Option<NodeEvent> {
        self.lifecycle.start_drain(now).then(|| {
            tracing::info!(leaders = self.board.node().leaders, "draining: handing off leaders");
            NodeEvent::Drain
        })
    }

    /// Returns true if the drain has just ended, so that the shards must shut down.
    pub fn close_if_drained(&mut self, now: BootTime) -> bool {
        let progress = || {
            // A shard that has not begun to drain yet has an old status.
            let undecided = self.board.all().filter(|shard| !shard.is_draining).count();
            let (node, observer) = (self.board.node(), self.observers.any_open());
            DrainProgress { leaders: node.leaders + undecided, no_target: node.no_drain_target, observer }
        };
        self.lifecycle.close_if_drained(now, progress)
    }

    /// Ends an event-loop iteration, after the replies to clients have been delivered.
    pub fn end_iteration(&self, now: BootTime) -> ControlFlow<()> {
        self.lifecycle.notify_clients();
        // The next start would reopen a half-deleted replica, so deletions must finish too.
        let idle =
            || self.board.all().all(|shard| !shard.has_publishes && !shard.is_deleting && shard.core.leaders == 0);
        if self.lifecycle.should_exit(now, idle) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    pub fn throttle_reads(&mut self, wal: &Wal, now: BootTime) {
        let flushes = wal.flushes();
        let flushes = LatencySum { count: flushes.count, total: flushes.total };
        let mut load = PublishLoad { flushes, ..PublishLoad::default() };
        for shard in self.board.all() {
            load.commits.count += shard.commits.count;
            load.commits.total += shard.commits.total;
            load.pending |= shard.has_publishes;
        }
        self.read_throttle.on_tick(now, load);
    }

    /// Updates the gauges and the probes, and checks whether a suspect WAL can be trusted again.
    pub fn sample_status(&mut self, wal: &Wal, replicas: &HostedReplicas, now: BootTime) {
        if self.board.all().all(|shard| now.since(shard.sampled_at) < STUCK_AFTER) {
            report_readiness(self.readiness());
        }
        let (node, storage) = (self.board.node(), replicas.storage());
        self.group_lag.send_replace(self.board.all().flat_map(|shard| shard.group_lag.clone()).collect());
        self.metrics.refresh(&node, wal.queued_bytes(), storage.queued_bytes(), replicas.tail_cache_bytes());
        if self.disk.wal_is_suspect() && self.board.all_logs_trusted() {
            self.disk.trust_wal().into_iter().for_each(|storage_id| storage.remove(storage_id));
        }
    }

    fn readiness(&self) -> Result<(), &'static str> {
        if self.lifecycle.is_stopping() {
            return Err("stopping");
        }
        self.observers.any_open().then_some(()).ok_or("no observer is connected")
    }
}
