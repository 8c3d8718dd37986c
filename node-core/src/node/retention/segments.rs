//! Decides which records may be deleted, and when (protocol W6).
//!
//! ```text
//!  tick ─► SurveySegments ─► SegmentsSurveyed ─► every replica: RollSegment, if the active one is too old or large
//!                                             └► serving leader: proposes `trim`, if a limit is exceeded
//!  trim applied on every replica ─► low watermark ─► checkpoint ─► storage deletes the whole segments below it
//! ```
//! Ages are measured in log time. After a clock jump nothing is deleted until an operator accepts the new time (W5).
//! Existing records then age from the acceptance. With `until_consumed`, a segment stays while a consumer group needs it.

use std::time::Duration;

use quorate_proto::control::Retention;
use quorate_proto::entry::{EntryBuilder, EntryTime};
use quorate_proto::ids::{Offset, Term};
use quorate_proto::time::{BootTime, LogTime};

use crate::node::context::Context;
use crate::node::effect::NodeEffect;
use crate::node::local::LocalReplica;
use crate::partition::RemoteLog;

/// The maximum number of closed segments in one survey. Later ones are trimmed after the next survey.
pub const SURVEY_SEGMENTS_MAX: usize = 16;
/// A segment covers at most a quarter of each retention limit, which bounds how much is kept beyond that limit.
const SEGMENTS_PER_LIMIT: u32 = 4;
/// The survey interval for long retention times.
const SURVEY_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// The segments that one replica has on disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentSurvey {
    /// The size of all segments, in bytes.
    pub bytes: u64,
    /// The oldest closed segments, oldest first; at most [`SURVEY_SEGMENTS_MAX`].
    pub closed: Vec<ClosedSegment>,
    /// The active segment: the log time of its first entry, and its size in bytes. `None` while it is empty.
    pub active: Option<(LogTime, u64)>,
    /// The log time of the oldest readable record.
    pub oldest: Option<LogTime>,
    /// The offset after the last record of all closed segments.
    pub sealed_end: Offset,
    /// The `upload_start` of the request.
    pub upload_start: Offset,
    /// The records from there on: the log time of the first, and their size in bytes. `None` if there are none.
    pub not_uploaded: Option<(LogTime, u64)>,
}

/// A segment that is no longer appended to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    /// The offset after its last record.
    pub end: Offset,
    /// Its size in bytes.
    pub bytes: u64,
    /// The log time of its last entry.
    pub newest: LogTime,
}

impl SegmentSurvey {
    /// Describes the whole log instead of the local segments. Its oldest records are those in the object store, if any.
    fn with_remote(mut self, remote: &RemoteLog) -> Self {
        let Some(first) = remote.extents().first() else { return self };
        self.oldest = Some(LogTime(first.first_time_us));
        // If an upload has finished since the request, its bytes would count twice, and too much would be deleted.
        let not_uploaded = self.not_uploaded.filter(|_| remote.end() == Some(self.upload_start));
        self.bytes = remote.bytes().saturating_add(not_uploaded.map_or(0, |(_, bytes)| bytes));
        // A page that cannot be unfolded still expires as a whole.
        self.closed = remote
            .extents()
            .iter()
            .map(|one| ClosedSegment { end: Offset(one.end), bytes: one.bytes, newest: LogTime(one.last_time_us) })
            .collect();
        self
    }

    /// Treats everything older than `start` as written at `start` (W5).
    fn no_older_than(mut self, start: LogTime) -> Self {
        self.closed.iter_mut().for_each(|segment| segment.newest = segment.newest.max(start));
        self.active = self.active.map(|(since, bytes)| (since.max(start), bytes));
        self
    }
}

/// The end of the last segment that may be deleted.
pub(crate) fn trim_point(retention: Retention, survey: &SegmentSurvey, now: LogTime) -> Option<Offset> {
    let mut remaining = survey.bytes;
    let mut low = None;
    for segment in &survey.closed {
        let is_expired = retention.age.is_some_and(|age| segment.newest.after(age) < now);
        let is_surplus = retention.bytes.is_some_and(|bytes| remaining.saturating_sub(segment.bytes) >= bytes);
        if !is_expired && !is_surplus {
            break;
        }
        remaining = remaining.saturating_sub(segment.bytes);
        low = Some(segment.end);
    }
    low
}

/// Whether the active segment covers so much of a limit that it could not be deleted in time.
fn should_roll(retention: Retention, survey: &SegmentSurvey, now: LogTime) -> bool {
    survey.active.is_some_and(|(since, bytes)| {
        retention.age.is_some_and(|age| since.after(age / SEGMENTS_PER_LIMIT) < now)
            || retention.bytes.is_some_and(|limit| bytes >= limit / u64::from(SEGMENTS_PER_LIMIT))
    })
}

fn survey_interval(retention: Retention, min: Duration) -> Duration {
    match retention.age {
        Some(age) if retention.bytes.is_none() => (age / 64).clamp(min, SURVEY_INTERVAL_MAX.max(min)),
        _ => min,
    }
}

/// Applies a topic's retention limits to one replica's segments.
#[derive(Debug, Default)]
pub(crate) struct LogTrimmer {
    /// When the newest survey was requested.
    last_survey: Option<BootTime>,
    /// The active segment was rolled in the current round of surveys.
    rolled: bool,
    survey: SegmentSurvey,
    /// The newest trim that this replica proposed.
    proposed: Option<(Term, Offset)>,
}

impl LogTrimmer {
    /// Requests a survey if one is due. With unlimited retention, surveys stop once the oldest record is known.
    pub(crate) fn survey_if_due(&mut self, local: &LocalReplica, ctx: &mut Context<'_>) {
        let (retention, state) = (local.assignment().retention, local.state_machine());
        let is_empty = state.low_watermark() == state.high_watermark();
        let limits = &ctx.config.limits;
        let is_tiered = local.uses_tiering();
        let is_settled = is_empty || (retention.is_unlimited() && !is_tiered && self.survey.oldest.is_some());
        let interval = match is_tiered {
            true => limits.retention_check_interval.min(limits.tiering.roll_interval / SEGMENTS_PER_LIMIT),
            false => survey_interval(retention, limits.retention_check_interval),
        };
        if !is_settled && self.last_survey.is_none_or(|at| ctx.now.since(at) >= interval) {
            self.rolled = false;
            self.request_survey(local, ctx);
        }
    }

    fn request_survey(&mut self, local: &LocalReplica, ctx: &mut Context<'_>) {
        self.last_survey = Some(ctx.now);
        ctx.out.push(NodeEffect::SurveySegments {
            group: local.group(),
            low_watermark: local.state_machine().remote().skip_gap(local.state_machine().low_watermark()),
            upload_start: local.state_machine().upload_start(),
        });
    }

    /// Storage has answered a survey: rolls the active segment or proposes a trim. `defer_trim` leaves the trim to the
    /// next survey: during a handoff, or while an entry in flight may change which records a group needs.
    pub(crate) fn on_survey(
        &mut self,
        survey: SegmentSurvey,
        defer_trim: bool,
        local: &mut LocalReplica,
        ctx: &mut Context<'_>,
    ) {
        let (retention, state) = (local.assignment().retention, local.state_machine());
        // Uploads delete nothing, so they go on while expiry is paused.
        let (interval, log_time) = (ctx.config.limits.tiering.roll_interval, local.log_time(ctx.now));
        let is_upload_due = survey.active.is_some_and(|(since, _)| since.after(interval) <= log_time)
            || should_roll(retention.local(), &survey, log_time);
        self.survey = survey.with_remote(state.remote()).no_older_than(state.expiry_restarted_at());
        if retention.tiered && is_upload_due && !self.rolled {
            return self.roll(local, ctx);
        }
        let time = local.cluster_time(ctx);
        if local.assignment().deleted || state.expiry_paused() || time.clock_jumped {
            return;
        }
        let needed =
            retention.until_consumed.then(|| state.offsets().lowest_needed(&local.assignment().consumer_groups));
        if let Some(needed) = needed.flatten() {
            self.survey.closed.retain(|segment| segment.end <= needed);
        }
        // Cluster time may still be unknown, and log time never decreases.
        let now = time.log_time.max(state.log_time());
        if !self.rolled && should_roll(retention, &self.survey, now) {
            self.roll(local, ctx);
        } else if let Some(low) = trim_point(retention, &self.survey, now).filter(|_| !defer_trim) {
            self.propose_trim(low.min(state.high_watermark()), time, local, ctx.now);
        }
    }

    fn roll(&mut self, local: &LocalReplica, ctx: &mut Context<'_>) {
        self.rolled = true;
        ctx.out.push(NodeEffect::RollSegment(local.group()));
        self.request_survey(local, ctx);
    }

    /// Only the serving leader moves the low watermark, and only through an entry (W6).
    fn propose_trim(&mut self, low: Offset, time: EntryTime, local: &mut LocalReplica, now: BootTime) {
        let Some(term) = local.serving_term(now) else { return };
        let proposed = self.proposed.filter(|(in_term, _)| *in_term == term).map(|(_, low)| low);
        if low <= local.state_machine().low_watermark().max(proposed.unwrap_or_default()) {
            return;
        }
        // If the proposal is dropped, the next survey repeats it.
        if local.propose(EntryBuilder::trim(low, time), now).is_some() {
            self.proposed = Some((term, low));
        }
    }

    /// The low watermark has moved, so the oldest record is a different one.
    pub(crate) fn on_trimmed(&mut self) {
        self.survey.oldest = None;
        self.survey_soon();
    }

    /// Makes a survey due at the next tick.
    pub(crate) fn survey_soon(&mut self) {
        self.last_survey = None;
    }

    /// The log time of the oldest record; zero if there is none or it is not known yet.
    pub(crate) fn oldest_record(&self) -> LogTime {
        self.survey.oldest.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn at(hours: u32) -> LogTime {
        LogTime(1_000_000).after(HOUR * hours)
    }

    /// One closed segment per hour, each with 100 bytes and 10 records. The active segment has 10 bytes.
    fn survey(closed: u32) -> SegmentSurvey {
        let segment = |n| ClosedSegment { end: Offset(u64::from(n) * 10 + 10), bytes: 100, newest: at(n) };
        SegmentSurvey {
            bytes: u64::from(closed) * 100 + 10,
            closed: (0..closed).map(segment).collect(),
            active: Some((at(closed), 10)),
            oldest: Some(at(0)),
            ..SegmentSurvey::default()
        }
    }

    fn limits(age: Option<Duration>, bytes: Option<u64>) -> Retention {
        Retention { age, bytes, ..Retention::default() }
    }

    #[test]
    fn a_segment_is_trimmed_only_when_its_newest_record_has_expired() {
        let day = limits(Some(HOUR * 24), None);
        assert_eq!(trim_point(day, &survey(5), at(24)), None, "exactly at the retention age");
        assert_eq!(trim_point(day, &survey(5), at(25)), Some(Offset(10)));
        assert_eq!(trim_point(day, &survey(5), at(99)), Some(Offset(50)), "the active segment is never trimmed");
        assert_eq!(trim_point(Retention::default(), &survey(5), at(99)), None);
    }

    #[test]
    fn trimming_keeps_at_least_the_retention_size() {
        assert_eq!(trim_point(limits(None, Some(310)), &survey(5), at(5)), Some(Offset(20)));
        assert_eq!(trim_point(limits(None, Some(311)), &survey(5), at(5)), Some(Offset(10)));
        assert_eq!(trim_point(limits(None, Some(511)), &survey(5), at(5)), None);
        let both = limits(Some(HOUR), Some(400));
        assert_eq!(trim_point(both, &survey(5), at(5)), Some(Offset(40)), "the stricter limit applies");
    }

    #[test]
    fn a_segment_is_rolled_at_a_quarter_of_a_retention_limit() {
        let quiet = SegmentSurvey { closed: Vec::new(), ..survey(0) };
        assert!(!should_roll(limits(Some(HOUR * 4), None), &quiet, at(1)));
        assert!(should_roll(limits(Some(HOUR * 4), None), &quiet, at(2)));
        assert!(
            should_roll(limits(None, Some(40)), &quiet, at(0)) && !should_roll(limits(None, Some(44)), &quiet, at(0))
        );
        assert!(
            !should_roll(limits(Some(HOUR), None), &SegmentSurvey { active: None, ..quiet }, at(99)),
            "the active segment is empty"
        );
    }

    #[test]
    fn long_retention_is_surveyed_less_often() {
        let every = Duration::from_secs(10);
        assert_eq!(survey_interval(limits(Some(HOUR * 24 * 7), None), every), SURVEY_INTERVAL_MAX);
        assert_eq!(survey_interval(limits(Some(HOUR), None), every), HOUR / 64);
        assert_eq!(survey_interval(limits(Some(HOUR * 24 * 7), Some(1)), every), every);
    }
}
