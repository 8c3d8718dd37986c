//! Snapshots of one partition: built for followers that are too far behind, and installed when they arrive.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_consensus::replica::SnapshotImage;
use quorate_proto::ids::{LogIndex, RaftGroupId, ReplicaId, Term};
use quorate_proto::time::BootTime;

use crate::node::apply::checkpoints::Checkpoints;
use crate::node::config::StateMachineImage;
use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::local::LocalReplica;
use crate::node::stored::restore_state_machine;

/// The snapshots that storage is working on.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    installing: bool,
    /// The followers for which a snapshot is being built.
    building: BTreeSet<ReplicaId>,
}

impl Snapshots {
    /// A follower needs a snapshot. raft-rs ignores one whose membership lacks the receiver. So for a follower that
    /// joined after the last checkpoint, a new checkpoint is taken first, and Raft asks again.
    pub(crate) fn build(
        &mut self,
        to: ReplicaId,
        checkpoints: &mut Checkpoints,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let durable = checkpoints.durable();
        let conf = local.raft().membership_at(durable);
        // A new partition has no checkpoint at all.
        let is_member = durable > LogIndex::ZERO
            && [&conf.voters, &conf.learners, &conf.voters_outgoing].iter().any(|ids| ids.contains(&to.get()));
        if is_member {
            self.building.insert(to);
            ctx.out.push(NodeEffect::BuildSnapshot { group: local.group(), to });
        } else {
            checkpoints.request();
            local.step(|raft, out| raft.on_snapshot_built(ctx.now, to, None, out));
        }
    }

    pub(crate) fn on_built(
        &mut self,
        to: ReplicaId,
        mut image: SnapshotImage,
        local: &mut LocalReplica,
        now: BootTime,
    ) {
        if self.building.remove(&to) {
            image.conf_state = local.raft().membership_at(image.index);
            local.step(|raft, out| raft.on_snapshot_built(now, to, Some(image), out));
        }
    }

    /// Sending a snapshot has ended, or building it has failed.
    pub(crate) fn on_sent(&mut self, to: ReplicaId, ok: bool, local: &mut LocalReplica, now: BootTime) {
        if self.building.remove(&to) {
            local.step(|raft, out| raft.on_snapshot_built(now, to, None, out));
        } else {
            local.step(|raft, out| raft.on_snapshot_sent(now, to, ok, out));
        }
    }

    pub(crate) fn is_installing(&self) -> bool {
        self.installing
    }

    /// Asks storage to replace the group's files with a received snapshot.
    pub(crate) fn install(
        &mut self,
        group: RaftGroupId,
        index: LogIndex,
        term: Term,
        data: Bytes,
        ctx: &mut Context<'_>,
    ) {
        self.installing = true;
        ctx.out.push(NodeEffect::InstallSnapshot { group, index, term, data });
    }

    /// Storage has replaced the files: replaces the state machine, and restarts the log at `index`.
    pub(crate) fn on_installed(
        &mut self,
        index: LogIndex,
        image: StateMachineImage,
        puts: Vec<(&'static str, Bytes)>,
        checkpoints: &mut Checkpoints,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        if !std::mem::take(&mut self.installing) {
            return;
        }
        match restore_state_machine(local.assignment(), image, ctx.config.seed) {
            Ok(state) if state.applied().0 == index => *local.state_machine_mut() = state,
            Ok(state) => {
                return local.fail(format!("the snapshot at {index} holds a state machine at {}", state.applied().0));
            }
            Err(quarantine) => return local.fail(quarantine.reason),
        }
        local.on_log_time_advanced(ctx.now);
        checkpoints.on_snapshot_installed(index, ctx.now);
        local.step(|raft, out| raft.on_restored(ctx.now, index, puts, out));
        local.update_view(ctx);
    }
}
