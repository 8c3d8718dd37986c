//! Exit notices: a supervisor's proof that a data node's process is dead (protocol S2).

use std::collections::BTreeMap;

use quorate_consensus::directory::Death;
use quorate_consensus::rule::Rule;
use quorate_proto::control::ExitNotice;
use quorate_proto::ids::{Incarnation, NodeId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};

use crate::observer::context::{Context, SharedState};
use crate::observer::effect::ObserverEffect;

type Process = (NodeId, Incarnation);

/// The notices that wait until the death is committed.
#[derive(Debug, Default)]
pub struct ExitNotices {
    waiting: BTreeMap<Process, Vec<Ticket>>,
}

impl ExitNotices {
    /// Handles a notice. `propose` is called once per death, and returns whether the command was appended.
    pub fn on_notice(
        &mut self,
        ctx: &mut Context<'_>,
        ticket: Ticket,
        notice: &ExitNotice,
        propose: impl FnOnce(&mut Context<'_>, Death) -> bool,
    ) {
        if let Some(result) = immediate_answer(ctx, notice) {
            ctx.emit(ObserverEffect::ExitAnswer { ticket, result });
            return;
        }
        let process = (notice.node, notice.incarnation);
        let waiting = self.waiting.entry(process).or_default();
        waiting.push(ticket);
        if waiting.len() == 1 && !propose(ctx, Death::from_exit_notice(notice.node, notice.incarnation, notice.status))
        {
            // The supervisor repeats its notice.
            let refusal = ctx.not_leader(&notice.node.to_string());
            self.answer(ctx, process, &Err(refusal));
        }
    }

    pub fn on_death_logged(&mut self, ctx: &mut Context<'_>, process: Process) {
        self.answer(ctx, process, &Ok(()));
    }

    pub fn on_leadership_lost(&mut self, ctx: &mut Context<'_>) {
        while let Some(process) = self.waiting.keys().next().copied() {
            let refusal = ctx.not_leader(&subject(process)).with_unknown_outcome();
            self.answer(ctx, process, &Err(refusal));
        }
    }

    fn answer(&mut self, ctx: &mut Context<'_>, process: Process, result: &Result<(), Refusal>) {
        for ticket in self.waiting.remove(&process).unwrap_or_default() {
            ctx.emit(ObserverEffect::ExitAnswer { ticket, result: result.clone() });
        }
    }
}

fn subject((node, incarnation): Process) -> String {
    format!("{node} incarnation {}", incarnation.get())
}

/// The answer to a notice that is invalid or already logged. `None` if the death must be proposed.
///
/// Only the node's own supervisor is trusted. It proves itself with the secret whose hash the node registered.
fn immediate_answer(state: &SharedState, notice: &ExitNotice) -> Option<Result<(), Refusal>> {
    let subject = subject((notice.node, notice.incarnation));
    let refuse = |reason, what: &str, action: &str| Some(Err(Refusal::new(reason, what, subject.as_str(), action)));
    let Some(node) = state.directory().node(notice.node) else {
        if !state.is_leading() {
            return Some(Err(state.not_leader(&subject)));
        }
        return refuse(Reason::InvalidArgument, "this node has never registered", "check the node ID");
    };
    let hash = blake3::hash(notice.secret.as_bytes()).to_hex();
    let expected = node.registration.supervisor_hash.as_str();
    if expected.is_empty() || hash.as_str() != expected {
        let action = "only the supervisor that started the node may report its exit";
        return refuse(Reason::Forbidden, "the secret does not match the node's supervisor", action);
    }
    if notice.incarnation <= node.dead_incarnation {
        return Some(Ok(()));
    }
    if !state.is_leading() {
        return Some(Err(state.not_leader(&subject)));
    }
    if state.directory().older_incarnation_leads(notice.node, notice.incarnation) && Rule::DeathPerLock.is_enforced() {
        let what = "an older incarnation of this node still leads, and may be running elsewhere on a copy of the disk";
        let action = "no action is needed; the notice is accepted once its partitions have other leaders";
        return refuse(Reason::RefusedUnsafe, what, action);
    }
    None
}
