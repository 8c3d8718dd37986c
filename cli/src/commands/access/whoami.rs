//! `quorate whoami`: the caller's principal and rights.

use std::process::ExitCode;

use serde_json::json;

use super::{add_rules, names, print, rules_json};
use crate::support::connect::admin;
use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output};

pub const HELP: &str = "\
Examples:
  quorate whoami --profile prod
  quorate whoami --ca-file ca.pem --user alice";

pub async fn run(global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    let caller = admin.who_am_i().await?;
    let json = json!({
        "schema": "quorate.whoami.v1",
        "principal": caller.principal,
        "method": caller.method.as_str(),
        "roles": caller.roles,
        "rules": rules_json(&caller.rules),
        "unrestricted": caller.unrestricted,
    });
    Ok(print(output, json, |text| {
        text.line(&escape(&caller.principal));
        text.field("authentication", caller.method.as_str());
        text.field("roles", &names(&caller.roles));
        if caller.unrestricted {
            text.field("rights", "all; no ACL applies");
        } else if caller.rules.is_empty() {
            text.field("rights", "none; an admin can add some with `quorate acl grant`");
        } else {
            text.line("");
            add_rules(text, &caller.rules);
        }
    }))
}
