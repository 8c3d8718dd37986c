//! ListGroups, DescribeGroups and DeleteGroups. They cover native groups too.

use std::collections::BTreeSet;

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse, GroupId,
    ListGroupsRequest, ListGroupsResponse,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::refusal::Reason;
use quorate_proto::v1::{self, groups_client::GroupsClient, GroupState};
use uuid::Uuid;

use crate::call::Call;
use crate::cluster::{operation_id, response, short_name};
use crate::error::{code_of, KafkaError};
use crate::groups::{coordinator_of, Membership};
use crate::in_order;
use crate::wire::consumer::{self, PROTOCOL_TYPE};

const GROUP_TYPE: &str = "classic";
/// The name under which the observers' assignor appears.
const NATIVE_PROTOCOL: &str = "quorate";

fn state_name(state: GroupState) -> &'static str {
    match state {
        GroupState::Stable => "Stable",
        GroupState::Rebalancing => "CompletingRebalance",
        GroupState::Empty => "Empty",
        _ => "Unknown",
    }
}

/// Clients ask every node and join the answers, so each node lists only the groups that it would coordinate.
pub(crate) async fn list_groups(call: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let listed = call.cluster().call_observers(|channel| async move {
        response(GroupsClient::new(channel).list_groups(call.forward(v1::ListGroupsRequest {})).await)
    });
    let groups = match listed.await {
        Ok(listed) => listed.groups,
        Err(refusal) => return ListGroupsResponse::default().with_error_code(KafkaError::of_group(refusal).code()),
    };
    let routes = call.cluster().routes();
    let passes = |filter: &[StrBytes], value| filter.is_empty() || filter.iter().any(|f| f.eq_ignore_ascii_case(value));
    let list = |group: v1::GroupSummary| {
        let local_state = call.listener.coordinator.inspect(&group.name.parse().ok()?, Membership::state);
        let state = local_state.unwrap_or(state_name(group.state()));
        let is_ours = coordinator_of(&routes, &group.name, group.kafka_coordinator) == Some(call.cluster().node());
        (is_ours && passes(&request.states_filter, state) && passes(&request.types_filter, GROUP_TYPE)).then(|| {
            ListedGroup::default()
                .with_group_id(GroupId(group.name.into()))
                .with_protocol_type(PROTOCOL_TYPE.into())
                .with_group_state(state.into())
                .with_group_type(GROUP_TYPE.into())
        })
    };
    ListGroupsResponse::default().with_groups(groups.into_iter().filter_map(list).collect())
}

pub(crate) async fn describe_groups(call: &Call, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let wants_operations = request.include_authorized_operations;
    let (mut names, mut seen) = (request.groups, BTreeSet::new());
    names.retain(|name| seen.insert(name.clone()));
    let groups = in_order(names, |name| async move {
        let described = match describe_group(call, &name).await {
            Ok(group) => {
                group.with_authorized_operations(call.authorized_operations(wants_operations, Resource::Group(&name)))
            }
            Err(error) => DescribedGroup::default().with_error_code(error.code()),
        };
        described.with_group_id(name)
    });
    DescribeGroupsResponse::default().with_groups(groups.await)
}

async fn describe_group(call: &Call, name: &str) -> Result<DescribedGroup, KafkaError> {
    let group = call.group(Right::Describe, name)?;
    if let Some(described) = call.listener.coordinator.inspect(&group, describe_local) {
        return Ok(described);
    }
    let described = call.cluster().call_observers(|channel| async move {
        let request = v1::DescribeGroupRequest { group: name.to_owned() };
        response(GroupsClient::new(channel).describe_group(call.forward(request)).await)
    });
    let answer = DescribedGroup::default().with_protocol_type(PROTOCOL_TYPE.into());
    match described.await {
        Ok(group) if group.kafka_coordinator == call.cluster().node().get() => {
            Ok(answer.with_group_state("Empty".into()))
        }
        Ok(group) if group.kafka_coordinator != 0 => Err(ResponseError::NotCoordinator.into()),
        Ok(group) => Ok(answer
            .with_group_state(state_name(group.state()).into())
            .with_protocol_data(if group.members.is_empty() { "" } else { NATIVE_PROTOCOL }.into())
            .with_members(group.members.into_iter().map(|member| native_member(call, member)).collect())),
        Err(refusal) if refusal.reason == Reason::UnknownGroup => {
            Ok(DescribedGroup::default().with_group_state("Dead".into()))
        }
        Err(refusal) => Err(KafkaError::of_group(refusal)),
    }
}

fn describe_local(group: &Membership) -> DescribedGroup {
    let members = group.members().iter().map(|(id, member)| {
        DescribedGroupMember::default()
            .with_member_id(id.clone().into())
            .with_group_instance_id(member.profile.instance_id.clone().map(Into::into))
            .with_client_id(member.profile.client_id.clone().into())
            .with_client_host(format!("/{}", member.profile.host).into())
            .with_member_metadata(member.profile.metadata(group.protocol()).cloned().unwrap_or_default())
            .with_member_assignment(member.assignment.clone())
    });
    DescribedGroup::default()
        .with_group_state(group.state().into())
        .with_protocol_type(PROTOCOL_TYPE.into())
        .with_protocol_data(group.protocol().to_owned().into())
        .with_members(members.collect())
}

fn native_member(call: &Call, member: v1::MemberDescription) -> DescribedGroupMember {
    let topic = short_name(&member.topic, call.cluster().namespace()).unwrap_or(&member.topic);
    DescribedGroupMember::default()
        .with_member_id(Uuid::from_slice(&member.member_id).unwrap_or_default().to_string().into())
        .with_member_metadata(consumer::subscription(topic))
        .with_member_assignment(consumer::assignment(topic, &member.partitions))
        .with_client_id(member.name.into())
}

pub(crate) async fn delete_groups(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let results = in_order(request.groups_names, |name| async move {
        let code = code_of(&delete_group(call, &name).await);
        DeletableGroupResult::default().with_group_id(name).with_error_code(code)
    });
    DeleteGroupsResponse::default().with_results(results.await)
}

async fn delete_group(call: &Call, name: &str) -> Result<(), KafkaError> {
    let group = call.group(Right::Manage, name)?.to_string();
    let request = &v1::DeleteGroupRequest { group, operation_id: operation_id(), ..Default::default() };
    let deleted = call.cluster().call_observers(|channel| async move {
        response(GroupsClient::new(channel).delete_group(call.forward(request.clone())).await)
    });
    deleted.await.map(drop).map_err(KafkaError::of_group)
}
