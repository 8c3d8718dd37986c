//! [`PartitionReplica`]: routes the events of one partition to its parts.
//!
//! This file has the events. `execute` routes the effects of the Raft replica, `queries` collects reports and metrics
//! from the parts, and `quiescence` is the part that lets an idle partition skip most of this.

mod execute;
mod queries;
pub(crate) mod quiescence;

use std::sync::Arc;

use bytes::Bytes;
use quorate_consensus::envelope::Envelope;
use quorate_consensus::replica::{Quarantine, SnapshotImage};
use quorate_proto::control::{Assignment, Permit};
use quorate_proto::ids::{LogIndex, NodeId, PersistId, ReplicaId, Ticket};
use quorate_proto::tiering::JobId;
use quorate_proto::time::BootTime;

use crate::node::apply::checkpoints::Checkpoints;
use crate::node::apply::key_index::KeyIndexClient;
use crate::node::apply::queue::ApplyQueue;
use crate::node::apply::snapshots::Snapshots;
use crate::node::config::{NodeConfig, StateMachineImage};
use crate::node::context::Context;
use crate::node::effect::{KeyLookupId, NodeEffect};
use crate::node::event::{Publish, Resolve};
use crate::node::handoff::incoming::{self, IncomingHandoff};
use crate::node::handoff::outgoing::OutgoingHandoff;
use crate::node::limits::wal_window::Allowance;
use crate::node::local::{InitialState, LocalReplica, OpenOptions};
use crate::node::membership::MembershipReconciler;
use crate::node::offsets::writer::OffsetsWriter;
use crate::node::offsets::OffsetsRequest;
use crate::node::publish::publisher::Publisher;
use crate::node::publish::resolves::Resolver;
use crate::node::read::{Query, Reader};
use crate::node::retention::clock_jumps::ClockJumpRecorder;
use crate::node::retention::key_window::KeyWindowResizer;
use crate::node::retention::segments::{LogTrimmer, SegmentSurvey};
use crate::node::tiering::{Finding, JobResult, Tiering};
use crate::partition::{KeyBlock, KeyIndexResults};
use quiescence::WakeState;

/// A replica that takes part in its partition. Every call that takes a [`Context`] must be followed by
/// [`Self::finish_event`].
#[derive(Debug)]
pub(crate) struct PartitionReplica {
    local: LocalReplica,
    publisher: Publisher,
    resolver: Resolver,
    offsets: OffsetsWriter,
    reader: Reader,
    apply_queue: ApplyQueue,
    key_index: KeyIndexClient,
    checkpoints: Checkpoints,
    snapshots: Snapshots,
    trimmer: LogTrimmer,
    tiering: Tiering,
    key_window: KeyWindowResizer,
    clock_jumps: ClockJumpRecorder,
    outgoing: OutgoingHandoff,
    incoming: IncomingHandoff,
    membership: MembershipReconciler,
    wake_state: WakeState,
}

impl PartitionReplica {
    pub(crate) fn open(
        assignment: Assignment,
        state: InitialState,
        options: OpenOptions,
        config: &NodeConfig,
        now: BootTime,
    ) -> Result<Self, Quarantine> {
        Ok(Self {
            checkpoints: Checkpoints::new(state.log.applied, now),
            local: LocalReplica::open(assignment, state, options, config, now)?,
            publisher: Publisher::default(),
            resolver: Resolver::default(),
            offsets: OffsetsWriter::default(),
            reader: Reader::default(),
            apply_queue: ApplyQueue::default(),
            key_index: KeyIndexClient::new(options.first_write.get()),
            snapshots: Snapshots::default(),
            trimmer: LogTrimmer::default(),
            tiering: Tiering::default(),
            key_window: KeyWindowResizer::default(),
            clock_jumps: ClockJumpRecorder::default(),
            outgoing: OutgoingHandoff::default(),
            incoming: IncomingHandoff::default(),
            membership: MembershipReconciler::default(),
            wake_state: WakeState::default(),
        })
    }

    pub(crate) fn local(&self) -> &LocalReplica {
        &self.local
    }

    /// For events that concern no other part.
    pub(crate) fn local_mut(&mut self) -> &mut LocalReplica {
        &mut self.local
    }

    pub(crate) fn wake_state(&mut self) -> &mut WakeState {
        &mut self.wake_state
    }

    /// Runs everything that follows from the event. Returns the reason if the replica must be quarantined (M3).
    pub(crate) fn finish_event(&mut self, max_keys_in_memory: usize, ctx: &mut Context<'_>) -> Option<String> {
        self.execute_effects(ctx);
        self.advance_handoff(ctx);
        self.announce_remote_log(ctx);
        self.tiering.advance(self.outgoing.is_active(), &mut self.local, ctx);
        self.execute_effects(ctx);
        if self.publisher.take_stalls_changed() {
            self.local.request_report();
        }
        self.key_index.spill(max_keys_in_memory, &mut self.local, ctx);
        let reason = self.local.failure()?.to_owned();
        self.stop("quarantined", ctx);
        Some(reason)
    }

    fn announce_remote_log(&mut self, ctx: &mut Context<'_>) {
        if self.tiering.announce(&mut self.checkpoints, &self.local, ctx) {
            self.trimmer.survey_soon();
        }
    }

    fn advance_handoff(&mut self, ctx: &mut Context<'_>) {
        if !self.is_in_handoff() {
            return;
        }
        let in_flight =
            self.publisher.oldest_proposed().is_some() || self.resolver.has_proposed() || self.offsets.has_proposed();
        if self.outgoing.release_if_ready(in_flight, &mut self.publisher, &mut self.local, ctx.now) {
            self.execute_effects(ctx);
        }
        self.outgoing.forward(&mut self.publisher, &mut self.local, ctx);
        while let Some(publish) = self.incoming.next_publish(self.publisher.forwarded_answers(), &self.local, ctx.now) {
            self.publish(publish, ctx);
        }
        incoming::send_answers(self.publisher.forwarded_answers(), &self.local, ctx);
    }

    /// Steps down and answers all requests, before the node drops this replica.
    pub(crate) fn stop(&mut self, why: &'static str, ctx: &mut Context<'_>) {
        self.local.release_leadership(why, ctx.now);
        self.execute_effects(ctx);
        self.end_leadership(None, ctx);
        self.outgoing.end(&mut self.publisher, &mut self.local, ctx);
    }
}

/// Requests from clients.
impl PartitionReplica {
    pub(crate) fn publish(&mut self, publish: Publish, ctx: &mut Context<'_>) {
        if let Some(publish) = self.outgoing.intercept(publish, &mut self.publisher, &mut self.local, ctx) {
            self.publisher.publish(publish, &mut self.local, ctx);
        }
    }

    pub(crate) fn resolve(&mut self, request: Resolve, ctx: &mut Context<'_>) {
        let ticket = request.ticket;
        if let Some(key) = self.resolver.resolve(request, &self.local, ctx) {
            self.read(ticket, Query::Key(key), ctx);
        }
    }

    pub(crate) fn on_offsets(&mut self, request: OffsetsRequest, ctx: &mut Context<'_>) {
        let ticket = request.ticket;
        if let Some(query) = self.offsets.on_request(request, &self.local, ctx) {
            self.read(ticket, Query::Offsets(query), ctx);
        }
    }

    pub(crate) fn read(&mut self, ticket: Ticket, query: Query, ctx: &mut Context<'_>) {
        self.reader.read(ticket, query, &mut self.key_index, &mut self.local, ctx);
    }
}

/// Events from the node.
impl PartitionReplica {
    pub(crate) fn tick(&mut self, ctx: &mut Context<'_>) {
        let (local, handing_off) = (&mut self.local, self.outgoing.is_active());
        local.update_last_heard(ctx.last_heard);
        local.step(|raft, out| raft.tick(ctx.now, out));
        self.membership.reconcile(local, ctx.now);
        local.sync_clock(ctx);
        self.clock_jumps.on_tick(!self.publisher.is_empty(), handing_off, local, ctx);
        self.key_window.on_tick(handing_off, local, ctx);
        self.offsets.propose(handing_off, local, ctx);
        if !self.snapshots.is_installing() {
            self.trimmer.survey_if_due(local, ctx);
        }
        self.publisher.on_tick(local, ctx);
        self.outgoing.on_tick(&mut self.publisher, local, ctx);
        local.report_idle_election(ctx);
        if self.is_idle_leader() {
            self.wake_state.quiesce(ctx.now);
        }
    }

    /// Handles a tick without waking the partition. Returns false if it needs [`Self::tick`].
    pub(crate) fn tick_quiescent(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) -> bool {
        self.wake_state.tick(&mut self.local, now, out)
    }

    /// Ends an event-loop iteration: proposes what has queued up, and starts a checkpoint if one is due. Returns true
    /// if the partition must join the queue for the WAL window.
    pub(crate) fn flush(&mut self, allowance: Allowance, checkpoint_threshold: u64, ctx: &mut Context<'_>) -> bool {
        let handing_off = self.outgoing.is_active();
        let must_queue = self.publisher.propose(allowance, handing_off, &mut self.local, ctx);
        self.resolver.propose(handing_off, &mut self.local, ctx);
        self.offsets.flush(handing_off, &mut self.local, ctx);
        if !self.snapshots.is_installing() {
            self.checkpoints.start_if_due(checkpoint_threshold, &self.local, ctx);
        }
        if ctx.shutting_down {
            self.release_for_shutdown(false, ctx.now);
        }
        must_queue
    }

    /// The partition was first in the queue for the WAL window. Returns true if it must join the queue again.
    pub(crate) fn on_wal_window_free(&mut self, allowance: Allowance, ctx: &mut Context<'_>) -> bool {
        self.publisher.on_dequeued();
        self.publisher.propose(allowance, self.outgoing.is_active(), &mut self.local, ctx)
    }

    /// The node has too many idempotency keys.
    pub(crate) fn request_key_window_shrink(&mut self, length: u32, ctx: &mut Context<'_>) {
        self.key_window.request_shrink(length, self.outgoing.is_active(), &mut self.local, ctx);
    }

    pub(crate) fn on_shutdown(&mut self, ctx: &mut Context<'_>) {
        self.publisher.on_shutdown(&mut self.local, ctx);
        self.resolver.on_shutdown(&self.local, ctx);
        self.offsets.on_shutdown(&self.local, ctx);
    }

    /// Steps down once all writes are answered, or at once if the wait for that has `timed_out`.
    pub(crate) fn release_for_shutdown(&mut self, timed_out: bool, now: BootTime) {
        if self.local.is_leader() && (timed_out || !self.has_pending_writes()) {
            self.local.release_leadership("shutdown", now);
        }
    }
}

/// Events from peers and observers.
impl PartitionReplica {
    pub(crate) fn receive(&mut self, mut envelope: Envelope, ctx: &mut Context<'_>) {
        let (from, to, shrink_to) = (envelope.from, envelope.to, envelope.shrink_keys_to);
        let forwarded = envelope.forwarded.take();
        if !self.local.receive(envelope, self.apply_queue.bytes(), ctx) {
            return;
        }
        if let Some(length) = shrink_to {
            self.key_window.shrink(length, self.outgoing.is_active(), &mut self.local, ctx);
        }
        if let Some(forwarded) = forwarded.filter(|_| to == self.local.id()) {
            self.outgoing.on_answers(forwarded.responses, &mut self.publisher, &mut self.local, ctx);
            self.incoming.receive(from, forwarded.publishes, self.publisher.forwarded_answers(), &self.local, ctx);
        }
    }

    pub(crate) fn on_peer_lost(&mut self, node: NodeId, ctx: &mut Context<'_>) {
        self.local.on_peer_lost(node, ctx.now);
        self.outgoing.on_peer_lost(node, &mut self.publisher, &mut self.local, ctx);
    }

    pub(crate) fn on_permit(&mut self, permit: Permit, ctx: &mut Context<'_>) {
        if permit.candidate == self.local.id() && permit.candidate_incarnation == ctx.config.hello.incarnation {
            self.local.election_timings().on_permit(permit.epoch, permit.handoff.is_some(), ctx.now);
        }
        self.outgoing.on_permit(&permit, &mut self.local, ctx);
        self.local.step(|raft, out| raft.on_permit(ctx.now, permit, out));
    }

    pub(crate) fn on_assignment(&mut self, assignment: Assignment, ctx: &mut Context<'_>) {
        let old = self.local.assignment();
        if assignment == *old {
            return;
        }
        if (assignment.retention, assignment.deleted) != (old.retention, old.deleted) {
            self.trimmer.survey_soon();
        }
        self.local.reassign(assignment, ctx);
        self.membership.reconcile(&mut self.local, ctx.now);
    }
}

/// Events from the WAL, storage and the key index.
impl PartitionReplica {
    pub(crate) fn on_persisted(&mut self, id: PersistId, now: BootTime) {
        self.publisher.on_flushed(self.local.on_persisted(id, now));
    }

    /// The WAL has failed (B3). The replica stops for good, so all requests are answered now.
    pub(crate) fn on_wal_poisoned(&mut self, ctx: &mut Context<'_>) {
        self.local.step(|raft, out| raft.on_wal_failed(ctx.now, out));
        self.execute_effects(ctx);
        self.end_leadership(None, ctx);
        self.local.request_report();
    }

    pub(crate) fn on_checkpointed(&mut self, index: LogIndex, puts: Vec<(&'static str, Bytes)>, ctx: &Context<'_>) {
        self.checkpoints.on_checkpointed(index, puts, &mut self.local, ctx);
    }

    pub(crate) fn on_compaction_wanted(&mut self, ctx: &Context<'_>) {
        self.checkpoints.compact_fully(&mut self.local, ctx);
    }

    pub(crate) fn on_snapshot_built(&mut self, to: ReplicaId, image: SnapshotImage, now: BootTime) {
        self.snapshots.on_built(to, image, &mut self.local, now);
    }

    pub(crate) fn on_snapshot_sent(&mut self, to: ReplicaId, ok: bool, now: BootTime) {
        self.snapshots.on_sent(to, ok, &mut self.local, now);
    }

    pub(crate) fn on_snapshot_installed(
        &mut self,
        index: LogIndex,
        image: StateMachineImage,
        puts: Vec<(&'static str, Bytes)>,
        ctx: &mut Context<'_>,
    ) {
        self.snapshots.on_installed(index, image, puts, &mut self.checkpoints, &mut self.local, ctx);
    }

    pub(crate) fn on_survey(&mut self, survey: SegmentSurvey, ctx: &mut Context<'_>) {
        self.checkpoints.on_segments_measured(survey.bytes);
        self.tiering.on_survey(&survey, self.outgoing.is_active(), &mut self.local, ctx);
        let is_rewinding = self.local.assignment().retention.until_consumed && self.offsets.is_rewinding();
        self.trimmer.on_survey(survey, self.outgoing.is_active() || is_rewinding, &mut self.local, ctx);
    }

    pub(crate) fn on_objects_examined(&mut self, finding: Finding, ctx: &Context<'_>) {
        if !self.outgoing.is_active() {
            self.tiering.on_finding(finding, &mut self.local, ctx);
        }
    }

    pub(crate) fn on_tiering_job_finished(&mut self, id: JobId, result: JobResult, ctx: &Context<'_>) {
        self.tiering.on_job_finished(id, result, ctx);
    }

    pub(crate) fn on_keys_indexed(&mut self, block: Arc<KeyBlock>) {
        self.key_index.on_spilled(block, &mut self.local);
    }

    pub(crate) fn on_keys_found(&mut self, lookup: KeyLookupId, found: KeyIndexResults, ctx: &mut Context<'_>) {
        if self.apply_queue.awaits(lookup) {
            self.apply_queue.on_keys_found(found);
            self.apply_committed(ctx);
        } else {
            self.reader.on_keys_found(lookup, found, &mut self.key_index, &self.local, ctx);
        }
    }
}
