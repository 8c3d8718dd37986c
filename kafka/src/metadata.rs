//! Metadata and DescribeCluster. Both are answered from the node's copy of the routes.

use std::collections::{BTreeMap, HashSet};

use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, MetadataRequest, MetadataResponse,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::ids::NodeId;
use quorate_proto::v1::PartitionRoute;

use crate::call::Call;
use crate::cluster::{leader_epoch, Endpoint, Routes, Topic};

/// The first version in which a topic's name may be null.
const NULL_NAME_VERSION: i16 = 12;
const BROKER_ENDPOINTS: i8 = 1;

pub(crate) async fn metadata(call: &Call, request: MetadataRequest) -> MetadataResponse {
    let routes = call.cluster().routes();
    let named = request.topics.iter().flatten().filter_map(|wanted| routes.topic(wanted.name.as_ref()?));
    let named: BTreeMap<_, _> = named.map(|topic| (topic.id, topic)).collect();
    // The delay must not reveal a topic that the caller may not see.
    let visible =
        named.values().filter(|topic| call.access().allows(Right::Describe, Resource::Topic(&topic.full_name)));
    let leaders = visible.flat_map(|topic| &topic.partitions).map(|route| NodeId(route.leader_node)).collect();
    call.cluster().wait_for_failovers(leaders).await;
    describe_topics(call, &request)
}

fn describe_topics(call: &Call, request: &MetadataRequest) -> MetadataResponse {
    let routes = call.cluster().routes();
    let describe = |topic: &Topic| {
        let resource = Resource::Topic(&topic.full_name);
        let operations = call.authorized_operations(request.include_topic_authorized_operations, resource);
        MetadataResponseTopic::default()
            .with_name(Some(topic.name.clone()))
            .with_topic_id(topic.id)
            .with_partitions(topic.partitions.iter().map(|route| partition(&routes, route)).collect())
            .with_topic_authorized_operations(operations)
    };
    let look_up = |wanted: &MetadataRequestTopic| {
        let found = match &wanted.name {
            Some(name) if !name.is_empty() || wanted.topic_id.is_nil() => call.topic(Right::Describe, name),
            _ => call.topic_by_id(Right::Describe, wanted.topic_id),
        };
        found.map(|topic| describe(&topic)).unwrap_or_else(|error| {
            let name = wanted.name.clone().or_else(|| (call.version < NULL_NAME_VERSION).then(Default::default));
            MetadataResponseTopic::default()
                .with_error_code(error.code())
                .with_name(name)
                .with_topic_id(wanted.topic_id)
        })
    };
    // Version 0 has no null list, and asks for all topics with an empty one.
    let topics = match request.topics.as_ref().filter(|topics| call.version > 0 || !topics.is_empty()) {
        Some(wanted) => {
            // A name that is repeated must not multiply the size of the response.
            let mut seen = HashSet::new();
            let is_new = |wanted: &&MetadataRequestTopic| match wanted.name.as_ref().filter(|name| !name.is_empty()) {
                Some(name) => seen.insert(Ok(name.clone())),
                None => seen.insert(Err(wanted.topic_id)),
            };
            wanted.iter().filter(is_new).map(look_up).collect()
        }
        None => {
            let is_visible = |topic: &&Topic| call.access().allows(Right::Describe, Resource::Topic(&topic.full_name));
            routes.topics().map(AsRef::as_ref).filter(is_visible).map(describe).collect()
        }
    };
    let broker =
        |at: Endpoint| MetadataResponseBroker::default().with_node_id(at.id).with_host(at.host).with_port(at.port);
    let operations = call.authorized_operations(request.include_cluster_authorized_operations, Resource::Cluster);
    MetadataResponse::default()
        .with_brokers(routes.endpoints().map(broker).collect())
        .with_cluster_id(Some(call.listener.cluster_id.clone()))
        .with_controller_id(controller(call, &routes))
        .with_topics(topics)
        .with_cluster_authorized_operations(operations)
}

/// Raft has no in-sync set. The replicas on live nodes stand in for it.
fn partition(routes: &Routes, route: &PartitionRoute) -> MetadataResponsePartition {
    let ids = |keep: fn(bool) -> bool| {
        let kept = route.replica_nodes.iter().filter(|node| keep(routes.endpoint(NodeId(**node)).is_some()));
        kept.filter_map(|node| i32::try_from(*node).ok()).map(BrokerId).collect()
    };
    let leader = routes.leader(route).map(|leader| leader.endpoint.id);
    MetadataResponsePartition::default()
        .with_error_code(if leader.is_some() { 0 } else { ResponseError::LeaderNotAvailable.code() })
        .with_partition_index(route.partition.cast_signed())
        .with_leader_id(leader.unwrap_or(BrokerId(-1)))
        .with_leader_epoch(leader_epoch(route.epoch))
        .with_replica_nodes(ids(|_| true))
        .with_isr_nodes(ids(|is_live| is_live))
        .with_offline_replicas(ids(|is_live| !is_live))
}

/// Every node forwards admin requests to the observers, so each names itself.
fn controller(call: &Call, routes: &Routes) -> BrokerId {
    routes.endpoint(call.cluster().node()).map_or(BrokerId(-1), |at| at.id)
}

pub(crate) fn describe_cluster(call: &Call, request: &DescribeClusterRequest) -> DescribeClusterResponse {
    if request.endpoint_type != BROKER_ENDPOINTS {
        return DescribeClusterResponse::default().with_error_code(ResponseError::MismatchedEndpointType.code());
    }
    let routes = call.cluster().routes();
    let broker =
        |at: Endpoint| DescribeClusterBroker::default().with_broker_id(at.id).with_host(at.host).with_port(at.port);
    let operations = call.authorized_operations(request.include_cluster_authorized_operations, Resource::Cluster);
    DescribeClusterResponse::default()
        .with_cluster_id(call.listener.cluster_id.clone())
        .with_controller_id(controller(call, &routes))
        .with_brokers(routes.endpoints().map(broker).collect())
        .with_cluster_authorized_operations(operations)
}
