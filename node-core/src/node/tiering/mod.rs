//! Tiered storage: the leader copies sealed segments to the object store, and the log records it (protocol T1 to T5).
//!
//! ```text
//!  survey ─► upload ─► `append` entry applied ─► manifest ─► delete obsolete objects
//!        └─► local limit exceeded ─► `local start` entry applied ─► checkpoint ─► each replica deletes segments
//! ```
//! A partition runs one job at a time, and starts the next once the previous one's entry is applied. Nothing else waits
//! for a job. `job` is the interface to the shell, and `planner` chooses the jobs.

mod job;
mod planner;

use std::ops::Range;

use quorate_proto::entry::EntryBuilder;
use quorate_proto::ids::{LogIndex, Offset};
use quorate_proto::internal::tiering_entry::Change;
use quorate_proto::tiering::JobId;
use quorate_proto::v1::{OffsetRange, TieringStatus};

pub use job::{Finding, JobFailure, JobResult, Sweep, TieringJob};
use quorate_consensus::rule::Rule;

use crate::node::apply::checkpoints::Checkpoints;
use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::local::LocalReplica;
use crate::node::retention::segments::{trim_point, SegmentSurvey};
use crate::partition::RemoteLog;
use planner::Planner;

/// Where the current job stands.
#[derive(Debug, Default)]
enum Step {
    #[default]
    Idle,
    Running,
    /// Its change has to be proposed.
    Finished(Box<Change>),
    Proposed(LogIndex),
}

/// The state that ends with a leader's term.
#[derive(Debug, Default)]
struct Leadership {
    last_job: JobId,
    step: Step,
    planner: Planner,
}

/// Tiered storage for one replica.
#[derive(Debug, Default)]
pub(crate) struct Tiering {
    leadership: Option<Box<Leadership>>,
    /// The remote log that readers were given last.
    announced: RemoteLog,
    /// The newest survey of the local segments.
    survey: SegmentSurvey,
}

impl Tiering {
    /// Gives readers the remote log if it has changed, and returns whether it has.
    pub(crate) fn announce(
        &mut self,
        checkpoints: &mut Checkpoints,
        local: &LocalReplica,
        ctx: &mut Context<'_>,
    ) -> bool {
        let log = local.state_machine().remote();
        if log.version() == self.announced.version() {
            return false;
        }
        if log.local_start() > self.announced.local_start() {
            // Storage deletes segments only after a checkpoint.
            checkpoints.request();
        }
        self.announced = log.clone();
        ctx.out.push(NodeEffect::RemoteLog { group: local.group(), log: log.clone() });
        true
    }

    /// Storage has measured the segments. A leader proposes to delete the uploaded ones beyond the local limits (T3).
    pub(crate) fn on_survey(
        &mut self,
        survey: &SegmentSurvey,
        handing_off: bool,
        local: &mut LocalReplica,
        ctx: &Context<'_>,
    ) {
        if !local.uses_tiering() {
            return;
        }
        self.survey = survey.clone();
        let (retention, remote) = (local.assignment().retention, local.state_machine().remote());
        let term = local.serving_term(ctx.now);
        let leader = self.leadership.as_ref().filter(|leader| Some(leader.last_job.term) == term);
        if !retention.tiered || handing_off || !leader.is_some_and(|leader| leader.planner.allows_local_trim()) {
            return;
        }
        let mut start = trim_point(retention.local(), survey, local.log_time(ctx.now));
        if Rule::UploadBeforeLocalTrim.is_enforced() {
            start = start.min(remote.end());
        }
        // The replicas have the last copy of a damaged object's records (T8).
        if let Some(damaged) = remote.damaged().ranges().find(|offsets| offsets.end > remote.local_start()) {
            start = start.min(Some(damaged.start));
        }
        if let Some(start) = start.filter(|start| *start > remote.local_start()) {
            // If the proposal is dropped, the next survey repeats it.
            propose(&Change::LocalStart(start.get()), local, ctx);
        }
    }

    /// Records a finding in the log, so that every later leader reports the damage too (T8).
    pub(crate) fn on_finding(&mut self, finding: Finding, local: &mut LocalReplica, ctx: &Context<'_>) {
        if local.serving_term(ctx.now).is_none() || !finding.is_new(local.state_machine().remote()) {
            return;
        }
        let to_wire = |offsets: Range<Offset>| OffsetRange { start: offsets.start.get(), end: offsets.end.get() };
        let change = match finding {
            Finding::Damaged(offsets) => Change::Damaged(to_wire(offsets)),
            Finding::Intact(offsets) => Change::Intact(to_wire(offsets)),
            Finding::BadManifest => {
                return self.leadership.iter_mut().for_each(|leader| leader.planner.rewrite_manifest())
            }
        };
        // If the proposal is dropped, the next read or verification repeats it.
        propose(&change, local, ctx);
    }

    /// The shell has finished a job. The result of an earlier term's job is dropped, and a sweep deletes its object (T2).
    pub(crate) fn on_job_finished(&mut self, id: JobId, result: JobResult, ctx: &Context<'_>) {
        let is_awaited = |leader: &&mut Leadership| leader.last_job == id && matches!(leader.step, Step::Running);
        let Some(leader) = self.leadership.as_deref_mut().filter(is_awaited) else { return };
        match result {
            Ok(change) => {
                leader.planner.on_success(&ctx.config.limits.tiering, ctx.now);
                leader.step = change.map(Box::new).map_or(Step::Idle, Step::Finished);
            }
            Err(failure) => {
                leader.planner.on_failure(failure, &ctx.config.limits.tiering, ctx.now);
                leader.step = Step::Idle;
            }
        }
    }

    /// Proposes a finished job's change, or starts the next job. Only a serving leader does either: it has applied every
    /// entry of earlier terms, so it knows all objects that they committed.
    pub(crate) fn advance(&mut self, handing_off: bool, local: &mut LocalReplica, ctx: &mut Context<'_>) {
        self.leadership.take_if(|leader| Some(leader.last_job.term) != local.leader_term());
        if !local.uses_tiering() || handing_off || ctx.shutting_down {
            return;
        }
        let Some(term) = local.serving_term(ctx.now) else { return };
        let first = || Box::new(Leadership { last_job: JobId { term, sequence: 0 }, ..Leadership::default() });
        let leader = self.leadership.get_or_insert_with(first);
        match &leader.step {
            Step::Running => {}
            Step::Finished(change) => {
                if let Some(index) = propose(change, local, ctx) {
                    leader.step = Step::Proposed(index);
                }
            }
            Step::Proposed(index) if local.state_machine().applied().0 < *index => {}
            Step::Idle | Step::Proposed(_) => {
                let (id, limits) = (JobId { term, sequence: leader.last_job.sequence + 1 }, &ctx.config.limits.tiering);
                if let Some(job) = leader.planner.next_job(id, self.survey.sealed_end, local, limits, ctx.now) {
                    (leader.last_job, leader.step) = (id, Step::Running);
                    ctx.out.push(NodeEffect::TieringJob { group: local.group(), id, job });
                }
            }
        }
    }

    /// The leader's report. `None` on a follower, or if the partition does not use tiered storage.
    pub(crate) fn status(&self, local: &LocalReplica) -> Option<Box<TieringStatus>> {
        let (leader, state) =
            (self.leadership.as_ref().filter(|_| local.is_leader() && local.uses_tiering())?, local.state_machine());
        let is_waiting = local.assignment().retention.tiered && state.upload_start() < state.high_watermark();
        let (pending_since, pending_bytes) = self.survey.not_uploaded.filter(|_| is_waiting).unwrap_or_default();
        let local_start: Offset = state.remote().local_start().max(state.low_watermark());
        let failure = leader.planner.failure();
        let damage = describe_damage(state.remote());
        Some(Box::new(TieringStatus {
            local_bytes: if local_start < state.high_watermark() { self.survey.bytes } else { 0 },
            remote_bytes: state.remote().bytes(),
            local_start: local_start.get(),
            recovering: local.is_recovering(),
            remote_end: state.upload_start().get(),
            pending_bytes,
            pending_since_us: pending_since.0,
            damaged: damage.is_some() || failure.is_some_and(|failure| failure.is_damage),
            error: failure
                .map(|failure| failure.error.clone())
                .into_iter()
                .chain(damage)
                .collect::<Vec<_>>()
                .join("; "),
        }))
    }
}

fn describe_damage(log: &RemoteLog) -> Option<String> {
    let damaged = log.damaged();
    let start = damaged.ranges().next()?.start.get();
    let end = damaged.ranges().last()?.end.get();
    Some(format!(
        "an object within offsets {start}..{end} is missing or corrupt; `quorate verify --remote` names it, and ends \
         this warning once it is restored"
    ))
}

fn propose(change: &Change, local: &mut LocalReplica, ctx: &Context<'_>) -> Option<LogIndex> {
    let entry = EntryBuilder::tiering(change, local.next_entry_time(ctx))?;
    local.propose(entry, ctx.now).map(|(_, index)| index)
}
