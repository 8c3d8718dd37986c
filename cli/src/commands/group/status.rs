//! Text and JSON of `group list`, `describe`, `lag` and `delete`.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::admin::{
    GroupPartition, GroupStatus, GroupSummary, GroupTopic, MemberDescription, PartitionProgress, Retry, SlowDelivery,
};
use quorate_client::{DeliveryFailure, Offset, PartitionNo};
use quorate_proto::time::human_duration;
use serde_json::{json, Value};

use crate::support::output::{escape, number_ranges, plural, shorten, Text};
use crate::support::time::format_timestamp;

/// A section of `describe` lists at most this many records or partitions. JSON has all of them.
const ITEMS_MAX: usize = 20;
/// Member names are shortened to these many columns in the tables of partitions and of members.
const OWNER_WIDTH: usize = 24;
const MEMBER_WIDTH: usize = 44;
const DELETED_UNREAD: &str = "Retention has deleted unconsumed records; see `quorate group reset`:";

pub fn list(groups: &[GroupSummary]) -> Text {
    let mut text = Text::default();
    let row = |group: &GroupSummary| {
        vec![group.name.clone(), group.state.to_string(), group.members.to_string(), group.topics.join("\n")]
    };
    text.table(&["group", "state", "members", "topics"], groups.iter().map(row).collect(), &[2]);
    text
}

pub fn describe(status: &GroupStatus) -> Text {
    let (group, mut text) = (&status.description, Text::default());
    text.line(&format!("{}: {}, {}", group.name, group.state.as_str(), plural(group.members.len(), "member")));
    for topic in &group.topics {
        let partitions = partitions_of(status, &topic.topic);
        let members: Vec<_> = group.members.iter().filter(|member| member.topic == topic.topic).collect();
        text.line("");
        text.line(&format!("{}: {}", topic.topic, Total::of(&partitions).sentence()));
        if let Some(reset) = &topic.last_reset {
            let undone = if reset.undo { ", undone" } else { "" };
            let (who, when) = (escape(&reset.principal), format_timestamp(reset.at.0));
            text.item(&format!("last reset: to {}{undone}", escape(&reset.target)));
            text.item(&format!("at {when} by {who}"));
        }
        let row = |partition: &&GroupPartition| {
            let owner = owner(status, partition).map_or("-".to_owned(), |name| shorten(&escape(name), OWNER_WIDTH));
            [lag_cells(partition), vec![owner]].concat()
        };
        let header = ["partition", "offset", "end", "lag", "age", "owner"];
        text.table(&header, partitions.iter().map(row).collect(), &[0, 1, 2, 3, 4]);
        if !members.is_empty() {
            text.line("");
            text.table(&["member", "partitions", "heartbeat"], members.iter().map(|m| member_row(m)).collect(), &[2]);
        }
        section(&mut text, "Handlers that exceed max_processing:", members.iter().flat_map(|member| slow(member)));
        section(&mut text, "Retrying:", partitions.iter().flat_map(|partition| retrying(partition)));
        problems(&mut text, &partitions);
    }
    text
}

/// The lag of each partition of one group.
pub fn partition_lag(status: &GroupStatus) -> Text {
    let mut text = Text::default();
    let all: Vec<_> = status.partitions.iter().collect();
    text.line(&format!("{}: {}", status.description.name, Total::of(&all).sentence()));
    offsets_table(&mut text, status);
    problems(&mut text, &all);
    text
}

/// The lag of each group in each of its topics.
pub fn total_lag(groups: &[GroupStatus]) -> Text {
    let (mut text, mut rows) = (Text::default(), Vec::new());
    for status in groups {
        for GroupTopic { topic, .. } in &status.description.topics {
            let total = Total::of(&partitions_of(status, topic));
            rows.push(vec![status.description.name.clone(), topic.clone(), total.count(), age(total.age)]);
        }
    }
    text.table(&["group", "topic", "lag", "age"], rows, &[2, 3]);
    let failures: BTreeSet<String> = groups.iter().flat_map(|group| &group.partitions).filter_map(failure).collect();
    let lost = groups.iter().flat_map(|group| {
        let lost = group.partitions.iter().filter_map(deleted_unread);
        lost.map(|partition| format!("{} in {partition}", group.description.name))
    });
    section(&mut text, DELETED_UNREAD, lost);
    section(&mut text, "No response:", failures.into_iter());
    text
}

pub fn deleted(status: &GroupStatus, topic: Option<&str>) -> Text {
    let mut text = Text::default();
    let group = &status.description.name;
    let what = topic.map_or(format!("Deleted group {group}"), |topic| format!("Removed group {group} from {topic}"));
    text.line(&format!("{what}; see `quorate audit show`."));
    if !status.partitions.is_empty() {
        text.line("Its offsets were:");
        offsets_table(&mut text, status);
        section(&mut text, "No response:", status.partitions.iter().filter_map(failure));
    }
    text
}

fn offsets_table(text: &mut Text, status: &GroupStatus) {
    let row = |partition: &GroupPartition| [vec![partition.topic.clone()], lag_cells(partition)].concat();
    let header = ["topic", "partition", "offset", "end", "lag", "age"];
    text.table(&header, status.partitions.iter().map(row).collect(), &[1, 2, 3, 4, 5]);
}

/// The lag of several partitions.
struct Total {
    /// The sum over the partitions whose lag is known.
    lag: u64,
    deleted_unread: u64,
    age: Option<Duration>,
    /// All partitions have responded.
    is_complete: bool,
    /// None of them has records but no offset.
    has_offsets: bool,
}

impl Total {
    fn of(partitions: &[&GroupPartition]) -> Self {
        let known = || partitions.iter().filter_map(|partition| partition.progress.as_ref().ok());
        Self {
            lag: known().filter_map(|progress| progress.lag).sum(),
            deleted_unread: known().map(|progress| progress.deleted_unread).sum(),
            age: known().filter_map(|progress| progress.lag_age).max(),
            is_complete: known().count() == partitions.len(),
            has_offsets: known().all(|progress| progress.lag.is_some()),
        }
    }

    fn count(&self) -> String {
        match self.lag {
            lag if self.is_exact() => lag.to_string(),
            0 if !self.has_offsets => "unknown".to_owned(),
            lag => format!(">={lag}"),
        }
    }

    fn is_exact(&self) -> bool {
        self.is_complete && self.has_offsets
    }

    fn sentence(&self) -> String {
        let oldest = self.age.map(|age| format!(", oldest unacknowledged record {} old", human_duration(age)));
        format!("lag {}{}", self.count(), oldest.unwrap_or_default())
    }

    /// A partial sum would mislead a program that watches it, so it is left out.
    fn json(&self) -> Value {
        json!({
            "lag": self.is_exact().then_some(self.lag),
            "lag_age_ms": self.age.filter(|_| self.is_exact()).map(millis),
            "deleted_unread": self.is_complete.then_some(self.deleted_unread),
            "complete": self.is_complete,
        })
    }
}

fn partitions_of<'a>(status: &'a GroupStatus, topic: &str) -> Vec<&'a GroupPartition> {
    status.partitions.iter().filter(|partition| partition.topic == topic).collect()
}

/// The owner according to the observers. The partition's own claim outlives a member that was killed.
fn owner<'a>(status: &'a GroupStatus, partition: &GroupPartition) -> Option<&'a str> {
    let number = partition.partition;
    let mut members = status.description.members.iter().filter(|member| member.topic == partition.topic);
    members.find(|member| member.partitions.contains(&number) || member.revoking.contains(&number)).map(|m| &*m.name)
}

pub fn offset(offset: Option<Offset>) -> String {
    offset.map_or("-".to_owned(), |offset| offset.get().to_string())
}

fn age(age: Option<Duration>) -> String {
    age.map_or("-".to_owned(), human_duration)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The partition, its offset, its end, its lag and the lag's age.
fn lag_cells(partition: &GroupPartition) -> Vec<String> {
    let cells = match &partition.progress {
        Ok(p) => {
            let lag = p.lag.map_or("?".to_owned(), |lag| lag.to_string());
            [offset(p.offset), p.high_watermark.get().to_string(), lag, age(p.lag_age)]
        }
        Err(_) => ["?"; 4].map(str::to_owned),
    };
    std::iter::once(partition.partition.get().to_string()).chain(cells).collect()
}

fn member_row(member: &MemberDescription) -> Vec<String> {
    let numbers =
        |partitions: &[PartitionNo]| number_ranges(partitions.iter().map(|n| u64::from(n.get())).map(|n| n..n + 1));
    let mut partitions = numbers(&member.partitions);
    if !member.revoking.is_empty() {
        partitions += &format!("\nreleasing {}", numbers(&member.revoking));
    }
    let heartbeat = format!("{} ago", human_duration(member.silent_for));
    vec![shorten(&escape(&member.name), MEMBER_WIDTH), partitions, heartbeat]
}

/// Adds a heading and a bounded list, unless the list is empty.
fn section(text: &mut Text, heading: &str, mut items: impl Iterator<Item = String>) {
    for (index, item) in items.by_ref().take(ITEMS_MAX).enumerate() {
        if index == 0 {
            text.line("");
            text.line(heading);
        }
        text.item(&item);
    }
    let more = items.count();
    if more > 0 {
        text.item(&format!("and {more} more; see --output json"));
    }
}

fn slow(member: &MemberDescription) -> impl Iterator<Item = String> + '_ {
    member.slow.iter().map(|slow| {
        let record = format!("{}:{}", slow.partition.get(), slow.offset.get());
        format!("{} has been processing {record} for {}", escape(&member.name), human_duration(slow.elapsed))
    })
}

fn retrying(partition: &GroupPartition) -> Vec<String> {
    let (Ok(progress), number) = (&partition.progress, partition.partition.get()) else { return Vec::new() };
    let failed = progress.retries.iter().map(|retry| {
        let wait = retry.not_before.since(progress.as_of);
        let next = match (retry.is_dead_lettering, wait) {
            (false, Duration::ZERO) => "is due".to_owned(),
            (false, wait) => format!("is due in {}", human_duration(wait)),
            _ => "is moving to the dead-letter topic".to_owned(),
        };
        let last = retry.failures.last().map(|DeliveryFailure { attempt, member, reason, .. }| {
            format!("; attempt {attempt} failed on {}: {}", escape(member), escape(reason))
        });
        format!("{number}:{} {next}{}", retry.offset.get(), last.unwrap_or_default())
    });
    let has_failed = |offset: &Offset| progress.retries.iter().any(|retry| retry.offset == *offset);
    let requeued = progress.requeued.iter().filter(|offset| !has_failed(offset));
    failed.chain(requeued.map(|offset| format!("{number}:{} is due after `dlq retry`", offset.get()))).collect()
}

fn failure(partition: &GroupPartition) -> Option<String> {
    let refusal = partition.progress.as_ref().err()?;
    let (topic, number) = (&partition.topic, partition.partition.get());
    Some(format!("{topic}/{number}: {} ({})", escape(&refusal.message), refusal.reason.as_str()))
}

fn deleted_unread(partition: &GroupPartition) -> Option<String> {
    let progress = partition.progress.as_ref().ok().filter(|p| p.is_trimmed() || p.deleted_unread > 0)?;
    let name = format!("{}/{}", partition.topic, partition.partition.get());
    let lost = plural(progress.deleted_unread, "record");
    let low = progress.low_watermark.get();
    Some(format!("{name}: {lost}; the offset is {}, and the oldest record is {low}", offset(progress.offset)))
}

/// Lists the partitions that the group cannot consume.
fn problems(text: &mut Text, partitions: &[&GroupPartition]) {
    section(text, DELETED_UNREAD, partitions.iter().filter_map(|partition| deleted_unread(partition)));
    section(text, "No response:", partitions.iter().filter_map(|partition| failure(partition)));
}

pub fn list_json(groups: &[GroupSummary]) -> Value {
    let group = |group: &GroupSummary| {
        let state = group.state.as_str();
        json!({ "group": group.name, "state": state, "members": group.members, "topics": group.topics })
    };
    json!({ "schema": "quorate.groups.v1", "groups": groups.iter().map(group).collect::<Value>() })
}

pub fn describe_json(status: &GroupStatus) -> Value {
    let (group, mut value) = (&status.description, group_json(status));
    value["schema"] = "quorate.group.v1".into();
    value["state"] = group.state.as_str().into();
    value["epoch"] = group.epoch.get().into();
    value["members"] = group.members.iter().map(member_json).collect();
    value["topics"] = group.topics.iter().map(topic_json).collect();
    for (index, partition) in status.partitions.iter().enumerate() {
        let value = &mut value["partitions"][index];
        value["owner"] = owner(status, partition).into();
        if let Ok(progress) = &partition.progress {
            add_details(value, progress);
        }
    }
    value
}

pub fn lag_json(groups: &[GroupStatus]) -> Value {
    let mut value = Total::of(&groups.iter().flat_map(|group| &group.partitions).collect::<Vec<_>>()).json();
    value["schema"] = "quorate.group_lag.v1".into();
    value["groups"] = groups.iter().map(group_json).collect();
    value
}

pub fn deleted_json(status: &GroupStatus) -> Value {
    let mut value = group_json(status);
    value["schema"] = "quorate.group_delete.v1".into();
    value
}

fn group_json(status: &GroupStatus) -> Value {
    let mut value = Total::of(&status.partitions.iter().collect::<Vec<_>>()).json();
    value["group"] = status.description.name.as_str().into();
    value["partitions"] = status.partitions.iter().map(partition_json).collect();
    value
}

fn partition_json(partition: &GroupPartition) -> Value {
    let progress = partition.progress.as_ref().ok();
    let error = partition.progress.as_ref().err();
    json!({
        "topic": partition.topic,
        "partition": partition.partition.get(),
        "offset": progress.and_then(|p| p.offset).map(Offset::get),
        "low_watermark": progress.map(|p| p.low_watermark.get()),
        "high_watermark": progress.map(|p| p.high_watermark.get()),
        "lag": progress.and_then(|p| p.lag),
        "deleted_unread": progress.map(|p| p.deleted_unread),
        "lag_age_ms": progress.and_then(|p| p.lag_age).map(millis),
        "trimmed": progress.map(PartitionProgress::is_trimmed),
        "error": error.map(|refusal| json!({ "reason": refusal.reason.as_str(), "message": refusal.message })),
    })
}

pub fn failure_json(DeliveryFailure { attempt, member, reason, at, .. }: &DeliveryFailure) -> Value {
    json!({ "attempt": attempt, "member": member, "reason": reason, "at_us": at.0 })
}

fn add_details(value: &mut Value, progress: &PartitionProgress) {
    let retry = |retry: &Retry| {
        json!({
            "offset": retry.offset.get(),
            "not_before_us": retry.not_before.0,
            "dead_lettering": retry.is_dead_lettering,
            "failures": retry.failures.iter().map(failure_json).collect::<Value>(),
        })
    };
    value["epoch"] = progress.epoch.get().into();
    value["metadata"] = progress.metadata.as_str().into();
    value["acked_above_offset"] = progress.acked.count().into();
    value["retries"] = progress.retries.iter().map(retry).collect();
    value["requeued"] = progress.requeued.iter().map(|offset| offset.get()).collect();
}

fn member_json(member: &MemberDescription) -> Value {
    let slow = |slow: &SlowDelivery| {
        let elapsed_ms = millis(slow.elapsed);
        json!({ "partition": slow.partition.get(), "offset": slow.offset.get(), "elapsed_ms": elapsed_ms })
    };
    let numbers = |partitions: &[PartitionNo]| partitions.iter().map(|partition| partition.get()).collect::<Value>();
    json!({
        "name": member.name,
        "member_id": member.id.to_string(),
        "principal": member.principal,
        "topic": member.topic,
        "joined_at_us": member.joined_at.0,
        "silent_ms": millis(member.silent_for),
        "partitions": numbers(&member.partitions),
        "revoking": numbers(&member.revoking),
        "slow": member.slow.iter().map(slow).collect::<Value>(),
    })
}

fn topic_json(topic: &GroupTopic) -> Value {
    let last_reset = topic.last_reset.as_ref().map(|reset| {
        json!({ "target": reset.target, "undo": reset.undo, "principal": reset.principal, "at_us": reset.at.0 })
    });
    json!({ "topic": topic.topic, "topic_id": topic.topic_id.to_string(), "last_reset": last_reset })
}
