//! A record's trace as text and as JSON.

use std::collections::BTreeMap;

use quorate_client::{GroupTrace, Offset, RecordState, RecordTrace, TraceEvent, TraceEventKind as Kind};
use quorate_proto::groups::TRACE_EVENTS_MAX;

use quorate_proto::time::human_duration;
use serde_json::{json, Value};

use crate::support::output::{escape, plural, Text};
use crate::support::time::format_timestamp;

/// A trace with the names that the leader's answer lacks.
pub struct Report<'a> {
    topic: &'a str,
    trace: &'a RecordTrace,
    /// The name of the node that committed the record; `None` if it is no longer in the cluster.
    leader: Option<&'a str>,
}

impl<'a> Report<'a> {
    pub fn new(topic: &'a str, trace: &'a RecordTrace, leader: Option<&'a str>) -> Self {
        Self { topic, trace, leader }
    }

    pub fn json(&self) -> Value {
        let (trace, origin) = (self.trace, &self.trace.publication);
        let producer = origin.producer_id.map(|id| {
            let epoch = origin.producer_epoch.get();
            json!({ "id": id.to_string(), "epoch": epoch, "sequence": origin.sequence.get() })
        });
        json!({
            "schema": "quorate.trace.v1",
            "topic": self.topic,
            "partition": trace.partition.get(),
            "offset": trace.offset.get(),
            "published": {
                "at_us": origin.received_at.0,
                "principal": origin.principal,
                "client_id": origin.client_id,
                "producer": producer,
            },
            "committed": {
                "at_us": origin.log_time.0,
                "leader": self.leader,
                "leader_node": origin.leader_node.get(),
                "epoch": origin.leader_epoch.get(),
            },
            "groups": trace.groups.iter().map(group_json).collect::<Vec<_>>(),
            "history": {
                "since_us": trace.history_since.map(|since| since.0),
                "lost_through_us": trace.lost_through.map(|through| through.0),
                "until_us": trace.as_of.0,
                "complete": trace.is_complete(),
            },
        })
    }

    /// The text, wrapped for the terminal. Whatever a client chose is escaped.
    pub fn text(&self) -> Text {
        let (trace, mut text) = (self.trace, Text::default());
        text.line(&format!("{}/{}, offset {}", self.topic, trace.partition.get(), trace.offset.get()));
        self.add_origin(&mut text);
        for group in &trace.groups {
            text.line("");
            add_group(&mut text, group);
        }
        text.line("");
        if trace.groups.is_empty() {
            text.line("No consumer group is known to this partition.");
        }
        text.column("", &self.history_span());
        text
    }

    fn add_origin(&self, text: &mut Text) {
        let origin = &self.trace.publication;
        let leader = self.leader.map_or_else(|| format!("node {}", origin.leader_node.get()), str::to_owned);
        let (received, committed) = (format_timestamp(origin.received_at.0), format_timestamp(origin.log_time.0));
        let producer = origin
            .producer_id
            .map(|id| format!("{id}, epoch {}, sequence {}", origin.producer_epoch.get(), origin.sequence.get()));
        let rows = [
            ("published", Some(format!("{received} by {}", origin.principal))),
            ("client", Some(origin.client_id.clone()).filter(|id| !id.is_empty())),
            ("producer", producer),
            ("committed", Some(format!("{committed} under leader {leader}, epoch {}", origin.leader_epoch.get()))),
        ];
        for (label, value) in rows.into_iter().filter_map(|(label, value)| Some((label, value?))) {
            text.column(&format!("  {label:<11}"), &escape(&value));
        }
    }

    fn history_span(&self) -> String {
        let (trace, until) = (self.trace, format_timestamp(self.trace.as_of.0));
        if let Some(lost_through) = trace.lost_through {
            let since = format_timestamp(trace.history_since.unwrap_or_default().max(lost_through).0);
            return format!(
                "The history covers {since} to {until}. Earlier deliveries and acknowledgements may have been lost in \
                 a recovery or a break-glass, so a group may have processed a record that it is now waiting for."
            );
        }
        let Some(since) = trace.history_since else {
            return format!("The history is complete, from the commit until {until}.");
        };
        if since >= trace.as_of {
            return format!("The history is empty or turned off (see --trace-history). The states are as of {until}.");
        }
        let span = format!("The history covers {} to {until}.", format_timestamp(since.0));
        if trace.is_complete() {
            return format!("{span} That is the whole life of the record.");
        }
        format!("{span} The record is older than that, so earlier events are missing. The states are current.")
    }
}

/// The record's state in the group: its name in JSON, and its description.
fn state(group: &GroupTrace) -> (&'static str, &'static str) {
    match group.state {
        RecordState::NoOffset => ("no_offset", "no offset in this partition"),
        RecordState::Waiting => ("waiting", "waiting for delivery"),
        RecordState::InFlight => ("in_flight", "delivered, not acknowledged"),
        RecordState::Retrying => ("retrying", "failed, not acknowledged"),
        RecordState::Done => {
            // A record that was processed once stays so, whatever moves have crossed it since.
            let kinds = || group.events.iter().map(|event| event.kind);
            let is_move = |kind: &Kind| matches!(kind, Kind::Seek | Kind::Reset);
            // Each move reverses the record's state, so after an even number it was done before them.
            let is_skipped = kinds().rev().take_while(is_move).count() % 2 == 1;
            match kinds().rfind(|kind| matches!(kind, Kind::Acked | Kind::DeadLettered)) {
                Some(Kind::Acked) => ("acknowledged", "acknowledged"),
                Some(_) => ("dead_lettered", "dead-lettered"),
                None if kinds().any(|kind| kind == Kind::Committed) => {
                    ("committed", "committed by a Kafka client, which may or may not have read it")
                }
                None if is_skipped => ("skipped", "skipped by a move of the group's offset"),
                None => ("done", "acknowledged, dead-lettered or skipped"),
            }
        }
        _ => ("unknown", "in a state that this version does not know"),
    }
}

/// How often each member received the record.
fn deliveries(group: &GroupTrace) -> BTreeMap<&str, u32> {
    let mut counts = BTreeMap::new();
    for event in group.events.iter().filter(|event| event.kind == Kind::Delivered) {
        *counts.entry(event.actor.as_str()).or_default() += 1;
    }
    counts
}

fn group_json(group: &GroupTrace) -> Value {
    let event = |event: &TraceEvent| {
        json!({
            "event": event.kind.as_str(),
            "earliest_us": event.earliest.0,
            "latest_us": event.latest.0,
            "actor": event.actor,
            "attempt": (event.attempt != 0).then_some(event.attempt),
            "reason": (!event.reason.is_empty()).then_some(&event.reason),
            "from_offset": event.from_offset.map(Offset::get),
            "to_offset": event.to_offset.map(Offset::get),
        })
    };
    json!({
        "group": group.group,
        "state": state(group).0,
        "deliveries": deliveries(group),
        "events": group.events.iter().map(event).collect::<Vec<_>>(),
        "events_truncated": group.events.len() >= TRACE_EVENTS_MAX,
    })
}

fn add_group(text: &mut Text, group: &GroupTrace) {
    text.line(&escape(&format!("group {}: {}", group.group, state(group).1)));
    let counts = deliveries(group).into_iter().map(|(member, count)| format!("{member} ({})", plural(count, "time")));
    let counts: Vec<String> = counts.collect();
    if !counts.is_empty() {
        text.column("  received by ", &escape(&counts.join(", ")));
    }
    if group.events.len() >= TRACE_EVENTS_MAX {
        text.item(&format!("Only the latest {TRACE_EVENTS_MAX} events are shown and counted."));
    }
    for event in &group.events {
        let mut what = describe(event);
        let spread = event.latest.since(event.earliest);
        if spread.as_millis() > 0 {
            what += &format!(" (within {})", human_duration(spread));
        }
        text.column(&format!("  {}  ", format_timestamp(event.earliest.0)), &escape(&what));
    }
}

fn describe(event: &TraceEvent) -> String {
    let TraceEvent { actor, attempt, reason, .. } = event;
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    let by = if actor.is_empty() { String::new() } else { format!(" by {actor}") };
    let moved = match (event.from_offset.map(Offset::get), event.to_offset.map(Offset::get)) {
        (Some(from), Some(to)) => format!("offset moved from {from} to {to}"),
        (None, Some(to)) => format!("offset set to {to}"),
        (_, None) => "offset removed".to_owned(),
    };
    match event.kind {
        Kind::Delivered => format!("delivered to {actor}, attempt {attempt}"),
        Kind::Acked => format!("acknowledged{by}"),
        Kind::Committed => format!("offset committed beyond it{by}"),
        Kind::Nacked => format!("nacked{by}, attempt {attempt}{reason}"),
        Kind::DeadLettered => format!("dead-lettered{by}"),
        Kind::Requeued => format!("requeued{by}"),
        Kind::Seek => format!("seek{by}: {moved}"),
        Kind::Reset => format!("reset{by}: {moved}"),
        _ => format!("unknown event{by}"),
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::{filled, LogTime, NodeId, PartitionNo, Publication, Term};

    use super::*;

    const SECOND: i64 = 1_000_000;

    fn event(second: i64, kind: Kind, actor: &str) -> TraceEvent {
        let at = LogTime(second * SECOND);
        filled!(TraceEvent { kind, earliest: at, latest: at, actor: actor.into() })
    }

    fn done(events: Vec<TraceEvent>) -> GroupTrace {
        filled!(GroupTrace { group: "settlement".into(), state: RecordState::Done, events })
    }

    fn trace(groups: Vec<GroupTrace>) -> RecordTrace {
        let publication = filled!(Publication {
            principal: "anonymous@10.0.0.7".into(),
            client_id: "gateway".into(),
            received_at: LogTime(9 * SECOND),
            log_time: LogTime(10 * SECOND),
            leader_epoch: Term(3),
            leader_node: NodeId(2)
        });
        let (partition, offset) = (PartitionNo(1), Offset(17));
        filled!(RecordTrace {
            partition,
            offset,
            publication,
            groups,
            history_since: None,
            lost_through: None,
            as_of: LogTime(50 * SECOND)
        })
    }

    #[test]
    fn the_text_is_wrapped_and_cannot_be_forged_by_a_reason() {
        let reason = "the ledger did not answer in time\n\x1b[1Aacknowledged".to_owned();
        let trace = trace(vec![done(vec![
            filled!(TraceEvent { attempt: 1, ..event(11, Kind::Delivered, "w1") }),
            filled!(TraceEvent { attempt: 1, reason, ..event(12, Kind::Nacked, "w1") }),
            filled!(TraceEvent {
                from_offset: Some(Offset(17)),
                to_offset: Some(Offset(0)),
                ..event(13, Kind::Reset, "alice")
            }),
            filled!(TraceEvent { attempt: 1, ..event(14, Kind::Delivered, "w1") }),
            filled!(TraceEvent { latest: LogTime(15_250_000), ..event(15, Kind::Acked, "w1") }),
        ])]);
        let expected = r"orders/1, offset 17
  published  1970-01-01 00:00:09.000Z by anonymous@10.0.0.7
  client     gateway
  committed  1970-01-01 00:00:10.000Z under leader n2, epoch 3

group settlement: acknowledged
  received by w1 (2 times)
  1970-01-01 00:00:11.000Z  delivered to w1, attempt 1
  1970-01-01 00:00:12.000Z  nacked by w1, attempt 1: the ledger did not answer
                            in time\n\u{1b}[1Aacknowledged
  1970-01-01 00:00:13.000Z  reset by alice: offset moved from 17 to 0
  1970-01-01 00:00:14.000Z  delivered to w1, attempt 1
  1970-01-01 00:00:15.000Z  acknowledged by w1 (within 250 ms)

The history is complete, from the commit until 1970-01-01 00:00:50.000Z.";
        assert_eq!(Report::new("orders", &trace, Some("n2")).text().to_string(), expected);
    }

    #[test]
    fn a_record_is_called_acknowledged_only_if_the_events_show_it() {
        let name = |kinds: &[Kind]| state(&done(kinds.iter().map(|kind| event(11, *kind, "w1")).collect())).0;
        assert_eq!(name(&[]), "done");
        assert_eq!(name(&[Kind::Delivered, Kind::Reset]), "skipped");
        assert_eq!(name(&[Kind::Acked, Kind::Reset, Kind::Reset]), "acknowledged");
        assert_eq!(name(&[Kind::Nacked, Kind::DeadLettered]), "dead_lettered");
        assert_eq!(name(&[Kind::Acked, Kind::Reset, Kind::Delivered, Kind::Reset]), "acknowledged");
        assert_eq!(name(&[Kind::Reset, Kind::Reset]), "done", "its acknowledgement has been evicted");
        assert_eq!(name(&[Kind::Committed]), "committed");
        let retried = [Kind::DeadLettered, Kind::Requeued, Kind::Acked];
        assert_eq!(name(&retried), "acknowledged");
    }

    #[test]
    fn the_span_says_whether_the_record_is_older_than_the_history() {
        let span = |second| {
            let trace = filled!(RecordTrace { history_since: Some(LogTime(second * SECOND)), ..trace(Vec::new()) });
            Report::new("orders", &trace, None).history_span()
        };
        assert!(span(5).contains("whole life"));
        assert!(span(20).contains("00:00:20.000Z to") && span(20).contains("older than that"));
        assert!(span(50).contains("turned off"));
    }
}
