//! `quorate client`: lists the connected clients.

use std::process::ExitCode;

use clap::Subcommand;
use quorate_client::admin::ClientsOfVersion;
use serde_json::{json, Value};

use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, shorten, Output, Text};

/// The table shortens a version to this many characters.
const VERSION_WIDTH: usize = 32;

#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// List the connected clients by version, with a sample of their client IDs
    #[command(after_help = "\
This counts the clients that watch routes at the observers, as the Rust SDK and
this command do. Kafka clients are not included.")]
    List,
}

pub async fn run(command: ClientCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let ClientCommand::List = command;
    let admin = admin(global).await?;
    let list = admin.list_nodes().await?;
    let as_json = || {
        let clients: Value = list.clients.iter().map(to_json).collect();
        json!({ "schema": "quorate.clients.v1", "clients": clients, "as_of_us": list.as_of.0 })
    };
    output.result(as_json, || to_text(&list.clients));
    Ok(Exit::Ok.into())
}

/// Clients choose their version and their ID, so both are escaped.
fn to_text(clients: &[ClientsOfVersion]) -> Text {
    let version = |of: &ClientsOfVersion| match of.version.as_str() {
        "" => "unknown".to_owned(),
        version => shorten(&escape(version), VERSION_WIDTH),
    };
    let width = clients.iter().map(|of| version(of).chars().count()).max().unwrap_or(0).max("VERSION".len());
    let left = |version: &str, protocol: &str, count: &str| format!("{version:<width$}  {protocol:>8}  {count:>7}  ");
    let mut text = Text::default();
    text.column(&left("VERSION", "PROTOCOL", "CLIENTS"), "CLIENT IDS");
    for of in clients {
        let ids = if of.client_ids.is_empty() { "-".to_owned() } else { escape(&of.client_ids.join(", ")) };
        text.column(&left(&version(of), &of.protocol_version.to_string(), &of.count.to_string()), &ids);
    }
    text
}

pub fn to_json(of: &ClientsOfVersion) -> Value {
    json!({
        "version": of.version,
        "protocol_version": of.protocol_version,
        "count": of.count,
        "client_ids": of.client_ids,
    })
}

#[cfg(test)]
mod tests {
    use quorate_client::filled;

    use super::*;

    #[test]
    fn a_client_cannot_control_the_terminal_or_widen_the_table() {
        let hostile = format!("\x1b[2J{}", "x".repeat(200));
        let of = filled!(ClientsOfVersion { version: hostile.clone(), client_ids: vec![hostile] });
        let text = to_text(&[of]).to_string();
        assert!(!text.contains('\x1b') && text.lines().all(|line| line.chars().count() <= 80), "{text}");
    }
}
