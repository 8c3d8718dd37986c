//! The arguments and results of [`Admin`], which manages topics, nodes, consumer groups and access.
//!
//! The results are `#[non_exhaustive]`, because later versions will report more. An enum value that this version does
//! not know is `Unknown`.

mod audit;
mod dead_letters;
mod explain;
mod group_description;
mod group_reset;
mod groups;
mod handle;
mod nodes;
mod partitions;
mod security;
mod settings;
mod tasks;
mod topic_spec;
mod topics;
mod unstable;

pub use quorate_proto::access::{
    AclRule, BadAccessInput, Principal, ResourceKind, ResourcePattern, Right, RoleName, Subject,
};
pub use quorate_proto::enums::{
    AuditChain, AuthMethod, DiskState, FailoverCause, GroupState, LoadShedding, NodeHealth, NodeRole, NodeStatus,
    PartitionState, Partitioner, ReplicaState, TaskKind, TaskState,
};
pub use quorate_proto::groups::OffsetSet;
pub use quorate_proto::ids::{MemberId, TaskId};

pub use self::audit::AuditRecord;
pub use self::dead_letters::{DeadLetterQueue, SettleReport, StoredDeadLetter};
pub use self::explain::{ExplainReport, Explanation, Remark};
pub use self::group_description::{
    GroupDescription, GroupReset, GroupSummary, GroupTopic, MemberDescription, Retry, SlowDelivery,
};
pub use self::group_reset::{GroupResetReport, OffsetChange, ResetTarget};
pub use self::groups::{GroupPartition, GroupStatus, PartitionProgress};
pub use self::handle::Admin;
pub use self::nodes::{ClientsOfVersion, NodeDescription, NodeList};
pub use self::partitions::{PartitionDescription, ReplicaDescription, TieringStatus};
pub use self::security::{AccessDecision, AclFilter, Caller, RoleDescription, UserDescription};
pub use self::settings::ConfigValue;
pub use self::tasks::{NodeShare, ScalingReport, TaskDescription, TaskList};
pub use self::topic_spec::{TopicOptions, TopicSettings, TopicSpec};
pub use self::topics::{DeletionPlan, TopicChangePlan, TopicDescription, TopicList};
