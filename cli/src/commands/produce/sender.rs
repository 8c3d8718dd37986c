//! Publishes rows in input order, with many in flight. No row overtakes a failed row of the same record key.
//!
//! The SDK halts after a record that it abandons, and halts the record key of one that the log refuses. This file does
//! the same for the rows that fail before the SDK has accepted them.

use std::collections::HashMap;
use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use futures::FutureExt;
use quorate_client::{DeliveryFuture, Producer, Reason, Receipt, Record, ResumePoint, SendError};
use tokio::time::Instant;

use super::args::ProduceArgs;
use super::input::{Input, Item, Malformed, RowKey};
use super::summary::Summary;
use crate::support::time::Expiry;

/// Maximum number of rows in flight. The producer also limits their bytes.
const IN_FLIGHT_MAX: usize = 8_192;
/// Stop after failures of this many different record keys, to bound the memory that they take.
const FAILED_KEYS_MAX: usize = 1 << 20;
/// `--rate` makes up for this much delay, because timers are coarser than the interval of a high rate.
const RATE_SLACK: Duration = Duration::from_millis(5);

/// A row that waits to be sent.
struct Queued {
    line: u64,
    record: Record,
}

struct Answer {
    line: u64,
    key: Option<Bytes>,
    latency: Duration,
    outcome: Result<Receipt, SendError>,
}

pub struct Sender {
    /// What earlier runs under the producer's name have committed.
    resumed: Option<ResumePoint>,
    keep_going: bool,
    expiry: Option<Expiry>,
    /// Time between two rows under `--rate`.
    interval: Duration,
    /// Earliest time for the next row.
    due: Instant,
    in_flight: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// The line of the first failed row of each record key.
    failed_keys: HashMap<Bytes, u64>,
    started: Instant,
    summary: Summary,
}

impl Sender {
    pub fn new(args: &ProduceArgs, resumed: Option<ResumePoint>, summary: Summary) -> Self {
        Self {
            resumed,
            keep_going: args.keep_going,
            expiry: args.not_after,
            interval: args.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(1.0 / rate)),
            due: Instant::now(),
            in_flight: FuturesUnordered::new(),
            failed_keys: HashMap::new(),
            started: Instant::now(),
            summary,
        }
    }

    /// Sends rows until the input ends, and takes answers as they arrive. An error says why it stopped earlier.
    pub async fn publish_all(
        &mut self,
        producer: &Producer,
        input: &mut Input,
        stop: impl Future<Output = String>,
    ) -> Result<(), String> {
        let mut stop = std::pin::pin!(stop);
        let mut queued: Option<Queued> = None;
        loop {
            self.check_halted()?;
            queued = queued.filter(|row| !self.follows_failure(row));
            let ready = queued.as_ref().filter(|_| self.in_flight.len() < IN_FLIGHT_MAX);
            tokio::select! {
                biased;
                why = &mut stop => return Err(why),
                Some(answer) = self.in_flight.next() => self.answered(answer),
                Some(sent) = send(producer, ready, self.due, self.expiry) => {
                    let row = queued.take().expect("a row was sent");
                    self.sent(&row, sent)?;
                }
                item = input.next(), if queued.is_none() => match item? {
                    Some(item) => queued = self.accept(item)?,
                    None => return self.check_input_is_complete(),
                },
            }
        }
    }

    /// Waits for the remaining answers. The producer may be closed meanwhile.
    pub async fn finish(mut self) -> Summary {
        while let Some(answer) = self.in_flight.next().await {
            self.answered(answer);
        }
        self.summary.ended(self.started.elapsed());
        self.summary
    }

    /// Returns the row unless it is malformed or an earlier run settled it.
    fn accept(&mut self, Item { line, record }: Item) -> Result<Option<Queued>, String> {
        let mut record = match record {
            Ok(record) => record,
            Err(Malformed { why, key }) => {
                self.summary.not_sent(line, None, &why);
                return self.failed_unsent(line, key).map(|()| None);
            }
        };
        if let Some(resumed) = &self.resumed {
            record = record.position(line);
            if resumed.contains(&record).map_err(|refusal| refusal.to_string())? {
                self.summary.already_published(line);
                return Ok(None);
            }
        }
        Ok(Some(Queued { line, record }))
    }

    /// Fails the row if an earlier row of its record key has failed.
    fn follows_failure(&mut self, row: &Queued) -> bool {
        let Some(why) = self.earlier_failure(row.line, row.record.record_key()) else { return false };
        self.summary.not_sent(row.line, Some(Reason::RefusedUnsafe), &why);
        true
    }

    /// Names the row before `line` that has this record key and has failed.
    fn earlier_failure(&self, line: u64, key: Option<&Bytes>) -> Option<String> {
        let earlier = self.failed_keys.get(key?).filter(|earlier| **earlier < line)?;
        let hint = if self.keep_going { "" } else { " (--keep-going publishes later rows)" };
        Some(format!("line {earlier} has the same record key and failed{hint}"))
    }

    fn sent(&mut self, row: &Queued, sent: Result<DeliveryFuture, SendError>) -> Result<(), String> {
        let (line, key, now) = (row.line, row.record.record_key().cloned(), Instant::now());
        let pending = match sent {
            Ok(pending) => pending,
            Err(error) => {
                self.summary.not_sent(line, Some(error.reason()), &error.to_string());
                if let Some(key) = key.clone().filter(|_| error.reason() == Reason::Busy) {
                    // Its partition is stuck. The row is valid, so even --keep-going must not let later ones pass it.
                    self.failed_keys.entry(key).or_insert(line);
                }
                return self.failed_unsent(line, key.map_or(RowKey::Absent, RowKey::Known));
            }
        };
        self.due = self.due.max(now - RATE_SLACK) + self.interval;
        self.summary.sent(line, row.record.value().len());
        self.in_flight.push(pending.map(move |outcome| Answer { line, key, latency: now.elapsed(), outcome }).boxed());
        Ok(())
    }

    fn answered(&mut self, Answer { line, key, latency, outcome }: Answer) {
        let Err(error) = &outcome else { return self.summary.outcome(line, latency, outcome) };
        if error.reason() == Reason::RefusedUnsafe {
            let why = self.earlier_failure(line, key.as_ref());
            return self.summary.halted_row(line, why.as_deref().unwrap_or("an earlier row was not acknowledged"));
        }
        if let Some(key) = key {
            self.block_key(line, key);
        }
        self.summary.outcome(line, latency, outcome);
    }

    /// A row failed before it was sent. Returns an error if no later row may be sent at all.
    fn failed_unsent(&mut self, line: u64, key: RowKey) -> Result<(), String> {
        // A named producer resumes after its last committed row, so its next run would skip this one.
        if self.resumed.is_some() {
            return Err(format!("row {line} cannot be published; correct it, and run this again"));
        }
        match key {
            RowKey::Known(key) => self.block_key(line, key),
            RowKey::Unreadable if !self.keep_going => {
                return Err(format!("the record key of line {line} is unreadable (--keep-going publishes later rows)"));
            }
            RowKey::Unreadable | RowKey::Absent => {}
        }
        Ok(())
    }

    fn block_key(&mut self, line: u64, key: Bytes) {
        if !self.keep_going {
            let first = self.failed_keys.entry(key).or_insert(line);
            *first = line.min(*first);
        }
    }

    fn check_halted(&self) -> Result<(), String> {
        if self.failed_keys.len() > FAILED_KEYS_MAX {
            return Err(format!("rows of more than {FAILED_KEYS_MAX} record keys failed"));
        }
        if self.keep_going || !self.summary.halted() {
            return Ok(());
        }
        Err(match self.resumed {
            Some(_) if self.summary.taken_over() => {
                "another process now publishes under this producer's name, and continues where this one stopped"
            }
            Some(_) => "the producer was halted; run it again to continue after the last committed row",
            None => "a row was not acknowledged, and later rows must not overtake it",
        }
        .to_owned())
    }

    /// An input that ends before the last row of an earlier run is not the same input.
    fn check_input_is_complete(&self) -> Result<(), String> {
        let last = self.summary.last_line();
        match self.resumed.as_ref().and_then(ResumePoint::position).filter(|position| *position > last) {
            Some(position) => Err(format!(
                "row {position} was published under this producer's name, and this input ends at {last}: publish \
                 another input under another name"
            )),
            None => Ok(()),
        }
    }
}

/// Hands the row to the producer once it is due. Cancellation: safe, the row is then not sent.
async fn send(
    producer: &Producer,
    row: Option<&Queued>,
    due: Instant,
    expiry: Option<Expiry>,
) -> Option<Result<DeliveryFuture, SendError>> {
    let row = row?;
    if due > Instant::now() {
        tokio::time::sleep_until(due).await;
    }
    let mut record = row.record.clone();
    if let Some(expiry) = expiry {
        record = record.not_after(expiry.time());
    }
    Some(producer.send(record).await)
}
