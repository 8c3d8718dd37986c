//! A partition's requests to the key index, which holds the idempotency keys that do not fit into memory.

use std::sync::Arc;

use quorate_proto::ids::RaftGroupId;

use crate::node::context::Context;
use crate::node::effect::{KeyLookupId, NodeEffect};
use crate::node::local::LocalReplica;
use crate::partition::{KeyBlock, KeyLocation};

/// Numbers the lookups, and keeps at most one spill in flight.
#[derive(Debug)]
pub(crate) struct KeyIndexClient {
    last_lookup: KeyLookupId,
    spilling: bool,
}

impl KeyIndexClient {
    /// `first_id` must be above the ID of every lookup by an earlier replica of the group on this node.
    pub(crate) fn new(first_id: u64) -> Self {
        Self { last_lookup: KeyLookupId(first_id), spilling: false }
    }

    /// Requests the keys at `locations`. Returns the ID that the answer will carry.
    pub(crate) fn look_up(
        &mut self,
        group: RaftGroupId,
        locations: Vec<KeyLocation>,
        ctx: &mut Context<'_>,
    ) -> KeyLookupId {
        self.last_lookup.0 += 1;
        ctx.out.push(NodeEffect::FindKeys { group, lookup: self.last_lookup, locations });
        self.last_lookup
    }

    pub(crate) fn is_spilling(&self) -> bool {
        self.spilling
    }

    /// Hands the oldest keys to the index if more than `max` are in memory.
    pub(crate) fn spill(&mut self, max: usize, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        if self.spilling || local.failure().is_some() {
            return;
        }
        if let Some(table) = local.state_machine_mut().keys_to_spill(max) {
            self.spilling = true;
            ctx.out.push(NodeEffect::IndexKeys { group: local.group(), table });
        }
    }

    pub(crate) fn on_spilled(&mut self, block: Arc<KeyBlock>, local: &mut LocalReplica) {
        self.spilling = false;
        // The block is ignored if its keys have left the window, or if a snapshot has replaced the state machine.
        local.state_machine_mut().on_keys_indexed(block);
    }
}
