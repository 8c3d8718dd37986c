//! The finalized feature level. No node uses a feature above it, so an upgrade can be rolled back until an operator
//! finalizes it. A cluster without topics has nothing to roll back, so its first topic finalizes the level.

use quorate_consensus::directory::CommandKind;
use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{FeatureLevel, NodeId};
use quorate_proto::refusal::{Reason, Refusal};

use crate::observer::context::{AdminCall, Context};
use crate::observer::log::Pending;

const SUBJECT: &str = "the cluster";

/// The name and highest supported level of every observer and data node. An unreported level counts as the first.
fn supported_levels(ctx: &Context<'_>) -> Vec<(String, FeatureLevel)> {
    let observers = ctx.cfg.members.iter().map(|member| {
        let info = ctx.observer_info(*member, ctx.now);
        info.map_or_else(|| (member.to_string(), FIRST_LEVEL), |info| (info.name.clone(), info.feature_level))
    });
    // A disconnected node without replicas may be gone for good. If it returns with an old version, it is rejected.
    let has_replicas = |id: &NodeId| ctx.directory().partitions().values().any(|p| p.replica_on(*id).is_some());
    let counts = |id: &NodeId| ctx.view.node(*id).is_some_and(|view| view.session.is_some()) || has_replicas(id);
    let registered = ctx.directory().nodes().iter().filter(|(id, _)| counts(id)).map(|(_, node)| &node.registration);
    let nodes = registered.map(|node| (node.name.clone(), node.feature_level));
    observers.chain(nodes).map(|(name, level)| (name, level.max(FIRST_LEVEL))).collect()
}

fn common_level(ctx: &Context<'_>) -> FeatureLevel {
    supported_levels(ctx).into_iter().map(|(_, level)| level).min().unwrap_or(FIRST_LEVEL)
}

pub fn finalize_before_first_topic(ctx: &mut Context<'_>) {
    let level = common_level(ctx);
    if ctx.directory().is_empty() && level > ctx.directory().feature_level() {
        ctx.propose(CommandKind::Finalize(level), Pending::Detached);
    }
}

/// Raises the finalized level to the highest one that all observers and data nodes support.
pub fn finalize(ctx: &mut Context<'_>, call: AdminCall) -> Result<(), Refusal> {
    ctx.ensure_leading(SUBJECT)?;
    let (level, own) = (common_level(ctx), ctx.cfg.me.feature_level.max(FIRST_LEVEL));
    let current = ctx.directory().feature_level();
    if level <= current && level < own {
        let older = supported_levels(ctx).into_iter().filter(|(_, level)| *level < own);
        let older: Vec<String> = older.map(|(name, level)| format!("{name} ({level})")).collect();
        let what = format!("this observer supports {own}, but these nodes do not: {}", older.join(", "));
        let action = "upgrade them, then repeat the call";
        return Err(Refusal::new(Reason::RefusedUnsafe, what, SUBJECT, action));
    }
    ctx.describe_effect(call, format!("the cluster uses {}; before: {current}", level.max(current)));
    ctx.propose_admin(call, CommandKind::Finalize(level), SUBJECT)
}
