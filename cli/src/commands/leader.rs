//! `quorate leader`: planned handoffs and leader pinning.

use std::process::ExitCode;
use std::time::Instant;

use clap::Subcommand;
use quorate_client::PartitionNo;

use crate::commands::partition;
use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;

#[derive(Debug, Subcommand)]
pub enum LeaderCommand {
    /// Move a partition's leadership to another replica, without failing any request
    #[command(after_help = "\
The leader is pinned to that node, and returns there after a failover, until `quorate leader unpin`.

Example:
  quorate leader handoff orders/0 --to node-2")]
    Handoff {
        /// Topic and partition number, as in orders/0
        partition: String,
        /// Name or ID of the data node
        #[arg(long)]
        to: String,
        /// Move the leader once, without pinning it
        #[arg(long)]
        no_pin: bool,
    },
    /// Let the cluster choose a partition's leader again
    Unpin {
        /// Topic and partition number, as in orders/0
        partition: String,
    },
}

pub async fn run(command: LeaderCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    match command {
        LeaderCommand::Handoff { partition, to, no_pin } => {
            let (topic, number) = partition::parse(&partition)?;
            let number = PartitionNo(number);
            let before = admin.describe_partition(&topic, number).await?;
            let started = Instant::now();
            let after = if no_pin {
                admin.handoff(&topic, number, &to).await?
            } else {
                admin.pin_leader(&topic, number, &to).await?
            };
            let elapsed = started.elapsed();
            if output.json {
                let mut value = partition::to_json(&after);
                value["schema"] = "quorate.handoff.v1".into();
                value["from"] = before.leader.clone().unwrap_or_default().into();
                value["took_ms"] = (elapsed.as_secs_f64() * 1000.0).into();
                output.json(&value);
            } else {
                let (from, to) = (partition::leader(&before), partition::leader(&after));
                let pinned = if no_pin { "" } else { ", pinned there" };
                if from == to {
                    output.line(&format!("{partition}: {to} is already the leader{pinned}"));
                    return Ok(Exit::Ok.into());
                }
                output
                    .line(&format!("{partition}: {from} -> {to} in {:.1} ms{pinned}", elapsed.as_secs_f64() * 1000.0));
                output.line("`quorate slo` shows the duration of each phase.");
            }
        }
        LeaderCommand::Unpin { partition } => {
            let (topic, number) = partition::parse(&partition)?;
            let after = admin.unpin_leader(&topic, PartitionNo(number)).await?;
            if output.json {
                let mut value = partition::to_json(&after);
                value["schema"] = "quorate.partition.v1".into();
                output.json(&value);
            } else {
                output.line(&format!("{partition}: unpinned; the leader is {}", partition::leader(&after)));
            }
        }
    }
    Ok(Exit::Ok.into())
}
