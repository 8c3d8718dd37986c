//! Arguments of `quorate topic`.

use std::ops::Range;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::admin::Partitioner;

use crate::support::time::parse_age_limit;
use crate::support::units::{parse_size, parse_size_limit, Limit};

#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic
    #[command(after_help = "\
Records are kept forever unless a limit is given. Only whole segments are deleted, so up to a
quarter more than the limit is kept. With --retain-until-consumed, a consumer group that stops
makes the topic grow beyond its limits, until the group resumes or is deleted.

A tiered topic uploads its records to the data nodes' `object_store_url`. The local limits then
say how much of them the replicas keep, and the other limits cover the whole history.

Idempotency keys are kept for 24 h, but no fewer than --keys and no more than ten times as many.
The topic is refused if its keys would not fit on its nodes.

Examples:
  quorate topic create payments --partitions 3
  quorate topic create ticks --retention-age 7d --retention-bytes 10GiB
  quorate topic create orders --retention-age 1h --retain-until-consumed
  quorate topic create ledger --tiered --local-retention-age 1d
  quorate topic create instruments --partitions 1000 --keys 100000")]
    Create {
        /// Name: [namespace/]name
        topic: String,
        /// Number of partitions; cannot be changed later
        #[arg(long, default_value_t = 1)]
        partitions: u32,
        /// How keys map to partitions: xxh3, or murmur2 if Kafka clients publish too; cannot be changed later
        #[arg(long, default_value_t, value_name = "NAME")]
        partitioner: Partitioner,
        /// Succeed if the topic exists already; it is not changed
        #[arg(long)]
        if_not_exists: bool,
        #[command(flatten)]
        retention: RetentionArgs,
    },
    /// List all topics
    List {
        /// List the deleted topics that can still be restored instead
        #[arg(long)]
        deleted: bool,
    },
    /// Change a topic's retention, tiering, key window or trace history; takes effect within seconds
    #[command(after_help = "\
Records beyond the new limits are deleted permanently. Settings that are not given stay unchanged.
A change that would delete records, idempotency keys or trace history within 10 min is only
previewed (exit code 1). To apply it, repeat it with the --plan token that the preview prints.
Segments are deleted whole. An existing segment that exceeds a new size limit stays until that
much newer data has been published.

Examples:
  quorate topic alter ticks --retention-age 30d
  quorate topic alter ticks --retention-bytes forever
  quorate topic alter ledger --tiered --local-retention-bytes 10GiB
  quorate topic alter orders --retain-until-consumed=false --trace-history 8MiB")]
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
    #[command(after_help = "\
Without --plan, this only previews the effect and prints a plan token.

Examples:
  quorate topic delete payments
  quorate topic delete payments --plan 7F3A-92")]
    Delete {
        /// Name: [namespace/]name
        topic: String,
        /// Execute the plan with this token
        #[arg(long)]
        plan: Option<String>,
    },
    /// Permanently remove a deleted topic now, which frees its disk space and key capacity
    #[command(after_help = "\
Without --plan, this only previews the effect and prints a plan token.

Examples:
  quorate topic purge payments
  quorate topic purge payments --plan 7F3A-92")]
    Purge {
        /// Name: [namespace/]name
        topic: String,
        /// Topic ID from `topic list --deleted`, if several deleted topics had this name
        #[arg(long)]
        id: Option<String>,
        /// Execute the plan with this token
        #[arg(long)]
        plan: Option<String>,
    },
    /// Restore a deleted topic with all its records
    #[command(after_help = "Example:\n  quorate topic restore payments")]
    Restore {
        /// Name: [namespace/]name
        topic: String,
        /// Topic ID from `topic list --deleted`, if several deleted topics had this name
        #[arg(long)]
        id: Option<String>,
    },
    /// Recover a tiered topic from the bucket of a lost cluster
    Recover(RecoverArgs),
    /// Show a topic's partitions
    Describe {
        /// Name: [namespace/]name
        topic: String,
    },
}

#[derive(Clone, Copy, Debug, Args)]
pub struct RetentionArgs {
    /// Delete records older than this (90min, 12h, 7d, 1w), or `forever` for no age limit
    #[arg(long, value_name = "AGE", value_parser = parse_age_limit)]
    pub retention_age: Option<Limit<Duration>>,
    /// Delete a partition's oldest records above this size (500MiB, 10GiB, 10GB), or `forever` for no size limit
    #[arg(long, value_name = "SIZE", value_parser = parse_size_limit)]
    pub retention_bytes: Option<Limit<u64>>,
    /// Minimum number of idempotency keys that each partition keeps, regardless of their age [new topics: 1000000]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub keys: Option<u32>,
    /// Let the age and size limits delete only records that every consumer group has acknowledged
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub retain_until_consumed: Option<bool>,
    /// Size of each partition's delivery history for `quorate trace`; 0 for none, at most 8MiB [new topics: 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub trace_history: Option<usize>,
    /// Upload records to the object store
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub tiered: Option<bool>,
    /// Delete the replicas' copies of uploaded records older than this, or `forever`
    #[arg(long, value_name = "AGE", value_parser = parse_age_limit)]
    pub local_retention_age: Option<Limit<Duration>>,
    /// Delete the replicas' copies of a partition's oldest uploaded records above this size, or `forever`
    #[arg(long, value_name = "SIZE", value_parser = parse_size_limit)]
    pub local_retention_bytes: Option<Limit<u64>>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The topic gets its records, idempotency keys, settings and consumer groups' progress as of
the last upload. Without a topic, this lists the topics in the bucket.

This command verifies every object and copies it into this cluster's own folder of its object
store, so it needs credentials for both stores. It never changes the source. After a failure,
repeat the command to continue.

Examples:
  quorate topic recover --from s3://archive/quorate
  quorate topic recover ledger --from s3://archive/quorate --dry-run
  quorate topic recover ledger --from s3://archive/quorate")]
pub struct RecoverArgs {
    /// Name in the old cluster: [namespace/]name
    pub topic: Option<String>,
    /// The old cluster's `object_store_url`
    #[arg(long, value_name = "URL")]
    pub from: String,
    /// Topic ID from the list, if several topics had this name
    #[arg(long, requires = "topic")]
    pub id: Option<String>,
    /// Name in this cluster [default: the same]
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    pub new_name: Option<String>,
    /// Limit a partition to these offsets, to avoid a damaged object: 0=..500 or 0=600..; repeatable
    #[arg(long, value_name = "P=FROM..END", requires = "topic", value_parser = parse_offsets)]
    pub offsets: Vec<(u32, Range<u64>)>,
    /// Only show where each partition would end; needs no cluster
    #[arg(long, requires = "topic")]
    pub dry_run: bool,
}

fn parse_offsets(text: &str) -> Result<(u32, Range<u64>), &'static str> {
    use quorate_proto::tiering::RECOVERED_END_MAX as MAX;
    let bound = |text: &str, default| if text.is_empty() { Some(default) } else { text.parse().ok() };
    let parsed = text.split_once('=').and_then(|(partition, range)| {
        let (from, end) = range.split_once("..")?;
        Some((partition.parse().ok()?, bound(from, 0)?..bound(end, MAX)?))
    });
    parsed
        .filter(|(_, range)| range.start <= range.end && range.end <= MAX)
        .ok_or("expected a partition and a range, such as 0=100..500")
}
