//! Identities and their rights: `quorate whoami`, `user`, `acl` and `role`.

pub mod acl;
pub mod role;
pub mod user;
pub mod whoami;

use std::process::ExitCode;

use quorate_client::admin::AclRule;
use serde_json::{json, Value};

use crate::support::error::Exit;
use crate::support::output::{escape, Output, Text};

fn rule_json(rule: &AclRule) -> Value {
    let name = Some(rule.resource().pattern()).filter(|name| !name.is_empty());
    let resource = json!({ "kind": rule.resource().kind().to_string(), "name": name });
    json!({ "subject": rule.subject().to_string(), "right": rule.right().as_str(), "resource": resource })
}

fn rules_json(rules: &[AclRule]) -> Vec<Value> {
    rules.iter().map(rule_json).collect()
}

fn add_rules(text: &mut Text, rules: &[AclRule]) {
    let row = |rule: &AclRule| {
        let resource = format!("{} {}", rule.resource().kind(), rule.resource().pattern());
        vec![escape(&rule.subject().to_string()), rule.right().to_string(), escape(resource.trim_end())]
    };
    text.table(&["subject", "right", "resource"], rules.iter().map(row).collect(), &[]);
}

/// Joins names for a table's cell.
fn names(names: &[String]) -> String {
    if names.is_empty() {
        "-".to_owned()
    } else {
        escape(&names.join(", "))
    }
}

/// Prints a result that is `json`, or the lines that `write` adds.
fn print(output: &Output, json: Value, write: impl FnOnce(&mut Text)) -> ExitCode {
    let text = || {
        let mut text = Text::default();
        write(&mut text);
        text
    };
    output.result(|| json, text);
    Exit::Ok.into()
}
