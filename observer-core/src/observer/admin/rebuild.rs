//! Rebuilds the directory from the data nodes' cached copies after all observers lost their disks (protocol M5).
//!
//! Observers without any log bootstrap an empty directory. A node that has cached a newer one is not registered, and
//! sends its copy instead. The rebuild is refused while the observers have a directory, while a lease of the lost
//! observers may still be valid, and while no partition has a majority of reporting replicas. A partition with fewer
//! reports does not block the others. Its past permits are unknown, so its permit epoch jumps far ahead.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use quorate_consensus::directory::{CommandKind, Directory, Lease, Partition, PartitionEvidence};
use quorate_consensus::rule::Rule;
use quorate_proto::control::{ReplicaReport, Role};
use quorate_proto::ids::{Incarnation, NodeId, PermitEpoch, RaftGroupId, ReplicaId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{human_duration, BootTime};

use crate::arbiter::ClusterView;
use crate::observer::context::{AdminCall, Context, SharedState};
use crate::observer::health::RejoinBarrier;
use crate::observer::nodes::Sessions;
use crate::observer::plan_token;

/// Added to the permit epoch of a partition with too few reports. It exceeds any possible number of permits.
const UNKNOWN_EPOCH_JUMP: u64 = 1 << 40;
/// A plan lists at most this many partitions.
const MAX_LISTED: usize = 40;
const SUBJECT: &str = "the directory";

/// The preview of a rebuild.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RebuildPlan {
    /// The token that executes the plan.
    pub token: String,
    /// A description of the effect, line by line.
    pub effect: Vec<String>,
    snapshot: Bytes,
    basis: String,
}

fn refused(what: String, action: &str) -> Refusal {
    Refusal::new(Reason::RefusedUnsafe, what, SUBJECT, action)
}

pub fn plan(
    state: &SharedState,
    now: BootTime,
    sessions: &Sessions,
    rejoin: &RejoinBarrier,
) -> Result<RebuildPlan, Refusal> {
    state.ensure_leading(SUBJECT)?;
    let (own, ahead) = (state.directory(), sessions.nodes_with_newer_directory(state).join(", "));
    if !own.is_empty() {
        let what = format!("the observers already have a directory, with {} topics", own.topics().count());
        if ahead.is_empty() {
            return Err(refused(what, "no rebuild is needed"));
        }
        let action = "move the old copies aside first: docs/runbooks/observers-rebuild.md, step 2";
        return Err(refused(format!("{what}; a newer one is cached on {ahead}"), action));
    }
    let sources = Sources::collect(own, &state.view, sessions)?;
    let left = old_grants_remaining(state, now.since(rejoin.history_start()));
    if !left.is_zero() {
        let what = format!("a lease or permit of the lost observers may be valid for another {}", human_duration(left));
        return Err(refused(what, "repeat the call after that time").retry_after(left));
    }
    sources.ensure_some_majority()?;
    let mut effect = sources.describe(&ahead);
    let mut basis = format!("{} {} {}", state.cfg.cluster, sources.newest.version(), own.version());
    // List first the partitions that will be unavailable afterwards.
    let (available, unavailable): (Vec<&Partition>, Vec<&Partition>) =
        sources.newest.partitions().values().partition(|partition| sources.has_majority(partition));
    for (listed, partition) in unavailable.into_iter().chain(available).enumerate() {
        let evidence = sources.evidence(partition);
        let leader = evidence.leader.map(|lease| (lease.replica, lease.term));
        // Writing to a String cannot fail.
        let _ = write!(basis, " {} {} {leader:?}", partition.group, evidence.epoch);
        if listed < MAX_LISTED {
            effect.push(sources.describe_partition(partition, &evidence));
        }
    }
    let more = sources.newest.partitions().len().saturating_sub(MAX_LISTED);
    if more > 0 {
        effect.push(format!("and {more} more partitions"));
    }
    for group in sources.unknown_groups() {
        effect.push(format!("{group}: a node has its data, but its topic is unknown; the data is kept"));
    }
    effect.push(
        "Changes that the observers logged after this copy are lost: pins, drains, failover \
         records, and any topic or membership change that reached no node."
            .to_owned(),
    );
    let snapshot = sources.rebuild(own).encode();
    Ok(RebuildPlan { token: plan_token::issue(&basis, state.clock.read(now)), effect, snapshot, basis })
}

/// Proposes the rebuilt directory of a plan, with its audit record.
pub fn execute(
    ctx: &mut Context<'_>,
    call: AdminCall,
    sessions: &Sessions,
    rejoin: &RejoinBarrier,
    token: &str,
) -> Result<(), Refusal> {
    let plan = plan(ctx, ctx.now, sessions, rejoin)?;
    plan_token::verify(token, &plan.basis, ctx.cluster_time(), SUBJECT, "the directory changed, or the plan expired")?;
    ctx.describe_effect(call, plan.effect.join("; "));
    let command = CommandKind::Rebuild { snapshot: plan.snapshot };
    ctx.propose_admin(call, command, SUBJECT)
}

/// How much longer a lease or permit of the lost observers may be valid (protocol L2, P1).
fn old_grants_remaining(state: &SharedState, waited: Duration) -> Duration {
    let timing = &state.cfg.timing;
    let bound = (timing.lease + timing.permit_valid).saturating_sub(waited);
    state.view.reports().map(|report| report.lease_remaining).fold(bound, Duration::max)
}

/// What the connected data nodes know.
struct Sources<'a> {
    /// The newest cached directory.
    newest: &'a Directory,
    /// The connected nodes.
    nodes: BTreeMap<NodeId, Incarnation>,
    view: &'a ClusterView,
}

impl<'a> Sources<'a> {
    fn collect(own: &Directory, view: &'a ClusterView, sessions: &'a Sessions) -> Result<Self, Refusal> {
        let newest = sessions.cached_directories().filter_map(|(_, cached)| cached).max_by_key(|d| d.version());
        let Some(newest) =
            newest.filter(|cached| cached.version() > own.version() || cached.created_at() != own.created_at())
        else {
            let action = "start the data nodes; each sends its cached directory when it connects";
            return Err(refused("no data node has sent a cached directory".to_owned(), action));
        };
        let nodes = sessions.cached_directories().map(|(hello, _)| (hello.node, hello.incarnation)).collect();
        Ok(Self { newest, nodes, view })
    }

    fn reports<'s>(&'s self, partition: &'s Partition) -> impl Iterator<Item = (NodeId, &'s ReplicaReport)> {
        partition.all_replicas().filter(|(_, node)| self.nodes.contains_key(node)).filter_map(|(replica, node)| {
            let report = &self.view.node(node)?.reports.get(&partition.group)?.report;
            (report.replica == replica).then_some((node, report))
        })
    }

    fn has_majority(&self, partition: &Partition) -> bool {
        self.reports(partition).count() >= partition.majority()
    }

    fn ensure_some_majority(&self) -> Result<(), Refusal> {
        let partitions = self.newest.partitions();
        let Some(first) = partitions.values().next() else { return Ok(()) };
        if partitions.values().any(|partition| self.has_majority(partition)) {
            return Ok(());
        }
        let (label, reporting, of) =
            (self.newest.label(first.group), self.reports(first).count(), first.replicas.len());
        let what =
            format!("{label}: only {reporting} of its {of} replicas report, and no other partition has a majority");
        Err(refused(what, "start the other data nodes, then repeat the call"))
    }

    /// The newest permit epoch and the current leader of a partition, according to its replicas.
    fn evidence(&self, partition: &Partition) -> PartitionEvidence {
        let mut evidence = PartitionEvidence::default();
        if !self.has_majority(partition) {
            evidence.epoch = PermitEpoch(partition.permit_epoch.get().saturating_add(UNKNOWN_EPOCH_JUMP));
            return evidence;
        }
        for (node, report) in self.reports(partition) {
            evidence.epoch = evidence.epoch.max(report.seen_epoch).max(report.won_epoch);
            let incarnation = self.nodes.get(&node).copied().unwrap_or_default();
            let lease = Lease { replica: report.replica, term: report.term, epoch: report.won_epoch, incarnation };
            if report.role == Role::Leader && evidence.leader.is_none_or(|known| lease.term > known.term) {
                evidence.leader = Some(lease);
            }
        }
        evidence
    }

    /// Partitions that nodes report and that the newest directory lacks.
    fn unknown_groups(&self) -> BTreeSet<RaftGroupId> {
        self.view.reports().map(|report| report.group).filter(|group| self.newest.partition(*group).is_none()).collect()
    }

    fn rebuild(&self, own: &Directory) -> Directory {
        if !Rule::RebuildRaisesCounters.is_enforced() {
            return self.newest.clone();
        }
        let max_group = self.view.reports().map(|report| report.group).max().unwrap_or(RaftGroupId::ZERO);
        let max_replica = self.view.reports().map(|report| report.replica).max().unwrap_or(ReplicaId::ZERO);
        let incarnation = |node: NodeId| {
            let known = self.newest.node(node).map(|node| node.incarnation()).unwrap_or_default();
            self.nodes.get(&node).copied().unwrap_or(known).max(known)
        };
        let evidence =
            |group| self.newest.partition(group).map_or_else(PartitionEvidence::default, |p| self.evidence(p));
        self.newest.with_advanced_counters(own.version(), evidence, incarnation, (max_group, max_replica))
    }

    /// The first lines of a plan. `cached_by` lists the nodes that have a newer directory.
    fn describe(&self, cached_by: &str) -> Vec<String> {
        let newest = self.newest;
        let mut lines = vec![format!(
            "directory version {}, cached on {cached_by}: {} nodes, {} topics, {} partitions",
            newest.version().get(),
            newest.nodes().len(),
            newest.topics().count(),
            newest.partitions().len()
        )];
        let policy = newest.access_policy();
        if policy.has_admin() {
            lines.push(format!(
                "access policy of {}: {} rules; repeat any later revocation or password change",
                policy.version(),
                policy.rules().count()
            ));
        }
        let missing = newest.nodes().values().filter(|node| !self.nodes.contains_key(&node.registration.node));
        let missing: Vec<&str> = missing.map(|node| node.registration.name.as_str()).collect();
        if !missing.is_empty() {
            lines.push(format!(
                "not connected: {}; if one of them may have a newer copy, start it first",
                missing.join(", ")
            ));
        }
        lines
    }

    fn describe_partition(&self, partition: &Partition, evidence: &PartitionEvidence) -> String {
        let label = self.newest.label(partition.group);
        let (reporting, of) = (self.reports(partition).count(), partition.replicas.len());
        if !self.has_majority(partition) {
            return format!("{label}: only {reporting} of {of} replicas report; it is served once a majority is back");
        }
        let epoch = evidence.epoch.max(partition.permit_epoch);
        let Some(lease) = evidence.leader else {
            return format!("{label}: {reporting} of {of} replicas, {epoch}; elects a leader");
        };
        let node = partition.node_of(lease.replica).and_then(|node| self.newest.node(node));
        let leader = node.map_or_else(|| lease.replica.to_string(), |node| node.registration.name.clone());
        format!("{label}: {reporting} of {of} replicas, {epoch}; {leader} continues to lead in {}", lease.term)
    }
}
