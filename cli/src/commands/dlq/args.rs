//! Arguments of `quorate dlq`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum DlqCommand {
    /// List a group's dead letters, oldest first
    #[command(after_help = "\
A record becomes a dead letter once a group has given up on it. Its ID is its
offset in the topic dlq/GROUP. It is settled once it is retried or discarded.

Examples:
  quorate dlq list settlement
  quorate dlq list settlement --all --from 100")]
    List {
        /// Group name
        group: String,
        /// Include settled dead letters
        #[arg(long)]
        all: bool,
        /// Start at this ID
        #[arg(long, value_name = "ID", default_value_t = 0)]
        from: u64,
        /// List at most this many
        #[arg(long, short = 'n', default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        count: u32,
    },
    /// Show a dead letter's origin, failures and content
    #[command(after_help = "Example:\n  quorate dlq show settlement 3")]
    Show {
        /// Group name
        group: String,
        /// ID from `dlq list`
        id: u64,
    },
    /// Deliver the records of dead letters again, to this group only
    #[command(after_help = "\
Each record is read from its original partition, or from its dead letter if
retention has deleted it. It starts with a new attempt count, and gets a new dead
letter if it fails again. Later records with its key may have been processed.

Settled dead letters are left alone, unless you add --again. The exit code is 1
if a retry fails.

Examples:
  quorate dlq retry settlement 3 4
  quorate dlq retry settlement --all")]
    Retry {
        /// Group name
        group: String,
        /// IDs from `dlq list`
        #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<u64>,
        /// Retry all unsettled dead letters
        #[arg(long)]
        all: bool,
        /// Retry these IDs even if they were retried or discarded before
        #[arg(long, conflicts_with = "all")]
        again: bool,
    },
    /// Settle dead letters without delivering their records
    #[command(after_help = "\
`dlq show` can still read a discarded dead letter, and `dlq retry --again` can
retry it.

Examples:
  quorate dlq discard settlement 3 4
  quorate dlq discard settlement --all --yes")]
    Discard {
        /// Group name
        group: String,
        /// IDs from `dlq list`
        #[arg(value_name = "ID", required_unless_present = "all", conflicts_with = "all")]
        ids: Vec<u64>,
        /// Discard all unsettled dead letters; needs --yes
        #[arg(long)]
        all: bool,
        /// Confirm --all
        #[arg(long)]
        yes: bool,
    },
}
