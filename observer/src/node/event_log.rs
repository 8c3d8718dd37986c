//! Logs one line per event that matters to an operator: registrations, deaths, leader changes, failovers, audit
//! records, and changes of consumer groups.

use std::collections::BTreeMap;

use quorate_consensus::directory::Directory;
use quorate_observer_core::observer::{GroupEvent, GroupEventKind, RemovalCause};
use quorate_proto::ids::{Incarnation, NodeId};
use quorate_proto::v1::{AuditChain, Failover};

use super::metrics::Metrics;
use crate::routes::RouteTable;

/// Maximum number of leader changes logged per iteration. The death of a node can move a thousand leaders.
const MAX_LEADER_LINES: usize = 20;

/// The state that has already been logged.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    nodes: BTreeMap<NodeId, (Incarnation, Incarnation)>,
    last_failover_id: u64,
    last_audit_id: u64,
}

impl EventLog {
    /// Treats the contents of `directory` as already logged.
    pub(super) fn new(directory: &Directory) -> Self {
        Self {
            nodes: nodes(directory),
            last_failover_id: directory.failovers().back().map_or(0, |f| f.id),
            last_audit_id: directory.audit().chain(AuditChain::Admin).last_id(),
        }
    }

    /// Logs new registrations, deaths, audit records and failovers.
    pub(super) fn log_directory_changes(&mut self, directory: &Directory, metrics: &Metrics) {
        let now = nodes(directory);
        for (node, (registered, dead)) in &now {
            let name = directory.node(*node).map(|n| n.registration.name.as_str()).unwrap_or_default();
            let (before, dead_before) = self.nodes.get(node).copied().unwrap_or_default();
            if *registered != before {
                tracing::info!(node = node.get(), name, incarnation = registered.get(), "data node registered");
            }
            if *dead != dead_before {
                tracing::warn!(node = node.get(), name, incarnation = dead.get(), "data node's process is dead");
            }
        }
        self.nodes = now;
        self.log_audit_records(directory);
        let new_failovers = directory.failovers().iter().rev().take_while(|f| f.id > self.last_failover_id);
        let new_failovers: Vec<&Failover> = new_failovers.collect();
        for failover in new_failovers.into_iter().rev() {
            self.last_failover_id = failover.id;
            metrics.failover(failover);
            let phases: Vec<String> =
                failover.phases.iter().map(|p| format!("{} {:.1}", p.name(), millis(p.duration_us))).collect();
            let total: u64 = failover.phases.iter().map(|p| p.duration_us).sum();
            if failover.stall {
                tracing::warn!(
                    id = failover.id, partition = format!("{}/{}", failover.topic, failover.partition),
                    cause = %failover.cause(), leader = failover.old_leader_node,
                    total_ms = format!("{:.1}", millis(total)), "outage without a failover"
                );
                continue;
            }
            if failover.withdrawn {
                tracing::warn!(
                    id = failover.id, partition = format!("{}/{}", failover.topic, failover.partition),
                    cause = %failover.cause(), leader = failover.old_leader_node,
                    "false alarm: a permit was issued, but the old leader continues"
                );
                continue;
            }
            tracing::info!(
                id = failover.id, partition = format!("{}/{}", failover.topic, failover.partition),
                cause = %failover.cause(), from = failover.old_leader_node, to = failover.new_leader_node,
                total_ms = format!("{:.1}", millis(total)), phases_ms = phases.join(", "), "failover"
            );
        }
    }

    fn log_audit_records(&mut self, directory: &Directory) {
        let chain = directory.audit().chain(AuditChain::Admin);
        for record in chain.after(self.last_audit_id) {
            tracing::info!(
                id = record.id, principal = %record.principal, address = record.address, operation = record.operation,
                subject = record.subject, arguments = record.arguments, effect = record.effect, hash = record.hash,
                "audit record"
            );
        }
        self.last_audit_id = chain.last_id();
    }

    /// Logs the partitions whose leader changed.
    pub(super) fn log_leader_changes(&self, before: &RouteTable, after: &RouteTable) {
        let old: BTreeMap<(&str, u32), (u64, u64)> =
            before.leaders().map(|(t, p)| ((t, p.partition), (p.leader_node, p.epoch))).collect();
        let moved = after.leaders().filter(|(topic, p)| {
            old.get(&(*topic, p.partition)).is_none_or(|known| *known != (p.leader_node, p.epoch))
        });
        let mut more = 0;
        for (i, (topic, p)) in moved.enumerate() {
            if i >= MAX_LEADER_LINES {
                more += 1;
            } else if p.leader_node == 0 && p.epoch == 0 {
                // A new topic whose first leaders are still being elected.
            } else if p.leader_node == 0 {
                tracing::warn!(partition = format!("{topic}/{}", p.partition), "no leader");
            } else {
                let partition = format!("{topic}/{}", p.partition);
                tracing::info!(partition, leader = p.leader_node, epoch = p.epoch, "leader");
            }
        }
        if more > 0 {
            tracing::info!(more, "more partitions changed their leader");
        }
    }
}

/// Logs a change of a consumer group's members.
pub(super) fn log_group_event(GroupEvent { group, member, kind }: &GroupEvent) {
    match *kind {
        GroupEventKind::Joined => tracing::info!(%group, member, "group member joined"),
        GroupEventKind::Removed(cause @ RemovalCause::SessionTimeout) => {
            tracing::warn!(%group, member, cause = cause.name(), "group member removed");
        }
        GroupEventKind::Removed(cause) => tracing::info!(%group, member, cause = cause.name(), "group member removed"),
        GroupEventKind::RevokeTimedOut(partition) => {
            tracing::warn!(%group, member, partition = partition.get(), "group member did not release in time");
        }
    }
}

#[allow(clippy::cast_precision_loss)]
fn millis(micros: u64) -> f64 {
    micros as f64 / 1_000.0
}

fn nodes(directory: &Directory) -> BTreeMap<NodeId, (Incarnation, Incarnation)> {
    directory.nodes().iter().map(|(id, node)| (*id, (node.incarnation(), node.dead_incarnation))).collect()
}
