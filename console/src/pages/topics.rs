//! The list of topics, their creation, and one topic's partitions.

use std::time::Duration;

use maud::{html, Markup};
use quorate_client::{Partitioner, Refusal, Retention};
use quorate_proto::v1::{PartitionDescription, ReplicaDescription, TopicDescription};

use super::{partition_link, tiering};
use crate::http::Visit;
use crate::view::format::{self, count, plural, NONE};
use crate::view::{widgets, Page, Tone};

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let mut topics = visit.reader().list_topics().await?.topics;
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    let (shown, pager) = widgets::paged(&visit, &topics);
    let rows = shown.iter().map(|topic| {
        html! {
            tr {
                td { a href={ "/topics/" (topic.name) } { strong { (format::topic(&topic.name)) } } }
                td.number { (count(topic.partitions.into())) }
                td { (retention(topic)) }
                td { (format::time(topic.created_at_us)) }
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
    let retention = Retention { age, keys: params.optional_number("keys")?, ..Retention::default() };
    let partitioner = if params.text("partitioner") == "murmur2" { Partitioner::Murmur2 } else { Partitioner::Xxh3 };
    let (name, partitions) = (params.text("name").trim(), params.number("partitions")?);
    let topic = admin.create_topic_with_partitioner(name, partitions, retention, partitioner).await?;
    Ok(format!("Created {} with {}.", format::topic(&topic.name), plural(topic.partitions.into(), "partition")))
}

fn retention(topic: &TopicDescription) -> String {
    let settings = topic.settings.unwrap_or_default();
    let age = settings.retention_age_ms.filter(|ms| *ms > 0).map(|ms| format::age(Some(Duration::from_millis(ms))));
    let size = settings.retention_bytes.filter(|bytes| *bytes > 0).map(|bytes| format::bytes(bytes as f64));
    let limits: Vec<String> = age.into_iter().chain(size).collect();
    match (limits.is_empty(), settings.retain_until_consumed()) {
        (true, _) => "forever".to_owned(),
        (false, false) => limits.join(" or "),
        (false, true) => limits.join(" or ") + ", if consumed",
    }
}

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let (name, reader) = (visit.topic()?, visit.reader());
    let (topic, why) = tokio::try_join!(reader.describe_topic(&name), reader.explain(Some(&name), None))?;
    let records = topic.partition.iter().map(|p| p.high_watermark.saturating_sub(p.low_watermark)).sum();
    let (shown, pager) = widgets::paged(&visit, &topic.partition);
    let rows = shown.iter().map(|partition| {
        let state = match why.explanations.iter().find(|found| found.partition == partition.partition) {
            Some(found) => {
                widgets::badge(if found.serving { Tone::Warn } else { Tone::Bad }, &format::words(&found.state))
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
        (tiering::card(Some(Retention::from(topic.settings)), shown))
        (widgets::unless_authoritative(why.authoritative))
    };
    let browse = html! { a.button.primary href={ "/topics/" (name) "/messages" } { "Browse messages" } };
    // The observer leader describes every partition for each refresh, so large topics are refreshed less often.
    let seconds = 2 + u64::from(topic.partitions) / 250;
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
                (if partition.leader.is_empty() { NONE } else { &partition.leader })
                @if !partition.pinned_to.is_empty() { " " (widgets::badge(Tone::Plain, "pinned")) }
            }
            td.number { (partition.epoch) }
            td {
                @for replica in &partition.replicas {
                    @let detail = match replica.state.as_str() {
                        "follower" if replica.lag == 0 => "in sync".to_owned(),
                        "follower" => format!("{} behind", count(replica.lag)),
                        state => state.to_owned(),
                    };
                    (widgets::badge(replica_tone(replica), &format!("{} · {detail}", replica.node_name))) " "
                }
            }
            td.number { (count(partition.low_watermark)) }
            td.number { (count(partition.high_watermark)) }
        }
    }
}

pub fn replica_tone(replica: &ReplicaDescription) -> Tone {
    match replica.state.as_str() {
        "leader" => Tone::Accent,
        "follower" => Tone::Plain,
        "down" | "quarantined" => Tone::Bad,
        _ => Tone::Warn,
    }
}
