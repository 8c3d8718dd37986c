//! Text and JSON of `quorate dlq`. Any client can publish to a dead-letter topic, so all of its content is untrusted.

use quorate_client::admin::{SettleReport, StoredDeadLetter};
use quorate_client::{DeadLetter, DeliveryFailure, LogTime, Offset, Refusal};
use quorate_proto::groups::OffsetSet;
use quorate_proto::names::TopicName;
use quorate_proto::time::human_duration;

use serde_json::{json, Value};

use crate::commands::consume::print::{headers_json, put};
use crate::support::output::{escape, number_ranges, plural, shorten, Text, TEXT_WIDTH};
use crate::support::time::format_timestamp;

/// In a list, a topic's name is shortened to this many columns, and a reason to no fewer.
const TOPIC_WIDTH: usize = 16;
const REASON_WIDTH_MIN: usize = 11;
/// `dlq show` prints at most this many bytes of a key, a header or a value. JSON has all of them.
const SHOWN_BYTES: usize = 2_048;

/// The dead letters that `dlq list` prints.
pub struct Page {
    pub letters: Vec<StoredDeadLetter>,
    /// The first ID that was left out.
    pub next: Option<Offset>,
    /// The number of unsettled dead letters, on all pages.
    pub unsettled: u64,
    pub includes_settled: bool,
}

impl Page {
    pub fn text(&self, group: &str, now_us: i64) -> Text {
        let mut text = Text::default();
        text.line(&format!("{group}: {}", plural(self.unsettled, "unsettled dead letter")));
        if self.letters.is_empty() {
            return text;
        }
        let mut header = vec!["id", "topic", "record", "attempts", "age"];
        header.extend(self.includes_settled.then_some("settled"));
        let mut rows: Vec<Vec<String>> = self.letters.iter().map(|stored| self.cells(stored, now_us)).collect();
        // The reason gets the remaining columns.
        let width =
            |column: usize| rows.iter().map(|row| row[column].chars().count()).fold(header[column].len(), usize::max);
        let left = TEXT_WIDTH.saturating_sub((0..header.len()).map(|column| width(column) + 2).sum::<usize>() + 2);
        for (row, stored) in rows.iter_mut().zip(&self.letters) {
            let reason = match &stored.letter {
                Ok(letter) => letter.failures.last().map_or("-", |failure| &failure.reason),
                Err(_) => "(not a dead letter)",
            };
            row.push(shorten(&escape(reason), left.max(REASON_WIDTH_MIN)));
        }
        header.push("last reason");
        text.table(&header, rows, &[0, 3, 4]);
        if let Some(next) = self.next {
            text.line(&format!("There are more; continue with --from {}.", next.get()));
        }
        text
    }

    fn cells(&self, stored: &StoredDeadLetter, now_us: i64) -> Vec<String> {
        let origin = match &stored.letter {
            Ok(letter) => [shorten(&short_topic(letter), TOPIC_WIDTH), position(letter), letter.attempts.to_string()],
            Err(_) => ["-"; 3].map(str::to_owned),
        };
        let mut cells = vec![stored.id.get().to_string()];
        cells.extend(origin);
        cells.push(human_duration(LogTime(now_us).since(stored.stored_at)));
        cells.extend(self.includes_settled.then(|| if stored.is_settled { "yes" } else { "no" }.to_owned()));
        cells
    }

    pub fn json(&self, group: &str) -> Value {
        json!({
            "schema": "quorate.dead_letters.v1",
            "group": group,
            "unsettled": self.unsettled,
            "dead_letters": self.letters.iter().map(summary_json).collect::<Value>(),
            "next": self.next.map(Offset::get),
        })
    }
}

fn short_topic(letter: &DeadLetter) -> String {
    letter.topic.parse::<TopicName>().map_or_else(|_| escape(&letter.topic), |name| name.short())
}

fn position(letter: &DeadLetter) -> String {
    format!("{}:{}", letter.partition.get(), letter.offset.get())
}

/// The start of some bytes, as escaped text.
fn printable(bytes: &[u8]) -> String {
    let shown = match std::str::from_utf8(bytes) {
        Ok(text) => escape(&quorate_proto::groups::truncate(text, SHOWN_BYTES).replace('\\', r"\\")),
        Err(_) => bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii().to_string(),
    };
    if bytes.len() > SHOWN_BYTES {
        format!("{shown}… (see --output json)")
    } else {
        shown
    }
}

pub fn show(group: &str, stored: &StoredDeadLetter) -> Text {
    let mut text = Text::default();
    let state = if stored.is_settled { "settled (retried or discarded)" } else { "unsettled" };
    text.line(&format!("dead letter {} of {group}: {state}", stored.id.get()));
    text.field("stored", &format_timestamp(stored.stored_at.0));
    let letter = match &stored.letter {
        Ok(letter) => letter,
        Err(refusal) => {
            text.field("invalid", &escape(&refusal.message));
            return text;
        }
    };
    text.field("record", &format!("{} {}", escape(&letter.topic), position(letter)));
    text.field("timestamp", &format_timestamp(letter.timestamp.0));
    for (label, key) in [("key", &letter.key), ("idempotency key", &letter.idempotency_key)] {
        key.iter().for_each(|key| text.field(label, &printable(key)));
    }
    for (name, value) in &letter.headers {
        let value = printable(value.as_deref().unwrap_or(b"NULL"));
        text.field("header", &format!("{}={value}", printable(name.as_bytes())));
    }
    text.field("attempts", &letter.attempts.to_string());
    for DeliveryFailure { attempt, member, reason, at, .. } in &letter.failures {
        text.field(&format!("attempt {attempt}"), &format!("{} on {}", format_timestamp(at.0), escape(member)));
        text.field("", &printable(reason.as_bytes()));
    }
    if letter.truncated {
        text.line("The value and the headers were too large. To read the original record:");
        let (topic, partition, offset) = (short_topic(letter), letter.partition.get(), letter.offset.get());
        let topic = shlex::try_quote(&topic).unwrap_or_default();
        text.command([format!("quorate consume {topic}"), format!("-p {partition} --from {offset} --count 1")]);
    } else {
        text.line(&format!("value, {}:", plural(letter.value.len(), "byte")));
        // Wrapping between words would change the white space.
        let value: Vec<char> = printable(&letter.value).chars().collect();
        value.chunks(TEXT_WIDTH - 2).for_each(|part| text.verbatim(format!("  {}", String::from_iter(part))));
    }
    text
}

fn error_json(refusal: &Refusal) -> Value {
    let Refusal { reason, message, maybe_applied, .. } = refusal;
    json!({ "reason": reason.as_str(), "message": message, "maybe_applied": maybe_applied })
}

fn summary_json(stored: &StoredDeadLetter) -> Value {
    let mut value = json!({ "id": stored.id.get(), "settled": stored.is_settled, "stored_at_us": stored.stored_at.0 });
    match &stored.letter {
        Ok(letter) => {
            value["topic"] = letter.topic.as_str().into();
            value["topic_id"] = letter.topic_id.to_string().into();
            value["partition"] = letter.partition.get().into();
            value["offset"] = letter.offset.get().into();
            value["attempts"] = letter.attempts.into();
            value["failures"] = letter.failures.iter().map(crate::commands::group::failure_json).collect();
            value["truncated"] = letter.truncated.into();
            put(&mut value, "key", letter.key.as_deref());
        }
        Err(refusal) => value["error"] = error_json(refusal),
    }
    value
}

pub fn show_json(group: &str, stored: &StoredDeadLetter) -> Value {
    let mut value = summary_json(stored);
    value["schema"] = "quorate.dead_letter.v1".into();
    value["group"] = group.into();
    if let Ok(letter) = &stored.letter {
        value["timestamp_us"] = letter.timestamp.0.into();
        value["headers"] = headers_json(&letter.headers);
        put(&mut value, "idempotency_key", letter.idempotency_key.as_deref());
        put(&mut value, "value", Some(&letter.value[..]).filter(|_| !letter.truncated && !letter.value_is_null));
    }
    value
}

/// How dead letters were settled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    Retry,
    Discard,
}

pub fn settled(group: &str, verb: Verb, report: &SettleReport) -> Text {
    let mut text = Text::default();
    let list = |ids: &OffsetSet| number_ranges(ids.ranges().map(|range| range.start.get()..range.end.get()));
    let done = if verb == Verb::Retry { "Retried" } else { "Discarded" };
    let which = if report.settled.is_empty() { ".".to_owned() } else { format!(": {}", list(&report.settled)) };
    text.line(&format!("{done} {} of {group}{which}", plural(report.settled.count(), "dead letter")));
    if !report.already_settled.is_empty() {
        text.line(&format!("Settled before, and left alone: {}", list(&report.already_settled)));
    }
    if !report.failed.is_empty() {
        text.line(&format!("Failed: {}", list(&report.failed)));
        report
            .causes
            .iter()
            .for_each(|(id, cause)| text.item(&format!("{}: {}", id.get(), escape(&cause.to_string()))));
    }
    text
}

pub fn settled_json(group: &str, verb: Verb, report: &SettleReport) -> Value {
    let ranges = |ids: &OffsetSet| -> Value {
        ids.ranges().map(|range| json!({ "first": range.start.get(), "last": range.end.get() - 1 })).collect()
    };
    let cause = |(id, cause): &(Offset, Refusal)| json!({ "id": id.get(), "error": error_json(cause) });
    json!({
        "schema": if verb == Verb::Retry { "quorate.dlq_retry.v1" } else { "quorate.dlq_discard.v1" },
        "group": group,
        "settled": report.settled.count(),
        "already_settled": report.already_settled.count(),
        "failed": report.failed.count(),
        "settled_ids": ranges(&report.settled),
        "failed_ids": ranges(&report.failed),
        "causes": report.causes.iter().map(cause).collect::<Value>(),
    })
}

#[cfg(test)]
mod tests {
    use quorate_client::{filled, ConsumerRecord, PartitionNo, Reason, TopicId};

    use super::*;

    fn stored(topic: &str, text: &str) -> StoredDeadLetter {
        let record = filled!(ConsumerRecord { partition: PartitionNo(2), offset: Offset(41) });
        let bare = DeadLetter::new("g".parse().expect("a name"), topic, TopicId(1), &record, 8, Vec::new());
        let letter = filled!(DeadLetter {
            failures: vec![filled!(DeliveryFailure { attempt: 8, member: text.to_owned(), reason: text.to_owned() })],
            key: Some(text.to_owned().into()),
            value: [text.as_bytes(), b"\xff"].concat().into(),

            headers: vec![(text.to_owned(), Some(text.to_owned().into()))],
            ..bare
        });
        filled!(StoredDeadLetter { id: Offset(3), stored_at: LogTime(0), is_settled: false, letter: Ok(letter) })
    }

    #[test]
    fn a_list_shows_the_origin_and_the_last_reason_and_where_to_continue() {
        let foreign = Err(Refusal::new(Reason::InvalidArgument, "", "", ""));
        let foreign = filled!(StoredDeadLetter { id: Offset(4), letter: foreign, ..stored("", "") });
        let letters = vec![stored("default/orders", "no such account"), foreign];
        let page = Page { letters, next: Some(Offset(9)), unsettled: 3, includes_settled: false };
        let expected = "\
g: 3 unsettled dead letters
ID  TOPIC   RECORD  ATTEMPTS   AGE  LAST REASON
 3  orders  2:41           8  45 s  no such account
 4  -       -              -  45 s  (not a dead letter)
There are more; continue with --from 9.";
        assert_eq!(page.text("g", 45_000_000).to_string(), expected);
    }

    #[test]
    fn untrusted_content_is_escaped_and_fits_80_columns() {
        let hostile = format!("\x1b[2J\r{}", "x".repeat(3_000));
        let letter = stored(&hostile, &hostile);
        let page = Page { letters: vec![letter.clone()], next: None, unsettled: 1, includes_settled: true };
        for text in [show("g", &letter).to_string(), page.text("g", 0).to_string()] {
            assert!(text.contains(r"\u{1b}") && !text.contains(['\x1b', '\r']), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= TEXT_WIDTH), "{text}");
        }
    }

    #[test]
    fn a_byte_does_not_look_like_the_text_of_its_escape() {
        assert_eq!([printable(b"\xff"), printable(br"\xff")], [r"\xff", r"\\xff"]);
    }

    #[test]
    fn json_keeps_a_binary_value() {
        let value = show_json("g", &stored("default/orders", "a"));
        assert_eq!((&value["value_hex"], &value["key"]), (&json!("61ff"), &json!("a")));
    }
}
