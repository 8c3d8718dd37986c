//! [`ObserverCore`] and its queries. `routing` passes events to the parts.

mod routing;

use std::time::Duration;

use quorate_consensus::directory::Directory;
use quorate_consensus::effect::RecoveredLog;
use quorate_consensus::timing::Timing;
use quorate_proto::control::{LogIntegrity, ObserverInfo, RetentionChange};
use quorate_proto::ids::{NodeId, OperationId, PartitionNo, RaftGroupId, Term, TopicId};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1;

use super::admin::accept_time::{self, TimePlan};
use super::admin::access::InitialAdmin;
use super::admin::break_glass::{self, BreakGlassPlan};
use super::admin::explain::Explainer;
use super::admin::object_store::StoreRecorder;
use super::admin::rebuild::{self, RebuildPlan};
use super::admin::topics::{self, GraceTimers, TopicPlan};
use super::admin::{operation, scaling};
use super::config::{ObserverConfig, StartError};
use super::context::SharedState;
use super::control::Controller;
use super::event::AdminRequest;
use super::groups::GroupCoordinator;
use super::health::{DiskHealth, LeaderTransfer, RejoinBarrier};
use super::log::DirectoryLog;
use super::nodes::{ExitNotices, Registrar, Sessions};
use crate::arbiter::ClusterView;
use crate::balance::Layout;
use crate::why::{Explanation, ObserverFacts, Remark};

/// One observer: a router from events to its parts.
///
/// The shell reads `now` after it takes an event from the queue (protocol V2), and executes the effects in order.
#[derive(Debug)]
pub struct ObserverCore {
    state: SharedState,
    sessions: Sessions,
    registrar: Registrar,
    exit_notices: ExitNotices,
    controller: Controller,
    groups: GroupCoordinator,
    grace_timers: GraceTimers,
    store_recorder: StoreRecorder,
    initial_admin: InitialAdmin,
    disk: DiskHealth,
    rejoin: RejoinBarrier,
    leader_transfer: LeaderTransfer,
    /// Time of the next round of periodic work.
    next_round: BootTime,
}

impl ObserverCore {
    /// Recovers an observer from its disk. `restored` is the directory's log (`None` on an empty disk). `snapshot` is
    /// the newest `DirectoryState` file whose index lies within that log, if there is one.
    ///
    /// # Errors
    /// [`StartError`] if the log, the snapshot and the configuration do not match.
    pub fn new(
        cfg: ObserverConfig,
        restored: Option<RecoveredLog>,
        snapshot: Option<&[u8]>,
        now: BootTime,
    ) -> Result<Self, StartError> {
        let log = DirectoryLog::open(&cfg, restored, snapshot, now)?;
        Ok(Self {
            sessions: Sessions::default(),
            registrar: Registrar::default(),
            exit_notices: ExitNotices::default(),
            controller: Controller::default(),
            groups: GroupCoordinator::default(),
            grace_timers: GraceTimers::default(),
            store_recorder: StoreRecorder::default(),
            initial_admin: InitialAdmin::default(),
            disk: DiskHealth::default(),
            rejoin: RejoinBarrier::new(cfg.log_integrity, now),
            leader_transfer: LeaderTransfer::default(),
            next_round: now,
            state: SharedState::new(cfg, log, now),
        })
    }

    /// The latest time at which the next [`Tick`](super::ObserverEvent::Tick) must arrive.
    #[must_use]
    pub fn next_deadline(&self, now: BootTime) -> BootTime {
        self.state.log.replica().next_deadline(now).min(self.next_round)
    }

    /// The directory as this observer has applied it.
    #[must_use]
    pub fn directory(&self) -> &Directory {
        self.state.directory()
    }

    /// The latest reports of the data nodes and of the other observers.
    #[must_use]
    pub fn view(&self) -> &ClusterView {
        &self.state.view
    }

    /// The observer leader, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.state.log.leader()
    }

    /// Whether this observer leads and has applied all entries of earlier terms. Only then does it decide.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.state.is_leading()
    }

    /// The identity and health of this observer.
    #[must_use]
    pub fn info(&self) -> ObserverInfo {
        let (disk_space, stalled) = (self.disk.space_level(), self.disk.is_stalled());
        ObserverInfo { disk_space, stalled, log_integrity: self.log_integrity(), ..self.state.cfg.me.clone() }
    }

    /// The protocol's durations.
    #[must_use]
    pub fn timing(&self) -> &Timing {
        &self.state.cfg.timing
    }

    /// The Raft term of the directory's group.
    #[must_use]
    pub fn term(&self) -> Term {
        self.state.log.replica().term()
    }

    /// Whether flushes complete in time (protocol B4).
    #[must_use]
    pub fn disk_ok(&self) -> bool {
        !self.disk.is_stalled()
    }

    /// Whether this observer's log can be trusted (protocol B2).
    #[must_use]
    pub fn log_integrity(&self) -> LogIntegrity {
        self.rejoin.integrity()
    }

    /// Describes what an observer with an untrusted log waits for before it votes again.
    #[must_use]
    pub fn rejoin_waits_for(&self, now: BootTime) -> String {
        self.rejoin.waits_for(&self.state, now)
    }

    /// Cluster time (protocol W5).
    #[must_use]
    pub fn cluster_time(&self, now: BootTime) -> LogTime {
        self.state.clock.read(now)
    }

    /// The remaining time of a partition's lease. Only the observer leader knows it.
    #[must_use]
    pub fn lease_remaining(&self, group: RaftGroupId, now: BootTime) -> Option<Duration> {
        self.state.lease_table.remaining(group, now).filter(|_| self.is_leading())
    }

    /// The handoffs that began exactly at `since`: the partition, the target node and the operation that requested it.
    pub fn handoffs_begun_at(&self, since: BootTime) -> impl Iterator<Item = (RaftGroupId, NodeId, OperationId)> + '_ {
        self.controller.handoffs().begun_at(since)
    }

    /// What the next step of a partition's membership change waits for. Only the observer leader knows it.
    #[must_use]
    pub fn change_waits_for(&self, group: RaftGroupId, now: BootTime) -> Option<&'static str> {
        self.explainer(now).change_waits_for(group)
    }

    /// Explains the state of a partition.
    #[must_use]
    pub fn explain(&self, group: RaftGroupId, now: BootTime) -> Option<Explanation> {
        self.explainer(now).partition(group)
    }

    /// The state of all observers, as this one sees it.
    #[must_use]
    pub fn observers(&self, now: BootTime) -> ObserverFacts {
        self.explainer(now).observers()
    }

    /// Problems of data nodes that concern no particular partition.
    #[must_use]
    pub fn node_remarks(&self, now: BootTime) -> Vec<Remark> {
        self.explainer(now).node_remarks()
    }

    /// Previews the deletion of a topic.
    ///
    /// # Errors
    /// `NOT_LEADER`; `UNKNOWN_TOPIC`.
    pub fn deletion_plan(&self, now: BootTime, name: &str) -> Result<TopicPlan, Refusal> {
        topics::deletion_plan(&self.state, now, name)
    }

    /// Previews the purge of a deleted topic.
    ///
    /// # Errors
    /// `NOT_LEADER`; `UNKNOWN_TOPIC`; `INVALID_ARGUMENT` if several deleted topics match.
    pub fn purge_plan(&self, now: BootTime, name: &str, id: Option<TopicId>) -> Result<TopicPlan, Refusal> {
        topics::purge_plan(&self.state, now, name, id)
    }

    /// Previews a change of a topic's settings without a grace period.
    ///
    /// # Errors
    /// `NOT_LEADER`; `UNKNOWN_TOPIC`; whatever the change itself would be refused with.
    pub fn change_plan(&self, now: BootTime, name: &str, change: RetentionChange) -> Result<TopicPlan, Refusal> {
        topics::change_plan(&self.state, now, name, change)
    }

    /// Whether the change keeps less, and the topic has never stored a record. With `since`, every leader must have
    /// reported that after this time. Without it, the answer is a guess.
    #[must_use]
    pub fn tightens_unused_topic(&self, name: &str, change: RetentionChange, since: Option<BootTime>) -> bool {
        topics::tightens_unused_topic(&self.state, name, change, since)
    }

    /// Whether the principal has already used this request's operation ID, for this request or for another one.
    #[must_use]
    pub fn knows_operation(&self, principal: &str, request: &AdminRequest) -> bool {
        let operation = operation::bind(principal, request);
        self.directory().has_applied_operation(operation) || self.directory().check_operation(operation).is_err()
    }

    /// Previews a break-glass permit for the partition's replica on `node`.
    ///
    /// # Errors
    /// `NOT_LEADER`; `INVALID_ARGUMENT`; `REFUSED_UNSAFE` while the partition does not need an operator.
    pub fn break_glass_plan(
        &self,
        now: BootTime,
        partition: (&str, PartitionNo),
        node: &str,
    ) -> Result<BreakGlassPlan, Refusal> {
        break_glass::plan(&self.state, now, self.controller.arbiter(), partition, node)
    }

    /// Previews a rebuild of the directory from the data nodes' copies.
    ///
    /// # Errors
    /// `NOT_LEADER`; `REFUSED_UNSAFE` while the observers have a directory, or while no partition has a majority of
    /// reporting replicas.
    pub fn rebuild_plan(&self, now: BootTime) -> Result<RebuildPlan, Refusal> {
        rebuild::plan(&self.state, now, &self.sessions, &self.rejoin)
    }

    /// The placement from which a removal of these nodes would start, or a rebalance if there are none.
    ///
    /// # Errors
    /// `NOT_LEADER`; `INVALID_ARGUMENT` for an unknown node; `REFUSED_UNSAFE` if the task may not begin.
    pub fn scaling_layout(&self, now: BootTime, remove: &[String]) -> Result<Layout, Refusal> {
        let leaving = scaling::check(&self.state, now, remove)?;
        Ok(self.controller.layout(&self.state.inputs_at(now), &leaving))
    }

    /// What the running rebalance or removal waits for. Only the observer leader knows it.
    #[must_use]
    pub fn scaling_waits_for(&self) -> Option<&str> {
        self.is_leading().then(|| self.controller.scaling_waits_for())
    }

    /// Previews the acceptance of a clock jump.
    ///
    /// # Errors
    /// `NOT_LEADER`.
    pub fn time_plan(&self, now: BootTime) -> Result<TimePlan, Refusal> {
        accept_time::plan(&self.state, now)
    }

    /// Lists the consumer groups.
    ///
    /// # Errors
    /// `NOT_LEADER`; `NEEDS_OPERATOR` while the directory must be rebuilt.
    pub fn list_groups(&self) -> Result<v1::ListGroupsResponse, Refusal> {
        self.groups.list(&self.state, &self.sessions)
    }

    /// Describes a consumer group.
    ///
    /// # Errors
    /// As [`Self::list_groups`]; `INVALID_ARGUMENT`; `UNKNOWN_GROUP`.
    pub fn describe_group(&self, now: BootTime, name: &str) -> Result<v1::GroupDescription, Refusal> {
        self.groups.describe(&self.state, now, &self.sessions, name)
    }

    /// Previews the reset of a consumer group, and keeps the plan for 10 minutes (protocol G3).
    ///
    /// # Errors
    /// As [`Self::describe_group`]; `UNKNOWN_TOPIC`; `STALE_INCARNATION`; `GROUP_ACTIVE`; `OFFSET_OUT_OF_RANGE`;
    /// `LIMIT_EXCEEDED`.
    pub fn plan_group_reset(
        &mut self,
        now: BootTime,
        request: &v1::ResetGroupRequest,
    ) -> Result<v1::ResetGroupResponse, Refusal> {
        self.groups.plans_mut().preview(&self.state, now, &self.sessions, request)
    }

    /// The offsets that a reset has set. Call it after the request has succeeded.
    #[must_use]
    pub fn executed_group_reset(&self, request: &v1::ResetGroupRequest) -> Vec<v1::PartitionReset> {
        self.groups.plans().executed(self.directory(), request)
    }

    fn explainer(&self, now: BootTime) -> Explainer<'_> {
        Explainer {
            state: &self.state,
            inputs: self.state.inputs_at(now),
            arbiter: self.controller.arbiter(),
            handoffs: self.controller.handoffs(),
            sessions: &self.sessions,
            registrar: &self.registrar,
            rejoin: &self.rejoin,
        }
    }

    #[cfg(test)]
    pub(super) fn arbiter(&self) -> &crate::arbiter::Arbiter {
        self.controller.arbiter()
    }

    #[cfg(test)]
    pub(super) fn config_mut(&mut self) -> &mut ObserverConfig {
        &mut self.state.cfg
    }
}
