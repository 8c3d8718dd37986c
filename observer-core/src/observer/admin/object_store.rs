//! Makes sure that all data nodes use one object store (protocol T7).
//!
//! Each node reports the ID of its store. The observer leader records the majority's ID as a cluster setting once a
//! topic needs the store, and a node with another ID does not use its store.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_consensus::directory::CommandKind;
use quorate_proto::control::ObjectStoreId;
use quorate_proto::ids::NodeId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::settings::OBJECT_STORE_ID;
use quorate_proto::time::BootTime;

use crate::observer::audit::describe;
use crate::observer::context::{Context, SharedState};
use crate::observer::event::AdminRequest;

/// The setting is proposed again after this time, because its proposer may have lost the leadership.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The store of each connected node.
fn reported(state: &SharedState) -> impl Iterator<Item = (NodeId, ObjectStoreId)> + '_ {
    state.directory().nodes().keys().filter_map(|node| {
        let view = state.view.node(*node).filter(|view| view.session.is_some())?;
        Some((*node, view.object_store))
    })
}

/// The ID that most nodes report, and their number.
fn most_common(state: &SharedState) -> Option<(u64, usize)> {
    let mut counts = BTreeMap::<u64, usize>::new();
    for (_, store) in reported(state) {
        if let ObjectStoreId::Known(id) = store {
            *counts.entry(id).or_default() += 1;
        }
    }
    counts.into_iter().max_by_key(|(_, count)| *count)
}

/// The nodes that cannot use the cluster's store, each as a sentence. A node that has not reached its store yet is not
/// among them, because an outage must not look like a wrong configuration.
pub fn misconfigured_nodes(state: &SharedState) -> Vec<String> {
    let recorded = state.directory().settings().number(OBJECT_STORE_ID);
    let expected = recorded.or_else(|| most_common(state).map(|(id, _)| id));
    let describe = |(node, store)| {
        let name = state.directory().node_name(node);
        match store {
            ObjectStoreId::NotConfigured => Some(format!("{name} has no valid `object_store_url`")),
            ObjectStoreId::Known(id) if Some(id) != expected => {
                Some(format!("{name} has another object store than the cluster (its `{OBJECT_STORE_ID}` is {id})"))
            }
            _ => None,
        }
    };
    reported(state).filter_map(describe).collect()
}

/// Refuses to begin tiering while a node could not take part.
pub fn ensure_shared(state: &SharedState, subject: &str) -> Result<(), Refusal> {
    let Some(what) = misconfigured_nodes(state).into_iter().next() else { return Ok(()) };
    let action = "give every data node the same `object_store_url`, or use `quorate dev --object-store URL`";
    Err(Refusal::new(Reason::RefusedUnsafe, what, subject, action))
}

/// Records the cluster's store when it is first needed.
#[derive(Debug, Default)]
pub struct StoreRecorder {
    next_attempt: BootTime,
}

impl StoreRecorder {
    /// Proposes the setting if it is due. Leader only.
    pub fn on_round(&mut self, ctx: &mut Context<'_>) {
        if ctx.now < self.next_attempt || ctx.directory().settings().text(OBJECT_STORE_ID).is_some() {
            return;
        }
        let majority = most_common(ctx).filter(|(_, count)| count * 2 > ctx.directory().nodes().len());
        let Some((id, _)) = majority.filter(|_| is_needed(ctx)) else { return };
        let key = OBJECT_STORE_ID.to_owned();
        let value = Some(id.to_string());
        let record = describe(&AdminRequest::SetConfig { key: key.clone(), value: value.clone() });
        self.next_attempt = ctx.now + RETRY_DELAY;
        ctx.propose_audited(CommandKind::SetConfig { key, value }, record);
    }
}

/// A topic that is no longer tiered may still have objects, which its leader then reports.
fn is_needed(state: &SharedState) -> bool {
    let views = state.directory().nodes().keys().filter_map(|node| state.view.node(*node));
    state.directory().topics().any(|topic| topic.retention.tiered || topic.recovered_from.is_some())
        || views.flat_map(|view| view.reports.values()).any(|latest| latest.report.tiering.is_some())
}
