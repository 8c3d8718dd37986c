//! Read-only questions that combine several parts of a partition: scheduling, usage, reports and metrics.

use std::time::Duration;

use quorate_proto::control::ReplicaReport;
use quorate_proto::time::BootTime;

use super::PartitionReplica;
use crate::node::config::NodeLimits;
use crate::node::limits::load::Usage;
use crate::node::membership::change_report;
use crate::node::status::PartitionStatus;

impl PartitionReplica {
    pub(super) fn has_pending_writes(&self) -> bool {
        !self.publisher.is_empty() || !self.resolver.is_empty() || !self.offsets.is_empty()
    }

    /// Whether a handoff is in progress, on either side.
    pub(super) fn is_in_handoff(&self) -> bool {
        self.outgoing.is_active() || !self.incoming.is_empty() || self.publisher.has_forwarded_answers()
    }

    fn is_busy(&self) -> bool {
        self.local.assignment().change.is_some() || self.is_in_handoff() || self.has_pending_writes()
    }

    /// Whether this replica leads and only needs to send heartbeats.
    pub(super) fn is_idle_leader(&self) -> bool {
        self.local.is_leader()
            && !self.is_busy()
            && !self.publisher.needs_ticks()
            && !self.local.state_machine().expiry_paused()
            && !self.local.is_newly_elected()
    }

    /// When the partition needs its next tick.
    pub(crate) fn next_deadline(&self, now: BootTime) -> BootTime {
        let deadline = self.local.raft().next_deadline(now);
        if self.is_busy() {
            deadline.min(self.local.raft().next_tick())
        } else {
            deadline
        }
    }

    /// Whether the partition has work at the end of the event-loop iteration.
    pub(crate) fn needs_flush(&self, checkpoint_threshold: u64, limits: &NodeLimits, now: BootTime) -> bool {
        self.publisher.has_queued()
            || !self.resolver.is_empty()
            || !self.offsets.is_empty()
            || self.checkpoints.is_due(now, checkpoint_threshold, limits.checkpoint_interval)
            || self.local.lease_due(now).is_some()
    }

    /// Whether more than `max` keys are in memory and no spill to the key index is in flight.
    pub(crate) fn needs_key_spill(&self, max: usize) -> bool {
        self.local.state_machine().keys_in_memory() > max && !self.key_index.is_spilling()
    }

    /// How long the oldest entry with publishes has waited for its commit (S4).
    pub(crate) fn commit_wait(&self, now: BootTime) -> Duration {
        self.publisher.oldest_proposed().map_or(Duration::ZERO, |proposed| now.since(proposed))
    }

    /// How long publishes have been held back for a handoff (H2).
    pub(crate) fn handoff_elapsed(&self, now: BootTime) -> Duration {
        self.outgoing.elapsed(now)
    }

    /// Bytes of publishes applied since the replica was opened.
    pub(crate) fn completed_bytes(&self) -> u64 {
        self.publisher.completed_bytes()
    }

    pub(crate) fn usage(&self) -> Usage {
        let state = self.local.state_machine();
        Usage {
            pending_bytes: self.publisher.pending_bytes() + self.outgoing.held_bytes(),
            unflushed_bytes: self.publisher.unflushed_bytes(),
            uncheckpointed_bytes: self.checkpoints.tail_bytes(),
            retained_log_bytes: self.checkpoints.retained_bytes(),
            cached_log_bytes: self.local.raft().cached_bytes(),
            keys: state.key_count() as u64,
            keys_in_memory: state.keys_in_memory(),
            guaranteed_keys: state.key_count().min(state.keys_min()) as u64,
        }
    }

    /// The report for the observers.
    pub(crate) fn report(&self, now: BootTime) -> ReplicaReport {
        let state = self.local.state_machine();
        ReplicaReport {
            high_watermark: state.high_watermark(),
            digest: state.digest().to_bytes(),
            config_version: self.local.assignment().config_version,
            change: change_report(&self.local, now),
            low_watermark: state.low_watermark(),
            gap_offsets: state.gap_offsets(),
            stored_bytes: self.checkpoints.stored_bytes(),
            oldest_record_time: self.trimmer.oldest_record(),
            tiering: self.tiering.status(&self.local),
            keys: state.key_horizon(self.local.log_time(now)),
            overload: self.publisher.overload_level(),
            stall: self.publisher.stalls().newest(),
            shedding: self.publisher.stalls().is_shedding(),
            expiry_paused: state.expiry_paused(),
            ..self.local.raft().report(now)
        }
    }

    /// The state for metrics.
    pub(crate) fn status(&self, now: BootTime) -> PartitionStatus {
        let (state, raft) = (self.local.state_machine(), self.local.raft());
        PartitionStatus {
            keys: state.key_count(),
            keys_in_memory: state.keys_in_memory(),
            log_time: self.local.log_time(now),
            key_age: state.key_age(self.local.log_time(now)),
            assignment: self.local.assignment().clone(),
            report: self.report(now),
            serve_until: raft.serve_until(),
            contact_age: raft.quorum_contact(now).map(|contact| now.since(contact)),
            pending_bytes: self.publisher.pending_bytes(),
            pending_requests: self.publisher.pending_requests(),
            uncheckpointed_bytes: self.checkpoints.tail_bytes(),
            checkpoint: self.checkpoints.durable(),
        }
    }
}
