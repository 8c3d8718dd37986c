//! `quorate replica`: starts a task that replaces or moves a replica.

use std::process::ExitCode;

use clap::Subcommand;
use quorate_client::PartitionNo;

use super::{partition, task};
use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;

#[derive(Debug, Subcommand)]
pub enum ReplicaCommand {
    /// Replace a replica, on the same node or on another one
    #[command(after_help = "\
The new replica catches up as a learner and is promoted. Only then is the old one removed.
Replicas on lost disks are replaced automatically after 30 s.

Example:
  quorate replica replace orders/0 --on node-2")]
    Replace {
        /// Topic and partition number, as in orders/0
        partition: String,
        /// Name or ID of the data node whose replica is replaced
        #[arg(long)]
        on: String,
        /// Data node for the new replica [default: the same node]
        #[arg(long)]
        to: Option<String>,
        /// Wait until the task has finished
        #[arg(long)]
        wait: bool,
    },
    /// Move a replica to another node
    #[command(after_help = "Example:\n  quorate replica move orders/0 --from node-2 --to node-4 --wait")]
    Move {
        /// Topic and partition number, as in orders/0
        partition: String,
        /// Name or ID of the data node that has the replica
        #[arg(long)]
        from: String,
        /// Name or ID of the data node that gets it
        #[arg(long)]
        to: String,
        /// Wait until the task has finished
        #[arg(long)]
        wait: bool,
    },
}

pub async fn run(command: ReplicaCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let (partition, from, to, wait) = match command {
        ReplicaCommand::Replace { partition, on, to, wait } => {
            let to = to.unwrap_or_else(|| on.clone());
            (partition, on, to, wait)
        }
        ReplicaCommand::Move { from, to, .. } if from == to => {
            let what = format!("the replica is already on {from}; use `quorate replica replace` to rebuild it there");
            return Err(CliError::usage(what));
        }
        ReplicaCommand::Move { partition, from, to, wait } => (partition, from, to, wait),
    };
    let (topic, number) = partition::parse(&partition)?;
    let admin = admin(global).await?;
    let started = admin.replace_replica(&topic, PartitionNo(number), &from, &to).await?;
    if wait {
        return task::wait(&admin, started.id, global, output).await;
    }
    task::show(&started, output);
    if !output.json {
        output.note(&format!(
            "`quorate task wait {0}` waits for it; `quorate task cancel {0}` cancels it.",
            started.id.get()
        ));
    }
    Ok(Exit::Ok.into())
}
