//! `quorate audit`: the log of dangerous operations.

use std::process::ExitCode;

use clap::Subcommand;
use quorate_proto::v1::AuditRecord;
use serde_json::{json, Value};

use crate::support::connect::{client, with_timeout};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output, Text};
use crate::support::time::format_timestamp;

const MAX_RECORDS: u32 = 100;

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Show the newest 100 entries
    Show,
}

pub async fn show(global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = client(global).await?.admin();
    let records = with_timeout(global, "audit show", async { Ok(admin.list_audit(MAX_RECORDS).await?) }).await?;
    if output.json {
        let value = |r: &AuditRecord| {
            json!({
                "id": r.id,
                "at_us": r.at_us,
                "principal": r.principal,
                "operation": r.operation,
                "subject": r.subject,
                "arguments": r.arguments,
                "effect": r.effect,
            })
        };
        let records: Vec<Value> = records.iter().map(value).collect();
        output.json(&json!({ "schema": "quorate.audit.v1", "records": records }));
    } else if records.is_empty() {
        output.line("The audit log is empty.");
    } else {
        for r in &records {
            let when = format_timestamp(r.at_us);
            let arguments = if r.arguments.is_empty() { String::new() } else { format!(" ({})", r.arguments) };
            let mut text = Text::default();
            text.line(&escape(&format!("{} {when} {}", r.id, r.principal)));
            text.item(&escape(&format!("{} {}{arguments}", r.operation, r.subject)));
            text.item(&escape(&r.effect));
            output.line(&text.to_string());
        }
    }
    Ok(Exit::Ok.into())
}
