//! `quorate produce`: publishes every row, in order per key, and reports the outcome of each.

pub mod args;
mod dialect;
mod fields;
mod format;
mod input;
mod resolve;
mod rows;
mod sender;
mod summary;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::{OnGap, OnRefusal, Producer, ResumePoint};

use crate::support::connect::application_client;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::signals::Interrupt;

use args::ProduceArgs;
use input::Input;
use resolve::resolve_unanswered;
use sender::Sender;
use summary::Summary;

/// Bounds of a record's deadline, whatever `--timeout` is.
const RECORD_LIMITS: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(300));
/// Added to `--timeout`, so that the SDK's own and more precise error comes first.
const GRACE: Duration = Duration::from_millis(100);
const INTERRUPTED: &str = "interrupted by a signal";

pub async fn run(args: ProduceArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let mut input = Input::open(&args)?;
    let interrupt = Interrupt::install("interrupted twice; the outcome of the rows in flight is unknown")?;
    let mut summary = Summary::new(progress(output, input.length()));
    let (producer, resumed) = tokio::select! {
        biased;
        refused = input.refused() => return Err(refused),
        () = interrupt.received() => {
            summary.show(Some(INTERRUPTED), output);
            return Ok(Exit::Error.into());
        }
        connected = connect(&args, global) => connected?,
    };
    let mut sender = Sender::new(&args, resumed, summary);
    let stop = async {
        tokio::select! {
            () = interrupt.received() => INTERRUPTED.to_owned(),
            Some(limit) = reading_time_over(global) => format!("--timeout {limit:?} expired"),
        }
    };
    let stopped = sender.publish_all(&producer, &mut input, stop).await.err();
    if let Some(refused) = input.take_refusal() {
        return Err(refused);
    }
    let limit = global.time_left().map_or(RECORD_LIMITS.1, |left| left + GRACE);
    (summary, _) = tokio::join!(sender.finish(), producer.close(limit));
    resolve_unanswered(&mut summary, global.time_left().map(|left| Instant::now() + left), output).await;
    summary.show(stopped.as_deref(), output);
    Ok(if stopped.is_some() { Exit::Error } else { summary.exit() }.into())
}

/// Builds the producer. For a named one, also finds out what its earlier runs committed.
async fn connect(args: &ProduceArgs, global: &GlobalArgs) -> Result<(Producer, Option<ResumePoint>), CliError> {
    let on_gap = if args.keep_going { OnGap::HaltKey } else { OnGap::HaltProducer };
    let mut builder = application_client(global).await?.producer(args.topic.as_str()).on_gap(on_gap);
    // The rows of a named producer have no idempotency key and no expiry time, so none is refused alone.
    if !args.keep_going && args.producer.is_none() {
        builder = builder.on_refusal(OnRefusal::HaltKey);
    }
    if let Some(left) = global.time_left() {
        builder = builder.delivery_timeout(left.clamp(RECORD_LIMITS.0, RECORD_LIMITS.1));
    }
    if let Some(name) = &args.producer {
        builder = builder.name(name.as_str())?;
    }
    let start = async {
        let producer = builder.build().await?;
        let resumed = match args.producer {
            Some(_) if args.first_run => Some(producer.resume().await?.assume_first_run()),
            Some(_) => Some(producer.resume().await?),
            None => None,
        };
        Ok((producer, resumed))
    };
    let limit = global.time_left().map_or(Duration::MAX, |left| left + GRACE);
    let late = |_| Err(CliError::deadline("the producer did not start within --timeout; nothing was published"));
    tokio::time::timeout(limit, start).await.unwrap_or_else(late)
}

/// Completes shortly before `--timeout`, which leaves time for the outcomes of the last rows.
async fn reading_time_over(global: &GlobalArgs) -> Option<Duration> {
    let limit = global.timeout?;
    let reserve = (limit / 10).min(Duration::from_secs(1));
    tokio::time::sleep(global.time_left()?.saturating_sub(reserve)).await;
    Some(limit)
}

fn progress(output: &Output, bytes: Option<u64>) -> ProgressBar {
    if !output.is_interactive() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match bytes {
        Some(bytes) => (ProgressBar::new(bytes), "{bar:30} {percent:>3} %  {msg}  {elapsed}"),
        None => (ProgressBar::new_spinner(), "{spinner} {msg}  {elapsed}"),
    };
    bar.with_style(ProgressStyle::with_template(template).expect("the template is constant"))
}
