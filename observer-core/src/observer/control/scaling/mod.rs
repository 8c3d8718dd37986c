//! Drives a rebalance or a removal of nodes to its end, and keeps the leaders even between such tasks (protocol M6).
//!
//! ```text
//!  replicas move, a few at a time ─► leaders are evened out ─► leaving nodes drop their data ─► Finish
//! ```
//! Every round plans from the current directory with [`crate::balance`], so a new observer leader simply continues.
//! `repairs` drives each move, and `leaders` decides when leaders move.

mod leaders;

use std::collections::BTreeSet;

use quorate_consensus::directory::{CommandKind, ScalingCommand, ScalingTask};
use quorate_consensus::rule::Rule;
use quorate_proto::ids::{NodeId, RaftGroupId, TaskId};

use self::leaders::{even_out, ImbalanceTimer};
use super::elections::Elections;
use super::handoffs::Handoffs;
use super::repairs::Repairs;
use crate::arbiter::{check_removable, DecisionInputs};
use crate::balance::{unavailable_node, Layout, Move};
use crate::observer::context::Context;
use crate::observer::log::Pending;

/// A round plans this many moves beyond those that it may start, so that a few that must wait do not block the others.
const LOOKAHEAD: usize = 16;

/// The parts that execute moves.
pub struct Movers<'a> {
    pub handoffs: &'a mut Handoffs,
    pub elections: &'a mut Elections,
    pub repairs: &'a Repairs,
}

/// The placement as it will be once the running changes and handoffs have finished.
pub fn layout(
    inputs: &DecisionInputs<'_>,
    leaving: &BTreeSet<NodeId>,
    handoffs: &Handoffs,
    repairs: &Repairs,
) -> Layout {
    let handoff_target = |group| handoffs.running(group).map(|(_, to, _)| to);
    Layout::capture(inputs, leaving, handoff_target, |group, node| repairs.lacks_space(group, node, inputs.now))
}

/// The observer leader's state for rebalancing.
#[derive(Debug, Default)]
pub struct Scaler {
    /// Commands that are proposed and not yet applied.
    proposed: usize,
    waits_for: String,
    imbalance: ImbalanceTimer,
}

impl Scaler {
    /// What the running task waits for, as of the last round.
    pub fn waits_for(&self) -> &str {
        &self.waits_for
    }

    pub fn on_proposal_settled(&mut self) {
        self.proposed = self.proposed.saturating_sub(1);
    }

    pub fn on_full_scan(&mut self, ctx: &mut Context<'_>, movers: &mut Movers<'_>) {
        let Some(task) = ctx.directory().scaling().running().cloned() else {
            self.waits_for.clear();
            let delay = ctx.cfg.balancing.with(ctx.directory().settings()).leader_delay;
            if self.imbalance.is_overdue(&ctx.inputs(), delay) && !even_out(ctx, movers, &BTreeSet::new()) {
                self.imbalance = ImbalanceTimer::default();
            }
            return;
        };
        self.imbalance = ImbalanceTimer::default();
        if self.proposed > 0 {
            return;
        }
        match self.advance(ctx, movers, &task) {
            Some(waits_for) if Rule::ForgetOnlyEmpty.is_enforced() => self.waits_for = waits_for,
            _ => self.propose(ctx, ScalingCommand::Finish(task.id)),
        }
    }

    /// Starts what can be started. Returns what the task then waits for, or `None` if it is complete.
    fn advance(&mut self, ctx: &mut Context<'_>, movers: &mut Movers<'_>, task: &ScalingTask) -> Option<String> {
        if let Some(node) = unavailable_node(&ctx.inputs()).filter(|_| task.leaving.is_empty()) {
            return Some(format!("{} to be available, or to be drained", ctx.directory().node_name(node)));
        }
        if let Some(waits_for) = self.move_replicas(ctx, movers, task) {
            return Some(waits_for);
        }
        let directory = ctx.directory();
        if let Some(node) = task.leaving.iter().find(|node| !directory.groups_on(**node).is_empty()) {
            return Some(format!("a healthy node that can take the replicas of {}", directory.node_name(*node)));
        }
        // A removal does not wait for a target that cannot lead yet. The leaders even out later.
        let uneven = even_out(ctx, movers, &task.leaving);
        if movers.handoffs.count() > 0 || (uneven && task.leaving.is_empty()) {
            return Some("leaders to be handed off; a target must be caught up and free of faults for 30 s".to_owned());
        }
        // A node deletes a replica when it is told to, and is told nothing once it is forgotten.
        let has_data = |node: &&NodeId| {
            let view = ctx.view.node(**node).filter(|view| view.session.is_some());
            view.is_some_and(|view| !view.reports.is_empty()) && !ctx.view.is_suspect(**node, ctx.now)
        };
        let node = task.leaving.iter().find(has_data)?;
        Some(format!("{} to delete its replicas", ctx.directory().node_name(*node)))
    }

    /// Starts moves up to the limit. Returns what the moves wait for, or `None` if none is running or planned.
    fn move_replicas(&mut self, ctx: &mut Context<'_>, movers: &Movers<'_>, task: &ScalingTask) -> Option<String> {
        let inputs = ctx.inputs();
        let running = inputs.directory.running_moves().count();
        let limit = ctx.cfg.balancing.with(inputs.directory.settings()).max_concurrent_moves;
        let free_slots = usize::try_from(limit).unwrap_or(usize::MAX).saturating_sub(running);
        let (mut commands, mut obstacle) = (Vec::new(), None);
        if free_slots > 0 {
            let mut layout = layout(&inputs, &task.leaving, movers.handoffs, movers.repairs);
            let mut started = BTreeSet::<RaftGroupId>::new();
            for planned in std::iter::from_fn(|| layout.next_replica_move()).take(free_slots + LOOKAHEAD) {
                match move_command(&inputs, task.id, planned) {
                    Ok(command) if started.insert(planned.group) => commands.push(command),
                    Ok(_) => {}
                    Err(why) => {
                        obstacle = obstacle.or(Some(format!("{}: {why}", inputs.directory.label(planned.group))))
                    }
                }
                if commands.len() == free_slots {
                    break;
                }
            }
        }
        let in_progress = running + commands.len();
        commands.into_iter().for_each(|command| self.propose(ctx, command));
        (in_progress > 0).then(|| format!("the moves in progress ({in_progress})")).or(obstacle)
    }

    fn propose(&mut self, ctx: &mut Context<'_>, command: ScalingCommand) {
        self.proposed += usize::from(ctx.propose(CommandKind::Scaling(command), Pending::Scaling));
    }
}

/// The command that begins a planned move, or the reason why it cannot begin now (protocol M4).
fn move_command(inputs: &DecisionInputs<'_>, task: TaskId, planned: Move) -> Result<ScalingCommand, String> {
    let Move { group, from, to } = planned;
    let partition = inputs.directory.partition(group).ok_or("the partition was purged")?;
    let member = partition.replicas.iter().find(|(_, node)| *node == from);
    let (remove, _) = *member.ok_or("an earlier move of the partition must finish first")?;
    inputs.directory.check_change(group, remove, to).map_err(|refusal| refusal.message.clone())?;
    check_removable(inputs, partition, remove)?;
    Ok(ScalingCommand::Move { task, group, remove, node: to })
}
