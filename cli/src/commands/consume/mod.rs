//! `quorate consume`: prints records to standard output. This file reads a `range` of positions and commits nothing.
//! `group` reads as a member of a consumer group. Both use `print` and `outages`.

pub mod args;
mod group;
mod outages;
pub mod position;
pub mod print;
mod range;

use std::process::ExitCode;
use std::time::Duration;

use futures::FutureExt;
use quorate_client::Consumer;
use rustix::event::{poll, PollFd, PollFlags, Timespec};
use tokio::time::Instant;

use crate::support::connect::application_client;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::signals::{exit_now, Interrupt};

use args::ConsumeArgs;
use outages::OutageReporter;
use print::Printer;
use range::{OffsetLookup, Range};

/// Check for outages and for a closed pipe this often.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Flush after this time without a record.
const FLUSH_AFTER: Duration = Duration::from_millis(2);
/// After a signal, exit within this time even if standard output is blocked.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
const TRUNCATED: &str = "interrupted; the output is incomplete";

pub async fn run(args: ConsumeArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    if let Some(name) = &args.group {
        return group::run(&args, name, global, output).await;
    }
    let printer = Printer::new(&args, output)?;
    let client = application_client(global).await?;
    let offsets = OffsetLookup::new(&client, &args.topic, global);
    let (consumer, range) = range::open(&args, &offsets).await?;
    let interrupt = exit_after_signal(EXIT_TIMEOUT, TRUNCATED)?;
    let outages = OutageReporter::new(&args, global);
    let mut reader = Reader { args: &args, global, consumer, range, printer, printed: 0, outages };
    let ended = reader.read(&offsets, &interrupt).await;
    // Flush after an error too: the records before it are valid.
    if reader.printer.flush()? {
        reader.check_complete(ended?)?;
    }
    Ok(Exit::Ok.into())
}

/// Handles signals, and exits with `message` if the command is still running `timeout` after one.
fn exit_after_signal(timeout: Duration, message: &'static str) -> Result<Interrupt, CliError> {
    let interrupt = Interrupt::install(message)?;
    let watchdog = interrupt.clone();
    tokio::spawn(async move {
        watchdog.received().await;
        tokio::time::sleep(timeout).await;
        exit_now(message);
    });
    Ok(interrupt)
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
    outages: OutageReporter<'a>,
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
                self.outages.update(&self.consumer.outages())?;
                self.range.follow_gaps(&mut self.consumer);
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

    /// Fails if the output may lack records that were asked for.
    fn check_complete(&self, ended: StopReason) -> Result<(), CliError> {
        if let Some(outage) = self.consumer.outages().first().filter(|_| ended != StopReason::Complete) {
            return Err(self.outages.describe(outage).into());
        }
        check_count_and_until(self.args, self.printed, ended)?;
        if ended == StopReason::TimedOut && self.range.unread() > 0 {
            let unread = plural(self.range.unread(), "existing record");
            let message = format!("could not read {unread} within --timeout; use --until end to read to the end");
            return Err(CliError::deadline(message));
        }
        Ok(())
    }
}

/// Fails if reading stopped before `--count` or `--until` was reached.
fn check_count_and_until(args: &ConsumeArgs, printed: u64, ended: StopReason) -> Result<(), CliError> {
    let (why, fail): (_, fn(String) -> CliError) = match ended {
        StopReason::Complete => return Ok(()),
        StopReason::TimedOut => ("within --timeout", CliError::deadline),
        StopReason::Interrupted => ("before the interruption", CliError::error),
    };
    if let Some(count) = args.count {
        Err(fail(format!("received {printed} of {} {why}", plural(count, "record"))))
    } else if args.until.is_some() {
        Err(fail(format!("--until was not reached {why}; printed {}", plural(printed, "record"))))
    } else {
        Ok(())
    }
}

/// True once the reader of a pipe is gone (`consume … | head`). There may be no further record whose write would fail.
fn pipe_is_closed() -> bool {
    let out = std::io::stdout();
    // Errors and hang-ups are reported even if no event is requested.
    poll(&mut [PollFd::new(&out, PollFlags::empty())], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}
