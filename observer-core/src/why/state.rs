//! The states that `why` distinguishes, and the runbook for each.

use std::fmt;

use quorate_consensus::runbook::Runbook;
use quorate_proto::enums::PartitionState;

use super::facts::ReplicaProblem;
use crate::arbiter::Cause;

/// The state of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Diagnosis {
    /// Available, and all replicas are healthy.
    Serving,
    /// Available, but a replica is unhealthy.
    ServingDegraded,
    /// Available, but publishes are refused for overload or have just stalled.
    Slow,
    /// Publishes wait, and the leader acknowledges none.
    Stalled,
    /// The leader refuses every publish, because its disk or those of a majority of the replicas are full.
    StorageFull,
    /// Available, but the observers have no majority and cannot renew the lease.
    ServingWithoutObservers,
    /// Available, with a planned handoff in progress.
    HandingOver,
    /// The old leader has released its term, and the new one does not serve yet.
    HandoffReleased,
    /// A leader is elected and does not serve yet.
    Elected,
    /// A new partition that has no leader yet.
    New,
    /// This observer has no contact with the lease holder, and no evidence that it has failed.
    LeaseHolderUnreachable,
    /// The leader is lost; a permit is due.
    Leaderless,
    /// A replica is permitted to campaign.
    Electing,
    /// A majority could vote, but no replica is eligible for a permit.
    NoCandidate,
    /// Too few replicas are up.
    NoMajority,
    /// Too few of the running replicas have a trusted log.
    SuspectLogs,
    /// Too few logs are trusted, but all are reported, so the most up-to-date one is elected (protocol B2).
    AllReplicaRecovery,
    /// Too few logs are trusted and the missing replicas have not returned, so an operator must decide (B2).
    NeedsOperator,
    /// The observers have no majority.
    ObserversWithoutMajority,
}

impl Diagnosis {
    /// Every state.
    pub const ALL: [Self; 19] = [
        Self::Serving,
        Self::ServingDegraded,
        Self::Slow,
        Self::Stalled,
        Self::StorageFull,
        Self::ServingWithoutObservers,
        Self::HandingOver,
        Self::HandoffReleased,
        Self::Elected,
        Self::New,
        Self::LeaseHolderUnreachable,
        Self::Leaderless,
        Self::Electing,
        Self::NoCandidate,
        Self::NoMajority,
        Self::SuspectLogs,
        Self::AllReplicaRecovery,
        Self::NeedsOperator,
        Self::ObserversWithoutMajority,
    ];

    /// Whether publishes are acknowledged in this state.
    #[must_use]
    pub fn is_serving(self) -> bool {
        matches!(
            self,
            Self::Serving | Self::ServingDegraded | Self::Slow | Self::ServingWithoutObservers | Self::HandingOver
        )
    }

    /// The runbook for this state, if it needs one.
    #[must_use]
    pub fn runbook(self, cause: Option<Cause>) -> Option<Runbook> {
        match self {
            Self::Serving | Self::HandingOver => None,
            // Each remark names the runbook for its replica's problem.
            Self::ServingDegraded => None,
            Self::Slow | Self::Stalled => Some(Runbook::LogBehind),
            Self::StorageFull => Some(Runbook::DiskFull),
            Self::ServingWithoutObservers | Self::ObserversWithoutMajority => Some(Runbook::ObserversLost),
            Self::SuspectLogs | Self::AllReplicaRecovery => Some(Runbook::ReplicaSuspect),
            Self::NeedsOperator => Some(Runbook::NeedsOperator),
            Self::NoMajority => Some(Runbook::NodeDead),
            Self::Leaderless | Self::Electing if cause == Some(Cause::Disk) => Some(Runbook::WalStalled),
            Self::Leaderless | Self::Electing | Self::NoCandidate => Some(Runbook::NoLeader),
            Self::HandoffReleased | Self::Elected | Self::New | Self::LeaseHolderUnreachable => Some(Runbook::NoLeader),
        }
    }
}

impl From<Diagnosis> for PartitionState {
    fn from(value: Diagnosis) -> Self {
        match value {
            Diagnosis::Serving => Self::Serving,
            Diagnosis::ServingDegraded => Self::ServingDegraded,
            Diagnosis::Slow => Self::Slow,
            Diagnosis::Stalled => Self::Stalled,
            Diagnosis::StorageFull => Self::StorageFull,
            Diagnosis::ServingWithoutObservers => Self::ServingWithoutObservers,
            Diagnosis::HandingOver => Self::HandingOver,
            Diagnosis::HandoffReleased => Self::HandoffReleased,
            Diagnosis::Elected => Self::Elected,
            Diagnosis::New => Self::New,
            Diagnosis::LeaseHolderUnreachable => Self::LeaseHolderUnreachable,
            Diagnosis::Leaderless => Self::Leaderless,
            Diagnosis::Electing => Self::Electing,
            Diagnosis::NoCandidate => Self::NoCandidate,
            Diagnosis::NoMajority => Self::NoMajority,
            Diagnosis::SuspectLogs => Self::SuspectLogs,
            Diagnosis::AllReplicaRecovery => Self::AllReplicaRecovery,
            Diagnosis::NeedsOperator => Self::NeedsOperator,
            Diagnosis::ObserversWithoutMajority => Self::ObserversWithoutMajority,
        }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        PartitionState::from(*self).fmt(f)
    }
}

impl ReplicaProblem {
    /// The runbook for this problem.
    #[must_use]
    pub fn runbook(&self) -> Runbook {
        match self {
            Self::Dead(_) | Self::Silent(_) | Self::Disconnected | Self::NoReport => Runbook::NodeDead,
            Self::WalFailed => Runbook::WalPoisoned,
            Self::DiskStalled(_) => Runbook::WalStalled,
            Self::EmptyDisk => Runbook::NeedsOperator,
            Self::Lost | Self::Quarantined | Self::SuspectLog | Self::DiskFailed => Runbook::ReplicaSuspect,
            Self::Lagging(_) => Runbook::ReplicaLagging,
            Self::LowDiskSpace(_) => Runbook::DiskFull,
            Self::SlowLinks => Runbook::SlowLinks,
        }
    }
}
