//! `quorate consume --group`: commits exactly the records that it has printed.
//!
//! A record is taken from the stream only when standard output can accept it, is written without a buffer, and is
//! acknowledged after its last byte.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quorate_client::{
    Admin, Client, CommitFuture, GroupConsumer, GroupEvent, GroupEvents, Offset, Reason, Refusal, StartAt,
};
use quorate_proto::groups::GroupName;
use quorate_proto::names::TopicName;
use rustix::event::{poll, PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::args::ConsumeArgs;
use super::outages::OutageReporter;
use super::position::Position;
use super::print::Printer;
use super::{check_count_and_until, exit_after_signal, StopReason, CHECK_EVERY, EXIT_TIMEOUT};
use crate::support::connect::{application_client, within_timeout};
use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::signals::Interrupt;
use crate::support::time::now_micros;

/// A pipe that is reported as writable accepts this many bytes without blocking (`PIPE_BUF`).
const WRITE_BYTES: usize = 4_096;
/// After a signal, exit within this time. It leaves time to finish a record and to close the consumer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);
const UNCOMMITTED: &str = "interrupted; the last printed records may not be committed";

pub async fn run(args: &ConsumeArgs, group: &str, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let printer = Printer::new(args, output)?;
    let start = start_position(args)?;
    group.parse::<GroupName>().map_err(Refusal::from)?;
    let client = application_client(global).await?;
    if let StartAt::Offset(offset) = start {
        within_timeout(global, "checking --from", check_start(&client, &args.topic, group, offset)).await?;
    }
    let name = args.member_name.clone().unwrap_or_else(|| format!("consume-{}", std::process::id()));
    // Printing cannot fail because of a record, so this member never sends one to the dead-letter topic.
    let builder = client.consumer(&args.topic).group(group).start_at(start).member_name(name).max_deliveries(u32::MAX);
    let consumer = within_timeout(global, "joining the group", builder.build()).await?;
    let interrupt = exit_after_signal(CLOSE_TIMEOUT, UNCOMMITTED)?;
    let topic = args.topic.parse::<TopicName>().map_or_else(|_| args.topic.clone(), |name| name.to_string());
    let mut member = Member {
        args,
        group,
        global,
        output,
        interrupt,
        backlog: args.until.map(|_| tokio::spawn(backlog_consumed(client.admin(), group.to_owned(), topic))),
        events: consumer.events(),
        consumer,
        printer,
        outages: OutageReporter::new(args, global),
        acks: Acks::default(),
        printed: 0,
        has_noted_start: false,
        was_assigned: false,
    };
    let ended = member.read().await.and_then(|ended| member.check_complete(ended));
    member.report_events();
    let Member { consumer, acks, .. } = member;
    match (acks.close(consumer).await, ended) {
        (Err(uncommitted), Err(other)) => Err(uncommitted.with_hint(&format!("before that: {}", other.message()))),
        (closed, ended) => closed.and(ended).map(|()| Exit::Ok.into()),
    }
}

/// Checks the positions that the flags give, and returns the start for partitions without an offset.
fn start_position(args: &ConsumeArgs) -> Result<StartAt, CliError> {
    if args.until.is_some_and(|until| until != Position::BeforeEnd(0)) {
        return Err(CliError::usage(
            "with --group, --until can only be `end`; use --count or --timeout to stop earlier",
        ));
    }
    match args.from.unwrap_or(Position::Earliest).start_at() {
        None => Err(CliError::usage("with --group, --from cannot be -N; use earliest, latest, an offset or a time")),
        Some(StartAt::Time(time)) if time.0 > now_micros() => {
            Err(CliError::usage("with --group, --from cannot be in the future; use latest"))
        }
        Some(start) => Ok(start),
    }
}

/// Refuses an offset unless every partition that would start there has it. Otherwise only the others would move.
async fn check_start(client: &Client, topic: &str, group: &str, offset: Offset) -> Result<(), Refusal> {
    let numbers = client.list_partitions(topic).await?;
    let known = match client.admin().describe_group(group).await {
        Err(refusal) if refusal.reason == Reason::UnknownGroup => Vec::new(),
        status => status?.partitions,
    };
    for number in numbers {
        let mut own =
            known.iter().filter(|known| known.partition == number && known.topic.parse() == topic.parse::<TopicName>());
        if own.any(|known| known.progress.as_ref().is_ok_and(|progress| progress.offset.is_some())) {
            continue;
        }
        let low = client.list_offset(topic, number, StartAt::Earliest).await?.get();
        let high = client.list_offset(topic, number, StartAt::Latest).await?.get();
        if !(low..=high).contains(&offset.get()) {
            let what = format!("--from {} is outside the partition's offsets, {low} to {high}", offset.get());
            let action = "choose an offset that every partition has, or use `quorate group reset --partition`";
            return Err(Refusal::new(Reason::OffsetOutOfRange, what, format!("{topic}/{}", number.get()), action));
        }
    }
    Ok(())
}

/// Completes once the group has acknowledged the records that exist now, whichever member receives them.
async fn backlog_consumed(admin: Admin, group: String, topic: String) {
    let mut ends = BTreeMap::new();
    loop {
        let partitions = admin.describe_group(&group).await.map(|status| status.partitions).unwrap_or_default();
        let mut consumed = Vec::new();
        for partition in partitions.iter().filter(|partition| partition.topic == topic) {
            consumed.push(partition.progress.as_ref().is_ok_and(|progress| {
                let end = *ends.entry(partition.partition).or_insert(progress.readable_end);
                progress.offset.is_some_and(|offset| offset >= end) && progress.requeued.iter().all(|at| *at >= end)
            }));
        }
        if !consumed.is_empty() && !consumed.contains(&false) {
            return;
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

struct Member<'a> {
    args: &'a ConsumeArgs,
    group: &'a str,
    global: &'a GlobalArgs,
    output: &'a Output,
    interrupt: Interrupt,
    /// Finishes when `--until end` is reached.
    backlog: Option<JoinHandle<()>>,
    consumer: GroupConsumer,
    events: GroupEvents,
    printer: Printer,
    outages: OutageReporter<'a>,
    acks: Acks,
    printed: u64,
    has_noted_start: bool,
    was_assigned: bool,
}

impl Member<'_> {
    async fn read(&mut self) -> Result<StopReason, CliError> {
        let mut next_check = Instant::now();
        loop {
            if self.args.count == Some(self.printed) || self.backlog.as_ref().is_some_and(JoinHandle::is_finished) {
                return Ok(StopReason::Complete);
            }
            if let Some(reason) = self.stop_request() {
                return Ok(reason);
            }
            if Instant::now() >= next_check {
                next_check = Instant::now() + CHECK_EVERY;
                self.report_events();
                self.outages.update(&self.consumer.outages())?;
                self.acks.collect();
            }
            let wait = self.global.time_left().unwrap_or(CHECK_EVERY).min(CHECK_EVERY);
            match wait_for_stdout(wait) {
                Stdout::Writable => {}
                Stdout::Full => continue,
                Stdout::Closed => return Ok(StopReason::Complete),
            }
            let delivery = match tokio::time::timeout(wait, self.consumer.next()).await {
                Ok(Some(delivery)) => delivery.map_err(|refusal| self.explain(refusal))?,
                Ok(None) => return Err(CliError::error("the member has left the group")),
                Err(_) => continue,
            };
            if self.printed == 0 {
                // The note about the start position belongs before the first record.
                self.report_events();
            }
            let bytes = self.printer.render(&delivery);
            if !self.write(&bytes)? {
                return Ok(StopReason::Complete);
            }
            self.acks.pending.push(delivery.ack());
            self.printed += 1;
        }
    }

    fn stop_request(&self) -> Option<StopReason> {
        if self.interrupt.is_received() {
            return Some(StopReason::Interrupted);
        }
        self.global.time_left().is_some_and(|left| left.is_zero()).then_some(StopReason::TimedOut)
    }

    /// Writes one record. Returns false if the reader closed the pipe first.
    fn write(&self, mut bytes: &[u8]) -> Result<bool, CliError> {
        let failed = |why: String| CliError::error(format!("cannot write a record: {why}; it was not committed"));
        let mut deadline = None;
        while !bytes.is_empty() {
            match rustix::io::write(std::io::stdout(), &bytes[..bytes.len().min(WRITE_BYTES)]) {
                Ok(written) => bytes = &bytes[written..],
                Err(Errno::INTR | Errno::AGAIN) => {}
                Err(Errno::PIPE) => return Ok(false),
                Err(error) => return Err(failed(error.to_string())),
            }
            while !bytes.is_empty() && wait_for_stdout(CHECK_EVERY) == Stdout::Full {
                if self.stop_request().is_some()
                    && Instant::now() >= *deadline.get_or_insert(Instant::now() + EXIT_TIMEOUT)
                {
                    return Err(failed("standard output is blocked, and has only a part of it".to_owned()));
                }
            }
        }
        Ok(true)
    }

    fn report_events(&mut self) {
        while let Some(Some(event)) = tokio::task::unconstrained(self.events.next()).now_or_never() {
            let (group, topic) = (self.group, &self.args.topic);
            let is_first =
                matches!(event, GroupEvent::Assigned { .. }) && !std::mem::replace(&mut self.was_assigned, true);
            match event {
                GroupEvent::Started { .. } if !std::mem::replace(&mut self.has_noted_start, true) => {
                    let start = if self.args.from.is_some() { "--from" } else { "the earliest record" };
                    self.output.note(&format!("group {group} has no offset in {topic} yet; starting at {start}"));
                }
                GroupEvent::Assigned { .. } if self.args.from.is_some() && !self.has_noted_start && is_first => {
                    self.output.note(&format!("group {group} continues at its offsets; --from does not move them"));
                }
                GroupEvent::Stalled { partition, reason } => {
                    print_stderr(&format!("warning: {topic}/{} is stalled: {reason}", partition.get()));
                }
                GroupEvent::Lost { partition } => {
                    print_stderr(&format!(
                        "warning: lost {topic}/{}; its last records may be repeated",
                        partition.get()
                    ));
                }
                _ => {}
            }
        }
    }

    fn explain(&self, refusal: Refusal) -> CliError {
        let hint = format!("see `quorate group describe {}`; `quorate group reset` moves an offset", self.group);
        match refusal.reason {
            Reason::OffsetOutOfRange => CliError::from(refusal).with_hint(&hint),
            _ => refusal.into(),
        }
    }

    /// Fails if the output may lack records that were asked for.
    fn check_complete(&self, ended: StopReason) -> Result<(), CliError> {
        match self.consumer.outages().first() {
            Some(outage) if ended != StopReason::Complete => Err(self.outages.describe(outage).into()),
            _ => check_count_and_until(self.args, self.printed, ended),
        }
    }
}

/// The acknowledgements of the printed records.
#[derive(Default)]
struct Acks {
    /// The consumer stops delivering while too many wait for a commit, which bounds this set.
    pending: FuturesUnordered<CommitFuture>,
    failed: u64,
    cause: Option<Refusal>,
}

impl Acks {
    /// Removes those that have an outcome.
    fn collect(&mut self) {
        while let Some(Some(outcome)) = tokio::task::unconstrained(self.pending.next()).now_or_never() {
            self.record(outcome);
        }
    }

    fn record(&mut self, outcome: Result<(), Refusal>) {
        if let Err(cause) = outcome {
            self.failed += 1;
            self.cause.get_or_insert(cause);
        }
    }

    /// Leaves the group. Fails unless every acknowledgement was committed.
    async fn close(mut self, consumer: GroupConsumer) -> Result<(), CliError> {
        let closed = consumer.close().await;
        while let Some(outcome) = self.pending.next().await {
            self.record(outcome);
        }
        let Some(cause) = self.cause else { return Ok(closed?) };
        let hint =
            format!("{} may not be committed, and may be delivered again", plural(self.failed, "printed record"));
        Err(CliError::from(cause).with_hint(&hint))
    }
}

#[derive(PartialEq, Eq)]
enum Stdout {
    Writable,
    Full,
    /// The reader of the pipe is gone.
    Closed,
}

/// Blocks the main thread. The consumer's heartbeats and commits run on the runtime's workers.
fn wait_for_stdout(timeout: Duration) -> Stdout {
    let out = std::io::stdout();
    let mut polled = [PollFd::new(&out, PollFlags::OUT)];
    match poll(&mut polled, Some(&Timespec::try_from(timeout).unwrap_or_default())) {
        Ok(0) | Err(Errno::INTR) => Stdout::Full,
        Ok(_) if polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP) => Stdout::Closed,
        // If the descriptor is unusable, the write reports why.
        _ => Stdout::Writable,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ConsumeArgs,
    }

    fn start(flags: &str) -> Option<StartAt> {
        let line = Line::try_parse_from(format!("consume orders {flags}").split_whitespace()).ok()?;
        start_position(&line.args).ok()
    }

    #[test]
    fn a_group_starts_at_the_earliest_record_by_default() {
        assert_eq!(start("--group g --until end --count 3 --raw"), Some(StartAt::Earliest));
        assert_eq!(start("--group g --from latest"), Some(StartAt::Latest));
    }

    #[test]
    fn flags_that_a_group_cannot_honour_are_refused() {
        for flags in ["--partition 0", "--from -5", "--from 2999-01-01T00:00:00Z", "--until 5", "--until 15m"] {
            assert_eq!(start(&format!("--group g {flags}")), None, "{flags}");
        }
        assert_eq!(start("--member-name m"), None);
    }
}
