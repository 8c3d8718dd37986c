//! Describes an administrative request in the words of its command line.

use quorate_proto::control::RetentionChange;
use quorate_proto::ids::PartitionNo;
use quorate_proto::slot::Partitioner;
use quorate_proto::v1::{AuditChain, AuditRecord};

use crate::observer::event::AdminRequest;

/// A record with the request's operation, subject and arguments. They contain no password, verifier or plan token.
pub fn describe(request: &AdminRequest) -> AuditRecord {
    let label = |topic: &str, partition: &PartitionNo| format!("{topic}/{}", partition.get());
    let none = String::new;
    let (operation, subject, arguments) = match request {
        AdminRequest::Idempotent { request, .. } => return describe(request),
        AdminRequest::Record { record, .. } => {
            return AuditRecord { chain: AuditChain::Admin.into(), ..*record.clone() }
        }
        AdminRequest::CreateTopic { name, partitions, retention, partitioner, recovery, .. } => {
            let settings = RetentionChange::from(Some((*retention).into()));
            let hash = (*partitioner != Partitioner::default()).then(|| format!("--partitioner {partitioner} "));
            let hash = hash.unwrap_or_default();
            let arguments = format!("--partitions {partitions} {hash}{}", describe_settings(&settings));
            let operation = if recovery.is_some() { "topic recover" } else { "topic create" };
            (operation, name.clone(), arguments.trim_end().to_owned())
        }
        AdminRequest::AlterTopic { name, change, .. } => ("topic alter", name.clone(), describe_settings(change)),
        AdminRequest::DeleteTopic { name, .. } => ("topic delete", name.clone(), none()),
        AdminRequest::PurgeTopic { name, id, .. } => {
            ("topic purge", name.clone(), id.map_or_else(none, |id| format!("--id {id}")))
        }
        AdminRequest::RestoreTopic { name, id, .. } => {
            ("topic restore", name.clone(), id.map_or_else(none, |id| format!("--id {id}")))
        }
        AdminRequest::ResetGroup(reset) => {
            let topic = topic_flag(&reset.topic);
            let skipped = reset.partitions.iter().find_map(|change| Some((change.partition, change.skip?)));
            let (operation, arguments) = match skipped {
                _ if reset.undo => ("group undo", topic),
                Some((partition, offset)) => ("group skip", format!("{topic} --offset {partition}:{offset}")),
                None => ("group reset", format!("{topic} --to {}", reset.target)),
            };
            (operation, reset.group.clone(), arguments)
        }
        AdminRequest::DeleteGroup(delete) if delete.topic.is_empty() => ("group delete", delete.group.clone(), none()),
        AdminRequest::DeleteGroup(delete) => ("group delete", delete.group.clone(), topic_flag(&delete.topic)),
        AdminRequest::Handoff { topic, partition, to, pin } => {
            ("leader handoff", label(topic, partition), format!("--to {to}{}", if *pin { "" } else { " --no-pin" }))
        }
        AdminRequest::Unpin { topic, partition } => ("leader unpin", label(topic, partition), none()),
        AdminRequest::Drain { node, draining: true } => ("node drain", node.clone(), none()),
        AdminRequest::Drain { node, draining: false } => ("node undrain", node.clone(), none()),
        AdminRequest::ReplaceReplica { topic, partition, from, to } => {
            ("replica replace", label(topic, partition), format!("--from {from} --to {to}"))
        }
        AdminRequest::Scale { remove, .. } if remove.is_empty() => {
            ("cluster rebalance", "the cluster".to_owned(), "--execute".to_owned())
        }
        AdminRequest::Scale { remove, .. } => ("node remove", remove.join(" "), none()),
        AdminRequest::SetConfig { key, value: Some(value) } => ("config set", key.clone(), value.clone()),
        AdminRequest::SetConfig { key, value: None } => ("config unset", key.clone(), none()),
        AdminRequest::CancelTask(task) => ("task cancel", task.get().to_string(), none()),
        AdminRequest::BreakGlass { topic, partition, node, .. } => {
            ("partition break-glass", label(topic, partition), format!("--node {node}"))
        }
        AdminRequest::Rebuild { .. } => ("observer rebuild", "the directory".to_owned(), "--from-nodes".to_owned()),
        AdminRequest::Access(change) => (change.operation(), change.subject(), change.arguments()),
        AdminRequest::Finalize => ("cluster finalize", "the feature level".to_owned(), none()),
        AdminRequest::AcceptTime { .. } => ("cluster accept-time", "cluster time".to_owned(), none()),
    };
    AuditRecord { operation: operation.to_owned(), subject, arguments, ..AuditRecord::default() }
}

fn topic_flag(topic: &str) -> String {
    let full_name = topic.parse::<quorate_proto::names::TopicName>();
    format!("--topic {}", full_name.map_or_else(|_| topic.to_owned(), |name| name.to_string()))
}

fn describe_settings(change: &RetentionChange) -> String {
    let RetentionChange { age, bytes, keys, until_consumed, trace_bytes, tiered, local_age, local_bytes } = *change;
    let limit = |limit: Option<String>| limit.unwrap_or_else(|| "forever".to_owned());
    let settings = [
        age.map(|age| format!("--retention {}", limit(age.map(|age| format!("{}s", age.as_secs()))))),
        bytes.map(|bytes| format!("--retention-bytes {}", limit(bytes.map(|bytes| format!("{bytes}B"))))),
        keys.map(|keys| format!("--keys {keys}")),
        until_consumed.map(|until| format!("--retain-until-consumed={until}")),
        trace_bytes.map(|bytes| format!("--trace-history {bytes}B")),
        tiered.map(|tiered| format!("--tiered={tiered}")),
        local_age.map(|age| format!("--local-retention-age {}", limit(age.map(|age| format!("{}s", age.as_secs()))))),
        local_bytes.map(|bytes| format!("--local-retention-bytes {}", limit(bytes.map(|bytes| format!("{bytes}B"))))),
    ];
    settings.into_iter().flatten().collect::<Vec<_>>().join(" ")
}
