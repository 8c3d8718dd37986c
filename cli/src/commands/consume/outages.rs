//! Reports partitions that cannot be read.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::{filled, Outage, PartitionNo, Refusal};

use super::args::ConsumeArgs;
use crate::support::error::{print_stderr, CliError};
use crate::support::options::GlobalArgs;

/// Report an outage once it has lasted this long. A planned handoff is shorter.
const REPORT_AFTER: Duration = Duration::from_millis(200);
/// With `--until` or `--count` but no `--timeout`, fail once an outage has lasted this long.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Prints the start and the end of each outage on standard error.
pub struct OutageReporter<'a> {
    topic: &'a str,
    has_time_limit: bool,
    /// Partitions whose current outage has been reported.
    reported: BTreeSet<PartitionNo>,
}

impl<'a> OutageReporter<'a> {
    pub fn new(args: &'a ConsumeArgs, global: &GlobalArgs) -> Self {
        let has_time_limit = (args.until.is_some() || args.count.is_some()) && global.timeout.is_none();
        Self { topic: &args.topic, has_time_limit, reported: BTreeSet::new() }
    }

    /// Reports what has changed. Fails if an outage has lasted too long.
    pub fn update(&mut self, outages: &[Outage]) -> Result<(), CliError> {
        let failing: BTreeSet<_> = outages.iter().map(|outage| outage.partition).collect();
        for partition in self.reported.difference(&failing) {
            print_stderr(&format!("{}/{} can be read again", self.topic, partition.get()));
        }
        self.reported.retain(|partition| failing.contains(partition));
        for outage in outages.iter().filter(|outage| outage.since.elapsed() >= REPORT_AFTER) {
            if self.reported.insert(outage.partition) {
                let Refusal { reason, message: what, .. } = self.describe(outage);
                print_stderr(&format!("warning: {what} ({}); retrying", reason.as_str()));
            }
            if self.has_time_limit && outage.since.elapsed() >= OUTAGE_TIMEOUT {
                return Err(self.describe(outage).into());
            }
        }
        Ok(())
    }

    pub fn describe(&self, outage: &Outage) -> Refusal {
        let Outage { partition, address, cause, .. } = outage;
        let from = address.as_ref().map_or_else(String::new, |address| format!(" from {address}"));
        let what = format!("cannot read {}/{}{from}: {}", self.topic, partition.get(), cause.message);
        filled!(Refusal { message: what, ..cause.clone() })
    }
}
