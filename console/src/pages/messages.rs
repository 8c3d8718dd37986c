//! The message browser: finds records by offset, time or idempotency key.

use maud::{html, Markup};
use quorate_client::{ConsumerRecord, KeyOutcome, Offset, PartitionNo, Refusal, StartAt};

use crate::params::{invalid, query};
use crate::view::format::{self, count, NONE};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

/// The number of records on one page.
const PAGE_RECORDS: u64 = 25;
/// A list shows this many bytes of a key or a value.
const PREVIEW_BYTES: usize = 160;
/// The consumer of one page reads ahead at most this much.
const PREFETCH_BYTES: u32 = 256 << 10;

pub async fn browse(visit: Visit) -> Result<Page, Refusal> {
    let (topic, params) = (visit.topic()?, &visit.params);
    let last_partition = visit.client().list_partitions(&topic).await?.len().saturating_sub(1);
    let found =
        if params.text("by") == "key" { by_key(&visit, &topic).await } else { by_position(&visit, &topic).await };
    let modes = [("offset", "From offset"), ("time", "From time"), ("key", "Idempotency key")];
    let content = html! {
        form.card.padded.search action=(visit.path) {
            label { "Find" (widgets::select("by", &modes, params.text("by"))) }
            label.grow {
                "Offset, time or key. Without an offset, the latest records are shown."
                input name="at" value=(params.text("at")) placeholder="1200, 15m or 2026-01-31T09:30:00Z";
            }
            label {
                "Partition"
                input name="partition" type="number" min="0" max=(last_partition)
                    value=(params.number::<u32>("partition").unwrap_or(0));
            }
            button.primary { "Search" }
        }
        (found.unwrap_or_else(|refusal| widgets::refusal(&refusal)))
    };
    Ok(Page::new("Messages", content)
        .below("Topics", "/topics")
        .below(format::topic(&topic), format!("/topics/{topic}")))
}

async fn by_position(visit: &Visit, topic: &str) -> Result<Markup, Refusal> {
    let (client, params) = (visit.client(), &visit.params);
    let partition = PartitionNo(params.optional_number("partition")?.unwrap_or(0));
    let log = client.partition_offsets(topic, partition).await?;
    let first = log.low_watermark;
    let end = log.readable_end;
    let start = match params.text("by") {
        "time" => client.list_offset(topic, partition, StartAt::Time(params.time("at")?)).await?,
        _ => params.optional_number("at")?.map_or_else(|| log.offset_before(end, PAGE_RECORDS), Offset),
    };
    let start = start.max(first).min(end);
    let (rows, stop) = read(visit, topic, partition, start..end, |record| row(topic, &record)).await?;
    let link = |at: Offset| {
        let at = at.get().to_string();
        query(&visit.path, &[("partition", &partition.get().to_string()), ("by", "offset"), ("at", &at)])
    };
    let links = [
        ("Older", (log.records_in(first..start) > 0).then(|| link(log.offset_before(start, PAGE_RECORDS)))),
        ("Newer", (log.records_in(stop..end) > 0).then(|| link(stop))),
    ];
    let summary =
        format!("Partition {}: first offset {}, end offset {}", partition.get(), count(first.get()), count(end.get()));
    Ok(html! { section.card { (table(rows)) (widgets::pager(&summary, &links)) } })
}

/// Asks every partition, because the record key, which selects the partition, is not known.
async fn by_key(visit: &Visit, topic: &str) -> Result<Markup, Refusal> {
    let key = visit.params.text("at");
    if key.is_empty() {
        return Err(invalid("the idempotency key is empty", "enter the key"));
    }
    let lookup = visit.client().key_lookup(topic, key.to_owned());
    let (own, others) = tokio::try_join!(lookup.outcome(), lookup.outcome_in_other_partitions())?;
    let (mut rows, mut remarks) = (Vec::new(), Vec::new());
    for outcome in std::iter::once(own).chain(others) {
        let number = outcome.partition().get();
        match outcome {
            KeyOutcome::Committed { partition, offset, .. } => {
                match read(visit, topic, partition, offset..offset.next(), |record| row(topic, &record)).await {
                    Ok((found, _)) => rows.extend(found),
                    Err(refusal) => remarks.push(format!(
                        "The key is committed at offset {} of partition {number}, but {}.",
                        offset.get(),
                        refusal.message
                    )),
                }
            }
            KeyOutcome::NotSeenYet { .. } => {}
            KeyOutcome::Voided { .. } => remarks.push(format!("The key is voided in partition {number}.")),
            KeyOutcome::OutsideWindow { window_start, .. } => {
                remarks.push(format!("Partition {number} knows only the keys since {}.", format::time(window_start.0)));
            }
            KeyOutcome::MayBeLost { lost_through, .. } => {
                let time = format::time(lost_through.0);
                remarks.push(format!("Records of partition {number} from before {time} may have been lost."));
            }
            KeyOutcome::Indeterminate { cause, .. } => {
                remarks.push(format!("Partition {number} did not answer: {}.", cause.message));
            }
        }
    }
    let not_found =
        "No record with this key was found. That is not final: one may be in flight. See `quorate outcome`.";
    Ok(html! {
        section.card { @if rows.is_empty() { (widgets::empty(not_found)) } @else { (table(rows)) } }
        @if !remarks.is_empty() { (widgets::notice(Tone::Warn, &remarks.join(" "))) }
    })
}

/// Reads at most a page of committed records as the user, which needs `consume`. Each is dropped as soon as it is
/// rendered. Also returns the offset from which the next page starts.
pub async fn read<T>(
    visit: &Visit,
    topic: &str,
    partition: PartitionNo,
    offsets: std::ops::Range<Offset>,
    render: impl Fn(ConsumerRecord) -> T,
) -> Result<(Vec<T>, Offset), Refusal> {
    let consumer = visit.client().consumer(topic).partitions([partition]).prefetch_bytes(PREFETCH_BYTES);
    let consumer = consumer.start_at(StartAt::Offset(offsets.start)).end_partition_at(partition, offsets.end);
    let mut consumer = consumer.build().await?;
    let mut rendered = Vec::new();
    while (rendered.len() as u64) < PAGE_RECORDS {
        let Some(record) = consumer.next().await.transpose()? else { break };
        rendered.push(render(record));
    }
    Ok((rendered, consumer.position(partition).unwrap_or(offsets.end)))
}

fn table(rows: Vec<Markup>) -> Markup {
    widgets::table(&["Record", "Log time", "Key", "Value", "#Size"], rows, "There are no records here.")
}

fn row(topic: &str, record: &ConsumerRecord) -> Markup {
    let (partition, offset) = (record.partition.get(), record.offset.get());
    html! {
        tr {
            td { a href={ "/topics/" (topic) "/" (partition) "/" (offset) } { (partition) " @ " (offset) } }
            td.nowrap { (format::time(record.log_time.0)) }
            td.clip.narrow {
                code { (record.key.as_ref().map_or(NONE.to_owned(), |key| format::payload(key, PREVIEW_BYTES))) }
            }
            td.clip {
                @if record.value_is_null { em.muted { "null" } } @else {
                    code { (format::payload(&record.value, PREVIEW_BYTES)) }
                }
            }
            td.number { (format::bytes(record.value.len() as f64)) }
        }
    }
}
