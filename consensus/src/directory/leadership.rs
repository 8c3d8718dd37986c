//! Applies the commands that begin and end a leadership: permits, leases, releases and deaths (protocol P1, L1, H1,
//! S2).

use quorate_proto::control::{Permit, PermitKind};
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId, ReplicaId, Term};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1::Reason;

use super::command::Death;
use super::model::Lease;
use super::outcome::ApplyResult;
use super::{Applied, Directory};

impl Directory {
    pub(super) fn issue_permits(&mut self, death: Option<Death>, permits: Vec<Permit>) -> Applied {
        let died = death.and_then(|d| self.record_death(d.node, d.incarnation).then_some((d.node, d.incarnation)));
        let issued: Vec<Permit> = permits.into_iter().filter_map(|permit| self.issue_permit(permit)).collect();
        if !issued.is_empty() {
            self.bump_version();
        }
        Applied::Permits { died, issued }
    }

    /// Issues a break-glass permit like any other, and adds an audit record (B2).
    pub(super) fn break_glass(&mut self, at: LogTime, permit: Permit) -> ApplyResult {
        let subject = self.label(permit.group);
        let Some(issued) = self.issue_permit(permit) else {
            let what = "another permit has been issued since, or the candidate's process is dead";
            let action = "call again without a plan, and review the new preview";
            return Err(Refusal::new(Reason::PlanStale, what, subject, action));
        };
        if issued.kind == PermitKind::SoleSurvivor {
            self.make_sole_survivor(at, issued.group, issued.candidate);
        }
        if let Some(partition) = self.partitions.get_mut(&issued.group) {
            partition.lost_through = partition.lost_through.max(at);
        }
        // The assignments precede the lease on a node's session, so no leader serves without knowing of the loss (I9).
        self.bump_topology();
        Ok(Applied::Permits { died: None, issued: vec![issued] })
    }

    /// Issues a permit if it has the next epoch and its candidate is a live incarnation of a member (P1). The basis and
    /// the list of open permits are computed from the directory, not taken from the proposer.
    fn issue_permit(&mut self, mut permit: Permit) -> Option<Permit> {
        let partition = self.partitions.get_mut(&permit.group)?;
        let node = self.nodes.get(&partition.node_of(permit.candidate)?)?;
        let live = node.is_live() && node.incarnation() == permit.candidate_incarnation;
        if permit.epoch != partition.permit_epoch.next() || !live {
            return None;
        }
        // The leader that the handoff was planned for no longer leads (H1).
        let leads = |lease: &Lease, from, term| {
            (lease.replica, lease.term) == (from, term) && !partition.is_released(from, term)
        };
        if permit.handoff.is_some_and(|p| !partition.lease.is_some_and(|lease| leads(&lease, p.from, p.term))) {
            return None;
        }
        partition.prune_open_permits(&self.nodes);
        permit.evidence = partition.permit_basis(&self.nodes);
        // Any earlier leadership of the candidate itself has ended by the time it campaigns (V1b).
        let open = partition.open_permits.iter().map(Permit::holder).filter(|holder| *holder != permit.holder());
        permit.open_holders = open.collect();
        permit.predecessors_ended = permit.open_holders.is_empty();
        permit.config_version = partition.config_version;
        partition.record_permit(permit.clone());
        Some(permit)
    }

    /// Grants a lease if its term is higher than that of every earlier lease and has not been released (L1). A newer,
    /// unused permit does not prevent it.
    pub(super) fn grant_lease(&mut self, group: RaftGroupId, lease: Lease) -> Applied {
        let Some(partition) = self.partitions.get_mut(&group) else { return Applied::LeaseRefused };
        if partition.lease == Some(lease) && !partition.is_released(lease.replica, lease.term) {
            return Applied::LeaseGranted(lease);
        }
        let newer = partition.lease.is_none_or(|last| lease.term > last.term);
        let node = partition.node_of(lease.replica).and_then(|n| self.nodes.get(&n));
        let live = node.is_some_and(|n| lease.incarnation > n.dead_incarnation && lease.incarnation == n.incarnation());
        if !newer
            || !live
            || partition.lost.contains(&lease.replica)
            || partition.is_released(lease.replica, lease.term)
            || lease.epoch > partition.permit_epoch
        {
            return Applied::LeaseRefused;
        }
        partition.lease = Some(lease);
        if partition.change.is_some() {
            // While a replica is being replaced, the assignments depend on the leader.
            self.bump_topology();
        } else {
            self.bump_version();
        }
        Applied::LeaseGranted(lease)
    }

    pub(super) fn release(&mut self, group: RaftGroupId, replica: ReplicaId, term: Term) -> Applied {
        let Some(partition) = self.partitions.get_mut(&group) else { return Applied::Unchanged };
        if partition.node_of(replica).is_none() || partition.is_released(replica, term) {
            return Applied::Unchanged;
        }
        partition.released.insert(replica, term);
        partition.prune_open_permits(&self.nodes);
        self.bump_version();
        Applied::Released
    }

    /// Whether an incarnation of the node older than `incarnation` still leads a partition. It may be running
    /// elsewhere, if the newer one started from a copy of its disk (S2).
    #[must_use]
    pub fn older_incarnation_leads(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let older = |(on, lease): (NodeId, Lease)| on == node && lease.incarnation < incarnation;
        self.partitions.values().any(|partition| partition.leader(&self.nodes).is_some_and(older))
    }

    /// Records a death. Returns `false` if it was already known.
    pub(super) fn record_death(&mut self, node: NodeId, incarnation: Incarnation) -> bool {
        let Some(record) = self.nodes.get_mut(&node) else { return false };
        if incarnation <= record.dead_incarnation {
            return false;
        }
        record.dead_incarnation = incarnation;
        for partition in self.partitions.values_mut().filter(|p| p.replica_on(node).is_some()) {
            partition.prune_open_permits(&self.nodes);
        }
        self.bump_version();
        true
    }
}
