//! Collects the [`Facts`] that [`why`](crate::why) explains, from the directory, the view and the observer's parts.

use std::time::Duration;

use quorate_consensus::directory::Partition;
use quorate_consensus::runbook::Runbook;
use quorate_proto::control::{DiskSpace, LogIntegrity, Role};
use quorate_proto::ids::{NodeId, RaftGroupId, ReplicaId};
use quorate_proto::settings::OBJECT_STORE_ID;

use super::object_store::misconfigured_nodes;
use crate::arbiter::{
    all_replica_recovery, assess, next_step, plan_handoff, reported_leader, Arbiter, ChangeStep, DecisionInputs,
    Leader, LeaderHealth, ReceivedReport, DISCONNECT_GRACE, NEEDS_OPERATOR_AFTER,
};
use crate::observer::context::SharedState;
use crate::observer::control::Handoffs;
use crate::observer::health::RejoinBarrier;
use crate::observer::nodes::{Registrar, Sessions};
use crate::why::{
    explain, ChangeFacts, DiskState, Explanation, Facts, HandoffFacts, HealthFacts, LeaderFacts, ObserverFacts,
    PermitFacts, Precision, ProcessState, Remark, ReplicaFacts, ReportFacts, StallFacts, Timeouts,
};

/// An observer counts as unreachable after this many rounds without gossip from it.
const MAX_MISSED_ROUNDS: u32 = 10;

/// A read-only view of an observer at one instant.
pub struct Explainer<'a> {
    pub state: &'a SharedState,
    pub inputs: DecisionInputs<'a>,
    pub arbiter: &'a Arbiter,
    pub handoffs: &'a Handoffs,
    pub sessions: &'a Sessions,
    pub registrar: &'a Registrar,
    pub rejoin: &'a RejoinBarrier,
}

impl Explainer<'_> {
    pub fn partition(&self, group: RaftGroupId) -> Option<Explanation> {
        self.inputs.directory.partition(group).map(|partition| explain(&self.facts(partition)))
    }

    pub fn observers(&self) -> ObserverFacts {
        let DecisionInputs { directory, view, timing, now, .. } = self.inputs;
        let cfg = &self.state.cfg;
        let name = |id: NodeId| {
            let named = self.state.observer_info(id, now).filter(|info| !info.name.is_empty());
            named.map_or_else(|| format!("observer {}", id.get()), |info| info.name.clone())
        };
        let max_age = timing.arbiter_tick * MAX_MISSED_ROUNDS;
        let is_reachable = |id: NodeId| view.observers(now).any(|(info, age)| info.node == id && age <= max_age);
        let others = cfg.members.iter().copied().filter(|id| *id != cfg.node());
        let untrusted = self.rejoin.untrusted_observers(self.state, now);
        let known = std::iter::once(&cfg.me).chain(view.observers(now).map(|(info, _)| info));
        ObserverFacts {
            responder: cfg.me.name.clone(),
            is_leader: self.state.is_leading(),
            leader: self.state.log.leader().map(name),
            total: cfg.members.len(),
            unreachable: others.filter(|id| !is_reachable(*id)).map(name).collect(),
            untrusted_logs: untrusted.into_iter().map(|(id, integrity)| (name(id), integrity)).collect(),
            damaged_logs: known.filter(|info| info.log_damaged).map(|info| info.name.clone()).collect(),
            nodes_ahead: self.sessions.nodes_with_newer_directory(self.state),
            directory_empty: directory.is_empty(),
            waits_for: (self.rejoin.integrity() != LogIntegrity::Intact)
                .then(|| self.rejoin.waits_for(self.state, now)),
        }
    }

    /// Problems of data nodes that concern no particular partition.
    pub fn node_remarks(&self) -> Vec<Remark> {
        let DecisionInputs { directory, view, timing, now, .. } = self.inputs;
        let mut remarks = Vec::new();
        for (id, node) in directory.nodes().iter().filter(|(id, _)| self.process(**id) == ProcessState::Up) {
            let (Some(view), name) = (view.node(*id), &node.registration.name) else { continue };
            if let Some((duplicate, _)) =
                view.duplicate_process.as_ref().filter(|(_, at)| now.since(*at) < timing.lease)
            {
                remarks.push(Remark::duplicate_node(name, id.get(), &node.registration.peer_address, duplicate));
            }
            remarks.extend(view.connection_limit_reached.map(|limit| Remark::connection_limit(name, limit)));
        }
        if directory.settings().text(OBJECT_STORE_ID).is_some() {
            remarks.extend(misconfigured_nodes(self.state).iter().map(|what| Remark::wrong_object_store(what)));
        }
        remarks
    }

    /// What the next step of the partition's membership change waits for. Only the observer leader knows it.
    pub fn change_waits_for(&self, group: RaftGroupId) -> Option<&'static str> {
        let partition = self.inputs.directory.partition(group).filter(|_| self.state.is_leading())?;
        match next_step(&self.inputs, partition, partition.change.as_ref()?, false) {
            ChangeStep::Wait(what) => Some(what),
            ChangeStep::HandOff(_) => Some("the leader's handoff"),
            ChangeStep::Promote | ChangeStep::Cancel(_) | ChangeStep::Finish => None,
        }
    }

    fn facts(&self, partition: &Partition) -> Facts {
        let DecisionInputs { directory, view, timing, now, .. } = self.inputs;
        let group = partition.group;
        let reported = reported_leader(&self.inputs, partition);
        let leader_node = directory.leader_of(group).map(|(node, _)| node);
        let misplaced = partition.pinned_node.filter(|pin| leader_node.is_some_and(|node| node != *pin));
        Facts {
            partition: directory.label(group),
            observers: self.observers(),
            health: self.health(partition),
            leader: reported.and_then(|leader| self.leader_facts(partition, leader)),
            majority: partition.majority(),
            replicas: partition
                .replicas
                .iter()
                .map(|member| self.replica_facts(partition, reported, *member))
                .collect(),
            permit: self.permit_facts(partition),
            handoff: self.handoffs.running(group).map(|(from, to, since)| HandoffFacts {
                from: directory.node_name(from.node),
                to: directory.node_name(to),
                age: now.since(since),
                released: partition.is_released(from.replica, from.term),
            }),
            change: partition.change.map(|change| ChangeFacts {
                task: change.task,
                from: partition.node_of(change.remove).map(|node| directory.node_name(node)).unwrap_or_default(),
                to: directory.node_name(change.node),
                phase: change.phase,
                waits_for: self.change_waits_for(group).map(str::to_owned),
            }),
            all_replicas_report: all_replica_recovery(&self.inputs, partition).is_some(),
            stuck_for: self.arbiter.stuck_for(group, now).filter(|_| self.state.is_leading()),
            handoff_blockers: self.handoff_blockers(partition).unwrap_or_default(),
            pinned_elsewhere: misplaced.map(|pin| directory.node_name(pin)),
            last_served: view.last_served(group).map(|at| now.since(at)),
            timeouts: Timeouts {
                silence: timing.fence + timing.margin,
                lease: timing.lease,
                heartbeat: timing.node_heartbeat,
                needs_operator_after: NEEDS_OPERATOR_AFTER,
            },
        }
    }

    /// If the leader should leave its node and no other node can take over, the reason for each of those nodes.
    fn handoff_blockers(&self, partition: &Partition) -> Option<Vec<String>> {
        let DecisionInputs { directory, view, now, .. } = self.inputs;
        let (leader, _) = directory.leader_of(partition.group)?;
        let should_leave =
            view.is_draining(directory, leader) || !view.has_disk_space(leader) || view.is_degraded(leader, now);
        if !should_leave || !self.state.is_leading() || self.handoffs.running(partition.group).is_some() {
            return None;
        }
        let blocker = |node| {
            let refusal = plan_handoff(&self.inputs, partition, node).err()?;
            Some(format!("{}: {}", directory.node_name(node), refusal.message))
        };
        partition.replicas.iter().map(|(_, node)| *node).filter(|node| *node != leader).map(blocker).collect()
    }

    fn health(&self, partition: &Partition) -> HealthFacts {
        let DecisionInputs { directory, now, .. } = self.inputs;
        let first_seen = self.arbiter.leader_first_seen(partition.group);
        let elected_at = |leader: Leader| first_seen.filter(|(term, _)| *term == leader.term).map_or(now, |(_, at)| at);
        match assess(&self.inputs, partition, elected_at) {
            LeaderHealth::Healthy(_) => HealthFacts::Healthy,
            LeaderHealth::New => HealthFacts::New,
            LeaderHealth::Unknown => {
                let holder = partition.lease.and_then(|lease| partition.node_of(lease.replica));
                HealthFacts::Unknown { holder: holder.map(|node| directory.node_name(node)).unwrap_or_default() }
            }
            LeaderHealth::Leaderless { cause, old_leader: was, since } => {
                // Report the original cause, because the symptoms change during a failover.
                let first = self.arbiter.suspicion(partition.group).filter(|_| self.state.is_leading());
                let (cause, was, since) =
                    first.map_or((cause, was, since), |s| (s.cause, s.old_leader, s.last_healthy));
                let was = was.map(|leader| directory.node_name(leader.node));
                HealthFacts::Leaderless { cause, old_leader: was, since: now.since(since) }
            }
        }
    }

    fn leader_facts(&self, partition: &Partition, leader: Leader) -> Option<LeaderFacts> {
        let DecisionInputs { directory, now, .. } = self.inputs;
        let group = partition.group;
        let ReceivedReport { report, received_at: received, sent_at: sent } =
            self.fresh_report(partition, (leader.replica, leader.node))?;
        let elected = directory.failovers().iter().rev().find(|failover| {
            failover.raft_group_id == group.get() && failover.new_term == leader.term.get() && !failover.withdrawn
        });
        let since = elected.map(|failover| {
            let duration: u64 = failover.phases.iter().map(|phase| phase.duration_us).sum();
            let ago = self.state.clock.read(now).0.saturating_sub(failover.at_us);
            let ago = u64::try_from(ago).unwrap_or_default().saturating_sub(duration);
            (Duration::from_micros(ago), Precision::Exact)
        });
        let first_seen =
            self.arbiter.leader_first_seen(group).filter(|(term, _)| self.state.is_leading() && *term == leader.term);
        Some(LeaderFacts {
            node: directory.node_name(leader.node),
            term: leader.term,
            serving: report.serving,
            lease_remaining: report.lease_remaining.saturating_sub(now.since(*received)),
            without_lease: report.serving && report.lease_remaining.is_zero(),
            holds_newest_lease: partition.lease.is_some_and(|l| (l.replica, l.term) == (leader.replica, leader.term)),
            key_window_shortened: report.keys.shortened,
            overload: report.overload,
            shedding: report.shedding,
            stall: report.stall.filter(|stall| stall.term == leader.term).map(|stall| {
                let node_now = *sent + now.since(*received);
                StallFacts {
                    cause: stall.cause,
                    duration: stall.until.unwrap_or(node_now).since(stall.since),
                    ended: stall.until.map(|until| node_now.since(until)),
                }
            }),
            expiry_paused: report.expiry_paused,
            recovering: report.tiering.as_ref().is_some_and(|status| status.recovering),
            tiering_error: report.tiering.as_ref().filter(|status| !status.error.is_empty()).map(|status| {
                let runbook = if status.damaged { Runbook::ObjectDamaged } else { Runbook::ObjectStoreUnavailable };
                (status.error.clone(), runbook)
            }),
            since: since.or_else(|| first_seen.map(|(_, at)| (now.since(at), Precision::LowerBound))),
        })
    }

    fn replica_facts(
        &self,
        partition: &Partition,
        leader: Option<Leader>,
        (replica, node): (ReplicaId, NodeId),
    ) -> ReplicaFacts {
        let DecisionInputs { directory, timing, now, .. } = self.inputs;
        let view = self.inputs.view.node(node);
        // Check for a stall first, because it also clears `disk_ok` and then silences the node.
        let disk = match view {
            Some(view) if view.wal_age > timing.wal_stall => {
                DiskState::Stalled(view.wal_age + now.since(view.last_contact))
            }
            Some(view) if view.session.is_some() && !view.disk_ok => DiskState::Failed,
            _ => DiskState::Healthy,
        };
        let lag = leader.filter(|leader| leader.replica != replica).and_then(|leader| {
            let report = &self.fresh_report(partition, (leader.replica, leader.node))?.report;
            let matched = report.matched.iter().find(|(id, _)| *id == replica)?.1;
            Some(report.last_index.get().saturating_sub(matched.get()))
        });
        let report = self.fresh_report(partition, (replica, node)).map(|ReceivedReport { report, .. }| ReportFacts {
            is_leader: report.role == Role::Leader,
            is_candidate: report.role == Role::Candidate,
            quarantined: report.role == Role::Quarantined,
            suspect_log: report.suspect_log,
            has_quorum_contact: report.hears_quorum,
            leader_silent: report.leader_silent,
            lag,
        });
        ReplicaFacts {
            node: directory.node_name(node),
            process: self.process(node),
            disk,
            disk_space: view.map_or_else(DiskSpace::default, |view| view.disk_space),
            slow_links: self.inputs.view.is_degraded(node, now),
            lost: partition.lost.contains(&replica),
            draining: directory.node(node).is_some_and(|known| known.draining),
            shutting_down: view.is_some_and(|view| view.draining),
            report,
        }
    }

    fn process(&self, node: NodeId) -> ProcessState {
        let DecisionInputs { directory, view: cluster, now, .. } = self.inputs;
        if self.registrar.rejects_empty_disk(&self.inputs, node) {
            return ProcessState::EmptyDisk;
        }
        if let Some(dead) = directory.node(node).filter(|node| !node.is_live()) {
            return ProcessState::Dead { cause: cluster.death_cause(node, dead.dead_incarnation).to_owned() };
        }
        let Some(view) = cluster.node(node) else { return ProcessState::Disconnected };
        let silence = now.since(view.last_contact);
        // An isolated observer receives no gossip and never finds a node suspect, so its own observation counts too.
        let disconnected = view.disconnected_at.is_some_and(|at| now.since(at) >= DISCONNECT_GRACE);
        if silence >= self.max_report_age() || disconnected || cluster.is_suspect(node, now) {
            ProcessState::Silent { duration: silence }
        } else if view.session.is_some() {
            ProcessState::Up
        } else {
            ProcessState::Disconnected
        }
    }

    /// The newest permit, if it is unused and still valid.
    fn permit_facts(&self, partition: &Partition) -> Option<PermitFacts> {
        let DecisionInputs { directory, timing, now, .. } = self.inputs;
        let permit = partition.newest_permit.as_ref()?;
        let used = partition.lease.is_some_and(|lease| lease.epoch >= permit.epoch);
        let age = now.since(self.arbiter.permitted_at(partition.group).filter(|_| self.state.is_leading())?);
        let candidate = directory.node_name(partition.node_of(permit.candidate)?);
        (!used && age <= timing.permit_valid).then_some(PermitFacts {
            candidate,
            age,
            old_leaders_ended: permit.predecessors_ended,
        })
    }

    fn fresh_report(&self, partition: &Partition, (replica, node): (ReplicaId, NodeId)) -> Option<&ReceivedReport> {
        let latest = self.inputs.view.report(self.inputs.directory, partition.group, replica, node)?;
        (self.inputs.now.since(latest.received_at) <= self.max_report_age()).then_some(latest)
    }

    /// An older report is not shown as the current state: three heartbeat intervals.
    fn max_report_age(&self) -> Duration {
        self.inputs.timing.node_heartbeat * self.inputs.timing.missed_heartbeats
    }
}
