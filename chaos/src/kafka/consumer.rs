//! A `kcat` consumer that is the only member of its group.

use std::io::{BufRead, BufReader};
use std::thread::JoinHandle;
use std::time::Duration;

use super::audit::Delivery;
use super::kcat::{Kcat, Process};
use crate::audit::payload::PayloadHeader;
use crate::Error;

/// A line with the partition, the offset and the size, and then the payload.
const FORMAT: &str = "%p %o %S\n%s";
/// Longest wait for the consumer to leave its group.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Consumer {
    process: Process,
    reader: JoinHandle<Vec<Delivery>>,
}

impl Consumer {
    pub(super) fn start(kcat: &Kcat, topic: &str, group: &str) -> Result<Self, Error> {
        let mut args = vec!["-G", group, "-u", "-q", "-f", FORMAT];
        // The short session lets the next drill delete the group of one that was killed.
        for setting in ["auto.offset.reset=error", "auto.commit.interval.ms=200", "session.timeout.ms=10000"] {
            args.extend(["-X", setting]);
        }
        args.push(topic);
        let (process, _, output) = kcat.spawn(&args)?;
        let mut output = BufReader::new(output);
        let reader = std::thread::spawn(move || std::iter::from_fn(|| read_delivery(&mut output)).collect());
        Ok(Self { process, reader })
    }

    /// The end of an error message.
    pub(super) fn last_error(&self) -> String {
        self.process.last_words()
    }

    /// Leaves the group, and returns the deliveries in their order.
    pub(super) async fn finish(mut self) -> Vec<Delivery> {
        self.process.terminate();
        self.process.wait(LEAVE_TIMEOUT).await;
        self.reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Reads one record in [`FORMAT`]. Returns `None` at the end of the output.
fn read_delivery(output: &mut impl BufRead) -> Option<Delivery> {
    let mut line = String::new();
    output.read_line(&mut line).ok()?;
    let mut fields = line.split_whitespace();
    let (partition, offset) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    // A null value has the size -1.
    let mut payload = vec![0; fields.next()?.parse().unwrap_or(0)];
    output.read_exact(&mut payload).ok()?;
    Some(Delivery { partition, offset, header: PayloadHeader::decode(&payload) })
}
