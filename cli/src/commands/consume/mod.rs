//! `quorate consume`: prints records to standard output. It joins no group and commits no offsets.

pub mod args;
pub mod position;
pub mod print;
mod range;

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use futures::FutureExt;
use quorate_client::{Consumer, Outage, PartitionNo, Refusal};
use rustix::event::{poll, PollFd, PollFlags, Timespec};
use tokio::time::Instant;

use crate::support::connect::client;
use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::signals::{exit_now, Interrupt};

use args::ConsumeArgs;
use print::Printer;
use range::{OffsetLookup, Range};

/// Check for outages and for a closed pipe this often.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Flush after this time without a record.
const FLUSH_AFTER: Duration = Duration::from_millis(2);
/// Report an outage once it has lasted this long. A planned handoff is shorter.
const REPORT_AFTER: Duration = Duration::from_millis(200);
/// With `--until` or `--count` but no `--timeout`, fail once an outage has lasted this long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// After a signal, exit within this time even if standard output is blocked.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const TRUNCATED: &str = "interrupted; the output is incomplete";

pub async fn run(args: ConsumeArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let printer = Printer::new(&args, output)?;
    let client = client(global).await?;
    let offsets = OffsetLookup::new(&client, &args.topic, global);
    let (consumer, range) = range::open(&args, &offsets).await?;
    let interrupt = Interrupt::install(TRUNCATED)?;
    let watchdog = interrupt.clone();
    tokio::spawn(async move {
        watchdog.received().await;
        tokio::time::sleep(EXIT_TIMEOUT).await;
        exit_now(TRUNCATED);
    });
    let mut reader = Reader { args: &args, global, consumer, range, printer, printed: 0, reported: BTreeSet::new() };
    let ended = reader.read(&offsets, &interrupt).await;
    // Flush after an error too: the records before it are valid.
    if reader.printer.flush()? {
        reader.check_complete(ended?)?;
    }
    Ok(Exit::Ok.into())
}

/// Why reading stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopReason {
    /// `--until` or `--count` was reached, or the reader of the output has closed the pipe.
    Complete,
    TimedOut,
    Interrupted,
}

struct Reader<'a> {
    args: &'a ConsumeArgs,
    global: &'a GlobalArgs,
    consumer: Consumer,
    range: Range,
    printer: Printer,
    printed: u64,
    /// Partitions whose current outage has been reported.
    reported: BTreeSet<PartitionNo>,
}

impl Reader<'_> {
    async fn read(&mut self, offsets: &OffsetLookup<'_>, interrupt: &Interrupt) -> Result<StopReason, CliError> {
        let mut next_check = Instant::now();
        loop {
            if self.range.is_complete() || self.args.count == Some(self.printed) {
                return Ok(StopReason::Complete);
            }
            if interrupt.is_received() {
                return Ok(StopReason::Interrupted);
            }
            let time_left = self.global.time_left().unwrap_or(Duration::MAX);
            if time_left.is_zero() {
                return Ok(StopReason::TimedOut);
            }
            if Instant::now() >= next_check {
                next_check = Instant::now() + CHECK_EVERY;
                if !self.printer.flush()? || pipe_is_closed() {
                    return Ok(StopReason::Complete);
                }
                self.report_outages()?;
                self.range.fix_ends_when_due(offsets, &mut self.consumer).await?;
                continue;
            }
            let wait = if self.printer.has_buffered() { FLUSH_AFTER } else { CHECK_EVERY };
            let next = match self.consumer.next().now_or_never() {
                Some(next) => Ok(next),
                None => tokio::time::timeout(wait.min(time_left), self.consumer.next()).await,
            };
            let pipe_is_open = match next {
                Ok(Some(record)) => {
                    let record = record?;
                    if !self.range.take(&record, &mut self.consumer) {
                        continue;
                    }
                    self.printed += 1;
                    self.printer.print(&record)?
                }
                Ok(None) => return Err(CliError::error("all partitions failed with an error")),
                Err(_) => self.printer.flush()?,
            };
            if !pipe_is_open {
                return Ok(StopReason::Complete);
            }
        }
    }

    fn report_outages(&mut self) -> Result<(), CliError> {
        let outages = self.consumer.outages();
        let failing: BTreeSet<_> = outages.iter().map(|outage| outage.partition).collect();
        for partition in self.reported.difference(&failing) {
            print_stderr(&format!("{}/{} can be read again", self.args.topic, partition.get()));
        }
        self.reported.retain(|partition| failing.contains(partition));
        let bounded = self.args.until.is_some() || self.args.count.is_some();
        for outage in outages.iter().filter(|outage| outage.since.elapsed() >= REPORT_AFTER) {
            if self.reported.insert(outage.partition) {
                let Refusal { reason, message: what, .. } = self.describe(outage);
                print_stderr(&format!("warning: {what} ({}); retrying", reason.as_str_name()));
            }
            if bounded && self.global.timeout.is_none() && outage.since.elapsed() >= OUTAGE_TIMEOUT {
                return Err(self.describe(outage).into());
            }
        }
        Ok(())
    }

    fn describe(&self, outage: &Outage) -> Refusal {
        let Outage { partition, address, cause, .. } = outage;
        let from = address.as_ref().map_or_else(String::new, |address| format!(" from {address}"));
        let what = format!("cannot read {}/{}{from}: {}", self.args.topic, partition.get(), cause.message);
        Refusal { message: what, ..cause.clone() }
    }

    /// Fails if the output may lack records that were asked for.
    fn check_complete(&self, ended: StopReason) -> Result<(), CliError> {
        let (why, fail): (_, fn(String) -> CliError) = match ended {
            StopReason::Complete => return Ok(()),
            StopReason::TimedOut => ("within --timeout", CliError::deadline),
            StopReason::Interrupted => ("before the interruption", CliError::error),
        };
        if let Some(outage) = self.consumer.outages().first() {
            return Err(self.describe(outage).into());
        }
        let (printed, unread) = (self.printed, self.range.unread());
        if let Some(count) = self.args.count {
            Err(fail(format!("received {printed} of {} {why}", plural(count, "record"))))
        } else if self.args.until.is_some() {
            Err(fail(format!("--until was not reached {why}; printed {}", plural(printed, "record"))))
        } else if ended == StopReason::TimedOut && unread > 0 {
            let unread = plural(unread, "existing record");
            Err(fail(format!("could not read {unread} {why}; use --until end to read to the end")))
        } else {
            Ok(())
        }
    }
}

/// True once the reader of a pipe is gone (`consume … | head`). There may be no further record whose write would fail.
fn pipe_is_closed() -> bool {
    let out = std::io::stdout();
    // Errors and hang-ups are reported even if no event is requested.
    poll(&mut [PollFd::new(&out, PollFlags::empty())], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}
