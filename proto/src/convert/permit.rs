//! Conversions of permits and of the observers' gossip.

use std::time::Duration;

use super::{all, micros, required, ConvertError};
use crate::control::{
    DiskSpace, FlushedPosition, LastHeard, LeadershipEnd, LogIntegrity, ObserverIncarnation, ObserverInfo, Permit,
    PermitKind, PlannedHandoff, RejoinInfo,
};
use crate::ids::{
    ConfigVersion, DiskId, FeatureLevel, Incarnation, LogIndex, NodeId, PermitEpoch, RaftGroupId, ReplicaId, Term,
};
use crate::internal as wire;
use crate::time::{BootTime, LogTime};

impl From<LeadershipEnd> for wire::LeadershipEnd {
    fn from(fact: LeadershipEnd) -> Self {
        let fact = match fact {
            LeadershipEnd::Released { replica, term } => {
                wire::leadership_end::Fact::Released(wire::Released { replica: replica.get(), term: term.get() })
            }
            LeadershipEnd::Dead { replica, incarnation } => {
                wire::leadership_end::Fact::Dead(wire::Dead { replica: replica.get(), incarnation: incarnation.get() })
            }
        };
        Self { fact: Some(fact) }
    }
}

impl TryFrom<wire::LeadershipEnd> for LeadershipEnd {
    type Error = ConvertError;

    fn try_from(raw: wire::LeadershipEnd) -> Result<Self, ConvertError> {
        match required(raw.fact, "LeadershipEnd", "fact")? {
            wire::leadership_end::Fact::Released(fact) => Ok(Self::Released {
                replica: required(ReplicaId(fact.replica).non_zero(), "Released", "replica")?,
                term: Term(fact.term),
            }),
            wire::leadership_end::Fact::Dead(fact) => Ok(Self::Dead {
                replica: required(ReplicaId(fact.replica).non_zero(), "Dead", "replica")?,
                incarnation: Incarnation(fact.incarnation),
            }),
        }
    }
}

impl From<Permit> for wire::Permit {
    fn from(permit: Permit) -> Self {
        Self {
            raft_group_id: permit.group.get(),
            epoch: permit.epoch.get(),
            candidate: permit.candidate.get(),
            candidate_incarnation: permit.candidate_incarnation.get(),
            config_version: permit.config_version.get(),
            evidence: permit.evidence.into_iter().map(Into::into).collect(),
            predecessors_ended: permit.predecessors_ended,
            kind: match permit.kind {
                PermitKind::Normal => 0,
                PermitKind::AllReplicaRecovery => 1,
                PermitKind::BreakGlass => 2,
                PermitKind::SoleSurvivor => 3,
            },
            handoff: permit.handoff.map(|planned| wire::PlannedHandoff {
                from: planned.from.get(),
                term: planned.term.get(),
                lease_start: planned.lease_start.0,
                forced: planned.forced,
            }),
            open_holders: permit
                .open_holders
                .into_iter()
                .map(|(replica, incarnation)| holder(replica, incarnation))
                .collect(),
            flushed: permit.flushed.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<FlushedPosition> for wire::FlushedPosition {
    fn from(FlushedPosition { replica, term, index }: FlushedPosition) -> Self {
        Self { replica: replica.get(), term: term.get(), index: index.get() }
    }
}

impl From<wire::FlushedPosition> for FlushedPosition {
    fn from(raw: wire::FlushedPosition) -> Self {
        Self { replica: ReplicaId(raw.replica), term: Term(raw.term), index: LogIndex(raw.index) }
    }
}

fn holder(replica: ReplicaId, incarnation: Incarnation) -> wire::Holder {
    wire::Holder { replica: replica.get(), incarnation: incarnation.get() }
}

impl TryFrom<wire::Permit> for Permit {
    type Error = ConvertError;

    fn try_from(raw: wire::Permit) -> Result<Self, ConvertError> {
        Ok(Self {
            group: required(RaftGroupId(raw.raft_group_id).non_zero(), "Permit", "raft_group_id")?,
            epoch: required(PermitEpoch(raw.epoch).non_zero(), "Permit", "epoch")?,
            candidate: required(ReplicaId(raw.candidate).non_zero(), "Permit", "candidate")?,
            candidate_incarnation: Incarnation(raw.candidate_incarnation),
            config_version: ConfigVersion(raw.config_version),
            evidence: all(raw.evidence)?,
            predecessors_ended: raw.predecessors_ended,
            kind: match raw.kind {
                0 => PermitKind::Normal,
                1 => PermitKind::AllReplicaRecovery,
                2 => PermitKind::BreakGlass,
                3 => PermitKind::SoleSurvivor,
                other => return Err(ConvertError::new("Permit", "kind", format!("unknown value {other}"))),
            },
            handoff: raw.handoff.map(PlannedHandoff::try_from).transpose()?,
            open_holders: raw
                .open_holders
                .into_iter()
                .map(|h| (ReplicaId(h.replica), Incarnation(h.incarnation)))
                .collect(),
            flushed: raw.flushed.into_iter().map(Into::into).collect(),
        })
    }
}

impl TryFrom<wire::PlannedHandoff> for PlannedHandoff {
    type Error = ConvertError;

    fn try_from(raw: wire::PlannedHandoff) -> Result<Self, ConvertError> {
        Ok(Self {
            from: required(ReplicaId(raw.from).non_zero(), "PlannedHandoff", "from")?,
            term: Term(raw.term),
            lease_start: BootTime(raw.lease_start),
            forced: raw.forced,
        })
    }
}

impl From<ObserverInfo> for wire::ObserverInfo {
    fn from(info: ObserverInfo) -> Self {
        Self {
            node: info.node.get(),
            name: info.name,
            address: info.address,
            incarnation: info.incarnation.get(),
            pid: info.pid,
            version: info.version,
            disk_space: info.disk_space.number(),
            stalled: info.stalled,
            log_damaged: info.log_damaged,
            log_integrity: info.log_integrity.number(),
            feature_level: info.feature_level.get(),
        }
    }
}

impl TryFrom<wire::ObserverInfo> for ObserverInfo {
    type Error = ConvertError;

    fn try_from(raw: wire::ObserverInfo) -> Result<Self, ConvertError> {
        Ok(Self {
            node: required(NodeId(raw.node).non_zero(), "ObserverInfo", "node")?,
            name: raw.name,
            address: raw.address,
            incarnation: Incarnation(raw.incarnation),
            pid: raw.pid,
            version: raw.version,
            disk_space: DiskSpace::from_number(raw.disk_space),
            stalled: raw.stalled,
            log_damaged: raw.log_damaged,
            log_integrity: LogIntegrity::from_number(raw.log_integrity),
            feature_level: FeatureLevel(raw.feature_level),
        })
    }
}

impl From<LastHeard> for wire::LastHeard {
    fn from(table: LastHeard) -> Self {
        let heard = |(node, incarnation, age): (NodeId, Incarnation, Duration)| wire::NodeContact {
            node: node.get(),
            incarnation: incarnation.get(),
            age_us: micros(age),
        };
        Self {
            observer: Some(table.observer.into()),
            wall_us: table.wall.0,
            steady_time_us: table.steady_time.0,
            nodes: table.nodes.into_iter().map(heard).collect(),
            rejoin: Some(table.rejoin.into()),
            denials: table.denials,
        }
    }
}

impl TryFrom<wire::LastHeard> for LastHeard {
    type Error = ConvertError;

    fn try_from(raw: wire::LastHeard) -> Result<Self, ConvertError> {
        let heard = |heard: wire::NodeContact| {
            let node = required(NodeId(heard.node).non_zero(), "NodeContact", "node")?;
            Ok((node, Incarnation(heard.incarnation), Duration::from_micros(heard.age_us)))
        };
        Ok(Self {
            observer: required(raw.observer, "LastHeard", "observer")?.try_into()?,
            wall: LogTime(raw.wall_us),
            steady_time: LogTime(raw.steady_time_us),
            nodes: raw.nodes.into_iter().map(heard).collect::<Result<_, ConvertError>>()?,
            rejoin: required(raw.rejoin, "LastHeard", "rejoin")?.try_into()?,
            denials: raw.denials,
        })
    }
}

impl From<RejoinInfo> for wire::RejoinInfo {
    fn from(rejoin: RejoinInfo) -> Self {
        let incarnation_info = |incarnation_info: ObserverIncarnation| wire::ObserverIncarnation {
            node: incarnation_info.node.get(),
            incarnation: incarnation_info.incarnation.get(),
            disk_id: incarnation_info.disk.to_string(),
        };
        Self {
            disk_id: rejoin.disk.to_string(),
            term: rejoin.term.get(),
            last_term: rejoin.last.0.get(),
            last_index: rejoin.last.1.get(),
            heard: rejoin.heard.into_iter().map(incarnation_info).collect(),
        }
    }
}

impl TryFrom<wire::RejoinInfo> for RejoinInfo {
    type Error = ConvertError;

    fn try_from(raw: wire::RejoinInfo) -> Result<Self, ConvertError> {
        let incarnation_info = |incarnation_info: wire::ObserverIncarnation| {
            Ok(ObserverIncarnation {
                node: required(NodeId(incarnation_info.node).non_zero(), "ObserverIncarnation", "node")?,
                incarnation: Incarnation(incarnation_info.incarnation),
                disk: required(DiskId::from_hex(&incarnation_info.disk_id), "ObserverIncarnation", "disk_id")?,
            })
        };
        Ok(Self {
            disk: required(DiskId::from_hex(&raw.disk_id), "RejoinInfo", "disk_id")?,
            term: Term(raw.term),
            last: (Term(raw.last_term), LogIndex(raw.last_index)),
            heard: raw.heard.into_iter().map(incarnation_info).collect::<Result<_, ConvertError>>()?,
        })
    }
}
