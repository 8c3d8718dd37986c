//! The replicas that the node hosts: found on disk at start, or assigned by the directory (protocol M1, M3).
//!
//! `rng` supplies the jitter of their election timeouts.

pub(crate) mod rng;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_consensus::replica::{bootstrap, empty_learner, Quarantine};
use quorate_consensus::timing::Timing;
use quorate_proto::control::{Assignment, ChangePhase, ReplicaReport, Role};
use quorate_proto::ids::{ConfigVersion, NodeId, PersistId, RaftGroupId, ReplicaId};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;

use crate::node::config::NodeConfig;
use crate::node::effect::{NodeEffect, View};
use crate::node::limits::load::Usage;
use crate::node::local::{InitialState, OpenOptions};
use crate::node::partition_replica::PartitionReplica;
use crate::node::refuse;
use crate::node::shards::LogTrust;
use crate::node::status::PartitionStatus;
use rng::SplitMix;

/// The version of the membership with which a partition is created.
const FIRST_CONFIG: ConfigVersion = ConfigVersion(1);

/// The members with which a partition was created: all except one that is joining.
#[must_use]
pub fn initial_members(assignment: &Assignment) -> Vec<ReplicaId> {
    let joining = assignment.change.map(|change| change.add);
    assignment.members.iter().map(|(replica, _)| *replica).filter(|replica| Some(*replica) != joining).collect()
}

fn quarantined_view(assignment: &Assignment) -> NodeEffect {
    let view = View { role: Role::Quarantined, deleted: assignment.deleted, ..View::default() };
    NodeEffect::View { group: assignment.group, view }
}

/// A replica on this node.
#[derive(Debug)]
pub(crate) enum Hosted {
    Live(Box<PartitionReplica>),
    /// Its data cannot be trusted (M3). It keeps its files and is reported, but does not serve.
    Quarantined {
        assignment: Box<Assignment>,
        reason: String,
    },
}

impl Hosted {
    pub(crate) fn live(&self) -> Option<&PartitionReplica> {
        match self {
            Self::Live(partition) => Some(partition),
            Self::Quarantined { .. } => None,
        }
    }

    pub(crate) fn live_mut(&mut self) -> Option<&mut PartitionReplica> {
        match self {
            Self::Live(partition) => Some(partition),
            Self::Quarantined { .. } => None,
        }
    }

    pub(crate) fn id(&self) -> ReplicaId {
        match self {
            Self::Live(partition) => partition.local().id(),
            Self::Quarantined { assignment, .. } => assignment.replica,
        }
    }

    pub(crate) fn report(&self, now: BootTime) -> ReplicaReport {
        match self {
            Self::Live(partition) => partition.report(now),
            Self::Quarantined { assignment, .. } => ReplicaReport {
                group: assignment.group,
                replica: assignment.replica,
                role: Role::Quarantined,
                config_version: assignment.config_version,
                ..ReplicaReport::default()
            },
        }
    }

    pub(crate) fn status(&self, now: BootTime) -> PartitionStatus {
        match self {
            Self::Live(partition) => partition.status(now),
            Self::Quarantined { assignment, .. } => PartitionStatus::quarantined(assignment, self.report(now)),
        }
    }
}

/// What an assignment from the directory requires.
pub(crate) enum AssignmentAction {
    Ignore,
    /// Pass it to the live replica.
    Update,
    /// Start the replica.
    Start,
    /// Stop the hosted replica, and start the assigned one in its place.
    Replace,
}

/// How an assigned replica starts.
pub(crate) enum StartPlan {
    /// With an empty log.
    Create(Box<InitialState>),
    /// From its retained data. That takes a restart of the process, because only a start checks a log (B2).
    Restart,
    Quarantine(String),
}

/// All replicas of the node, by group.
#[derive(Debug)]
pub(crate) struct HostedReplicas {
    replicas: BTreeMap<RaftGroupId, Hosted>,
    /// Replicas whose data stays on disk until their successor on this node is promoted (M1).
    retained: BTreeSet<(RaftGroupId, ReplicaId)>,
    /// The number of replicas opened since the process started.
    opened: u64,
    assignments_seen: u64,
    started: BootTime,
    rng: SplitMix,
}

impl HostedReplicas {
    pub(crate) fn new(seed: u64, started: BootTime) -> Self {
        let rng = SplitMix::new(seed);
        Self { replicas: BTreeMap::new(), retained: BTreeSet::new(), opened: 0, assignments_seen: 0, started, rng }
    }

    /// The number of replicas that share the node's limits; at least 1.
    pub(crate) fn share_count(&self) -> usize {
        self.replicas.len().max(1)
    }

    pub(crate) fn get(&self, group: RaftGroupId) -> Option<&Hosted> {
        self.replicas.get(&group)
    }

    pub(crate) fn get_mut(&mut self, group: RaftGroupId) -> Option<&mut Hosted> {
        self.replicas.get_mut(&group)
    }

    pub(crate) fn live(&self, group: RaftGroupId) -> Option<&PartitionReplica> {
        self.get(group)?.live()
    }

    pub(crate) fn live_mut(&mut self, group: RaftGroupId) -> Option<&mut PartitionReplica> {
        self.get_mut(group)?.live_mut()
    }

    /// All groups, including the quarantined ones.
    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = RaftGroupId> + '_ {
        self.replicas.keys().copied()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Hosted> {
        self.replicas.values_mut()
    }

    pub(crate) fn iter_live(&self) -> impl Iterator<Item = &PartitionReplica> {
        self.replicas.values().filter_map(Hosted::live)
    }

    /// The refusal for a request to a group that is not live here.
    pub(crate) fn unavailable(&self, group: RaftGroupId, node: NodeId) -> Refusal {
        match self.get(group) {
            Some(Hosted::Quarantined { assignment, reason }) => refuse::quarantined(assignment, reason),
            _ => refuse::not_hosted(group, node),
        }
    }

    /// Whether every replica is live and has caught up (B2). A quarantined or retained replica may be the one that lost
    /// its tail, and it would vote if a later start trusted its log.
    pub(crate) fn log_trust(&self, now: BootTime) -> LogTrust {
        let caught_up = |hosted: &Hosted| hosted.live().is_some_and(|p| !p.local().raft().report(now).suspect_log);
        LogTrust {
            assignments_seen: self.assignments_seen,
            has_replicas: !self.replicas.is_empty(),
            all_caught_up: self.retained.is_empty() && self.replicas.values().all(caught_up),
        }
    }

    /// Counts a message with assignments, whether it is accepted or not.
    pub(crate) fn count_assignments(&mut self) {
        self.assignments_seen += 1;
    }

    /// Compares an assignment with what is hosted. A quarantined replica adopts it here.
    pub(crate) fn on_assignment(&mut self, assignment: &Assignment, out: &mut Vec<NodeEffect>) -> AssignmentAction {
        let Some(hosted) = self.replicas.get_mut(&assignment.group) else { return AssignmentAction::Start };
        let id = hosted.id();
        match hosted {
            _ if id > assignment.replica => AssignmentAction::Ignore,
            _ if id < assignment.replica => {
                self.retained.insert((assignment.group, id));
                AssignmentAction::Replace
            }
            Hosted::Live(_) => AssignmentAction::Update,
            Hosted::Quarantined { assignment: old, .. } => {
                if old.deleted != assignment.deleted {
                    out.push(quarantined_view(assignment));
                }
                (**old).clone_from(assignment);
                AssignmentAction::Ignore
            }
        }
    }

    /// Only a founding member of a new partition and a learner may start with an empty log. Any other replica, even
    /// one that is being promoted, has been here before and may have voted (M1).
    pub(crate) fn plan_start(&self, assignment: &Assignment, config: &NodeConfig) -> StartPlan {
        if self.retained.contains(&(assignment.group, assignment.replica)) {
            return StartPlan::Restart;
        }
        let create = |log, suspect_log| StartPlan::Create(Box::new(InitialState { log, image: None, suspect_log }));
        match assignment.change.filter(|change| change.add == assignment.replica) {
            Some(change) if change.phase != ChangePhase::Promote => create(empty_learner(), false),
            Some(_) => StartPlan::Quarantine("its data is missing, and it may already have voted".to_owned()),
            None if assignment.config_version > FIRST_CONFIG => StartPlan::Quarantine(format!(
                "its data is missing, and {} is not the partition's initial membership",
                assignment.config_version
            )),
            None => {
                let log_was_lost = config.log_lost || config.lost_groups.contains(&assignment.group);
                create(bootstrap(&initial_members(assignment)), log_was_lost)
            }
        }
    }

    /// Opens a replica and hosts it. Returns its initial usage.
    pub(crate) fn open(
        &mut self,
        assignment: Assignment,
        state: InitialState,
        config: &NodeConfig,
        now: BootTime,
    ) -> Result<Usage, Quarantine> {
        self.opened += 1;
        let options = OpenOptions {
            election_ticks: self.draw_election_ticks(&config.timing),
            // No replica makes 2^40 writes, so the IDs never overlap with those of an earlier one.
            first_write: PersistId((self.opened << 40) + 1),
            started: self.started,
        };
        let group = assignment.group;
        let partition = PartitionReplica::open(assignment, state, options, config, now)?;
        let usage = partition.usage();
        self.replicas.insert(group, Hosted::Live(Box::new(partition)));
        Ok(usage)
    }

    fn draw_election_ticks(&mut self, timing: &Timing) -> usize {
        let tick = timing.tick.as_millis().max(1);
        let ticks = |timeout: Duration| u64::try_from(timeout.as_millis() / tick).unwrap_or(u64::MAX);
        usize::try_from(self.rng.within(ticks(timing.election_min), ticks(timing.election_max))).unwrap_or(usize::MAX)
    }

    /// Hosts the group as quarantined, in place of its live replica if it has one.
    pub(crate) fn quarantine(&mut self, assignment: Assignment, reason: String, out: &mut Vec<NodeEffect>) {
        let group = assignment.group;
        out.push(NodeEffect::ServeUntil { group, until: BootTime::ZERO });
        out.push(quarantined_view(&assignment));
        out.push(NodeEffect::Quarantined { group, reason: reason.clone() });
        self.replicas.insert(group, Hosted::Quarantined { assignment: Box::new(assignment), reason });
    }

    pub(crate) fn remove(&mut self, group: RaftGroupId) -> Option<Hosted> {
        self.replicas.remove(&group)
    }

    pub(crate) fn retain_data(&mut self, group: RaftGroupId, replica: ReplicaId) {
        self.retained.insert((group, replica));
    }

    pub(crate) fn delete_data(&mut self, group: RaftGroupId, replica: ReplicaId, out: &mut Vec<NodeEffect>) {
        self.retained.remove(&(group, replica));
        out.push(NodeEffect::Retire { group, replica });
    }
}
