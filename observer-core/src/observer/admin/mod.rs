//! Administrative requests. Each handler validates its request on the observer leader and proposes a command. The
//! request is answered when that command is applied.
//!
//! - `topics`: create, alter, delete, restore and purge topics. `object_store`: whether the nodes share one store.
//! - `leaders`: hand off, pin and drain.
//! - `replicas`: replace a replica, or cancel the task.
//! - `scaling`: rebalance, and remove nodes. `settings`: change cluster settings.
//! - `break_glass`, `rebuild`, `accept_time`: recovery operations.
//! - `access`: change users, roles and rules.
//! - `feature_level`: finalize an upgrade.
//! - `explain`: collects the input of [`why`](crate::why).
//! - `operation`: recognises retries. `lookup`: helpers for the above.

pub mod accept_time;
pub mod access;
pub mod break_glass;
pub mod explain;
mod feature_level;
mod leaders;
mod lookup;
pub mod object_store;
pub mod operation;
pub mod rebuild;
mod replicas;
pub mod scaling;
mod settings;
pub mod topics;

use quorate_consensus::directory::CommandKind;
use quorate_consensus::rule::Rule;
use quorate_proto::control::DiskSpace;
use quorate_proto::ids::Ticket;
use quorate_proto::refusal::{Reason, Refusal};

use super::audit::describe;
use super::context::{AdminCall, Context};
use super::control::Controller;
use super::event::{AdminRequest, Caller};
use super::groups::{self, ResetPlans};
use super::health::{DiskHealth, RejoinBarrier};
use super::nodes::Sessions;

/// Dispatches administrative requests. It borrows the parts that the handlers need.
pub struct AdminHandler<'a> {
    pub controller: &'a mut Controller,
    pub sessions: &'a Sessions,
    pub disk: &'a DiskHealth,
    pub rejoin: &'a RejoinBarrier,
    pub reset_plans: &'a ResetPlans,
}

impl AdminHandler<'_> {
    pub fn handle(&mut self, ctx: &mut Context<'_>, ticket: Ticket, caller: Caller, request: AdminRequest) {
        let call = AdminCall { ticket, operation: operation::bind(&caller.principal, &request) };
        ctx.begin_admin(ticket, caller, describe(&request));
        if let Err(refusal) = self.dispatch(ctx, call, request) {
            ctx.refuse_admin(ticket, refusal);
        }
    }

    fn dispatch(&mut self, ctx: &mut Context<'_>, call: AdminCall, request: AdminRequest) -> Result<(), Refusal> {
        ctx.directory().check_operation(call.operation)?;
        // The retry of a creation must fail if its topic has been deleted since, which the directory decides.
        if is_duplicate(ctx, call) && !matches!(request, AdminRequest::CreateTopic { .. }) {
            ctx.answer_admin(call.ticket);
            return Ok(());
        }
        match request {
            AdminRequest::Idempotent { request, .. } => self.dispatch(ctx, call, *request),
            AdminRequest::CreateTopic { name, partitions, topic_id, retention, partitioner, recovery, .. } => {
                let topic = topics::NewTopic { name, id: topic_id, partitions, retention, partitioner, recovery };
                topics::create(ctx, call, self.disk, self.sessions, topic)
            }
            AdminRequest::AlterTopic { name, change, confirmation, .. } => {
                topics::alter(ctx, call, &name, change, &confirmation)
            }
            AdminRequest::DeleteTopic { name, plan, .. } => topics::delete(ctx, call, &name, &plan),
            AdminRequest::PurgeTopic { name, id, plan } => topics::purge(ctx, call, &name, id, &plan),
            AdminRequest::RestoreTopic { name, id, .. } => topics::restore(ctx, call, &name, id),
            AdminRequest::ResetGroup(request) => self.reset_plans.execute(ctx, call, self.sessions, &request),
            AdminRequest::DeleteGroup(request) => groups::delete(ctx, call, self.sessions, &request),
            AdminRequest::Record { record, moved } => {
                ctx.ensure_leading(&record.subject)?;
                // Clients must not use up the space that is kept for the protocol's own commands (protocol B5).
                if self.disk.space_level() == DiskSpace::Full {
                    return Err(Refusal::new(Reason::Busy, "the disk is full", "the audit log", "repeat the call"));
                }
                let command = moved.and_then(|moved| groups::note_move(ctx, call, &record.subject, moved));
                ctx.propose_admin(call, command.unwrap_or(CommandKind::Audit(Vec::new())), &record.subject)
            }
            AdminRequest::Handoff { topic, partition, to, pin } => {
                leaders::hand_off(ctx, call, self.controller, (&topic, partition), &to, pin)
            }
            AdminRequest::Drain { node, draining } => leaders::drain(ctx, call, &node, draining),
            AdminRequest::Unpin { topic, partition } => leaders::unpin(ctx, call, (&topic, partition)),
            AdminRequest::ReplaceReplica { topic, partition, from, to } => {
                replicas::replace(ctx, call, (&topic, partition), &from, &to)
            }
            AdminRequest::Scale { remove, planned_moves } => scaling::begin(ctx, call, &remove, planned_moves),
            AdminRequest::SetConfig { key, value } => settings::set(ctx, call, key, value),
            AdminRequest::CancelTask(task) if ctx.directory().scaling().task(task).is_some() => {
                scaling::cancel(ctx, call, task)
            }
            AdminRequest::CancelTask(task) => replicas::cancel_task(ctx, call, task),
            AdminRequest::BreakGlass { topic, partition, node, plan } => {
                break_glass::execute(ctx, call, self.controller.arbiter(), (&topic, partition), &node, &plan)
            }
            AdminRequest::Rebuild { plan } => rebuild::execute(ctx, call, self.sessions, self.rejoin, &plan),
            AdminRequest::AcceptTime { plan } => accept_time::execute(ctx, call, &plan),
            AdminRequest::Access(change) => access::change(ctx, call, self.sessions, change),
            AdminRequest::Finalize => feature_level::finalize(ctx, call),
        }
    }
}

/// Whether the request is a retry of an operation that has been applied.
fn is_duplicate(ctx: &Context<'_>, call: AdminCall) -> bool {
    let applied = ctx.is_leading() && ctx.directory().has_applied_operation(call.operation);
    applied && Rule::IdempotentAdminCalls.is_enforced()
}
