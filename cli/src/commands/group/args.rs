//! Arguments of `quorate group`.

use std::str::FromStr;

use clap::Subcommand;
use quorate_client::{Offset, PartitionNo, StartAt};

use crate::commands::consume::position::Position;
use crate::commands::trace::parse_position;

#[derive(Debug, Subcommand)]
pub enum GroupCommand {
    /// List all consumer groups
    #[command(after_help = "Example:\n  quorate group list")]
    List,
    /// Show a group's members, offsets, lag, retries and slow handlers
    #[command(after_help = "\
OFFSET is the committed offset: all earlier records are acknowledged. LAG counts
the unacknowledged records, and AGE is the age of the oldest one. A record is
written as PARTITION:OFFSET, which `quorate trace --offset` accepts.

A partition that does not respond is reported, and does not fail the command.

Example:
  quorate group describe settlement")]
    Describe {
        /// Group name
        group: String,
    },
    /// Show how many records are unacknowledged, and the age of the oldest one
    #[command(after_help = "\
The lag counts the records that can still be read. It is unknown where a group
has no offset, and where a partition does not respond, which does not fail the
command. Totals that lack a partition are shown as `>=N`, and are null in JSON.

Examples:
  quorate group lag
  quorate group lag settlement --output json")]
    Lag {
        /// Show each partition of this group, instead of the totals of all groups
        group: Option<String>,
    },
    /// Delete a group and its offsets, or remove it from one topic
    #[command(after_help = "\
No member may consume an affected topic. The deleted offsets are printed, and the
group's dead-letter topic is kept. `group undo` does not reverse a deletion.

Examples:
  quorate group delete settlement
  quorate group delete settlement --topic refunds")]
    Delete {
        /// Group name
        group: String,
        /// Only remove the group and its offsets from this topic: [namespace/]name
        #[arg(long)]
        topic: Option<String>,
    },
    /// Move a group's offsets in a topic, to replay or skip records
    #[command(after_help = "\
Without --plan, this only previews the effect and prints a plan token. With it,
exactly the previewed offsets are set, all or none. No member may consume the
topic, and the partitions must respond. A missing group is created. `group undo`
reverses the reset.

A move forwards keeps the acknowledgements above the new offset. Any other reset
has all records from there on delivered again. Partitions that --partition does
not name are not touched.

Examples:
  quorate group reset settlement --topic orders --to earliest
  quorate group reset settlement --topic orders --to earliest --plan 7F3A-92
  quorate group reset settlement --topic orders --to 2026-01-31T09:30:00Z
  quorate group reset settlement --topic orders --to 1200 --partition 2")]
    Reset {
        /// Group name
        group: String,
        /// Topic: [namespace/]name
        #[arg(long)]
        topic: String,
        /// New position: earliest, latest, an offset, a time (2026-01-31T09:30:00Z), or how long ago (15m)
        #[arg(long, value_name = "POSITION", allow_negative_numbers = true)]
        to: Target,
        /// Move only these comma-separated partitions
        #[arg(long, short, value_delimiter = ',')]
        partition: Vec<u32>,
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
    /// Skip one record that a group cannot process
    #[command(after_help = "\
The record counts as acknowledged, and nothing else changes. Without --plan, this
only previews the effect and prints a plan token. No member may consume the
topic. `group undo` reverses the skip.

Examples:
  quorate group skip settlement --topic orders --offset 0:1042
  quorate group skip settlement --topic orders --offset 0:1042 --plan 7F3A-92")]
    Skip {
        /// Group name
        group: String,
        /// Topic: [namespace/]name
        #[arg(long)]
        topic: String,
        /// The record's partition and offset
        #[arg(long, value_name = "PARTITION:OFFSET", value_parser = parse_position)]
        offset: (PartitionNo, Offset),
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
    /// Reverse a group's latest reset or skip
    #[command(after_help = "\
Restores the offsets, acknowledgements and attempt counts from before the reset.
Progress made since the reset is discarded. Without --plan, this only previews
the effect and prints a plan token. No member may consume the topic.

Examples:
  quorate group undo settlement
  quorate group undo settlement --topic orders --plan 7F3A-92")]
    Undo {
        /// Group name
        group: String,
        /// Topic: [namespace/]name [default: the topic that was reset last]
        #[arg(long)]
        topic: Option<String>,
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
}

/// The value of `--to`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub position: StartAt,
    /// As the operator wrote it. Unlike `position`, it is the same when `15m` is repeated with the plan token.
    pub text: String,
}

impl FromStr for Target {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // A signed number reads like a shift from the current offset.
        let position = text.parse().ok().filter(|_| !text.starts_with(['-', '+'])).and_then(Position::start_at).ok_or(
            "expected earliest, latest, an offset, a time with its zone (2026-01-31T09:30:00Z), or 15m for 15 \
             minutes ago",
        )?;
        Ok(Self { position, text: text.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::LogTime;

    use super::*;

    #[test]
    fn a_target_is_a_word_an_offset_or_a_time_but_never_a_shift() {
        let parse = |text: &str| text.parse::<Target>().ok().map(|target| target.position);
        assert_eq!(parse("earliest"), Some(StartAt::Earliest));
        assert_eq!(parse("latest"), Some(StartAt::Latest));
        assert_eq!(parse("12"), Some(StartAt::Offset(Offset(12))));
        assert_eq!(parse("1970-01-01T00:00:01Z"), Some(StartAt::Time(LogTime(1_000_000))));
        assert_eq!(["-10", "-0", "+10", "2026-01-31", "oldest", ""].map(parse), [None; 6]);
    }
}
