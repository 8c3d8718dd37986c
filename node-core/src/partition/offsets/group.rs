//! One group in one partition: which claim may commit (protocol G1), and the resets (G3).

use quorate_consensus::rule::Rule;
use quorate_proto::groups::{GroupDirective, GroupName};
use quorate_proto::ids::{GroupEpoch, Offset};
use quorate_proto::internal::GroupOffsetsState;
use quorate_proto::v1::CommitRequest;

use super::progress::Progress;
use super::OffsetsError;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct GroupState {
    progress: Progress,
    /// The epoch of the latest claim or reset.
    epoch: GroupEpoch,
    /// The name of the member that holds `epoch`. `None` after a release or a reset.
    owner: Option<String>,
    /// The sequence number of the claim's latest commit.
    sequence: u64,
    reset_epoch: GroupEpoch,
    /// The progress that the latest reset replaced, for an undo.
    before_reset: Progress,
    unclean_takeovers: u32,
}

impl GroupState {
    /// Makes `member` the owner. Repeating the current claim changes nothing.
    pub(super) fn claim(&mut self, epoch: GroupEpoch, member: &str) -> Result<(), OffsetsError> {
        if epoch > self.epoch {
            let was_released = self.owner.replace(member.to_owned()).is_none();
            self.unclean_takeovers = if was_released { 0 } else { self.unclean_takeovers.saturating_add(1) };
            (self.epoch, self.sequence) = (epoch, 0);
        } else if epoch < self.epoch {
            return Err(OffsetsError::Fenced { given: epoch, current: self.epoch });
        } else if self.owner.as_deref() != Some(member) {
            return Err(OffsetsError::NotClaimed);
        }
        Ok(())
    }

    /// Checks that `epoch` is the current, unreleased claim.
    pub(super) fn check_owner(&self, epoch: GroupEpoch) -> Result<(), OffsetsError> {
        if epoch != self.epoch && Rule::GroupFencing.is_enforced() {
            return Err(OffsetsError::Fenced { given: epoch, current: self.epoch });
        }
        self.owner.as_ref().map(drop).ok_or(OffsetsError::NotClaimed)
    }

    /// Whether the commit has been applied before. It may have been the one that released the claim.
    ///
    /// An older commit is refused. Its sender has moved on, unless another client has used the claim. The owner must
    /// then not be told that its commits succeed.
    pub(super) fn is_duplicate(&self, commit: &CommitRequest) -> Result<bool, OffsetsError> {
        let is_numbered = GroupEpoch(commit.epoch) == self.epoch && commit.sequence > 0;
        if is_numbered && commit.sequence < self.sequence {
            return Err(OffsetsError::Superseded);
        }
        Ok(is_numbered && commit.sequence == self.sequence)
    }

    /// Adopts the `progress` that results from `commit`.
    pub(super) fn on_committed(&mut self, commit: &CommitRequest, progress: Progress) {
        if progress.first_unacked() != self.progress.first_unacked() {
            self.unclean_takeovers = 0;
        }
        let replaced = std::mem::replace(&mut self.progress, progress);
        if commit.kafka.as_ref().is_some_and(|kafka| kafka.is_undoable) && replaced.offset() != self.progress.offset() {
            self.before_reset = replaced;
        }
        self.sequence = self.sequence.max(commit.sequence);
        if commit.release {
            self.owner = None;
        }
    }

    /// See [`Progress::requeue_with_copy`].
    pub(super) fn requeue(&mut self, offset: Offset, copy: Option<Offset>, low: Offset) -> Result<bool, OffsetsError> {
        self.progress.requeue_with_copy(offset, copy, low)
    }

    /// Applies a reset, which also fences every claim so far.
    pub(super) fn reset(&mut self, directive: &GroupDirective) {
        let replaced = std::mem::take(&mut self.progress);
        let follows = directive.previous_epoch == self.reset_epoch;
        let is_forward = replaced.offset().is_some_and(|offset| Some(offset) < directive.offset);
        let kept = if directive.undo {
            // The reset that is being undone may not have reached this partition. Then there is nothing to restore.
            Some(if follows { &self.before_reset } else { &replaced }).filter(|old| old.offset() == directive.offset)
        } else {
            // A directive that this partition has missed may have asked for the acknowledged records again.
            let only_skips = follows && (is_forward || directive.skip.is_some());
            (only_skips && Rule::SkipKeepsAcks.is_enforced()).then_some(&replaced)
        };
        let mut progress = kept.cloned().unwrap_or_else(|| Progress::at(directive.offset));
        progress.inherit_requeued(&replaced);
        match directive.skip {
            Some(record) => progress.skip_record(record),
            None => progress.skip_to(directive.offset),
        }
        *self = Self {
            progress,
            // Grants after the reset wait for it, so a higher epoch here was not issued by the directory.
            epoch: directive.reset_epoch,
            reset_epoch: directive.reset_epoch,
            before_reset: replaced,
            ..Self::default()
        };
    }

    /// Starts at a recovered offset, unless a reset has set one already.
    pub(super) fn recover(&mut self, progress: Progress) {
        if self.progress.offset().is_none() {
            self.progress = progress;
        }
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    pub(super) fn epoch(&self) -> GroupEpoch {
        self.epoch
    }

    pub(super) fn reset_epoch(&self) -> GroupEpoch {
        self.reset_epoch
    }

    /// The owner's name; empty if no claim is active.
    pub(super) fn member(&self) -> &str {
        self.owner.as_deref().unwrap_or_default()
    }

    pub(super) fn unclean_takeovers(&self) -> u32 {
        self.unclean_takeovers
    }

    pub(super) fn estimated_bytes(&self) -> usize {
        self.progress.estimated_bytes() + self.before_reset.estimated_bytes()
    }

    pub(super) fn to_wire(&self, name: &GroupName) -> GroupOffsetsState {
        GroupOffsetsState {
            group: name.to_string(),
            progress: Some(self.progress.to_wire()),
            epoch: self.epoch.get(),
            member: self.member().to_owned(),
            sequence: self.sequence,
            reset_epoch: self.reset_epoch.get(),
            before_reset: Some(self.before_reset.to_wire()),
            unclean_takeovers: self.unclean_takeovers,
        }
    }

    pub(super) fn from_wire(state: GroupOffsetsState) -> Option<(GroupName, Self)> {
        let group = Self {
            progress: Progress::from_wire(state.progress?)?,
            epoch: GroupEpoch(state.epoch),
            owner: Some(state.member).filter(|member| !member.is_empty()),
            sequence: state.sequence,
            reset_epoch: GroupEpoch(state.reset_epoch),
            before_reset: Progress::from_wire(state.before_reset?)?,
            unclean_takeovers: state.unclean_takeovers,
        };
        Some((GroupName::parse_or_cursor(&state.group).ok()?, group))
    }
}
