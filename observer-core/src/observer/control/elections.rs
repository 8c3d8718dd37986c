//! Turns the arbiter's decisions into committed permits, and logs the releases of leaders (protocol P1, S2, S3).

use std::collections::{BTreeMap, BTreeSet};

use quorate_consensus::directory::{Applied, CommandKind, Death, Directory, DirectoryCommand};
use quorate_consensus::rule::Rule;
use quorate_proto::control::{Permit, SessionDown};
use quorate_proto::ids::{NodeId, OperationId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::time::LogTime;

use crate::arbiter::{Arbiter, DecisionInputs, Suspicion};
use crate::observer::context::Context;
use crate::observer::log::Pending;

/// The elections of all partitions.
#[derive(Debug, Default)]
pub struct Elections {
    arbiter: Arbiter,
    /// Releases that are proposed and not yet applied.
    proposed_releases: BTreeSet<(ReplicaId, Term)>,
}

impl Elections {
    pub fn arbiter(&self) -> &Arbiter {
        &self.arbiter
    }

    /// Resets the permit backoff of partitions about which there is news.
    pub fn mark_changed(&mut self, groups: &[RaftGroupId]) {
        for group in groups {
            self.arbiter.mark_changed(*group);
        }
    }

    /// Lets the partition's next permit skip the backoff.
    pub fn mark_urgent(&mut self, group: RaftGroupId) {
        self.arbiter.mark_urgent(group);
    }

    pub fn forget_purged(&mut self, directory: &Directory) {
        self.arbiter.retain(|group| directory.partition(group).is_some());
    }

    /// See [`Arbiter::take_withdrawn`].
    pub fn take_withdrawn(&mut self) -> BTreeSet<RaftGroupId> {
        self.arbiter.take_withdrawn()
    }

    /// Examines the partitions and proposes the permits that are due, in one command.
    pub fn examine(&mut self, ctx: &mut Context<'_>, groups: &[RaftGroupId]) {
        let inputs = ctx.inputs();
        let partitions = groups.iter().filter_map(|group| inputs.directory.partition(*group));
        let permits: Vec<Permit> =
            partitions.filter_map(|partition| self.arbiter.examine(&inputs, partition)).collect();
        if !permits.is_empty() {
            self.propose_permits(ctx, None, permits);
        }
    }

    /// Proposes a death together with the permits for all partitions that the process led (P1). Returns whether the
    /// command was appended.
    pub fn propose_death(&mut self, ctx: &mut Context<'_>, death: Death) -> bool {
        let affected = self.arbiter.examine_death(&ctx.inputs(), death.node, death.incarnation);
        let permits = affected.into_iter().filter_map(|(_, permit)| permit).collect();
        self.propose_permits(ctx, Some(death), permits)
    }

    /// Returns whether the command was appended.
    pub fn propose_permits(&mut self, ctx: &mut Context<'_>, death: Option<Death>, permits: Vec<Permit>) -> bool {
        let groups: Vec<RaftGroupId> = permits.iter().map(|permit| permit.group).collect();
        let process = death.as_ref().map(|death| (death.node, death.incarnation));
        let pending = Pending::Permits { groups: groups.clone(), death: process };
        let kind = CommandKind::IssuePermits { death, permits };
        if !Rule::CommittedPermit.is_enforced() {
            send_uncommitted(ctx, &kind);
        }
        let appended = ctx.propose(kind, pending);
        if appended {
            self.arbiter.set_pending(groups, true);
        }
        appended
    }

    /// Returns the failover that the permit belongs to, if any.
    pub fn on_permit_applied(&mut self, inputs: &DecisionInputs<'_>, permit: &Permit) -> Option<Suspicion> {
        let leader_ended = inputs.directory.leader_of(permit.group).is_none();
        self.arbiter.on_permit_applied(permit, leader_ended, inputs.timing, inputs.now)
    }

    pub fn on_permits_settled(&mut self, groups: &[RaftGroupId]) {
        self.arbiter.set_pending(groups.iter().copied(), false);
    }

    /// Marks the partitions that the dead process led as urgent. Returns all partitions of the node.
    pub fn on_death_applied(&mut self, inputs: &DecisionInputs<'_>, node: NodeId) -> Vec<RaftGroupId> {
        let directory = inputs.directory;
        let groups = directory.groups_on(node);
        for &group in &groups {
            let holder = directory.partition(group).and_then(|p| p.node_of(p.lease?.replica));
            if holder == Some(node) && directory.leader_of(group).is_none() {
                // A second permit would only supersede one that is about to elect a leader.
                if !self.arbiter.permit_covers_death(group, inputs.now) {
                    self.arbiter.mark_urgent(group);
                }
            } else {
                self.arbiter.mark_changed(group);
            }
        }
        groups
    }

    /// Proposes the release of a term, as reported by its leader on `node` (protocol H1, F3).
    pub fn on_release(
        &mut self,
        ctx: &mut Context<'_>,
        node: NodeId,
        (group, replica, term): (RaftGroupId, ReplicaId, Term),
        for_fence: bool,
    ) {
        let Some(partition) = ctx.directory().partition(group) else { return };
        let hosts_replica = partition.node_of(replica) == Some(node);
        if !ctx.is_leading() || !hosts_replica || partition.is_released(replica, term) {
            return;
        }
        let command = CommandKind::Release { group, replica, term, fenced: for_fence };
        if self.proposed_releases.insert((replica, term)) && !ctx.propose(command, Pending::Release(replica, term)) {
            self.proposed_releases.remove(&(replica, term));
        }
    }

    pub fn on_release_settled(&mut self, replica: ReplicaId, term: Term) {
        self.proposed_releases.remove(&(replica, term));
    }
}

/// Sends applied permits to the nodes of *all* replicas of each partition (P1).
pub fn send_permits(ctx: &mut Context<'_>, permits: &[Permit]) {
    let mut by_session: BTreeMap<Ticket, Vec<Permit>> = BTreeMap::new();
    for permit in permits {
        let Some(partition) = ctx.directory().partition(permit.group) else { continue };
        let flushed =
            partition.all_replicas().filter_map(|(replica, node)| ctx.view.flushed(partition.group, replica, node));
        let permit = Permit { flushed: flushed.collect(), ..permit.clone() };
        for session in partition.all_replicas().filter_map(|(_, node)| ctx.view.node(node)?.session) {
            by_session.entry(session).or_default().push(permit.clone());
        }
    }
    for (session, permits) in by_session {
        ctx.send(session, SessionDown::Permits(permits));
    }
}

/// Mutant only: sends permits, with the basis that they would get, before they are committed.
fn send_uncommitted(ctx: &mut Context<'_>, kind: &CommandKind) {
    let mut ahead = ctx.directory().clone();
    let (index, term) = ahead.applied();
    let command = DirectoryCommand { at: LogTime::ZERO, call: None, operation: OperationId::NONE, kind: kind.clone() };
    if let Ok(Applied::Permits { issued, .. }) = ahead.apply(index.next(), term, command).result {
        send_permits(ctx, &issued);
    }
}
