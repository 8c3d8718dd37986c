//! What the directory tells a partition about a consumer group.

use super::{BadName, GroupName};
use crate::ids::{GroupEpoch, Offset};
use crate::internal as wire;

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
    /// The `reset_epoch` of the reset that this one reverses, or zero.
    pub undoes: GroupEpoch,
    /// The group is deleted, so the partition forgets it.
    pub deleted: bool,
    /// The caller of the reset or deletion, for the trace; at most 64 bytes.
    pub principal: String,
}

impl GroupDirective {
    /// The directive of a group that was never reset or deleted.
    #[must_use]
    pub fn new(group: GroupName) -> Self {
        let none = GroupEpoch::ZERO;
        Self { group, reset_epoch: none, offset: None, undoes: none, deleted: false, principal: String::new() }
    }
}

impl From<&GroupDirective> for wire::GroupDirective {
    fn from(directive: &GroupDirective) -> Self {
        Self {
            group: directive.group.to_string(),
            reset_epoch: directive.reset_epoch.get(),
            offset: directive.offset.map(Offset::get),
            undoes: directive.undoes.get(),
            deleted: directive.deleted,
            principal: directive.principal.clone(),
        }
    }
}

impl TryFrom<wire::GroupDirective> for GroupDirective {
    type Error = BadName;

    fn try_from(raw: wire::GroupDirective) -> Result<Self, BadName> {
        Ok(Self {
            group: raw.group.parse()?,
            reset_epoch: GroupEpoch(raw.reset_epoch),
            offset: raw.offset.map(Offset),
            undoes: GroupEpoch(raw.undoes),
            deleted: raw.deleted,
            principal: raw.principal,
        })
    }
}
