//! The control-plane messages between data nodes, observers and voters, as plain data. The rules that use them are in
//! `quorate-consensus`, and [`crate::convert`] maps them to protobuf.
//!
//! This file has permits, replica reports, leases and session messages. The submodules have membership, observer
//! gossip, retention settings, disk space, overload levels and stalls.

mod disk_space;
mod members;
mod object_store;
mod observers;
mod overload;
mod retention;
mod shard;
mod stall;

use bytes::Bytes;

use crate::ids::{
    ClusterId, ConfigVersion, DirectoryVersion, DiskId, FeatureLevel, Incarnation, LogIndex, NodeId, Offset,
    PermitEpoch, RaftGroupId, ReplicaId, Term,
};
use crate::time::{BootTime, LogTime};

pub use disk_space::DiskSpace;
pub use members::{Assignment, Assignments, ChangePhase, ChangeReport, MembershipChange, PeerInfo};
pub use object_store::ObjectStoreId;
pub use observers::{LastHeard, LogIntegrity, ObserverIncarnation, ObserverInfo, RejoinInfo};
pub use overload::OverloadLevel;
pub use retention::{KeyWindowLimits, Retention, RetentionChange};
pub use shard::Shard;
pub use stall::{Stall, StallCause};

/// Evidence that a replica's leadership has ended (protocol P1). Voters accept it only from a committed permit, or from
/// the leader's own release, which may be relayed in a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeadershipEnd {
    /// The replica will never serve in this term or an older one (H1, F3).
    Released {
        /// The former leader.
        replica: ReplicaId,
        /// The latest released term.
        term: Term,
    },
    /// This incarnation of the replica's node, and every older one, has exited (S2).
    Dead {
        /// The former leader.
        replica: ReplicaId,
        /// The latest incarnation that is known to have exited.
        incarnation: Incarnation,
    },
}

/// Which of the normal election rules a permit relaxes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PermitKind {
    /// None.
    #[default]
    Normal,
    /// Every replica has reported its log, so replicas with a suspect log may vote (B2).
    AllReplicaRecovery,
    /// An operator forces the election. This is audited.
    BreakGlass,
    /// An operator has declared all other members lost, so the candidate is the only member (B2).
    SoleSurvivor,
}

/// The condition of a permit for a planned handoff (H1): it is valid only once `from` has released `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlannedHandoff {
    /// The outgoing leader.
    pub from: ReplicaId,
    /// The outgoing leader's term.
    pub term: Term,
    /// Start of the new leader's first lease, on its own clock: when it sent the report on which the permit is based.
    pub lease_start: BootTime,
    /// The leader's links are slow (S4): it steps down even if the candidate does not catch up in time.
    pub forced: bool,
}

/// The last flushed entry of a replica's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlushedPosition {
    /// The replica.
    pub replica: ReplicaId,
    /// The entry's term.
    pub term: Term,
    /// The entry's index.
    pub index: LogIndex,
}

/// The observers' consent to one election, committed in their log (P1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permit {
    /// The partition.
    pub group: RaftGroupId,
    /// Increases with each permit of the partition. At most one leader is elected per epoch.
    pub epoch: PermitEpoch,
    /// The only replica that may campaign under this permit.
    pub candidate: ReplicaId,
    /// The incarnation of the candidate's node for which the permit is valid.
    pub candidate_incarnation: Incarnation,
    /// The membership version that the observers knew.
    pub config_version: ConfigVersion,
    /// How the leadership of each earlier leader ended, as far as is known.
    pub evidence: Vec<LeadershipEnd>,
    /// Every earlier permit holder has released its term, has exited, or is the candidate's own process (V1c).
    pub predecessors_ended: bool,
    /// Unless `predecessors_ended`: the earlier holders that may still be active. A candidate that has just started
    /// must ask them (V1c).
    pub open_holders: Vec<(ReplicaId, Incarnation)>,
    /// Which of the normal election rules a permit relaxes.
    pub kind: PermitKind,
    /// Set for a planned handoff.
    pub handoff: Option<PlannedHandoff>,
    /// The last flushed position that each replica reported to the sending observer. A replica whose log is shorter was
    /// rolled back to a disk snapshot (B2). This field is not part of the committed permit.
    pub flushed: Vec<FlushedPosition>,
}

impl Permit {
    /// The candidate and its incarnation.
    #[must_use]
    pub fn holder(&self) -> (ReplicaId, Incarnation) {
        (self.candidate, self.candidate_incarnation)
    }
}

/// The Raft role of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Follows, or waits for a leader.
    #[default]
    Follower,
    /// Campaigns under a permit.
    Candidate,
    /// The Raft leader. It serves requests only while rule F1 holds.
    Leader,
    /// Excluded from the group because its data cannot be trusted (M3).
    Quarantined,
}

/// One replica's state as its node reports it (P2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The partition.
    pub group: RaftGroupId,
    /// The replica.
    pub replica: ReplicaId,
    /// Its Raft term.
    pub term: Term,
    /// The Raft role of a replica.
    pub role: Role,
    /// The leader that it knows of, which may be itself.
    pub leader: Option<ReplicaId>,
    /// The permit epoch under which that leader was elected.
    pub won_epoch: PermitEpoch,
    /// Term of the last flushed entry.
    pub last_term: Term,
    /// Index of the last flushed entry.
    pub last_index: LogIndex,
    /// Commit index.
    pub committed: LogIndex,
    /// Applied index.
    pub applied: LogIndex,
    /// It has heard from a majority of the replicas' nodes, counting its own, within the fence timeout.
    pub hears_quorum: bool,
    /// It is a leader that has lost quorum contact.
    pub fence_lost: bool,
    /// It is a follower that has not heard from its leader for longer than the fence timeout.
    pub leader_silent: bool,
    /// Its log may have lost flushed entries, so it can veto an election but not vote (B2).
    pub suspect_log: bool,
    /// It stepped down for lack of quorum contact within the last 10 s.
    pub resigned_for_fence: bool,
    /// The latest permit epoch that it has seen.
    pub seen_epoch: PermitEpoch,
    /// The latest permit whose holder requested this replica's vote with a shorter log (P2).
    pub refused_epoch: PermitEpoch,
    /// It is a leader that may serve requests (F1).
    pub serving: bool,
    /// Time left of its lease.
    pub lease_remaining: std::time::Duration,
    /// Offset after the last committed and applied record.
    pub high_watermark: Offset,
    /// Digest chain at `high_watermark`; empty if unknown.
    pub digest: Bytes,
    /// Its election timeout has expired, and it would campaign if it had a permit (V4).
    pub wants_permit: bool,
    /// Leader only: the matched index of each replica.
    pub matched: Vec<(ReplicaId, LogIndex)>,
    /// The membership version that it has applied.
    pub config_version: ConfigVersion,
    /// It is not a voter in that membership: it is a learner, or has been removed.
    pub learner: bool,
    /// Leader only: the state of the membership change in progress.
    pub change: Option<ChangeReport>,
    /// The first offset that can still be read (W6).
    pub low_watermark: Offset,
    /// The number of offsets between the watermarks that are in gaps (protocol R3).
    pub gap_offsets: u64,
    /// The estimated size of the replica's segments, in bytes.
    pub stored_bytes: u64,
    /// Log time of the oldest record; zero = none or unknown.
    pub oldest_record_time: LogTime,
    /// How far back its key window reaches (I7).
    pub keys: KeyHorizon,
    /// Leader only: the priorities that it sheds because its log is behind.
    pub overload: OverloadLevel,
    /// Expiry is paused until an operator accepts a clock jump (W5).
    pub expiry_paused: bool,
    /// The current stall of this replica as a leader, or else its last one.
    pub stall: Option<Stall>,
    /// Leader only: it refused a publish for overload within the last 3 s.
    pub shedding: bool,
    /// Leader only: the state of tiered storage, if the partition uses it.
    pub tiering: Option<Box<crate::v1::TieringStatus>>,
}

impl ReplicaReport {
    /// The number of retained records.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.high_watermark.get().saturating_sub(self.low_watermark.get()).saturating_sub(self.gap_offsets)
    }
}

/// How far back a key window reaches (I7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyHorizon {
    /// All keys applied after this time are retained; zero = none has been evicted.
    pub since: LogTime,
    /// Keys younger than the guaranteed 24 h were evicted because the window was full.
    pub shortened: bool,
}

/// A data node's heartbeat to every observer. It is sent only after a token has passed through the event loop and the
/// WAL queue, which shows that both make progress (B4).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The heartbeat's sequence number within the session.
    pub seq: u64,
    /// The node's clock when it sent this.
    pub sent: BootTime,
    /// Duration of the flush that the token waited for; zero = none.
    pub wal_age: std::time::Duration,
    /// The log has neither failed nor stalled.
    pub disk_ok: bool,
    /// The node is being drained.
    pub draining: bool,
    /// The sender. `reports` covers only its replicas. `draining` and `degraded_peers` count only from the primary.
    pub shard: Shard,
    /// The shard's replicas: all of them, unless `partial` or `delta` is set.
    pub reports: Vec<ReplicaReport>,
    /// `reports` holds only changed replicas, and says nothing about the others.
    pub partial: bool,
    /// `reports` holds only changed replicas, and earlier reports of this session still apply to the others.
    pub delta: bool,
    /// Free disk space (B5).
    pub disk_space: DiskSpace,
    /// Free bytes on the disk that holds records and keys; 0 = unknown.
    pub free_bytes: u64,
    /// The node's capacity for idempotency keys; 0 = unknown.
    pub key_capacity: u64,
    /// How many of the keys that its topics guarantee are already on its disk.
    pub guaranteed_keys_stored: u64,
    /// Incoming snapshot transfers, each with the bytes received so far.
    pub incoming_snapshots: Vec<(RaftGroupId, u64)>,
    /// Peers whose links this node has found to be slow (S4).
    pub degraded_peers: Vec<NodeId>,
    /// The limit on client connections, if it has been reached recently.
    pub connection_limit_reached: Option<u64>,
    /// The object store that the node has reached (T7).
    pub object_store: ObjectStoreId,
    /// The node refuses publishes once fewer bytes than this are free (B5).
    pub min_free_bytes: u64,
}

/// A request to grant or renew one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseItem {
    /// The partition.
    pub group: RaftGroupId,
    /// The requesting leader.
    pub replica: ReplicaId,
    /// Its term.
    pub term: Term,
    /// The permit epoch under which it was elected.
    pub permit_epoch: PermitEpoch,
}

/// All lease requests of a node, in one message (L3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseRequest {
    /// The holder's clock when it sent this. The lease period starts at this instant (L2).
    pub sent: BootTime,
    /// A flush was completed within the last second (L4).
    pub write_proof: bool,
    /// One item per partition.
    pub items: Vec<LeaseItem>,
}

/// The observers' decision on one lease request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseVerdict {
    /// Valid for 8 s from `sent`.
    Granted,
    /// Another leader has superseded this one, or the term was released. The leader must step down (F3).
    Superseded,
    /// Not granted yet, for example for lack of a write proof or an observer quorum. The leader should retry.
    RetryLater,
}

/// The response to a [`LeaseRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseResponse {
    /// Echoes the request's `sent`.
    pub sent: BootTime,
    /// The observers' median wall clock (W5).
    pub cluster_time: LogTime,
    /// Cluster time without the clock jumps that no operator has accepted; zero = unknown.
    pub steady_time: LogTime,
    /// When an operator last accepted a forward clock jump; zero = never or unknown.
    pub forward_jump_accepted: LogTime,
    /// One verdict per item.
    pub results: Vec<(RaftGroupId, Term, LeaseVerdict)>,
}

/// Identifies a data node. It is the first message of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The node's cluster, which must be the observers' cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Increases with every start.
    pub incarnation: Incarnation,
    /// Identity of its data directory.
    pub disk: DiskId,
    /// The `host:port` for clients.
    pub address: String,
    /// The `host:port` for peers.
    pub peer_address: String,
    /// The `host:port` for Kafka clients; empty = none.
    pub kafka_address: String,
    /// Rack, host or zone.
    pub fault_domain: String,
    /// Proof that this incarnation holds the lock that the previous one held (S2).
    pub lock: LockProof,
    /// Hexadecimal BLAKE3 hash of the supervisor's secret; empty = no supervisor.
    pub supervisor_hash: String,
    /// Software version.
    pub version: String,
    /// Process id, for operators on the same host.
    pub pid: u32,
    /// Its data directory holds no replicas, so it may replace a lost disk (M1).
    pub fresh: bool,
    /// Version of its cached directory; zero = none (M5). Not stored in the directory.
    pub cached_directory_version: DirectoryVersion,
    /// Creation time of that directory, which distinguishes it from a rebuilt one. Not stored in the directory.
    pub cached_directory_created_at: LogTime,
    /// The highest feature level that it supports; zero means the first.
    pub feature_level: FeatureLevel,
}

/// Identifies the exclusive lock of a data directory on one boot of one host. If two incarnations present equal proofs,
/// the older process has exited, because the kernel granted its lock to the newer one (S2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockProof {
    /// Kernel's boot id.
    pub boot_id: String,
    /// Device of the lock file.
    pub dev: u64,
    /// Inode of the lock file.
    pub ino: u64,
}

/// A supervisor's report that a node process has exited (S2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExitNotice {
    /// The node.
    pub node: NodeId,
    /// The incarnation that exited.
    pub incarnation: Incarnation,
    /// Authenticates the sender as that node's supervisor.
    pub secret: String,
    /// The exit code if it is not negative, otherwise the negated signal number.
    pub status: i32,
}

/// A message from a data node to an observer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionUp {
    /// The first message of a session.
    Hello(Hello),
    /// A heartbeat with replica reports.
    Heartbeat(Heartbeat),
    /// Requests or renews leases.
    Lease(LeaseRequest),
    /// A leader has released its term, for a handoff (H1) or because it was fenced (F3).
    Release {
        /// The partition.
        group: RaftGroupId,
        /// The former leader.
        replica: ReplicaId,
        /// The released term.
        term: Term,
        /// The cause was a loss of quorum contact.
        for_fence: bool,
        /// How long its current flush has been stalled; zero = no stall. It has acknowledged nothing in that time (B4).
        flush_stall: std::time::Duration,
    },
    /// A replica's election timeout has expired, and it asks the observers to issue a permit (V4).
    RequestPermit {
        /// The partition.
        group: RaftGroupId,
        /// The requesting replica.
        replica: ReplicaId,
    },
    /// The timings of a failover, sent after the first acknowledged publish.
    FailoverTimings(FailoverTimings),
    /// The node's cached directory, encoded, for observers that have an older one or none (M5).
    Directory(Bytes),
    /// A refused call or a failed login, for the audit log.
    Denial(Box<crate::v1::AuditRecord>),
}

/// A message from an observer to a data node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionDown {
    /// The session is open.
    Welcome {
        /// The observer that sends this.
        observer: NodeId,
        /// The observer leader, if known.
        observer_leader: Option<NodeId>,
        /// The current cluster time.
        cluster_time: LogTime,
    },
    /// The session is refused.
    Refused {
        /// An explanation for the operator.
        reason: String,
        /// The node must stop, and must not restart with this identity.
        fatal: bool,
        /// The node must restart with an incarnation above this one, because its disk was replaced (M1).
        raise_above: Option<Incarnation>,
    },
    /// Committed permits. Only the observer leader sends them, to every replica's node.
    Permits(Vec<Permit>),
    /// The response to a lease request.
    Lease(LeaseResponse),
    /// The replicas that the node must host.
    Assignments(Assignments),
    /// An encoded directory for the node to cache. If it is empty, it requests the node's cached copy (M5).
    Directory(Bytes),
    /// Acknowledges a heartbeat.
    HeartbeatAck {
        /// The heartbeat's `seq`.
        seq: u64,
        /// The heartbeat's `sent`.
        sent: BootTime,
        /// Cluster time when it was received.
        cluster_time: LogTime,
        /// The observer leader, if known.
        observer_leader: Option<NodeId>,
        /// From the observer leader to a draining node: no other node can take over its leaderships at present.
        no_drain_target: bool,
        /// Cluster time at which an operator last accepted a clock jump (W5); zero = never.
        time_accepted: LogTime,
        /// Like `time_accepted`, for forward jumps only.
        forward_jump_accepted: LogTime,
        /// The observer supports [`Heartbeat::delta`].
        accepts_deltas: bool,
    },
}

/// When each step of an election completed, measured on the new leader from its receipt of the permit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FailoverTimings {
    /// The partition.
    pub group: RaftGroupId,
    /// The new term.
    pub term: Term,
    /// The permit used.
    pub permit_epoch: PermitEpoch,
    /// It had a majority of the votes.
    pub elected: std::time::Duration,
    /// Its no-op entry was applied.
    pub noop_committed: std::time::Duration,
    /// It received its first lease.
    pub lease: std::time::Duration,
    /// It acknowledged its first publish.
    pub first_ack: std::time::Duration,
    /// When the previous leader last served, if known.
    pub last_served: Option<LastServed>,
}

/// When the previous leader last served, as seen by its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastServed {
    /// When its last record was applied, or its first uncommitted record began to wait. In microseconds after the
    /// receipt of the permit; negative if before.
    pub last_us: i64,
    /// It left uncommitted entries, so publishes were waiting. Otherwise it may simply have been idle.
    pub waited: bool,
}
