//! The request that changes a cluster setting.

use quorate_consensus::directory::CommandKind;
use quorate_proto::refusal::Refusal;
use quorate_proto::settings;

use crate::observer::context::{AdminCall, Context};

pub fn set(ctx: &mut Context<'_>, call: AdminCall, key: String, value: Option<String>) -> Result<(), Refusal> {
    settings::check(&key, value.as_deref())?;
    let subject = format!("setting {key}");
    ctx.ensure_leading(&subject)?;
    let before = ctx.directory().settings().text(&key).unwrap_or("not set");
    let effect = format!("it was {before}");
    ctx.describe_effect(call, effect);
    ctx.propose_admin(call, CommandKind::SetConfig { key, value }, &subject)
}
