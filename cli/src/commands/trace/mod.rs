//! `quorate trace`: who published a record, and what each consumer group did with it.
//!
//! `report` turns the leader's answer into text and JSON.

mod report;

use std::process::ExitCode;

use clap::{ArgGroup, Args};
use quorate_client::{KeyOutcome, Offset, PartitionNo};

use super::outcome::{KeyArgs, KeyQuery};
use crate::support::connect::client;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::time::parse_past_time;

use report::Report;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("record").required(true))]
#[command(after_help = "\
The publisher and each group's present state are known for as long as the record is retained.
Deliveries, failures, acknowledgements and resets come from a bounded history (`topic alter
--trace-history`); the output says which time span it covers. A member reports a delivery with
its next commit, so a delivery just before a crash can be missing.

If no record has the idempotency key, the output is that of `quorate outcome`. The exit code is
then 1 for a key that is void or not seen so far, and 3 if the lookup could not tell.

Examples:
  quorate trace orders --offset 0:1042
  quorate trace payments --idempotency-key payment-17 --key account-7")]
pub struct TraceArgs {
    /// Topic: [namespace/]name
    topic: String,
    /// The record's partition and offset
    #[arg(long, group = "record", value_name = "PARTITION:OFFSET", value_parser = parse_position)]
    offset: Option<(PartitionNo, Offset)>,
    /// The record's idempotency key
    #[arg(long, group = "record", value_name = "KEY")]
    idempotency_key: Option<String>,
    /// With --idempotency-key: the record key, which selects the partition to ask first
    #[arg(long, value_name = "RECORD_KEY", conflicts_with = "offset")]
    key: Option<String>,
    /// With --idempotency-key: a time before the record was first sent, as for `quorate outcome`
    #[arg(long, value_name = "TIME", value_parser = parse_past_time, conflicts_with = "offset")]
    created_at: Option<i64>,
}

pub fn parse_position(text: &str) -> Result<(PartitionNo, Offset), String> {
    let numbers = text.split_once(':').and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
    numbers
        .map(|(partition, offset)| (PartitionNo(partition), Offset(offset)))
        .ok_or_else(|| format!("`{text}` is not a partition and an offset; write 0:1042"))
}

pub async fn run(args: TraceArgs, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let TraceArgs { topic, offset, idempotency_key, key, created_at } = args;
    let (client, (partition, offset)) = match offset {
        Some(position) => (client(global).await?, position),
        None => {
            let idempotency_key = idempotency_key.unwrap_or_default();
            let query =
                KeyQuery::new(KeyArgs { topic: topic.clone(), idempotency_key, key, created_at }, global).await?;
            let outcome = query.look_up_all_partitions().await?;
            let KeyOutcome::Committed { partition, offset, .. } = outcome else {
                let exit = query.show(&outcome, output);
                return Ok(if exit == Exit::Ok { Exit::Error } else { exit }.into());
            };
            if query.has_other_record_key(&outcome) {
                output.note("warning: this record has a different record key from --key");
            }
            (query.into_client(), (partition, offset))
        }
    };
    let trace = match global.time_left() {
        Some(timeout) => client.trace_with_timeout(&topic, partition, offset, timeout).await?,
        None => client.trace(&topic, partition, offset).await?,
    };
    let routes = client.routes();
    let leader = routes.nodes.get(&trace.publication.leader_node).map(|node| node.name.as_str());
    let report = Report::new(&topic, &trace, leader);
    output.result(|| report.json(), || report.text());
    Ok(Exit::Ok.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_needs_a_partition_and_an_offset() {
        assert_eq!(parse_position("2:17"), Ok((PartitionNo(2), Offset(17))));
        assert!(["17", "2:", ":17", "2:-1", "2:17:1"].into_iter().all(|text| parse_position(text).is_err()));
    }
}
