//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.
//!
//! Only a topic's retention and tiering can be changed. Other settings are accepted if Quorate already does what they
//! ask for, and refused otherwise.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult};
use kafka_protocol::messages::{
    alter_configs_response, incremental_alter_configs_response, AlterConfigsRequest, AlterConfigsResponse,
    DescribeConfigsRequest, DescribeConfigsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use kafka_protocol::ResponseError;
use quorate_proto::access::{Resource, Right};
use quorate_proto::control::Retention;
use quorate_proto::ids::NodeId;
use quorate_proto::limits::BATCH_MAX;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;
use quorate_proto::v1::{self, TopicSettings};

use crate::call::Call;
use crate::cluster::{operation_id, response};
use crate::error::{code_of, text_of, KafkaError};
use crate::in_order;

pub(super) const REPLICAS: i16 = 3;

const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
const REMOTE_STORAGE: &str = "remote.storage.enable";
const LOCAL_RETENTION_MS: &str = "local.retention.ms";
const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";
const NO_LIMIT: &str = "-1";
/// The local copies are kept as long as the records (KIP-405).
const NO_LOCAL_LIMIT: &str = "-2";
const ADVERTISED: &str = "advertised.listeners";
const MIN_IN_SYNC: &str = "min.insync.replicas";
/// The settings of every topic.
const FIXED: [(&str, &str); 6] = [
    ("cleanup.policy", "delete"),
    ("compression.type", "producer"),
    ("max.message.bytes", "3145728"),
    ("message.timestamp.type", "CreateTime"),
    (MIN_IN_SYNC, "2"),
    ("unclean.leader.election.enable", "false"),
];
const _: () = assert!(BATCH_MAX == 3_145_728);
/// The settings of every broker.
const BROKER: [(&str, &str); 8] = [
    ("auto.create.topics.enable", "false"),
    ("default.replication.factor", "3"),
    ("delete.topic.enable", "true"),
    ("log.retention.bytes", "-1"),
    ("log.retention.ms", "-1"),
    ("message.max.bytes", "3145728"),
    (MIN_IN_SYNC, "2"),
    ("num.partitions", "1"),
];

// The values of `resource_type`, `config_source` and `config_operation`.
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const FROM_TOPIC: i8 = 1;
const FROM_FILE: i8 = 4;
const FROM_DEFAULT: i8 = 5;
const SET: i8 = 0;
const DELETE: i8 = 1;

/// One setting, in Kafka's terms.
pub(super) struct Config {
    pub name: &'static str,
    pub value: String,
    pub source: i8,
    pub is_read_only: bool,
}

impl Config {
    /// The value of `config_type` (KIP-569): the type that the setting has in Kafka.
    fn type_code(&self) -> i8 {
        const BOOLEAN: i8 = 1;
        const STRING: i8 = 2;
        const INT: i8 = 3;
        const LONG: i8 = 5;
        const LIST: i8 = 7;
        match self.name {
            "cleanup.policy" | ADVERTISED => LIST,
            name if name.contains("retention") => LONG,
            _ if self.value.parse::<bool>().is_ok() => BOOLEAN,
            _ if self.value.parse::<i32>().is_ok() => INT,
            _ => STRING,
        }
    }
}

fn fixed((name, value): (&'static str, &str)) -> Config {
    Config { name, value: value.to_owned(), source: FROM_DEFAULT, is_read_only: true }
}

pub(super) fn of_topic(settings: TopicSettings) -> Vec<Config> {
    let changeable = |name, value: Option<String>, default| match value {
        None => Config { is_read_only: false, ..fixed((name, default)) },
        Some(value) => Config { name, value, source: FROM_TOPIC, is_read_only: false },
    };
    let limit = |value: Option<u64>| value.filter(|limit| *limit > 0).map(|limit| limit.to_string());
    let own = [
        changeable(RETENTION_BYTES, limit(settings.retention_bytes), NO_LIMIT),
        changeable(RETENTION_MS, limit(settings.retention_age_ms), NO_LIMIT),
        changeable(REMOTE_STORAGE, settings.tiered().then(|| "true".to_owned()), "false"),
        changeable(LOCAL_RETENTION_BYTES, limit(settings.local_retention_bytes), NO_LOCAL_LIMIT),
        changeable(LOCAL_RETENTION_MS, limit(settings.local_retention_age_ms), NO_LOCAL_LIMIT),
    ];
    FIXED.map(fixed).into_iter().chain(own).collect()
}

/// Converts and validates a topic's settings. A value of `None` restores the default.
pub(super) fn settings<'a>(
    configs: impl Iterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<TopicSettings, KafkaError> {
    let invalid = |what: String| KafkaError::new(ResponseError::InvalidConfig, what);
    let mut settings = TopicSettings::default();
    for (name, value) in configs {
        // Quorate's 0 means "no limit", and Kafka's means "keep nothing".
        let limit = |default: &str| match value.map(str::parse::<u64>) {
            _ if value.is_none_or(|value| value == NO_LIMIT || value == default) => Ok(Some(0)),
            Some(Ok(limit @ 1..)) => Ok(Some(limit)),
            _ => Err(invalid(format!("{name} must be a positive number, or {default} for no limit"))),
        };
        match (name, FIXED.iter().find(|(known, _)| *known == name)) {
            (RETENTION_MS, _) => settings.retention_age_ms = limit(NO_LIMIT)?,
            (RETENTION_BYTES, _) => settings.retention_bytes = limit(NO_LIMIT)?,
            (LOCAL_RETENTION_MS, _) => settings.local_retention_age_ms = limit(NO_LOCAL_LIMIT)?,
            (LOCAL_RETENTION_BYTES, _) => settings.local_retention_bytes = limit(NO_LOCAL_LIMIT)?,
            (REMOTE_STORAGE, _) => {
                let tiered = value.unwrap_or("false").to_ascii_lowercase().parse::<bool>();
                settings.tiered = Some(tiered.map_err(|_| invalid(format!("{name} must be true or false")))?);
            }
            (MIN_IN_SYNC, _) if value == Some("1") => {}
            (_, Some((_, actual))) if value.is_none_or(|value| value == *actual) => {}
            (_, Some((_, actual))) => return Err(invalid(format!("Quorate supports only {name}={actual}"))),
            (_, None) => return Err(invalid(format!("Quorate does not support the setting {name:.100}"))),
        }
    }
    Retention::from(Some(settings)).validate().map_err(invalid).map(|()| settings)
}

pub(crate) async fn describe_configs(call: &Call, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let results = in_order(request.resources, |resource| async move {
        let configs = describe(call, &resource).await;
        let result =
            DescribeConfigsResult::default().with_error_code(code_of(&configs)).with_error_message(text_of(&configs));
        let keys = resource.configuration_keys.unwrap_or_default();
        let is_wanted = |config: &Config| keys.is_empty() || keys.iter().any(|key| key == config.name);
        let configs = configs.unwrap_or_default().into_iter().filter(is_wanted).map(|config| {
            DescribeConfigsResourceResult::default()
                .with_name(config.name.into())
                .with_config_type(config.type_code())
                .with_value(Some(config.value.into()))
                .with_read_only(config.is_read_only)
                .with_config_source(config.source)
                .with_documentation(None)
        });
        result
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs.collect())
    });
    DescribeConfigsResponse::default().with_results(results.await)
}

async fn describe(call: &Call, resource: &DescribeConfigsResource) -> Result<Vec<Config>, KafkaError> {
    if resource.resource_type == BROKER_RESOURCE {
        let forbidden = |_| ResponseError::ClusterAuthorizationFailed;
        call.access().require(Right::Describe, Resource::Cluster).map_err(forbidden)?;
        return describe_broker(call, &resource.resource_name);
    }
    let request =
        &v1::DescribeTopicRequest { topic: topic_name(call, resource.resource_type, &resource.resource_name)? };
    let described = call.cluster().call_observers(|channel| async move {
        response(DirectoryClient::new(channel).describe_topic(call.forward(request.clone())).await)
    });
    Ok(of_topic(described.await.map_err(KafkaError::of_topic)?.settings.unwrap_or_default()))
}

/// `id` is a node's ID, or empty for the defaults of all nodes.
fn describe_broker(call: &Call, id: &str) -> Result<Vec<Config>, KafkaError> {
    let mut configs = Vec::from(BROKER.map(fixed));
    if !id.is_empty() {
        let routes = call.cluster().routes();
        let node = id.parse().ok().and_then(|id| routes.node(NodeId(id)));
        let node = node.ok_or_else(|| KafkaError::new(ResponseError::InvalidRequest, "no node has this ID"))?;
        let protocol = if call.broker().security().is_enabled() { "SSL" } else { "PLAINTEXT" };
        configs
            .push(Config { source: FROM_FILE, ..fixed((ADVERTISED, &format!("{protocol}://{}", node.kafka_address))) });
    }
    Ok(configs)
}

/// Removes a retention limit that the request omits. Omitted settings of tiered storage stay, so that a tool which does
/// not know them cannot stop the uploads.
pub(crate) async fn alter_configs(call: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let validate_only = request.validate_only;
    let results = in_order(request.resources, |resource| async move {
        let given = resource.configs.iter().map(|config| (&*config.name, config.value.as_deref()));
        let settings = settings([(RETENTION_MS, None), (RETENTION_BYTES, None)].into_iter().chain(given));
        let result = alter(call, resource.resource_type, &resource.resource_name, settings, validate_only).await;
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code_of(&result))
            .with_error_message(text_of(&result))
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
    });
    AlterConfigsResponse::default().with_responses(results.await)
}

/// Changes only the settings that the request names.
pub(crate) async fn change_configs(
    call: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let validate_only = request.validate_only;
    let results = in_order(request.resources, |resource| async move {
        let configs = resource.configs.iter();
        let settings = match configs.clone().all(|config| matches!(config.config_operation, SET | DELETE)) {
            true => settings(configs.map(|c| (&*c.name, c.value.as_deref().filter(|_| c.config_operation == SET)))),
            false => Err(KafkaError::new(ResponseError::InvalidConfig, "no setting is a list that can be changed")),
        };
        let result = alter(call, resource.resource_type, &resource.resource_name, settings, validate_only).await;
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code_of(&result))
            .with_error_message(text_of(&result))
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
    });
    IncrementalAlterConfigsResponse::default().with_responses(results.await)
}

async fn alter(
    call: &Call,
    resource_type: i8,
    name: &str,
    settings: Result<TopicSettings, KafkaError>,
    validate_only: bool,
) -> Result<(), KafkaError> {
    let (topic, settings) = (topic_name(call, resource_type, name)?, settings?);
    if settings == TopicSettings::default() {
        return call.topic(Right::Manage, name).map(drop);
    }
    // Kafka has no plans, so a setting that keeps less is enforced after a grace period (protocol W7).
    let request =
        &v1::AlterTopicRequest { topic, settings: Some(settings), operation_id: operation_id(), plan: String::new() };
    let altered = call.cluster().call_observers(|channel| async move {
        let mut admin = AdminClient::new(channel);
        let request = call.forward(request.clone());
        if validate_only {
            response(admin.plan_topic_change(request).await).map(drop)
        } else {
            response(admin.alter_topic(request).await).map(drop)
        }
    });
    altered.await.map_err(KafkaError::of_topic)
}

fn topic_name(call: &Call, resource_type: i8, name: &str) -> Result<String, KafkaError> {
    match resource_type {
        TOPIC_RESOURCE => call.full_name(name),
        _ => Err(KafkaError::new(ResponseError::InvalidRequest, "only topics have settings that can be changed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiering_settings_are_validated_and_described_in_kafkas_terms() {
        for (name, value, expected) in [
            (REMOTE_STORAGE, Some("True"), Some("true")),
            (REMOTE_STORAGE, None, Some("false")),
            (REMOTE_STORAGE, Some("yes"), None),
            (LOCAL_RETENTION_MS, Some("60000"), Some("60000")),
            (LOCAL_RETENTION_MS, Some("-2"), Some("-2")),
            (LOCAL_RETENTION_MS, Some("1"), None),
            (LOCAL_RETENTION_BYTES, Some("1048576"), Some("1048576")),
            (LOCAL_RETENTION_BYTES, Some("-1"), Some("-2")),
            (RETENTION_MS, Some("-2"), None),
        ] {
            let configs = settings(std::iter::once((name, value))).map(of_topic).unwrap_or_default();
            let described = configs.iter().find(|config| config.name == name);
            assert_eq!(described.map(|config| config.value.as_str()), expected, "{name}={value:?}");
        }
    }
}
