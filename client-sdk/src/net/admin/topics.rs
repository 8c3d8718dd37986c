//! [`Admin`] calls that manage topics.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::control::Retention;
use quorate_proto::enums::Partitioner;
use quorate_proto::ids::TopicId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;

use super::handle::Admin;
use super::partitions::PartitionDescription;
use super::topic_spec::{TopicOptions, TopicSettings, TopicSpec};
use crate::net::context::full_name;
use crate::net::observer_client::{new_operation_id, rpc};
use crate::net::wire::{fields, from_wire, FromWire};

/// A topic and its partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicDescription {
    /// The name, as `namespace/name`.
    pub name: String,
    /// A re-created topic has a new ID.
    pub id: TopicId,
    /// The number of partitions.
    pub partition_count: u32,
    /// The partitions, in order.
    pub partitions: Vec<PartitionDescription>,
    /// How keys map to partitions. `None` if this version of the SDK does not know the function.
    pub partitioner: Option<Partitioner>,
    /// Its retention and storage.
    pub settings: TopicSettings,
    /// During the grace period of a change: the settings that are still enforced instead of `settings`.
    pub enforced_settings: Option<TopicSettings>,
    /// The time left of that grace period. It counts down only while the observers run.
    pub grace_period: Duration,
    /// When it was created.
    pub created_at: LogTime,
    /// When it was deleted.
    pub deleted_at: Option<LogTime>,
    /// For a deleted topic, the time left to restore it. It counts down only while the observers run.
    pub restorable_for: Duration,
    #[doc(hidden)]
    pub directory_version: u64,
}

fields!(v1::TopicDescription => TopicDescription {
    name, id: topic_id, partition_count: partitions, partitions: partition, partitioner, settings,
    enforced_settings, grace_period: grace_period_ms,
    created_at: created_at_us, deleted_at: deleted_at_us, restorable_for: restorable_ms, directory_version,
});

impl FromWire<Option<v1::TopicSettings>> for TopicSettings {
    fn from_wire(wire: Option<v1::TopicSettings>) -> Self {
        Retention::from(wire).into()
    }
}

impl FromWire<v1::TopicSettings> for TopicSettings {
    fn from_wire(wire: v1::TopicSettings) -> Self {
        from_wire(Some(wire))
    }
}

/// What a change of a topic's settings would do without a grace period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicChangePlan {
    /// Pass it to [`Admin::alter_topic_now`] within 10 minutes.
    pub token: String,
    /// The effect, as lines of text for humans.
    pub effect: Vec<String>,
}

fields!(v1::TopicChangePlan => TopicChangePlan { token: plan, effect });

/// The topics that the caller may describe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicList {
    /// Ordered by name.
    pub topics: Vec<TopicDescription>,
    #[doc(hidden)]
    pub directory_version: u64,
}

fields!(v1::ListTopicsResponse => TopicList { topics, directory_version });

/// What the deletion or the purge of a topic would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletionPlan {
    /// Pass it to [`Admin::delete_topic`] or [`Admin::purge_topic`] within 10 minutes.
    pub token: String,
    /// The effect, as lines of text for humans.
    pub effect: Vec<String>,
}

fields!(v1::DeleteTopicResponse => DeletionPlan { token: plan, effect });

impl Admin {
    /// Creates a topic.
    ///
    /// # Errors
    /// `ALREADY_EXISTS` if the name is taken; `INVALID_ARGUMENT` if a setting is out of range, or if the nodes lack the
    /// capacity for that many idempotency keys; `REFUSED_UNSAFE` if it is tiered and the nodes share no object store.
    pub async fn create_topic(&self, spec: TopicSpec) -> Result<TopicDescription, Refusal> {
        self.create(spec, None).await
    }

    pub(super) async fn create(
        &self,
        spec: TopicSpec,
        recovery: Option<v1::TopicRecovery>,
    ) -> Result<TopicDescription, Refusal> {
        let request = v1::CreateTopicRequest {
            topic: full_name(&spec.name)?,
            partitions: spec.partitions,
            settings: Some(spec.options.0.into()),
            partitioner: spec.partitioner.into(),
            recovery,
            operation_id: new_operation_id(),
        };
        self.observers().call(request, rpc!(AdminClient::create_topic)).await.map(from_wire)
    }

    /// Changes a topic's settings, without a restart. A setting that keeps fewer records, keys or trace events is
    /// enforced only after a grace period, by default 72 h, unless the topic has never stored a record. Setting the old
    /// value again cancels it. [`Self::alter_topic_now`] skips the grace period.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `INVALID_ARGUMENT` and `REFUSED_UNSAFE` as for [`Self::create_topic`].
    pub async fn alter_topic(&self, topic: &str, options: TopicOptions) -> Result<TopicDescription, Refusal> {
        self.observers().call(alter_request(topic, &options, "")?, rpc!(AdminClient::alter_topic)).await.map(from_wire)
    }

    /// Checks a change of a topic's settings, and returns the token for [`Self::alter_topic_now`]. It changes nothing.
    ///
    /// # Errors
    /// As [`Self::alter_topic`].
    pub async fn plan_topic_change(&self, topic: &str, options: TopicOptions) -> Result<TopicChangePlan, Refusal> {
        let request = alter_request(topic, &options, "")?;
        self.observers().call(request, rpc!(AdminClient::plan_topic_change)).await.map(from_wire)
    }

    /// Changes a topic's settings with the token of [`Self::plan_topic_change`]. Whatever exceeds the new settings is
    /// permanently deleted within seconds.
    ///
    /// # Errors
    /// As [`Self::alter_topic`]; `PLAN_STALE` if the plan is for another change or is more than 10 minutes old.
    pub async fn alter_topic_now(
        &self,
        topic: &str,
        options: TopicOptions,
        token: &str,
    ) -> Result<TopicDescription, Refusal> {
        let request = alter_request(topic, &options, require_token(token, topic)?)?;
        self.observers().call(request, rpc!(AdminClient::alter_topic)).await.map(from_wire)
    }

    /// Returns what the deletion of a topic would do, and the token that executes it. It changes nothing.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn plan_topic_deletion(&self, topic: &str) -> Result<DeletionPlan, Refusal> {
        let request = v1::DeleteTopicRequest { topic: full_name(topic)?, ..Default::default() };
        self.observers().call(request, rpc!(AdminClient::delete_topic)).await.map(from_wire)
    }

    /// Deletes a topic, with the token of [`Self::plan_topic_deletion`]. By default, [`Self::restore_topic`] can bring
    /// it back for 72 h.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`; `PLAN_STALE` if the plan is for another topic with this name or is more than 10 minutes old.
    pub async fn delete_topic(&self, topic: &str, token: &str) -> Result<(), Refusal> {
        let plan = require_token(token, topic)?.to_owned();
        let request = v1::DeleteTopicRequest { topic: full_name(topic)?, plan, operation_id: new_operation_id() };
        self.observers().call(request, rpc!(AdminClient::delete_topic)).await.map(drop)
    }

    /// Returns what the purge of a deleted topic would do, and the token that executes it. It changes nothing. `id`
    /// selects one of several deleted topics that have the same name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if no deleted topic matches; `INVALID_ARGUMENT` if several do.
    pub async fn plan_topic_purge(&self, topic: &str, id: Option<TopicId>) -> Result<DeletionPlan, Refusal> {
        self.observers().call(purge_request(topic, id, "")?, rpc!(AdminClient::purge_topic)).await.map(from_wire)
    }

    /// Permanently removes a deleted topic, with the token of [`Self::plan_topic_purge`]. That frees its disk space and
    /// its key capacity.
    ///
    /// # Errors
    /// As [`Self::plan_topic_purge`]; `PLAN_STALE` if the plan is for another deletion or is more than 10 minutes old.
    pub async fn purge_topic(&self, topic: &str, id: Option<TopicId>, token: &str) -> Result<(), Refusal> {
        let request = purge_request(topic, id, require_token(token, topic)?)?;
        self.observers().call(request, rpc!(AdminClient::purge_topic)).await.map(drop)
    }

    /// Restores a deleted topic with its records, keys and positions.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if none can be restored; `ALREADY_EXISTS` while another topic has its name.
    pub async fn restore_topic(&self, topic: &str) -> Result<TopicDescription, Refusal> {
        self.restore(topic, Bytes::new()).await
    }

    /// Restores one of several deleted topics that have the same name.
    ///
    /// # Errors
    /// As [`Self::restore_topic`].
    pub async fn restore_topic_with_id(&self, topic: &str, id: TopicId) -> Result<TopicDescription, Refusal> {
        self.restore(topic, Bytes::copy_from_slice(&id.to_bytes())).await
    }

    async fn restore(&self, topic: &str, topic_id: Bytes) -> Result<TopicDescription, Refusal> {
        let request = v1::RestoreTopicRequest { topic: full_name(topic)?, topic_id, operation_id: new_operation_id() };
        self.observers().call(request, rpc!(AdminClient::restore_topic)).await.map(from_wire)
    }

    /// Lists the topics.
    pub async fn list_topics(&self) -> Result<TopicList, Refusal> {
        let request = v1::ListTopicsRequest { deleted: false };
        self.observers().call(request, rpc!(DirectoryClient::list_topics)).await.map(from_wire)
    }

    /// Lists the deleted topics that can still be restored.
    pub async fn list_deleted_topics(&self) -> Result<TopicList, Refusal> {
        let request = v1::ListTopicsRequest { deleted: true };
        self.observers().call(request, rpc!(DirectoryClient::list_topics)).await.map(from_wire)
    }

    /// Describes a topic and its partitions.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`.
    pub async fn describe_topic(&self, topic: &str) -> Result<TopicDescription, Refusal> {
        let request = v1::DescribeTopicRequest { topic: full_name(topic)? };
        self.observers().call(request, rpc!(DirectoryClient::describe_topic)).await.map(from_wire)
    }
}

fn alter_request(topic: &str, options: &TopicOptions, plan: &str) -> Result<v1::AlterTopicRequest, Refusal> {
    Ok(v1::AlterTopicRequest {
        topic: full_name(topic)?,
        settings: Some(options.0.into()),
        plan: plan.to_owned(),
        operation_id: new_operation_id(),
    })
}

fn purge_request(topic: &str, id: Option<TopicId>, plan: &str) -> Result<v1::PurgeTopicRequest, Refusal> {
    Ok(v1::PurgeTopicRequest {
        topic: full_name(topic)?,
        topic_id: id.map(|id| Bytes::copy_from_slice(&id.to_bytes())).unwrap_or_default(),
        plan: plan.to_owned(),
        operation_id: new_operation_id(),
    })
}

/// Refuses an empty plan token. The observers would take the call for a dry run, and it would seem to have succeeded.
pub(super) fn require_token<'a>(token: &'a str, subject: &str) -> Result<&'a str, Refusal> {
    if token.is_empty() {
        let action = "pass the token that the dry run returned";
        return Err(Refusal::new(Reason::InvalidArgument, "the plan token is empty", subject, action));
    }
    Ok(token)
}
