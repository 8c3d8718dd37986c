//! `quorate role`: named sets of principals.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate_client::admin::RoleDescription;
use quorate_proto::access::{Principal, RoleName};
use serde_json::json;

use super::{names, print};
use crate::support::connect::admin;
use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output};

#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Add principals to a role
    #[command(after_help = "\
A role exists while it has a member or a rule.

Example:
  quorate role add ops alice jwt:bob
  quorate acl grant role:ops operate --cluster")]
    Add(Members),
    /// Remove principals from a role
    #[command(after_help = "Example:\n  quorate role remove ops alice")]
    Remove(Members),
    /// List the roles and their members
    List,
}

#[derive(Debug, Args)]
pub struct Members {
    /// The role, with or without the prefix `role:`
    role: RoleName,
    /// Users, or JWT principals such as jwt:bob
    #[arg(required = true, value_name = "PRINCIPAL")]
    principals: Vec<Principal>,
}

pub async fn run(command: RoleCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let (adds, Members { role, principals }) = match command {
        RoleCommand::Add(members) => (true, members),
        RoleCommand::Remove(members) => (false, members),
        RoleCommand::List => return Ok(list(&admin.list_roles().await?, output)),
    };
    let (role, principals) = (role.as_str(), principals.iter().map(ToString::to_string).collect::<Vec<_>>());
    let (change, line) = if adds {
        admin.add_to_role(role, &principals).await?;
        ("added", format!("Added {} to role:{role}.", names(&principals)))
    } else {
        admin.remove_from_role(role, &principals).await?;
        ("removed", format!("Removed {} from role:{role}.", names(&principals)))
    };
    let json = json!({ "schema": "quorate.role_change.v1", "role": role, "change": change, "principals": principals });
    Ok(print(output, json, |text| text.line(&line)))
}

fn list(roles: &[RoleDescription], output: &Output) -> ExitCode {
    let entry = |role: &RoleDescription| json!({ "name": role.name, "rules": role.rules, "members": role.members });
    let row = |role: &RoleDescription| vec![escape(&role.name), role.rules.to_string(), names(&role.members)];
    let json = json!({ "schema": "quorate.roles.v1", "roles": roles.iter().map(entry).collect::<Vec<_>>() });
    print(output, json, |text| match roles {
        [] => text.line("No roles."),
        _ => text.table(&["role", "rules", "members"], roles.iter().map(row).collect(), &[1]),
    })
}
