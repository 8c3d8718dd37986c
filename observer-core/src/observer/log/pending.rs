//! A command before and after it is applied: what waits for it, and what it did.

use quorate_consensus::directory::{Applied, CommandKind, Directory, Lease};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{Incarnation, NodeId, RaftGroupId, ReplicaId, Term, Ticket};
use quorate_proto::refusal::Refusal;

/// What waits for a proposed command to be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pending {
    /// Nothing waits.
    Detached,
    /// The registration of a data node.
    Register(NodeId, Incarnation),
    /// An administrative request.
    Admin(Ticket),
    /// Permits, and possibly the death that caused them.
    Permits {
        /// All partitions in the command, including those whose permit turns out to be stale.
        groups: Vec<RaftGroupId>,
        /// The process whose death the same command records.
        death: Option<(NodeId, Incarnation)>,
    },
    /// A step of this partition's membership change.
    MembershipChange(RaftGroupId),
    /// A step of a rebalance or a removal.
    Scaling,
    /// The release of a leader's term.
    Release(ReplicaId, Term),
    /// An update of this consumer group's members.
    ConsumerGroup(GroupName),
}

/// A command that has been applied to the directory.
#[derive(Debug)]
pub struct AppliedCommand {
    pub result: Result<Applied, Refusal>,
    pub subject: Subject,
    /// Set if this observer proposed the command.
    pub pending: Option<Pending>,
}

/// What a command was about, where [`Applied`] does not say so.
#[derive(Clone, Copy, Debug)]
pub enum Subject {
    /// A lease for `term`. `previous` is the partition's lease before the command.
    Lease { group: RaftGroupId, term: Term, previous: Option<Lease> },
    /// The record of a completed failover to `new_term`.
    Failover { group: RaftGroupId, new_term: u64 },
    /// The release of a term of this partition.
    Release(RaftGroupId),
    /// The death of this node's process.
    Death(NodeId),
    /// Anything else.
    Other,
}

impl Subject {
    /// `directory` is the state before `command` is applied.
    pub fn of(command: &CommandKind, directory: &Directory) -> Self {
        match command {
            CommandKind::GrantLease { group, lease } => {
                let previous = directory.partition(*group).and_then(|partition| partition.lease);
                Self::Lease { group: *group, term: lease.term, previous }
            }
            CommandKind::Failover(record) if !record.withdrawn => {
                Self::Failover { group: RaftGroupId(record.raft_group_id), new_term: record.new_term }
            }
            CommandKind::Release { group, .. } => Self::Release(*group),
            CommandKind::Death(death) => Self::Death(death.node),
            _ => Self::Other,
        }
    }
}
