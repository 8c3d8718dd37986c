//! Conversions of heartbeats, replica reports and leases.

use std::time::Duration;

use super::{all, micros, required, ConvertError};
use crate::control::{
    DiskSpace, Heartbeat, KeyHorizon, LeaseItem, LeaseRequest, LeaseResponse, LeaseVerdict, OverloadLevel,
    ReplicaReport, Role, Stall, StallCause,
};
use crate::ids::{ConfigVersion, LogIndex, NodeId, Offset, PermitEpoch, RaftGroupId, ReplicaId, Term};
use crate::internal as wire;
use crate::time::{BootTime, LogTime};

impl From<ReplicaReport> for wire::ReplicaReport {
    fn from(report: ReplicaReport) -> Self {
        Self {
            raft_group_id: report.group.get(),
            replica: report.replica.get(),
            term: report.term.get(),
            role: match report.role {
                Role::Follower => 0,
                Role::Candidate => 1,
                Role::Leader => 2,
                Role::Quarantined => 3,
            },
            leader: report.leader.map_or(0, ReplicaId::get),
            won_epoch: report.won_epoch.get(),
            last_term: report.last_term.get(),
            last_index: report.last_index.get(),
            committed: report.committed.get(),
            applied: report.applied.get(),
            hears_quorum: report.hears_quorum,
            fence_lost: report.fence_lost,
            leader_silent: report.leader_silent,
            suspect_log: report.suspect_log,
            resigned_for_fence: report.resigned_for_fence,
            seen_epoch: report.seen_epoch.get(),
            serving: report.serving,
            lease_remaining_us: micros(report.lease_remaining),
            high_watermark: report.high_watermark.get(),
            digest: report.digest,
            wants_permit: report.wants_permit,
            matched: report
                .matched
                .into_iter()
                .map(|(replica, index)| wire::Matched { replica: replica.get(), index: index.get() })
                .collect(),
            config_version: report.config_version.get(),
            learner: report.learner,
            change: report.change.map(Into::into),
            refused_epoch: report.refused_epoch.get(),
            low_watermark: report.low_watermark.get(),
            gap_offsets: report.gap_offsets,
            stored_bytes: report.stored_bytes,
            oldest_record_us: report.oldest_record_time.0,
            tiering: report.tiering.as_deref().cloned(),
            keys_since_us: report.keys.since.0,
            key_window_shortened: report.keys.shortened,
            overload: report.overload.number(),
            expiry_paused: report.expiry_paused,
            stall: report.stall.map(Into::into),
            shedding: report.shedding,
        }
    }
}

impl TryFrom<wire::ReplicaReport> for ReplicaReport {
    type Error = ConvertError;

    fn try_from(raw: wire::ReplicaReport) -> Result<Self, ConvertError> {
        Ok(Self {
            group: required(RaftGroupId(raw.raft_group_id).non_zero(), "ReplicaReport", "raft_group_id")?,
            replica: required(ReplicaId(raw.replica).non_zero(), "ReplicaReport", "replica")?,
            term: Term(raw.term),
            role: match raw.role {
                0 => Role::Follower,
                1 => Role::Candidate,
                2 => Role::Leader,
                3 => Role::Quarantined,
                other => return Err(ConvertError::new("ReplicaReport", "role", format!("unknown value {other}"))),
            },
            leader: ReplicaId(raw.leader).non_zero(),
            won_epoch: PermitEpoch(raw.won_epoch),
            last_term: Term(raw.last_term),
            last_index: LogIndex(raw.last_index),
            committed: LogIndex(raw.committed),
            applied: LogIndex(raw.applied),
            hears_quorum: raw.hears_quorum,
            fence_lost: raw.fence_lost,
            leader_silent: raw.leader_silent,
            suspect_log: raw.suspect_log,
            resigned_for_fence: raw.resigned_for_fence,
            seen_epoch: PermitEpoch(raw.seen_epoch),
            serving: raw.serving,
            lease_remaining: Duration::from_micros(raw.lease_remaining_us),
            high_watermark: Offset(raw.high_watermark),
            digest: raw.digest,
            wants_permit: raw.wants_permit,
            matched: raw.matched.into_iter().map(|m| (ReplicaId(m.replica), LogIndex(m.index))).collect(),
            config_version: ConfigVersion(raw.config_version),
            learner: raw.learner,
            change: raw.change.map(TryInto::try_into).transpose()?,
            refused_epoch: PermitEpoch(raw.refused_epoch),
            low_watermark: Offset(raw.low_watermark),
            gap_offsets: raw.gap_offsets,
            stored_bytes: raw.stored_bytes,
            oldest_record_time: LogTime(raw.oldest_record_us),
            tiering: raw.tiering.map(Box::new),
            keys: KeyHorizon { since: LogTime(raw.keys_since_us), shortened: raw.key_window_shortened },
            overload: OverloadLevel::from_number(raw.overload),
            expiry_paused: raw.expiry_paused,
            stall: raw.stall.map(TryInto::try_into).transpose()?,
            shedding: raw.shedding,
        })
    }
}

impl From<Stall> for wire::Stall {
    fn from(stall: Stall) -> Self {
        Self {
            term: stall.term.get(),
            since: stall.since.0,
            until: stall.until.map(|until| until.0),
            interrupted: stall.interrupted,
            cause: stall.cause as u32,
        }
    }
}

impl TryFrom<wire::Stall> for Stall {
    type Error = ConvertError;

    fn try_from(raw: wire::Stall) -> Result<Self, ConvertError> {
        Ok(Self {
            term: Term(raw.term),
            since: BootTime(raw.since),
            until: raw.until.map(BootTime),
            interrupted: raw.interrupted,
            cause: required(StallCause::ALL.get(raw.cause as usize).copied(), "Stall", "cause")?,
        })
    }
}

impl From<Heartbeat> for wire::Heartbeat {
    fn from(heartbeat: Heartbeat) -> Self {
        Self {
            seq: heartbeat.seq,
            sent: heartbeat.sent.0,
            wal_age_us: micros(heartbeat.wal_age),
            disk_ok: heartbeat.disk_ok,
            draining: heartbeat.draining,
            reports: heartbeat.reports.into_iter().map(Into::into).collect(),
            partial: heartbeat.partial,
            delta: heartbeat.delta,
            disk_space: heartbeat.disk_space.number(),
            free_bytes: heartbeat.free_bytes,
            key_capacity: heartbeat.key_capacity,
            degraded_peers: heartbeat.degraded_peers.into_iter().map(NodeId::get).collect(),
            connection_limit_reached: heartbeat.connection_limit_reached,
            object_store_id: heartbeat.object_store.to_wire(),
            min_free_bytes: heartbeat.min_free_bytes,
            shard: heartbeat.shard.index() as u32,
            shards: heartbeat.shard.count(),
            guaranteed_keys_stored: heartbeat.guaranteed_keys_stored,
            incoming_snapshots: heartbeat
                .incoming_snapshots
                .into_iter()
                .map(|(group, bytes)| wire::IncomingSnapshot { raft_group_id: group.get(), bytes })
                .collect(),
        }
    }
}

impl TryFrom<wire::Heartbeat> for Heartbeat {
    type Error = ConvertError;

    fn try_from(raw: wire::Heartbeat) -> Result<Self, ConvertError> {
        Ok(Self {
            seq: raw.seq,
            sent: BootTime(raw.sent),
            wal_age: Duration::from_micros(raw.wal_age_us),
            disk_ok: raw.disk_ok,
            draining: raw.draining,
            reports: all(raw.reports)?,
            partial: raw.partial,
            delta: raw.delta,
            disk_space: DiskSpace::from_number(raw.disk_space),
            free_bytes: raw.free_bytes,
            key_capacity: raw.key_capacity,
            degraded_peers: raw.degraded_peers.into_iter().map(NodeId).collect(),
            connection_limit_reached: raw.connection_limit_reached,
            object_store: crate::control::ObjectStoreId::from_wire(raw.object_store_id),
            min_free_bytes: raw.min_free_bytes,
            shard: crate::control::Shard::new(raw.shard, raw.shards.max(1))
                .ok_or_else(|| ConvertError::new("Heartbeat", "shard", "not below the number of shards"))?,
            guaranteed_keys_stored: raw.guaranteed_keys_stored,
            incoming_snapshots: raw
                .incoming_snapshots
                .into_iter()
                .map(|one| (RaftGroupId(one.raft_group_id), one.bytes))
                .collect(),
        })
    }
}

impl From<LeaseItem> for wire::LeaseItem {
    fn from(item: LeaseItem) -> Self {
        Self {
            raft_group_id: item.group.get(),
            replica: item.replica.get(),
            term: item.term.get(),
            permit_epoch: item.permit_epoch.get(),
        }
    }
}

impl TryFrom<wire::LeaseItem> for LeaseItem {
    type Error = ConvertError;

    fn try_from(raw: wire::LeaseItem) -> Result<Self, ConvertError> {
        Ok(Self {
            group: required(RaftGroupId(raw.raft_group_id).non_zero(), "LeaseItem", "raft_group_id")?,
            replica: required(ReplicaId(raw.replica).non_zero(), "LeaseItem", "replica")?,
            term: required(Term(raw.term).non_zero(), "LeaseItem", "term")?,
            permit_epoch: PermitEpoch(raw.permit_epoch),
        })
    }
}

impl From<LeaseRequest> for wire::LeaseRequest {
    fn from(request: LeaseRequest) -> Self {
        Self {
            sent: request.sent.0,
            write_proof: request.write_proof,
            items: request.items.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::LeaseRequest> for LeaseRequest {
    type Error = ConvertError;

    fn try_from(raw: wire::LeaseRequest) -> Result<Self, ConvertError> {
        Ok(Self { sent: BootTime(raw.sent), write_proof: raw.write_proof, items: all(raw.items)? })
    }
}

impl From<LeaseResponse> for wire::LeaseResponse {
    fn from(answer: LeaseResponse) -> Self {
        let result = |(group, term, verdict): (RaftGroupId, Term, LeaseVerdict)| wire::LeaseResult {
            raft_group_id: group.get(),
            term: term.get(),
            verdict: match verdict {
                LeaseVerdict::Granted => 0,
                LeaseVerdict::Superseded => 1,
                LeaseVerdict::RetryLater => 2,
            },
            reason: String::new(),
        };
        Self {
            sent: answer.sent.0,
            cluster_time_us: answer.cluster_time.0,
            steady_time_us: answer.steady_time.0,
            forward_jump_accepted_us: answer.forward_jump_accepted.0,
            results: answer.results.into_iter().map(result).collect(),
        }
    }
}

impl TryFrom<wire::LeaseResponse> for LeaseResponse {
    type Error = ConvertError;

    fn try_from(raw: wire::LeaseResponse) -> Result<Self, ConvertError> {
        let result = |result: wire::LeaseResult| {
            let group = required(RaftGroupId(result.raft_group_id).non_zero(), "LeaseResult", "raft_group_id")?;
            let verdict = match result.verdict {
                0 => LeaseVerdict::Granted,
                1 => LeaseVerdict::Superseded,
                2 => LeaseVerdict::RetryLater,
                other => return Err(ConvertError::new("LeaseResult", "verdict", format!("unknown value {other}"))),
            };
            Ok((group, Term(result.term), verdict))
        };
        Ok(Self {
            sent: BootTime(raw.sent),
            cluster_time: LogTime(raw.cluster_time_us),
            steady_time: LogTime(raw.steady_time_us),
            forward_jump_accepted: LogTime(raw.forward_jump_accepted_us),
            results: raw.results.into_iter().map(result).collect::<Result<_, ConvertError>>()?,
        })
    }
}
