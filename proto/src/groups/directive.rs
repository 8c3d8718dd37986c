//! What the directory tells a partition about a consumer group.

use super::{BadName, GrantKey, GroupName};
use crate::ids::{GroupEpoch, Offset};
use crate::{internal as wire, v1};

/// The desired state of one consumer group in one partition (protocol G3). It is part of the replica's assignment, and
/// the partition's leader writes it to the log unless it has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupDirective {
    /// The group.
    pub group: GroupName,
    /// The epoch of the latest reset or deletion, or zero. A re-created group keeps the epoch of its deletion.
    pub reset_epoch: GroupEpoch,
    /// The offset that the reset sets. `None` leaves the group without an offset.
    pub offset: Option<Offset>,
    /// The `reset_epoch` of the directive that this one replaces. A partition that has missed it keeps no progress.
    pub previous_epoch: GroupEpoch,
    /// It reverses the previous reset.
    pub undo: bool,
    /// It only acknowledges this record. `offset` is then the committed offset before it.
    pub skip: Option<Offset>,
    /// The group is deleted, so the partition forgets it.
    pub deleted: bool,
    /// The caller of the reset or deletion, for the trace; at most 64 bytes.
    pub principal: String,
    /// Verifies the group's grants.
    pub grant_key: GrantKey,
}

impl GroupDirective {
    /// The directive of a group that was never reset or deleted.
    #[must_use]
    pub fn new(group: GroupName) -> Self {
        Self::from_wire(group, wire::GroupDirective::default())
    }

    /// Decodes all fields but the group's name.
    #[must_use]
    pub fn from_wire(group: GroupName, raw: wire::GroupDirective) -> Self {
        Self {
            group,
            reset_epoch: GroupEpoch(raw.reset_epoch),
            offset: raw.offset.map(Offset),
            previous_epoch: GroupEpoch(raw.previous_epoch),
            undo: raw.undo,
            skip: raw.skip.map(Offset),
            deleted: raw.deleted,
            principal: raw.principal,
            grant_key: GrantKey(raw.grant_key),
        }
    }
}

impl v1::GroupTopic {
    /// The epoch of the group's latest reset or deletion in a partition, or zero.
    #[must_use]
    pub fn reset_epoch(&self, partition: u32) -> u64 {
        self.reset_epochs.get(partition as usize).copied().unwrap_or_default()
    }
}

impl From<&GroupDirective> for wire::GroupDirective {
    fn from(directive: &GroupDirective) -> Self {
        Self {
            group: directive.group.to_string(),
            reset_epoch: directive.reset_epoch.get(),
            offset: directive.offset.map(Offset::get),
            previous_epoch: directive.previous_epoch.get(),
            undo: directive.undo,
            skip: directive.skip.map(Offset::get),
            grant_key: directive.grant_key.0,
            deleted: directive.deleted,
            principal: directive.principal.clone(),
        }
    }
}

impl TryFrom<wire::GroupDirective> for GroupDirective {
    type Error = BadName;

    fn try_from(raw: wire::GroupDirective) -> Result<Self, BadName> {
        Ok(Self::from_wire(raw.group.parse()?, raw))
    }
}
