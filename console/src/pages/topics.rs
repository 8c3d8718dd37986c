//! The list of topics, their creation, and one topic's partitions.

use std::time::Duration;

use maud::{html, Markup};
use quorate_client::admin::{
    PartitionDescription, Partitioner, ReplicaDescription, ReplicaState, TopicDescription, TopicOptions, TopicSpec,
};
use quorate_client::Refusal;

use super::{partition_link, tiering};
use crate::view::format::{self, count, plural, NONE};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let mut topics = visit.reader().list_topics().await?.topics;
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    let (shown, pager) = widgets::paged(&visit, &topics);
    let rows = shown.iter().map(|topic| {
        html! {
            tr {
                td { a href={ "/topics/" (topic.name) } { strong { (format::topic(&topic.name)) } } }
                td.number { (count(topic.partition_count.into())) }
                td { (retention(topic)) }
                td { (format::time(topic.created_at.0)) }
                td.number { a href={ "/topics/" (topic.name) "/messages" } { "Browse" } }
            }
        }
    });
    let headings = ["Topic", "#Partitions", "Retention", "Created", "#Messages"];
    let table = widgets::table(&headings, rows, "There are no topics that you may see.");
    let content = html! { section.card { (table) (pager) } };
    Ok(Page::new("Topics", content).tools(widgets::dropdown("Create topic", &creation_form(&visit))).live(10))
}

fn creation_form(visit: &Visit) -> Markup {
    let ages = [("", "Forever"), ("1", "1 day"), ("7", "7 days"), ("30", "30 days"), ("365", "365 days")];
    let partitioners = [("xxh3", "xxh3"), ("murmur2", "murmur2, as Kafka's Java client")];
    let fields = html! {
        label { "Name" input name="name" required placeholder="payments, or namespace/payments"; }
        label { "Partitions" input name="partitions" type="number" min="1" value="3" required; }
        label { "Keep records" (widgets::select("days", &ages, "")) }
        label { "Partitioner" (widgets::select("partitioner", &partitioners, "xxh3")) }
        label { "Idempotency keys per partition" input name="keys" type="number" placeholder="1000000"; }
        button.primary { "Create" }
    };
    widgets::form(visit, "/topics", None, &fields)
}

pub async fn create(visit: Visit) -> Result<String, Refusal> {
    let (params, admin) = (&visit.params, visit.client().admin());
    let age = params.optional_number::<u16>("days")?.map(|days| Duration::from_secs(u64::from(days) * 86_400));
    let options = TopicOptions::new().retention_age(age);
    let options = params.optional_number("keys")?.into_iter().fold(options, TopicOptions::keys_min);
    let partitioner = if params.text("partitioner") == "murmur2" { Partitioner::Murmur2 } else { Partitioner::Xxh3 };
    let spec = TopicSpec::new(params.text("name").trim()).partitions(params.number("partitions")?);
    let topic = admin.create_topic(spec.partitioner(partitioner).options(options)).await?;
    Ok(format!("Created {} with {}.", format::topic(&topic.name), plural(topic.partition_count.into(), "partition")))
}

fn retention(topic: &TopicDescription) -> String {
    let settings = &topic.settings;
    let age = settings.retention_age.map(|age| format::age(Some(age)));
    let size = settings.retention_bytes.map(|bytes| format::bytes(bytes as f64));
    let limits: Vec<String> = age.into_iter().chain(size).collect();
    let text = match (limits.is_empty(), settings.retain_until_consumed) {
        (true, _) => "forever".to_owned(),
        (false, false) => limits.join(" or "),
        (false, true) => limits.join(" or ") + ", if consumed",
    };
    match topic.enforced_settings {
        Some(_) => format!("{text} (a change is pending for {})", format::age(Some(topic.grace_period))),
        None => text,
    }
}

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let (name, reader) = (visit.topic()?, visit.reader());
    let (topic, why) = tokio::try_join!(reader.describe_topic(&name), reader.explain_topic(&name))?;
    let records = topic.partitions.iter().map(|p| p.records).sum();
    let (shown, pager) = widgets::paged(&visit, &topic.partitions);
    let rows = shown.iter().map(|partition| {
        let state = match why.explanations.iter().find(|found| found.partition == partition.partition) {
            Some(found) => {
                widgets::badge(if found.serving { Tone::Warn } else { Tone::Bad }, &format::words(found.state.as_str()))
            }
            // The explanations are limited in number, so a missing one proves nothing while partitions are not served.
            None if why.serving < why.partitions && why.explanations.len() >= EXPLANATIONS_MAX => html! { (NONE) },
            None => widgets::badge(Tone::Good, "serving"),
        };
        partition_row(&name, partition, &state)
    });
    let headings = ["Partition", "State", "Leader", "#Epoch", "Replicas and their lag", "#First offset", "#End offset"];
    let content = html! {
        (widgets::figures(&[
            ("Partitions served", format!("{} of {}", why.serving, why.partitions)),
            ("Records", count(records)),
            ("Retention", retention(&topic)),
        ]))
        section.card { (widgets::table(&headings, rows, "")) (pager) }
        (tiering::card(Some(topic.settings.retention), shown))
        (widgets::unless_authoritative(why.authoritative))
    };
    let browse = html! { a.button.primary href={ "/topics/" (name) "/messages" } { "Browse messages" } };
    // The observer leader describes every partition for each refresh, so large topics are refreshed less often.
    let seconds = 2 + u64::from(topic.partition_count) / 250;
    Ok(Page::new(format::topic(&name), content).below("Topics", "/topics").tools(browse).live(seconds))
}

/// `Directory.Explain` explains at most this many partitions.
const EXPLANATIONS_MAX: usize = 200;

fn partition_row(topic: &str, partition: &PartitionDescription, state: &Markup) -> Markup {
    html! {
        tr {
            td { (partition_link(topic, partition.partition)) }
            td { (state) }
            td {
                (partition.leader.as_deref().unwrap_or(NONE))
                @if partition.pinned_to.is_some() { " " (widgets::badge(Tone::Plain, "pinned")) }
            }
            td.number { (partition.leader_epoch.get()) }
            td {
                @for replica in &partition.replicas {
                    @let detail = match replica.state {
                        ReplicaState::Follower if replica.lag == 0 => "in sync".to_owned(),
                        ReplicaState::Follower => format!("{} behind", count(replica.lag)),
                        state => state.to_string(),
                    };
                    (widgets::badge(replica_tone(replica), &format!("{} · {detail}", replica.node_name))) " "
                }
            }
            td.number { (count(partition.low_watermark.get())) }
            td.number { (count(partition.high_watermark.get())) }
        }
    }
}

pub fn replica_tone(replica: &ReplicaDescription) -> Tone {
    match replica.state {
        ReplicaState::Leader => Tone::Accent,
        ReplicaState::Follower => Tone::Plain,
        ReplicaState::Down | ReplicaState::Quarantined => Tone::Bad,
        _ => Tone::Warn,
    }
}
