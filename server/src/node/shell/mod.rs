//! The shell of one shard: takes events from its mailbox, feeds them to its core, and executes the effects in order.
//!
//! [`Shell`] only routes. Its parts hold the state:
//!
//! | part | responsibility |
//! |---|---|
//! | [`PendingRequests`] | client requests that wait for the core's answer |
//! | [`HostedReplicas`] | each replica's read view, files and key index |
//! | [`StatusBoard`] | what the primary shard needs to know of the others |
//!
//! The primary shard also has the [`ProcessDuties`], with these parts:
//!
//! | part | responsibility |
//! |---|---|
//! | [`ObserverSessions`] | the send queues to the observers |
//! | [`ReadThrottle`] | slows down reads while publishing is behind |
//! | [`LiveSettings`] | applies the cluster settings |
//! | [`DiskMonitor`] | free space, and the marker of a suspect WAL |
//! | [`Lifecycle`] | drain, close and restart |
//!
//! The clock is read for each event, after the event has left the mailbox (protocol V2). WAL requests, peer messages
//! and client replies accumulate during an event-loop iteration and leave at its end.

mod board;
mod disk;
mod effects;
mod lifecycle;
mod observers;
mod process;
mod read_throttle;
mod replicas;
mod requests;
mod settings;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::clock::Clock;
use quorate_host::event_loop::EventHandler;
use quorate_host::transport::Transport;
use quorate_host::wal::{Wal, WalNotice, WalRequest};
use quorate_node_core::node::{shards, NodeCore, NodeEffect, NodeEvent};
use quorate_proto::control::Shard;

pub(super) use board::StatusBoard;
pub(super) use disk::DiskMonitor;
pub(super) use lifecycle::{ExitReason, Lifecycle};
pub(super) use observers::ObserverSessions;
pub(super) use process::ProcessDuties;
pub(super) use read_throttle::ReadThrottle;
pub(super) use replicas::HostedReplicas;
pub(super) use requests::PendingRequests;
pub(super) use settings::LiveSettings;

use super::events::{ProcessEvent, ShellEvent};
use super::mailboxes::Mailboxes;
use super::metrics::NodeMetrics;
use crate::storage::StorageNotice;
use crate::tiering::JobRunner;

/// Runs one core on its event loop.
pub(super) struct Shell {
    pub core: NodeCore,
    pub clock: Arc<dyn Clock>,
    pub wal: Arc<Wal>,
    pub transport: Transport,
    pub requests: PendingRequests,
    pub replicas: HostedReplicas,
    pub tiering: Arc<JobRunner>,
    pub mailboxes: Mailboxes,
    pub board: StatusBoard,
    pub metrics: NodeMetrics,
    /// Set on the primary shard.
    pub process: Option<Box<ProcessDuties>>,
    pub phase: Phase,
    /// Effects that the core has emitted and the shell has not executed yet.
    pub effects: Vec<NodeEffect>,
    /// Events that result from executing effects. The core gets them before the next event from the mailbox.
    pub follow_ups: Vec<NodeEvent>,
    /// Submitted together at the end of the iteration, so that they share a flush.
    pub wal_requests: Vec<WalRequest>,
}

/// How far a shard has come in the node's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    Draining,
    Stopped,
}

impl Shell {
    fn shard(&self) -> Shard {
        self.core.config().shard
    }

    /// Passes one event to the core and executes its effects.
    fn feed(&mut self, event: NodeEvent) {
        self.core.set_storage_backlog(self.replicas.storage().queued_bytes());
        self.follow_ups.push(event);
        self.settle();
    }

    /// Executes effects, and feeds their follow-up events, until none are left.
    fn settle(&mut self) {
        self.execute_effects();
        while let Some(event) = self.follow_ups.pop() {
            if matches!(event, NodeEvent::Drain) && self.phase == Phase::Running {
                self.phase = Phase::Draining;
            }
            let now = self.clock.now();
            self.core.handle(now, event, &mut self.effects);
            self.execute_effects();
        }
    }

    /// Posts the other shards' parts of an event, and returns this shard's part. Whatever they send to the observers in
    /// response passes through the primary's mailbox, so it follows what the primary sends for its own part.
    fn share(&self, event: NodeEvent) -> Option<NodeEvent> {
        let (me, mut own) = (self.shard(), None);
        shards::split(event, me.count(), |shard, part| match shard == me {
            true => own = Some(part),
            false => self.mailboxes.of(shard).push(ShellEvent::Core(part)),
        });
        own
    }

    /// Handles an event of the whole process, or passes it to the primary shard.
    fn on_process_event(&mut self, event: ProcessEvent) -> Option<NodeEvent> {
        let Some(process) = &mut self.process else {
            self.mailboxes.push(ShellEvent::from(event));
            return None;
        };
        let event = process.handle(event, self.clock.now())?;
        self.share(event)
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

    /// Once a second: updates the gauges, and the parts of the status that take time to collect.
    fn sample_status(&mut self) {
        let now = self.clock.now();
        if !self.metrics.start_refresh(now) {
            return;
        }
        self.replicas.refresh_metrics(&self.core, now);
        let group_lag = self.replicas.sample_group_lag(&self.core, now);
        let (core, log_trust) = (self.core.status(now), self.core.log_trust(now));
        {
            let mut status = self.board.of(self.shard());
            (status.sampled_at, status.core, status.log_trust, status.group_lag) = (now, core, log_trust, group_lag);
        }
        if let Some(process) = &mut self.process {
            process.sample_status(&self.wal, &self.replicas, now);
        }
    }

    fn post_status(&self) {
        let mut status = self.board.of(self.shard());
        status.commits = self.requests.commits();
        status.has_publishes = self.requests.has_publishes();
        status.is_deleting = self.replicas.is_deleting();
        if self.phase != Phase::Running {
            (status.is_draining, status.core) = (true, self.core.status(self.clock.now()));
        }
    }
}

impl EventHandler for Shell {
    type Event = ShellEvent;

    fn handle(&mut self, event: ShellEvent) {
        let event = match event {
            ShellEvent::Core(event) => Some(event),
            ShellEvent::Request(request) => Some(self.requests.register(request, self.clock.now())),
            ShellEvent::Storage(notice) => self.on_storage(notice),
            ShellEvent::Keys(notice) => self.replicas.on_key_index(notice),
            ShellEvent::Wal(notice) => self.on_wal(notice).and_then(|event| self.share(event)),
            ShellEvent::Process(event) => self.on_process_event(event),
            ShellEvent::Stop => {
                self.phase = Phase::Stopped;
                None
            }
        };
        if let Some(event) = event {
            self.feed(event);
        }
    }

    fn tick(&mut self) {
        self.feed(NodeEvent::Tick);
        self.replicas.storage().flush_buffered();
        self.core.set_incoming_snapshots(self.replicas.incoming_snapshots().collect());
        if let Some(process) = &mut self.process {
            process.throttle_reads(&self.wal, self.clock.now());
        }
        self.sample_status();
    }

    fn quiescent_for(&self) -> Duration {
        if self.phase != Phase::Running || self.replicas.storage().has_buffered() {
            return Duration::ZERO;
        }
        self.core.next_deadline().min(self.metrics.next_refresh()).since(self.clock.now())
    }

    fn end_iteration(&mut self) -> ControlFlow<()> {
        let now = self.clock.now();
        if self.process.as_mut().is_some_and(|process| process.close_if_drained(now)) {
            self.follow_ups.extend(self.share(NodeEvent::Shutdown));
            self.settle();
        }
        self.core.flush(self.clock.now(), &mut self.effects);
        self.settle();
        if !self.wal_requests.is_empty() {
            self.wal.submit(self.wal_requests.drain(..));
        }
        self.transport.flush();
        // In this order, so that a stream gets its last refusals before it is told that the node is closing.
        self.requests.deliver();
        self.post_status();
        match &self.process {
            Some(process) => process.end_iteration(self.clock.now()),
            None if self.phase == Phase::Stopped => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        }
    }
}
