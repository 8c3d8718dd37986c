//! Applies commands deterministically: the result depends only on the command and the state.

use quorate_proto::audit::RESULT_OK;
use quorate_proto::control::{Hello, LockProof};
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{
    ClusterId, FeatureLevel, Incarnation, LogIndex, NodeId, OperationId, PartitionNo, PermitEpoch, RaftGroupId,
    ReplicaId, Term, TopicId,
};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1::{AuditRecord, Failover, Reason};

use super::command::{CommandKind, DirectoryCommand};
use super::model::Placement;
use super::outcome::{Applied, ApplyOutcome, ApplyResult};
use super::{Directory, Node, Partition, Topic, MAX_FAILOVER_RECORDS, MAX_PARTITIONS};
use crate::rule::Rule;

impl Directory {
    /// Applies the command at `index`, which must be greater than the last applied index.
    pub fn apply(&mut self, index: LogIndex, term: Term, command: DirectoryCommand) -> ApplyOutcome {
        self.skip_to(index, term);
        let version = self.version;
        let DirectoryCommand { at, operation, call, kind } = command;
        if let Err(refusal) = self.operations.check(operation) {
            return ApplyOutcome { result: Err(refusal), changed: false };
        }
        let (is_audited, is_retry) = (call.is_some(), self.operations.contains(operation));
        // A command whose effect depends on the state describes it here.
        let mut record = call.map_or_else(AuditRecord::default, |call| *call);
        let result = match kind {
            CommandKind::Bootstrap(cluster) => self.bootstrap(cluster, at),
            CommandKind::Register(hello) => self.register(*hello),
            CommandKind::CreateTopic { name, topic, partitions, retention, partitioner, recovery } => {
                let groups = Vec::new();
                let recovered_from = recovery.as_ref().map(|recovery| recovery.origin);
                let topic = Topic {
                    id: topic,
                    name,
                    groups,
                    created: at,
                    retention,
                    partitioner,
                    recovered_from,
                    pending: None,
                    deleted: None,
                };
                self.create_topic(
                    operation,
                    topic,
                    &partitions,
                    &recovery.map(|recovery| recovery.groups).unwrap_or_default(),
                )
            }
            CommandKind::Topic(command) => self.topic_command(at, operation, command, &mut record.effect),
            CommandKind::ConsumerGroup(command) => self.group_command(operation, command, &mut record),
            CommandKind::IssuePermits { death, permits } => Ok(self.issue_permits(death, permits)),
            CommandKind::GrantLease { group, lease } => Ok(self.grant_lease(group, lease)),
            CommandKind::Release { group, replica, term, .. } => Ok(self.release(group, replica, term)),
            CommandKind::Death(death) => Ok(if self.record_death(death.node, death.incarnation) {
                Applied::DeathRecorded
            } else {
                Applied::Unchanged
            }),
            CommandKind::Failover(failover) => Ok(self.record_failover(*failover)),
            CommandKind::SetDraining { node, draining } => Ok(self.set_draining(node, draining)),
            CommandKind::SetPin { group, node } => self.set_pin(group, node),
            CommandKind::Scaling(command) => self.scaling_command(at, operation, command),
            CommandKind::SetConfig { key, value } => Ok(self.set_config(operation, key, value)),
            CommandKind::Access(change) => self.change_access(operation, &change),
            CommandKind::Audit(records) => {
                records.into_iter().for_each(|record| self.audit.append(record));
                Ok(Applied::Audited)
            }
            CommandKind::Finalize(level) => Ok(self.finalize(level)),
            CommandKind::AcceptTime { forward } => Ok(self.accept_time(at, forward)),
            CommandKind::BreakGlass { permit } => self.break_glass(at, permit),
            CommandKind::Rebuild { snapshot: state } => self.rebuild(at, &state),
            CommandKind::BeginChange { group, remove, node, reason } => {
                self.begin_change(at, group, (remove, node), reason, None)
            }
            CommandKind::AdvanceChange { group, task, phase, reason: why } => {
                Ok(self.advance_change(group, task, phase, why))
            }
            CommandKind::FinishChange { group, task } => Ok(self.finish_change(at, group, task)),
        };
        let changed = self.version != version;
        if result.is_ok() {
            self.operations.insert(operation);
            // The leader records a refusal with a command of its own, under its rate limit.
            if is_audited && (changed || !is_retry) {
                self.audit.append(AuditRecord { at_us: at.0, result: RESULT_OK.to_owned(), ..record });
            }
        }
        ApplyOutcome { result, changed }
    }

    /// Marks an entry without a command, such as a leader's no-op, as applied.
    ///
    /// # Panics
    /// If an entry is applied twice, because the observers' state machines would diverge.
    pub fn skip_to(&mut self, index: LogIndex, term: Term) {
        assert!(index > self.applied.0, "directory entry {index} applied after {}", self.applied.0);
        self.applied = (index, term);
    }

    /// Checks whether the directory allows `hello` to register. Facts only accumulate, so a refusal is final even on an
    /// observer that lags.
    ///
    /// # Errors
    /// `UNSUPPORTED_VERSION`, `REFUSED_UNSAFE` for a wrong data directory, or `STALE_INCARNATION`.
    pub fn check_registration(&self, hello: &Hello) -> Result<(), Refusal> {
        let refuse = |reason, what: String, action: &str| {
            let subject = format!("{} incarnation {}", hello.node, hello.incarnation.get());
            Err(Refusal::new(reason, what, subject, action))
        };
        if hello.feature_level.max(FIRST_LEVEL) < self.feature_level {
            let what = format!(
                "the cluster uses {}, but this version supports only {}",
                self.feature_level,
                hello.feature_level.max(FIRST_LEVEL)
            );
            return refuse(Reason::UnsupportedVersion, what, "start the node with a newer version");
        }
        if let Some(other) =
            self.nodes.values().find(|n| n.registration.disk == hello.disk && n.registration.node != hello.node)
        {
            let what = format!("this data directory belongs to {}", other.registration.node);
            return refuse(Reason::RefusedUnsafe, what, "start the node with its own data directory");
        }
        let earlier = self.scaling.last_removal(hello.node).filter(|_| !self.nodes.contains_key(&hello.node));
        if self.scaling.was_removed(hello.disk) || earlier.is_some() && !hello.fresh {
            let what = "this node was removed from the cluster".to_owned();
            return refuse(
                Reason::RefusedUnsafe,
                what,
                "to add it again, start it with empty data and WAL directories",
            );
        }
        if let Some(earlier) = earlier.filter(|earlier| hello.incarnation <= earlier.incarnation) {
            let what = format!("the removed node with this ID had incarnation {}", earlier.incarnation.get());
            return refuse(Reason::StaleIncarnation, what, "restart the process to give it a new incarnation");
        }
        let Some(node) = self.nodes.get(&hello.node) else { return Ok(()) };
        let known = &node.registration;
        // An empty disk may replace a lost one (protocol M1). The observer leader checks that the old process is gone
        // before it proposes the registration.
        if known.disk != hello.disk && !hello.fresh {
            let what =
                format!("{} is registered with disk {}, but this disk is {}", hello.node, known.disk, hello.disk);
            return refuse(Reason::RefusedUnsafe, what, "start the node with its own data directory");
        }
        if hello.incarnation <= node.dead_incarnation {
            let what = format!("incarnations up to {} are dead", node.dead_incarnation.get());
            return refuse(Reason::StaleIncarnation, what, "restart the process to give it a new incarnation");
        }
        let cloned = hello.incarnation == known.incarnation && hello.lock != known.lock;
        if hello.incarnation < known.incarnation || cloned {
            let what =
                format!("incarnation {} runs elsewhere; the data directory may be a copy", known.incarnation.get());
            return refuse(Reason::StaleIncarnation, what, "run only one process per node; stop the other one");
        }
        Ok(())
    }

    pub(super) fn bump_version(&mut self) {
        self.version = self.version.next();
    }

    pub(super) fn bump_topology(&mut self) {
        self.bump_version();
        self.topology_version = self.version;
    }

    fn bootstrap(&mut self, cluster: ClusterId, at: LogTime) -> ApplyResult {
        if self.cluster == cluster {
            return Ok(Applied::Unchanged);
        }
        if self.cluster != ClusterId::NONE {
            return Err(Refusal::new(
                Reason::ClusterMismatch,
                "the directory belongs to another cluster",
                format!("cluster {}, not {cluster}", self.cluster),
                "check the observer's configuration and data directory",
            ));
        }
        self.cluster = cluster;
        self.created_at = at;
        self.bump_version();
        Ok(Applied::Bootstrapped)
    }

    fn register(&mut self, mut hello: Hello) -> ApplyResult {
        hello.cluster = ClusterId::NONE;
        self.check_registration(&hello)?;
        let id = hello.node;
        let last = self.nodes.get(&id).map(Node::incarnation).unwrap_or_default();
        let older_still_leads = Rule::DeathPerLock.is_enforced() && self.older_incarnation_leads(id, last);
        let Some(node) = self.nodes.get_mut(&id) else {
            self.nodes.insert(id, Node { registration: hello, dead_incarnation: Incarnation::ZERO, draining: false });
            self.bump_topology();
            return Ok(Applied::Registered { node: id, died: None });
        };
        if node.registration == hello {
            return Ok(Applied::Unchanged);
        }
        // The older incarnation is dead if the newer one holds the same lock on the same boot (protocol S2).
        let older = node.registration.incarnation;
        let same_lock = holds_same_lock(&node.registration.lock, &hello.lock) || !Rule::DeathProof.is_enforced();
        let proven = older < hello.incarnation && same_lock && older > node.dead_incarnation && !older_still_leads;
        let replaced = node.registration.disk != hello.disk;
        node.registration = hello;
        self.bump_topology();
        if replaced && Rule::NewIdAfterLoss.is_enforced() {
            self.mark_replicas_lost(id);
        }
        if proven {
            self.record_death(id, older);
        }
        Ok(Applied::Registered { node: id, died: proven.then_some(older) })
    }

    fn create_topic(
        &mut self,
        operation: OperationId,
        mut topic: Topic,
        partitions: &[Placement],
        consumer_groups: &[GroupName],
    ) -> ApplyResult {
        let (name, id) = (topic.name.clone(), topic.id);
        if let Some(known) = self.topic_by_name(&name) {
            if self.has_applied_operation(operation) {
                return Ok(Applied::TopicCreated(known.id));
            }
            return Err(Refusal::new(
                Reason::AlreadyExists,
                "a topic with this name already exists",
                format!("topic {name}, {} partitions", known.groups.len()),
                "use it, or choose another name",
            ));
        }
        if self.has_applied_operation(operation) {
            let what = "this operation was already applied, and the topic that it created has since been deleted";
            let action = "use a new operation_id to create the topic again";
            return Err(Refusal::new(Reason::InvalidArgument, what, format!("topic {name}"), action));
        }
        self.check_placements(&name, id, partitions)?;
        topic.groups = (self.next_group.get()..).take(partitions.len()).map(RaftGroupId).collect();
        self.consumer_groups.subscribe_all(consumer_groups, &topic)?;
        // The source or the predecessor may have acknowledged records that this topic lacks (I9).
        let is_recreated = self.purged_names.contains(&name) || self.topics.values().any(|known| known.name == name);
        let continues_another = topic.recovered_from.is_some() || is_recreated;
        let lost_through = if continues_another { topic.created } else { LogTime::ZERO };
        for (number, nodes) in (0u32..).zip(partitions) {
            let group = self.next_group;
            self.next_group = group.next();
            let replicas = nodes.map(|node| {
                let replica = self.next_replica;
                self.next_replica = replica.next();
                (replica, node)
            });
            let partition = new_partition(group, id, PartitionNo(number), replicas.to_vec());
            self.partitions.insert(group, Partition { lost_through, ..partition });
        }
        self.topic_ids.insert(name, id);
        self.topics.insert(id, topic);
        self.operations.insert(operation);
        self.bump_topology();
        Ok(Applied::TopicCreated(id))
    }

    fn check_placements(&self, name: &str, id: TopicId, partitions: &[Placement]) -> Result<(), Refusal> {
        let refuse =
            |reason, what: String, action: &str| Err(Refusal::new(reason, what, format!("topic {name}"), action));
        let count = u32::try_from(partitions.len()).unwrap_or(u32::MAX);
        if count == 0 || count > MAX_PARTITIONS {
            let what = format!("the partition count is {count}, but must be from 1 to {MAX_PARTITIONS}");
            return refuse(Reason::InvalidArgument, what, "choose a count in that range");
        }
        if id == TopicId::NONE || self.topics.contains_key(&id) || self.purged_topics.contains(&id) {
            return refuse(
                Reason::InvalidArgument,
                "the topic ID is zero or already in use".to_owned(),
                "repeat the call",
            );
        }
        for nodes in partitions {
            let mut domains = Vec::new();
            for node in nodes {
                let Some(known) = self.nodes.get(node) else {
                    return refuse(Reason::RefusedUnsafe, format!("{node} is not registered"), "repeat the call");
                };
                domains.push(&known.registration.fault_domain);
            }
            domains.sort_unstable();
            domains.dedup();
            if domains.len() != nodes.len() {
                let what = "replicas of one partition share a fault domain".to_owned();
                return refuse(Reason::RefusedUnsafe, what, "repeat the call");
            }
        }
        Ok(())
    }

    fn set_config(&mut self, operation: OperationId, key: String, value: Option<String>) -> Applied {
        // A late retry must not undo a newer change.
        if self.operations.contains(operation) || !self.settings.set(key, value) {
            return Applied::Unchanged;
        }
        // The nodes read the settings from their copy of the directory, which is sent when the topology changes.
        self.bump_topology();
        Applied::SettingChanged
    }

    fn finalize(&mut self, level: FeatureLevel) -> Applied {
        if level <= self.feature_level {
            return Applied::Unchanged;
        }
        self.feature_level = level;
        self.bump_topology();
        Applied::Finalized
    }

    fn set_draining(&mut self, id: NodeId, draining: bool) -> Applied {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.draining != draining) else {
            return Applied::Unchanged;
        };
        node.draining = draining;
        self.bump_version();
        Applied::LeaderPlacementChanged
    }

    fn set_pin(&mut self, group: RaftGroupId, node: Option<NodeId>) -> ApplyResult {
        let Some(partition) = self.partitions.get_mut(&group) else { return Ok(Applied::Unchanged) };
        if let Some(node) = node.filter(|node| partition.replica_on(*node).is_none()) {
            let (what, action) = (format!("{node} hosts no replica"), "name a node that `partition describe` lists");
            return Err(Refusal::new(Reason::InvalidArgument, what, group.to_string(), action));
        }
        if partition.pinned_node == node {
            return Ok(Applied::Unchanged);
        }
        partition.pinned_node = node;
        self.bump_version();
        Ok(Applied::LeaderPlacementChanged)
    }

    fn record_failover(&mut self, mut failover: Failover) -> Applied {
        // A term has only one election, but its leader can be falsely suspected more than once.
        let key = |f: &Failover| (f.raft_group_id, f.new_term, f.withdrawn, if f.withdrawn { f.at_us } else { 0 });
        let known = |f: &&Failover| key(f) == key(&failover);
        if self.failovers.iter().rev().any(|f| known(&f)) {
            return Applied::Unchanged;
        }
        failover.id = self.failovers.back().map_or(1, |last| last.id + 1);
        let id = failover.id;
        self.failovers.push_back(failover);
        while self.failovers.len() > MAX_FAILOVER_RECORDS {
            self.failovers.pop_front();
        }
        Applied::FailoverRecorded(id)
    }
}

/// Whether two incarnations held the same lock on the same boot of the same host. An empty proof never matches.
fn holds_same_lock(older: &LockProof, newer: &LockProof) -> bool {
    !older.boot_id.is_empty() && older == newer
}

fn new_partition(
    group: RaftGroupId,
    topic: TopicId,
    number: PartitionNo,
    replicas: Vec<(ReplicaId, NodeId)>,
) -> Partition {
    Partition {
        group,
        topic,
        number,
        replicas,
        config_version: quorate_proto::ids::ConfigVersion(1),
        permit_epoch: PermitEpoch::ZERO,
        open_permits: Vec::new(),
        newest_permit: None,
        lease: None,
        released: std::collections::BTreeMap::new(),
        pinned_node: None,
        change: None,
        lost: std::collections::BTreeSet::new(),
        sole_survivor: None,
        retired: Vec::new(),
        lost_through: LogTime::ZERO,
    }
}
