//! Arguments of `quorate chaos`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quorate chaos weekly --now
  quorate chaos run leader-killed --short
  quorate chaos list

Exit codes: 0 pass, 2 invalid plan or configuration, 3 no result (skipped,
aborted or not exercised), 10 cluster unhealthy, 11 objective missed, 12 audit,
check or library verification failed.")]
pub struct ChaosArgs {
    /// Configuration file [default: ./chaos.toml, if it exists]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Directory of the reports [default: ./drills]
    #[arg(long, global = true, value_name = "DIR")]
    pub library: Option<PathBuf>,
    #[command(subcommand)]
    pub command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// Kill a random replica of a running cluster and audit the result
    Weekly {
        /// Start now, not at a random moment in the configured window
        #[arg(long)]
        now: bool,
        /// Start a private cluster for this run, and do not touch any other cluster
        #[arg(long)]
        private: bool,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Run built-in plans or plan files
    Run {
        /// A built-in plan's name, a TOML file, or `all`
        #[arg(required = true, value_name = "PLAN")]
        plans: Vec<String>,
        /// Keep each fault for a few seconds only
        #[arg(long)]
        short: bool,
        /// Inject the faults into the running cluster, not into a private one
        #[arg(long)]
        installed: bool,
        /// Store for plans with a tiered topic, such as s3://BUCKET?endpoint=http://HOST [default: a temporary folder]
        #[arg(long, value_name = "URL", conflicts_with = "installed")]
        object_store: Option<String>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// List the built-in plans, or print one as TOML
    Plans {
        /// The plan to print
        name: Option<String>,
    },
    /// List the reports and the missed weeks
    List,
    /// Show one report with its notes
    Show {
        /// Report number [default: the newest]
        report: Option<u64>,
    },
    /// Add the handling of a result, or follow-up actions, to a report
    #[command(group = clap::ArgGroup::new("text").required(true).multiple(true))]
    Note {
        /// Report number
        report: u64,
        /// How the result was handled
        #[arg(group = "text")]
        handling: Option<String>,
        /// A follow-up action; may be repeated
        #[arg(long = "action", group = "text", value_name = "TEXT")]
        actions: Vec<String>,
        /// Your name [default: $USER]
        #[arg(long)]
        author: Option<String>,
    },
    /// Check that no report was changed or removed; needs no cluster
    Verify {
        /// Require this signing key, not just the one that the library names
        #[arg(long, value_name = "HEX")]
        public_key: Option<String>,
        /// Require a head seen earlier, which rules out a rollback
        #[arg(long, value_name = "HEX")]
        head: Option<String>,
    },
    /// Run one consumer of a drill; the drill starts this itself
    #[command(hide = true)]
    Member {
        /// The member's settings, as JSON
        spec: String,
    },
}

#[derive(Debug, Args)]
pub struct RunOptions {
    /// Seed of the random choices, to repeat an earlier run
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=i64::MAX as u64))]
    pub seed: Option<u64>,
    /// Print what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Use TLS and ACLs in the private cluster
    #[arg(long)]
    pub secure: bool,
}
