//! `cluster accept-time`: an operator confirms cluster time after a clock jump, so that expiry resumes (protocol W5).
//!
//! The directory stores the cluster time of the acceptance, and every heartbeat response carries it to the data nodes.
//! It covers only a few minutes of cluster time, so a later jump needs another acceptance.

use quorate_consensus::directory::CommandKind;
use quorate_proto::limits::CLOCK_JUMP_THRESHOLD;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};

use crate::observer::context::{AdminCall, Context, SharedState};
use crate::observer::plan_token;

const SUBJECT: &str = "cluster time";
const EFFECT: &str = "Expiry resumes on the partitions where it was paused. Their current \
     records count as new, so the clock jump deletes nothing.";

/// The preview of accepting cluster time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimePlan {
    /// The token that executes the plan. It is valid for 10 minutes, unless cluster time jumps again.
    pub token: String,
    /// The current cluster time.
    pub time: LogTime,
    /// A description of the effect.
    pub effect: &'static str,
}

fn basis(state: &SharedState) -> String {
    format!("accept-time {} {}", state.cfg.cluster, state.directory().time_accepted().0)
}

pub fn plan(state: &SharedState, now: BootTime) -> Result<TimePlan, Refusal> {
    state.ensure_leading(SUBJECT)?;
    let time = state.clock.read(now);
    Ok(TimePlan { token: plan_token::issue(&basis(state), time), time, effect: EFFECT })
}

pub fn execute(ctx: &mut Context<'_>, call: AdminCall, token: &str) -> Result<(), Refusal> {
    let TimePlan { time, effect, .. } = plan(ctx, ctx.now)?;
    plan_token::verify(token, &basis(ctx), time, SUBJECT, "cluster time jumped again, or was already accepted")?;
    // An unknown steady time is zero, and so counts as a forward jump.
    let forward = time.since(ctx.steady.own(ctx.now)) > CLOCK_JUMP_THRESHOLD;
    ctx.describe_effect(call, effect.to_owned());
    ctx.propose_admin(call, CommandKind::AcceptTime { forward }, SUBJECT)
}
