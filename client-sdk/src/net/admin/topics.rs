//! [`Admin`] calls that manage topics.

use bytes::Bytes;
use quorate_proto::control::{Retention, RetentionChange};
use quorate_proto::ids::TopicId;
use quorate_proto::refusal::Refusal;
use quorate_proto::slot::Partitioner;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;

use super::cluster::{directory, new_operation_id, Admin};
use crate::net::context::full_name;

impl Admin {
    /// Creates a topic with unlimited retention. The client's internal retries are idempotent.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if the name is taken, another refusal from the observers, or `UNREACHABLE` with each address
    /// tried.
    pub async fn create_topic(&self, topic: &str, partitions: u32) -> Result<v1::TopicDescription, Refusal> {
        self.create_topic_with_retention(topic, partitions, Retention::default()).await
    }

    /// Creates a topic with the given retention of records, of idempotency keys and of the delivery history.
    ///
    /// # Errors
    /// As [`Self::create_topic`]; `INVALID_ARGUMENT` if a limit is below one minute or 1 MiB, or if the nodes lack the
    /// capacity for that many keys.
    pub async fn create_topic_with_retention(
        &self,
        topic: &str,
        partitions: u32,
        retention: Retention,
    ) -> Result<v1::TopicDescription, Refusal> {
        self.create_topic_with_partitioner(topic, partitions, retention, Partitioner::default()).await
    }

    /// Creates a topic that maps keys to partitions with `partitioner`. Choose [`Partitioner::Murmur2`] if Kafka clients
    /// publish to it too, so that a key has one partition.
    ///
    /// # Errors
    /// As [`Self::create_topic_with_retention`].
    pub async fn create_topic_with_partitioner(
        &self,
        topic: &str,
        partitions: u32,
        retention: Retention,
        partitioner: Partitioner,
    ) -> Result<v1::TopicDescription, Refusal> {
        self.create_topic_from_request(v1::CreateTopicRequest {
            topic: topic.to_owned(),
            partitions,
            settings: Some(retention.into()),
            partitioner: partitioner.into(),
            ..Default::default()
        })
        .await
    }

    /// Creates a topic with any of the request's options, such as `recovery`. The operation ID is filled in.
    ///
    /// # Errors
    /// As [`Self::create_topic_with_retention`].
    pub async fn create_topic_from_request(
        &self,
        request: v1::CreateTopicRequest,
    ) -> Result<v1::TopicDescription, Refusal> {
        let request =
            v1::CreateTopicRequest { topic: full_name(&request.topic)?, operation_id: new_operation_id(), ..request };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).create_topic(request).await }
        })
        .await
    }

    /// Changes a topic's retention, without a restart. Records outside the new limits are permanently deleted within
    /// seconds.
    ///
    /// # Errors
    /// As [`Self::create_topic_with_retention`]; `UNKNOWN_TOPIC`.
    pub async fn alter_topic(&self, topic: &str, change: RetentionChange) -> Result<v1::TopicDescription, Refusal> {
        let request = v1::AlterTopicRequest {
            topic: full_name(topic)?,
            settings: Some(change.into()),
            operation_id: new_operation_id(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).alter_topic(request).await }
        })
        .await
    }

    /// Deletes a topic. Without `plan` this is a dry run that returns the effect and a plan token. The data is kept for
    /// 72 h; see [`Self::restore_topic`].
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `PLAN_STALE` if the plan is for another topic with this name or is more than 10 minutes old.
    pub async fn delete_topic(&self, topic: &str, plan: Option<&str>) -> Result<v1::DeleteTopicResponse, Refusal> {
        let request = v1::DeleteTopicRequest {
            topic: full_name(topic)?,
            plan: plan.unwrap_or_default().to_owned(),
            operation_id: new_operation_id(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).delete_topic(request).await }
        })
        .await
    }

    /// Restores a deleted topic with its records, keys and positions. `id` selects among deleted topics with the same
    /// name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if none can be restored; `ALREADY_EXISTS` while another topic has its name.
    pub async fn restore_topic(&self, topic: &str, id: Option<TopicId>) -> Result<v1::TopicDescription, Refusal> {
        let request = v1::RestoreTopicRequest {
            topic: full_name(topic)?,
            topic_id: id.map(|id| Bytes::copy_from_slice(&id.to_bytes())).unwrap_or_default(),
            operation_id: new_operation_id(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).restore_topic(request).await }
        })
        .await
    }

    /// Lists all topics.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn list_topics(&self) -> Result<v1::ListTopicsResponse, Refusal> {
        self.topics(false).await
    }

    /// Lists the deleted topics that can still be restored.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn list_deleted_topics(&self) -> Result<v1::ListTopicsResponse, Refusal> {
        self.topics(true).await
    }

    async fn topics(&self, deleted: bool) -> Result<v1::ListTopicsResponse, Refusal> {
        self.call(|channel| async move { directory(channel).list_topics(v1::ListTopicsRequest { deleted }).await })
            .await
    }

    /// Describes a topic and its partitions.
    ///
    /// # Errors
    /// As [`Self::create_topic`]; `UNKNOWN_TOPIC`.
    pub async fn describe_topic(&self, topic: &str) -> Result<v1::TopicDescription, Refusal> {
        let topic = full_name(topic)?;
        self.call(|channel| {
            let request = v1::DescribeTopicRequest { topic: topic.clone() };
            async move { directory(channel).describe_topic(request).await }
        })
        .await
    }
}
