//! The flags that every command accepts.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};

use super::connection::ConnectionArgs;
use super::output::Output;
use super::time::parse_duration;

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Output format: `table` for people, or `json` with a `schema` field for programs
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value_t = OutputFormat::Table)]
    pub output: OutputFormat,
    /// Print only results and errors
    #[arg(long, short, global = true)]
    pub quiet: bool,
    /// Time limit for the whole command (500ms, 10s, 2m)
    #[arg(long, global = true, value_parser = parse_duration)]
    pub timeout: Option<Duration>,
    /// Comma-separated host:port of the observers [default: the profile's, or those of `quorate dev`]
    #[arg(long, global = true, env = "QUORATE_OBSERVERS", hide_env_values = true, value_delimiter = ',')]
    pub observers: Vec<String>,
    /// Write the client's log to standard error, filtered by `info` or `quorate_client=debug`, for example
    #[arg(long, global = true, value_name = "FILTER")]
    pub client_log: Option<String>,
    #[command(flatten)]
    pub connection: ConnectionArgs,
    #[arg(skip = Instant::now())]
    started: Instant,
}

impl GlobalArgs {
    pub fn printer(&self) -> Output {
        Output { json: self.output == OutputFormat::Json, quiet: self.quiet }
    }

    /// The remainder of `--timeout`, which counts from the start of the command.
    pub fn time_left(&self) -> Option<Duration> {
        self.timeout.map(|timeout| timeout.saturating_sub(self.started.elapsed()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    Table,
    Json,
}
