//! The node's sessions with the observers: its hello, heartbeats, replica reports and release notices.
//!
//! - `reported`: what the observers already know, so that heartbeats carry only changes.
//! - `cached_directory`: the node's copy of the directory.
//! - `leases`: lease requests.

mod cached_directory;
pub(crate) mod leases;
mod reported;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::timing::Timing;
use quorate_proto::control::{Assignments, Heartbeat, Hello, ReplicaReport, SessionUp};
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{DirectoryVersion, FeatureLevel, NodeId, RaftGroupId};
use quorate_proto::time::BootTime;

use crate::node::effect::{NodeEffect, ObserverTarget};
use crate::node::hosting::HostedReplicas;
use crate::node::partition_replica::quiescence::report_is_stable;
use cached_directory::CachedDirectory;
use reported::ReportedState;

/// A release notice is repeated with every heartbeat for this long, because the observer leader that received it may
/// have died of the same fault. This outlasts an election among the observers. They ignore duplicates.
const RELEASE_REPEATED_FOR: Duration = Duration::from_secs(3);

/// The node's side of its sessions with all observers.
#[derive(Debug)]
pub(crate) struct ObserverSessions {
    reported: ReportedState,
    directory: CachedDirectory,
    assignments_version: DirectoryVersion,
    /// The cluster's finalized feature level, as far as this node knows.
    feature_level: FeatureLevel,
    /// The snapshots being received, each with the bytes received so far.
    incoming_snapshots: Vec<(RaftGroupId, u64)>,
    /// Free space on the disk that holds records and keys.
    free_bytes: u64,
    /// The node wants its leaders moved elsewhere (H2).
    draining: bool,
    /// The observer leader has said that no other node can take them.
    no_drain_target: bool,
}

impl ObserverSessions {
    /// `directory`: the encoded copy found on disk; empty if there is none.
    pub(crate) fn new(directory: Bytes) -> Self {
        Self {
            reported: ReportedState::default(),
            directory: CachedDirectory::new(directory),
            assignments_version: DirectoryVersion::ZERO,
            feature_level: FIRST_LEVEL,
            incoming_snapshots: Vec::new(),
            free_bytes: 0,
            draining: false,
            no_drain_target: false,
        }
    }

    pub(crate) const fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    pub(crate) fn has_no_drain_target(&self) -> bool {
        self.no_drain_target
    }

    pub(crate) fn start_draining(&mut self) {
        self.draining = true;
    }

    pub(crate) fn set_incoming_snapshots(&mut self, snapshots: Vec<(RaftGroupId, u64)>) {
        self.incoming_snapshots = snapshots;
    }

    pub(crate) fn set_free_bytes(&mut self, bytes: u64) {
        self.free_bytes = bytes;
    }

    /// A session has opened: sends the hello if there is one, and repeats all release notices, which may have been lost.
    pub(crate) fn on_opened(
        &mut self,
        observer: NodeId,
        hello: Option<&Hello>,
        replicas: &HostedReplicas,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        self.reported.on_session_opened(observer);
        let to = ObserverTarget::One(observer);
        let hello = hello.map(|hello| Hello {
            cached_directory_version: self.directory.version(),
            cached_directory_created_at: self.directory.created_at(),
            ..hello.clone()
        });
        out.extend(hello.map(|hello| NodeEffect::session(to, SessionUp::Hello(hello))));
        let notices = replicas.iter_live().filter_map(|partition| partition.local().release_notice(now));
        out.extend(notices.map(|notice| NodeEffect::session(to, notice)));
    }

    pub(crate) fn on_closed(&mut self, observer: NodeId) {
        self.reported.on_session_closed(observer);
    }

    pub(crate) fn on_heartbeat_ack(&mut self, observer: NodeId, seq: u64, accepts_deltas: bool, no_drain_target: bool) {
        self.reported.on_ack(observer, seq, accepts_deltas);
        self.no_drain_target |= no_drain_target;
    }

    pub(crate) fn on_directory(&mut self, observer: NodeId, snapshot: Bytes, out: &mut Vec<NodeEffect>) {
        self.directory.on_message(observer, snapshot, out);
    }

    /// Returns false if newer assignments have already arrived.
    pub(crate) fn accept_assignments(&mut self, assignments: &Assignments) -> bool {
        if assignments.version < self.assignments_version {
            return false;
        }
        self.assignments_version = assignments.version;
        // A finalized level never decreases.
        self.feature_level = self.feature_level.max(assignments.feature_level);
        true
    }

    /// Sends the periodic heartbeat. `health` has its sequence number, its time and the node's health.
    pub(crate) fn send_heartbeat(
        &mut self,
        health: Heartbeat,
        replicas: &mut HostedReplicas,
        last_heard: &BTreeMap<NodeId, BootTime>,
        timing: &Timing,
        out: &mut Vec<NodeEffect>,
    ) {
        let now = health.sent;
        for local in replicas.iter_live().map(|partition| partition.local()) {
            if local.released_at().is_some_and(|at| now.since(at) < RELEASE_REPEATED_FOR) {
                out.extend(local.release_notice(now).map(|notice| NodeEffect::session(ObserverTarget::All, notice)));
            }
        }
        let is_full = self.reported.needs_full_report(health.seq, now, |group| replicas.get(group).is_some());
        let reachable = last_heard.iter().filter(|(_, at)| now.since(**at) < timing.fence).map(|(node, _)| *node);
        let skip_quiescent = self.reported.same_peers_reachable(reachable.collect()) && !is_full;
        let mut reports = Vec::new();
        for hosted in replicas.iter_mut() {
            if let Some(partition) = hosted.live_mut() {
                partition.local_mut().update_last_heard(last_heard);
                if skip_quiescent && partition.wake_state().is_report_current(now) {
                    debug_assert!(!self.reported.record(&mut partition.report(now), now), "a quiescent report changed");
                    continue;
                }
            }
            let mut report = hosted.report(now);
            if let Some(partition) = hosted.live_mut() {
                let is_stable = report_is_stable(&report, partition.local());
                partition.wake_state().on_reported(is_stable);
            }
            if self.reported.record(&mut report, now) || is_full {
                reports.push(report);
            }
        }
        self.send(Heartbeat { delta: !is_full, ..health }, reports, out);
    }

    /// Reports `groups` at once, between two periodic heartbeats (P2).
    pub(crate) fn send_changes(
        &mut self,
        health: Heartbeat,
        groups: &[RaftGroupId],
        replicas: &mut HostedReplicas,
        last_heard: &BTreeMap<NodeId, BootTime>,
        out: &mut Vec<NodeEffect>,
    ) {
        let mut reports = Vec::new();
        for group in groups {
            let Some(hosted) = replicas.get_mut(*group) else { continue };
            if let Some(partition) = hosted.live_mut() {
                partition.local_mut().update_last_heard(last_heard);
                partition.wake_state().wake();
            }
            let mut report = hosted.report(health.sent);
            self.reported.record(&mut report, health.sent);
            reports.push(report);
        }
        self.send(Heartbeat { partial: true, ..health }, reports, out);
    }

    fn send(&self, heartbeat: Heartbeat, reports: Vec<ReplicaReport>, out: &mut Vec<NodeEffect>) {
        let heartbeat = Heartbeat {
            reports,
            draining: self.draining || heartbeat.draining,
            free_bytes: self.free_bytes,
            incoming_snapshots: self.incoming_snapshots.clone(),
            ..heartbeat
        };
        out.push(NodeEffect::session(ObserverTarget::All, SessionUp::Heartbeat(heartbeat)));
    }
}
