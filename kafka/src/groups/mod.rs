//! Consumer groups with Kafka's classic protocol (protocol G7).
//!
//! | module | purpose |
//! |---|---|
//! | this one | FindCoordinator, JoinGroup, SyncGroup, Heartbeat and LeaveGroup |
//! | `offsets` | OffsetCommit, OffsetFetch and OffsetDelete |
//! | `membership` | the rebalance state machine of one group |
//! | `lease` | makes this node the only writer of a group's offsets in a topic |
//! | `coordinator` | all groups of this node, and their timeouts |
//!
//! Two checks stop a stale commit. The coordinator refuses a member of an earlier generation, and the partition refuses
//! an earlier coordinator.

mod coordinator;
mod lease;
mod membership;
mod offsets;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::future::try_join_all;
use kafka_protocol::messages::find_coordinator_response::Coordinator as FoundCoordinator;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::groups::truncate;
use quorate_proto::ids::NodeId;
use quorate_proto::limits::NAME_MAX;
use uuid::Uuid;

pub(crate) use coordinator::Coordinator;
pub(crate) use membership::Membership;
pub(crate) use offsets::{offset_commit, offset_delete, offset_fetch};

use lease::describe_group;
use membership::{Answer, Joined, Profile, Sender};

use crate::call::Call;
use crate::cluster::{Endpoint, Routes};
use crate::error::{code_of, text_of, KafkaError};
use crate::in_order;
use crate::wire::consumer::{subscribed_topics, PROTOCOL_TYPE};

/// The allowed values of `session.timeout.ms`.
const SESSION_TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(1_800);
/// The number of assignors that a member may offer.
const PROTOCOLS_MAX: usize = 16;
/// The memory that a member is charged in addition to its subscriptions.
const MEMBER_OVERHEAD: usize = 2 << 10;
const GROUP_KEY: i8 = 0;
const TRANSACTION_KEY: i8 = 1;
const MANY_KEYS_VERSION: i16 = 4;
const SKIP_ASSIGNMENT_VERSION: i16 = 9;
const MANY_LEAVING_VERSION: i16 = 3;

pub(crate) async fn find_coordinator(call: &Call, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let key_type = request.key_type;
    let keys = if call.version < MANY_KEYS_VERSION { vec![request.key] } else { request.coordinator_keys };
    let found = in_order(keys, |key| async move {
        let result = match key_type {
            GROUP_KEY => locate(call, &key).await,
            TRANSACTION_KEY => Err(KafkaError::new(crate::NO_TRANSACTIONS, "Quorate does not support transactions")),
            _ => Err(ResponseError::InvalidRequest.into()),
        };
        let found = FoundCoordinator::default().with_error_code(code_of(&result)).with_error_message(text_of(&result));
        let at = result.unwrap_or(Endpoint { id: BrokerId(-1), host: "".into(), port: -1 });
        found.with_key(key).with_node_id(at.id).with_host(at.host).with_port(at.port)
    });
    let (mut found, response) = (found.await, FindCoordinatorResponse::default());
    match found.pop_if(|_| call.version < MANY_KEYS_VERSION) {
        Some(only) => response
            .with_error_code(only.error_code)
            .with_error_message(only.error_message)
            .with_node_id(only.node_id)
            .with_host(only.host)
            .with_port(only.port),
        None => response.with_coordinators(found),
    }
}

async fn locate(call: &Call, name: &str) -> Result<Endpoint, KafkaError> {
    let group = call.group(Right::Describe, name)?;
    let holder = match call.listener.coordinator.inspect(&group, |_| ()) {
        Some(()) => call.cluster().node().get(),
        None => describe_group(call.cluster(), name).await.map_or(0, |group| group.kafka_coordinator),
    };
    let routes = call.cluster().routes();
    let endpoint = coordinator_of(&routes, name, holder).and_then(|node| routes.endpoint(node));
    endpoint.ok_or_else(|| ResponseError::CoordinatorNotAvailable.into())
}

/// The node that clients should use for a group. `holder` is the node that the observers name, or 0. This is advice: the
/// leases decide.
pub(crate) fn coordinator_of(routes: &Routes, group: &str, holder: u64) -> Option<NodeId> {
    Some(NodeId(holder)).filter(|node| routes.endpoint(*node).is_some()).or_else(|| routes.preferred_coordinator(group))
}

pub(crate) async fn join_group(call: &Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let member = |(id, instance_id, metadata): (String, Option<String>, Bytes)| {
        let member = JoinGroupResponseMember::default().with_member_id(id.into()).with_metadata(metadata);
        member.with_group_instance_id(instance_id.map(Into::into))
    };
    match join(call, &request).await {
        Ok(joined) => JoinGroupResponse::default()
            .with_generation_id(joined.generation)
            .with_protocol_type(Some(PROTOCOL_TYPE.into()))
            .with_protocol_name(Some(joined.protocol.into()))
            .with_leader(joined.leader.into())
            .with_skip_assignment(joined.skip_assignment)
            .with_member_id(joined.member_id.into())
            .with_members(joined.members.into_iter().map(member).collect()),
        Err(error) => JoinGroupResponse::default().with_error_code(error.code()).with_member_id(request.member_id),
    }
}

async fn join(call: &Call, request: &JoinGroupRequest) -> Result<Joined, KafkaError> {
    let (coordinator, routes) = (&call.listener.coordinator, call.cluster().routes());
    let group = call.group(Right::Consume, &request.group_id)?;
    let profile = profile(call, request)?;
    let topics = profile.topics.iter().filter_map(|name| routes.topic(name));
    let leases = topics.map(|topic| coordinator.lease(&group, topic)).collect::<Result<Vec<_>, _>>()?;
    try_join_all(leases.iter().map(|lease| lease.grants())).await?;
    let new_id =
        format!("{}-{}", profile.instance_id.as_ref().unwrap_or(&profile.client_id), Uuid::from_u128(rand::random()));
    let can_skip_assignment = call.version >= SKIP_ASSIGNMENT_VERSION;
    let joined = coordinator.update_and_report(&group, |members, now| {
        members.join(&request.member_id, new_id, profile, can_skip_assignment, now)
    })?;
    // From here on, the member's subscription keeps the leases.
    drop(leases);
    wait(joined).await
}

/// Validates a JoinGroup request, and copies what the coordinator keeps of it.
fn profile(call: &Call, request: &JoinGroupRequest) -> Result<Profile, KafkaError> {
    let millis = |value: i32| Duration::from_millis(value.try_into().unwrap_or(0));
    let session_timeout = millis(request.session_timeout_ms);
    if !SESSION_TIMEOUTS.contains(&session_timeout) {
        return Err(ResponseError::InvalidSessionTimeout.into());
    }
    // Without topics there is no lease, so other users of the protocol, such as Kafka Connect, could get two leaders.
    if request.protocol_type != *PROTOCOL_TYPE || request.protocols.len() > PROTOCOLS_MAX {
        return Err(ResponseError::InconsistentGroupProtocol.into());
    }
    if request.group_instance_id.as_ref().is_some_and(|id| id.len() > NAME_MAX) {
        return Err(ResponseError::InvalidRequest.into());
    }
    let mut topics = BTreeSet::new();
    for protocol in &request.protocols {
        topics.append(&mut subscribed_topics(protocol.metadata.clone()).map_err(|_| ResponseError::InvalidRequest)?);
    }
    let may_consume = |full_name: String| call.access().allows(Right::Consume, Resource::Topic(&full_name));
    topics.retain(|name| call.full_name(name).is_ok_and(may_consume));
    let bytes = request.protocols.iter().map(|protocol| protocol.name.len() + protocol.metadata.len());
    let bytes = bytes.chain(topics.iter().map(|name| size_of::<String>() + name.len())).sum::<usize>();
    let bytes = MEMBER_OVERHEAD + bytes;
    let memory = call.listener.coordinator.reserve_memory(bytes)?;
    Ok(Profile {
        instance_id: request.group_instance_id.as_ref().map(ToString::to_string),
        client_id: truncate(&call.client_id, NAME_MAX).to_owned(),
        host: call.access().address().ip(),
        principal: call.access().principal().to_string(),
        joined_at: SystemTime::now(),
        session_timeout,
        // Version 0 has only the session timeout.
        rebalance_timeout: if call.version == 0 { session_timeout } else { millis(request.rebalance_timeout_ms) },
        protocols: request
            .protocols
            .iter()
            .map(|p| (p.name.to_string(), Bytes::copy_from_slice(&p.metadata)))
            .collect(),
        topics,
        bytes,
        _memory: Some(memory),
    })
}

async fn wait<T>(answer: Answer<T>) -> Result<T, KafkaError> {
    Ok(answer.await.unwrap_or(Err(ResponseError::NotCoordinator))?)
}

pub(crate) async fn sync_group(call: &Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let sender = Sender { member_id: &request.member_id, instance_id: request.group_instance_id.as_deref() };
    let assignments = request
        .assignments
        .iter()
        .map(|given| (given.member_id.to_string(), Bytes::copy_from_slice(&given.assignment)));
    let result = async {
        let group = call.group(Right::Consume, &request.group_id)?;
        let bytes = request.assignments.iter().map(|given| given.assignment.len()).sum();
        let assignments = (assignments.collect(), Some(call.listener.coordinator.reserve_memory(bytes)?));
        let (protocol, assigned) = call.listener.coordinator.update_and_report(&group, |members, now| {
            let assigned = members.sync(sender, request.generation_id, assignments, now)?;
            Ok((members.protocol().to_owned(), assigned))
        })?;
        wait(assigned).await.map(|assignment| (protocol, assignment))
    };
    match result.await {
        Ok((protocol, assignment)) => SyncGroupResponse::default()
            .with_protocol_type(Some(PROTOCOL_TYPE.into()))
            .with_protocol_name(Some(protocol.into()))
            .with_assignment(assignment),
        Err(error) => SyncGroupResponse::default().with_error_code(error.code()),
    }
}

pub(crate) fn heartbeat(call: &Call, request: &HeartbeatRequest) -> HeartbeatResponse {
    let sender = Sender { member_id: &request.member_id, instance_id: request.group_instance_id.as_deref() };
    let result = call.group(Right::Consume, &request.group_id).and_then(|group| {
        call.listener.coordinator.update(&group, |members, now| members.heartbeat(sender, request.generation_id, now))
    });
    HeartbeatResponse::default().with_error_code(code_of(&result))
}

pub(crate) async fn leave_group(call: &Call, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let (coordinator, response) = (&call.listener.coordinator, LeaveGroupResponse::default());
    let group = match call.group(Right::Consume, &request.group_id) {
        Ok(group) => group,
        Err(error) => return response.with_error_code(error.code()),
    };
    let leave = |member_id: &str, instance_id: Option<&str>| {
        code_of(&coordinator.update(&group, |members, now| members.leave(Sender { member_id, instance_id }, now)))
    };
    let response = if call.version < MANY_LEAVING_VERSION {
        response.with_error_code(leave(&request.member_id, None))
    } else {
        let members = request.members.into_iter().map(|member| {
            MemberResponse::default()
                .with_error_code(leave(&member.member_id, member.group_instance_id.as_deref()))
                .with_member_id(member.member_id)
                .with_group_instance_id(member.group_instance_id)
        });
        response.with_members(members.collect())
    };
    coordinator.release_unused(&group).await;
    response
}
