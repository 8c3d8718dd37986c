//! `quorate audit`: shows, exports and verifies the audit log. `file` has the export format.

mod file;
mod verify;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate_client::admin::AuditChain;
use quorate_proto::audit::RESULT_OK;
use quorate_proto::v1::AuditRecord;
use serde_json::json;

use crate::support::connect::admin;
use crate::support::error::{print_stderr, CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, plural, Output, Text};
use crate::support::time::{format_timestamp, parse_past_time};
use file::Line;

#[derive(Debug, Subcommand)]
pub enum AuditCommand {
    /// Show the newest administrative calls, or the denials
    Show(ShowArgs),
    /// Print the retained records as JSON lines, with their hashes
    Export {
        /// Export the refused calls and failed logins instead
        #[arg(long)]
        denials: bool,
        /// Export only the records after this ID, to append them to an earlier export
        #[arg(long, value_name = "ID")]
        after: Option<u64>,
    },
    /// Check the hash chains of all observers, and compare them
    Verify {
        /// Also check this export, and compare it with the observers
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Show the refused calls and failed logins instead
    #[arg(long)]
    denials: bool,
    /// Show only the calls of this principal
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Show only the calls since this time, or within this duration (15m)
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    since: Option<i64>,
    /// Show at most this many records
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
}

pub async fn run(command: AuditCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    match command {
        AuditCommand::Show(args) => show(&args, read(global, args.denials, 0).await?, output),
        AuditCommand::Export { denials, after } => {
            export(read(global, denials, after.unwrap_or_default()).await?, after, output);
        }
        AuditCommand::Verify { file } => return verify::run(file.as_deref(), global, output).await,
    }
    Ok(Exit::Ok.into())
}

async fn read(global: &GlobalArgs, denials: bool, after: u64) -> Result<Vec<AuditRecord>, CliError> {
    let chain = if denials { AuditChain::Denials } else { AuditChain::Admin };
    Ok(admin(global).await?.unstable().list_audit(chain, after).await?)
}

fn show(args: &ShowArgs, mut records: Vec<AuditRecord>, output: &Output) {
    records.retain(|record| {
        args.principal.as_ref().is_none_or(|principal| *principal == record.principal)
            && args.since.is_none_or(|since| record.at_us >= since)
    });
    let older = records.len().saturating_sub(args.limit);
    let records = records.split_off(older);
    if output.json {
        let records: Vec<Line> = records.into_iter().map(Line::from).collect();
        return output.json(&json!({ "schema": "quorate.audit.v1", "records": records }));
    }
    if records.is_empty() {
        output.line("The audit log has no such records.");
    }
    for record in &records {
        output.line(&describe(record).to_string());
    }
    if older > 0 {
        output.note(&format!("{} not shown; raise --limit.", plural(older, "older record")));
    }
    if !args.denials {
        output.note("For refused calls and failed logins, add --denials.");
    }
}

fn describe(record: &AuditRecord) -> Text {
    let AuditRecord { id, principal, address, node, operation, subject, arguments, result, effect, .. } = record;
    let part = |before: &str, text: &str, after: &str| match text.is_empty() {
        true => String::new(),
        false => format!("{before}{text}{after}"),
    };
    let mut text = Text::default();
    let when = format_timestamp(record.at_us);
    text.line(&escape(&format!("{id} {when}{}{}", part(" ", principal, ""), part(" from ", address, ""))));
    text.item(&escape(&format!("{operation}{}{}", part(" ", subject, ""), part(" (", arguments, ")"))));
    if result != RESULT_OK {
        text.item(&escape(&format!("{result} at {node}: {effect}")));
    } else if !effect.is_empty() {
        text.item(&escape(effect));
    }
    if record.suppressed > 0 {
        text.item(&format!("not recorded because of the rate limit: {}", plural(record.suppressed, "earlier denial")));
    }
    text
}

fn export(records: Vec<AuditRecord>, after: Option<u64>, output: &Output) {
    if let Some((after, first)) = after.zip(records.first()).filter(|(after, first)| first.id > after + 1) {
        print_stderr(&format!("warning: the cluster has no records between {after} and {}", first.id));
    }
    file::lines(records).for_each(|line| output.json(&line));
}
