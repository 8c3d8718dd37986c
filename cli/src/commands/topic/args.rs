//! Arguments of `quorate topic`.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::support::time::parse_age_limit;
use crate::support::units::{parse_size_limit, Limit};

#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic
    #[command(
        after_help = "Records are kept for ever unless a bound is given. Only whole segments are deleted, so up to a\nquarter more than the bound is kept.\n\nIdempotency keys are remembered for 24 h, but at least as many as --keys says and at most ten\ntimes as many. A topic whose keys do not fit on its nodes is refused.\n\nExamples:\n  quorate topic create payments --partitions 3\n  quorate topic create ticks --retention-age 7d --retention-bytes 10GiB\n  quorate topic create instruments --partitions 1000 --keys 100000"
    )]
    Create {
        /// Name: [namespace/]name
        topic: String,
        /// Number of partitions; cannot be changed later
        #[arg(long, default_value_t = 1)]
        partitions: u32,
        /// Succeed if the topic exists already; it is not changed
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        retention: RetentionArgs,
    },
    /// List all topics
    List {
        /// Those that were deleted and can be restored, instead
        #[arg(long)]
        deleted: bool,
    },
    /// Change for how long a topic's records are kept, or how many keys it remembers; takes effect within seconds
    #[command(
        after_help = "Records that are beyond the new bounds are deleted for good. What is not given stays as it is.\nA change that deletes records or idempotency keys within 10 min is only previewed (exit code 1):\nrepeat it with the --plan token that the preview prints.\nFiles that were written before go as a whole: one that is larger than a new bound for the size\nstays until as much as the bound allows was published after it.\n\nExamples:\n  quorate topic alter ticks --retention-age 30d\n  quorate topic alter ticks --retention-bytes forever"
    )]
    Alter {
        /// Name: [namespace/]name
        topic: String,
        #[command(flatten)]
        retention: RetentionArgs,
        /// Execute the previewed change with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
    /// Delete a topic; it can be restored for 72 h
    #[command(
        after_help = "Without --plan it only shows the exact effect and a plan token.\n\nExamples:\n  quorate topic delete payments\n  quorate topic delete payments --plan 7F3A-92"
    )]
    Delete {
        /// Name: [namespace/]name
        topic: String,
        /// Execute the plan with this token
        #[arg(long)]
        plan: Option<String>,
    },
    /// Bring a deleted topic back, with everything in it
    #[command(after_help = "Example:\n  quorate topic restore payments")]
    Restore {
        /// Name: [namespace/]name
        topic: String,
        /// Which one, where several had that name: see `topic list --deleted`
        #[arg(long)]
        id: Option<String>,
    },
    /// Show a topic's partitions
    Describe {
        /// Name: [namespace/]name
        topic: String,
    },
}

#[derive(Clone, Copy, Debug, Args)]
pub struct RetentionArgs {
    /// Delete records older than this: 90min, 12h, 7d, 1w; `forever` = none for its age
    #[arg(long, value_name = "AGE", value_parser = parse_age_limit)]
    pub retention_age: Option<Limit<Duration>>,
    /// Delete the oldest records of a partition that holds more: 500MiB, 10GiB, 10GB; `forever` = none for its size
    #[arg(long, value_name = "SIZE", value_parser = parse_size_limit)]
    pub retention_bytes: Option<Limit<u64>>,
    /// Idempotency keys that each partition remembers at least, whatever their age; 1000000 unless given
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub keys: Option<u32>,
}
