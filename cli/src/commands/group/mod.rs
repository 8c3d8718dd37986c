//! `quorate group`: `status` prints groups, members and lag, and `reset` prints resets and undos.

pub mod args;
mod reset;
mod status;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use quorate_client::{PartitionNo, ResetTarget};

use crate::support::connect::{admin, within_timeout};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::Output;

use args::GroupCommand;
use reset::Change;
pub use status::{failure_json, lag_json};

pub async fn run(command: GroupCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    match command {
        GroupCommand::List => {
            let groups = within_timeout(global, "group list", admin.list_groups()).await?;
            output.result(|| status::list_json(&groups), || status::list(&groups));
        }
        GroupCommand::Describe { group } => {
            let found = within_timeout(global, "group describe", admin.describe_group(&group)).await?;
            output.result(|| status::describe_json(&found), || status::describe(&found));
        }
        GroupCommand::Lag { group: Some(group) } => {
            let found = [within_timeout(global, "group lag", admin.describe_group(&group)).await?];
            output.result(|| status::lag_json(&found), || status::partition_lag(&found[0]));
        }
        GroupCommand::Lag { group: None } => {
            let found = within_timeout(global, "group lag", admin.describe_groups()).await?;
            output.result(|| status::lag_json(&found), || status::total_lag(&found));
        }
        GroupCommand::Delete { group } => {
            let deleted = within_timeout(global, "group delete", admin.delete_group(&group)).await?;
            output.result(|| status::deleted_json(&deleted), || status::deleted(&deleted));
        }
        GroupCommand::Reset { group, topic, to, partition, plan } => {
            let partitions = partition.iter().copied().map(PartitionNo);
            let target = ResetTarget::new(to.position).partitions(partitions).label(&to.text);
            let call = admin.reset_group(&group, &topic, &target, plan.as_deref());
            let report = within_timeout(global, "group reset", call).await?;
            let change = Change::Reset { to: &to.text, partitions: &partition };
            output.result(|| change.json(&group, &report), || change.lines(&group, &report));
        }
        GroupCommand::Undo { group, topic, plan } => {
            let call = admin.undo_group_reset(&group, topic.as_deref(), plan.as_deref());
            let report = within_timeout(global, "group undo", call).await?;
            output.result(|| Change::Undo.json(&group, &report), || Change::Undo.lines(&group, &report));
        }
    }
    Ok(Exit::Ok.into())
}
