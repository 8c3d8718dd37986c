//! Decides which process may register under a node ID, and proposes the registration (protocol S2, M1, B2).
//!
//! The checks guard against a copied data directory, a replaced or unmounted disk, a disk that was rolled back to a
//! snapshot, and two hosts that share an ID or a name.

use std::collections::{BTreeMap, BTreeSet};

use quorate_consensus::directory::{CommandKind, Node, Partition};
use quorate_proto::control::Hello;
use quorate_proto::ids::{DiskId, Incarnation, NodeId, Ticket};
use quorate_proto::time::BootTime;
use quorate_proto::v1::Reason;

use super::sessions::{Rejection, Sessions};
use crate::arbiter::{serving_leader, DecisionInputs};
use crate::observer::context::Context;
use crate::observer::log::Pending;

/// A process with an empty disk that claims the ID of a node registered with another disk.
#[derive(Clone, Copy, Debug)]
struct EmptyDiskClaim {
    disk: DiskId,
    first_seen: BootTime,
    last_seen: BootTime,
    /// No process runs on the registered disk, and a partition may need its data.
    old_disk_needed: bool,
}

/// Admits and registers data nodes.
#[derive(Debug, Default)]
pub struct Registrar {
    /// Nodes whose registration is proposed and not yet applied.
    proposed: BTreeSet<NodeId>,
    claims: BTreeMap<NodeId, EmptyDiskClaim>,
}

impl Registrar {
    /// Checks the `Hello` of a new session.
    pub fn admit(&mut self, ctx: &mut Context<'_>, hello: &Hello) -> Result<(), Rejection> {
        if hello.cluster != ctx.cfg.cluster {
            // Not fatal: one misconfigured observer would otherwise stop every node.
            let (name, cluster) = (&ctx.cfg.me.name, ctx.cfg.cluster);
            let what = Reason::ClusterMismatch.as_str();
            let reason = format!(
                "{what}: observer {name} belongs to cluster {cluster}; correct \
                 `cluster_id` on that observer or on this node"
            );
            return Err(Rejection::retryable(reason));
        }
        let now = ctx.now;
        ctx.view_mut().record_hello(hello.node, now);
        self.check(ctx, hello)
    }

    /// Proposes the registration of a session's node, unless the directory already has it. Leader only.
    pub fn register(&mut self, ctx: &mut Context<'_>, sessions: &Sessions, session: Ticket) -> Result<(), Rejection> {
        let Some(hello) = sessions.hello(session) else { return Ok(()) };
        let registered = ctx.directory().node(hello.node).is_some_and(|node| node.registration == *hello);
        if registered || self.proposed.contains(&hello.node) {
            return Ok(());
        }
        // This directory does not descend from the one that the node has cached (M5).
        if sessions.has_newer_directory(session, ctx.directory()) {
            return Ok(());
        }
        self.check(ctx, hello)?;
        let command = CommandKind::Register(Box::new(hello.clone()));
        if ctx.propose(command, Pending::Register(hello.node, hello.incarnation)) {
            self.proposed.insert(hello.node);
        }
        Ok(())
    }

    pub fn on_proposal_settled(&mut self, node: NodeId) {
        self.proposed.remove(&node);
    }

    pub fn on_leadership_lost(&mut self) {
        self.proposed.clear();
    }

    /// Whether the node was recently rejected because its disk is empty and the registered one may be needed.
    pub fn rejects_empty_disk(&self, inputs: &DecisionInputs<'_>, node: NodeId) -> bool {
        let registered = inputs.directory.node(node).map(|known| known.registration.disk);
        self.claims.get(&node).is_some_and(|claim| {
            let recent = inputs.now.since(claim.last_seen) < inputs.timing.lease;
            claim.old_disk_needed && recent && registered != Some(claim.disk)
        })
    }

    fn check(&mut self, ctx: &mut Context<'_>, hello: &Hello) -> Result<(), Rejection> {
        if let Some(running) = running_elsewhere(&ctx.inputs(), hello) {
            let (address, is_copy, now) = (running.peer_address.clone(), running.disk == hello.disk, ctx.now);
            ctx.view_mut().record_duplicate_process(hello.node, &hello.peer_address, now);
            if is_copy {
                let (what, node) = (Reason::RefusedUnsafe.as_str(), hello.node);
                return Err(Rejection::retryable(format!(
                    "{what}: {node} is running at {address}, and this data directory is a copy \
                     of its data directory; stop one of the two processes"
                )));
            }
        }
        let inputs = ctx.inputs();
        let replaced = inputs.directory.node(hello.node).filter(|n| hello.fresh && n.registration.disk != hello.disk);
        if let Some(node) = replaced {
            if !ctx.is_leading() {
                // Only the leader decides. A follower that accepted the session would count the node as alive.
                return Err(Rejection::retryable(format!("{}: not registered with this disk yet", hello.node)));
            }
            self.check_disk_replacement(&inputs, node, hello)?;
        }
        if let Some(known) = rolled_back_from(&inputs, hello) {
            let reason = format!("{} has run as incarnation {} since this disk was copied", hello.node, known.get());
            return Err(Rejection::stale_incarnation(reason, known));
        }
        if let Err(refusal) = inputs.directory.check_registration(hello) {
            let removed = inputs.directory.scaling().last_removal(hello.node).map(|removed| removed.incarnation);
            let reuses_id = refusal.reason == Reason::StaleIncarnation && inputs.directory.node(hello.node).is_none();
            if let Some(known) = removed.filter(|_| reuses_id) {
                return Err(Rejection::stale_incarnation(refusal.message.clone(), known));
            }
            return Err(Rejection::of_registration(ctx, hello, &refusal));
        }
        if let Some(other) = name_owner(&inputs, hello).filter(|_| ctx.is_leading()) {
            let (what, name) = (Reason::InvalidArgument.as_str(), &hello.name);
            let reason = format!("{what}: {other} is already named {name}; give {} a unique `name`", hello.node);
            return Err(Rejection::retryable(reason));
        }
        Ok(())
    }

    /// An empty disk may replace the registered one only when the process on the old disk is gone (M1).
    fn check_disk_replacement(
        &mut self,
        inputs: &DecisionInputs<'_>,
        node: &Node,
        hello: &Hello,
    ) -> Result<(), Rejection> {
        let (view, now, lease) = (inputs.view, inputs.now, inputs.timing.lease);
        let what = Reason::RefusedUnsafe.as_str();
        let last_incarnation = view.node(hello.node).map(|view| view.incarnation);
        let silence = view.silent_for(hello.node, now);
        // The claim starts again if it was interrupted, or if the old process is about to stop.
        let continues = |claim: &&EmptyDiskClaim| claim.disk == hello.disk && now.since(claim.last_seen) < lease;
        let first_seen = self.claims.get(&hello.node).filter(continues).map_or(now, |claim| claim.first_seen);
        let first_seen = if view.is_draining(inputs.directory, hello.node) { now } else { first_seen };
        let claim = EmptyDiskClaim { disk: hello.disk, first_seen, last_seen: now, old_disk_needed: false };
        self.claims.insert(hello.node, claim);
        // Two disks count their incarnations independently, so both may have the registered one.
        let old_disk_seen = last_incarnation == Some(node.incarnation()) || last_incarnation != Some(hello.incarnation);
        if node.is_live() && old_disk_seen && silence < lease {
            let reason = format!(
                "{what}: {} is running with another disk at {}; stop that \
                 process, or give this one another node ID",
                hello.node, node.registration.peer_address
            );
            // If both processes keep running, two hosts share the ID. The new one must exit, or it would replace the
            // old one at that one's next restart.
            let both_run = silence < now.since(first_seen).saturating_sub(lease);
            return Err(Rejection::new(reason, both_run));
        }
        if let Some(partition) = partition_needing_disk(inputs, hello.node) {
            self.claims.insert(hello.node, EmptyDiskClaim { old_disk_needed: true, ..claim });
            return Err(Rejection::retryable(format!(
                "{what}: this disk is empty, and {partition} has no serving leader, so the previous disk of \
                 {} may be needed. Check that it is mounted. If it is permanently lost, see \
                 docs/runbooks/needs-operator.md",
                hello.node
            )));
        }
        let known = node.registration.incarnation.max(node.dead_incarnation);
        if hello.incarnation <= known {
            let reason = format!("{} has a new disk; its incarnation must be above {}", hello.node, known.get());
            return Err(Rejection::stale_incarnation(reason, known));
        }
        Ok(())
    }
}

/// The registered process of the node, if it is connected and `hello` comes from a different process.
fn running_elsewhere<'a>(inputs: &DecisionInputs<'a>, hello: &Hello) -> Option<&'a Hello> {
    let registered = &inputs.directory.node(hello.node).filter(|node| node.is_live())?.registration;
    let view = inputs.view.node(hello.node).filter(|view| view.incarnation == registered.incarnation)?;
    let is_connected = view.session.is_some() && inputs.now.since(view.last_contact) < inputs.timing.fence;
    let is_other = hello.disk != registered.disk || hello.lock != registered.lock;
    (is_connected && is_other && hello.peer_address != registered.peer_address).then_some(registered)
}

/// The label of a partition that has a replica on `node` and no serving leader elsewhere. Registering an empty disk is
/// irreversible, so it must wait while such a partition exists.
fn partition_needing_disk(inputs: &DecisionInputs<'_>, node: NodeId) -> Option<String> {
    let directory = inputs.directory;
    let needs_disk = |partition: &&Partition| {
        // The registered disk does not hold a replica that is already lost.
        let replica = partition.replica_on(node).filter(|replica| !partition.lost.contains(replica));
        let had_leader = replica.is_some() && partition.lease.is_some();
        let abandoned = partition.sole_survivor.is_some() || directory.is_deleted(partition.group);
        had_leader && !abandoned && serving_leader(inputs, partition).is_none_or(|leader| leader.node == node)
    };
    directory.partitions().values().find(needs_disk).map(|partition| directory.label(partition.group))
}

/// The node's newest incarnation, if its disk was rolled back to an earlier state and that incarnation is gone. The
/// replicas' reports reveal which log entries were lost (B2).
fn rolled_back_from(inputs: &DecisionInputs<'_>, hello: &Hello) -> Option<Incarnation> {
    let node = inputs.directory.node(hello.node).filter(|node| node.registration.disk == hello.disk)?;
    let known = node.registration.incarnation;
    let older = hello.incarnation < known || (hello.incarnation == known && hello.lock != node.registration.lock);
    let gone = !node.is_live() || inputs.view.silent_for(hello.node, inputs.now) >= inputs.timing.lease;
    (older && gone).then(|| known.max(node.dead_incarnation))
}

/// Another node that uses the name in `hello`. A node keeps its registered name, and a suspect node's name is free.
fn name_owner(inputs: &DecisionInputs<'_>, hello: &Hello) -> Option<NodeId> {
    if inputs.directory.node(hello.node).is_some_and(|node| node.registration.name == hello.name) {
        return None;
    }
    let owns = |(id, node): &(&NodeId, &Node)| {
        **id != hello.node && node.registration.name == hello.name && !inputs.view.is_suspect(**id, inputs.now)
    };
    inputs.directory.nodes().iter().find(owns).map(|(id, _)| *id)
}
