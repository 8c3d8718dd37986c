//! Arguments of `quorate consume`.

use clap::Args;

use super::position::Position;

const DETAILS: &str = "\
Joins no group and commits nothing. Without --until, --count or --timeout it follows the topic.
Offsets and -N apply to each partition.

A partition that cannot be read is reported on standard error and retried. The exit code is 1 if
the command ends while that lasts, before --until or --count is reached, or by --timeout before
it has printed the records that existed at its start.

Examples:
  quorate consume orders --until end
  quorate consume orders --from -10 --until end
  quorate consume orders --from latest --format '%p/%o %k %v'
  quorate consume orders --from 2026-01-31T09:30:00+01:00 --until 15m --format '%T %v'
  quorate consume images --partition 0 --from 17 --count 1 --raw > image.png";

#[derive(Debug, Args)]
#[command(after_help = DETAILS)]
pub struct ConsumeArgs {
    /// Topic: [namespace/]name
    pub topic: String,
    /// Start position: earliest, latest, an offset, -N for the last N records, a time (2026-01-31T09:30:00Z), or how
    /// long ago (15m)
    #[arg(long, default_value = "earliest", allow_negative_numbers = true)]
    pub from: Position,
    /// Stop before this position: end (as of the start of the command), an offset, a time, or how long ago
    #[arg(long, allow_negative_numbers = true)]
    pub until: Option<Position>,
    /// Stop after this many records
    #[arg(long, short = 'n')]
    pub count: Option<u64>,
    /// Read only this partition
    #[arg(long, short)]
    pub partition: Option<u32>,
    /// %v value, %k key, %i idempotency key, %o offset, %p partition, %h headers, %T time, %% percent; a newline
    /// follows
    #[arg(long, default_value = "%v")]
    pub format: String,
    /// Write the values only, with no separator
    #[arg(long, conflicts_with = "format")]
    pub raw: bool,
}
