//! Conversions of membership changes.

use super::{required, ConvertError};
use crate::control::{ChangePhase, ChangeReport, MembershipChange};
use crate::ids::{NodeId, ReplicaId, TaskId};
use crate::internal as wire;

impl ChangePhase {
    /// Its number on the wire and on disk.
    #[must_use]
    pub const fn number(self) -> u32 {
        match self {
            Self::Learn => 0,
            Self::Promote => 1,
            Self::Cancel => 2,
        }
    }

    /// The inverse of [`Self::number`]. Returns `None` for an unknown number.
    #[must_use]
    pub const fn from_number(number: u32) -> Option<Self> {
        match number {
            0 => Some(Self::Learn),
            1 => Some(Self::Promote),
            2 => Some(Self::Cancel),
            _ => None,
        }
    }
}

impl From<MembershipChange> for wire::MembershipChange {
    fn from(change: MembershipChange) -> Self {
        Self {
            task: change.task.get(),
            add: change.add.get(),
            node: change.node.get(),
            remove: change.remove.get(),
            phase: change.phase.number(),
        }
    }
}

impl TryFrom<wire::MembershipChange> for MembershipChange {
    type Error = ConvertError;

    fn try_from(raw: wire::MembershipChange) -> Result<Self, ConvertError> {
        Ok(Self {
            task: required(TaskId(raw.task).non_zero(), "MembershipChange", "task")?,
            add: required(ReplicaId(raw.add).non_zero(), "MembershipChange", "add")?,
            node: required(NodeId(raw.node).non_zero(), "MembershipChange", "node")?,
            remove: required(ReplicaId(raw.remove).non_zero(), "MembershipChange", "remove")?,
            phase: required(ChangePhase::from_number(raw.phase), "MembershipChange", "phase")?,
        })
    }
}

impl From<ChangeReport> for wire::ChangeReport {
    fn from(report: ChangeReport) -> Self {
        let ids = |replicas: Vec<ReplicaId>| replicas.into_iter().map(ReplicaId::get).collect();
        Self {
            task: report.task.get(),
            phase: report.phase.number(),
            voters: ids(report.voters),
            outgoing: ids(report.outgoing),
            learners: ids(report.learners),
            caught_up: report.caught_up,
        }
    }
}

impl TryFrom<wire::ChangeReport> for ChangeReport {
    type Error = ConvertError;

    fn try_from(raw: wire::ChangeReport) -> Result<Self, ConvertError> {
        let ids = |raw: Vec<u64>| raw.into_iter().map(ReplicaId).collect();
        Ok(Self {
            task: required(TaskId(raw.task).non_zero(), "ChangeReport", "task")?,
            phase: required(ChangePhase::from_number(raw.phase), "ChangeReport", "phase")?,
            voters: ids(raw.voters),
            outgoing: ids(raw.outgoing),
            learners: ids(raw.learners),
            caught_up: raw.caught_up,
        })
    }
}
