//! Break-glass: an operator chooses the authoritative log of a partition that has too few trusted logs to elect a
//! leader (protocol B2, V4).
//!
//! It is refused unless the partition needs an operator, and all other checks of the vote gate stay in force. If too
//! few replicas are left to vote, the chosen one becomes the only member, and the others are rebuilt from it.

use std::fmt::Write as _;
use std::time::Duration;

use quorate_consensus::directory::CommandKind;
use quorate_proto::control::{ChangePhase, Permit, PermitKind, Role};
use quorate_proto::ids::{NodeId, ReplicaId};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::BootTime;

use super::lookup::{self, PartitionName};
use crate::arbiter::{permit_for, reporting_member, serving_leader, Arbiter, NEEDS_OPERATOR_AFTER};
use crate::observer::context::{AdminCall, Context, SharedState};
use crate::observer::plan_token;

/// The usual time until a proposed permit is applied.
const COMMIT_LATENCY: Duration = Duration::from_millis(100);

/// The preview of a break-glass permit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BreakGlassPlan {
    /// The token that executes the plan.
    pub token: String,
    /// A description of the effect, line by line: every known log, and what is discarded.
    pub effect: Vec<String>,
    permit: Permit,
    basis: String,
}

fn subject(name: PartitionName<'_>, node: &str) -> String {
    format!("{}, {node}", lookup::label(name))
}

pub fn plan(
    state: &SharedState,
    now: BootTime,
    arbiter: &Arbiter,
    name: PartitionName<'_>,
    node: &str,
) -> Result<BreakGlassPlan, Refusal> {
    let subject = subject(name, node);
    state.ensure_leading(&subject)?;
    let (inputs, directory) = (state.inputs_at(now), state.directory());
    let (partition, node) = (lookup::partition(directory, name)?, lookup::node(directory, node)?);
    let refuse = |what: &str, action: &str| Err(Refusal::new(Reason::RefusedUnsafe, what, subject.as_str(), action));
    if serving_leader(&inputs, partition).is_some() {
        return refuse("the partition has a serving leader", "no action is needed");
    }
    let stuck = arbiter.stuck_for(partition.group, now).unwrap_or_default();
    if stuck < NEEDS_OPERATOR_AFTER {
        let left = (NEEDS_OPERATOR_AFTER - stuck).as_secs() + 1;
        let action = "wait for the election (see `quorate why`), and repeat the call if it does not succeed";
        return refuse(&format!("the partition does not need an operator (wait at least {left} s)"), action);
    }
    // A replica that is being promoted may already be a voter in the Raft membership.
    let promoted = partition.change.filter(|change| change.phase == ChangePhase::Promote);
    let members = || promoted.map(|change| (change.add, change.node)).into_iter().chain(partition.replicas.clone());
    let Some(replica) = members().find(|(_, on)| *on == node).map(|(replica, _)| replica) else {
        return refuse("that node hosts no replica of the partition", "name one that `partition describe` lists");
    };
    if partition.lost.contains(&replica) {
        return refuse("that replica is lost or was abandoned", "name a node that still has its log");
    }
    let Some(latest) = inputs.view.report(directory, partition.group, replica, node) else {
        return refuse("that node does not report the replica", "start the node, or name another one");
    };
    if latest.report.role == Role::Quarantined {
        return refuse("that replica is quarantined and cannot lead", "name another node");
    }
    // Once the authoritative log is chosen, every reachable member may vote, even with a suspect log.
    let votes = |(member, on): &(ReplicaId, NodeId)| reporting_member(&inputs, partition, *member, *on).is_some();
    if !votes(&(replica, node)) {
        return refuse("that node is unreachable", "start the node, or name another one");
    }
    let sole_survivor = partition.sole_survivor.is_some() || members().filter(votes).count() < partition.majority();
    let incarnation = inputs.view.node(node).map(|view| view.incarnation).unwrap_or_default();
    let mut effect = Vec::new();
    let mut basis = format!("{} {} {}", state.cfg.cluster, partition.group, partition.config_version);
    for (member, on) in &partition.replicas {
        let name = directory.node_name(*on);
        let chosen = if *member == replica { "  <- becomes the authoritative log" } else { "" };
        effect.push(match inputs.view.report(directory, partition.group, *member, *on) {
            Some(latest) => {
                let (term, index) = (latest.report.last_term, latest.report.last_index);
                let suspect = if latest.report.suspect_log { ", suspect" } else { "" };
                // Writing to a String cannot fail.
                let _ = write!(basis, " {member} {term} {index}");
                format!("{name}: log up to {index} of {term}{suspect}{chosen}")
            }
            None => format!("{name}: log unknown{chosen}"),
        });
    }
    // Reachability can change at any time. The execution must not discard members that the preview kept.
    let _ = write!(basis, " {replica} {incarnation} alone {sole_survivor}");
    effect.push("Committed records that the chosen log lacks are permanently lost.".to_owned());
    if sole_survivor {
        let others = partition.replicas.iter().filter(|(member, _)| *member != replica);
        let others = others.map(|(_, on)| directory.node_name(*on)).collect::<Vec<_>>().join(" and ");
        effect.push(format!(
            "The chosen replica continues alone. {others} are abandoned, even if their disks come back. Start \
             them first if possible, and make sure that they are not running in isolation."
        ));
        effect.push("New replicas are copied from it as soon as nodes are available for them.".to_owned());
    }
    let kind = if sole_survivor { PermitKind::SoleSurvivor } else { PermitKind::BreakGlass };
    let permit = Permit { kind, ..permit_for(partition, replica, incarnation) };
    Ok(BreakGlassPlan { token: plan_token::issue(&basis, state.clock.read(now)), effect, permit, basis })
}

/// Proposes the permit of a plan, with its audit record.
pub fn execute(
    ctx: &mut Context<'_>,
    call: AdminCall,
    arbiter: &Arbiter,
    name: PartitionName<'_>,
    node: &str,
    token: &str,
) -> Result<(), Refusal> {
    let (plan, subject) = (plan(ctx, ctx.now, arbiter, name, node)?, subject(name, node));
    plan_token::verify(token, &plan.basis, ctx.cluster_time(), &subject, "the logs changed, or the plan expired")?;
    // The arbiter keeps issuing permits meanwhile, and a proposed one would take this permit's epoch (P1).
    if arbiter.is_pending(plan.permit.group) {
        let what = "another permit for the partition is being committed";
        let busy = Refusal::new(Reason::Busy, what, subject, "repeat the call with the same plan");
        return Err(busy.retry_after(COMMIT_LATENCY));
    }
    ctx.describe_effect(call, plan.effect.join("; "));
    let command = CommandKind::BreakGlass { permit: plan.permit };
    ctx.propose_admin(call, command, &subject)
}
