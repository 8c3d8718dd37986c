//! Arguments of `quorate consume`.

use clap::Args;

use super::position::Position;

const DETAILS: &str = "\
Without --until, --count or --timeout it follows the topic. Offsets and -N apply
to each partition.

A partition that cannot be read is reported on standard error and retried. The
exit code is 1 if the command ends while that lasts, or before --until or
--count is reached. Without --group, it is also 1 if --timeout ends the command
before it has printed the records that existed at its start.

Without --group, it commits nothing. With --group, it shares the partitions with
the group's other members, and commits exactly the records that it has written:
  - A record in a pipe counts as written, so use --count rather than `| head`.
  - --from applies only where the group has no offset yet. To move an offset,
    use `quorate group reset`.
  - --until can only be `end`. It stops once the group has acknowledged the
    records that existed at the start. Newer records may be printed too.
  - The last commit may take 11 s beyond --timeout. If a commit fails, the exit
    code is 1.

Examples:
  quorate consume orders --until end
  quorate consume orders --from -10 --until end
  quorate consume orders --from latest --format '%p/%o %k %v'
  quorate consume orders --from 2026-01-31T09:30:00+01:00 --until 15m
  quorate consume orders --group settlement --count 10
  quorate consume images --partition 0 --from 17 --count 1 --raw > image.png";

#[derive(Debug, Args)]
#[command(after_help = DETAILS)]
pub struct ConsumeArgs {
    /// Topic: [namespace/]name
    pub topic: String,
    /// Join this consumer group, and continue at its committed offsets
    #[arg(long, short, conflicts_with = "partition")]
    pub group: Option<String>,
    /// The member's name in `group describe` and in traces [default: consume-PID]
    #[arg(long, value_name = "NAME", requires = "group")]
    pub member_name: Option<String>,
    /// Start position: earliest, latest, an offset, -N for the last N records, a time (2026-01-31T09:30:00Z), or how
    /// long ago (15m) [default: earliest]
    #[arg(long, allow_negative_numbers = true)]
    pub from: Option<Position>,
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
