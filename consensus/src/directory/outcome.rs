//! The result of applying a command.

use quorate_proto::control::Permit;
use quorate_proto::ids::{Incarnation, NodeId, TaskId, TopicId};
use quorate_proto::refusal::Refusal;

use super::model::Lease;

/// The effect of an applied command.
#[derive(Clone, Debug, PartialEq)]
pub enum Applied {
    /// The cluster ID is set.
    Bootstrapped,
    /// A node is registered.
    Registered {
        /// The node's ID.
        node: NodeId,
        /// The older incarnation that this registration proves dead, if any (protocol S2).
        died: Option<Incarnation>,
    },
    /// The topic was created, by this call or by an earlier attempt with the same operation ID.
    TopicCreated(TopicId),
    /// Permits were issued.
    Permits {
        /// The death that the same command recorded, unless it was already known.
        died: Option<(NodeId, Incarnation)>,
        /// The permits, with their basis computed from the directory. Stale permits of the command are omitted.
        issued: Vec<Permit>,
    },
    /// The lease is granted, or was already granted.
    LeaseGranted(Lease),
    /// The lease is refused for good: its term is not newer, or was released, or its process is dead.
    LeaseRefused,
    /// The release of a term is recorded.
    Released,
    /// The death of a process is recorded.
    DeathRecorded,
    /// A failover is recorded under this ID.
    FailoverRecorded(u64),
    /// A membership change began.
    ChangeBegun(TaskId),
    /// A membership change entered its next phase.
    ChangeAdvanced,
    /// A membership change ended.
    ChangeFinished(TaskId),
    /// A rebalance or a removal of nodes began or ended.
    ScalingChanged,
    /// A cluster setting changed.
    SettingChanged,
    /// A drain or a pin was set or removed.
    LeaderPlacementChanged,
    /// A topic was altered, deleted or restored, or its grace period advanced.
    TopicChanged,
    /// A command for a consumer group was applied.
    ConsumerGroupChanged,
    /// The access policy changed.
    AccessChanged,
    /// Records were added to the audit log.
    Audited,
    /// The feature level was raised.
    Finalized,
    /// A clock jump was accepted, so expiry resumes.
    TimeAccepted,
    /// The directory was rebuilt from a data node's copy.
    Rebuilt,
    /// The command changed nothing.
    Unchanged,
}

/// The result of applying one command.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyOutcome {
    /// The command's effect, or the reason why it was refused.
    pub result: Result<Applied, Refusal>,
    /// Whether the directory version increased.
    pub changed: bool,
}

pub(super) type ApplyResult = Result<Applied, Refusal>;
