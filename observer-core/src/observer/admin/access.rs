//! Changes of the access policy, and the grant to the initial admin (protocol A1).

use std::time::Duration;

use quorate_consensus::directory::CommandKind;
use quorate_proto::access::PolicyChange;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;

use crate::observer::audit::describe;
use crate::observer::context::{AdminCall, Context};
use crate::observer::event::AdminRequest;
use crate::observer::nodes::Sessions;

/// How long a directory without nodes waits for one that has cached an earlier directory. Nodes reconnect every second.
const WAIT_FOR_NODES: Duration = Duration::from_secs(3);
/// The grant is proposed again after this time, because its proposer may have lost the leadership.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Proposes a change. The caller's right to make it has been checked.
pub fn change(
    ctx: &mut Context<'_>,
    call: AdminCall,
    sessions: &Sessions,
    change: PolicyChange,
) -> Result<(), Refusal> {
    // An invalid command could not be decoded again, which would stop every observer.
    change.validate()?;
    let subject = change.subject();
    ctx.ensure_leading(&subject)?;
    // The nodes would ignore the change, and the rebuild would discard it.
    sessions.ensure_no_rebuild_needed(ctx, &subject)?;
    ctx.propose_admin(call, CommandKind::Access(change), &subject)
}

/// Grants `admin` to the configured principal in a directory that has never had an admin.
///
/// The empty directory that follows the loss of the observers' disks gets none, because the principal may have been
/// replaced in the lost one.
#[derive(Debug, Default)]
pub struct InitialAdmin {
    /// This observer's first round as the leader of a directory without an admin.
    first_round: Option<BootTime>,
    next_attempt: BootTime,
}

impl InitialAdmin {
    /// Proposes the grant if it is due. Leader only.
    pub fn on_round(&mut self, ctx: &mut Context<'_>, sessions: &Sessions) {
        let Some(principal) = &ctx.cfg.initial_admin else { return };
        let directory = ctx.directory();
        if ctx.now < self.next_attempt || directory.access_policy().has_admin() {
            return;
        }
        let waited = ctx.now.since(*self.first_round.get_or_insert(ctx.now));
        // A node does not register with a directory that is unrelated to its cached one (M5).
        let is_in_use = !directory.nodes().is_empty() || waited >= WAIT_FOR_NODES;
        if is_in_use && sessions.nodes_with_newer_directory(ctx).is_empty() {
            let change = PolicyChange::InitialAdmin(principal.clone());
            let record = describe(&AdminRequest::Access(change.clone()));
            self.next_attempt = ctx.now + RETRY_DELAY;
            ctx.propose_audited(CommandKind::Access(change), record);
        }
    }
}
