//! Administration of topics.

use bytes::Bytes;
use quorate_proto::control::{Retention, RetentionChange};
use quorate_proto::ids::TopicId;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;

use super::admin::{directory, operation, Admin};
use super::inner::full_name;

impl Admin {
    /// Creates a topic whose records are kept for ever. Harmless when repeated by the retry inside; a namesake is refused
    /// `ALREADY_EXISTS`.
    ///
    /// # Errors
    /// The observers' refusal, or `UNREACHABLE` naming each address tried.
    pub async fn create_topic(&self, topic: &str, partitions: u32) -> Result<v1::TopicDescription, Refusal> {
        self.create_topic_keeping(topic, partitions, Retention::default()).await
    }

    /// Creates a topic whose records are deleted once one of the bounds is passed, and whose partitions remember another number of
    /// idempotency keys than a million.
    ///
    /// # Errors
    /// As [`Self::create_topic`]; `INVALID_ARGUMENT` for a bound below a minute or 1 MiB, and if the nodes cannot remember so many
    /// keys.
    pub async fn create_topic_keeping(
        &self,
        topic: &str,
        partitions: u32,
        retention: Retention,
    ) -> Result<v1::TopicDescription, Refusal> {
        let request = v1::CreateTopicRequest {
            topic: full_name(topic)?,
            partitions,
            operation_id: operation(),
            retention_age_ms: retention.age_ms(),
            retention_bytes: retention.bytes_or_zero(),
            keys_min: retention.keys_or_zero(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).create_topic(request).await }
        })
        .await
    }

    /// Changes how long a topic's records are kept, or how many keys it remembers. Nothing is restarted; records that are too old by the new bounds are deleted
    /// within seconds, for good.
    ///
    /// # Errors
    /// As [`Self::create_topic_keeping`]; `UNKNOWN_TOPIC`.
    pub async fn alter_topic(&self, topic: &str, change: RetentionChange) -> Result<v1::TopicDescription, Refusal> {
        // What the change does not name is not sent.
        let bounds = change.of(Retention::default());
        let request = v1::AlterTopicRequest {
            topic: full_name(topic)?,
            retention_age_ms: change.age.map(|_| bounds.age_ms()),
            retention_bytes: change.bytes.map(|_| bounds.bytes_or_zero()),
            keys_min: change.keys,
            operation_id: operation(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).alter_topic(request).await }
        })
        .await
    }

    /// Deletes a topic: without a plan only the effect and a token are told. The data stay for 72 h, see [`Self::restore_topic`].
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `PLAN_STALE` if the plan was made for another topic of this name, or more than 10 minutes ago.
    pub async fn delete_topic(&self, topic: &str, plan: Option<&str>) -> Result<v1::DeleteTopicResponse, Refusal> {
        let request = v1::DeleteTopicRequest {
            topic: full_name(topic)?,
            plan: plan.unwrap_or_default().to_owned(),
            operation_id: operation(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).delete_topic(request).await }
        })
        .await
    }

    /// Brings a deleted topic back, with all its records, keys and positions. `id`: which one, where several had that name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if none can be restored; `ALREADY_EXISTS` while another topic has its name.
    pub async fn restore_topic(&self, topic: &str, id: Option<TopicId>) -> Result<v1::TopicDescription, Refusal> {
        let request = v1::RestoreTopicRequest {
            topic: full_name(topic)?,
            topic_id: id.map(|id| Bytes::copy_from_slice(&id.to_bytes())).unwrap_or_default(),
            operation_id: operation(),
        };
        self.call(|channel| {
            let request = request.clone();
            async move { AdminClient::new(channel).restore_topic(request).await }
        })
        .await
    }

    /// All topics.
    ///
    /// # Errors
    /// As [`Self::create_topic`].
    pub async fn list_topics(&self) -> Result<v1::ListTopicsResponse, Refusal> {
        self.topics(false).await
    }

    /// Topics that are deleted and can be restored.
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

    /// One topic with its partitions.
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
