//! `quorate whoami`: the caller's principal and rights.

use std::process::ExitCode;

use serde_json::json;

use super::{add_rules, names, print, rules_json};
use crate::support::connect::{client, with_timeout};
use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output};

pub const HELP: &str = "\
Examples:
  quorate whoami --profile prod
  quorate whoami --ca-file ca.pem --user alice";

pub async fn run(global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = client(global).await?.admin();
    let caller = with_timeout(global, "whoami", async { Ok(admin.who_am_i().await?) }).await?;
    let json = json!({
        "schema": "quorate.whoami.v1",
        "principal": caller.principal,
        "method": caller.method,
        "roles": caller.roles,
        "rules": rules_json(&caller.rules),
        "unrestricted": caller.unrestricted,
    });
    Ok(print(output, json, |text| {
        text.line(&escape(&caller.principal));
        text.field("authentication", &caller.method);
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
