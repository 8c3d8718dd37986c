//! Identities and their rights: `quorate whoami`, `user`, `acl` and `role`.

pub mod acl;
pub mod role;
pub mod user;
pub mod whoami;

use std::process::ExitCode;

use quorate_proto::v1;
use serde_json::{json, Value};

use crate::support::error::Exit;
use crate::support::output::{escape, Output, Text};

/// A rule in the words of `quorate acl grant`.
struct Rule {
    subject: String,
    right: String,
    kind: String,
    /// Empty for the cluster.
    name: String,
}

impl From<&v1::AclRule> for Rule {
    fn from(rule: &v1::AclRule) -> Self {
        let word = |name: &str| name.rsplit('_').next().unwrap_or(name).to_lowercase();
        let resource = rule.resource.clone().unwrap_or_default();
        let (right, kind) = (word(rule.right().as_str_name()), word(resource.kind().as_str_name()));
        Self { subject: rule.subject.clone(), right, kind, name: resource.name }
    }
}

impl Rule {
    fn resource(&self) -> String {
        escape(format!("{} {}", self.kind, self.name).trim_end())
    }

    fn json(&self) -> Value {
        let name = Some(&self.name).filter(|name| !name.is_empty());
        json!({ "subject": self.subject, "right": self.right, "resource": { "kind": self.kind, "name": name } })
    }
}

fn rules_json(rules: &[v1::AclRule]) -> Vec<Value> {
    rules.iter().map(|rule| Rule::from(rule).json()).collect()
}

fn add_rules(text: &mut Text, rules: &[v1::AclRule]) {
    let row = |rule: Rule| vec![escape(&rule.subject), rule.right.clone(), rule.resource()];
    text.table(&["subject", "right", "resource"], rules.iter().map(Rule::from).map(row).collect(), &[]);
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
