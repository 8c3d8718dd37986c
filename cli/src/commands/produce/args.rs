//! Arguments of `quorate produce`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quorate_client::Priority;

use super::fields::Selector;
use super::format::Format;
use crate::support::time::{parse_expiry, parse_past_time, Expiry};

const DETAILS: &str = "\
A message is its row, byte for byte, without the line end and without a UTF-8 byte order mark.
With --idempotency-key or --format raw the whole input is one message and keeps every byte.
Input that would be misread (UTF-16, another delimiter) is refused.

Columns count from 1. The first row is a header if a column is given by name, or with
--skip-header. Nested JSON members are written p.id. Templates join fields: '{3}:{line}', where
{line} is the line on which the row begins. The tool never makes keys unique by itself.
With idempotency keys the same file can be published again without duplicating anything.

After a failed row, no later row with its record key is published. After a row that timed out,
nothing more is published. SIGINT or SIGTERM stops reading, waits for the rows in flight, and
prints the summary with the last line taken.

With --producer a run that was killed can be repeated: it goes on where it stopped, and ends an
older one that still runs under the same name. What it published is known by its line, not
compared: publish changed input under another name. It stops at the first row that cannot be
published: a later run would take it for settled.

Examples:
  quorate produce orders --file orders.csv --format csv --key-field 3 \\
    --idempotency-field '{3}:{line}'
  quorate produce orders --format json --key-field account --idempotency-field id < payments.jsonl
  quorate produce orders --file payment.bin --key account-7 --idempotency-key payment-17
  quorate produce orders --file orders.csv --format csv --key-field 3 --producer gw-3";

#[derive(Clone, Debug, Args)]
#[command(after_help = DETAILS)]
pub struct ProduceArgs {
    /// Topic: [namespace/]name
    pub topic: String,
    /// File to read; - is standard input [default: standard input]
    #[arg(long, short)]
    pub file: Option<PathBuf>,
    /// How the input is cut into messages
    #[arg(long, value_enum, default_value_t = Format::Lines)]
    pub format: Format,
    /// Column delimiter of CSV input: one character, or `tab` [default: a comma]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter, conflicts_with = "idempotency_key")]
    pub delimiter: Option<u8>,
    /// Do not publish the first row
    #[arg(long, conflicts_with = "idempotency_key")]
    pub skip_header: bool,
    /// Accept empty input: no rows, or one empty message if the whole input is one message
    #[arg(long)]
    pub allow_empty: bool,
    /// Field (number, name or template) that is the record key: it chooses partition and order
    #[arg(long, conflicts_with_all = ["key", "idempotency_key"])]
    pub key_field: Option<Selector>,
    /// Field (number, name or template) that is the idempotency key
    #[arg(long, conflicts_with = "idempotency_key")]
    pub idempotency_field: Option<Selector>,
    /// The whole input is one message with this idempotency key
    #[arg(long)]
    pub idempotency_key: Option<String>,
    /// Record key of every message
    #[arg(long)]
    pub key: Option<String>,
    /// Record header of every message; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    pub headers: Vec<(String, String)>,
    /// Let later rows pass a row that was refused, and go on with other record keys after a timeout. Faster if many
    /// rows share a record key
    #[arg(long, conflicts_with = "producer")]
    pub keep_going: bool,
    /// Name of the producer: killed and run again on the same input, it goes on behind the last committed row. Needs no
    /// idempotency keys, but record keys if the topic has several partitions
    #[arg(long, value_name = "NAME", conflicts_with_all = ["idempotency_key", "idempotency_field", "not_after"])]
    pub producer: Option<String>,
    /// Nothing was ever published under the name of --producer. Asked for where partitions have
    /// forgotten producers that were idle for a week
    #[arg(long, requires = "producer")]
    pub first_run: bool,
    /// What is refused first while the cluster is overloaded: low, then normal, core last
    #[arg(long, value_enum, default_value_t = PriorityArg::Normal)]
    pub priority: PriorityArg,
    /// Rows a second, at most
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// When the idempotency keys were created: 2026-01-31T09:30:00Z, or how long ago (3h). Input that is sent again
    /// after the key window (24 h) is then refused (KEY_TOO_OLD) instead of being published twice
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    pub key_created_at: Option<i64>,
    /// Refuse records that arrive after this time (EXPIRED): a timestamp, or a duration (30s) from when each row is sent
    #[arg(long, value_name = "TIME", value_parser = parse_expiry)]
    pub not_after: Option<Expiry>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum PriorityArg {
    Low,
    Normal,
    Core,
}

impl From<PriorityArg> for Priority {
    fn from(priority: PriorityArg) -> Self {
        match priority {
            PriorityArg::Low => Self::Low,
            PriorityArg::Normal => Self::Normal,
            PriorityArg::Core => Self::Core,
        }
    }
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("expected one ASCII character other than a quote or a line end, or `tab`".to_owned()),
    }
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn parse_rate(text: &str) -> Result<f64, String> {
    const RATE_MIN: f64 = 1e-6;
    let rate = text.parse().ok().filter(|rate: &f64| rate.is_finite() && *rate >= RATE_MIN);
    rate.ok_or_else(|| "expected a number above 0".to_owned())
}
