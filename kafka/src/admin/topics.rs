//! CreateTopics and DeleteTopics.

use std::time::Duration;

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse};
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::v1::{self, admin_client::AdminClient, Partitioner};
use tokio::time::Instant;
use uuid::Uuid;

use super::configs::{self, REPLICAS};
use crate::call::Call;
use crate::cluster::{operation_id, response, Routes};
use crate::error::{code_of, text_of, KafkaError};
use crate::in_order;

/// The observers' limit. It is repeated here for `validate_only`, and for Kafka's own error.
const PARTITIONS_MAX: i32 = 1_024;
/// The key window of a new topic. Nodes reserve memory for it, and few Kafka producers use idempotency keys, so it is a
/// tenth of the usual one.
const KEYS_MIN: u32 = 100_000;
/// How long a request waits for its changes to appear in this node's routes.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn create_topics(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let validate_only = request.validate_only;
    let topics = in_order(request.topics, |wanted| async move {
        let created = create_topic(call, &wanted, validate_only).await;
        let result = CreatableTopicResult::default().with_name(wanted.name).with_error_code(code_of(&created));
        let result = result.with_error_message(text_of(&created));
        let Ok(topic) = created else { return result };
        let config = |config: configs::Config| {
            CreatableTopicConfigs::default()
                .with_name(config.name.into())
                .with_read_only(config.is_read_only)
                .with_config_source(config.source)
                .with_value(Some(config.value.into()))
        };
        result
            .with_topic_id(Uuid::from_slice(&topic.topic_id).unwrap_or_default())
            .with_num_partitions(topic.partitions.cast_signed())
            .with_replication_factor(REPLICAS)
            .with_configs(Some(configs::of_topic(topic.settings.unwrap_or_default()).into_iter().map(config).collect()))
    });
    let topics = topics.await;
    // Kafka clients expect to produce as soon as they have the response.
    let has_leaders = |routes: &Routes, id| {
        routes.topic_by_id(id).is_some_and(|topic| topic.partitions.iter().all(|route| routes.leader(route).is_some()))
    };
    let ids = || topics.iter().map(|topic| topic.topic_id).filter(|id| !id.is_nil());
    call.cluster()
        .wait_for_routes(deadline(request.timeout_ms), |routes| ids().all(|id| has_leaders(routes, id)))
        .await;
    CreateTopicsResponse::default().with_topics(topics)
}

async fn create_topic(
    call: &Call,
    wanted: &CreatableTopic,
    validate_only: bool,
) -> Result<v1::TopicDescription, KafkaError> {
    let topic = call.full_name(&wanted.name)?;
    if !wanted.assignments.is_empty() {
        return Err(KafkaError::new(ResponseError::InvalidReplicaAssignment, "Quorate places replicas itself"));
    }
    let partitions = match wanted.num_partitions {
        -1 => 1,
        count @ 1..=PARTITIONS_MAX => count.cast_unsigned(),
        _ => {
            let what = format!("a topic has 1 to {PARTITIONS_MAX} partitions");
            return Err(KafkaError::new(ResponseError::InvalidPartitions, what));
        }
    };
    if !matches!(wanted.replication_factor, -1 | 1..=REPLICAS) {
        return Err(KafkaError::new(ResponseError::InvalidReplicationFactor, "every partition has 3 replicas"));
    }
    let settings = configs::settings(wanted.configs.iter().map(|config| (&*config.name, config.value.as_deref())))?;
    let settings = v1::TopicSettings { keys_min: Some(KEYS_MIN), ..settings };
    if validate_only {
        call.access().require(Right::Manage, Resource::NewTopic(&topic)).map_err(KafkaError::of_topic)?;
        return match call.cluster().routes().topic(&wanted.name) {
            Some(_) => Err(ResponseError::TopicAlreadyExists.into()),
            None => Ok(v1::TopicDescription { partitions, settings: Some(settings), ..Default::default() }),
        };
    }
    let request = &v1::CreateTopicRequest {
        recovery: None,
        topic,
        partitions,
        operation_id: operation_id(),
        settings: Some(settings),
        partitioner: Partitioner::Murmur2.into(),
    };
    let created = call.cluster().call_observers(|channel| async move {
        response(AdminClient::new(channel).create_topic(call.forward(request.clone())).await)
    });
    created.await.map_err(KafkaError::of_topic)
}

pub(crate) async fn delete_topics(call: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let by_name = request.topic_names.into_iter().map(|name| (Some(name), Uuid::nil()));
    let wanted: Vec<_> = by_name.chain(request.topics.into_iter().map(|topic| (topic.name, topic.topic_id))).collect();
    let results = in_order(wanted, |(name, id)| async move {
        let result = DeletableTopicResult::default().with_name(name.clone()).with_topic_id(id);
        let found = match name {
            Some(name) => call.topic(Right::Manage, &name),
            None => call.topic_by_id(Right::Manage, id),
        };
        let deleted = async {
            let topic = found?;
            delete_topic(call, &topic.full_name).await.map(|()| topic)
        };
        match deleted.await {
            Ok(topic) => result.with_name(Some(topic.name.clone())).with_topic_id(topic.id),
            Err(error) => result.with_error_code(error.code()).with_error_message(error.text()),
        }
    });
    let results = results.await;
    let ids = || results.iter().filter(|result| result.error_code == 0).map(|result| result.topic_id);
    let are_gone = |routes: &Routes| ids().all(|id| routes.topic_by_id(id).is_none());
    call.cluster().wait_for_routes(deadline(request.timeout_ms), are_gone).await;
    DeleteTopicsResponse::default().with_responses(results)
}

/// Kafka has no dry run, so this executes the plan at once. `quorate topic restore` can still undo it.
async fn delete_topic(call: &Call, topic: &str) -> Result<(), KafkaError> {
    let mut plan = String::new();
    for _dry_run_then_execution in 0..2 {
        let request = &v1::DeleteTopicRequest { topic: topic.to_owned(), plan, operation_id: operation_id() };
        let answer = call.cluster().call_observers(|channel| async move {
            response(AdminClient::new(channel).delete_topic(call.forward(request.clone())).await)
        });
        plan = answer.await.map_err(KafkaError::of_topic)?.plan;
    }
    Ok(())
}

fn deadline(timeout_ms: i32) -> Instant {
    Instant::now() + Duration::from_millis(timeout_ms.try_into().unwrap_or(0)).min(ROUTES_TIMEOUT)
}
