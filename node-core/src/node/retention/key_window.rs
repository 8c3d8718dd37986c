//! Sets the size of a partition's key window (protocol I7). All replicas must forget the same keys, so every change is
//! a `config` entry in the log.

use quorate_consensus::envelope::TrafficClass;
use quorate_proto::entry::EntryBuilder;
use quorate_proto::ids::Term;

use crate::node::context::Context;
use crate::node::limits::key_capacity::KeyWindowSize;
use crate::node::local::LocalReplica;

pub(crate) fn key_window_size(local: &LocalReplica) -> KeyWindowSize {
    let keys = local.state_machine().key_count() as u64;
    // Nothing is appended to a deleted topic, so its window cannot shrink.
    KeyWindowSize { keys, min: if local.assignment().deleted { keys } else { configured_min(local).into() } }
}

fn configured_min(local: &LocalReplica) -> u32 {
    local.assignment().retention.key_window_limits().min
}

/// Proposes the `config` entries of one partition.
#[derive(Debug, Default)]
pub(crate) struct KeyWindowResizer {
    /// The newest minimum that this replica proposed.
    proposed: Option<(Term, u32)>,
}

impl KeyWindowResizer {
    /// Proposes the topic's configured minimum if the log has a different one.
    pub(crate) fn on_tick(&mut self, handing_off: bool, local: &mut LocalReplica, ctx: &Context<'_>) {
        let min = configured_min(local);
        let is_proposed = local.leader_term().is_some_and(|term| self.proposed == Some((term, min)));
        if local.state_machine().keys_min() != min as usize && !is_proposed && !handing_off {
            self.propose(None, local, ctx);
        }
    }

    /// This node has too many keys: shrinks the window to `length`, or asks the leader to.
    pub(crate) fn request_shrink(
        &mut self,
        length: u32,
        handing_off: bool,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        if local.is_leader() {
            self.shrink(length, handing_off, local, ctx);
        } else if let Some(leader) = local.raft().leader() {
            local.send_payload(leader, TrafficClass::Control, ctx, |envelope| envelope.shrink_keys_to = Some(length));
        }
    }

    /// Proposes to shrink the window, unless it is short enough: a lagging follower may repeat an old request.
    pub(crate) fn shrink(&mut self, length: u32, handing_off: bool, local: &mut LocalReplica, ctx: &Context<'_>) {
        let window = key_window_size(local);
        if window.keys > window.limit_for(length) && !handing_off {
            self.propose(Some(length), local, ctx);
        }
    }

    fn propose(&mut self, shrink_to: Option<u32>, local: &mut LocalReplica, ctx: &Context<'_>) {
        let Some(term) = local.serving_term(ctx.now) else { return };
        let min = configured_min(local);
        if local.propose(EntryBuilder::config(min, shrink_to, local.next_entry_time(ctx)), ctx.now).is_some() {
            self.proposed = Some((term, min));
        }
    }
}
