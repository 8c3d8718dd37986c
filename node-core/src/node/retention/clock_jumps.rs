//! Records clock jumps, and their acceptance by an operator, in a partition's log (protocol W5). Expiry is paused
//! between the two. Both are written as `trim` entries that trim nothing.

use quorate_proto::entry::{EntryBuilder, EntryTime};
use quorate_proto::ids::Term;
use quorate_proto::time::BootTime;

use crate::node::context::Context;
use crate::node::local::LocalReplica;

/// Remembers in which term each entry was proposed, so that it is proposed only once.
#[derive(Debug, Default)]
pub(crate) struct ClockJumpRecorder {
    jump_proposed: Option<Term>,
    acceptance_proposed: Option<Term>,
}

impl ClockJumpRecorder {
    /// `publishing`: publishes are pending, and their entries will record a jump anyway.
    pub(crate) fn on_tick(&mut self, publishing: bool, handing_off: bool, local: &mut LocalReplica, ctx: &Context<'_>) {
        if !publishing && !handing_off {
            self.record_jump(local, ctx);
        }
        self.record_acceptance(handing_off, local, ctx);
    }

    /// The jump must be in the log before the next leader takes over. A node that started after the jump would trust
    /// the new time.
    fn record_jump(&mut self, local: &mut LocalReplica, ctx: &Context<'_>) {
        let time = local.next_entry_time(ctx);
        if time.clock_jumped && !local.state_machine().expiry_paused() {
            propose_once(&mut self.jump_proposed, time, local, ctx.now);
        }
    }

    /// Resumes expiry. The leader got its lease in this term, and cluster time came with it. So it would know of a jump
    /// that paused expiry after the acceptance.
    fn record_acceptance(&mut self, handing_off: bool, local: &mut LocalReplica, ctx: &Context<'_>) {
        let time = EntryTime { jump_accepted: true, ..ctx.cluster_time.entry_time(ctx.now) };
        let is_paused = local.state_machine().expiry_paused();
        if time.clock_jumped || !is_paused {
            self.acceptance_proposed = None;
        }
        let may_resume = is_paused && ctx.cluster_time.is_accepted(ctx.now) && !handing_off;
        if may_resume && propose_once(&mut self.acceptance_proposed, time, local, ctx.now) {
            self.jump_proposed = None;
        }
    }
}

/// Proposes an entry stamped `time`, unless the replica does not serve or has already done so in this term.
fn propose_once(proposed_in: &mut Option<Term>, time: EntryTime, local: &mut LocalReplica, now: BootTime) -> bool {
    let Some(term) = local.serving_term(now).filter(|term| *proposed_in != Some(*term)) else { return false };
    let proposed = local.propose(EntryBuilder::trim(local.state_machine().low_watermark(), time), now).is_some();
    if proposed {
        *proposed_in = Some(term);
    }
    proposed
}
