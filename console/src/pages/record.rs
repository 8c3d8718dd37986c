//! One record: its content, its origin, and what each group did with it.

use axum::body::Bytes;
use maud::{html, Markup};
use quorate_client::{
    ConsumerRecord, GroupTrace, Offset, RecordState, RecordTrace, Refusal, TraceEvent, TraceEventKind as Kind,
};
use quorate_proto::groups::TRACE_EVENTS_MAX;

use super::{messages, node_name};
use crate::params::invalid;
use crate::view::{format, widgets, Page, Tone};
use crate::visit::Visit;

/// The page shows this many bytes of the value.
const VALUE_BYTES: usize = 64 << 10;
/// And this many of a key or a header.
const FIELD_BYTES: usize = 1 << 10;
/// And this many headers.
const HEADERS_MAX: usize = 100;

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let (topic, partition, offset) = (visit.topic()?, visit.partition()?, visit.params.number("offset")?);
    // The trace comes first because it fails for an offset that does not exist, where a read would wait.
    let trace = visit.client().trace(&topic, partition, Offset(offset)).await?;
    let read =
        messages::read(&visit, &topic, partition, trace.offset..trace.offset.next(), |record| content(&visit, &record));
    let content = html! {
        @match read.await {
            Ok((rendered, _)) => { @for record in &rendered { (record) } }
            Err(refusal) => (widgets::refusal(&refusal)),
        }
        (widgets::card("Trace", &html! { div.body { (self::trace(&visit, &trace)) } }))
    };
    let path = format!("/topics/{topic}");
    let page =
        Page::new(format!("Offset {offset}"), content).below("Topics", "/topics").below(format::topic(&topic), &path);
    Ok(page.below(format!("Partition {}", partition.get()), format!("{path}/{}", partition.get())))
}

/// The whole value, byte for byte, with a name for its file.
pub async fn value(visit: Visit) -> Result<(String, Bytes), Refusal> {
    let topic = visit.topic()?;
    let partition = visit.partition()?;
    // As above, a read of an offset that does not exist would wait.
    let offset = visit.client().trace(&topic, partition, Offset(visit.params.number("offset")?)).await?.offset;
    let value_of = |record: ConsumerRecord| (!record.value_is_null).then_some(record.value);
    let (mut values, _) = messages::read(&visit, &topic, partition, offset..offset.next(), value_of).await?;
    let value = values.pop().flatten().ok_or_else(|| invalid("there is no value at this offset", "see the record"))?;
    let name = format!("{}-{}-{}.bin", format::topic(&topic).replace('/', "-"), partition.get(), offset.get());
    Ok((name, value))
}

fn content(visit: &Visit, record: &ConsumerRecord) -> Markup {
    let field =
        |bytes: Option<&[u8]>| bytes.map_or(format::NONE.to_owned(), |bytes| format::payload(bytes, FIELD_BYTES));
    let body = html! {
        div.body {
            @if record.value_is_null { p.muted { "The value is null." } } @else {
                pre { (format::payload(&record.value, VALUE_BYTES)) }
            }
            dl.facts {
                dt { "Size" }
                dd {
                    (format::bytes(record.value.len() as f64))
                    @if !record.value_is_null { " · " a href={ (visit.path) "/value" } { "Download the value" } }
                }
                dt { "Key" } dd { code { (field(record.key.as_deref())) } }
                dt { "Idempotency key" } dd { code { (field(record.idempotency_key.as_deref())) } }
                dt { "Timestamp" } dd { (format::time(record.timestamp.0)) }
                @for (name, value) in record.headers.iter().take(HEADERS_MAX) {
                    dt { "Header" } dd { code { (field(Some(name.as_bytes()))) ": " (field(value.as_deref())) } }
                }
                @if record.headers.len() > HEADERS_MAX {
                    dt { "Header" } dd { (record.headers.len() - HEADERS_MAX) " more" }
                }
            }
        }
    };
    widgets::card("Content", &body)
}

fn trace(visit: &Visit, trace: &RecordTrace) -> Markup {
    let origin = &trace.publication;
    let client = if origin.client_id.is_empty() { String::new() } else { format!(", client {}", origin.client_id) };
    let leader = node_name(visit, origin.leader_node);
    html! {
        ol.timeline {
            (step(origin.received_at.0, &format!("Published by {}{client}", origin.principal)))
            (step(origin.log_time.0, &format!("Committed under leader {leader}, epoch {}", origin.leader_epoch.get())))
        }
        @for group in &trace.groups {
            h3 { "Group " a href={ "/groups/" (group.group) } { (group.group) } " " (state(group)) }
            @if group.events.len() >= TRACE_EVENTS_MAX {
                p.muted { "Only the latest " (TRACE_EVENTS_MAX) " events are shown." }
            }
            ol.timeline { @for event in &group.events { (step(event.earliest.0, &describe(event))) } }
        }
        @if trace.groups.is_empty() { p.muted { "No consumer group is known to this partition." } }
        @if let Some(lost_through) = trace.lost_through {
            p.muted {
                "Deliveries and acknowledgements from before " (format::time(lost_through.0)) " may have been lost in a "
                "recovery or a break-glass. A group may have processed a record that it is now waiting for."
            }
        } @else if !trace.is_complete() {
            p.muted { "The record is older than the history, so earlier events are missing. The states are current." }
        }
    }
}

fn step(at_us: i64, what: &str) -> Markup {
    html! {
        li { span.muted.nowrap { (format::time(at_us)) } span { (format::payload(what.as_bytes(), FIELD_BYTES)) } }
    }
}

fn state(group: &GroupTrace) -> Markup {
    let (tone, text) = match group.state {
        RecordState::NoOffset => (Tone::Plain, "no offset in this partition"),
        RecordState::Waiting => (Tone::Plain, "waiting for delivery"),
        RecordState::InFlight => (Tone::Accent, "delivered, not acknowledged"),
        RecordState::Retrying => (Tone::Warn, "failed, not acknowledged"),
        RecordState::Done => {
            let is_move = |kind: &Kind| matches!(kind, Kind::Seek | Kind::Reset);
            match group.events.iter().map(|event| event.kind).rfind(|kind| !is_move(kind)) {
                Some(Kind::Acked) => (Tone::Good, "acknowledged"),
                Some(Kind::DeadLettered) => (Tone::Bad, "dead-lettered"),
                _ => (Tone::Plain, "acknowledged, dead-lettered or skipped"),
            }
        }
        _ => (Tone::Warn, "unknown"),
    };
    widgets::badge(tone, text)
}

fn describe(event: &TraceEvent) -> String {
    let TraceEvent { actor, attempt, reason, .. } = event;
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    let by = if actor.is_empty() { String::new() } else { format!(" by {actor}") };
    let offset = |offset: Option<Offset>| offset.map_or("none".to_owned(), |offset| offset.get().to_string());
    match event.kind {
        Kind::Delivered => format!("Delivered to {actor}, attempt {attempt}"),
        Kind::Acked => format!("Acknowledged{by}"),
        Kind::Nacked => format!("Nacked{by}, attempt {attempt}{reason}"),
        Kind::DeadLettered => format!("Dead-lettered{by}"),
        Kind::Requeued => format!("Requeued{by}"),
        Kind::Seek | Kind::Reset => {
            format!("Offset moved{by} from {} to {}", offset(event.from_offset), offset(event.to_offset))
        }
        _ => format!("Unknown event{by}"),
    }
}
