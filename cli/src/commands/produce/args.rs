//! Arguments of `quorate produce`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use quorate_client::Priority;

use super::fields::Selector;
use super::format::Format;
use crate::support::time::{parse_expiry, parse_past_time, Expiry};

const DETAILS: &str = "\
Each row becomes one record, byte for byte, without its line end or a UTF-8 byte order mark.
With --idempotency-key or --format raw, the whole input is one record and keeps every byte.
Input that would be misread (UTF-16, another delimiter) is refused.

Columns count from 1. The first row is a header if a column is given by name, or with
--skip-header. Nested JSON members are written p.id. Templates join fields: '{3}:{line}', where
{line} is the line on which the row starts. Nothing is added to make a key unique.
With idempotency keys, the same file can be published again without creating duplicates.

After a failed row, no later row with its record key is published. After a row that timed out,
nothing more is published. SIGINT or SIGTERM stops reading, waits for the rows in flight, and
prints the summary with the last line processed.

With --producer, a run that was killed can be repeated. It resumes where it stopped, and fences an
older run with the same name. Rows are identified by line number, not by content, so publish
changed input under another name. The run stops at the first row that cannot be published,
because a later run would skip that row.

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
    /// How the input is split into records
    #[arg(long, value_enum, default_value_t = Format::Lines)]
    pub format: Format,
    /// Column delimiter of CSV input: one character, or `tab` [default: a comma]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter, conflicts_with = "idempotency_key")]
    pub delimiter: Option<u8>,
    /// Do not publish the first row
    #[arg(long, conflicts_with = "idempotency_key")]
    pub skip_header: bool,
    /// Accept empty input: no rows, or one empty record if the whole input is one record
    #[arg(long)]
    pub allow_empty: bool,
    /// Field (number, name or template) to use as the record key, which determines partition and order
    #[arg(long, conflicts_with_all = ["key", "idempotency_key"])]
    pub key_field: Option<Selector>,
    /// Field (number, name or template) to use as the idempotency key
    #[arg(long, conflicts_with = "idempotency_key")]
    pub idempotency_field: Option<Selector>,
    /// Publish the whole input as one record with this idempotency key
    #[arg(long)]
    pub idempotency_key: Option<String>,
    /// Record key for every record
    #[arg(long)]
    pub key: Option<String>,
    /// Header for every record; may be repeated
    #[arg(long = "header", short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    pub headers: Vec<(String, String)>,
    /// Publish later rows after a refused row, and continue with other record keys after a timeout
    #[arg(long, conflicts_with = "producer")]
    pub keep_going: bool,
    /// Producer name. If the command is killed and run again on the same input, it resumes after the last committed
    /// row. Needs no idempotency keys, but needs record keys if the topic has several partitions
    #[arg(long, value_name = "NAME", conflicts_with_all = ["idempotency_key", "idempotency_field", "not_after"])]
    pub producer: Option<String>,
    /// Assert that nothing was ever published under the --producer name. Required if partitions have expired producers
    /// that were idle for a week
    #[arg(long, requires = "producer")]
    pub first_run: bool,
    /// Priority under overload: low is refused first, then normal, and core last
    #[arg(long, value_enum, default_value_t = PriorityArg::Normal)]
    pub priority: PriorityArg,
    /// Maximum rows per second
    #[arg(long, value_parser = parse_rate)]
    pub rate: Option<f64>,
    /// When the idempotency keys were created: 2026-01-31T09:30:00Z, or how long ago (3h). Input that is sent again
    /// after the key window (24 h) is then refused (KEY_TOO_OLD) instead of being published twice
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    pub key_created_at: Option<i64>,
    /// Refuse records that arrive after this time (EXPIRED): a timestamp, or a duration (30s) from when each row is
    /// sent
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
