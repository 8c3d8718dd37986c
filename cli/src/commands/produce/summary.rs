//! Counts the outcomes of the rows, and prints the summary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use indicatif::ProgressBar;
use quorate_chaos::measure::Latency;
use quorate_client::{KeyOutcome, Reason, Receipt, SendError, Unresolved};
use serde::Serialize;
use serde_json::json;

use crate::support::error::{print_stderr, Exit};
use crate::support::output::{plural, Output};

/// Print at most this many failures within [`BURST_TIME`].
const BURST_MAX: usize = 10;
const BURST_TIME: Duration = Duration::from_secs(1);
/// Failures listed in the JSON summary, at most. The counts are complete.
const MAX_LISTED: usize = 10_000;
/// The text output shows this many offset ranges of duplicates. The JSON output has all of them.
const MAX_RANGES_SHOWN: usize = 6;
/// At most this many rows are resolved at the end. Any others stay unresolved.
const MAX_UNANSWERED: usize = 16_384;

/// A row that was not committed.
#[derive(Debug, Serialize)]
struct Failure {
    line: u64,
    /// `None` for a malformed row.
    reason: Option<&'static str>,
    message: String,
}

/// Counts of rows.
#[derive(Debug, Default)]
pub struct Summary {
    rows: u64,
    committed: u64,
    duplicates: u64,
    /// Rows that earlier runs of a named producer committed, or had refused permanently.
    skipped: u64,
    failed: u64,
    unresolved: u64,
    /// The unresolved rows that will be resolved at the end.
    unanswered: Vec<(u64, Arc<Unresolved>)>,
    /// The producer sends no more rows.
    halted: bool,
    /// Another process has taken over the producer's name.
    taken_over: bool,
    latency: Latency,
    elapsed: Duration,
    /// Rows that were not committed.
    failures: Vec<Failure>,
    /// For each partition, the inclusive offset ranges of the originals of duplicate rows.
    originals: BTreeMap<u32, BTreeMap<u64, u64>>,
    last_line: u64,
    /// Failures that were printed.
    printed: u64,
    /// Start of the current burst of failures, and their number.
    burst: Option<(Instant, usize)>,
    bar: Option<ProgressBar>,
}

impl Summary {
    pub fn new(bar: ProgressBar) -> Self {
        Self { bar: Some(bar), ..Self::default() }
    }

    /// A row was handed to the producer. Its outcome follows.
    pub fn sent(&mut self, line: u64, bytes: usize) {
        self.take(line);
        if let Some(bar) = self.bar.as_ref().filter(|bar| !bar.is_hidden()) {
            bar.inc(bytes as u64 + 1);
            bar.set_message(format!("{} committed", self.committed));
        }
    }

    /// A row failed without being sent.
    pub fn not_sent(&mut self, line: u64, reason: Option<Reason>, why: &str) {
        self.take(line);
        self.failed += 1;
        self.record_failure(line, reason, format!("not published: {why}"));
    }

    /// A row that was handed to the producer failed because an earlier one had.
    pub fn halted_row(&mut self, line: u64, why: &str) {
        self.failed += 1;
        self.record_failure(line, Some(Reason::RefusedUnsafe), format!("not published: {why}"));
    }

    /// A row that an earlier run settled.
    pub fn already_published(&mut self, line: u64) {
        self.take(line);
        self.skipped += 1;
    }

    fn take(&mut self, line: u64) {
        self.rows += 1;
        self.last_line = line;
    }

    /// The line on which the last counted row begins; 0 if there is none.
    pub fn last_line(&self) -> u64 {
        self.last_line
    }

    /// Whether the producer has halted, because it abandoned a row or was fenced.
    pub fn halted(&self) -> bool {
        self.halted
    }

    /// Whether another process has taken over the producer's name.
    pub fn taken_over(&self) -> bool {
        self.taken_over
    }

    /// The outcome of a published row.
    pub fn outcome(&mut self, line: u64, elapsed: Duration, outcome: Result<Receipt, SendError>) {
        match outcome {
            Ok(receipt) => {
                self.committed += 1;
                if let Some(original) = receipt.duplicate_of {
                    self.duplicates += 1;
                    self.record_original(receipt.partition.0, original.0);
                }
                self.latency.record(elapsed);
            }
            Err(error) => {
                self.taken_over |= error.reason() == Reason::ProducerFenced;
                // The SDK continues only after errors that concern a single record.
                self.halted |= !matches!(
                    error.reason(),
                    Reason::KeyConflict | Reason::KeyVoid | Reason::KeyTooOld | Reason::Expired
                );
                if error.is_definite() {
                    self.failed += 1;
                } else {
                    self.unresolved += 1;
                }
                match error {
                    // A row with an idempotency key can safely be published again, so it is not resolved here.
                    SendError::Unresolved(record)
                        if record.key_lookup().is_none() && self.unanswered.len() < MAX_UNANSWERED =>
                    {
                        self.print(line, &format!("no answer; its outcome is resolved at the end: {record}"));
                        self.unanswered.push((line, record));
                    }
                    error => self.record_failure(line, Some(error.reason()), error.to_string()),
                }
            }
        }
    }

    /// Takes the rows that got no answer. Report the result for each one with [`Self::resolved`].
    pub fn take_unanswered(&mut self) -> Vec<(u64, Arc<Unresolved>)> {
        std::mem::take(&mut self.unanswered)
    }

    /// Records the resolved outcome of a row that got no answer.
    pub fn resolved(&mut self, line: u64, record: &Unresolved, outcome: Option<KeyOutcome>) {
        match outcome {
            Some(KeyOutcome::Committed { .. }) => {
                self.unresolved -= 1;
                self.committed += 1;
            }
            Some(KeyOutcome::Voided { .. }) => {
                self.unresolved -= 1;
                self.failed += 1;
                let message = format!("void (not committed, and never will be) after no answer: {record}");
                self.record_failure(line, Some(record.refusal.reason), message);
            }
            _ => self.record_failure(line, Some(record.refusal.reason), record.to_string()),
        }
    }

    fn record_original(&mut self, partition: u32, offset: u64) {
        let ranges = self.originals.entry(partition).or_default();
        let last = ranges.remove(&(offset + 1)).unwrap_or(offset);
        match ranges.range_mut(..=offset).next_back() {
            Some((_, end)) if *end + 1 >= offset => *end = last.max(*end),
            _ => _ = ranges.insert(offset, last),
        }
    }

    /// The offsets of the originals of duplicate rows, such as `1/0-41` and `2/7`.
    fn original_ranges(&self) -> Vec<String> {
        let format_range = |(partition, (first, last)): (u32, (&u64, &u64))| {
            if first == last {
                format!("{partition}/{first}")
            } else {
                format!("{partition}/{first}-{last}")
            }
        };
        let ranges = self.originals.iter().flat_map(|(p, ranges)| ranges.iter().map(|range| (*p, range)));
        ranges.map(format_range).collect()
    }

    /// Prints a line about a row, unless many were printed just now. Returns whether it did.
    fn print(&mut self, line: u64, message: &str) -> bool {
        let burst = self.burst.take().filter(|(since, _)| since.elapsed() < BURST_TIME);
        let (since, count) = burst.unwrap_or((Instant::now(), 0));
        self.burst = Some((since, count + 1));
        if count >= BURST_MAX {
            return false;
        }
        let print = || print_stderr(&format!("line {line}: {message}"));
        self.bar.as_ref().map_or_else(print, |bar| bar.suspend(print));
        true
    }

    /// Prints a failure at once, and keeps it for the JSON summary.
    fn record_failure(&mut self, line: u64, reason: Option<Reason>, message: String) {
        self.printed += u64::from(self.print(line, &message));
        if self.failures.len() < MAX_LISTED {
            self.failures.push(Failure { line, reason: reason.map(|reason| reason.as_str()), message });
        }
    }

    /// Records the duration of the run, and clears the progress bar.
    pub fn ended(&mut self, elapsed: Duration) {
        self.elapsed = elapsed;
        self.bar.take().inspect(ProgressBar::finish_and_clear);
    }

    /// The exit code: 0 if every row is committed, 3 if none failed but some outcomes are unknown, and otherwise 1.
    pub fn exit(&self) -> Exit {
        match (self.failed, self.unresolved) {
            (0, 0) => Exit::Ok,
            (0, _) => Exit::OutcomeUnknown,
            _ => Exit::Error,
        }
    }

    #[allow(clippy::cast_precision_loss)]
    fn msgs_per_s(&self) -> f64 {
        (self.committed as f64 / self.elapsed.as_secs_f64().max(1e-6) * 10.0).round() / 10.0
    }

    /// Prints the summary. `stopped` is the reason why the input was not read to its end, if any.
    pub fn show(&mut self, stopped: Option<&str>, output: &Output) {
        self.failures.sort_by_key(|failure| failure.line);
        let more = (self.failed + self.unresolved).saturating_sub(self.printed);
        if more > 0 {
            print_stderr(&format!("… and {more} more"));
        }
        let latency = self.latency.summary();
        if output.json {
            output.json(&json!({
                "schema": "quorate.produce.v1",
                "rows": self.rows,
                "committed": self.committed,
                "duplicates": self.duplicates,
                "skipped": self.skipped,
                "original_offsets": self.original_ranges(),
                "failed": self.failed,
                "unresolved": self.unresolved,
                "failures": self.failures,
                "stopped": stopped,
                "last_line": self.last_line,
                "msgs_per_s": self.msgs_per_s(),
                "latency_ms": {"p50": latency.p50, "p99": latency.p99, "p999": latency.p999, "max": latency.max},
            }));
        } else if !output.quiet {
            let mut original_ranges = self.original_ranges();
            if !original_ranges.is_empty() {
                let more = original_ranges.len().saturating_sub(MAX_RANGES_SHOWN);
                original_ranges.truncate(MAX_RANGES_SHOWN);
                let more = if more > 0 { format!(" and {}", plural(more, "more range")) } else { String::new() };
                output.note(&format!("the originals of the duplicates are at {}{more}", original_ranges.join(", ")));
            }
            output.line(&self.line(latency.p99));
        }
        if let Some(why) = stopped {
            print_stderr(&format!("error: reading stopped: {why}; last line processed: {}", self.last_line));
        }
    }

    fn line(&self, p99: f64) -> String {
        let Self { rows, committed, duplicates, .. } = *self;
        let (new, rows, duplicates) = (committed - duplicates, plural(rows, "row"), plural(duplicates, "duplicate"));
        let mut text = format!("{rows}, {committed} committed ({new} new, {duplicates})");
        if self.skipped > 0 {
            text.push_str(&format!(", {} skipped (handled by earlier runs)", self.skipped));
        }
        if self.failed > 0 {
            text.push_str(&format!(", {} failed", self.failed));
        }
        if self.unresolved > 0 {
            text.push_str(&format!(", {} unresolved", self.unresolved));
        }
        text.push_str(&format!(", {} msgs/s, p99 {p99} ms", self.msgs_per_s()));
        text
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::Refusal;

    use super::*;

    fn refused(maybe_applied: bool) -> SendError {
        let refusal = Refusal::new(Reason::Busy, "a", "b", "c");
        if maybe_applied {
            let record = quorate_client::core::Unresolved {
                refusal: refusal.with_unknown_outcome(),
                partition: quorate_client::PartitionNo(0),
                producer: quorate_proto::ids::ProducerId::NONE,
                epoch: quorate_proto::ids::ProducerEpoch(0),
                sequence: quorate_proto::ids::Sequence(0),
                idempotency_key: None,
                key_created_at: quorate_client::LogTime(0),
                enqueued_at: quorate_proto::time::BootTime(0),
                min_offset: None,
                named: false,
                payload_hash: quorate_proto::hash::PayloadHash::NONE,
            };
            SendError::Unresolved(std::sync::Arc::new(record.into()))
        } else {
            SendError::refused(refusal)
        }
    }

    #[test]
    fn only_a_run_with_every_row_committed_is_a_success() {
        let mut summary = Summary::default();
        assert_eq!(summary.exit(), Exit::Ok);
        for line in 1..=3 {
            summary.outcome(line, Duration::ZERO, Err(refused(true)));
        }
        assert_eq!(summary.exit(), Exit::OutcomeUnknown);
        let partition = quorate_client::PartitionNo(0);
        let offset = quorate_client::Offset(7);
        let open = summary.take_unanswered();
        summary.resolved(1, &open[0].1, Some(KeyOutcome::Committed { partition, offset, epoch_and_time: None }));
        summary.resolved(2, &open[1].1, None);
        assert_eq!((summary.exit(), summary.committed, summary.unresolved), (Exit::OutcomeUnknown, 1, 2));
        summary.resolved(3, &open[2].1, Some(KeyOutcome::Voided { partition }));
        assert_eq!((summary.exit(), summary.failed, summary.failures.len()), (Exit::Error, 1, 2));
        summary.outcome(2, Duration::ZERO, Err(refused(false)));
        assert_eq!(summary.exit(), Exit::Error);
    }

    #[test]
    fn a_malformed_row_is_a_failed_row() {
        let mut summary = Summary::default();
        summary.not_sent(7, None, "no column 3");
        assert_eq!((summary.rows, summary.failed, summary.exit()), (1, 1, Exit::Error));
        assert!(summary.line(0.0).starts_with("1 row, 0 committed (0 new, 0 duplicates), 1 failed"));
    }

    #[test]
    fn duplicates_are_shown_as_part_of_the_committed_rows() {
        let summary = Summary { rows: 5, committed: 5, duplicates: 3, ..Summary::default() };
        assert!(summary.line(0.0).starts_with("5 rows, 5 committed (2 new, 3 duplicates), "));
    }

    #[test]
    fn original_offsets_merge_into_ranges_in_any_order() {
        let mut summary = Summary::default();
        [2, 0, 7, 1, 1, 3].into_iter().for_each(|offset| summary.record_original(0, offset));
        assert_eq!(summary.original_ranges(), ["0/0-3", "0/7"]);
    }
}
