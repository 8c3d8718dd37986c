//! Routes the effects of the Raft replica to the parts of its partition and to the shell.

use quorate_consensus::effect::{Note, ReplicaEffect};
use quorate_proto::control::{Role, SessionUp};
use quorate_proto::ids::{NodeId, ReplicaId, Term};

use super::PartitionReplica;
use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::refuse;

impl PartitionReplica {
    /// Executes the queued effects in order, and then those that they cause.
    pub(super) fn execute_effects(&mut self, ctx: &mut Context<'_>) {
        while let Some(mut effects) = self.local.take_effects() {
            for effect in effects.drain(..) {
                self.execute(effect, ctx);
            }
            self.local.recycle_effects(effects);
        }
    }

    fn execute(&mut self, effect: ReplicaEffect, ctx: &mut Context<'_>) {
        let (group, local) = (self.local.group(), &mut self.local);
        match effect {
            ReplicaEffect::Persist(write) => local.persist(write, ctx),
            ReplicaEffect::Send { class, envelope } => local.send(class, envelope, ctx),
            ReplicaEffect::Apply(entries) => {
                self.apply_queue.push(entries);
                self.apply_committed(ctx);
            }
            ReplicaEffect::Restore { index, term, data } => {
                self.apply_queue.clear();
                self.snapshots.install(group, index, term, data, ctx);
            }
            ReplicaEffect::Fetch { from, to, max_bytes } => {
                ctx.out.push(NodeEffect::FetchEntries { group, from, to, max_bytes });
            }
            ReplicaEffect::BuildSnapshot { to } => self.snapshots.build(to, &mut self.checkpoints, local, ctx),
            ReplicaEffect::ReadReady { read, index } => {
                self.reader.on_confirmed(read, index, &mut self.key_index, local, ctx);
            }
            ReplicaEffect::ReadFailed { read } => self.reader.on_lost(read, local, ctx),
            ReplicaEffect::RoleChanged { role, term, leader } => self.on_role_changed(role, term, leader, ctx),
            ReplicaEffect::ServeUntil(until) => ctx.out.push(NodeEffect::ServeUntil { group, until }),
            ReplicaEffect::Released { term, for_fence } => local.on_released(term, for_fence, ctx),
            ReplicaEffect::RequestPermit => {
                ctx.send_to_observers(SessionUp::RequestPermit { group, replica: local.id() })
            }
            ReplicaEffect::ReportNow => local.request_report(),
            ReplicaEffect::Quarantine(reason) => local.fail(reason),
            ReplicaEffect::Note(note) => {
                if let Note::Elected(_) = note {
                    ctx.counters.elected += 1;
                }
                ctx.note(group, note);
            }
        }
    }

    /// Applies what the queue can, and answers the requests that waited for it. The records and the new view go out
    /// before the answers, so an acknowledged record is readable.
    pub(super) fn apply_committed(&mut self, ctx: &mut Context<'_>) {
        let local = &mut self.local;
        let Some(mut results) = self.apply_queue.apply(&mut self.checkpoints, &mut self.key_index, local, ctx) else {
            return;
        };
        self.announce_remote_log(ctx);
        let local = &mut self.local;
        if local.low_watermark_moved() {
            // Storage deletes trimmed segments only after a checkpoint.
            self.checkpoints.request();
            self.trimmer.on_trimmed();
        }
        local.update_view(ctx);
        self.publisher.on_applied(&mut results, local, ctx);
        self.resolver.on_applied(&results, local, ctx);
        self.offsets.on_applied(&mut results, local, ctx);
        if let Some(last) = results.last() {
            local.step(|raft, out| raft.on_applied(ctx.now, last.index, out));
        }
        self.reader.answer_ready(&mut self.key_index, local, ctx);
    }

    fn on_role_changed(&mut self, role: Role, term: Term, leader: Option<ReplicaId>, ctx: &mut Context<'_>) {
        let leader_term = (role == Role::Leader).then_some(term);
        if self.local.leader_term() != leader_term {
            let successor = leader.filter(|leader| *leader != self.local.id());
            self.end_leadership(successor.and_then(|leader| self.local.node_of(leader)), ctx);
        }
        if let Some(term) = leader_term {
            self.local.on_leading(term, ctx.now);
        }
        self.local.update_view(ctx);
    }

    /// If the replica was the leader, refuses all pending requests (W4). `leader` is its successor's node, if known.
    pub(super) fn end_leadership(&mut self, leader: Option<NodeId>, ctx: &mut Context<'_>) {
        let Some(term) = self.local.on_step_down() else { return };
        self.publisher.on_step_down(term, leader, &mut self.local, ctx);
        self.reader.refuse_all(&refuse::not_leader(self.local.assignment(), leader), ctx);
        self.resolver.on_step_down(term, leader, &self.local, ctx);
        self.offsets.on_step_down(term, leader, &self.local, ctx);
    }
}
