//! What every request handler is given.

use std::collections::HashSet;
use std::sync::Arc;

use kafka_protocol::protocol::StrBytes;
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use quorate_host::security::{Access, Forwarded};
use quorate_proto::access::{Resource, Right};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::RaftGroupId;
use quorate_proto::names::{BadTopicName, TopicName};
use quorate_server::broker::{Broker, Caller, PartitionRef};
use quorate_server::limits::ByteSemaphore;
use uuid::Uuid;

use crate::cluster::{Cluster, Topic};
use crate::error::KafkaError;
use crate::groups::Coordinator;
use crate::positions::Positions;

/// The state that all connections share.
pub(crate) struct Listener {
    pub broker: Arc<Broker>,
    pub cluster: Arc<Cluster>,
    pub cluster_id: StrBytes,
    pub coordinator: Arc<Coordinator>,
    /// Memory for unusually large requests that are being received. Stalling them does not affect any other request.
    pub large_requests: ByteSemaphore,
}

/// One request of an authenticated client.
pub(crate) struct Call {
    pub listener: Arc<Listener>,
    pub caller: Caller,
    pub version: i16,
    pub client_id: StrBytes,
    /// Those of the connection.
    pub positions: Arc<Mutex<Positions>>,
}

/// The result of looking up a topic for a caller.
pub(crate) type FoundTopic = Result<Arc<Topic>, KafkaError>;

impl Call {
    pub fn broker(&self) -> &Broker {
        &self.listener.broker
    }

    pub fn cluster(&self) -> &Cluster {
        &self.listener.cluster
    }

    pub fn access(&self) -> &Access {
        &self.caller.access
    }

    /// Wraps a gRPC message so that its receiver checks and audits the caller, and not this node.
    pub fn forward<T>(&self, message: T) -> tonic::Request<T> {
        Forwarded::Client(self.access()).request(message)
    }

    /// Validates a topic's name, and returns it with the namespace.
    pub fn full_name(&self, name: &str) -> Result<String, KafkaError> {
        let full_name = format!("{}/{name}", self.cluster().namespace());
        let invalid = |bad: BadTopicName| KafkaError::new(ResponseError::InvalidTopicException, bad.to_string());
        full_name.parse::<TopicName>().map_err(invalid).map(|_| full_name)
    }

    /// Looks up a topic. The right is checked first, so that a refusal does not reveal whether the topic exists.
    pub fn topic(&self, right: Right, name: &str) -> FoundTopic {
        self.access().require(right, Resource::Topic(&self.full_name(name)?)).map_err(KafkaError::of_topic)?;
        let what = "no such topic; topics are not created automatically";
        let topic = self.cluster().routes().topic(name).cloned();
        topic.ok_or_else(|| KafkaError::new(ResponseError::UnknownTopicOrPartition, what))
    }

    pub fn topic_by_id(&self, right: Right, id: Uuid) -> FoundTopic {
        let topic = self.cluster().routes().topic_by_id(id).cloned().ok_or(ResponseError::UnknownTopicId)?;
        let forbidden = |_| ResponseError::TopicAuthorizationFailed;
        self.access().require(right, Resource::Topic(&topic.full_name)).map_err(forbidden)?;
        Ok(topic)
    }

    /// Validates a group's name, and checks the caller's right on it.
    pub fn group(&self, right: Right, name: &str) -> Result<GroupName, KafkaError> {
        let group = name.parse::<GroupName>();
        let group = group.map_err(|bad| KafkaError::new(ResponseError::InvalidGroupId, bad.to_string()))?;
        self.access().require(right, Resource::Group(name)).map_err(KafkaError::of_group)?;
        Ok(group)
    }

    /// The value of an `authorized_operations` field: a bit for each of Kafka's `AclOperation` values that the caller
    /// may use (KIP-430).
    pub fn authorized_operations(&self, is_requested: bool, resource: Resource<'_>) -> i32 {
        const READ: i32 = 1 << 3;
        const WRITE: i32 = 1 << 4;
        const CREATE: i32 = 1 << 5;
        const DELETE: i32 = 1 << 6;
        const DESCRIBE: i32 = 1 << 8;
        const DESCRIBE_CONFIGS: i32 = 1 << 10;
        const ALTER_CONFIGS: i32 = 1 << 11;
        let operations: &[(Right, i32)] = match resource {
            _ if !is_requested => return i32::MIN,
            Resource::Cluster => &[(Right::Describe, DESCRIBE | DESCRIBE_CONFIGS), (Right::Admin, CREATE)],
            Resource::Group(_) => &[(Right::Describe, DESCRIBE), (Right::Consume, READ), (Right::Manage, DELETE)],
            Resource::Topic(_) | Resource::NewTopic(_) => &[
                (Right::Describe, DESCRIBE | DESCRIBE_CONFIGS),
                (Right::Consume, READ),
                (Right::Publish, WRITE),
                (Right::Manage, CREATE | DELETE | ALTER_CONFIGS),
            ],
        };
        operations.iter().filter(|(right, _)| self.access().allows(*right, resource)).map(|(_, bits)| bits).sum()
    }
}

/// A partition of a topic that a request has named.
pub(crate) fn partition_of(topic: &FoundTopic, number: i32) -> Result<PartitionRef, KafkaError> {
    topic.clone()?.partition(number).ok_or_else(|| ResponseError::UnknownTopicOrPartition.into())
}

/// The partitions that one request has named. Repeating one must not multiply the work.
#[derive(Default)]
pub(crate) struct NamedPartitions(HashSet<Option<RaftGroupId>>);

impl NamedPartitions {
    /// Like [`partition_of`], but refuses a partition that was named before.
    pub fn add(&mut self, topic: &FoundTopic, number: i32) -> Result<PartitionRef, KafkaError> {
        let partition = partition_of(topic, number)?;
        self.0.insert(partition.group).then_some(partition).ok_or_else(|| ResponseError::InvalidRequest.into())
    }
}
