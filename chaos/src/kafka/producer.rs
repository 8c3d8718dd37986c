//! An idempotent `kcat` producer for one partition.
//!
//! A delivery report of `kcat` does not name its record. Within one partition the reports are in the order of the
//! records, so each partition has its own process.

use std::io::Write;
use std::process::ChildStdin;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::kcat::{Kcat, Process};
use crate::audit::payload::PayloadHeader;
use crate::audit::{Ledger, RecordState, UNKNOWN_OFFSET};
use crate::Error;

/// Ends a record on standard input. It is too long to occur in a payload by chance.
const DELIMITER: &str = "<end-of-record/>";
/// `kcat` reads its input in whole blocks of 1 024 bytes. A record that fills one exactly is sent without delay.
const RECORD_SIZE: usize = 1_024 - DELIMITER.len();
/// Longest wait for the outcomes of the last records.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// One partition's share of a load.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) run: u64,
    pub(super) partition: u32,
    pub(super) partitions: u32,
    /// Records per second, over all partitions.
    pub(super) rate: u32,
}

impl Workload {
    /// The number within the whole load of this partition's record `sequence`.
    fn index(self, sequence: u64) -> u64 {
        sequence * u64::from(self.partitions) + u64::from(self.partition)
    }

    /// Writes records until `stop` is closed or the process exits. Returns their number.
    fn write(self, mut input: ChildStdin, stop: &Receiver<()>) -> u64 {
        let (Self { run, partition, rate, .. }, started, mut sequence) = (self, Instant::now(), 0);
        loop {
            let index = self.index(sequence);
            let due = Duration::from_secs(index) / rate;
            if stop.recv_timeout(due.saturating_sub(started.elapsed())) != Err(RecvTimeoutError::Timeout) {
                return sequence;
            }
            // One key per partition, so that the audit checks the order of the whole partition.
            let header = PayloadHeader { run, index, key: partition, producer: 0, key_sequence: sequence, due_ns: 0 };
            sequence += 1;
            if input.write_all(&[&header.encode(RECORD_SIZE), DELIMITER.as_bytes()].concat()).is_err() {
                return sequence;
            }
        }
    }
}

pub(super) struct Producer {
    process: Process,
    workload: Workload,
    /// Dropping it stops the writer.
    running: Option<Sender<()>>,
    writer: JoinHandle<u64>,
}

impl Producer {
    pub(super) fn start(kcat: &Kcat, topic: &str, workload: Workload) -> Result<Self, Error> {
        let partition = workload.partition.to_string();
        // `-vv` prints the delivery reports.
        let args = ["-P", "-vv", "-t", topic, "-p", &partition, "-D", DELIMITER, "-X", "enable.idempotence=true"];
        let (process, input, _) = kcat.spawn(&args)?;
        let (running, stop) = mpsc::channel();
        let writer = std::thread::spawn(move || workload.write(input, &stop));
        Ok(Self { process, workload, running: Some(running), writer })
    }

    /// Fails until the first record has an outcome.
    pub(super) fn check_started(&self) -> Result<(), Error> {
        if self.process.log().iter().any(|line| parse_report(&line.text).is_some()) {
            return Ok(());
        }
        let partition = self.workload.partition;
        Err(Error::new(format!("no Kafka record has reached partition {partition}{}", self.process.last_words())))
    }

    pub(super) fn stop_sending(&mut self) {
        self.running = None;
    }

    /// Waits for the last outcomes if `flush` is set, and enters every record into the ledger. Returns the longest time
    /// between two acknowledgements.
    pub(super) async fn finish(
        mut self,
        flush: bool,
        ledger: &mut Ledger,
        findings: &mut Vec<String>,
    ) -> Option<Duration> {
        self.stop_sending();
        self.process.wait(if flush { FLUSH_TIMEOUT } else { Duration::ZERO }).await;
        let sent = self.writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let log = self.process.log();
        let mut reports = log.iter().filter_map(|line| Some((line, parse_report(&line.text)?)));
        let (mut acknowledged_at, mut failure) = (Vec::new(), None);
        for index in (0..sent).map(|sequence| self.workload.index(sequence)) {
            ledger.sent(index);
            let state = match reports.next() {
                Some((line, state @ RecordState::Acknowledged { .. })) => {
                    acknowledged_at.push(line.at);
                    state
                }
                report => {
                    failure = failure.or(report.map(|(line, _)| line).or(log.last()));
                    RecordState::Unresolved
                }
            };
            ledger.settle(index, state);
        }
        let partition = self.workload.partition;
        findings
            .extend(failure.filter(|_| flush).map(|line| format!("producer of partition {partition}: {}", line.text)));
        acknowledged_at.windows(2).map(|pair| pair[1] - pair[0]).max()
    }
}

/// Parses a delivery report. Returns `None` for any other line.
fn parse_report(line: &str) -> Option<RecordState> {
    if line.starts_with("% Delivery failed") {
        return Some(RecordState::Unresolved);
    }
    let (partition, rest) = line.strip_prefix("% Message delivered to partition ")?.split_once(" (offset ")?;
    // The offset is negative if the server recognised a duplicate but no longer knows its offset.
    let offset = rest.split_once(')')?.0.parse().unwrap_or(UNKNOWN_OFFSET);
    Some(RecordState::Acknowledged { partition: partition.parse().ok()?, offset })
}
