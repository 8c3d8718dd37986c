//! Writes records to standard output: by template, raw, or as JSON.

use std::io::Write;

use quorate_client::ConsumerRecord;
use serde_json::{json, Value};

use super::args::ConsumeArgs;
use crate::support::error::CliError;
use crate::support::output::Output;
use crate::support::time::format_timestamp;

/// Write once this many bytes are buffered.
const BUFFER_BYTES: usize = 64 << 10;

/// The parsed `--format`.
#[derive(Debug, PartialEq, Eq)]
struct Template(Vec<Part>);

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Value,
    Key,
    IdempotencyKey,
    Offset,
    Partition,
    Headers,
    Time,
}

impl Template {
    fn parse(text: &str) -> Result<Self, CliError> {
        let mut parts = Vec::new();
        let mut literal = String::new();
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            if c == '\\' {
                match chars.next() {
                    Some('t') => literal.push('\t'),
                    Some('n') => literal.push('\n'),
                    Some(other) => literal.extend(['\\', other]),
                    None => literal.push('\\'),
                }
                continue;
            }
            if c != '%' {
                literal.push(c);
                continue;
            }
            let part = match chars.next() {
                Some('%') => {
                    literal.push('%');
                    continue;
                }
                Some('v') => Part::Value,
                Some('k') => Part::Key,
                Some('i') => Part::IdempotencyKey,
                Some('o') => Part::Offset,
                Some('p') => Part::Partition,
                Some('h') => Part::Headers,
                Some('T') => Part::Time,
                other => {
                    let specifier = other.map(String::from).unwrap_or_default();
                    return Err(CliError::usage(format!(
                        "--format: %{specifier} is unknown; expected one of %v %k %i %o %p %h %T %%"
                    )));
                }
            };
            if !literal.is_empty() {
                parts.push(Part::Text(std::mem::take(&mut literal)));
            }
            parts.push(part);
        }
        if !literal.is_empty() {
            parts.push(Part::Text(literal));
        }
        Ok(Self(parts))
    }

    fn render(&self, record: &ConsumerRecord, into: &mut Vec<u8>) {
        for part in &self.0 {
            match part {
                Part::Text(text) => into.extend_from_slice(text.as_bytes()),
                Part::Value => into.extend_from_slice(&record.value),
                Part::Key => into.extend_from_slice(record.key.as_deref().unwrap_or_default()),
                Part::IdempotencyKey => into.extend_from_slice(record.idempotency_key.as_deref().unwrap_or_default()),
                Part::Offset => into.extend_from_slice(record.offset.0.to_string().as_bytes()),
                Part::Partition => into.extend_from_slice(record.partition.0.to_string().as_bytes()),
                Part::Time => into.extend_from_slice(format_timestamp(record.log_time.0).as_bytes()),
                Part::Headers => {
                    for (number, (name, value)) in record.headers.iter().enumerate() {
                        if number > 0 {
                            into.push(b',');
                        }
                        into.extend_from_slice(name.as_bytes());
                        into.push(b'=');
                        into.extend_from_slice(value.as_deref().unwrap_or(b"NULL"));
                    }
                }
            }
        }
        into.push(b'\n');
    }
}

enum Style {
    Template(Template),
    Raw,
    Json { topic: String },
}

impl Style {
    fn render(&self, record: &ConsumerRecord, into: &mut Vec<u8>) {
        match self {
            Self::Template(template) => template.render(record, into),
            Self::Raw => into.extend_from_slice(&record.value),
            Self::Json { topic } => {
                into.extend_from_slice(as_json(topic, record).to_string().as_bytes());
                into.push(b'\n');
            }
        }
    }
}

/// Buffers records and writes them in large pieces.
pub struct Printer {
    style: Style,
    buffer: Vec<u8>,
}

impl Printer {
    pub fn new(args: &ConsumeArgs, output: &Output) -> Result<Self, CliError> {
        let template = Template::parse(&args.format)?;
        let style = match (output.json, args.raw) {
            (true, true) => return Err(CliError::usage("--raw cannot be used with --output json")),
            (true, false) => Style::Json { topic: args.topic.clone() },
            (false, true) => Style::Raw,
            (false, false) => Style::Template(template),
        };
        Ok(Self { style, buffer: Vec::new() })
    }

    /// Returns the output for one record, without writing it.
    pub fn render(&self, record: &ConsumerRecord) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.style.render(record, &mut bytes);
        bytes
    }

    /// Returns false if the reader has closed the pipe.
    pub fn print(&mut self, record: &ConsumerRecord) -> Result<bool, CliError> {
        self.style.render(record, &mut self.buffer);
        if self.buffer.len() < BUFFER_BYTES {
            return Ok(true);
        }
        self.flush()
    }

    pub fn has_buffered(&self) -> bool {
        !self.buffer.is_empty()
    }

    /// Returns false if the reader has closed the pipe. Any other error ends the command, so the output has no gap.
    pub fn flush(&mut self) -> Result<bool, CliError> {
        let mut out = std::io::stdout().lock();
        let written = out.write_all(&self.buffer).and_then(|()| out.flush());
        self.buffer.clear();
        match written {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(false),
            Err(error) => Err(CliError::error(format!("cannot write the records: {error}; the output is incomplete"))),
        }
    }
}

/// Sets `name` to the bytes if they are UTF-8, and otherwise `name_hex` to their hexadecimal form.
pub fn put(object: &mut Value, name: &str, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else { return object[name] = Value::Null };
    match std::str::from_utf8(bytes) {
        Ok(text) => object[name] = text.into(),
        Err(_) => object[format!("{name}_hex")] = bytes.iter().map(|b| format!("{b:02x}")).collect::<String>().into(),
    }
}

pub fn headers_json(headers: &[(String, Option<bytes::Bytes>)]) -> Value {
    let header = |(name, value): &(String, Option<bytes::Bytes>)| {
        let mut pair = json!({ "name": name });
        put(&mut pair, "value", value.as_deref());
        pair
    };
    headers.iter().map(header).collect()
}

fn as_json(topic: &str, record: &ConsumerRecord) -> Value {
    // Without `..`, a new field of the record does not compile until it is printed.
    let ConsumerRecord {
        partition,
        offset,
        key,
        value,
        value_is_null,
        headers,
        idempotency_key,
        timestamp,
        key_created_at,
        not_after,
        log_time,
        leader_epoch: epoch,
        ..
    } = record;
    let mut object = json!({
        "schema": "quorate.message.v2",
        "topic": topic,
        "partition": partition.0,
        "offset": offset.0,
        "epoch": epoch.0,
        "log_time_us": log_time.0,
        "timestamp_us": timestamp.0,
        "key_created_at_us": key_created_at.map(|at| at.0),
        "not_after_us": not_after.map(|at| at.0),
        "headers": headers_json(headers),
    });
    put(&mut object, "key", key.as_deref());
    put(&mut object, "idempotency_key", idempotency_key.as_deref());
    put(&mut object, "value", (!value_is_null).then_some(value));
    object
}

#[cfg(test)]
mod tests {
    use quorate_client::{filled, LogTime, Offset, PartitionNo, Term};

    use super::*;

    fn record() -> ConsumerRecord {
        filled!(ConsumerRecord {
            partition: PartitionNo(2),
            offset: Offset(41),
            key: Some("k".into()),
            idempotency_key: Some("k:1".into()),
            value: bytes::Bytes::from_static(b"a\xffb"),
            value_is_null: false,
            headers: vec![("n".to_owned(), Some("1".into())), ("n".to_owned(), Some("2".into()))],
            timestamp: LogTime(7),
            key_created_at: None,
            not_after: Some(LogTime(9)),
            log_time: LogTime(9_000),
            leader_epoch: Term(3),
        })
    }

    #[test]
    fn a_value_is_printed_byte_for_byte_with_one_newline() {
        let mut out = Vec::new();
        Template::parse("%v").expect("parses").render(&record(), &mut out);
        assert_eq!(out, b"a\xffb\n");
    }

    #[test]
    fn every_part_can_be_printed() {
        let mut out = Vec::new();
        Template::parse("%p/%o %k %i [%h] 100%%\\t%T").expect("parses").render(&record(), &mut out);
        assert_eq!(String::from_utf8_lossy(&out), "2/41 k k:1 [n=1,n=2] 100%\t1970-01-01 00:00:00.009Z\n");
        assert!(Template::parse("%x").is_err() && Template::parse("%").is_err());
    }

    #[test]
    fn json_keeps_binary_values_repeated_headers_and_times() {
        let value = as_json("orders", &record());
        assert_eq!(value["value_hex"], "61ff62");
        assert_eq!(value["key"], "k");
        assert_eq!(value["headers"], json!([{"name": "n", "value": "1"}, {"name": "n", "value": "2"}]));
        assert_eq!((&value["timestamp_us"], &value["not_after_us"]), (&7.into(), &9.into()));
    }
}
