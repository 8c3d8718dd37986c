//! Conversions of the messages between a data node, or its supervisor, and an observer.

use std::time::Duration;

use bytes::Bytes;

use super::{all, micros, required, ConvertError, PROTOCOL_VERSION};
use crate::control::{
    Assignment, Assignments, ExitNotice, FailoverTimings, Hello, LastServed, LockProof, PeerInfo, Retention,
    SessionDown, SessionUp,
};
use crate::groups::BadName;
use crate::ids::{
    ClusterId, ConfigVersion, DirectoryVersion, DiskId, FeatureLevel, Incarnation, NodeId, PartitionNo, PermitEpoch,
    RaftGroupId, ReplicaId, Term, TopicId,
};
use crate::internal as wire;
use crate::time::{BootTime, LogTime};

impl From<Hello> for wire::Hello {
    fn from(hello: Hello) -> Self {
        Self {
            cluster_id: hello.cluster.to_string(),
            node: hello.node.get(),
            node_name: hello.name,
            incarnation: hello.incarnation.get(),
            disk_id: hello.disk.to_string(),
            address: hello.address,
            peer_address: hello.peer_address,
            kafka_address: hello.kafka_address,
            fault_domain: hello.fault_domain,
            boot_id: hello.lock.boot_id,
            lock_dev: hello.lock.dev,
            lock_ino: hello.lock.ino,
            supervisor_hash: hello.supervisor_hash,
            version: hello.version,
            pid: hello.pid,
            protocol_version: PROTOCOL_VERSION,
            assignments_version: 0,
            fresh: hello.fresh,
            cached_directory_version: hello.cached_directory_version.get(),
            cached_directory_created_at_us: hello.cached_directory_created_at.0,
            feature_level: hello.feature_level.get(),
        }
    }
}

impl TryFrom<wire::Hello> for Hello {
    type Error = ConvertError;

    fn try_from(raw: wire::Hello) -> Result<Self, ConvertError> {
        if raw.protocol_version > PROTOCOL_VERSION {
            let problem = format!("{} is newer than {PROTOCOL_VERSION}, upgrade this side first", raw.protocol_version);
            return Err(ConvertError::new("Hello", "protocol_version", problem));
        }
        Ok(Self {
            cluster: required(ClusterId::from_hex(&raw.cluster_id), "Hello", "cluster_id")?,
            node: required(NodeId(raw.node).non_zero(), "Hello", "node")?,
            name: raw.node_name,
            incarnation: required(Incarnation(raw.incarnation).non_zero(), "Hello", "incarnation")?,
            disk: required(DiskId::from_hex(&raw.disk_id), "Hello", "disk_id")?,
            address: raw.address,
            peer_address: raw.peer_address,
            kafka_address: raw.kafka_address,
            fault_domain: raw.fault_domain,
            lock: LockProof { boot_id: raw.boot_id, dev: raw.lock_dev, ino: raw.lock_ino },
            supervisor_hash: raw.supervisor_hash,
            version: raw.version,
            pid: raw.pid,
            fresh: raw.fresh,
            cached_directory_version: DirectoryVersion(raw.cached_directory_version),
            cached_directory_created_at: LogTime(raw.cached_directory_created_at_us),
            feature_level: FeatureLevel(raw.feature_level),
        })
    }
}

impl From<FailoverTimings> for wire::FailoverTimings {
    fn from(timings: FailoverTimings) -> Self {
        Self {
            raft_group_id: timings.group.get(),
            term: timings.term.get(),
            permit_epoch: timings.permit_epoch.get(),
            elected_us: micros(timings.elected),
            noop_committed_us: micros(timings.noop_committed),
            lease_us: micros(timings.lease),
            first_ack_us: micros(timings.first_ack),
            last_served_us: timings.last_served.map(|served| served.last_us),
            waited: timings.last_served.is_some_and(|served| served.waited),
        }
    }
}

impl TryFrom<wire::FailoverTimings> for FailoverTimings {
    type Error = ConvertError;

    fn try_from(raw: wire::FailoverTimings) -> Result<Self, ConvertError> {
        Ok(Self {
            group: required(RaftGroupId(raw.raft_group_id).non_zero(), "FailoverTimings", "raft_group_id")?,
            term: Term(raw.term),
            permit_epoch: PermitEpoch(raw.permit_epoch),
            elected: Duration::from_micros(raw.elected_us),
            noop_committed: Duration::from_micros(raw.noop_committed_us),
            lease: Duration::from_micros(raw.lease_us),
            first_ack: Duration::from_micros(raw.first_ack_us),
            last_served: raw.last_served_us.map(|last_us| LastServed { last_us, waited: raw.waited }),
        })
    }
}

impl From<SessionUp> for wire::SessionUp {
    fn from(message: SessionUp) -> Self {
        use wire::session_up::Kind;
        let kind = match message {
            SessionUp::Hello(hello) => Kind::Hello(hello.into()),
            SessionUp::Heartbeat(heartbeat) => Kind::Heartbeat(heartbeat.into()),
            SessionUp::Lease(request) => Kind::Lease(request.into()),
            SessionUp::Release { group, replica, term, for_fence, flush_stall } => Kind::Release(wire::ReleaseNotice {
                raft_group_id: group.get(),
                replica: replica.get(),
                term: term.get(),
                for_fence,
                flush_stall_us: micros(flush_stall),
            }),
            SessionUp::RequestPermit { group, replica } => {
                Kind::RequestPermit(wire::PermitRequest { raft_group_id: group.get(), replica: replica.get() })
            }
            SessionUp::FailoverTimings(timings) => Kind::FailoverTimings(timings.into()),
            SessionUp::Denial(record) => Kind::Denial(*record),
            SessionUp::Directory(snapshot) => Kind::Directory(wire::DirectorySnapshot { snapshot }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<wire::SessionUp> for SessionUp {
    type Error = ConvertError;

    fn try_from(raw: wire::SessionUp) -> Result<Self, ConvertError> {
        use wire::session_up::Kind;
        Ok(match required(raw.kind, "SessionUp", "kind")? {
            Kind::Hello(hello) => Self::Hello(hello.try_into()?),
            Kind::Heartbeat(heartbeat) => Self::Heartbeat(heartbeat.try_into()?),
            Kind::Lease(request) => Self::Lease(request.try_into()?),
            Kind::Release(notice) => Self::Release {
                group: required(RaftGroupId(notice.raft_group_id).non_zero(), "ReleaseNotice", "raft_group_id")?,
                replica: required(ReplicaId(notice.replica).non_zero(), "ReleaseNotice", "replica")?,
                term: Term(notice.term),
                for_fence: notice.for_fence,
                flush_stall: Duration::from_micros(notice.flush_stall_us),
            },
            Kind::RequestPermit(ask) => Self::RequestPermit {
                group: required(RaftGroupId(ask.raft_group_id).non_zero(), "PermitRequest", "raft_group_id")?,
                replica: required(ReplicaId(ask.replica).non_zero(), "PermitRequest", "replica")?,
            },
            Kind::Denial(record) => Self::Denial(Box::new(record)),
            Kind::FailoverTimings(timings) => Self::FailoverTimings(timings.try_into()?),
            Kind::Directory(known) => Self::Directory(known.snapshot),
        })
    }
}

impl From<Assignments> for wire::Assignments {
    fn from(all: Assignments) -> Self {
        let peer = |peer: PeerInfo| wire::PeerAddress {
            node: peer.node.get(),
            name: peer.name,
            peer_address: peer.peer_address,
            incarnation: peer.incarnation.get(),
            address: peer.address,
        };
        let member = |(replica, node): (ReplicaId, NodeId)| wire::Member { replica: replica.get(), node: node.get() };
        let assignment = |one: Assignment| wire::Assignment {
            raft_group_id: one.group.get(),
            replica: one.replica.get(),
            topic: one.topic,
            topic_id: Bytes::copy_from_slice(&one.topic_id.to_bytes()),
            partition: one.partition.get(),
            partition_count: one.partition_count,
            partitioner: one.partitioner.into(),
            recovered_from: one.recovered_from.map(|id| id.to_bytes().to_vec().into()).unwrap_or_default(),
            lost_through_us: one.lost_through.0,
            members: one.members.into_iter().map(member).collect(),
            config_version: one.config_version.get(),
            change: one.change.map(Into::into),
            settings: Some(one.retention.into()),
            deleted: one.deleted,
            consumer_groups: one.consumer_groups.iter().map(Into::into).collect(),
        };
        let retired = |(group, replica): (RaftGroupId, ReplicaId)| wire::Retired {
            raft_group_id: group.get(),
            replica: replica.get(),
        };
        Self {
            version: all.version.get(),
            peers: all.peers.into_iter().map(peer).collect(),
            replicas: all.replicas.into_iter().map(assignment).collect(),
            retired: all.retired.into_iter().map(retired).collect(),
            feature_level: all.feature_level.get(),
        }
    }
}

impl TryFrom<wire::PeerAddress> for PeerInfo {
    type Error = ConvertError;

    fn try_from(raw: wire::PeerAddress) -> Result<Self, ConvertError> {
        Ok(Self {
            node: required(NodeId(raw.node).non_zero(), "PeerAddress", "node")?,
            name: raw.name,
            peer_address: raw.peer_address,
            address: raw.address,
            incarnation: Incarnation(raw.incarnation),
        })
    }
}

impl TryFrom<wire::Assignment> for Assignment {
    type Error = ConvertError;

    fn try_from(raw: wire::Assignment) -> Result<Self, ConvertError> {
        let member = |member: wire::Member| {
            Ok((
                required(ReplicaId(member.replica).non_zero(), "Member", "replica")?,
                required(NodeId(member.node).non_zero(), "Member", "node")?,
            ))
        };
        Ok(Self {
            partitioner: raw.partitioner(),
            recovered_from: TopicId::from_slice(&raw.recovered_from),
            lost_through: LogTime(raw.lost_through_us),
            group: required(RaftGroupId(raw.raft_group_id).non_zero(), "Assignment", "raft_group_id")?,
            replica: required(ReplicaId(raw.replica).non_zero(), "Assignment", "replica")?,
            topic: raw.topic,
            topic_id: required(TopicId::from_slice(&raw.topic_id), "Assignment", "topic_id")?,
            partition: PartitionNo(raw.partition),
            partition_count: raw.partition_count,
            members: raw.members.into_iter().map(member).collect::<Result<_, ConvertError>>()?,
            config_version: ConfigVersion(raw.config_version),
            change: raw.change.map(TryInto::try_into).transpose()?,
            retention: Retention::from(raw.settings),
            deleted: raw.deleted,
            consumer_groups: (raw.consumer_groups.into_iter().map(TryInto::try_into).collect::<Result<_, BadName>>())
                .map_err(|bad| ConvertError::new("Assignment", "consumer_groups", bad.to_string()))?,
        })
    }
}

impl TryFrom<wire::Assignments> for Assignments {
    type Error = ConvertError;

    fn try_from(raw: wire::Assignments) -> Result<Self, ConvertError> {
        let retired = |one: wire::Retired| {
            Ok((
                required(RaftGroupId(one.raft_group_id).non_zero(), "Retired", "raft_group_id")?,
                required(ReplicaId(one.replica).non_zero(), "Retired", "replica")?,
            ))
        };
        Ok(Self {
            version: DirectoryVersion(raw.version),
            peers: all(raw.peers)?,
            replicas: all(raw.replicas)?,
            retired: raw.retired.into_iter().map(retired).collect::<Result<_, ConvertError>>()?,
            feature_level: FeatureLevel(raw.feature_level),
        })
    }
}

impl From<SessionDown> for wire::SessionDown {
    fn from(message: SessionDown) -> Self {
        use wire::session_down::Kind;
        let id = |node: Option<NodeId>| node.map_or(0, NodeId::get);
        let kind = match message {
            SessionDown::Welcome { observer, observer_leader, cluster_time } => Kind::Welcome(wire::Welcome {
                observer: observer.get(),
                observer_leader: id(observer_leader),
                cluster_time_us: cluster_time.0,
            }),
            SessionDown::Refused { reason, fatal, raise_above } => {
                Kind::Refused(wire::Refused { reason, fatal, raise_above: raise_above.map_or(0, Incarnation::get) })
            }
            SessionDown::Permits(permits) => {
                Kind::Permits(wire::Permits { permits: permits.into_iter().map(Into::into).collect() })
            }
            SessionDown::Lease(answer) => Kind::Lease(answer.into()),
            SessionDown::Assignments(all) => Kind::Assignments(all.into()),
            SessionDown::Directory(snapshot) => Kind::Directory(wire::DirectorySnapshot { snapshot }),
            SessionDown::HeartbeatAck {
                seq,
                sent,
                cluster_time,
                observer_leader,
                no_drain_target,
                time_accepted,
                forward_jump_accepted,
                accepts_deltas: remembers,
            } => Kind::Heartbeat(wire::HeartbeatAck {
                seq,
                cluster_time_us: cluster_time.0,
                sent: sent.0,
                observer_leader: id(observer_leader),
                no_drain_target,
                time_accepted_us: time_accepted.0,
                forward_jump_accepted_us: forward_jump_accepted.0,
                accepts_deltas: remembers,
            }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<wire::SessionDown> for SessionDown {
    type Error = ConvertError;

    fn try_from(raw: wire::SessionDown) -> Result<Self, ConvertError> {
        use wire::session_down::Kind;
        Ok(match required(raw.kind, "SessionDown", "kind")? {
            Kind::Welcome(welcome) => Self::Welcome {
                observer: required(NodeId(welcome.observer).non_zero(), "Welcome", "observer")?,
                observer_leader: NodeId(welcome.observer_leader).non_zero(),
                cluster_time: LogTime(welcome.cluster_time_us),
            },
            Kind::Refused(refused) => Self::Refused {
                reason: refused.reason,
                fatal: refused.fatal,
                raise_above: Incarnation(refused.raise_above).non_zero(),
            },
            Kind::Permits(permits) => Self::Permits(all(permits.permits)?),
            Kind::Lease(answer) => Self::Lease(answer.try_into()?),
            Kind::Assignments(all) => Self::Assignments(all.try_into()?),
            Kind::Directory(known) => Self::Directory(known.snapshot),
            Kind::Heartbeat(ack) => Self::HeartbeatAck {
                seq: ack.seq,
                sent: BootTime(ack.sent),
                cluster_time: LogTime(ack.cluster_time_us),
                observer_leader: NodeId(ack.observer_leader).non_zero(),
                no_drain_target: ack.no_drain_target,
                time_accepted: LogTime(ack.time_accepted_us),
                forward_jump_accepted: LogTime(ack.forward_jump_accepted_us),
                accepts_deltas: ack.accepts_deltas,
            },
        })
    }
}

/// Encodes an exit notice. The supervisor builds its `keep_alive` messages itself.
#[must_use]
pub fn exit_notice_to_wire(cluster: ClusterId, notice: ExitNotice) -> wire::ExitNoticeRequest {
    wire::ExitNoticeRequest {
        cluster_id: cluster.to_string(),
        node: notice.node.get(),
        incarnation: notice.incarnation.get(),
        supervisor_secret: notice.secret,
        exit_status: notice.status,
        keep_alive: false,
    }
}

/// Decodes the cluster ID and the notice. The notice is `None` for a keep-alive message.
///
/// # Errors
/// The cluster ID is malformed, or the node or incarnation is missing.
pub fn exit_notice_from_wire(raw: wire::ExitNoticeRequest) -> Result<(ClusterId, Option<ExitNotice>), ConvertError> {
    let cluster = required(ClusterId::from_hex(&raw.cluster_id), "ExitNoticeRequest", "cluster_id")?;
    if raw.keep_alive {
        return Ok((cluster, None));
    }
    let notice = ExitNotice {
        node: required(NodeId(raw.node).non_zero(), "ExitNoticeRequest", "node")?,
        incarnation: required(Incarnation(raw.incarnation).non_zero(), "ExitNoticeRequest", "incarnation")?,
        secret: raw.supervisor_secret,
        status: raw.exit_status,
    };
    Ok((cluster, Some(notice)))
}
