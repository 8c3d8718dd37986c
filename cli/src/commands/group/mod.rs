//! `quorate group`: `status` prints groups, members and lag, and `reset` prints resets and undos.

pub mod args;
mod reset;
mod status;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use quorate_client::admin::ResetTarget;
use quorate_client::PartitionNo;

use crate::support::connect::admin;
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
            let groups = admin.list_groups().await?;
            output.result(|| status::list_json(&groups), || status::list(&groups));
        }
        GroupCommand::Describe { group } => {
            let found = admin.describe_group(&group).await?;
            output.result(|| status::describe_json(&found), || status::describe(&found));
        }
        GroupCommand::Lag { group: Some(group) } => {
            let found = [admin.describe_group(&group).await?];
            output.result(|| status::lag_json(&found), || status::partition_lag(&found[0]));
        }
        GroupCommand::Lag { group: None } => {
            let found = admin.describe_groups().await?;
            output.result(|| status::lag_json(&found), || status::total_lag(&found));
        }
        GroupCommand::Delete { group, topic } => {
            let deleted = match &topic {
                Some(topic) => admin.delete_group_topic(&group, topic).await?,
                None => admin.delete_group(&group).await?,
            };
            output.result(|| status::deleted_json(&deleted), || status::deleted(&deleted, topic.as_deref()));
        }
        GroupCommand::Reset { group, topic, to, partition, plan } => {
            let partitions = partition.iter().copied().map(PartitionNo);
            let target = ResetTarget::new(to.position).partitions(partitions).label(&to.text);
            let report = match &plan {
                Some(token) => admin.reset_group(&group, &topic, &target, token).await?,
                None => admin.plan_group_reset(&group, &topic, &target).await?,
            };
            let change = Change::Reset { to: &to.text, partitions: &partition };
            output.result(|| change.json(&group, &report), || change.lines(&group, &report));
        }
        GroupCommand::Skip { group, topic, offset: (partition, offset), plan } => {
            let target = ResetTarget::skip(partition, offset);
            let report = match &plan {
                Some(token) => admin.reset_group(&group, &topic, &target, token).await?,
                None => admin.plan_group_reset(&group, &topic, &target).await?,
            };
            let change = Change::Skip(partition, offset);
            output.result(|| change.json(&group, &report), || change.lines(&group, &report));
        }
        GroupCommand::Undo { group, topic, plan } => {
            let report = match &plan {
                Some(token) => admin.undo_group_reset(&group, topic.as_deref(), token).await?,
                None => admin.plan_group_reset_undo(&group, topic.as_deref()).await?,
            };
            output.result(|| Change::Undo.json(&group, &report), || Change::Undo.lines(&group, &report));
        }
    }
    Ok(Exit::Ok.into())
}
