//! `quorate cluster`: creates a cluster's files, checks its health, rebalances it, finalizes an upgrade, and accepts a
//! clock jump.

pub mod health;
mod init;

use std::process::ExitCode;

use clap::Subcommand;
use serde_json::json;

use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;
use crate::support::time::format_timestamp;

#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Write the certificates and configuration files of a new secure cluster
    Init(init::InitArgs),
    /// Check that all processes are up, and all partitions are served and fully replicated
    Health(health::HealthArgs),
    /// Even out replicas and leaders over the data nodes
    Rebalance(super::scaling::RebalanceArgs),
    /// Finish an upgrade by raising the feature level; this cannot be undone
    #[command(after_help = "\
Until then, the cluster writes nothing that the older version cannot read, so you can downgrade
node by node. The command is refused while any node or observer runs the older version.")]
    Finalize,
    /// Accept a clock jump and resume retention
    #[command(after_help = "\
Cluster time is the median of the observers' wall clocks. After it jumps, nothing expires until you
accept the new time. Existing records and keys then count as new, so the jump deletes nothing.
Without --plan, this only shows the time and a plan token. Follow docs/runbooks/clock-jump.md.")]
    AcceptTime {
        /// Execute the plan with this token
        #[arg(long, value_name = "TOKEN")]
        plan: Option<String>,
    },
}

pub async fn run(command: ClusterCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    match command {
        ClusterCommand::Init(args) => init::run(&args, global, output),
        ClusterCommand::Health(args) => health::run(&args, global, output).await,
        ClusterCommand::Rebalance(args) => super::scaling::rebalance(&args, global, output).await,
        ClusterCommand::Finalize => finalize(global, output).await,
        ClusterCommand::AcceptTime { plan } => accept_time(plan.as_deref(), global, output).await,
    }
}

async fn finalize(global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let level = admin.finalize().await?;
    if output.json {
        output.json(&json!({ "schema": "quorate.cluster.v1", "feature_level": level }));
    } else {
        output.line(&format!("The cluster uses feature level {level}."));
    }
    Ok(Exit::Ok.into())
}

async fn accept_time(plan: Option<&str>, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let answer = admin.unstable().accept_time(plan).await?;
    let time = format_timestamp(answer.cluster_time_us);
    if output.json {
        output.json(&json!({
            "schema": "quorate.accept_time.v1",
            "done": answer.done,
            "plan": answer.plan,
            "cluster_time_us": answer.cluster_time_us,
            "effect": answer.effect,
        }));
    } else if answer.done {
        output.line(&format!("Accepted {time}; see `quorate audit show`."));
        output.line("Retention resumes within a second.");
    } else {
        output.line(&format!("Cluster time is {time}. Nothing was changed."));
        output.item(&format!("If that time is correct: {}", answer.effect));
        output.line("Otherwise, correct the observers' clocks first (docs/runbooks/clock-jump.md).");
        output.line(&format!("plan {}, valid 10 min. To execute it:", answer.plan));
        output.line(&format!("  quorate cluster accept-time --plan {}", answer.plan));
    }
    Ok(Exit::Ok.into())
}
