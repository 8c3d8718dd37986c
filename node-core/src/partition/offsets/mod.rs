//! The committed offsets of a partition's consumer groups (protocol G1 to G3).
//!
//! The store knows nothing of how partitions are assigned. It only compares the epochs that claims and commits carry.
//!
//! | module | concern |
//! |---|---|
//! | `group` | one group's claim and fencing epoch, and its resets |
//! | `progress` | what one group has acknowledged, been delivered and failed |
//! | `history` | the bounded history from which a record is traced |
//! | `dead_lettered` | the records that a recovery must deliver again |
//! | `error` | the refusals |

mod dead_lettered;
mod error;
mod group;
mod history;
mod progress;

use std::collections::BTreeMap;

use quorate_proto::groups::{GroupDirective, GroupName, OffsetSet};
use quorate_proto::ids::{GroupEpoch, Offset};
use quorate_proto::internal::offsets_operation::Kind;
use quorate_proto::internal::{CommittedOffset, Manifest, OffsetsOperation, OffsetsState};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

pub use error::OffsetsError;
use quorate_consensus::rule::Rule;

use dead_lettered::DeadLettered;
use group::GroupState;
use history::{Event, History};
use progress::Progress;

/// The estimated memory that the progress of all groups of a partition may use, in bytes. It bounds each checkpoint.
const PROGRESS_BYTES_MAX: usize = 16 << 20;
/// A manifest has at most this many acknowledged ranges, because it must fit into one entry (T5).
const MANIFEST_ACKED_RANGES_MAX: usize = 50_000;

/// The partition's log at the time of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBounds {
    /// The low watermark.
    pub low: Offset,
    /// The high watermark.
    pub high: Offset,
    /// Log time.
    pub time: LogTime,
}

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq)]
pub enum OffsetsOutcome {
    /// The result of a claim.
    Claimed(v1::ClaimResponse),
    /// The result of a commit.
    Committed(v1::CommitResponse),
    /// The operation has no result.
    Done,
}

/// How far a group is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lag {
    /// The number of unacknowledged records that can still be read. `None` if there are records, and the group has no
    /// offset: a Kafka consumer that starts at the end commits nothing until a record arrives.
    pub records: Option<u64>,
    /// The oldest unacknowledged record that retention has not deleted.
    pub oldest: Option<Offset>,
    /// The number of unacknowledged records that retention has deleted.
    pub deleted_unread: u64,
}

/// The state of all consumer groups in one partition. Only log entries change it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OffsetStore {
    groups: BTreeMap<GroupName, GroupState>,
    history: History,
    dead_lettered: DeadLettered,
}

impl OffsetStore {
    /// Applies one operation of a committed entry.
    ///
    /// # Errors
    /// The operation is refused, and has changed nothing.
    pub fn apply(&mut self, operation: &OffsetsOperation, log: LogBounds) -> Result<OffsetsOutcome, OffsetsError> {
        match operation.kind.as_ref().ok_or(OffsetsError::Invalid("the operation is empty"))? {
            Kind::Claim(claim) => return self.claim(claim, log).map(OffsetsOutcome::Claimed),
            Kind::Commit(commit) => {
                return self.commit(commit, &operation.principal, log).map(OffsetsOutcome::Committed);
            }
            Kind::Requeue(requeue) => self.requeue(requeue, &operation.principal, log)?,
            Kind::Discard(discard) => {
                self.dead_lettered.remove(&discard.group.parse()?, &OffsetSet::from_wire(&discard.offsets));
            }
            Kind::Directive(directive) => self.apply_directive(&directive.clone().try_into()?, log),
            Kind::HistoryBytes(limit) => self.history.set_limit(*limit),
        }
        Ok(OffsetsOutcome::Done)
    }

    fn claim(&mut self, claim: &v1::ClaimRequest, log: LogBounds) -> Result<v1::ClaimResponse, OffsetsError> {
        let name: GroupName = claim.group.parse()?;
        let grant = claim.grant.unwrap_or_default();
        if self.reset_epoch(&name) < GroupEpoch(grant.reset_epoch) && Rule::ResetBeforeClaim.is_enforced() {
            return Err(OffsetsError::NotYetKnown);
        }
        let group = self.groups.entry(name).or_default();
        group.claim(GroupEpoch(grant.epoch), &claim.member)?;
        Ok(v1::ClaimResponse {
            progress: Some(group.progress().to_wire()),
            low_watermark: log.low.get(),
            high_watermark: log.high.get(),
            log_time_us: log.time.0,
            unclean_takeovers: group.unclean_takeovers(),
        })
    }

    fn commit(
        &mut self,
        commit: &v1::CommitRequest,
        principal: &str,
        log: LogBounds,
    ) -> Result<v1::CommitResponse, OffsetsError> {
        let name = GroupName::parse_or_cursor(&commit.group)?;
        let is_cursor = name.as_str() == GroupName::DEAD_LETTER_CURSOR;
        let used: usize = self.groups.values().map(GroupState::estimated_bytes).sum();
        let new_cursor = is_cursor.then(GroupState::default);
        let group = self.groups.get(&name).or(new_cursor.as_ref()).ok_or(OffsetsError::NotClaimed)?;
        if group.is_duplicate(commit)? {
            return Ok(group.progress().commit_response(log));
        }
        if !is_cursor {
            group.check_owner(GroupEpoch(commit.epoch))?;
        }
        let actor = match &commit.kafka {
            Some(kafka) => kafka.client.clone(),
            None if is_cursor => principal.to_owned(),
            None => group.member().to_owned(),
        };
        // Work on a copy, so that a refusal changes nothing. It is small unless records are stuck.
        let mut progress = group.progress().clone();
        if is_cursor {
            progress.skip_deleted(log.low);
        }
        let events = progress.commit(commit, &actor, log)?;
        let growth = progress.estimated_bytes().saturating_sub(group.progress().estimated_bytes());
        if growth > 0 && used + growth > PROGRESS_BYTES_MAX {
            return Err(OffsetsError::Limit("bytes of consumer state in the partition", PROGRESS_BYTES_MAX));
        }
        let previous_offset = group.progress().offset().map(Offset::get);
        let response = v1::CommitResponse { previous_offset, ..progress.commit_response(log) };
        self.groups.entry(name.clone()).or_default().on_committed(commit, progress);
        for event in &events {
            match event.kind {
                v1::TraceEventKind::DeadLettered => self.dead_lettered.insert(&name, &event.offsets),
                v1::TraceEventKind::Acked => self.dead_lettered.remove(&name, &event.offsets),
                _ => {}
            }
        }
        events.into_iter().for_each(|event| self.history.record(&name, &actor, event, log.time));
        Ok(response)
    }

    fn requeue(&mut self, requeue: &v1::RequeueRequest, principal: &str, log: LogBounds) -> Result<(), OffsetsError> {
        let (name, offset): (GroupName, _) = (requeue.group.parse()?, Offset(requeue.offset));
        let copy = requeue.dead_letter.map(Offset);
        if offset >= log.high || (offset < log.low && copy.is_none()) {
            return Err(OffsetsError::OutOfRange(offset, log));
        }
        if self.groups.get_mut(&name).ok_or(OffsetsError::NoOffset)?.requeue(offset, copy, log.low)? {
            let event = Event::new(v1::TraceEventKind::Requeued, offset..offset.next());
            self.dead_lettered.remove(&name, &event.offsets);
            self.history.record(&name, principal, event, log.time);
        }
        Ok(())
    }

    fn apply_directive(&mut self, directive: &GroupDirective, log: LogBounds) {
        if !self.is_pending(directive) {
            return;
        }
        let group = self.groups.entry(directive.group.clone()).or_default();
        let before = group.progress().clone();
        group.reset(directive);
        let event = before.move_event(v1::TraceEventKind::Reset, group.progress());
        if directive.deleted {
            self.groups.remove(&directive.group);
            self.dead_lettered.remove_group(&directive.group);
        }
        self.history.record(&directive.group, &directive.principal, event, log.time);
    }

    /// Whether applying the directive would change anything (G3). An outdated one never does, so a leader whose
    /// assignment lags cannot undo the work of its predecessor.
    #[must_use]
    pub fn is_pending(&self, directive: &GroupDirective) -> bool {
        match self.groups.get(&directive.group) {
            Some(group) => group.reset_epoch() < directive.reset_epoch,
            None => !directive.deleted && directive.reset_epoch > GroupEpoch::ZERO,
        }
    }

    /// The epoch of the latest reset that has been applied to the group, or zero.
    #[must_use]
    pub fn reset_epoch(&self, group: &GroupName) -> GroupEpoch {
        self.groups.get(group).map_or(GroupEpoch::ZERO, GroupState::reset_epoch)
    }

    /// Answers a commit that changes nothing.
    ///
    /// # Errors
    /// `epoch` is not that of the current claim.
    pub fn poll(
        &self,
        group: &GroupName,
        epoch: GroupEpoch,
        log: LogBounds,
    ) -> Result<v1::CommitResponse, OffsetsError> {
        let group = self.groups.get(group).ok_or(OffsetsError::NotClaimed)?;
        group.check_owner(epoch)?;
        Ok(group.progress().commit_response(log))
    }

    /// The group's lag. The offsets in `gaps` do not count.
    #[must_use]
    pub fn lag(&self, group: &GroupName, log: LogBounds, gaps: &OffsetSet) -> Lag {
        self.groups.get(group).map_or(&Progress::default(), GroupState::progress).lag(log, gaps)
    }

    /// The group's state. `oldest_unacked_us` is not set, because the state machine holds no records.
    #[must_use]
    pub fn describe(&self, name: &GroupName, log: LogBounds, gaps: &OffsetSet) -> v1::DescribeOffsetsResponse {
        let group = self.groups.get(name);
        let lag = self.lag(name, log, gaps);
        v1::DescribeOffsetsResponse {
            progress: Some(group.map(|group| group.progress().to_wire()).unwrap_or_default()),
            epoch: group.map_or(0, |group| group.epoch().get()),
            member: group.map(|group| group.member().to_owned()).unwrap_or_default(),
            low_watermark: log.low.get(),
            high_watermark: log.high.get(),
            readable_end: log.high.get(),
            gaps: gaps.to_wire(),
            lag: lag.records,
            deleted_unread: lag.deleted_unread,
            oldest_unacked_us: 0,
            as_of_us: log.time.0,
        }
    }

    /// The lowest offset that one of the groups in `directives` still needs. `None` if there is no such group.
    #[must_use]
    pub fn lowest_needed(&self, directives: &[GroupDirective]) -> Option<Offset> {
        let needed = |directive: &GroupDirective| {
            let current = self.groups.get(&directive.group).and_then(|group| group.progress().first_unacked());
            if self.is_pending(directive) { directive.offset } else { current }.unwrap_or_default()
        };
        directives.iter().filter(|directive| !directive.deleted).map(needed).min()
    }

    /// What every group has done with the record at `offset`. The groups in `directives` are listed even if they have
    /// not used the partition yet. `publication` is not set.
    #[must_use]
    pub fn trace(&self, offset: Offset, directives: &[GroupDirective], log: LogBounds) -> v1::TraceResponse {
        let mut events = self.history.events_of(offset);
        let registered = directives.iter().filter(|directive| !directive.deleted).map(|directive| &directive.group);
        for name in self.groups.keys().chain(registered) {
            events.entry(name.to_string()).or_default();
        }
        let group_trace = |(group, events): (String, _)| {
            let state = self.groups.get(group.as_str()).map(|known| known.progress().state_of(offset));
            v1::GroupTrace { group, state: state.unwrap_or(v1::RecordState::NoOffset).into(), events }
        };
        v1::TraceResponse {
            publication: None,
            groups: events.into_iter().map(group_trace).collect(),
            history_since_us: self.history.complete_since(log.time).0,
            as_of_us: log.time.0,
            lost_through_us: 0,
        }
    }

    /// The progress of each group that has an offset, ordered by name, as a manifest holds it (T6).
    #[must_use]
    pub fn committed(&self) -> Vec<CommittedOffset> {
        let mut ranges_left = MANIFEST_ACKED_RANGES_MAX;
        let committed = |(name, group): (&GroupName, &GroupState)| {
            let mut committed = group.progress().to_committed(name.to_string())?;
            committed.acked.truncate(ranges_left);
            ranges_left -= committed.acked.len();
            Some(CommittedOffset { dead_lettered: self.dead_lettered.of(name), ..committed })
        };
        self.groups.iter().filter_map(committed).collect()
    }

    /// Adopts the progress of a recovered partition. Its history starts now.
    pub(super) fn recover(&mut self, manifest: &Manifest, log: LogBounds) {
        for committed in &manifest.groups {
            if let Ok(name) = GroupName::parse_or_cursor(&committed.group) {
                let mut progress = Progress::from_committed(committed, log);
                progress.redeliver(manifest.redelivered(committed));
                self.groups.entry(name).or_default().recover(progress);
            }
        }
        self.history.start_at(log.time);
    }

    /// The size limit of the history, in bytes.
    #[must_use]
    pub fn history_limit(&self) -> u64 {
        self.history.limit()
    }

    /// The state for a checkpoint.
    #[must_use]
    pub fn to_wire(&self) -> OffsetsState {
        let groups = self.groups.iter().map(|(name, group)| group.to_wire(name)).collect();
        OffsetsState { groups, dead_lettered: self.dead_lettered.to_wire(), ..self.history.to_wire() }
    }

    /// Restores [`Self::to_wire`]. `None` if the state is damaged.
    pub(super) fn from_wire(mut state: OffsetsState) -> Option<Self> {
        let groups = std::mem::take(&mut state.groups).into_iter().map(GroupState::from_wire).collect::<Option<_>>()?;
        let dead_lettered = DeadLettered::from_wire(&state.dead_lettered)?;
        Some(Self { groups, dead_lettered, history: History::from_wire(state)? })
    }
}

#[cfg(test)]
mod tests;
