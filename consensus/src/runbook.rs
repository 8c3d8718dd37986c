//! The runbooks that alarms and explanations point to.

use std::fmt;

/// A page of `docs/runbooks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Runbook {
    /// A partition without a serving leader.
    NoLeader,
    /// The observers have no majority, so leases expire.
    ObserversLost,
    /// A replica is quarantined or has a suspect log.
    ReplicaSuspect,
    /// A node exited with status 74.
    WalPoisoned,
    /// Flushes hang.
    WalStalled,
    /// A node is dead, silent or in a crash loop.
    NodeDead,
    /// A replica is far behind.
    ReplicaLagging,
    /// Cluster time jumped.
    ClockJump,
    /// Idempotency keys expire early.
    KeyWindowShortened,
    /// A leader's log is behind.
    LogBehind,
    /// A disk is nearly full.
    DiskFull,
    /// Fewer than a majority of the logs can be trusted.
    NeedsOperator,
    /// A majority of the observers lost their logs.
    ObserversRebuild,
    /// A node's network links are slow.
    SlowLinks,
    /// A node has reached its limit on client connections.
    ConnectionLimit,
    /// A consumer group is behind.
    GroupLagging,
    /// A certificate is about to expire, or its files are broken.
    Certificates,
    /// Uploads to the object store fail.
    ObjectStoreUnavailable,
    /// An object in the object store is missing or corrupt.
    ObjectDamaged,
}

impl Runbook {
    /// Every runbook.
    pub const ALL: [Self; 19] = [
        Self::NoLeader,
        Self::ObserversLost,
        Self::ReplicaSuspect,
        Self::WalPoisoned,
        Self::WalStalled,
        Self::NodeDead,
        Self::ReplicaLagging,
        Self::ClockJump,
        Self::KeyWindowShortened,
        Self::LogBehind,
        Self::DiskFull,
        Self::NeedsOperator,
        Self::ObserversRebuild,
        Self::SlowLinks,
        Self::ConnectionLimit,
        Self::GroupLagging,
        Self::Certificates,
        Self::ObjectStoreUnavailable,
        Self::ObjectDamaged,
    ];

    /// The file's path from the root of the repository.
    #[must_use]
    pub fn path(self) -> &'static str {
        match self {
            Self::NoLeader => "docs/runbooks/no-leader.md",
            Self::ObserversLost => "docs/runbooks/observers-lost.md",
            Self::ReplicaSuspect => "docs/runbooks/replica-suspect.md",
            Self::WalPoisoned => "docs/runbooks/wal-poisoned.md",
            Self::WalStalled => "docs/runbooks/wal-stalled.md",
            Self::NodeDead => "docs/runbooks/node-dead.md",
            Self::ReplicaLagging => "docs/runbooks/replica-lagging.md",
            Self::ClockJump => "docs/runbooks/clock-jump.md",
            Self::KeyWindowShortened => "docs/runbooks/keys-short.md",
            Self::LogBehind => "docs/runbooks/log-behind.md",
            Self::DiskFull => "docs/runbooks/disk-full.md",
            Self::NeedsOperator => "docs/runbooks/needs-operator.md",
            Self::ObserversRebuild => "docs/runbooks/observers-rebuild.md",
            Self::SlowLinks => "docs/runbooks/slow-links.md",
            Self::ConnectionLimit => "docs/runbooks/connection-limit.md",
            Self::GroupLagging => "docs/runbooks/group-lagging.md",
            Self::Certificates => "docs/runbooks/certificates.md",
            Self::ObjectStoreUnavailable => "docs/runbooks/object-store-unavailable.md",
            Self::ObjectDamaged => "docs/runbooks/object-damaged.md",
        }
    }
}

impl fmt::Display for Runbook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path())
    }
}
