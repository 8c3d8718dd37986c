//! Decides, when a publish arrives, whether it is appended, answered as a duplicate, or refused.

use std::collections::BTreeSet;

use quorate_consensus::rule::Rule;
use quorate_proto::batch::{BatchHeader, BatchView, Priority};
use quorate_proto::hash::KeyHash;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1::Receipt;

use crate::node::context::Context;
use crate::node::event::Publish;
use crate::node::limits::fair_share::{partition_limit, priority_limit};
use crate::node::local::LocalReplica;
use crate::node::publish::overload::LoadShedder;
use crate::node::publish::pipeline::Pipeline;
use crate::node::refuse;
use crate::partition::Admission;

/// A publish that is not refused.
pub(super) enum Accepted {
    New(BatchHeader),
    /// The batch was applied before and gets its original receipt again (I3).
    Duplicate(BatchHeader, Receipt),
}

/// The admission checks of one partition.
#[derive(Debug, Default)]
pub(super) struct AdmissionControl {
    /// Empty in production. The mutant of W3 remembers keys at admission instead of at apply. If a batch is then lost
    /// with its leader, every retry is wrongly answered as a duplicate.
    mutant_keys: BTreeSet<KeyHash>,
}

impl AdmissionControl {
    pub(super) fn admit(
        &mut self,
        publish: &Publish,
        pipeline: &Pipeline,
        shedder: &LoadShedder,
        local: &LocalReplica,
        ctx: &Context<'_>,
    ) -> Result<Accepted, Refusal> {
        let assignment = local.assignment();
        local.check_serving(ctx)?;
        if publish.deadline != BootTime::ZERO && publish.deadline <= ctx.now {
            return Err(refuse::deadline_exceeded(assignment));
        }
        let batch = BatchView::parse_verified(publish.batch.clone())
            .map_err(|error| refuse::bad_batch(assignment, error.to_string()))?;
        let header = *batch.header();
        if !Rule::KeysAtApply.is_enforced() && batch.descriptors().all(|record| self.mutant_keys.contains(&record.key))
        {
            let (base_offset, count) = (local.state_machine().high_watermark().get(), header.count);
            let receipt =
                Receipt { base_offset, count, duplicate_batch: true, offsets_known: true, ..Receipt::default() };
            return Ok(Accepted::Duplicate(header, receipt));
        }
        match local.state_machine().admit_as(&header, &publish.principal, pipeline.in_flight()) {
            Admission::Duplicate(receipt) => return Ok(Accepted::Duplicate(header, receipt)),
            Admission::Refuse(refusal) => return Err(refusal),
            Admission::Append => {}
        }
        if shedder.level().refuses(header.priority) {
            return Err(refuse::degraded(assignment, shedder.level(), shedder.lag(), pipeline.busy_delay()));
        }
        local.check_disk_space(ctx)?;
        check_queues(publish.batch.len() as u64, header.priority, pipeline, local, ctx)?;
        if !Rule::KeysAtApply.is_enforced() {
            self.mutant_keys.extend(batch.descriptors().map(|record| record.key).filter(|key| !key.is_none()));
        }
        Ok(Accepted::New(header))
    }
}

/// Backpressure: every queue is bounded. A batch that does not fit is refused with a retry delay, never buffered.
fn check_queues(
    size: u64,
    priority: Priority,
    pipeline: &Pipeline,
    local: &LocalReplica,
    ctx: &Context<'_>,
) -> Result<(), Refusal> {
    let limits = &ctx.config.limits;
    let own_limit = |limit| priority_limit(limit, priority);
    let node_limit = |limit, own: u64| priority_limit(partition_limit(limit, own + size, ctx.partitions), priority);
    let (pending, backlog) = (pipeline.bytes(), local.storage_backlog());
    let (node_pending, node_backlog) = (ctx.node_usage.pending_bytes, ctx.node_storage_backlog);
    let queues = [
        (
            "the partition's publish queue is full",
            pending,
            own_limit(limits.partition_pending_bytes),
            pipeline.busy_delay(),
        ),
        (
            "the node's publish queue is full",
            node_pending,
            node_limit(limits.node_pending_bytes, pending),
            ctx.node_drain_rate.time_for(node_pending),
        ),
        // Storage writes what is applied here, so the same rate estimates how fast it catches up.
        (
            "the partition's storage is behind",
            backlog,
            own_limit(limits.storage_backlog_bytes),
            pipeline.time_for(backlog),
        ),
        (
            "the node's storage is behind",
            node_backlog,
            node_limit(limits.node_storage_backlog_bytes, backlog),
            ctx.node_drain_rate.time_for(node_backlog),
        ),
    ];
    for (what, used, limit, delay) in queues {
        // An empty queue accepts a batch of any legal size.
        if used > 0 && used + size > limit {
            return Err(refuse::busy(local.assignment(), what, used, limit, delay));
        }
    }
    let max_requests = own_limit(limits.partition_pending_requests as u64).max(1) as usize;
    if pipeline.requests() >= max_requests {
        let what = "pending publishes in this partition";
        return Err(refuse::busy_count(local.assignment(), what, max_requests, pipeline.busy_delay()));
    }
    Ok(())
}
